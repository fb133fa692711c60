//! `/counters/{name}`: `PUT` creates a named counter, `POST` advances it and `GET` reads it. Any node takes a request,
//! forwards it to the leader, and then proves the result from its own log.

use super::counter::sessions::failure;
use super::prelude::*;
use crate::http::node::read_failure;
use crate::http::request::requester::Requester;
use crate::lock;
use axum::http::HeaderValue;
use rand_core::{OsRng, RngCore};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use synod_api::errors::{BAD_COUNTER, OUTCOME_UNKNOWN, UPGRADE_NEEDED};
use synod_log::{FeatureLevel, Handle, Log, OperationId};
use synod_monotonic::NamedCounters;
use synod_proof::{
    CounterAction, CounterOutcome, CounterRequest, Inclusion, Operation, SignedCheckpoint,
};
use synod_wire::{Hash, Term};

/// For the signatures, after the request has committed.
const SIGN_DEADLINE: Duration = Duration::from_secs(5);
/// Holds the usual answer of a small cluster.
const ANSWER_CAPACITY: usize = 4 << 10;
const CREATE_FIELDS: &[&str] = &[
    "nonce",
    "digest",
    "note",
    "accept_recovery",
    "max_cold_starts",
];
const ADVANCE_FIELDS: &[&str] = &[
    "nonce",
    "digest",
    "note",
    "expected",
    "expected_digest",
    "accept_recovery",
    "max_cold_starts",
];

type Name = Result<Path<String>, PathRejection>;

pub(super) async fn read(
    requester: Requester,
    Node(node): Node,
    name: Name,
    uri: Uri,
) -> Result<Response, Problem> {
    let nonce = Parameters::of(&uri)?.single("nonce", hash)?;
    let request = read_request(requester, name, nonce).and_then(checked);
    answer(&node, request.map_err(bad)?).await
}

pub(super) async fn create(
    requester: Requester,
    backend: State<Shared>,
    name: Name,
    body: Bytes,
) -> Result<Response, Problem> {
    let request = write_request(requester, name, CounterAction::Create, &body).map_err(bad)?;
    answer(&Node::of(&backend)?.0, request).await
}

pub(super) async fn advance(
    requester: Requester,
    backend: State<Shared>,
    name: Name,
    body: Bytes,
) -> Result<Response, Problem> {
    let request = write_request(requester, name, CounterAction::Advance, &body).map_err(bad)?;
    answer(&Node::of(&backend)?.0, request).await
}

fn bad(why: String) -> Problem {
    Problem::of(&BAD_COUNTER).detail(format!("{why}. Nothing was changed."))
}

fn bytes(text: &str) -> Result<Vec<u8>, &'static str> {
    let text = synod_input::word(text);
    hex::decode(text.strip_prefix("0x").unwrap_or(&text)).map_err(|_| "not bytes in hex")
}

fn hash(text: &str) -> Result<Hash, &'static str> {
    let bytes = bytes(text).ok().and_then(|bytes| bytes.try_into().ok());
    bytes.map(Hash).ok_or("not 32 bytes in hex")
}

/// An optional field. It must be a string, because a JSON number can look like hex.
fn hex_field<T>(
    body: &Object,
    name: &str,
    parse: fn(&str) -> Result<T, &'static str>,
) -> Result<Option<T>, String> {
    let parse = |field: Field| parse(&field.string()?).map_err(|why| field.invalid(why));
    body.non_null(name).map(parse).transpose()
}

/// A nonce that the node makes up proves no freshness to the caller.
fn read_request(
    requester: Requester,
    name: Name,
    nonce: Option<Hash>,
) -> Result<CounterRequest, String> {
    let Path(name) = name.map_err(|_| "The name is not valid UTF-8")?;
    let nonce = nonce.unwrap_or_else(|| {
        let mut nonce = Hash::default();
        OsRng.fill_bytes(&mut nonce.0);
        nonce
    });
    Ok(CounterRequest::read(requester.app(), &name, nonce))
}

fn write_request(
    requester: Requester,
    name: Name,
    action: CounterAction,
    body: &[u8],
) -> Result<CounterRequest, String> {
    let (text, is_advance) = (decode(body)?, action == CounterAction::Advance);
    let body = Object::parse(
        &text,
        if is_advance {
            ADVANCE_FIELDS
        } else {
            CREATE_FIELDS
        },
    )?;
    let expected = is_advance.then(|| body.required("expected")?.integer());
    let accept_recovery = body.non_null("accept_recovery").map(Field::integer);
    let max_cold_starts = body.non_null("max_cold_starts").map(Field::integer);
    checked(CounterRequest {
        action,
        expected: expected.transpose()?.unwrap_or(0),
        expected_digest: hex_field(&body, "expected_digest", hash)?,
        digest: hex_field(&body, "digest", hash)?.unwrap_or_default(),
        note: hex_field(&body, "note", bytes)?.unwrap_or_default(),
        accept_recovery: accept_recovery.transpose()?.map(Term),
        max_cold_starts: max_cold_starts.transpose()?,
        ..read_request(requester, name, hex_field(&body, "nonce", hash)?)?
    })
}

fn checked(request: CounterRequest) -> Result<CounterRequest, String> {
    let checked = request.check().map(|()| request);
    checked.map_err(|why| format!("The request is invalid: {why}"))
}

async fn answer(node: &NodeBackend, request: CounterRequest) -> Result<Response, Problem> {
    let log = writable(node).await?;
    let asked = (request.app, request.nonce);
    let id = log.submit(request).await.map_err(failure)?;
    let unsigned = |why: String| {
        Problem::of(&OUTCOME_UNKNOWN).detail(format!(
            "The request was committed, but its answer could not be signed: {why}. It is safe to send it again, to any \
             node, with the same nonce ({}).",
            asked.1
        ))
    };
    let (operation, inclusion, signed) = prove(&log, id).await.map_err(unsigned)?;
    let outcome = match &operation {
        Operation::Counter(it) if (it.app, it.nonce) == asked => it.outcome,
        // A wrong id from the leader must not reveal another caller's operation.
        _ => return Err(unsigned("the leader named another operation".to_owned())),
    };
    let answer = Answer {
        operation,
        inclusion,
        signed: &checkpoint_json(node, signed),
    };
    let mut body = Vec::with_capacity(ANSWER_CAPACITY);
    serde_json::to_writer(&mut body, &answer).expect("an answer is text, numbers and lists");
    let mut response = Response::new(body.into());
    *response.status_mut() = status(outcome);
    let json = HeaderValue::from_static("application/json");
    response.headers_mut().insert(header::CONTENT_TYPE, json);
    Ok(response)
}

/// The log, if this node can take or forward a write and the cluster has named counters.
async fn writable(node: &NodeBackend) -> Result<Handle<NamedCounters>, Problem> {
    // The refusal itself may quote the chain's endpoints, which only operators may see.
    let log = node.replica_for(true).map_err(|_| {
        not_now(
            "This node cannot take writes now. Retry, or use another node. GET /status shows why.",
            RETRY_AFTER_S,
        )
    })?;
    if log.feature_level() < FeatureLevel::V2 {
        // This node may only be behind.
        let current = log.read_barrier(None, SIGN_DEADLINE).await;
        current.map_err(|why| not_now(read_failure(why), RETRY_AFTER_S))?;
    }
    if log.feature_level() < FeatureLevel::V2 {
        return Err(Problem::of(&UPGRADE_NEEDED).detail(
            "Named counters need feature level 2, and this cluster is at level 1. Run synod upgrade to see the next step.",
        ));
    }
    Ok(log.handle())
}

async fn prove(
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
struct Answer<'a> {
    operation: Operation,
    inclusion: Inclusion,
    signed: &'a RawValue,
}

/// The answers of a batch share one checkpoint.
fn checkpoint_json(node: &NodeBackend, signed: Arc<SignedCheckpoint>) -> Arc<RawValue> {
    let mut cache = lock(&node.checkpoint_json);
    if let Some((_, json)) = cache.as_ref().filter(|(it, _)| Arc::ptr_eq(it, &signed)) {
        return Arc::clone(json);
    }
    let json = to_raw_value(&*signed).expect("a checkpoint is text, numbers and lists");
    Arc::clone(&cache.insert((signed, json.into())).1)
}

fn status(outcome: CounterOutcome) -> StatusCode {
    match outcome {
        CounterOutcome::Ok => StatusCode::OK,
        CounterOutcome::NotFound => StatusCode::NOT_FOUND,
        CounterOutcome::QuotaExceeded => StatusCode::FORBIDDEN,
        CounterOutcome::Recovered => StatusCode::PRECONDITION_FAILED,
        _ => StatusCode::CONFLICT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_wire::Address;

    const APP: Address = Address([1; 20]);

    fn parse(action: CounterAction, name: &str, body: &str) -> Result<CounterRequest, String> {
        let name = Ok(Path(name.to_owned()));
        write_request(Requester::App(APP), name, action, body.as_bytes())
    }

    #[test]
    fn a_clients_body_gives_the_same_request() {
        let create = CounterRequest {
            action: CounterAction::Create,
            digest: Hash([2; 32]),
            note: vec![3; CounterRequest::NOTE_LEN_MAX],
            accept_recovery: Some(Term(5)),
            max_cold_starts: Some(6),
            ..CounterRequest::read(Some(APP), "disk", Hash([1; 32]))
        };
        let advance = CounterRequest {
            action: CounterAction::Advance,
            expected: u64::MAX,
            expected_digest: Some(Hash([4; 32])),
            ..create.clone()
        };
        for request in [create, advance] {
            let body = serde_json::to_string(&request.body()).unwrap();
            assert_eq!(parse(request.action, "disk", &body), Ok(request));
        }
    }

    #[test]
    fn a_missing_nonce_is_random() {
        let nonce = || parse(CounterAction::Create, "disk", "").unwrap().nonce;
        assert_ne!(nonce(), nonce());
    }

    #[test]
    fn a_malformed_request_is_refused() {
        let long_note = format!(r#"{{"expected":0,"note":"{}"}}"#, "00".repeat(257));
        for body in [
            "",
            "[0]",
            r#"{"expected":-1}"#,
            r#"{"expected":0,"expected":1}"#,
            r#"{"expected":0,"nonce":"0x01"}"#,
            r#"{"expected":0,"note":12}"#,
            r#"{"expected":0,"note":"text"}"#,
            r#"{"expected":0,"app":null}"#,
            long_note.as_str(),
        ] {
            assert!(parse(CounterAction::Advance, "a", body).is_err(), "{body}");
        }
        assert!(parse(CounterAction::Advance, "a", r#"{"Expected":"0"}"#).is_ok());
        assert!(parse(CounterAction::Create, "a", r#"{"expected":0}"#).is_err());
        assert!(parse(CounterAction::Create, "a/b", "").is_err());
    }
}
