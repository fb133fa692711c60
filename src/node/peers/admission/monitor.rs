//! The background task that follows the contract's allowed hashes. It rules on candidates, raises an alert for each new
//! hash inside its delay, and publishes what `GET /admission` shows.
//!
//! An idle node sends one request after each of the watcher's polls, to see whether an event has occurred. It reads the
//! lists in full after an event, at the end of a delay, for a new candidate, and every half hour.

use super::Admissions;
use crate::identity::attester::Attester;
use crate::lock;
use crate::observe::alerts::{Notifier, Topic};
use crate::observe::messages::Severity;
use crate::observe::metrics::Metrics;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_attest::contract::{ContractRule, HashAge, HashHistory, ListedHash, Ruling, Software};
use synod_chain::allow_list::{AllowList, AllowListReader, ListChange, UpgradeDelay};
use synod_chain::{Chain, ChainError};
use synod_wire::{BlockRef, Token};
use tokio::time::{Instant, sleep};

/// The pause between two looks at the newest known block, which take no request. A new candidate ends it.
const TICK: Duration = Duration::from_secs(1);
/// The same on a development chain, which the watcher polls this often.
const DEVELOPMENT_TICK: Duration = Duration::from_millis(250);
/// Shortest interval between checks for new events where requests are scarce. It is below the idle poll interval.
const CHECK_INTERVAL_MIN: Duration = Duration::from_secs(15);
/// Longest interval between full reads. They also find what a deep reorganisation has changed.
const READ_INTERVAL_MAX: Duration = Duration::from_secs(1_800);
/// Pause after a failure. It doubles up to the second value, or on a development chain stays at the first.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(120);
/// Failures in a row that are not reported. Endpoints often disagree once about the newest block.
const FAILURES_TOLERATED: u32 = 1;
/// Alerts that one read raises.
const ALERT_HASHES_MAX: usize = 8;

/// The latest read of the lists.
#[derive(Clone)]
pub(crate) struct Lists {
    /// The newest block at which they were checked.
    pub block: BlockRef,
    pub history: HashHistory,
    pub kms_delay: Option<UpgradeDelay>,
    /// What `isAppAllowed` accepted, of this node and the candidates.
    pub accepted: Vec<Software>,
}

/// What the monitor publishes.
#[derive(Clone, Default)]
pub(crate) struct Published {
    pub lists: Option<Lists>,
    /// Why the latest attempt failed. It names no endpoint.
    pub error: Option<&'static str>,
}

/// The policy's rule and the monitor's results.
pub(crate) struct AllowedHashes {
    pub rule: ContractRule,
    pub published: Mutex<Published>,
}

pub(crate) struct Monitor {
    pub token: Token,
    pub chain: Chain,
    pub allowed: Arc<AllowedHashes>,
    pub admissions: Arc<Admissions>,
    pub attester: Arc<Attester>,
    pub metrics: Arc<Metrics>,
    pub notifier: Arc<Notifier>,
    /// Requests to the endpoints are scarce.
    pub frugal: bool,
}

struct Progress {
    reader: AllowListReader,
    /// `None` until a read has succeeded, and again from the start of the next one.
    read_at: Option<Instant>,
    checked_at: Instant,
    /// The warnings that apply and were reported.
    reported: BTreeSet<String>,
}

impl Monitor {
    /// Runs until it is aborted.
    pub(crate) async fn run(self) {
        let mut progress = Progress {
            reader: AllowListReader::new(self.chain.clone(), self.allowed.rule.delay_s),
            read_at: None,
            checked_at: Instant::now(),
            reported: BTreeSet::new(),
        };
        let (mut pause, mut failures) = (RETRY_MIN, 0_u32);
        let tick = if self.frugal { TICK } else { DEVELOPMENT_TICK };
        loop {
            let Err(why) = self.step(&mut progress).await else {
                (pause, failures) = (RETRY_MIN, 0);
                tokio::select! {
                    () = sleep(tick) => {}
                    () = self.admissions.questioned.notified() => {}
                }
                continue;
            };
            failures = failures.saturating_add(1);
            self.report_failure(&why, failures);
            sleep(pause).await;
            if self.frugal {
                pause = (pause * 2).min(RETRY_MAX);
            }
        }
    }

    fn report_failure(&self, why: &ChainError, failures: u32) {
        let text = format!(
            "cannot read the contract's allowed hashes: {why}. Admitted peers stay, and no further peer with another \
             compose or image hash is admitted. The endpoints must serve eth_getLogs"
        );
        let severity = if failures == FAILURES_TOLERATED + 1 {
            Severity::Warn
        } else {
            Severity::Debug
        };
        self.notifier.report(self.token, severity, &text);
        if failures > FAILURES_TOLERATED {
            self.admissions.refuse_unanswered(why.public_text());
            self.metrics.show_hashes_unreadable(true);
            lock(&self.allowed.published).error = Some(why.public_text());
        }
    }

    async fn step(&self, progress: &mut Progress) -> Result<(), ChainError> {
        let (checked, next_change, has_failed) = {
            let published = lock(&self.allowed.published);
            let lists = published.lists.as_ref();
            let next_change = lists.and_then(|it| it.history.next_change());
            (
                lists.map(|it| it.block),
                next_change,
                published.error.is_some(),
            )
        };
        let head = self.chain.last_block();
        let is_recent = progress
            .read_at
            .is_some_and(|at| at.elapsed() < READ_INTERVAL_MAX);
        let delay_ended = next_change.is_some_and(|time| time <= head.time);
        if !is_recent || delay_ended || self.admissions.has_unanswered() {
            return self.read(progress).await;
        }
        let too_soon = self.frugal && progress.checked_at.elapsed() < CHECK_INTERVAL_MIN;
        if !has_failed && (checked == Some(head) || too_soon) {
            return Ok(());
        }
        progress.checked_at = Instant::now();
        if progress.reader.has_changed(head).await? {
            return self.read(progress).await;
        }
        self.publish(|lists| lists.iter_mut().for_each(|lists| lists.block = head));
        Ok(())
    }

    async fn read(&self, progress: &mut Progress) -> Result<(), ChainError> {
        progress.read_at = None;
        let list = progress.reader.read().await?;
        let history = list.history(self.allowed.rule);
        self.alert(&mut progress.reported, &history, &list);
        let mut accepted = Vec::new();
        let own = self.attester.boot_info();
        for boot in self.admissions.questions().into_iter().chain(own) {
            let allowed = self
                .chain
                .is_app_allowed(&(&boot).into(), list.block)
                .await?;
            let ruling = Ruling::new(boot.software, allowed, &history);
            accepted.extend(ruling.is_listed().then_some(boot.software));
            self.admissions.answer(&boot, &ruling);
        }
        let lists = Lists {
            block: list.block,
            history,
            kms_delay: list.delay,
            accepted,
        };
        self.publish(|published| *published = Some(lists));
        progress.read_at = Some(Instant::now());
        Ok(())
    }

    fn publish(&self, update: impl FnOnce(&mut Option<Lists>)) {
        self.metrics.show_hashes_unreadable(false);
        let mut published = lock(&self.allowed.published);
        update(&mut published.lists);
        published.error = None;
    }

    /// Reports each warning once for as long as it applies.
    fn alert(&self, reported: &mut BTreeSet<String>, history: &HashHistory, list: &AllowList) {
        let own = self.attester.boot_info().map(|boot| boot.software);
        let peers = self.admissions.all_software();
        let hashes = history.hashes().filter(|hash| is_new(*hash, own, &peers));
        let pending = hashes.filter_map(|hash| match history.age(hash) {
            HashAge::Pending { added_at, effective_at } => Some(format!(
                "{hash} was added to the contract at block time {added_at}, and is admitted from {effective_at}. \
                 Inspect it before then, or leave the cluster"
            )),
            _ => None,
        });
        let mut warnings: BTreeSet<String> = pending.collect();
        self.metrics.show_hashes_pending(warnings.len());
        // The KMS may have released keys to a hash that was added and removed between two reads.
        for event in &list.events {
            if let ListChange::Added(which, hash) = event.change
                && history.age(which.entry(hash)) == HashAge::Removed
                && event.block.time.saturating_add(self.allowed.rule.delay_s) > list.block.time
            {
                let (hash, time) = (which.entry(hash), event.block.time);
                warnings.insert(format!(
                    "{hash} was added to the contract at block time {time}, and removed inside its delay"
                ));
            }
        }
        warnings.extend(list.delay.and_then(|delay| {
            let (delay_s, end) = (delay.delay_s, delay.not_before?);
            Some(format!(
                "the contract's delay for the KMS was shortened to {delay_s} s, with full effect from block time {end}"
            ))
        }));
        let new: Vec<&String> = warnings.difference(reported).collect();
        let mut named: Vec<String> = new
            .iter()
            .take(ALERT_HASHES_MAX)
            .map(|it| (*it).clone())
            .collect();
        if new.len() > named.len() {
            let more = new.len() - named.len();
            named.push(format!("GET /admission lists {more} more new hashes"));
        }
        for text in &named {
            self.notifier.report(self.token, Severity::Warn, text);
            self.notifier.raise(Topic::upgrade_pending(text), text);
        }
        *reported = warnings;
    }
}

/// A new cluster's own hashes are inside their delay too, but they bring no other code. Peers can only make a hash count,
/// so a member that starts early on new code cannot silence the other nodes.
pub(super) fn is_new(hash: ListedHash, own: Option<Software>, peers: &[Software]) -> bool {
    let runs = |software: &Software| match hash {
        ListedHash::Compose(hash) => software.compose_hash == hash,
        ListedHash::Image(hash) => software.image_hash == Some(hash),
    };
    !(own.as_ref().is_some_and(runs) && peers.iter().all(runs))
}
