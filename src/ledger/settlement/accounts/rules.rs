//! The rules that decide a trade. The checks of parties, expiry and signatures run once for a whole batch.

use crate::OFFER_TTL_MAX_MS;
use crate::settlement::signed::{Signed, Statement};
use crate::settlement::{Accounts, Decision, Judgement, Settlement, WrongTrade, is_due};
use std::cmp::Ordering;
use synod_wire::batch::Batch;
use synod_wire::trade::{Reply, TradeRefusal};
use synod_wire::{ClusterId, Incarnation, Offer, Token};

impl Accounts {
    /// What [`Self::settle`] would return now. A leader checks this before it writes.
    pub fn judge(&self, log_time_ms: u64, settlement: &Settlement) -> Judgement {
        let offer = &settlement.offer;
        if let Some(record) = self.decision(&offer.id) {
            return Judgement::Decided(record.decision);
        }
        if self.is_decided(&offer.id) {
            return Judgement::Void;
        }
        let statements = |cluster| {
            let offered = (offer.digest(cluster), settlement.offered);
            (offered, settlement.answer_signature(cluster))
        };
        match self.admit(log_time_ms, offer, settlement.answerer(), statements) {
            Ok(expired) => {
                let reply = settlement.answer.map(|answer| answer.reply);
                let decision = self.decide(offer, expired, reply);
                decision.map_or(Judgement::Wrong(WrongTrade::Unanswered), Judgement::Decided)
            }
            Err(judgement) => judgement,
        }
    }

    /// Applies a committed entry of batches: decides each undecided trade that they are about, in order. A batch of a
    /// session that has ended is skipped. If any batch is one that no honest leader writes, nothing changes.
    pub fn settle_batches(
        &mut self,
        index: u64,
        log_time_ms: u64,
        batches: &[Batch],
    ) -> Result<(), WrongTrade> {
        let mut admitted = Vec::new();
        for batch in batches {
            match self.admit_batch(log_time_ms, batch) {
                Ok(expired) => admitted.push((batch, expired)),
                Err(Judgement::Wrong(why)) => return Err(why),
                Err(_) => {}
            }
        }
        for (batch, expired) in admitted {
            for (offer, reply) in batch.trades() {
                if !self.is_decided(&offer.id)
                    && let Some(decision) = self.decide(offer, expired, reply)
                {
                    self.record(index, log_time_ms, offer, decision);
                }
            }
        }
        Ok(())
    }

    /// Whether to write a queued settlement at `now_ms`, in Unix milliseconds. A duplicate would delay trades that may
    /// expire meanwhile. An expiry that is written too early raises an alarm about the leader. The ledger repeats a
    /// dropped entry for as long as it is needed.
    pub fn awaits(&self, settlement: &Settlement, now_ms: u64) -> bool {
        settlement.is_due(now_ms) && !self.is_decided(&settlement.offer.id)
    }

    /// [`Self::awaits`] for a batch.
    pub fn awaits_batch(&self, batch: &Batch, now_ms: u64) -> bool {
        let (expires_ms, is_answered) = (batch.offers()[0].expires_ms, batch.answerer().is_some());
        is_due(expires_ms, is_answered, now_ms) && !batch.ids().all(|id| self.is_decided(&id))
    }

    /// Whether this session may be closed. One that is not listed yet must wait, and an older one needs no closing.
    pub fn may_close(&self, token: Token, incarnation: Incarnation) -> bool {
        let session = self.session(token);
        session.is_some_and(|session| session.incarnation == incarnation)
    }

    /// Whether the log would take this settlement now, and if not, what it would make of it.
    pub(crate) fn review(&self, log_time_ms: u64, signed: &Signed) -> Result<(), Judgement> {
        match signed {
            Signed::Single(single) => match self.judge(log_time_ms, single) {
                Judgement::Decided(_) => Ok(()),
                judgement => Err(judgement),
            },
            Signed::Batch(batch) => self.admit_batch(log_time_ms, batch).map(drop),
        }
    }

    fn admit_batch(&self, log_time_ms: u64, batch: &Batch) -> Result<bool, Judgement> {
        if !self.takes(batch) || batch.ids().all(|id| self.is_decided(&id)) {
            return Err(Judgement::Void);
        }
        let statements = |cluster| {
            (
                batch.offer_signature(cluster),
                batch.answer_signature(cluster),
            )
        };
        let answerer = batch.answerer();
        match self.admit(log_time_ms, &batch.offers()[0], answerer, statements)? {
            false if answerer.is_none() => Err(Judgement::Wrong(WrongTrade::Unanswered)),
            expired => Ok(expired),
        }
    }

    /// Checks the sessions and their signatures. Returns whether the offer has expired.
    fn admit(
        &self,
        log_time_ms: u64,
        offer: &Offer,
        answerer: Option<(Token, Incarnation)>,
        statements: impl FnOnce(ClusterId) -> (Statement, Option<Statement>),
    ) -> Result<bool, Judgement> {
        let endless = offer.expires_ms > log_time_ms.saturating_add(OFFER_TTL_MAX_MS);
        if offer.check().is_err() || endless && answerer.is_some() {
            return Err(Judgement::Wrong(WrongTrade::Offer));
        }
        // Nobody may answer an endless offer, so it ends here. Its proposer would wait for as long as its clock is
        // ahead.
        let expired = endless || log_time_ms > offer.expires_ms;
        let (Some(cluster), Some(proposer)) = (self.cluster, self.sessions.get(&offer.id.proposer))
        else {
            return Err(self.absent(offer.id.proposer));
        };
        let speaker = answerer.map_or(offer.with, |(speaker, _)| speaker);
        let other = self.sessions.get(&speaker);
        // An offer expires even if its counterparty has left.
        let silent = expired && answerer.is_none() && self.balance(offer.with).is_some();
        if other.is_none() && !silent {
            return Err(self.absent(speaker));
        }
        let pairs = [
            (Some(offer.id.incarnation), Some(proposer.incarnation)),
            (answerer.map(|(_, of)| of), other.map(|o| o.incarnation)),
        ];
        let pairs = pairs
            .map(|(reported, now)| reported.zip(now).map(|(reported, now)| reported.cmp(&now)));
        if pairs.contains(&Some(Ordering::Greater)) {
            return Err(Judgement::Wrong(WrongTrade::Party));
        }
        if pairs.contains(&Some(Ordering::Less)) {
            return Err(Judgement::Void);
        }
        let (offered, answered) = statements(cluster);
        if !self.signatures.is_signed(offered, proposer.key) {
            return Err(Judgement::Wrong(WrongTrade::OfferSignature));
        }
        if let (Some(answered), Some(other)) = (answered, other)
            && !self.signatures.is_signed(answered, other.key)
        {
            return Err(Judgement::Wrong(WrongTrade::AnswerSignature));
        }
        Ok(expired)
    }

    /// The outcome of an admitted, undecided trade. `None` if it has no answer and has not expired.
    fn decide(&self, offer: &Offer, expired: bool, reply: Option<Reply>) -> Option<Decision> {
        if self.ending(offer).is_some() {
            return Some(Decision::Refused(TradeRefusal::Again));
        }
        if expired {
            return Some(Decision::Expired);
        }
        let moved = match reply? {
            Reply::Accepted => self.moved(offer),
            Reply::Refused(why) => Err(why),
        };
        Some(moved.map_or_else(Decision::Refused, |_| Decision::Settled))
    }

    /// A member that has left may have been listed when an honest leader wrote the entry.
    fn absent(&self, token: Token) -> Judgement {
        match self.balance(token) {
            Some(_) => Judgement::Void,
            None => Judgement::Wrong(WrongTrade::Party),
        }
    }
}
