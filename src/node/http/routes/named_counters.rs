//! `/counters/{name}`: `PUT` creates a named counter, `POST` advances it and `GET` reads it. Any node takes a request,
//! forwards it to the leader, and then proves the result from its own log.

use super::counter::sessions::failure;
use super::prelude::*;
use super::signed::{
    Answer, besides, bytes, checkpoint_json, hash, hex_field, json_response, prove,
    skipped_signers, to_json, writable,
};
use crate::http::request::requester::Requester;
use rand_core::{OsRng, RngCore};
use synod_api::errors::{BAD_COUNTER, OUTCOME_UNKNOWN};
use synod_kv::monotonic::NamedCounters;
use synod_log::{Log, OperationId};
use synod_proof::{CounterAction, CounterOutcome, CounterRequest, Operation};
use synod_wire::{Address, Hash, Term};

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
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let nonce = Parameters::of(&uri)?.single("nonce", hash)?;
    let request = read_request(requester, name, nonce).and_then(checked);
    answer(&node, request.map_err(bad)?, &headers).await
}

pub(super) async fn create(
    requester: Requester,
    backend: State<Shared>,
    name: Name,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let request = write_request(requester, name, CounterAction::Create, &body).map_err(bad)?;
    answer(&Node::of(&backend)?.0, request, &headers).await
}

pub(super) async fn advance(
    requester: Requester,
    backend: State<Shared>,
    name: Name,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Response, Problem> {
    let request = write_request(requester, name, CounterAction::Advance, &body).map_err(bad)?;
    answer(&Node::of(&backend)?.0, request, &headers).await
}

pub(super) fn bad(why: String) -> Problem {
    Problem::of(&BAD_COUNTER).detail(format!("{why}. Nothing was changed."))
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

async fn answer(
    node: &NodeBackend,
    request: CounterRequest,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let skipped = skipped_signers(headers).map_err(bad)?;
    let log = writable(node)?;
    let log = log.handle::<NamedCounters>();
    let asked = (request.app, request.nonce);
    let id = log.submit(request).await.map_err(failure)?;
    signed_answer(node, &log, id, asked, &skipped, |answer, outcome| {
        let mut response = json_response(to_json(&answer, 0).into());
        *response.status_mut() = status(outcome);
        response
    })
    .await
}

/// Proves the operation of a committed request. `asked` is the request's app id and nonce.
pub(super) async fn signed_answer(
    node: &NodeBackend,
    log: &Log,
    id: OperationId,
    asked: (Option<Address>, Hash),
    skipped: &[Token],
    respond: impl FnOnce(Answer<'_>, CounterOutcome) -> Response,
) -> Result<Response, Problem> {
    let unsigned = |why: String| {
        Problem::of(&OUTCOME_UNKNOWN).detail(format!(
            "The request was committed, but its answer could not be signed: {why}. It is safe to send it again, to any \
             node, with the same nonce ({}).",
            asked.1
        ))
    };
    let (operation, inclusion, signed) = prove(log, id).await.map_err(unsigned)?;
    let signed = besides(node, signed, skipped).await;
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
    Ok(respond(answer, outcome))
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
