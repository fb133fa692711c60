//! The bytes of log records, snapshots and Raft RPCs, compared with those that release 0.1.0 produced.

mod entries;
mod level2;
mod level3;
mod level4;
mod level5;
mod level6;
mod samples;

use crate::state::Command;
use crate::{Alarm, Counter};
use redb::{Database, TableDefinition};
use samples::{CLUSTER, id};
use std::collections::BTreeMap;
use std::path::Path;
use synod_log::format::rpc::{decode, encode};
use synod_log::format::snapshot::SnapshotHeader;
use synod_log::snapshot::Snapshots;
use synod_log::storage::LogStore;
use synod_log::storage::disk::{FILE, Owner};
use synod_log::{Proposal, State, StateMachine as _};
use synod_wire::terms::Note;
use synod_wire::{Hash, Token};
use tempfile::TempDir;

const GOLDEN: &str = concat!(
    include_str!("../../tests/compat/bytes-0.1.0.txt"),
    include_str!("../../tests/compat/bytes-0.2.0.txt"),
    include_str!("../../tests/compat/bytes-0.3.0.txt"),
    include_str!("../../tests/compat/bytes-0.4.0.txt"),
    include_str!("../../tests/compat/bytes-0.5.0.txt"),
    include_str!("../../tests/compat/bytes-0.6.0.txt")
);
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
fn assert_messages<T: synod_log::format::rpc::Framed>(kind: &str, messages: &[(&str, T)]) {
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

fn state() -> State {
    State::default().with::<Counter>()
}

fn open(dir: &Path) -> LogStore {
    let (cluster, token, layout) = (CLUSTER, Token(1), state().layout());
    LogStore::open(
        dir,
        &Owner {
            cluster,
            token,
            layout,
            highest: synod_log::FeatureLevel::LATEST,
        },
    )
    .unwrap()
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

    let store = open(dir.path());
    let entries = store.entries(1..u64::MAX).await.unwrap();
    assert_eq!(entries, samples::entries()[1..]);
    let vote = store.vote();
    assert_eq!(vote, Some(samples::leader_vote()));
    assert_eq!(store.committed(), Some(id(4)));
    assert_eq!(store.purged(), Some(id(0)));
}

/// Nodes compare the hashes of their snapshots, so the same entries must give the same bytes in every release.
#[test]
fn applied_entries_give_the_released_snapshot() {
    let dir = TempDir::new().unwrap();
    let snapshots = Snapshots::open(dir.path());
    let (mut state, entries) = (state(), samples::entries());
    for (index, entry) in (1..).zip(&entries) {
        state.apply(index, &entry.payload).unwrap();
    }
    assert_eq!(
        state.get::<Counter>().alarms,
        [],
        "every sample takes effect"
    );
    let alarms = samples::alarm_kinds().map(|kind| Alarm {
        index: 5,
        entry: "Settle".to_owned(),
        kind,
        bytes: vec![1, 2],
    });
    state.get_mut::<Counter>().alarms.extend(alarms);
    let last = entries.last().map(|entry| entry.log_id);
    let header = SnapshotHeader {
        last,
        chain: Hash([8; 32]),
        voters_id: last,
        voters: samples::joint_voters(),
    };

    let mut draft = snapshots.draft();
    let id = state.encode(&header, &mut draft).unwrap();
    snapshots.commit(draft, id, header.clone(), 0).unwrap();
    let written = std::fs::read(snapshots.path()).unwrap();
    assert_golden("snapshot", &[("file".to_owned(), written)].into());

    std::fs::write(snapshots.path(), &golden("snapshot")["file"]).unwrap();
    let loaded = snapshots.load(|input, hash| state.decode(input, hash));
    let loaded = loaded.unwrap().unwrap();
    let (found, released) = (loaded.header, loaded.state);
    state.log.schedule.wrote(id.len);
    assert_eq!((found, &released.log), (header, &state.log));
    assert_eq!(*released.get::<Counter>(), *state.get::<Counter>());
}

/// A node of that release cannot decode a wider note, so no node may accept one in these formats.
#[test]
fn released_formats_refuse_a_note_of_level_2() {
    let widen = |bytes: &[u8]| {
        let at = bytes.windows(5).position(|it| it == b"hler ")?;
        Some([&bytes[..at], b"\"", &bytes[at + 1..]].concat())
    };
    let mut applied = state();
    let mut entries = Vec::new();
    for (index, body) in (1..).zip(samples::bodies()) {
        let entry = samples::entry(index, &body);
        entries.extend(widen(entry.body()));
        if let Proposal::Command(Command::Settle(mut settlement)) = body {
            settlement.offer.terms.note = Note::from_line("-5").unwrap();
            let wide = Proposal::Command(Command::Settle(settlement));
            assert!(wide.stamp::<Counter>(1).is_err());
        }
    }
    assert_eq!(entries.len(), 1);
    let entry = synod_log::Entry::new(1, &entries[0]);
    assert!(applied.validate(&entry).is_err());

    for (index, entry) in (1..).zip(samples::entries()) {
        applied.apply(index, &entry.payload).unwrap();
    }
    let header = SnapshotHeader {
        last: samples::entries().last().map(|entry| entry.log_id),
        chain: Hash([8; 32]),
        voters_id: None,
        voters: samples::joint_voters(),
    };
    let accounts = &mut applied.get_mut::<Counter>().accounts;
    let wide = widen(&postcard::to_stdvec(accounts).unwrap()).unwrap();
    *accounts = postcard::from_bytes(&wide).unwrap();
    let mut bytes = Vec::new();
    let id = applied.encode(&header, &mut bytes).unwrap();
    let error = state().decode(&mut &bytes[..], id.hash).err().unwrap();
    assert!(error.to_string().contains("feature level 2"), "{error}");
}

/// A node of that release refuses every other tag, and a follower must not be able to forward these commands.
#[test]
fn released_commands_are_valid_only_under_their_own_tags() {
    let state = state();
    for proposal in samples::bodies() {
        assert_eq!(state.validate(&samples::entry(1, &proposal)), Ok(()));
        if let Proposal::Command(command) = proposal {
            let batch = postcard::to_stdvec(&(Counter::TAG, vec![command])).unwrap();
            assert!(state.validate(&synod_log::Entry::new(1, &batch)).is_err());
        }
    }
}
