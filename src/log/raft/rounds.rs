//! What fast elections need from the log: a channel for reports, the leader's restriction, and a round's first entry.

use super::{Inner, Log, ProposeError};
use crate::fencing::{Peer, Refusal};
use crate::format::extend;
use crate::format::level::FeatureLevel;
use crate::format::round::RoundStart;
use crate::format::rpc::{Response, Rest, Rpc, decode_exact};
use crate::format::types::tokens;
use crate::util::lock;
use futures_util::future::BoxFuture;
use openraft::async_runtime::watch::WatchReceiver as _;
use serde::{Serialize, de::DeserializeOwned};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use synod_wire::{Incarnation, Term, Token};

/// Enough for a report that lists the most voters.
const REPORT_LEN_MAX: usize = 4_096;
/// Unread reports of one peer. It repeats one that is refused.
const UNREAD_MAX: usize = 16;

impl Log {
    /// The future says whether the peer has received the report.
    pub fn send_report(&self, to: Token, report: &impl Serialize) -> BoxFuture<'static, bool> {
        let (out, rpc) = (self.0.out.clone(), Rpc::Report(extend(Vec::new(), report)));
        Box::pin(async move {
            out.call(to, (Term(0), 0), None, rpc, out.peers.timeout(to.0))
                .await
                .is_ok()
        })
    }

    /// The well-formed reports that have arrived. Each one wakes [`crate::Changes`].
    pub fn take_reports<R: DeserializeOwned>(&self) -> Vec<(Peer, R)> {
        let reports = std::mem::take(&mut *lock(&self.0.reports)).into_iter();
        reports
            .filter_map(|(from, bytes)| Some((from, decode_exact(&bytes).ok()?)))
            .collect()
    }

    /// Sets the voters that do not count for a Raft leadership which was sought in this term or earlier.
    pub fn exclude_voters(&self, excluded: Option<(Term, BTreeSet<Token>)>) {
        self.0.out.restriction.set(excluded);
    }

    /// Whether the excluded voters would count after a new Raft vote, and no follower is receiving a snapshot instead.
    pub fn misses_excluded_voters(&self) -> bool {
        let out = &self.0.out;
        out.restriction.binds_leader() && Arc::strong_count(&out.accepted_transfers) == 1
    }

    /// Raft's voters, unless they are about to change or the feature level is below 3.
    pub fn steady_voters(&self) -> Option<BTreeSet<Token>> {
        if self.feature_level() < FeatureLevel::V3 || self.0.out.restriction.has_voter_change() {
            return None;
        }
        let metrics = self.0.raft.metrics();
        let metrics = metrics.borrow_watched();
        let [newest, committed] = [
            &metrics.membership_config,
            &metrics.committed_membership_config,
        ]
        .map(|it| it.membership().get_joint_config());
        match &newest[..] {
            [voters] if newest == committed => Some(tokens(voters)),
            _ => None,
        }
    }

    /// Commits the entry that makes this node the leader of a term that has already started.
    pub async fn start_round(
        &self,
        term: Term,
        incarnation: Incarnation,
        deadline: Duration,
    ) -> Result<(), ProposeError> {
        let start = RoundStart {
            term,
            leader: self.0.token,
            incarnation,
        };
        let results = self.append(vec![Ok(start.encode())], deadline).await;
        results.into_iter().try_for_each(|it| it.map(drop))
    }
}

impl Inner {
    /// A report skips fencing, because it is how nodes agree on the fence's leader.
    pub(super) fn receive_report(&self, from: Peer, report: Vec<u8>) -> Result<Response, Refusal> {
        if report.len() > REPORT_LEN_MAX {
            return Err(Refusal::Malformed(format!(
                "a report has at most {REPORT_LEN_MAX} bytes"
            )));
        }
        let mut reports = lock(&self.reports);
        if reports
            .iter()
            .filter(|(it, _)| it.token == from.token)
            .count()
            >= UNREAD_MAX
        {
            return Err(Refusal::NotDone(
                "earlier reports are still unread".to_owned(),
            ));
        }
        reports.push((from, report));
        self.out.applied.events.send_replace(());
        Ok(Response::Written(Rest(Vec::new())))
    }
}
