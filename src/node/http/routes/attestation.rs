//! `GET /evidence` returns the exact document whose SHA-256 the contract stores, with that hash as its `ETag`.
//! `GET /attestation?nonce=…` returns a document with a fresh quote for the caller's nonce.
//! `GET /members/<token>/evidence` returns a member's document as this node has verified it.
//! `GET /ca.pem` returns the cluster's CA, which a client may trust if the connection has an attested key.

use super::prelude::*;
use crate::http::request::query::NONCE_USAGE;
use crate::identity::attester::ChallengeRefused;
use synod_api::errors::{
    BAD_QUERY, NO_EVIDENCE, NO_QUOTE, NO_ROUTE, NOT_REGISTERED, TOO_MANY_QUOTES,
};
use synod_wire::SessionPublic;

pub(super) async fn challenge(
    State(backend): State<Shared>,
    Extension(client): Extension<Client>,
    uri: Uri,
) -> Result<Response, Problem> {
    let nonce = nonce(&uri)?;
    let json = backend.attestation(client.address, nonce).await?;
    let kind = [(header::CONTENT_TYPE, "application/json")];
    Ok((kind, json).into_response())
}

fn nonce(uri: &Uri) -> Result<[u8; 32], Problem> {
    let nonce = Parameters::of(uri)?.single("nonce", |text| {
        let (text, mut nonce) = (synod_input::word(text), [0; 32]);
        hex::decode_to_slice(text.strip_prefix("0x").unwrap_or(&text), &mut nonce)
            .map(|()| nonce)
            .map_err(|_| format!("not 32 bytes in hex. {NONCE_USAGE}"))
    })?;
    nonce.ok_or_else(|| {
        Problem::of(&BAD_QUERY).detail(format!("The nonce is missing. {NONCE_USAGE}"))
    })
}

impl From<ChallengeRefused> for Problem {
    fn from(refused: ChallengeRefused) -> Self {
        let fault = match &refused {
            ChallengeRefused::TooSoon { .. }
            | ChallengeRefused::Busy { .. }
            | ChallengeRefused::HasOne { .. } => &TOO_MANY_QUOTES,
            ChallengeRefused::Late { .. } | ChallengeRefused::Unavailable { .. } => &NO_QUOTE,
        };
        Self::of(fault)
            .detail(refused.to_string())
            .retry_after(refused.retry_after_s())
    }
}

pub(super) async fn evidence(State(backend): State<Shared>) -> Result<Response, Problem> {
    let document = backend.evidence().ok_or_else(|| {
        Problem::of(&NOT_REGISTERED)
            .detail("This node is starting and has not registered its evidence yet. GET /status shows what it is \
                waiting for.")
            .retry_after(1)
    })?;
    let tag = format!("\"{}\"", document.hash);
    Ok(etag::tagged(tag, document.json))
}

pub(super) async fn member_evidence(
    Node(node): Node,
    token: Result<Path<String>, PathRejection>,
    uri: Uri,
) -> Result<Response, Problem> {
    let session = Parameters::of(&uri)?.single("session_key", |text| {
        let (text, mut key) = (synod_input::word(text), [0; 33]);
        hex::decode_to_slice(text.strip_prefix("0x").unwrap_or(&text), &mut key)
            .map(|()| SessionPublic(key))
            .map_err(|_| "not a session key of 33 bytes in hex")
    })?;
    let token = token.ok().and_then(|Path(token)| token.parse().ok());
    let found = node
        .attester
        .get()
        .zip(token)
        .and_then(|(attester, token)| {
            let found = match session {
                Some(session) => attester.evidence_of(&session),
                None => attester.newest_evidence_of(Token(token)),
            };
            found.filter(|it| it.document.statement.binding.token == token)
        });
    let evidence = found.ok_or_else(no_evidence)?;
    let kind = [(header::CONTENT_TYPE, "application/json")];
    Ok((kind, evidence.document.to_json()).into_response())
}

pub(crate) fn no_evidence() -> Problem {
    Problem::of(&NO_EVIDENCE).detail(
        "This node has verified no evidence with this token id and session key since it started.",
    )
}

pub(super) async fn ca(Node(node): Node) -> Result<Response, Problem> {
    let pem = node.ca.lock().ok().and_then(|it| it.clone());
    let pem = pem.ok_or_else(|| {
        Problem::of(&NO_ROUTE)
            .detail("This node has no CA. It needs --http-tls cluster, and a running guest agent.")
    })?;
    Ok(([(header::CONTENT_TYPE, "application/x-pem-file")], pem).into_response())
}
