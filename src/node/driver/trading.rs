//! Runs the ledger core: feeds it orders, frames and the applied state, and carries out its effects.
//!
//! A result reaches its client by one path. The log applies the settlement and wakes the driver, the ledger reports the
//! decision, and `effects` passes it to the command queue. A client learns of an offer only once the outbox is
//! on disk or the log has decided the trade.

mod effects;
mod logger;

use crate::contract::removals::Removals;
use crate::datadir::{DataDirError, Outbox};
use crate::driver::baseline::Baseline;
use crate::driver::commands::Orders;
use crate::driver::context::{Applied, Context};
use crate::driver::outbound::{Network, Outbound};
use crate::driver::proposals::Proposals;
use crate::observe::messages;
use crate::observe::status::LedgerStatus;
use crate::peers::reception::TradeFrame;
use logger::Logger;
use rand_core::{OsRng, RngCore};
use std::io;
use std::sync::Arc;
use synod_election::{Cluster, Ended};
use synod_ledger::{Accounts, Event, Facts, Identity, Ledger, Order, Query, Search, TradeDecision};
use synod_log::wall_ms;
use synod_wire::message::Join;
use synod_wire::{Token, TradeId};

/// Between two attempts to write the outbox to a full disk.
const SAVE_AGAIN_MS: u64 = 250;
/// A client waits this long before the outbox is synced. The log decides most trades sooner, which saves the sync.
const SYNC_AFTER_MS: u64 = 10;
/// The same while every client waits for the log's decision, and so gains nothing from the sync.
const SYNC_LATE_MS: u64 = 250;
/// While a batch is undecided, new orders gather for up to this long after it. A lone order never waits.
const GATHER_MS: u64 = 10;

/// This node's part in the cluster, as far as the ledger depends on it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Role {
    pub leader: Option<Token>,
    pub accepts_writes: bool,
    pub may_trade: bool,
}

pub(super) struct Trading {
    cx: Arc<Context>,
    ledger: Ledger,
    pub baseline: Baseline,
    pub removals: Removals,
    proposals: Proposals,
    outbox: Outbox,
    /// The applied index and the role at the last tick.
    ticked: (u64, Role),
    /// The last entry that was reported, until the disk records it.
    reported: Option<u64>,
    /// When to try again to save an outbox that did not fit on the disk. Until then, this node's trade frames are
    /// dropped like lost datagrams. A leader still settles the trades of others.
    save_at: Option<u64>,
    sync_at: Option<u64>,
    /// A client may be waiting for the sync itself until then.
    sync_awaited_until: u64,
    gather_until: u64,
    logger: Logger,
    /// Requests whose clients are woken at the end of [`Self::perform`].
    complete: Vec<Arc<Orders>>,
    /// A client has been told something that it may look for in the status.
    is_status_awaited: bool,
    /// The status snapshot is as new as the ledger.
    published: bool,
    /// Why this node cannot continue.
    pub failure: Option<Ended>,
}

fn new_ledger(cx: &Context) -> Ledger {
    let me = Identity {
        token: cx.config.token,
        incarnation: cx.incarnation,
        cluster: cx.config.cluster(),
        session: Arc::clone(&cx.session),
    };
    Ledger::new(cx.config.trades.clone(), me)
}

impl Trading {
    pub(super) fn new(cx: Arc<Context>, join: Join, proposals: Proposals) -> Self {
        Self {
            ledger: new_ledger(&cx),
            baseline: Baseline::new(cx.config.token, join),
            removals: Removals::default(),
            proposals,
            outbox: Outbox::new(Arc::clone(&cx.disk)),
            ticked: Default::default(),
            reported: None,
            save_at: None,
            sync_at: None,
            sync_awaited_until: 0,
            gather_until: 0,
            logger: Logger::new(Arc::clone(&cx)),
            complete: Vec::new(),
            is_status_awaited: false,
            published: false,
            failure: None,
            cx,
        }
    }

    pub(super) fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// Whether the log lists this node's session, and whether it has closed it.
    pub(super) fn session(&self, log: &impl Applied) -> (bool, bool) {
        let ledger = &self.ledger;
        log.read_local(|state| {
            (
                ledger.is_listed(&state.accounts),
                ledger.is_closed(&state.accounts),
            )
        })
    }

    pub(super) fn closed_sessions(&self, log: &impl Applied) -> Option<Vec<Token>> {
        log.read_local(|state| self.ledger.closed_sessions(&state.accounts))
    }

    pub(super) fn deadline(&self) -> u64 {
        let timers = [self.sync_at, self.save_at, self.baseline.deadline()];
        timers
            .into_iter()
            .flatten()
            .fold(self.ledger.deadline(), u64::min)
    }

    /// Whether a client of this node may be waiting for the next applied entry.
    pub(super) fn awaits_log(&self) -> bool {
        self.ledger.has_open_offers()
    }

    /// Until when new orders should stay in their queue, to share a batch.
    pub(super) fn gathers_until(&self, now: u64) -> Option<u64> {
        let gathers = now < self.gather_until && self.ledger.has_open_offers();
        gathers.then_some(self.gather_until)
    }

    /// Starts a new trading session. As after a restart, the old offers become void and the outbox repeats them.
    pub(super) fn change_session(
        &mut self,
        now: u64,
        log: &impl Applied,
        cx: Arc<Context>,
        join: Join,
    ) {
        self.save_reported(now);
        self.ledger = new_ledger(&cx);
        self.baseline = Baseline::new(cx.config.token, join);
        (self.cx, self.ticked, self.published) = (cx, Default::default(), false);
        self.restore(now, log);
    }

    /// Restores the orders of an earlier incarnation.
    pub(super) fn restore(&mut self, now: u64, log: &impl Applied) {
        if let Some(index) = self.cx.disk.told() {
            self.handle(now, log, Event::Reported(index));
        }
        match self.outbox.current() {
            Ok(intents) if intents.is_empty() => {}
            Ok(intents) => self.handle(now, log, Event::Restore(intents)),
            Err(why) => self.failure = Some(Ended::Broken(why.to_string())),
        }
    }

    fn step<R>(
        &mut self,
        now: u64,
        log: &impl Applied,
        step: impl FnOnce(&mut Ledger, &Accounts) -> R,
    ) -> R {
        self.published = false;
        self.ledger.set_wall_clock(now, wall_ms());
        log.read_local(|state| step(&mut self.ledger, &state.accounts))
    }

    pub(super) fn handle(&mut self, now: u64, log: &impl Applied, event: Event) {
        self.step(now, log, |ledger, accounts| {
            ledger.handle(now, accounts, event)
        });
    }

    pub(super) fn receive(&mut self, now: u64, log: &impl Applied, frame: TradeFrame) {
        match frame {
            TradeFrame::Single(message, bytes) => {
                self.handle(now, log, Event::Frame { message, bytes })
            }
            TradeFrame::Batch(frame) => self.step(now, log, |ledger, accounts| {
                ledger.receive(now, accounts, frame)
            }),
        }
    }

    /// Offers the orders that `release` returns. Returns false if there are none.
    pub(super) fn offer(
        &mut self,
        now: u64,
        log: &impl Applied,
        release: impl FnOnce(&Accounts) -> Vec<(u64, Order, Search)>,
    ) -> bool {
        let has_offered = self.step(now, log, |ledger, accounts| {
            let orders = release(accounts);
            let has_orders = !orders.is_empty();
            if has_orders {
                ledger.request_all(now, accounts, orders);
            }
            has_orders
        });
        if has_offered {
            self.gather_until = now + GATHER_MS;
        }
        has_offered
    }

    /// Passes on what the trade history on disk says about the ledger's queries.
    pub(super) fn resolve(&mut self, now: u64, log: &impl Applied, found: Vec<(Query, Search)>) {
        if !found.is_empty() {
            self.step(now, log, |ledger, accounts| {
                ledger.resolve_all(now, accounts, found)
            });
        }
    }

    /// Ticks the ledger if it is due, or if the log or the role has changed.
    pub(super) fn tick(&mut self, now: u64, log: &impl Applied, applied: u64, role: Role) {
        if now < self.ledger.deadline() && self.ticked == (applied, role) {
            return;
        }
        self.ticked = (applied, role);
        let facts = Facts {
            wall_ms: wall_ms(),
            log_time_ms: log.read_local(|state| state.log.log_time_ms),
            leader: role.leader,
            is_leading: role.accepts_writes,
            may_speak: role.may_trade,
            rng: OsRng.next_u64(),
        };
        self.handle(now, log, Event::Tick(facts));
        self.check_genesis(log);
    }

    /// Accepts, refuses or cancels a trade. Call [`Self::perform`] before [`Self::confirm`], so that a restart right after
    /// the reply cannot bring a cancelled offer back.
    pub(super) fn decide(
        &mut self,
        now: u64,
        log: &impl Applied,
        id: TradeId,
        decision: TradeDecision,
    ) -> Result<(), String> {
        let check =
            |ledger: &Ledger| log.read_local(|state| ledger.may_say(&state.accounts, id, decision));
        check(&self.ledger).map_err(|why| why.to_string())?;
        self.handle(now, log, Event::Decide { id, decision });
        // Only a full vector clock leaves the decision unsent.
        match check(&self.ledger) {
            Ok(()) => Err(messages::NO_ROOM_TO_SAY.to_owned()),
            Err(_) => Ok(()),
        }
    }

    /// The reply to a decision.
    pub(super) fn confirm(&self, id: TradeId, decision: TradeDecision) -> Result<String, String> {
        match decision == TradeDecision::Cancel && self.save_at.is_some() {
            true => Err(messages::CANCELLED_IN_MEMORY.to_owned()),
            false => Ok(messages::decision_recorded(id, decision)),
        }
    }

    /// Takes a baseline that enough members confirm, and tells joining members this node's clock.
    pub(super) async fn exchange_clocks(
        &mut self,
        now: u64,
        log: &impl Applied,
        cluster: &Cluster,
        outbound: &mut Outbound<impl Network>,
    ) {
        if let Some(clock) = self.baseline.poll(now, outbound).await {
            self.handle(now, log, Event::Baseline(clock));
        }
        if self.baseline.can_answer()
            && log.read_local(|state| self.ledger.is_listed(&state.accounts))
        {
            for (to, answer) in self.baseline.answers(cluster, self.ledger.clock()) {
                outbound.send(now, Some(to), &answer).await;
            }
        }
    }

    /// Updates the ledger's part of the status snapshot.
    pub(super) fn publish(&mut self, log: &impl Applied) {
        let ledger = &self.ledger;
        let (reserved, promised) = log.read_local(|state| {
            let promised = ledger.promised(&state.accounts).collect();
            (ledger.reserved(&state.accounts), promised)
        });
        let contradictions = ledger.contradictions();
        let ledger = LedgerStatus {
            clock: ledger.clock().clone(),
            buffered: ledger.buffered() as u64,
            open: ledger.open().collect(),
            reserved,
            promised,
            stats: ledger.stats(),
            contradictions: contradictions
                .map(|(t, proof)| (t, proof.clone()))
                .collect(),
        };
        // The old lists are freed outside the lock.
        drop(
            self.cx
                .status
                .update(|status| std::mem::replace(&mut status.ledger, ledger)),
        );
        self.published = true;
    }

    /// Whether [`Self::publish`] and [`Self::save_reported`] have seen the ledger's last step.
    pub(super) fn is_published(&self) -> bool {
        self.published && self.reported.is_none()
    }

    /// Records how far trades were reported. After a crash before this, they are reported again.
    pub(super) fn save_reported(&mut self, now: u64) {
        self.logger.advance(now);
        if self.save_at.is_none() {
            self.save(now, Outbox::drop_decided);
        }
        if let Some(index) = self.reported.take() {
            self.cx.disk.save_notified(index);
        }
    }

    fn save(&mut self, now: u64, write: impl FnOnce(&mut Outbox) -> Result<(), DataDirError>) {
        self.save_at = write(&mut self.outbox).err().map(|why| {
            if !why.is_full() {
                let text = format!("cannot save pending trades to the outbox: {why}");
                self.failure = Some(Ended::Broken(text));
            }
            now + SAVE_AGAIN_MS
        });
    }

    /// Takes the result of a sync. After a failure the file's content is unknown, so the outbox is written again.
    pub(super) fn synced(&mut self, now: u64, upto: u64, result: io::Result<()>) {
        if let Err(why) = self.outbox.synced(upto, result) {
            self.save(now, |_| Err(why));
        }
    }

    /// Stops a node whose options contradict the log's first entry.
    fn check_genesis(&mut self, log: &impl Applied) {
        if let Err(why) = log.read_local(|state| self.cx.config.check_genesis(state)) {
            self.failure = Some(Ended::Contradicted(why));
        }
    }
}

#[cfg(test)]
mod tests;
