//! Exchanges the reports of fast elections with the other voters. An idle cluster sends none.

use futures_util::FutureExt;
use std::collections::BTreeMap;
use synod_election::Cluster;
use synod_log::{FeatureLevel, Log, Status, runtime};
use synod_wire::{ChainView, Incarnation, Token};
use tokio::task::JoinHandle;

const RETRY_MS: u64 = 100;

/// The last attempt for each peer.
#[derive(Default)]
pub(crate) struct RoundReports(BTreeMap<Token, Attempt>);

struct Attempt {
    /// The report's sequence number, and the sessions of the sender and the receiver.
    key: (u64, [Option<Incarnation>; 2]),
    sending: Option<JoinHandle<bool>>,
    retry_at: Option<u64>,
}

/// Call this before the core's tick.
pub(crate) fn receive(cluster: &mut Cluster, log: &Log) {
    let reports = log.take_reports();
    if cluster.round_report().is_some() {
        cluster.set_steady_voters(log.steady_voters());
        cluster.set_misses_excluded_voters(log.misses_excluded_voters());
        for (from, report) in reports {
            cluster.on_round_report(from.token, from.incarnation, report);
        }
    }
}

/// Call this before the log gets a new claim, and before a link can reach a new session.
pub(crate) fn restrict(cluster: &Cluster, log: &Log) {
    if cluster.round_report().is_some() {
        log.exclude_voters(cluster.excluded_voters());
    }
}

impl RoundReports {
    /// Call this after the fence and the restriction are up to date, because a report can promise what they enforce.
    pub(crate) fn send(
        &mut self,
        now: u64,
        me: Token,
        cluster: &Cluster,
        view: &ChainView,
        (log, raft): (&Log, &Status),
    ) {
        let Some(report) = cluster
            .round_report()
            .filter(|_| log.feature_level() >= FeatureLevel::V3)
        else {
            return;
        };
        self.0.retain(|token, _| raft.needed.contains(token));
        for &token in raft.needed.iter().filter(|it| **it != me) {
            let key = (
                report.sequence(),
                [me, token].map(|it| view.member(it).map(|m| m.incarnation)),
            );
            if self
                .0
                .get_mut(&token)
                .is_none_or(|last| last.key != key || last.is_due(now))
            {
                let sending = Some(runtime::spawn(log.send_report(token, report)));
                self.0.insert(
                    token,
                    Attempt {
                        key,
                        sending,
                        retry_at: None,
                    },
                );
            }
        }
    }
}

impl Attempt {
    fn is_due(&mut self, now: u64) -> bool {
        if let Some(result) = self.sending.as_mut().and_then(FutureExt::now_or_never) {
            (self.sending, self.retry_at) = (
                None,
                (!matches!(result, Ok(true))).then_some(now + RETRY_MS),
            );
        }
        self.retry_at.is_some_and(|at| now >= at)
    }
}
