//! `GET /`: the web console. It is one HTML file that calls the other routes. Its content security policy allows only
//! the script and style that carry the response's nonce, and connections only to this node.

use super::prelude::*;
use axum::http::HeaderName;
use rand_core::{OsRng, RngCore};

const PAGE: &str = include_str!("../page.html");
/// Stands in the page where the nonce belongs.
const NONCE: &str = "{nonce}";

pub(super) async fn page() -> impl IntoResponse {
    let mut nonce = [0_u8; 16];
    OsRng.fill_bytes(&mut nonce);
    let nonce = hex::encode(nonce);
    let opener_policy = HeaderName::from_static("cross-origin-opener-policy");
    let head = [
        (header::CONTENT_TYPE, "text/html; charset=utf-8".to_owned()),
        (header::CONTENT_SECURITY_POLICY, policy(&nonce)),
        (header::REFERRER_POLICY, "no-referrer".to_owned()),
        // a page that opened this one in a window cannot lead that window to one that looks like it, and asks for the token
        (opener_policy, "same-origin".to_owned()),
    ];
    (head, PAGE.replace(NONCE, &nonce))
}

/// Trusted Types without any policy: text cannot become markup, whoever forgets himself in the script.
fn policy(nonce: &str) -> String {
    format!(
        "default-src 'none'; script-src 'nonce-{nonce}'; style-src 'nonce-{nonce}'; connect-src 'self'; img-src data:; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
    )
}
