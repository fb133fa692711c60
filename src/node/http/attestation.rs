//! `GET /attestation?nonce=…`: a document over a quote that was taken for this very question. Quotes are taken one after
//! the other, the node's own first; who asks too often is told when to come again.

use super::Shared;
use super::query::Parameters;
use super::server::Caller;
use crate::identity::attester::ChallengeRefused;
use axum::Extension;
use axum::extract::State;
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use synod_api::errors::{BAD_QUERY, NO_QUOTE, TOO_MANY_QUOTES};
use synod_api::problem::Problem;

pub(super) const USAGE: &str =
    "Send nonce= with 64 hex digits (32 random bytes that you generate).";

pub(super) async fn show(
    State(backend): State<Shared>,
    Extension(Caller(from)): Extension<Caller>,
    uri: Uri,
) -> Result<Response, Problem> {
    let nonce = nonce(&uri)?;
    let json = backend.attestation(from, nonce).await?;
    let kind = [(header::CONTENT_TYPE, "application/json")];
    Ok((kind, json).into_response())
}

fn nonce(uri: &Uri) -> Result<[u8; 32], Problem> {
    let nonce = Parameters::of(uri)?.single("nonce", |text| {
        let (text, mut nonce) = (synod_input::word(text), [0; 32]);
        hex::decode_to_slice(text.strip_prefix("0x").unwrap_or(&text), &mut nonce)
            .map(|()| nonce)
            .map_err(|_| format!("not 32 bytes in hex. {USAGE}"))
    })?;
    nonce.ok_or_else(|| Problem::of(&BAD_QUERY).detail(format!("The nonce is missing. {USAGE}")))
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
