//! Carries out what the ledger core asks for: outbox writes, frames, proposals and notifications.

use super::{SYNC_AFTER_MS, SYNC_LATE_MS, Trading};
use crate::datadir::{Outbox, Unsynced};
use crate::driver::context::Applied;
use crate::driver::outbound::{Network, Outbound, Route};
use synod_election::{Cluster, Health};
use synod_ledger::{Effect, Notification};
use synod_wire::message::Kind;
use synod_wire::{Message, Offer};

/// With more open trades, the status snapshot is updated early only for a client that is told of an open one.
const PUBLISHED_EARLY_MAX: usize = 128;

impl Trading {
    /// Carries out the ledger's effects in order, so an offer is in the outbox before it is sent. Returns outbox lines
    /// to sync in the background.
    pub(crate) async fn perform(
        &mut self,
        now: u64,
        log: &impl Applied,
        cluster: &Cluster,
        outbound: &mut Outbound<impl Network>,
    ) -> Option<Unsynced> {
        if self.save_at.is_some_and(|at| now >= at) {
            self.save(now, Outbox::rewrite);
        }
        // No settlement may overtake one that found the queue full.
        let mut not_taken = Vec::new();
        while let Some(output) = self.ledger.poll() {
            match output {
                Effect::SettleBatch(batch) => {
                    if !not_taken.is_empty() || !self.proposals.settle_batch(batch.clone()) {
                        not_taken.extend(batch.ids());
                    }
                }
                Effect::Settle(settlement) => {
                    if !not_taken.is_empty() || !self.proposals.settle(settlement) {
                        not_taken.push(settlement.offer.id);
                    }
                }
                Effect::Notification(notification) => {
                    self.trace(log, &notification);
                    if let Some(notification) = self.hold(now, log, notification) {
                        self.notify(now, cluster, &notification);
                    }
                }
                effect => self.perform_effect(now, effect, outbound).await,
            }
        }
        self.ledger.not_taken(now, &not_taken);
        while let Some(notification) = self.outbox.next_notification() {
            self.notify(now, cluster, &notification);
        }
        self.wake_clients(log);
        self.sync_due(now)
    }

    async fn perform_effect(
        &mut self,
        now: u64,
        effect: Effect,
        outbound: &mut Outbound<impl Network>,
    ) {
        match effect {
            Effect::Keep(intents) => self.save(now, |outbox| outbox.keep(&intents)),
            Effect::Note(intents) => self.save(now, |outbox| outbox.note(&intents)),
            Effect::Added(intents) => self.save(now, |outbox| outbox.add(&intents)),
            Effect::Removed(ids) => self.save(now, |outbox| outbox.remove(&ids)),
            Effect::Reported(index) => self.reported = Some(index),
            // The ledger repeats them.
            Effect::Spread { .. } | Effect::Relay { .. } if self.save_at.is_some() => {}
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
            Effect::Close {
                token,
                incarnation,
                last,
            } => self.proposals.close(token, incarnation, last),
            Effect::Settle(_) | Effect::SettleBatch(_) | Effect::Notification(_) => {
                unreachable!("`perform` handles these")
            }
        }
    }

    fn trace(&self, log: &impl Applied, notification: &Notification) {
        let (trace, ledger) = (&self.cx.metrics.trace, &self.ledger);
        match *notification {
            Notification::HeldBack { from, sequence } => trace.held(ledger.clock(), || {
                log.read_local(|state| ledger.held_back(&state.accounts, from, sequence))
            }),
            Notification::Heard(offer) => trace.delivered(Kind::TradeRequest, offer.id),
            Notification::Answered(offer, _) => trace.delivered(Kind::TradeConfirm, offer.id),
            _ => {}
        }
    }

    /// Returns the news unless it has to wait for the outbox. A trade that the log has decided needs no outbox.
    fn hold(
        &mut self,
        now: u64,
        log: &impl Applied,
        notification: Notification,
    ) -> Option<Notification> {
        let awaits_sync = match notification {
            Notification::Offered { ticket, .. } => {
                !ticket.is_some_and(|it| self.cx.commands.awaits_decision(it))
            }
            Notification::AskedBefore { .. } => true,
            _ => false,
        };
        if awaits_sync {
            self.sync_awaited_until = now + SYNC_LATE_MS;
        }
        let is_decided = |id| log.read_local(|state| state.accounts.is_decided(id));
        match matches!(&notification, Notification::AskedBefore { offer, .. } if is_decided(&offer.id))
        {
            true => Some(notification),
            false => self.outbox.hold(notification),
        }
    }

    fn sync_due(&mut self, now: u64) -> Option<Unsynced> {
        let lines = self.outbox.unsynced().filter(|_| self.outbox.is_awaited());
        let after = if now < self.sync_awaited_until {
            SYNC_AFTER_MS
        } else {
            SYNC_LATE_MS
        };
        let at = self.sync_at.unwrap_or(u64::MAX).min(now + after);
        self.sync_at = (lines.is_some() && now < at).then_some(at);
        lines.filter(|_| now >= at)
    }

    /// Notifies the client and the operator. A decision first releases what was held about its trade.
    fn notify(&mut self, now: u64, cluster: &Cluster, notification: &Notification) {
        let held = match notification {
            Notification::Decided { record, .. } => self.outbox.decided(&record.offer.id),
            _ => Vec::new(),
        };
        self.is_status_awaited |= matches!(
            notification,
            Notification::Offered { .. } | Notification::Decided { .. }
        );
        for notification in held.iter().chain([notification]) {
            self.complete.extend(self.cx.commands.record(notification));
            self.logger.notification(now, notification, &self.removals);
            if let Notification::Offered { offer, .. } | Notification::OfferedAnew { offer, .. } =
                notification
            {
                self.warn_if_unreachable(now, cluster, offer);
            }
        }
    }

    /// A client may read the status right after its response. Readers leave out the open trades that the log has
    /// decided, so a long list of them may stay as it is unless the client looks for one.
    fn wake_clients(&mut self, log: &impl Applied) {
        if std::mem::take(&mut self.is_status_awaited) && !self.published {
            let shows_open = || self.complete.iter().any(|orders| orders.has_open());
            if self.ledger.open_count() <= PUBLISHED_EARLY_MAX || shows_open() {
                self.publish(log);
            } else if !self.complete.is_empty() {
                let clock = self.ledger.clock().clone();
                self.cx.status.update(|status| status.ledger.clock = clock);
            }
        }
        self.complete.drain(..).for_each(|orders| orders.wake());
    }

    /// Otherwise an offer to a failed member would expire without an explanation.
    fn warn_if_unreachable(&mut self, now: u64, cluster: &Cluster, offer: &Offer) {
        let mut peers = cluster.peers();
        if !peers.any(|(token, health, ..)| token == offer.with && health != Health::Failed) {
            self.logger.waits(now, offer);
        }
    }
}
