//! Routes that describe the API: the error catalogue, the OpenAPI document, and the replacements of removed routes.

use super::prelude::*;
use synod_api::errors::{self, DROPPED, NO_ROUTE};

/// A test generates this from the route table: `OPENAPI=write cargo test -p synod-node openapi`.
pub(crate) const OPENAPI: &str = include_str!("../openapi.json");

/// Routes that do not exist, and what to do instead.
pub(super) const REMOVED: [(&str, &str); 4] = [
    ("/mint-nft", MINT),
    ("/register", REGISTER),
    ("/register-instance", REGISTER),
    ("/register-peer", REGISTER_PEER),
];
const MINT: &str = "The contract's owner mints tokens: run synod contract mint ADDRESS NAME, or call mintNodeAccess(to, name) \
    from any wallet.";
const REGISTER: &str = "A node registers itself at startup, once it has gas and the token's owner has adopted it (synod contract \
    adopt, or adopt(tokenId, wallet, instanceId) from any wallet). \"missing\" in GET /status shows what it \
    is waiting for and the command to run.";
const REGISTER_PEER: &str = "A node registers its endpoint at startup. To change it, restart the node with another --link-port, or \
    have the token's owner call setEndpoint(tokenId, endpoint). GET /members shows the endpoints.";

pub(super) fn removed(instead: &str) -> Problem {
    let why = "This route was removed because it let any client spend the operator's funds";
    Problem::of(&DROPPED).detail(format!("{why}. {instead}"))
}

pub(super) async fn openapi() -> Response {
    etag::json_text(OPENAPI)
}

pub(super) async fn error_codes() -> Response {
    let all: Vec<types::Refusal> = errors::ALL.iter().map(Into::into).collect();
    etag::json(&all)
}

pub(super) async fn error_code(
    code: Result<Path<String>, PathRejection>,
) -> Result<Response, Problem> {
    let found = code.ok().and_then(|Path(code)| errors::find(&code));
    let fault = found.ok_or_else(|| {
        Problem::of(&NO_ROUTE).detail("Unknown error code. GET /errors lists all codes.")
    })?;
    Ok(etag::json(&types::Refusal::from(fault)))
}
