//! Decides whose log is wrong when two differ. The other node may lie, so this one gives up its log only if a majority
//! of the voters agrees on another. [`Log::compare`] also stops a node whose root differs from those of a majority.

use super::{Inner, Log};
use crate::fencing::Refusal;
use crate::format::audit::{Audit, Finding};
use crate::format::types::log_index;
use crate::util::lock;
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;

/// The voters are asked about a difference for this long.
const INQUIRY_LASTS: Duration = Duration::from_secs(60);
/// An outvoted node keeps its log for this long, because the election of an honest leader may need its vote.
const VOTES_FOR: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Divergence {
    /// The log index at which a peer last differed, and when.
    suspected: Option<(u64, Instant)>,
    /// The leader whose entries this node has refused.
    refused: Option<Token>,
    /// Two other voters, and so an honest one, hold the entry that this node has kept.
    pub is_backed: bool,
    outvoted_at: Option<Instant>,
    needs_rebuild: bool,
}

impl Log {
    /// Whether this log has stopped on a fork that no majority can have signed. The node should set it aside and start
    /// again without one. That is known only with strict signing.
    pub fn needs_rebuild(&self) -> bool {
        lock(&self.0.divergence).needs_rebuild
    }
}

impl Inner {
    /// The leader has other content under the id that this node holds at `index`, counted from 0.
    pub(super) fn diverged(&self, index: u64, from: Token) -> Refusal {
        let index = index.saturating_add(1);
        let refusal = Refusal::Diverged { index, from };
        tracing::error!(%refusal, "refusing this leader, and asking the other voters whose log is right");
        lock(&self.out.confidence).mismatch(from, Instant::now());
        lock(&self.divergence).refused = Some(from);
        lock(&self.divergence).is_backed = false;
        self.suspect_fork(index);
        self.oversight.wake.notify_one();
        refusal
    }

    pub(super) fn suspect_fork(&self, index: u64) {
        lock(&self.divergence).suspected = Some((index, Instant::now()));
    }

    pub(super) fn suspected_fork(&self) -> Option<u64> {
        let mut state = lock(&self.divergence);
        if state.suspected?.1.elapsed() >= INQUIRY_LASTS {
            (state.suspected, state.refused, state.outvoted_at) = (None, None, None);
        }
        state.suspected.map(|(index, _)| index)
    }

    /// The largest number of these voters that agree on an entry which this log can never accept.
    async fn opposition(&self, voters: Vec<Token>, index: u64) -> Option<usize> {
        let (position, is_committed) =
            (index.checked_sub(1)?, index <= log_index(self.committed()));
        let own = self.out.store.id_at(position).await.ok()??;
        let answers = self.audit(voters, &Audit::Entry(position)).await;
        let backers = answers
            .iter()
            .filter(|(_, it)| matches!(it, Finding::Entry(Some(entry)) if *entry == own));
        lock(&self.divergence).is_backed = backers.count() >= 2;
        let others = answers
            .into_iter()
            .filter_map(|(_, finding)| match finding {
                Finding::Entry(entry) => {
                    entry.filter(|it| *it != own && (is_committed || it.0 == own.0))
                }
                Finding::Checkpoint(..)
                | Finding::Done
                | Finding::Base(..)
                | Finding::Inclusion { .. }
                | Finding::NoLeaves
                | Finding::Health(_)
                | Finding::Fetched(_) => None,
            });
        let others: Vec<_> = others.collect();
        others
            .iter()
            .map(|entry| others.iter().filter(|it| *it == entry).count())
            .max()
    }

    pub(super) async fn resolve_fork(&self, index: u64) {
        let (mut voters, convicted) = (
            self.chain_voters(),
            lock(&self.out.confidence).convictions.bound(),
        );
        let all = voters.len();
        voters.retain(|it| !convicted.contains(it));
        let Some(agreeing) = self.opposition(voters, index).await else {
            return;
        };
        // Unless the liar is known, it may be one of those that agree.
        let honest = agreeing - usize::from(convicted.is_empty());
        let is_outvoted = 2 * honest >= all && lock(&self.strict).is_some();
        let has_stopped = lock(&self.out.fault).is_some();
        let mut state = lock(&self.divergence);
        let refused = state.refused.filter(|it| !convicted.contains(it));
        if is_outvoted {
            lock(&self.out.confidence).mismatch(self.token, Instant::now());
            let since = *state.outvoted_at.get_or_insert_with(Instant::now);
            if has_stopped || refused.is_some() || since.elapsed() >= VOTES_FOR {
                state.needs_rebuild = true;
                self.stop_taking_part(format!(
                    "this node's log differs from the majority's at entry {index}"
                ));
            }
        } else if let Some(from) = refused.filter(|_| 2 * agreeing > all && !has_stopped) {
            let why = Refusal::Diverged { index, from }.to_string();
            tracing::error!(%why, "Raft is stopping on this node; compare its log with the other nodes' before you restart it");
            self.stop_taking_part(why);
        }
    }
}
