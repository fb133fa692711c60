//! Runs slow effects in the background: transactions, Raft elections and membership entries. At most one task of each
//! kind runs at a time, so a core may repeat its request at every tick. The end of a task wakes the loop.

mod election;
mod lookup;

use crate::backoff::Backoff;
use crate::bridge;
use crate::host::Contracts;
use crate::lock;
use crate::settings::Genesis;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use std::collections::BTreeSet;
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_election::seats_due;
use synod_log::{Control, FeatureLevel, Log, MemberListAt, MembersStep, Recovery, runtime};
use synod_wire::{ChainView, Incarnation, Term, Token};
use tokio::sync::mpsc;
use tokio::time::Instant;

/// The time to commit one entry. After that, the core asks again.
const PROPOSE_DEADLINE: Duration = Duration::from_secs(2);
const REPORTS_MAX: usize = 64;

/// How a background task ended.
#[expect(missing_docs, reason = "the variants describe their fields")]
pub enum Report {
    /// The `elect` transaction.
    Elected {
        term: Term,
        /// In a block, not reverted.
        mined: bool,
    },
    /// The `elect` transaction of this term was not sent: no gas, or none left today.
    CannotPay {
        term: Term,
        /// What is missing, and the remedy.
        why: String,
    },
    /// The contract has new seats.
    Seated,
    /// Any other task. The log shows its result.
    Done,
}

/// The background tasks of one replica.
pub struct Tasks {
    token: Token,
    pub(crate) incarnation: Incarnation,
    genesis: Genesis,
    contracts: Arc<dyn Contracts>,
    log: Log,
    reports: mpsc::Sender<Report>,
    /// Terms whose certificates are submitted. A later term does not wait for an earlier receipt.
    electing: Arc<Mutex<BTreeSet<Term>>>,
    bootstrapping: Arc<AtomicBool>,
    campaigning: Arc<AtomicBool>,
    starting: Arc<AtomicBool>,
    raising: Arc<AtomicBool>,
    adopting: Arc<AtomicBool>,
    following: Arc<AtomicBool>,
    /// The voters matched the member list, and the log has not changed since.
    voters_steady: Arc<AtomicBool>,
    seating: Arc<AtomicBool>,
    /// The block of the last `seat` transaction, and when its receipt came.
    seated: Arc<Mutex<Option<(u64, Instant)>>>,
    shortfall: Arc<Mutex<election::Shortfall>>,
    seat_backoff: Arc<Backoff>,
    looking_up: Arc<AtomicBool>,
    lookup: Arc<lookup::Lookup>,
}

/// After a seat that the contract refused.
const SEAT_AGAIN: Duration = Duration::from_secs(1);
const SEAT_AGAIN_MAX: Duration = Duration::from_secs(120);
/// Between two steps of a change of voters.
const FOLLOW_EVERY: Duration = Duration::from_millis(50);
/// The pause after the level could not be raised.
const RAISE_AGAIN: Duration = Duration::from_secs(1);

impl Tasks {
    /// Returns the tasks and the channel of their results.
    pub fn new(
        (token, incarnation): (Token, Incarnation),
        genesis: Genesis,
        log: Log,
        contracts: Arc<dyn Contracts>,
    ) -> (Self, mpsc::Receiver<Report>) {
        let (reports, receiver) = mpsc::channel(REPORTS_MAX);
        let tasks = Self {
            token,
            incarnation,
            genesis,
            contracts,
            log,
            reports,
            electing: Arc::default(),
            bootstrapping: Arc::default(),
            campaigning: Arc::default(),
            starting: Arc::default(),
            raising: Arc::default(),
            adopting: Arc::default(),
            following: Arc::default(),
            voters_steady: Arc::default(),
            seating: Arc::default(),
            seated: Arc::default(),
            shortfall: Arc::default(),
            seat_backoff: Arc::new(Backoff::new(SEAT_AGAIN, SEAT_AGAIN_MAX)),
            looking_up: Arc::default(),
            lookup: Arc::default(),
        };
        (tasks, receiver)
    }

    /// Creates the Raft log with these voters.
    pub fn bootstrap(&self, members: Vec<Token>) {
        let log = self.log.clone();
        self.run(&self.bootstrapping, async move {
            if let Err(why) = log.bootstrap(&members).await {
                tracing::warn!("cannot bootstrap the Raft log: {why}");
            }
            Report::Done
        });
    }

    /// Asks for Raft's votes once.
    pub fn campaign(&self) {
        let log = self.log.clone();
        self.run(&self.campaigning, async move {
            if let Err(why) = log.campaign().await {
                tracing::debug!("cannot start a Raft election: {why}");
            }
            Report::Done
        });
    }

    pub(crate) fn resign(&self) {
        let log = self.log.clone();
        self.run(&self.campaigning, async move {
            if let Err(why) = log.resign().await {
                tracing::debug!("cannot give up the Raft leadership: {why}");
            }
            Report::Done
        });
    }

    pub(crate) fn start_round(&self, term: Term) {
        let (log, incarnation) = (self.log.clone(), self.incarnation);
        self.run(&self.starting, async move {
            if let Err(why) = log.start_round(term, incarnation, PROPOSE_DEADLINE).await {
                tracing::debug!("cannot start a round of term {term}: {why}");
            }
            Report::Done
        });
    }

    /// Writes `Genesis` and the feature level if the log is new, then `TermStart` with the transaction that elected this node.
    pub fn start_term(
        &self,
        view: &ChainView,
        term: Term,
        voted_muted: Vec<Token>,
        recovery: Option<Recovery>,
    ) {
        let seated = view.members.iter().filter(|m| m.active && m.seated);
        let seated = seated.map(|m| m.token).collect();
        let Genesis {
            cluster,
            initial_credit,
            snapshot_after_bytes,
        } = self.genesis;
        let (contracts, log) = (Arc::clone(&self.contracts), self.log.clone());
        let (token, incarnation) = (self.token, self.incarnation);
        let (block, elected_block) = (view.block, view.elected_block);
        let lookup = Arc::clone(&self.lookup);
        self.run(&self.starting, async move {
            let started = async {
                let record = lookup.find(&*contracts, term, elected_block).await?;
                if log.needs_genesis(PROPOSE_DEADLINE).await? {
                    let genesis = Control::Genesis {
                        cluster,
                        block,
                        members: seated,
                        initial_credit,
                        snapshot_after_bytes,
                    };
                    log.propose_control(genesis, PROPOSE_DEADLINE).await?;
                }
                log.set_initial_level(PROPOSE_DEADLINE).await?;
                let (tx, block) = (record.tx, record.block);
                let start = Control::TermStart {
                    term,
                    leader: token,
                    incarnation,
                    tx,
                    block,
                    voted_muted,
                    recovery,
                };
                Ok::<_, Box<dyn Error + Send + Sync>>(
                    log.propose_control(start, PROPOSE_DEADLINE).await?,
                )
            };
            match started.await {
                Ok(index) => {
                    tracing::info!(index, "TermStart({term}) is committed")
                }
                Err(why) => tracing::warn!("cannot commit TermStart({term}): {why}"),
            }
            Report::Done
        });
    }

    /// Raises a cluster of an earlier release to the feature level at which nodes serve clients.
    pub(crate) fn raise_level(&self) {
        if self.log.feature_level() >= FeatureLevel::REQUIRED {
            return;
        }
        let log = self.log.clone();
        self.run(&self.raising, async move {
            match log.raise_to_required(PROPOSE_DEADLINE).await {
                Ok(()) => tracing::info!("the cluster is at feature level {}", log.feature_level()),
                Err(why) => {
                    tracing::debug!("cannot raise the feature level: {why}");
                    tokio::time::sleep(RAISE_AGAIN).await;
                }
            }
            Report::Done
        });
    }

    /// Writes the contract's member list to the log, if it has changed and is confirmed.
    pub fn adopt_member_list(
        &self,
        view: &ChainView,
        is_confirmed: &dyn Fn(&MemberListAt) -> bool,
    ) {
        let change = self
            .log
            .with_state(|state| bridge::membership_change(&state.log, view));
        let Some(named) = change.filter(is_confirmed) else {
            return;
        };
        let (log, entry, member_list_hash) = (
            self.log.clone(),
            bridge::members_entry(view),
            named.member_list,
        );
        self.run(&self.adopting, async move {
            // Followers reject a membership that they have not seen, and with it every later entry.
            if !log.majority_can_check(named, PROPOSE_DEADLINE).await {
                return Report::Done;
            }
            match log.propose_control(entry, PROPOSE_DEADLINE).await {
                Ok(index) => {
                    tracing::info!(index, "committed membership {member_list_hash} to the log")
                }
                Err(why) => tracing::debug!("cannot commit the membership change: {why}"),
            }
            Report::Done
        });
    }

    /// Makes [`Self::change_voters`] compare the voters with the member list again.
    pub fn log_changed(&self) {
        self.voters_steady.store(false, Ordering::Release);
    }

    /// Takes one step that brings Raft's voters closer to the log's member list.
    pub fn change_voters(&self) {
        if self.voters_steady.load(Ordering::Acquire) {
            return;
        }
        let (log, steady) = (self.log.clone(), Arc::clone(&self.voters_steady));
        self.run(&self.following, async move {
            // Set before the step, so that a change of the log during it is not lost.
            steady.store(true, Ordering::Release);
            let step = log.follow_members(PROPOSE_DEADLINE).await;
            steady.fetch_and(matches!(step, Ok(MembersStep::Steady)), Ordering::AcqRel);
            match step {
                Ok(MembersStep::Steady) => {}
                Ok(step) => tracing::debug!("changing the Raft voters: {step:?}"),
                Err(why) => tracing::debug!("cannot change the Raft voters: {why}"),
            }
            tokio::time::sleep(FOLLOW_EVERY).await;
            Report::Done
        });
    }

    /// Gives admitted Raft voters their seats in the contract.
    pub fn seat(&self, view: &ChainView, keeps_out: &dyn Fn(Token) -> bool) {
        let qualifies = |token| self.log.status().voters.contains(&token) && !keeps_out(token);
        let last = lock(&self.seated).map(|(block, at)| (block, at.elapsed().as_millis() as u64));
        let due = seats_due(view, qualifies, last);
        if due.is_empty() {
            return;
        }
        let (seated, backoff) = (Arc::clone(&self.seated), Arc::clone(&self.seat_backoff));
        let contracts = Arc::clone(&self.contracts);
        self.run(&self.seating, async move {
            match contracts.seat(&due).await {
                Ok(sent) => {
                    tracing::info!(tx = %sent.tx, block = sent.block, "nodes {due:?} are now voting members");
                    *lock(&seated) = Some((sent.block, Instant::now()));
                    Report::Seated
                }
                Err(why) => {
                    tracing::warn!("seat({due:?}) failed: {why}");
                    backoff.pause().await;
                    Report::Done
                }
            }
        });
    }

    fn run(&self, busy: &Arc<AtomicBool>, task: impl Future<Output = Report> + Send + 'static) {
        if busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let busy = Arc::clone(busy);
        self.spawn(
            task.inspect(move |_| busy.store(false, Ordering::Release))
                .boxed(),
        );
    }

    fn spawn(&self, task: BoxFuture<'static, Report>) {
        let reports = self.reports.clone();
        runtime::spawn(async move {
            // A loop that has stopped needs no report.
            let _ = reports.send(task.await).await;
        });
    }
}
