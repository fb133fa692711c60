//! The power fails at every write and every flush of the log's file. What was acknowledged is there afterwards, and the log goes on.

use super::Drive;
use crate::entry::{Add, Body, Entry};
use crate::raft::{LogId, RaftEntry, Types, Vote};
use crate::store::Store;
use openraft::RaftLogReader;
use openraft::entry::RaftEntry as _;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::TypeConfigExt as _;
use std::collections::BTreeMap;
use std::io;
use synod_wire::{Address, Token};

const ME: Token = Token(1);

/// What the log has promised.
#[derive(Default)]
struct Promised {
    entries: BTreeMap<u64, RaftEntry>,
    vote: Option<Vote>,
}

fn entry(term: u64, index: u64) -> RaftEntry {
    let id = LogId {
        leader_id: term.into(),
        index,
    };
    let body = Body::Increment {
        leader: Address([7; 20]),
        adds: vec![Add::ONE; 3],
    };
    RaftEntry::new_normal(
        id,
        Entry {
            time_ms: index,
            body,
        },
    )
}

async fn append(store: &mut Store, entries: &[RaftEntry], log: &mut Promised) -> io::Result<()> {
    let (done, flushed) = Types::oneshot();
    store
        .append(entries.to_vec(), IOFlushed::signal(done))
        .await?;
    flushed.await.map_err(io::Error::other)??;
    log.entries
        .extend(entries.iter().map(|e| (e.index(), e.clone())));
    Ok(())
}

/// Votes, appends, a cut of what was not committed, and old entries that go; until the power fails.
async fn work(store: &mut Store, log: &mut Promised) -> io::Result<()> {
    let mut next = 0;
    for term in 1..=4 {
        let vote = Vote {
            leader_id: openraft::impls::leader_id_std::LeaderId { term, voted_for: 3 },
            committed: true,
        };
        store.save_vote(&vote).await?;
        log.vote = Some(vote);
        for len in [1, 4, 2] {
            let entries: Vec<RaftEntry> = (next..next + len).map(|i| entry(term, i)).collect();
            append(store, &entries, log).await?;
            next += len;
        }
        let committed = log.entries[&(next - 3)].log_id();
        store.save_committed(Some(committed)).await?;
        // the next leader does not have the last two; from here on they may be gone
        log.entries.retain(|index, _| *index <= committed.index);
        store.truncate_after(Some(committed)).await?;
        next = committed.index + 1;
        if term % 2 == 0 {
            let old = log.entries[&(next - 6)].log_id();
            log.entries.retain(|index, _| *index > old.index);
            store.purge(old).await?;
        }
    }
    Ok(())
}

async fn is_kept(store: &mut Store, log: &Promised, when: u64) {
    let found = store.try_get_log_entries(..).await.unwrap();
    let by_index: BTreeMap<u64, &RaftEntry> = found.iter().map(|e| (e.index(), e)).collect();
    for (index, entry) in &log.entries {
        assert_eq!(
            by_index.get(index),
            Some(&entry),
            "step {when}, entry {index}"
        );
    }
    let places = found.iter().zip(found.iter().skip(1));
    for (a, b) in places {
        assert_eq!(a.index() + 1, b.index(), "step {when}: a hole");
    }
    assert!(
        store.read_vote().await.unwrap() >= log.vote,
        "step {when}: a vote is forgotten"
    );
    let last = store.get_log_state().await.unwrap().last_log_id;
    assert!(store.read_committed().await.unwrap() <= last, "step {when}");
    let next = entry(9, last.map_or(0, |last| last.index + 1));
    append(store, &[next], &mut Promised::default())
        .await
        .unwrap_or_else(|why| panic!("step {when}: the log does not go on: {why}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn whenever_the_power_fails_what_was_acknowledged_is_there() {
    let whole = Drive::default();
    let (mut store, mut log) = (whole.log(ME).unwrap(), Promised::default());
    work(&mut store, &mut log).await.unwrap();
    let worked = whole.steps();
    store.close().await;
    let steps = whole.steps();
    assert!(steps > 50, "{steps} writes and flushes");
    for fails_at in 0..steps {
        let drive = Drive::failing_at(fails_at);
        let (mut log, mut born) = (Promised::default(), false);
        if let Ok(mut store) = drive.log(ME) {
            born = true;
            let done = work(&mut store, &mut log).await;
            store.close().await;
            assert!(done.is_err() || fails_at >= worked, "step {fails_at}");
        }
        let mut store = match drive.after_the_failure(fails_at).log(ME) {
            Ok(store) => store,
            // a new file gets its name when it is whole
            Err(_) if !born => continue,
            Err(why) => panic!("step {fails_at}: {why}"),
        };
        is_kept(&mut store, &log, fails_at).await;
        store.close().await;
    }
}
