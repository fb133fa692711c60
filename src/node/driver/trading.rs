//! Runs the ledger core: feeds it orders, frames and the applied state, and carries out its effects.
//!
//! A result reaches its client by one path. The log applies the settlement and wakes the driver, the ledger reports the
//! decision, and [`Trading::notify`] passes it to the command queue. A client learns of an offer only once the outbox is
//! on disk or the log has decided the trade.

use crate::clock::wall_ms;
use crate::contract::removals::Removals;
use crate::datadir::{DataDirError, Outbox, Unsynced};
use crate::driver::baseline::Baseline;
use crate::driver::context::{Applied, Context};
use crate::driver::history::Found;
use crate::driver::outbound::{Network, Outbound, Route};
use crate::driver::proposals::Proposals;
use crate::observe::messages;
use crate::observe::status::LedgerStatus;
use rand_core::{OsRng, RngCore};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use synod_cluster::{Cluster, Ended, Health};
use synod_ledger::{Effect, Event, Facts, Identity, Intent, Ledger, News, Word};
use synod_wire::message::{Join, Kind};
use synod_wire::{Message, Offer, Token, TradeId};

/// Between two log lines about the same fault of one member.
const REFUSAL_AGAIN_MS: u64 = 10_000;
/// Between two attempts to write the outbox to a full disk.
const SAVE_AGAIN_MS: u64 = 250;
/// A client waits this long before the outbox is synced. The log decides most trades sooner, which saves the sync.
const SYNC_AFTER_MS: u64 = 10;
/// A follower reacts to each applied entry only up to this many open trades, because a tick scans them all.
const AWAITED_MAX: usize = 16;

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
    /// An outbox that did not fit on the disk, and when to try again. Until it is saved, this node's trade frames are
    /// dropped like lost datagrams. A leader still settles the trades of others.
    unsaved: Option<(Vec<Intent>, u64)>,
    sync_at: Option<u64>,
    /// When each fault of each member may be logged again.
    refusals: BTreeMap<(Token, &'static str), u64>,
    /// The status snapshot is as new as the ledger.
    published: bool,
    /// Why this node cannot continue.
    pub failure: Option<Ended>,
}

impl Trading {
    pub fn new(cx: Arc<Context>, join: Join, proposals: Proposals) -> Self {
        let me = Identity {
            token: cx.config.token,
            incarnation: cx.incarnation,
            cluster: cx.config.cluster(),
            session: Arc::clone(&cx.session),
        };
        Self {
            ledger: Ledger::new(cx.config.trades.clone(), me),
            baseline: Baseline::new(cx.config.token, join),
            removals: Removals::default(),
            proposals,
            outbox: Outbox::new(Arc::clone(&cx.disk)),
            ticked: Default::default(),
            reported: None,
            unsaved: None,
            sync_at: None,
            refusals: BTreeMap::new(),
            published: false,
            failure: None,
            cx,
        }
    }

    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    pub fn closed_sessions(&self, log: &impl Applied) -> Option<Vec<Token>> {
        log.read_local(|state| self.ledger.closed_sessions(&state.accounts))
    }

    pub fn deadline(&self) -> u64 {
        let save_at = self.unsaved.as_ref().map(|(_, at)| *at);
        let timers = [self.sync_at, save_at, self.baseline.deadline()];
        timers
            .into_iter()
            .flatten()
            .fold(self.ledger.deadline(), u64::min)
    }

    /// Whether a client of this node may be waiting for the next applied entry.
    pub fn awaits_log(&self) -> bool {
        let (me, open) = (self.cx.config.token, || self.ledger.open());
        (self.ticked.1.accepts_writes || open().nth(AWAITED_MAX).is_none())
            && open().any(|trade| trade.offer.id.proposer == me)
    }

    /// Restores the orders of an earlier incarnation.
    pub fn restore(&mut self, now: u64, log: &impl Applied) {
        if let Some(index) = self.cx.disk.told() {
            self.handle(now, log, Event::Told(index));
        }
        match self.outbox.read() {
            Ok(intents) if intents.is_empty() => {}
            Ok(intents) => self.handle(now, log, Event::Restore(intents)),
            Err(why) => self.failure = Some(Ended::Broken(why.to_string())),
        }
    }

    pub fn handle(&mut self, now: u64, log: &impl Applied, event: Event) {
        self.published = false;
        self.ledger.set_wall_clock(now, wall_ms());
        log.read_local(|state| self.ledger.handle(now, &state.accounts, event));
    }

    /// Passes on an order or an outcome that is done with the trade history on disk, if there is one.
    pub fn found(&mut self, now: u64, log: &impl Applied, found: Option<Found>) {
        let Some(found) = &found else { return };
        self.published = false;
        let ledger = &mut self.ledger;
        ledger.set_wall_clock(now, wall_ms());
        log.read_local(|state| match found {
            Found::Order(ticket, wish, search) => {
                ledger.request(now, &state.accounts, *ticket, *wish, search);
            }
            Found::Outcome(query, search) => ledger.resolve(now, &state.accounts, query, search),
        });
    }

    /// Ticks the ledger if it is due, or if the log or the role has changed.
    pub fn tick(&mut self, now: u64, log: &impl Applied, applied: u64, role: Role) {
        if now < self.ledger.deadline() && self.ticked == (applied, role) {
            return;
        }
        self.ticked = (applied, role);
        let facts = Facts {
            wall_ms: wall_ms(),
            log_time_ms: log.read_local(|state| state.log.log_time_ms),
            leader: role.leader,
            in_office: role.accepts_writes,
            may_speak: role.may_trade,
            dice: OsRng.next_u64(),
        };
        self.handle(now, log, Event::Tick(facts));
        self.check_genesis(log);
    }

    /// Accepts, refuses or cancels a trade. Call [`Self::perform`] before [`Self::confirm`], so that a restart right after
    /// the reply cannot bring a cancelled offer back.
    pub fn decide(
        &mut self,
        now: u64,
        log: &impl Applied,
        id: TradeId,
        word: Word,
    ) -> Result<(), String> {
        let check =
            |ledger: &Ledger| log.read_local(|state| ledger.may_say(&state.accounts, id, word));
        check(&self.ledger).map_err(|why| why.to_string())?;
        self.handle(now, log, Event::Say { id, word });
        // Only a full vector clock leaves the decision unsent.
        match check(&self.ledger) {
            Ok(()) => Err(messages::NO_ROOM_TO_SAY.to_owned()),
            Err(_) => Ok(()),
        }
    }

    /// The reply to a decision.
    pub fn confirm(&self, id: TradeId, word: Word) -> Result<String, String> {
        match word == Word::Cancel && self.unsaved.is_some() {
            true => Err(messages::CANCELLED_IN_MEMORY.to_owned()),
            false => Ok(messages::said(id, word)),
        }
    }

    /// Takes a baseline that enough members confirm, and tells joining members this node's clock.
    pub async fn exchange_clocks(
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

    /// Carries out the ledger's effects in order, so an offer is in the outbox before it is sent. Returns outbox lines
    /// to sync in the background.
    pub async fn perform(
        &mut self,
        now: u64,
        log: &impl Applied,
        cluster: &Cluster,
        outbound: &mut Outbound<impl Network>,
    ) -> Option<Unsynced> {
        if let Some((intents, _)) = self.unsaved.take_if(|(_, at)| now >= *at) {
            self.save(now, intents, Outbox::keep);
        }
        let mut not_taken = Vec::new();
        while let Some(effect) = self.ledger.poll() {
            match effect {
                Effect::Keep(intents) => self.save(now, intents, Outbox::keep),
                Effect::Note(intents) => self.save(now, intents, Outbox::note),
                Effect::Told(index) => self.reported = Some(index),
                // The ledger repeats them.
                Effect::Spread { .. } | Effect::Relay { .. } if self.unsaved.is_some() => {}
                Effect::Spread { kind, frame } => {
                    outbound.transmit(now, Route::All(kind), &frame).await
                }
                Effect::Relay { to, frames } => {
                    for frame in frames {
                        outbound.transmit(now, Route::Relay(to), &frame).await;
                    }
                }
                Effect::Ask { to, range } => {
                    outbound
                        .send(now, Some(to), &Message::CausalAsk(range))
                        .await
                }
                Effect::AskClocks => self.baseline.restart(now, outbound).await,
                Effect::Base {
                    to,
                    incarnation,
                    first,
                } => {
                    let base = Message::CausalBase { incarnation, first };
                    outbound.send(now, Some(to), &base).await;
                }
                Effect::Settle(settlement) => {
                    // No settlement may overtake one that found the queue full.
                    if !not_taken.is_empty() || !self.proposals.settle(settlement) {
                        not_taken.push(settlement.offer.id);
                    }
                }
                Effect::Close {
                    token,
                    incarnation,
                    last,
                } => self.proposals.close(token, incarnation, last),
                Effect::News(news) => {
                    self.trace(log, &news);
                    if let Some(news) = self.hold(log, news) {
                        self.notify(now, log, cluster, &news);
                    }
                }
            }
        }
        self.ledger.not_taken(now, &not_taken);
        while let Some(news) = self.outbox.next_told() {
            self.notify(now, log, cluster, &news);
        }
        self.sync_due(now)
    }

    fn trace(&self, log: &impl Applied, news: &News) {
        let (trace, ledger) = (&self.cx.metrics.trace, &self.ledger);
        match *news {
            News::HeldBack { from, sequence } => trace.held(ledger.clock(), || {
                log.read_local(|state| ledger.held_back(&state.accounts, from, sequence))
            }),
            News::Heard(offer) => trace.delivered(Kind::TradeRequest, offer.id),
            News::Answered(offer, _) => trace.delivered(Kind::TradeConfirm, offer.id),
            _ => {}
        }
    }

    /// Returns the news unless it has to wait for the outbox. A trade that the log has decided needs no outbox.
    fn hold(&mut self, log: &impl Applied, news: News) -> Option<News> {
        let is_decided = |id| log.read_local(|state| state.accounts.is_decided(id));
        match matches!(&news, News::AskedBefore { offer, .. } if is_decided(&offer.id)) {
            true => Some(news),
            false => self.outbox.hold(news),
        }
    }

    fn sync_due(&mut self, now: u64) -> Option<Unsynced> {
        let lines = self.outbox.unsynced().filter(|_| self.outbox.is_awaited());
        let at = self.sync_at.unwrap_or(now + SYNC_AFTER_MS);
        self.sync_at = (lines.is_some() && now < at).then_some(at);
        lines.filter(|_| now >= at)
    }

    /// Notifies the client and the operator. A decision first releases what was held about its trade.
    fn notify(&mut self, now: u64, log: &impl Applied, cluster: &Cluster, news: &News) {
        let held = match news {
            News::Decided { record, .. } => self.outbox.decided(&record.offer.id),
            _ => Vec::new(),
        };
        // The client may read the status right away.
        if matches!(news, News::Offered { .. } | News::Decided { .. }) && !self.published {
            self.publish(log);
        }
        let me = self.cx.config.token;
        for news in held.iter().chain([news]) {
            self.cx.commands.tell(news);
            if let Some((severity, mut text)) = messages::of_ledger(me, news)
                && self.is_worth_logging(now, news)
            {
                if let Some(why) = self.removals.why(me, news) {
                    text = format!("{text}; {why}");
                }
                self.cx.say(severity, &text);
            }
            if let News::Offered { offer, .. } | News::OfferedAnew { offer, .. } = news {
                self.warn_if_unreachable(cluster, offer);
            }
        }
    }

    /// Updates the ledger's part of the status snapshot.
    pub fn publish(&mut self, log: &impl Applied) {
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
        self.cx.status.update(|status| status.ledger = ledger);
        self.published = true;
    }

    /// Records how far trades were reported. After a crash before this, they are reported again.
    pub fn save_reported(&mut self) {
        if let Some(index) = self.reported.take() {
            self.cx.disk.keep_told(index);
        }
    }

    fn save(
        &mut self,
        now: u64,
        intents: Vec<Intent>,
        write: impl FnOnce(&mut Outbox, &[Intent]) -> Result<(), DataDirError>,
    ) {
        self.unsaved = write(&mut self.outbox, &intents).err().map(|why| {
            if !why.is_full() {
                let text = format!("cannot save pending trades to the outbox: {why}");
                self.failure = Some(Ended::Broken(text));
            }
            (intents, now + SAVE_AGAIN_MS)
        });
    }

    /// Takes the result of a sync. After a failure the file's content is unknown, so the outbox is written again.
    pub fn synced(&mut self, now: u64, upto: u64, result: io::Result<()>) {
        if let Err(why) = self.outbox.synced(upto, result) {
            let newer = self.unsaved.take().map(|(intents, _)| intents);
            let intents = newer.unwrap_or_else(|| self.outbox.said().to_vec());
            self.save(now, intents, |_, _| Err(why));
        }
    }

    /// Limits the log lines about refused frames. The ledger counts them all.
    fn is_worth_logging(&mut self, now: u64, news: &News) -> bool {
        let News::Refused { from, why } = news else {
            return true;
        };
        let due = self.refusals.entry((*from, why.label())).or_default();
        let is_due = now >= *due;
        if is_due {
            *due = now + REFUSAL_AGAIN_MS;
        }
        is_due
    }

    /// Otherwise an offer to a failed member would expire without an explanation.
    fn warn_if_unreachable(&self, cluster: &Cluster, offer: &Offer) {
        let mut peers = cluster.peers();
        if !peers.any(|(token, health, ..)| token == offer.with && health != Health::Failed) {
            let (severity, text) = messages::waits(self.cx.config.token, offer, wall_ms());
            self.cx.say(severity, &text);
        }
    }

    /// Stops a node whose options contradict the log's first entry.
    fn check_genesis(&mut self, log: &impl Applied) {
        let config = &self.cx.config;
        let (credit, after) = (config.initial_credit, config.snapshot_after_bytes);
        let Some((agreed, agreed_after)) = log.read_local(|state| {
            let rules = (
                state.accounts.initial_credit(),
                state.log.schedule.after_bytes(),
            );
            state.log.log_id.map(|_| rules)
        }) else {
            return;
        };
        let other = |option: &str, expected: String, found: String| {
            Some(Ended::Contradicted(format!(
                "{option} differs from the value that the cluster was created with: expected {expected}, found \
                 {found}. Remove the option, or correct it"
            )))
        };
        if let Some(said) = credit.filter(|said| *said != agreed) {
            let option = "--initial-credits (DS_INITIAL_CREDITS)";
            self.failure = other(option, agreed.to_string(), said.to_string());
        } else if let Some(said) = after.filter(|said| *said != agreed_after) {
            let (agreed, said) = (agreed_after >> 10, said >> 10);
            let option = "--snapshot-after (SYNOD_SNAPSHOT_AFTER)";
            self.failure = other(option, format!("{agreed} kilobytes"), said.to_string());
        }
    }
}

#[cfg(test)]
mod tests;
