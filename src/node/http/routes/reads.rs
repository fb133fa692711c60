//! Signed reads. `POST /reads` returns keys with their proof, and `POST /receipts/reads` adds the signers' evidence.
//! The log records only the result's hash, so this node takes the keys from its own store.

use super::prelude::*;
use super::receipts::{self, unavailable};
use super::signed::{self, Answer, checkpoint_json, hash, hex_field, json_response, to_json};
use super::viewer::{KEYS_NEED, Viewer};
use serde::Serialize;
use synod_api::errors::{BAD_READ, PERMISSION_DENIED, TOKEN_MISSING};
use synod_kv::{Command, Kv, NamespaceCommand, Namespaces, SignedRange};
use synod_log::{Log, OperationId};
use synod_proof::{
    Inclusion, Operation, ProvenOperation, ReadEntry, ReadRequest, SignedCheckpoint,
};
use synod_receipt::Format;
use synod_wire::Address;
use tokio::sync::{Semaphore, SemaphorePermit};

const FIELDS: &[&str] = &[
    "key",
    "range_end",
    "nonce",
    "limit",
    "revision",
    "keys_only",
];
/// For the whole read, including the waits for its turn and for memory.
const DEADLINE: Duration = Duration::from_secs(12);
/// The results that this process holds for their clients. Their JSON takes twice as much.
const HELD_BYTES_MAX: u32 = 16 << 20;
/// A result up to this size does not count, so it never waits for a slow client.
const SMALL_BYTES: u32 = 16 << 10;

static HELD_BYTES: Semaphore = Semaphore::const_new(HELD_BYTES_MAX as usize);

/// A response body that keeps its share of [`HELD_BYTES`] until it has been sent.
struct Held {
    body: Vec<u8>,
    _share: Option<SemaphorePermit<'static>>,
}

impl AsRef<[u8]> for Held {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

struct Proved {
    operation: Operation,
    inclusion: Inclusion,
    signed: Arc<SignedCheckpoint>,
    kvs: Vec<ReadEntry>,
    share: Option<SemaphorePermit<'static>>,
}

/// Serializes like [`synod_proof::SignedRead`].
#[derive(Serialize)]
struct SignedRead<'a> {
    proof: Answer<'a>,
    kvs: Vec<ReadEntry>,
}

pub(super) async fn read(
    viewer: Viewer,
    backend: State<Shared>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let skipped = signed::skipped_signers(&headers).map_err(bad)?;
    let (node, proved) = serve(&viewer, &backend, &body).await?;
    let signed = signed::besides(&node, proved.signed, &skipped).await;
    let proof = Answer {
        operation: proved.operation,
        inclusion: proved.inclusion,
        signed: &checkpoint_json(&node, signed),
    };
    let (kvs, _share) = (proved.kvs, proved.share);
    let result_bytes = _share.as_ref().map_or(0, SemaphorePermit::num_permits);
    let body = to_json(&SignedRead { proof, kvs }, 2 * result_bytes);
    Ok(json_response(Bytes::from_owner(Held { body, _share })))
}

pub(super) async fn receipt(
    viewer: Viewer,
    backend: State<Shared>,
    body: Bytes,
) -> Result<Response, Problem> {
    let (node, proved) = serve(&viewer, &backend, &body).await?;
    let proof = ProvenOperation {
        operation: proved.operation,
        inclusion: proved.inclusion,
        signed: Arc::unwrap_or_clone(proved.signed),
    };
    let mut receipt = receipts::issue(&node, proof, Format::V2)?;
    receipt.kvs = Some(proved.kvs);
    let (body, _share) = (receipt.to_json().into_bytes(), proved.share);
    Ok(json_response(Bytes::from_owner(Held { body, _share })))
}

async fn serve(
    viewer: &Viewer,
    backend: &Shared,
    body: &[u8],
) -> Result<(Arc<NodeBackend>, Proved), Problem> {
    // An empty store has no users, so this refuses only the credentials that never open keys.
    if !viewer.is_user() && !viewer.may_see_keys(&Kv::default()) {
        return Err(refusal(viewer));
    }
    let request = parse(body).map_err(bad)?;
    let Node(node) = Node::of(backend)?;
    let log = signed::writable(&node)?;
    let may_read = || viewer.may_read(&shared_store(&log), &request);
    if !may_read() {
        // Another node may just have granted the permission.
        let current = log.read_barrier(None, DEADLINE).await;
        current.map_err(unavailable)?;
        if !may_read() {
            return Err(refusal(viewer));
        }
    }
    let proved = tokio::time::timeout(DEADLINE, prove(&log, viewer.app, &request)).await;
    let proved = proved.map_err(|_| unavailable("The read was not signed in time"))??;
    // This node has now applied every change of the users that precedes the read.
    match may_read() {
        true => Ok((node, proved)),
        false => Err(refusal(viewer)),
    }
}

fn shared_store(log: &Log) -> Kv {
    log.with_state(|state| Kv::clone(&state.get::<Kv>()))
}

fn refusal(viewer: &Viewer) -> Problem {
    match viewer.is_user() {
        true => Problem::of(&PERMISSION_DENIED)
            .detail("This user may not read the whole range. Ask for fewer keys, or grant one of its roles read."),
        false => Problem::of(&TOKEN_MISSING).detail(format!("Signed reads need {KEYS_NEED}.")),
    }
}

fn bad(why: impl std::fmt::Display) -> Problem {
    Problem::of(&BAD_READ).detail(format!("{why}."))
}

/// The prefix is required, or the key "cafe" would be taken for two bytes and be proved absent.
fn key(text: &str) -> Result<Vec<u8>, &'static str> {
    let bytes = text.strip_prefix("0x").and_then(|it| hex::decode(it).ok());
    bytes.ok_or("not 0x and the key's bytes in hex")
}

fn parse(body: &[u8]) -> Result<ReadRequest, String> {
    let text = decode(body)?;
    let body = Object::parse(&text, FIELDS)?;
    body.required("key")?;
    let mut request = ReadRequest::new(
        hex_field(&body, "key", key)?.unwrap_or_default(),
        hex_field(&body, "range_end", key)?.unwrap_or_default(),
        hex_field(&body, "nonce", hash)?.unwrap_or_default(),
    );
    request.limit = body.non_null("limit").map_or(Ok(0), Field::integer)?;
    request.revision = body.non_null("revision").map_or(Ok(0), Field::integer)?;
    request.keys_only = body
        .non_null("keys_only")
        .map_or(Ok(false), Field::boolean)?;
    let checked = request.check().map(|()| request);
    checked.map_err(|why| format!("The request is invalid: {why}"))
}

/// Returns the recorded operation and the size of its result. Each round waits for an entry, which serves other reads.
async fn submit(
    log: &Log,
    app: Option<Address>,
    request: &ReadRequest,
) -> Result<(OperationId, u64), Problem> {
    loop {
        let command = Command::SignedRead(Box::new(SignedRange::new(request)));
        let response = match app {
            None => log.handle::<Kv>().submit(command).await,
            Some(app) => {
                let command = NamespaceCommand::App(app, command);
                log.handle::<Namespaces>().submit(command).await
            }
        };
        match response.map_err(unavailable)?.map_err(bad)? {
            synod_kv::Response::SignedRead { id, result_bytes } => return Ok((id, result_bytes)),
            synod_kv::Response::ReadDeferred => {}
            _ => return Err(unavailable("The leader sent an unexpected response")),
        }
    }
}

async fn prove(log: &Log, app: Option<Address>, request: &ReadRequest) -> Result<Proved, Problem> {
    loop {
        let (id, result_bytes) = submit(log, app, request).await?;
        let (operation, inclusion, signed) = signed::prove(log, id).await.map_err(unavailable)?;
        let read = match &operation {
            Operation::Read(it) if it.app == app && it.request == *request => it,
            // A wrong id from the leader must not reveal another caller's keys.
            _ => return Err(unavailable("The leader named another operation")),
        };
        let share = match u32::try_from(result_bytes).unwrap_or(u32::MAX) {
            0..=SMALL_BYTES => None,
            bytes => HELD_BYTES
                .acquire_many(bytes.min(HELD_BYTES_MAX))
                .await
                .ok(),
        };
        let store = log.with_state(|state| match app {
            None => Kv::clone(&state.get::<Kv>()),
            Some(app) => state.get::<Namespaces>().get(app).clone(),
        });
        // If a compaction has overtaken the read, the next round reads a newer revision or reports that.
        if let Ok(kvs) = store.signed_result(read) {
            return Ok(Proved {
                operation,
                inclusion,
                signed,
                kvs,
                share,
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_names_exactly_one_request() {
        let mut request = ReadRequest::new("a", "b", synod_wire::Hash([1; 32]));
        (request.limit, request.revision, request.keys_only) = (2, u64::MAX, true);
        assert_eq!(parse(&serde_json::to_vec(&request).unwrap()), Ok(request));
        for body in [
            "",
            r#"{"key":"cafe"}"#,
            r#"{"key":"0x"}"#,
            r#"{"key":"0x62","range_end":"0x61"}"#,
            r#"{"key":"0x61","limit":-1}"#,
            r#"{"key":"0x61","app":null}"#,
        ] {
            assert!(parse(body.as_bytes()).is_err(), "{body}");
        }
    }
}
