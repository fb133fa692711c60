//! What the routes with signed answers share: named counters and signed reads.

use super::prelude::*;
use crate::lock;
use axum::http::HeaderValue;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use synod_log::{Log, OperationId};
use synod_proof::{Inclusion, Operation, SignedCheckpoint, VOTERS_MAX};
use synod_wire::Hash;

/// For the signatures, after the request has committed.
const SIGN_DEADLINE: Duration = Duration::from_secs(5);
/// Holds the usual answer of a small cluster.
const ANSWER_CAPACITY: usize = 4 << 10;

pub(super) fn bytes(text: &str) -> Result<Vec<u8>, &'static str> {
    let text = synod_input::word(text);
    hex::decode(text.strip_prefix("0x").unwrap_or(&text)).map_err(|_| "not bytes in hex")
}

pub(super) fn hash(text: &str) -> Result<Hash, &'static str> {
    let bytes = bytes(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.map(Hash).ok_or("not 32 bytes in hex")
}

/// An optional field. It must be a string, because a JSON number can look like hex.
pub(super) fn hex_field<T>(
    body: &Object,
    name: &str,
    parse: fn(&str) -> Result<T, &'static str>,
) -> Result<Option<T>, String> {
    let parse = |field: Field| parse(&field.string()?).map_err(|why| field.invalid(why));
    body.non_null(name).map(parse).transpose()
}

/// The log, if this node can take or forward a write.
pub(super) fn writable(node: &NodeBackend) -> Result<Log, Problem> {
    // The refusal itself may quote the chain's endpoints, which only operators may see.
    let log = node.replica_for(true).map_err(|_| {
        not_now(
            "This node cannot take writes now. Retry, or use another node. GET /status shows why.",
            RETRY_AFTER_S,
        )
    })?;
    Ok(Log::clone(&log))
}

/// The voters whose signatures the caller does not count.
pub(super) fn skipped_signers(headers: &HeaderMap) -> Result<Vec<Token>, String> {
    let values = headers.get_all("synod-skip-signers").iter();
    let words = values.flat_map(|it| it.to_str().unwrap_or_default().split(','));
    let tokens = words.map(|it| it.trim().parse().map(Token));
    let tokens: Result<_, _> = tokens.take(VOTERS_MAX).collect();
    tokens.map_err(|_| "The header synod-skip-signers must list token ids".to_owned())
}

/// Adds other voters' signatures in place of the skipped ones, and those that strict signing wants beyond a majority.
pub(super) async fn besides(
    node: &NodeBackend,
    signed: Arc<SignedCheckpoint>,
    skipped: &[Token],
) -> Arc<SignedCheckpoint> {
    let may_lack =
        !skipped.is_empty() || node.config.strict_signing && !signed.voters.len().is_multiple_of(2);
    let log = may_lack.then(|| node.replica_for(true).ok().map(|it| Log::clone(&it)));
    match log.flatten() {
        Some(log) => log.signed_besides(signed, skipped).await,
        None => signed,
    }
}

pub(super) async fn prove(
    log: &Log,
    id: OperationId,
) -> Result<(Operation, Inclusion, Arc<SignedCheckpoint>), String> {
    let signed = log.checkpoint(id.index, SIGN_DEADLINE).await;
    let signed = signed.map_err(|why| why.to_string())?;
    let proof = log.prove_operation(id, signed.checkpoint.size).await;
    let (operation, inclusion) = proof.map_err(|why| why.to_string())?;
    Ok((operation, inclusion, signed))
}

/// A `ProvenOperation` whose checkpoint is already serialized.
#[derive(Serialize)]
pub(super) struct Answer<'a> {
    pub operation: Operation,
    pub inclusion: Inclusion,
    pub signed: &'a RawValue,
}

/// The answers of a batch share one checkpoint.
pub(super) fn checkpoint_json(node: &NodeBackend, signed: Arc<SignedCheckpoint>) -> Arc<RawValue> {
    let mut cache = lock(&node.checkpoint_json);
    if let Some((_, json)) = cache.as_ref().filter(|(it, _)| Arc::ptr_eq(it, &signed)) {
        return Arc::clone(json);
    }
    let json = to_raw_value(&*signed).expect("a checkpoint is text, numbers and lists");
    Arc::clone(&cache.insert((signed, json.into())).1)
}

pub(super) fn to_json(answer: &impl Serialize, extra_bytes: usize) -> Vec<u8> {
    let mut body = Vec::with_capacity(ANSWER_CAPACITY + extra_bytes);
    serde_json::to_writer(&mut body, answer).expect("an answer is text, numbers and lists");
    body
}

pub(super) fn json_response(body: Bytes) -> Response {
    let mut response = Response::new(body.into());
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    response
}
