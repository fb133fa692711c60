//! Compares this node's log with the anchor. The log computes its root in the background, once for each anchor, and
//! again only if entries have been replaced since.

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use synod_election::AnchorCheck;
use synod_log::{NoProof, Role, Status};
use synod_wire::{Hash, Term};

/// The pause before an unknown root is computed again. Missing leaves may have arrived meanwhile.
const RETRY_MS: u64 = 2_000;

type Root = BoxFuture<'static, Result<Hash, NoProof>>;

/// The anchor, and what this node knows beside its log's status.
#[derive(Clone, Copy)]
pub(super) struct Question {
    pub size: u64,
    pub root: Hash,
    /// The contract's term when the anchor was mined.
    pub mined_in: Term,
    /// The last recovery in this node's applied log.
    pub recovery_term: Term,
    /// This node has applied the anchored size, and its last recovery at that size is not the anchor's.
    pub lacks_recovery: bool,
    /// Whether it is worth applying entries to a copy of the state.
    pub may_replay: bool,
}

impl Question {
    /// A recovery from before the anchor was mined did not give it up, even if the anchor's log lacks that recovery.
    fn is_given_up(self) -> bool {
        self.recovery_term > self.mined_in
    }

    /// The size at which the answer needs the log's root, unless the recoveries decide it.
    pub(super) fn needed_root(self) -> Option<u64> {
        (!self.is_given_up() && !self.lacks_recovery).then_some(self.size)
    }
}

/// A result holds while these stay the same. A truncation changes `cut`, and an installed snapshot `begins`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Key {
    anchor: (u64, Hash),
    cut: u64,
    begins: u64,
}

#[derive(Default)]
pub(super) struct Verifier {
    key: Key,
    /// The Raft term that this node led at the last check.
    led: Option<u64>,
    result: AnchorCheck,
    /// When to compute the root. `None` once it is known.
    due: Option<u64>,
    /// `Shared` keeps the driver `Sync`.
    running: Option<(Key, Shared<Root>)>,
}

impl Verifier {
    /// Never waits. It polls the future of `root_at`, which must make progress without being woken.
    pub(super) fn check(
        &mut self,
        now: u64,
        asked: Question,
        log: &Status,
        root_at: impl FnOnce(u64) -> Root,
    ) -> AnchorCheck {
        let Question { size, root, .. } = asked;
        if asked.is_given_up() {
            return AnchorCheck::Passed;
        }
        if log.appended.max(log.position.index).max(log.applied) < size {
            return AnchorCheck::Short(size);
        }
        // The anchor of a restored log can be older than the leaves that this node keeps.
        if asked.lacks_recovery {
            return AnchorCheck::Forked(size);
        }
        // A leader installs no snapshot, so within its term only compaction moves `begins`, and that changes no root.
        let leads = (log.role == Role::Leader).then_some(log.raft_term);
        let kept_leading = std::mem::replace(&mut self.led, leads) == leads && leads.is_some();
        let key = Key {
            anchor: (size, root),
            cut: log.cut,
            begins: if kept_leading {
                self.key.begins
            } else {
                log.begins
            },
        };
        // A fork stays one until a root shows otherwise, so that damaged leaves cannot hide it.
        let is_forked = self.key.anchor == key.anchor && self.result == AnchorCheck::Forked(size);
        if std::mem::replace(&mut self.key, key) != key {
            self.result = if is_forked {
                self.result
            } else {
                AnchorCheck::Pending
            };
            self.due = Some(now);
        }
        let is_due =
            self.due.is_some_and(|at| now >= at) && (log.applied >= size || asked.may_replay);
        if is_due && self.running.is_none() {
            self.running = Some((key, root_at(size).shared()));
        }
        let finished = self
            .running
            .as_mut()
            .and_then(|(key, root)| Some((*key, root.now_or_never()?)));
        if let Some((computed_for, found)) = finished {
            self.running = None;
            match found {
                _ if computed_for != key => {}
                Ok(found) if found == root => (self.result, self.due) = (AnchorCheck::Passed, None),
                Ok(_) => (self.result, self.due) = (AnchorCheck::Forked(size), None),
                Err(why) => {
                    tracing::debug!(size, %why, "cannot compare the log with the anchor");
                    self.result = if is_forked {
                        self.result
                    } else {
                        AnchorCheck::Unproven(size)
                    };
                    self.due = Some(now + RETRY_MS);
                }
            }
        }
        self.result
    }

    /// Like [`Self::check`], but waits for a root that is not known yet.
    pub(super) async fn wait(
        &mut self,
        now: u64,
        asked: Question,
        log: impl Fn() -> Status,
        root_at: impl Fn(u64) -> Root,
    ) -> AnchorCheck {
        // A computation in progress may be for an earlier anchor.
        self.running = None;
        if self.check(now, asked, &log(), &root_at) == AnchorCheck::Pending
            && let Some((_, root)) = &self.running
        {
            // The next check reads the result.
            let _ = root.clone().await;
        }
        self.check(now, asked, &log(), &root_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use AnchorCheck::{Forked, Passed, Pending, Short, Unproven};
    use futures_util::future::ready;
    use tokio::sync::oneshot;

    const ROOT: Hash = Hash([1; 32]);
    const OTHER: Hash = Hash([2; 32]);
    const ASKED: Question = Question {
        size: 10,
        root: ROOT,
        mined_in: Term(5),
        recovery_term: Term(0),
        lacks_recovery: false,
        may_replay: false,
    };
    const COLD: Question = Question {
        may_replay: true,
        ..ASKED
    };

    fn log(applied: u64, appended: u64, cut: u64) -> Status {
        Status {
            applied,
            appended,
            cut,
            ..Status::default()
        }
    }

    fn gives(root: Result<Hash, NoProof>) -> impl FnOnce(u64) -> Root {
        |_| ready(root).boxed()
    }

    fn unused(_: u64) -> Root {
        panic!("the root is not needed")
    }

    #[test]
    fn only_a_recovery_after_the_anchor_was_mined_gives_it_up() {
        let check = |term| {
            let asked = Question {
                recovery_term: Term(term),
                ..COLD
            };
            assert_eq!(asked.needed_root(), (term <= 5).then_some(10));
            Verifier::default().check(0, asked, &log(9, 9, 0), unused)
        };
        assert_eq!(
            [0, 4, 5, 6].map(check),
            [Short(10), Short(10), Short(10), Passed]
        );
    }

    #[test]
    fn an_anchor_from_an_unknown_recovery_is_a_fork_without_any_leaves() {
        let asked = Question {
            lacks_recovery: true,
            ..ASKED
        };
        assert_eq!(asked.needed_root(), None);
        assert_eq!(
            Verifier::default().check(0, asked, &log(20, 20, 0), unused),
            Forked(10)
        );
    }

    #[test]
    fn unapplied_entries_are_replayed_once_and_only_for_a_cold_start() {
        let (mut verifier, status) = (Verifier::default(), log(8, 12, 0));
        assert_eq!(verifier.check(0, ASKED, &status, unused), Pending);
        assert_eq!(verifier.check(0, COLD, &status, gives(Ok(ROOT))), Passed);
        assert_eq!(verifier.check(60_000, COLD, &status, unused), Passed);
        let next = Question { size: 11, ..ASKED };
        assert_eq!(verifier.check(60_000, next, &status, unused), Pending);
    }

    #[test]
    fn a_truncation_voids_the_result_and_a_computation_in_progress() {
        let (mut verifier, (sender, root)) = (Verifier::default(), oneshot::channel());
        assert_eq!(
            verifier.check(0, COLD, &log(8, 12, 0), gives(Ok(ROOT))),
            Passed
        );
        let slow = |_| async { root.await.unwrap() }.boxed();
        assert_eq!(verifier.check(1, COLD, &log(8, 12, 3), slow), Pending);
        sender.send(Ok(ROOT)).unwrap();
        assert_eq!(verifier.check(2, COLD, &log(8, 12, 6), unused), Pending);
        assert_eq!(
            verifier.check(3, COLD, &log(8, 12, 6), gives(Ok(OTHER))),
            Forked(10)
        );
    }

    fn compacted(role: Role, raft_term: u64, begins: u64) -> Status {
        Status {
            role,
            raft_term,
            begins,
            ..log(20, 20, 0)
        }
    }

    fn never(_: u64) -> Root {
        std::future::pending().boxed()
    }

    #[test]
    fn a_leaders_compaction_keeps_the_result_and_a_computation_in_progress() {
        let (mut verifier, (sender, root)) = (Verifier::default(), oneshot::channel());
        let leader = |begins| compacted(Role::Leader, 3, begins);
        let slow = |_| async { root.await.unwrap() }.boxed();
        assert_eq!(verifier.check(0, ASKED, &leader(1), slow), Pending);
        sender.send(Ok(ROOT)).unwrap();
        assert_eq!(verifier.check(1, ASKED, &leader(5), never), Passed);
        assert_eq!(verifier.check(2, ASKED, &leader(15), never), Passed);
    }

    #[test]
    fn a_snapshot_that_may_have_been_installed_voids_the_result() {
        use Role::{Follower, Leader};
        for (before, after, term) in [
            (Follower, Follower, 3),
            (Follower, Leader, 3),
            (Leader, Follower, 3),
            (Leader, Leader, 5),
        ] {
            let mut verifier = Verifier::default();
            let (before, after) = (compacted(before, 3, 1), compacted(after, term, 15));
            assert_eq!(verifier.check(0, ASKED, &before, gives(Ok(ROOT))), Passed);
            assert_eq!(verifier.check(1, ASKED, &after, never), Pending);
        }
    }

    #[tokio::test]
    async fn waiting_gives_the_result_for_the_newest_anchor() {
        for (root, expected) in [(ROOT, Passed), (OTHER, Forked(10))] {
            let (mut verifier, status) = (Verifier::default(), || log(20, 20, 0));
            let earlier = Question { size: 9, ..ASKED };
            assert_eq!(verifier.check(0, earlier, &status(), never), Pending);
            let slow = |_| {
                synod_log::runtime::spawn(ready(Ok(root)))
                    .map(Result::unwrap)
                    .boxed()
            };
            assert_eq!(verifier.wait(0, ASKED, status, slow).await, expected);
        }
    }

    #[test]
    fn missing_leaves_prove_nothing_and_hide_no_fork() {
        let (mut verifier, missing) = (Verifier::default(), || gives(Err(NoProof::Missing)));
        let mut status = log(20, 20, 0);
        assert_eq!(verifier.check(0, ASKED, &status, missing()), Unproven(10));
        assert_eq!(verifier.check(1, ASKED, &status, unused), Unproven(10));
        assert_eq!(
            verifier.check(RETRY_MS, ASKED, &status, gives(Ok(OTHER))),
            Forked(10)
        );
        status.begins = 15;
        assert_eq!(
            verifier.check(RETRY_MS, ASKED, &status, missing()),
            Forked(10)
        );
        assert_eq!(
            verifier.check(2 * RETRY_MS, ASKED, &status, gives(Ok(ROOT))),
            Passed
        );
    }
}
