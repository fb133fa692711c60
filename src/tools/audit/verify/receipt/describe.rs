//! An operation in words.

use serde::Serialize;
use serde_json::json;
use synod_api::client::escape;
use synod_command::output::plain;
use synod_proof::{
    IncrementRequest, KvChange, Operation, ReadEntry, ReadOperation, TradeOperation,
};
use synod_wire::{Address, Wh};

/// Bytes of a key, value, name or note that the text shows.
const QUOTED_LEN_MAX: usize = 256;

/// A user's bytes on one line, in quotes that they cannot close.
pub(super) fn quoted(bytes: &[u8]) -> String {
    let shown = bytes.get(..QUOTED_LEN_MAX).unwrap_or(bytes);
    let mut text = String::new();
    for chunk in shown.utf8_chunks() {
        let inner = chunk.valid().replace('\\', "\\\\").replace('"', "\\\"");
        text.push_str(&escape(&inner, usize::MAX));
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    let more = if shown.len() < bytes.len() { "…" } else { "" };
    format!("\"{text}\"{more}")
}

/// The name that a unit variant has in JSON.
fn name(variant: impl Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

pub(super) fn namespace(app: Option<Address>) -> String {
    app.map_or_else(|| "shared".to_owned(), |app| format!("app {app}"))
}

/// The operation on one line.
pub(super) fn summary(operation: &Operation) -> String {
    match operation {
        Operation::Kv(it) if it.changes.len() == 1 => describe_change(&it.changes[0]),
        _ => describe(operation, &[]).swap_remove(0),
    }
}

/// A heading, and then a line for each part. `kvs` is the result of a read.
pub(super) fn describe(operation: &Operation, kvs: &[ReadEntry]) -> Vec<String> {
    match operation {
        Operation::Increment(it) => {
            let request = match it.request {
                IncrementRequest::Key { .. } => ", with an idempotency key".to_owned(),
                IncrementRequest::Session { sequence, .. } => {
                    format!(", number {sequence} of a session")
                }
                _ => String::new(),
            };
            vec![format!(
                "increment by {} to {}{request}",
                it.count, it.value
            )]
        }
        Operation::Trade(it) => {
            let (whole, cents) = (it.price_hundredths / 100, it.price_hundredths % 100);
            describe_trade(
                it,
                (it.price_hundredths > 0).then(|| format!("{whole}.{cents:02}")),
            )
        }
        Operation::PreciseTrade(it) => describe_trade(&it.trade, Some(plain(&it.price))),
        Operation::Kv(it) => {
            let mut lines = vec![format!("key-value write at revision {}", it.revision)];
            lines.extend(it.changes.iter().map(describe_change));
            lines
        }
        Operation::Read(it) => describe_read(it, kvs),
        Operation::Counter(it) => {
            let (action, outcome, state) = (name(it.action), name(it.outcome), &it.state);
            let counter = quoted(it.name.as_bytes());
            let mut lines = vec![
                format!(
                    "{action} counter {counter}: {outcome}, value {}",
                    state.value
                ),
                format!("digest {}", state.digest),
                format!("nonce {}", it.nonce),
            ];
            let note = &state.note;
            lines.extend((!note.is_empty()).then(|| format!("note {}", quoted(note))));
            lines
        }
        other => vec![plain(&json!(other).to_string())],
    }
}

fn describe_trade(trade: &TradeOperation, price: Option<String>) -> Vec<String> {
    let (id, outcome, credits) = (
        trade.id(),
        name(trade.outcome),
        Wh(trade.amount_wh).with_unit(),
    );
    let (payer, payee, note) = (trade.payer, trade.payee, trade.note.as_bytes());
    let mut lines = vec![format!(
        "trade {id}: {outcome}, {credits} from node {payer} to node {payee}"
    )];
    lines.extend(price.map(|price| format!("price {price}")));
    lines.extend((!note.is_empty()).then(|| format!("note {}", quoted(note))));
    lines
}

fn describe_read(read: &ReadOperation, kvs: &[ReadEntry]) -> Vec<String> {
    let request = &read.request;
    let end = match &request.range_end[..] {
        [] => String::new(),
        [0] => " and all later keys".to_owned(),
        end => format!(" to {}", quoted(end)),
    };
    let result = match (read.count, read.more) {
        (count, true) => format!("INCOMPLETE, only the first {count}"),
        (0, false) => "no key".to_owned(),
        (1, false) => "1 key".to_owned(),
        (count, false) => format!("{count} keys"),
    };
    let earlier = if request.revision == 0 {
        ""
    } else {
        "the earlier "
    };
    let (key, revision) = (quoted(&request.key), read.revision);
    let mut lines = vec![format!(
        "read {key}{end} at {earlier}revision {revision}: {result}"
    )];
    lines.extend(kvs.iter().map(|it| match request.keys_only {
        true => quoted(&it.key),
        false => format!("{} = {}", quoted(&it.key), quoted(&it.value)),
    }));
    lines
}

fn describe_change(change: &KvChange) -> String {
    match change {
        KvChange::Put {
            value_hash,
            lease,
            key,
        } => {
            let lease = (*lease != 0).then(|| format!(", lease {lease}"));
            let lease = lease.unwrap_or_default();
            format!("put {}, value SHA-256 {value_hash}{lease}", quoted(key))
        }
        KvChange::Delete { deleted, key, end } => {
            let end = (!end.is_empty()).then(|| format!(" to {}", quoted(end)));
            let end = end.unwrap_or_default();
            format!("delete {}{end}: {deleted} deleted", quoted(key))
        }
        KvChange::Revoke { lease, deleted } => format!("end of lease {lease}: {deleted} deleted"),
        other => plain(&json!(other).to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_users_bytes_stay_inside_their_quotes() {
        let hostile = b"a\"\\\n\x1b[2J\xff\xe2\x80\xae";
        assert_eq!(quoted(hostile), r#""a\"\\\n\u{1b}[2J\xff\u{202e}""#);
        assert_eq!(quoted("Jürgen".as_bytes()), "\"Jürgen\"");
        let long = quoted(&[b'x'; QUOTED_LEN_MAX + 1]);
        assert_eq!(long, format!("\"{}\"…", "x".repeat(QUOTED_LEN_MAX)));
    }
}
