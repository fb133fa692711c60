//! Effects that take time: transactions, votes, log entries. Each kind runs at most once at a time, so a
//! machine that asks every 20 ms asks for nothing twice; each ends by itself.

mod election;

use crate::clock::wall_seconds;
use crate::config::Config;
use crate::contract::backoff::Backoff;
use crate::datadir::Unsynced;
use crate::driver::commands::CommandQueue;
use crate::peers::directory::PeerDirectory;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use synod_chain::{Chain, Wallet, urgent};
use synod_counter::{
    Body, Committed, Engine, MemberKey, MembersStep, ProposeError, Recovery, RosterAt,
};
use synod_ledger::{Accounts, Settlement, TradeRecord};
use synod_wire::{ChainView, Incarnation, Term, Token, TradeId, Wh};
use tokio::sync::mpsc;

/// What each member is credited once, unless the birth's winner was told otherwise: 100 credits, as in the prototype.
pub const INITIAL_CREDIT: Wh = Wh(100_000);
/// Bytes of entries between two snapshots of a log that is born without a wish.
const SNAPSHOT_AFTER: u64 = 8 << 20;

/// How an errand ended, for the driver.
pub enum Report {
    /// The `elect` transaction.
    Elected {
        /// Its term.
        term: Term,
        /// In a block, not reverted.
        mined: bool,
    },
    /// The `elect` transaction of this term was not sent: no gas, or none left today.
    CannotPay {
        /// Which.
        term: Term,
        /// What is missing, and the remedy.
        why: String,
    },
    /// The contract has new seats: look.
    Seated,
    /// This boot's registration has ended for good.
    BootAnew(String),
    /// The outbox up to this list.
    Synced {
        /// As [`Unsynced::upto`].
        upto: u64,
        /// What the disk said.
        done: io::Result<()>,
    },
    /// Something else; the facts show what.
    Done,
}

/// Runs errands.
pub struct BackgroundTasks {
    config: Arc<Config>,
    incarnation: Incarnation,
    chain: Chain,
    wallet: Arc<Wallet>,
    engine: Engine,
    reports: mpsc::Sender<Report>,
    /// Terms whose certificates are on their way: the next one does not wait for the word that the last is mined.
    electing: Arc<Mutex<BTreeSet<Term>>>,
    birthing: Arc<AtomicBool>,
    seeking: Arc<AtomicBool>,
    starting: Arc<AtomicBool>,
    adopting: Arc<AtomicBool>,
    following: Arc<AtomicBool>,
    seating: Arc<AtomicBool>,
    /// The block of the last `seat` transaction, and when its receipt came.
    seated: Arc<Mutex<Option<(u64, Instant)>>>,
    shortfall: Arc<Mutex<election::Shortfall>>,
    seat_backoff: Arc<Backoff>,
    lookup_backoff: Arc<Backoff>,
    syncing: Arc<AtomicBool>,
    entries: mpsc::Sender<Body>,
}

/// One log entry may take this long; then the machine asks again.
const PROPOSE_DEADLINE: Duration = Duration::from_secs(2);
/// Settlements that wait for the log. The ledger offers again what is not taken.
const ENTRIES_MAX: usize = 1_024;
/// So many of them go to the engine at once.
const BATCH_MAX: usize = 128;
/// After a seat that the contract refused.
const SEAT_AGAIN: Duration = Duration::from_secs(1);
const SEAT_AGAIN_MAX: Duration = Duration::from_secs(120);
/// The longest pause after a leader failed to find its election.
const LOOKUP_AGAIN_MAX: Duration = Duration::from_secs(10);
/// How long a mined `seat` transaction may take to appear in the view. A false receipt delays seating no longer.
const SEAT_VISIBLE_WITHIN: Duration = Duration::from_secs(15);
/// Between two looks at the engine's members.
const FOLLOW_EVERY: Duration = Duration::from_millis(50);

impl BackgroundTasks {
    /// Nothing is running. Whoever waits at the desk for the end of a trade that is written here hears it at once.
    pub fn new(
        config: Arc<Config>,
        incarnation: Incarnation,
        chain: Chain,
        wallet: Arc<Wallet>,
        engine: Engine,
        reports: mpsc::Sender<Report>,
        desk: Arc<CommandQueue>,
    ) -> Self {
        let flag = || Arc::new(AtomicBool::new(false));
        let (entries, queue) = mpsc::channel(ENTRIES_MAX);
        tokio::spawn(write_in_order(engine.clone(), desk, queue));
        Self {
            config,
            incarnation,
            chain,
            wallet,
            engine,
            reports,
            electing: Arc::default(),
            birthing: flag(),
            seeking: flag(),
            starting: flag(),
            adopting: flag(),
            following: flag(),
            seating: flag(),
            seated: Arc::default(),
            shortfall: Arc::default(),
            seat_backoff: Arc::new(Backoff::new(SEAT_AGAIN, SEAT_AGAIN_MAX)),
            lookup_backoff: Arc::new(Backoff::new(Duration::ZERO, LOOKUP_AGAIN_MAX)),
            syncing: flag(),
            entries,
        }
    }

    /// Initialise the log.
    pub fn birth(&self, members: Vec<Token>) {
        let engine = self.engine.clone();
        self.run(&self.birthing, async move {
            if let Err(why) = engine.birth(&members).await {
                tracing::warn!("cannot bootstrap the Raft log: {why}");
            }
            Report::Done
        });
    }

    /// Ask the engine's voters.
    pub fn seek(&self) {
        let engine = self.engine.clone();
        self.run(&self.seeking, async move {
            if let Err(why) = engine.seek().await {
                tracing::debug!("cannot start a Raft election: {why}");
            }
            Report::Done
        });
    }

    pub(crate) fn resign(&self) {
        let engine = self.engine.clone();
        self.run(&self.seeking, async move {
            if let Err(why) = engine.resign().await {
                tracing::debug!("cannot give up the Raft leadership: {why}");
            }
            Report::Done
        });
    }

    /// Write Genesis if there is none, then TermStart with the transaction that elected us.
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
        let (chain, engine) = (self.chain.clone(), self.engine.clone());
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
                let record = record.map_err(|why| why.to_string())?.ok_or_else(|| {
                    format!("block {elected_block} has no LeaderElected({term}) event")
                })?;
                if engine.with_state(|state| state.log_id.is_none()) {
                    let genesis = Body::Genesis {
                        cluster,
                        block,
                        members: seated,
                        initial_credit,
                        snapshot_after_bytes,
                    };
                    engine
                        .propose(genesis, PROPOSE_DEADLINE)
                        .await
                        .map_err(|why| why.to_string())?;
                }
                let (tx, block) = (record.tx, record.block);
                let start = Body::TermStart {
                    term,
                    leader: token,
                    incarnation,
                    tx,
                    block,
                    voted_muted,
                    recovery,
                };
                engine
                    .propose(start, PROPOSE_DEADLINE)
                    .await
                    .map_err(|why| why.to_string())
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

    /// The log's list of sessions follows the contract's. A token that came or went does so only `settled`: when the blocks that
    /// have to follow are there.
    pub fn adopt_roster(&self, view: &ChainView, settled: impl Fn(&RosterAt) -> bool) {
        let roster_hash = view.roster_hash();
        if self
            .engine
            .with_state(|state| state.members.as_ref().map(|m| m.roster_hash))
            == Some(roster_hash)
        {
            return;
        }
        let newer = |state: &synod_counter::State| {
            state
                .members
                .as_ref()
                .is_some_and(|m| m.block.number > view.block.number)
        };
        if self.engine.with_state(newer) {
            return;
        }
        let listed = |state: &synod_counter::State| {
            let members = state.members.as_ref()?;
            Some(
                members
                    .members
                    .iter()
                    .map(|m| m.token)
                    .collect::<BTreeSet<_>>(),
            )
        };
        let active = view.members.iter().filter(|m| m.active);
        let active: BTreeSet<Token> = active.map(|m| m.token).collect();
        let others = self.engine.with_state(listed);
        let others = others.is_some_and(|known| known != active);
        let asked = RosterAt {
            roster: roster_hash,
            // others may see a block later than we
            block: view.block.number,
            others: others.then(|| view.tokens_hash()),
        };
        if !settled(&asked) {
            return;
        }
        let members = view
            .members
            .iter()
            .filter(|m| m.active)
            .map(|m| MemberKey {
                token: m.token,
                incarnation: m.incarnation,
                seated: m.seated,
                session: m.session,
            })
            .collect();
        let entry = Body::Members {
            block: view.block,
            roster_hash,
            members,
        };
        let engine = self.engine.clone();
        self.run(&self.adopting, async move {
            match engine.propose(entry, PROPOSE_DEADLINE).await {
                Ok(committed) => tracing::info!(
                    index = committed.index,
                    "committed membership {roster_hash} to the log"
                ),
                Err(why) => tracing::debug!("cannot commit the membership change: {why}"),
            }
            Report::Done
        });
    }

    /// The engine's voters follow the log's roster, a step at a time.
    pub fn follow_members(&self) {
        let engine = self.engine.clone();
        self.run(&self.following, async move {
            match engine.follow_members(PROPOSE_DEADLINE).await {
                Ok(MembersStep::Steady) => {}
                Ok(step) => tracing::debug!("changing the Raft voters: {step:?}"),
                Err(why) => tracing::debug!("cannot change the Raft voters: {why}"),
            }
            tokio::time::sleep(FOLLOW_EVERY).await;
            Report::Done
        });
    }

    /// Whoever votes in the log and is admitted gets its seat in the contract: it counts in quorums from there on.
    pub fn seat(&self, view: &ChainView, book: &PeerDirectory) {
        let voters = self.engine.view().voters;
        // one whose registration has ended would have the whole list refused
        let lasts = |expires_at: u64| expires_at > view.block.time;
        let standing = view.members.iter();
        let standing = standing.filter(|m| m.active && !m.seated && lasts(m.expires_at));
        let due: Vec<Token> = standing
            .map(|m| m.token)
            .filter(|token| voters.contains(token) && !book.keeps_out(*token))
            .collect();
        // A view from before the last transaction would make this node pay for the same seats again.
        let unseen = lock(&self.seated).is_some_and(|(block, mined)| {
            view.block.number < block && mined.elapsed() < SEAT_VISIBLE_WITHIN
        });
        if due.is_empty() || unseen {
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

    /// The disk writes the outbox down while offers are on their way. What is noted meanwhile shares the next turn.
    pub fn sync_outbox(&self, lines: Unsynced) {
        self.run(&self.syncing, async move {
            let upto = lines.upto;
            let syncing = tokio::task::spawn_blocking(move || lines.sync());
            let done = syncing
                .await
                .unwrap_or_else(|why| Err(io::Error::other(why)));
            Report::Synced { upto, done }
        });
    }

    /// Settlements enter the log in the order in which they come here. False: too many wait, and this one was not taken; a later one that is taken would overtake it.
    #[must_use]
    pub fn settle(&self, settlement: Settlement) -> bool {
        self.write(Body::Settle(settlement))
    }

    /// An incarnation's messages beyond `last` are void. The ledger asks again while the log does not say so.
    pub fn close_gap(&self, token: Token, incarnation: Incarnation, last: u64) {
        self.write(Body::Close {
            token,
            incarnation,
            last,
        });
    }

    fn write(&self, entry: Body) -> bool {
        let taken = self.entries.try_send(entry).is_ok();
        if !taken {
            tracing::debug!("the proposal queue is full; the entry will be retried");
        }
        taken
    }

    fn run(&self, busy: &Arc<AtomicBool>, errand: impl Future<Output = Report> + Send + 'static) {
        if busy.swap(true, Ordering::AcqRel) {
            return;
        }
        let (busy, reports) = (Arc::clone(busy), self.reports.clone());
        tokio::spawn(async move {
            let report = errand.await;
            busy.store(false, Ordering::Release);
            // a driver that has stopped needs no report
            let _ = reports.send(report).await;
        });
    }
}

/// These values stay valid if a holder of the lock panics.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// One writer: what was confirmed first stands first. Several share a sync.
async fn write_in_order(engine: Engine, desk: Arc<CommandQueue>, mut queue: mpsc::Receiver<Body>) {
    let mut batch = Vec::new();
    while queue.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let mut bodies = std::mem::take(&mut batch);
        // What waits here for long is offered again, before anything new. Written again, it would take the log's time from trades that expire meanwhile.
        // And the ledger may be a moment ahead of the clock that stamps entries: an expiry that is written too early accuses its leader. It comes again, too.
        // So does the closing of a session that the log does not list yet; one that it lists no longer needs none.
        engine.with_state(|state| {
            let now_ms = ((wall_seconds() * 1_000.0) as u64).max(state.log_time_ms);
            bodies.retain(|body| match body {
                Body::Settle(settlement) => {
                    let decided = state.accounts.decision(&settlement.offer.id);
                    settlement.is_due(now_ms) && decided.is_none()
                }
                Body::Close {
                    token, incarnation, ..
                } => {
                    let session = state.accounts.session(*token);
                    session.is_some_and(|session| session.incarnation == *incarnation)
                }
                _ => true,
            });
        });
        let names: Vec<String> = bodies.iter().map(name).collect();
        let trades: Vec<Option<TradeId>> = bodies.iter().map(trade).collect();
        let written = engine.propose_in_order(bodies, PROPOSE_DEADLINE).await;
        let ended = engine.with_state(|state| ended(&trades, &written, &state.accounts));
        ended.iter().for_each(|record| desk.decided(record));
        for (name, outcome) in names.iter().zip(written) {
            match outcome {
                Ok(at) => tracing::debug!("entry {name} at {}: {:?}", at.index, at.outcome),
                Err(why) => tracing::debug!("entry {name} failed: {why}"),
            }
        }
    }
}

/// How the trades ended whose entries the engine has answered. One that breaks the state (credits from nowhere) stands there as decided, too, and stops the
/// engine before anybody hears of it.
fn ended(
    trades: &[Option<TradeId>],
    written: &[Result<Committed, ProposeError>],
    accounts: &Accounts,
) -> Vec<TradeRecord> {
    let answered = trades.iter().zip(written).filter(|(_, done)| done.is_ok());
    let decided = answered.filter_map(|(id, _)| accounts.decision(id.as_ref()?));
    decided.copied().collect()
}

fn trade(body: &Body) -> Option<TradeId> {
    match body {
        Body::Settle(settlement) => Some(settlement.offer.id),
        _ => None,
    }
}

fn name(body: &Body) -> String {
    match body {
        Body::Settle(settlement) => format!("Settle {}", settlement.offer.id),
        other => other.name().to_owned(),
    }
}

#[cfg(test)]
mod tests;
