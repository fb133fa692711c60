//! The bytes of log records, snapshots and Raft RPCs, compared with those that release 9bb57b5 produced. Several of
//! these types are openraft's, so an upgrade can change the formats without a change in this crate.

mod samples;

use crate::disk::FILE;
use crate::machine::{Machine, Shown, read, write};
use crate::request::{decode, encode};
use crate::snapshot::{Snapshots, Text};
use crate::state::Alarm;
use crate::store::Store;
use openraft::RaftLogReader as _;
use openraft::storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _};
use redb::{Database, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use samples::{CLUSTER, id};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use synod_wire::{Hash, Token};
use tempfile::TempDir;

const GOLDEN: &str = include_str!("../../tests/compat/bytes-9bb57b5.txt");
const LOG: TableDefinition<u64, &[u8]> = TableDefinition::new("log");
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta");

type Samples = BTreeMap<String, Vec<u8>>;

/// The released bytes of one kind, by name.
fn golden(kind: &str) -> Samples {
    let sample = |line: &str| {
        let (name, hex) = line.strip_prefix(kind)?.trim().split_once(' ')?;
        let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let bytes = (0..hex.len()).step_by(2).map(byte).collect();
        Some((name.to_owned(), bytes))
    };
    GOLDEN.lines().filter_map(sample).collect()
}

/// A failure prints the differing samples as lines of the golden file.
fn assert_golden(kind: &str, found: &Samples) {
    let golden = golden(kind);
    let mut lines = String::new();
    for (name, bytes) in found {
        if golden.get(name) != Some(bytes) {
            let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
            lines += &format!("{kind} {name} {hex}\n");
        }
    }
    assert!(lines.is_empty(), "not the released bytes:\n{lines}");
    assert!(golden.keys().eq(found.keys()), "{:?}", found.keys());
}

/// The messages have no `PartialEq`. Postcard encodes different values differently, so equal bytes stand in for it.
fn assert_messages<T: Serialize + DeserializeOwned>(kind: &str, messages: &[(&str, T)]) {
    let encoded = |(name, message): &(&str, T)| ((*name).to_owned(), encode(message));
    assert_golden(kind, &messages.iter().map(encoded).collect());
    for (name, bytes) in golden(kind) {
        let decoded: T = decode(&bytes).unwrap_or_else(|why| panic!("{name}: {why}"));
        assert_eq!(encode(&decoded), bytes, "{name}");
    }
}

#[test]
fn requests_keep_their_bytes() {
    assert_messages("request", &samples::requests());
}

#[test]
fn responses_keep_their_bytes() {
    assert_messages("response", &samples::responses());
}

fn open(dir: &Path) -> Store {
    Store::open(dir, CLUSTER, Token(1)).unwrap()
}

#[tokio::test]
async fn the_log_store_writes_the_released_rows() {
    let dir = TempDir::new().unwrap();
    let (mut store, entries) = (open(dir.path()), samples::entries());
    store.append(entries, IOFlushed::noop()).await.unwrap();
    store.save_committed(Some(id(4))).await.unwrap();
    store.save_vote(&samples::leader_vote()).await.unwrap();
    store.purge(id(0)).await.unwrap();
    store.close().await;
    drop(store);

    let file = Database::open(dir.path().join(FILE)).unwrap();
    let tables = file.begin_read().unwrap();
    let (log, meta) = (tables.open_table(LOG), tables.open_table(META));
    let (log, meta) = (log.unwrap(), meta.unwrap());
    let records = log.iter().unwrap().map(Result::unwrap);
    let records = records.map(|(index, row)| (format!("{:02}", index.value()), row.value().into()));
    assert_golden("record", &records.collect());
    let notes = meta.iter().unwrap().map(Result::unwrap);
    let notes = notes.map(|(key, row)| (key.value().to_owned(), row.value().into()));
    assert_golden("meta", &notes.collect());
}

#[tokio::test]
async fn the_log_store_reads_the_released_rows() {
    let dir = TempDir::new().unwrap();
    let file = Database::create(dir.path().join(FILE)).unwrap();
    let tables = file.begin_write().unwrap();
    for (index, row) in golden("record") {
        let (mut log, index) = (tables.open_table(LOG).unwrap(), index.parse::<u64>());
        log.insert(index.unwrap(), row.as_slice()).unwrap();
    }
    for (key, row) in golden("meta") {
        let mut meta = tables.open_table(META).unwrap();
        meta.insert(key.as_str(), row.as_slice()).unwrap();
    }
    tables.commit().unwrap();
    drop(file);

    let mut store = open(dir.path());
    let entries = store.try_get_log_entries(1..).await.unwrap();
    assert_eq!(entries, samples::entries()[1..]);
    let vote = store.read_vote().await.unwrap();
    assert_eq!(vote, Some(samples::leader_vote()));
    assert_eq!(store.committed(), Some(id(4)));
    assert_eq!(store.purged(), Some(id(0)));
}

/// Nodes compare the hashes of their snapshots, so the same entries must give the same bytes in every release.
#[tokio::test]
async fn applied_entries_give_the_released_snapshot() {
    let dir = TempDir::new().unwrap();
    let snapshots = Arc::new(Snapshots::open(dir.path()).unwrap());
    let shown = Shown::default();
    let state = Arc::clone(&shown.state);
    let mut machine = Machine::new(shown, open(dir.path()), Arc::clone(&snapshots));
    let entries = samples::entries().into_iter().map(|e| Ok((e, None)));
    let applied = machine.apply(futures_util::stream::iter(entries));
    applied.await.unwrap();
    let (last, voters) = machine.applied_state().await.unwrap();
    assert_eq!(read(&state).alarms, [], "every sample takes effect");
    let alarms = samples::alarm_kinds().map(|kind| Alarm {
        index: 5,
        entry: "Settle".to_owned(),
        kind,
        bytes: vec![1, 2],
    });
    write(&state).alarms.extend(alarms);
    let mut state = read(&state).clone();

    let text = Text::new(Text::encode(last, Hash([8; 32]), &voters, &state));
    let head = text.decode().unwrap().head();
    snapshots.write(&text, head).unwrap();
    let written = std::fs::read(snapshots.path()).unwrap();
    assert_golden("snapshot", &[("file".to_owned(), written)].into());

    std::fs::write(snapshots.path(), &golden("snapshot")["file"]).unwrap();
    let released = snapshots.read().unwrap().unwrap().decode().unwrap();
    state.pace.wrote(text.bytes.len());
    assert_eq!((released.last, released.chain), (last, Hash([8; 32])));
    assert_eq!((released.voters, released.state), (voters, state));
}
