//! Helpers for the store's tests.

mod auth;
mod history;
mod import;
mod keys;
mod leases;
mod level3;
mod limits;
mod model;
mod namespaces;
mod operations;
mod random;
mod signed_reads;
mod snapshots;
mod transactions;
mod undo;
mod volumes;

use crate::*;
use bytes::Bytes;
use synod_log::StateMachine;

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn one(key: &str) -> KeyRange {
    KeyRange::single(bytes(key))
}

fn span(key: &str, end: &str) -> KeyRange {
    KeyRange::new(bytes(key), bytes(end))
}

fn everything() -> KeyRange {
    KeyRange::prefix("")
}

fn put(key: &str, value: &str) -> PutRequest {
    PutRequest::new(bytes(key), bytes(value))
}

fn leased(key: &str, lease: i64) -> PutRequest {
    PutRequest {
        lease,
        ..put(key, "v")
    }
}

fn delete(range: KeyRange) -> DeleteRequest {
    DeleteRequest::new(range, false)
}

fn read_at(range: KeyRange, revision: i64) -> RangeRequest {
    RangeRequest {
        revision,
        ..RangeRequest::new(range)
    }
}

fn always(success: Vec<Op>) -> Txn {
    Txn::new(Vec::new(), success, Vec::new())
}

/// `key=value` for each key.
fn pairs(kvs: &[KeyValue]) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let pair = |kv: &KeyValue| format!("{}={}", text(&kv.key), text(&kv.value));
    kvs.iter().map(pair).collect::<Vec<_>>().join(" ")
}

impl Kv {
    /// A store with one put for each `key=value`.
    fn of(pairs: &str) -> Self {
        let mut kv = Self::default();
        for pair in pairs.split_whitespace() {
            let (key, value) = pair.split_once('=').unwrap();
            kv.ok(Command::Put(put(key, value)));
        }
        kv
    }

    /// A store with the keys `00000`, `00001` and so on.
    fn numbered(keys: usize, value: &str) -> Self {
        let mut kv = Self::default();
        for key in 0..keys {
            kv.ok(Command::Put(put(&format!("{key:05}"), value)));
        }
        kv
    }

    fn run(&mut self, command: Command) -> Result<Response, Error> {
        self.execute(0, &command)
    }

    #[track_caller]
    fn ok(&mut self, command: Command) -> Response {
        self.run(command).unwrap()
    }

    /// Also checks that the command has changed nothing.
    #[track_caller]
    fn refused(&mut self, command: Command) -> Error {
        let before = self.encode();
        let error = self.run(command).unwrap_err();
        assert!(self.encode() == before, "{error:?} changed the store");
        error
    }

    #[track_caller]
    fn transact(&mut self, txn: Txn) -> TxnResponse {
        match self.ok(Command::Txn(txn)) {
            Response::Txn(response) => response,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    fn dump(&self, revision: i64) -> String {
        pairs(&self.range(&read_at(everything(), revision)).unwrap().kvs)
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(&self.snapshot()).unwrap()
    }

    fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        Self::restore(postcard::from_bytes(bytes).map_err(|_| "malformed")?)
    }

    /// Pulls until the cursor has caught up.
    fn drain(&self, cursor: &mut WatchCursor) -> Result<Vec<WatchEvent>, Error> {
        let mut events = Vec::new();
        while cursor.next_revision <= self.revision() {
            events.extend(self.events(cursor)?);
        }
        Ok(events)
    }
}
