//! The power fails at each write and each sync of the log's file. Whatever was acknowledged must survive, and the log
//! must continue.

use super::Drive;
use crate::format::types::{LogEntry, Vote};
use crate::storage::LogStore;
use crate::tests::{self, id, large, normal, vote};
use std::collections::BTreeMap;
use std::io;
use synod_wire::Token;

const ME: Token = Token(1);

/// What the log has acknowledged.
#[derive(Default)]
struct Promised {
    entries: BTreeMap<u64, LogEntry>,
    vote: Option<Vote>,
}

fn entry(term: u64, index: u64) -> LogEntry {
    normal(id(term, index), index, large(5))
}

async fn append(store: &LogStore, entries: &[LogEntry], log: &mut Promised) -> io::Result<()> {
    tests::append(store, entries.to_vec()).await?;
    log.entries
        .extend(entries.iter().map(|e| (e.log_id.index, e.clone())));
    Ok(())
}

/// Votes, appends, truncates and purges until the power fails.
async fn work(store: &LogStore, log: &mut Promised) -> io::Result<()> {
    let mut next = 0;
    for term in 1..=4 {
        let vote = vote(term, 3, true);
        store.save_vote(vote).await?;
        log.vote = Some(vote);
        for len in [1, 4, 2] {
            let entries: Vec<LogEntry> = (next..next + len).map(|i| entry(term, i)).collect();
            append(store, &entries, log).await?;
            next += len;
        }
        let committed = log.entries[&(next - 3)].log_id;
        store.save_committed(Some(committed));
        // The next leader lacks the last two entries, so they may be gone from here on.
        log.entries.retain(|index, _| *index <= committed.index);
        store.truncate_after(Some(committed)).await?;
        next = committed.index + 1;
        if term % 2 == 0 {
            let old = log.entries[&(next - 6)].log_id;
            log.entries.retain(|index, _| *index > old.index);
            store.purge(old).await?;
        }
    }
    Ok(())
}

async fn is_kept(store: &LogStore, log: &Promised, when: u64) {
    let found = store.entries(0..u64::MAX).await.unwrap();
    let by_index: BTreeMap<u64, &LogEntry> = found.iter().map(|e| (e.log_id.index, e)).collect();
    for (index, entry) in &log.entries {
        assert_eq!(
            by_index.get(index),
            Some(&entry),
            "step {when}, entry {index}"
        );
    }
    let places = found.iter().zip(found.iter().skip(1));
    for (a, b) in places {
        assert_eq!(a.log_id.index + 1, b.log_id.index, "step {when}: a hole");
    }
    assert!(
        store.vote().map(|vote| vote.term) >= log.vote.map(|vote| vote.term),
        "step {when}: a vote is forgotten"
    );
    let last = store.last();
    assert!(store.committed() <= last, "step {when}");
    let next = entry(9, last.map_or(0, |last| last.index + 1));
    append(store, &[next], &mut Promised::default())
        .await
        .unwrap_or_else(|why| panic!("step {when}: the log does not go on: {why}"));
}

#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_entries_survive_a_power_failure_at_sampled_steps() {
    check_power_failures(11).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/search"]
async fn acknowledged_entries_survive_a_power_failure_at_any_step() {
    check_power_failures(1).await;
}

/// Cuts the power at one step in every `stride`.
async fn check_power_failures(stride: usize) {
    let whole = Drive::default();
    let (store, mut log) = (whole.log(ME).unwrap(), Promised::default());
    work(&store, &mut log).await.unwrap();
    let worked = whole.steps();
    store.close().await;
    let steps = whole.steps();
    assert!(steps > 50, "{steps} writes and flushes");
    for fails_at in (0..steps).step_by(stride) {
        let drive = Drive::failing_at(fails_at);
        let (mut log, mut bootstrapped) = (Promised::default(), false);
        if let Ok(store) = drive.log(ME) {
            bootstrapped = true;
            let done = work(&store, &mut log).await;
            store.close().await;
            assert!(done.is_err() || fails_at >= worked, "step {fails_at}");
        }
        let store = match drive.after_the_failure(fails_at).log(ME) {
            Ok(store) => store,
            // A new file gets its name only when it is complete.
            Err(_) if !bootstrapped => continue,
            Err(why) => panic!("step {fails_at}: {why}"),
        };
        is_kept(&store, &log, fails_at).await;
        store.close().await;
    }
}
