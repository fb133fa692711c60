//! Runs slow effects in the background: transactions, Raft elections and membership entries. At most one task of each
//! kind runs at a time, so a core may repeat its request at every tick. The end of a task wakes the driver.

mod election;

use crate::config::Config;
use crate::contract::backoff::Backoff;
use crate::datadir::Unsynced;
use crate::driver::bridge;
use crate::driver::proposals::PROPOSE_DEADLINE;
use crate::lock;
use crate::peers::directory::PeerDirectory;
use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_chain::{Chain, Wallet, urgent};
use synod_cluster::seats_due;
use synod_counter::Replica;
use synod_log::{Control, MembersStep, Recovery, RosterAt};
use synod_wire::{ChainView, Incarnation, Term, Token, Wh};
use tokio::sync::mpsc;

/// The default for what each member is credited once: 100 credits, as in the prototype.
pub const INITIAL_CREDIT: Wh = Wh(100_000);
/// The default for the bytes of entries between two snapshots.
pub(super) const SNAPSHOT_AFTER: u64 = 8 << 20;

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
    /// This boot's registration has ended for good.
    BootAnew(String),
    /// The outbox up to this list.
    Synced {
        /// As [`Unsynced::upto`].
        upto: u64,
        done: io::Result<()>,
    },
    /// Any other task. The log shows its result.
    Done,
}

pub(crate) struct BackgroundTasks {
    config: Arc<Config>,
    pub(super) incarnation: Incarnation,
    chain: Chain,
    wallet: Arc<Wallet>,
    log: Replica,
    reports: mpsc::Sender<Report>,
    /// Terms whose certificates are submitted. A later term does not wait for an earlier receipt.
    electing: Arc<Mutex<BTreeSet<Term>>>,
    bootstrapping: Arc<AtomicBool>,
    campaigning: Arc<AtomicBool>,
    starting: Arc<AtomicBool>,
    adopting: Arc<AtomicBool>,
    following: Arc<AtomicBool>,
    /// The voters matched the roster, and the log has not changed since.
    voters_steady: Arc<AtomicBool>,
    seating: Arc<AtomicBool>,
    /// The block of the last `seat` transaction, and when its receipt came.
    seated: Arc<Mutex<Option<(u64, Instant)>>>,
    shortfall: Arc<Mutex<election::Shortfall>>,
    seat_backoff: Arc<Backoff>,
    lookup_backoff: Arc<Backoff>,
    syncing: Arc<AtomicBool>,
}

/// After a seat that the contract refused.
const SEAT_AGAIN: Duration = Duration::from_secs(1);
const SEAT_AGAIN_MAX: Duration = Duration::from_secs(120);
/// The longest pause after a leader failed to find its election.
const LOOKUP_AGAIN_MAX: Duration = Duration::from_secs(10);
/// Between two steps of a change of voters.
const FOLLOW_EVERY: Duration = Duration::from_millis(50);

impl BackgroundTasks {
    pub fn new(
        config: Arc<Config>,
        incarnation: Incarnation,
        chain: Chain,
        wallet: Arc<Wallet>,
        log: Replica,
        reports: mpsc::Sender<Report>,
    ) -> Self {
        Self {
            config,
            incarnation,
            chain,
            wallet,
            log,
            reports,
            electing: Arc::default(),
            bootstrapping: Arc::default(),
            campaigning: Arc::default(),
            starting: Arc::default(),
            adopting: Arc::default(),
            following: Arc::default(),
            voters_steady: Arc::default(),
            seating: Arc::default(),
            seated: Arc::default(),
            shortfall: Arc::default(),
            seat_backoff: Arc::new(Backoff::new(SEAT_AGAIN, SEAT_AGAIN_MAX)),
            lookup_backoff: Arc::new(Backoff::new(Duration::ZERO, LOOKUP_AGAIN_MAX)),
            syncing: Arc::default(),
        }
    }

    pub fn bootstrap(&self, members: Vec<Token>) {
        let log = self.log.clone();
        self.run(&self.bootstrapping, async move {
            if let Err(why) = log.bootstrap(&members).await {
                tracing::warn!("cannot bootstrap the Raft log: {why}");
            }
            Report::Done
        });
    }

    pub fn campaign(&self) {
        let log = self.log.clone();
        self.run(&self.campaigning, async move {
            if let Err(why) = log.campaign().await {
                tracing::debug!("cannot start a Raft election: {why}");
            }
            Report::Done
        });
    }

    pub fn resign(&self) {
        let log = self.log.clone();
        self.run(&self.campaigning, async move {
            if let Err(why) = log.resign().await {
                tracing::debug!("cannot give up the Raft leadership: {why}");
            }
            Report::Done
        });
    }

    pub fn start_round(&self, term: Term) {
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
        let initial_credit = self.config.initial_credit.unwrap_or(INITIAL_CREDIT);
        let snapshot_after_bytes = self.config.snapshot_after_bytes.unwrap_or(SNAPSHOT_AFTER);
        let (chain, log) = (self.chain.clone(), self.log.clone());
        let (cluster, token, incarnation) =
            (self.config.cluster(), self.config.token, self.incarnation);
        let (block, elected_block) = (view.block, view.elected_block);
        let backoff = Arc::clone(&self.lookup_backoff);
        self.run(&self.starting, async move {
            let started = async {
                let record = urgent(chain.election(term, elected_block)).await;
                if !matches!(record, Ok(Some(_))) {
                    backoff.pause().await;
                }
                let record = record?.ok_or_else(|| {
                    format!("block {elected_block} has no LeaderElected({term}) event")
                })?;
                if log.needs_genesis(PROPOSE_DEADLINE).await? {
                    let genesis = Control::Genesis {
                        cluster,
                        block,
                        members: seated,
                        initial_credit,
                        snapshot_after_bytes,
                    };
                    log.propose(genesis, PROPOSE_DEADLINE).await?;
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
                Ok::<_, Box<dyn Error + Send + Sync>>(log.propose(start, PROPOSE_DEADLINE).await?)
            };
            match started.await {
                Ok(committed) => {
                    tracing::info!(index = committed.index, "TermStart({term}) is committed")
                }
                Err(why) => tracing::warn!("cannot commit TermStart({term}): {why}"),
            }
            Report::Done
        });
    }

    /// Writes the contract's roster to the log, if it has changed and is confirmed.
    pub fn adopt_roster(&self, view: &ChainView, is_confirmed: impl Fn(&RosterAt) -> bool) {
        let entry = self
            .log
            .read_local(|state| bridge::membership_entry(state.log, view, is_confirmed));
        let Some(entry @ Control::Members { roster_hash, .. }) = entry else {
            return;
        };
        let log = self.log.clone();
        self.run(&self.adopting, async move {
            match log.propose(entry, PROPOSE_DEADLINE).await {
                Ok(committed) => tracing::info!(
                    index = committed.index,
                    "committed membership {roster_hash} to the log"
                ),
                Err(why) => tracing::debug!("cannot commit the membership change: {why}"),
            }
            Report::Done
        });
    }

    /// Makes [`Self::change_voters`] compare the voters with the roster again.
    pub fn log_changed(&self) {
        self.voters_steady.store(false, Ordering::Release);
    }

    /// Takes one step that brings Raft's voters closer to the log's roster.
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
    pub fn seat(&self, view: &ChainView, directory: &PeerDirectory) {
        let qualifies =
            |token| self.log.status().voters.contains(&token) && !directory.keeps_out(token);
        let last = lock(&self.seated).map(|(block, at)| (block, at.elapsed().as_millis() as u64));
        let due = seats_due(view, qualifies, last);
        if due.is_empty() {
            return;
        }
        let (seated, backoff) = (Arc::clone(&self.seated), Arc::clone(&self.seat_backoff));
        let (chain, wallet) = (self.chain.clone(), Arc::clone(&self.wallet));
        self.run(&self.seating, async move {
            match chain.seat(&wallet, &due).await {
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

    /// Syncs the outbox. Lines that are written meanwhile share the next sync.
    pub fn sync_outbox(&self, lines: Unsynced) {
        self.run(&self.syncing, async move {
            let upto = lines.upto;
            let syncing = tokio::task::spawn_blocking(move || lines.sync());
            let done = syncing.await.map_err(io::Error::other).flatten();
            Report::Synced { upto, done }
        });
    }

    fn run(&self, busy: &Arc<AtomicBool>, task: impl Future<Output = Report> + Send + 'static) {
        if busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let (busy, reports) = (Arc::clone(busy), self.reports.clone());
        tokio::spawn(async move {
            let report = task.await;
            busy.store(false, Ordering::Release);
            // A driver that has stopped needs no report.
            let _ = reports.send(report).await;
        });
    }
}
