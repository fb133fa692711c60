//! `GET /checkpoint`: this node's newest checkpoint as a C2SP signed note, or as JSON.

use super::prelude::*;
use synod_proof::{NoteSignature, SignedNote};

const DEADLINE: Duration = Duration::from_secs(5);

pub(super) async fn show(Node(node): Node, headers: HeaderMap) -> Result<Response, Problem> {
    let starting = || not_now("this node is starting", RETRY_AFTER_S);
    // A node that is catching up would show an old state.
    let log = node.replica().ok_or_else(starting)?;
    let readable = node.readable();
    readable.map_err(|_| not_now("this node is not ready; see /status", RETRY_AFTER_S))?;
    let note = log.checkpoint_note(DEADLINE).await;
    // The reason may name peers' addresses, and the route is public.
    let note = note.map_err(|_| {
        not_now(
            "no majority of the voters has signed a checkpoint",
            RETRY_AFTER_S,
        )
    })?;
    let vary = [(header::VARY, "Accept")];
    Ok(match wants_json(&headers) {
        true => (vary, Json(describe(&note))).into_response(),
        false => (vary, note.encode()).into_response(),
    })
}

fn wants_json(headers: &HeaderMap) -> bool {
    let values = headers.get_all(header::ACCEPT).iter();
    let ranges = values.flat_map(|value| value.to_str().unwrap_or("").split(','));
    let mut types = ranges.filter_map(|range| range.split(';').next());
    types.any(|media| media.trim().eq_ignore_ascii_case("application/json"))
}

fn describe(note: &SignedNote) -> Value {
    let origin = note.signed.checkpoint.origin();
    let key = |(token, signature): &(Token, NoteSignature)| {
        let mut key = json!(signature);
        (key["token"], key["vkey"]) = (json!(token), json!(signature.vkey(&origin)));
        key
    };
    let keys: Vec<Value> = note.signatures.iter().map(key).collect();
    json!({ "signed": note.signed, "note": note.encode(), "note_signatures": keys })
}
