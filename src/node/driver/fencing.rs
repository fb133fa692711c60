//! When this boot ends by itself. Another boot of its token ends it at once, and for good. Whom the contract lists no longer keeps its vote in the log, and
//! nothing else, until the log has taken it out: two that went together would leave the others without a quorum. Whose messages the log has
//! closed while it was cut off begins anew, because only another session may trade.

use crate::driver::{Driver, Ended};
use crate::observe::messages::Severity;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_cluster::Health;
use synod_wire::{ChainView, Incarnation, Term, Token};

/// Nobody waits longer for its removal from the log, but for the blocks that have to follow before that may be written.
const OUTGOING_MAX: Duration = Duration::from_secs(600);
/// A slow chain's.
const BLOCK: Duration = Duration::from_secs(15);
/// A leader that others follow, and that has asked us for nothing in so many times the fail time, does not need us.
const FORGOTTEN_FAILS: u64 = 10;
/// A boot is no reason for another one before this: each costs a registration.
const ANEW_AFTER_MS: u64 = 30_000;

/// Views of one chain differ for a moment. A leader whose roster nobody takes for longer is shown another chain, and lets others go first.
const DISPUTED_FAILS: u32 = 3;
/// Long enough for them to notice, and to elect.
const REST_MS: u64 = 10_000;
/// A node that starts wants to pay its registration and ten elections; that much and some more.
const BOOT_ELECTIONS: u128 = 25;

/// Why this boot is none of the contract's members.
enum Fence {
    /// Nobody has this token now.
    Gone(String),
    /// The chain was reorganised, and our registration is in no block any more.
    TakenBack(String),
    /// A newer boot has it.
    Superseded(String),
    /// We have it, and no seat where everybody has one.
    Unseated(String),
}

/// The contract has ended us, and the log has not yet.
pub(crate) struct Outgoing {
    why: String,
    begun: u64,
    /// Since when the office is as it is.
    since: u64,
    term: Term,
}

/// How long whoever goes may have to wait for the others.
pub(crate) fn outgoing_max(confirmations: u64) -> Duration {
    let blocks = u32::try_from(confirmations).unwrap_or(u32::MAX);
    OUTGOING_MAX.saturating_add(BLOCK.saturating_mul(blocks))
}

impl Driver {
    /// Upon news from the contract. False = this boot has ended.
    pub(crate) fn outlives(&mut self, view: &ChainView) -> bool {
        let now = self.clock.now_ms();
        match self.fence(view) {
            None => self.outgoing = None,
            Some(Fence::TakenBack(_)) if now < self.turned_until => {}
            Some(Fence::Gone(_)) if now < self.turned_until && self.outgoing.is_none() => {}
            Some(Fence::Gone(why)) => {
                let before = self.outgoing.as_ref();
                let begun = before.map_or(now, |outgoing| outgoing.begun);
                let same = before.filter(|outgoing| outgoing.term == view.term);
                self.outgoing = Some(Outgoing {
                    why,
                    begun,
                    since: same.map_or(now, |outgoing| outgoing.since),
                    term: view.term,
                });
            }
            Some(Fence::Superseded(why)) => self.ended = Some(Ended::Superseded(why)),
            Some(Fence::TakenBack(why) | Fence::Unseated(why)) => {
                self.ended = Some(Ended::Fenced(why));
            }
        }
        self.ended.is_none()
    }

    fn fence(&self, view: &ChainView) -> Option<Fence> {
        let (token, ours) = (self.config.token, self.membership.incarnation);
        match view.member(token) {
            None => Some(Fence::Gone(format!(
                "token {token} is no longer active on the contract (sold, deactivated or expired)"
            ))),
            Some(m) if m.incarnation > ours => {
                let (newer, place) = (m.incarnation, &m.endpoint);
                Some(Fence::Superseded(format!(
                    "incarnation {newer} of token {token} has registered from {place} and replaces this process \
                     (incarnation {ours}); only one process may run per token"
                )))
            }
            Some(m) if m.incarnation < ours => Some(Fence::TakenBack(format!(
                "the contract lists incarnation {} of token {token}, but this process is incarnation {ours}: a \
                 chain reorganisation reverted its registration",
                m.incarnation
            ))),
            Some(m) if view.founding && view.elected_block != 0 && !m.seated => {
                Some(Fence::Unseated(format!(
                    "the cluster lost its last voter and is bootstrapping again, and token {token} is not one of \
                     its voters; restart this node to register"
                )))
            }
            Some(_) => None,
        }
    }

    /// The term in which our engine sends what it has, if it leads. Whom the contract has ended may be the only one that has the last entries, and writes nothing new in
    /// a term that is over; after a reorganisation the log may still name it, and then it says nothing.
    pub(crate) fn claimed(&self) -> Option<Term> {
        let (cluster, me) = (&self.cluster, self.config.token);
        let leaves = self.outgoing.is_some() && cluster.leader() != Some(me);
        let over = || Term(cluster.highest_term().0.saturating_sub(1));
        cluster.won().or_else(|| leaves.then(over))
    }

    /// Whom the contract has ended while the log counts its vote, if we are to lead and cannot do without them: they may have what we need.
    pub(crate) fn ended_voters(&self) -> BTreeMap<Token, Incarnation> {
        let heir = self.outgoing.is_none() && self.cluster.needs_the_ended();
        if !heir {
            return BTreeMap::new();
        }
        let (mut ended, needed) = (self.book.ended(), self.engine.view().needed);
        ended.retain(|token, _| needed.contains(token));
        ended
    }

    /// Upon time: whom the contract has ended goes when the log can do without.
    pub(crate) fn end_outgoing(&mut self) {
        let Some(outgoing) = &self.outgoing else {
            return;
        };
        if self.is_needed(outgoing) {
            return;
        }
        // it may still have to pay its owner out
        if self.desk.is_leaving() {
            return self.desk.release();
        }
        self.ended = Some(Ended::Fenced(outgoing.why.clone()));
    }

    fn is_needed(&self, outgoing: &Outgoing) -> bool {
        let (engine, now) = (self.engine.view(), self.clock.now_ms());
        let mut others = self.view.members.iter().filter(|m| m.active);
        let votes = engine.needed.contains(&self.config.token)
            && others.any(|m| engine.needed.contains(&m.token));
        let silent_ms = engine.asked_age_ms.unwrap_or(u64::MAX);
        let silent_ms = silent_ms.min(now.saturating_sub(outgoing.since));
        // whoever died before it could lead, or half way through our removal, needs us when it is back
        let goes_on = |leader| self.cluster.claims_its_quorum(leader);
        let forgotten = silent_ms >= FORGOTTEN_FAILS * self.config.timing.fail_ms
            && self.view.leader.is_some_and(goes_on);
        let waited = Duration::from_millis(now.saturating_sub(outgoing.begun));
        let late = waited >= outgoing_max(self.config.confirmations);
        votes && !forgotten && !late
    }

    /// Upon time. One node after the other, and only while enough others are well: a restarted node is muted at first.
    pub(crate) fn begin_anew(&mut self) {
        let goes = self.ended.is_some() || self.outgoing.is_some() || self.desk.is_leaving();
        if goes || self.clock.now_ms() < ANEW_AFTER_MS {
            return;
        }
        let closed = self.engine.with_state(|state| {
            let accounts = &state.accounts;
            let sessions = accounts.sessions();
            let closed = sessions.filter(|(t, s)| accounts.closed(*t, s.incarnation).is_some());
            let ours = self.ledger.is_listed(accounts) && self.ledger.is_closed(accounts);
            ours.then(|| closed.map(|(token, _)| token).collect::<Vec<Token>>())
        });
        let Some(closed) = closed else { return };
        let well: Vec<Token> = self
            .cluster
            .peers()
            .filter(|(_, health, _, beat)| {
                *health == Health::Alive && beat.is_some_and(|beat| !beat.muted)
            })
            .map(|(token, ..)| token)
            .collect();
        let first = closed.iter().find(|token| well.contains(token));
        let turn = first.is_none_or(|first| self.config.token < *first);
        // of two the other one has to be in office, and waits for us
        let leads = self
            .cluster
            .leader()
            .is_some_and(|leader| well.contains(&leader));
        let enough =
            well.len() as u64 >= self.view.majority() || self.view.seated_count == 2 && leads;
        if turn && enough && self.can_pay_a_boot() {
            let why = "the cluster closed this node's trading session because the node was unreachable for too long";
            self.say(Severity::Warn, &format!("restarting: {why}"));
            self.ended = Some(Ended::Anew(why.to_owned()));
        }
    }

    /// Upon time: while this is true we ask the others for nothing.
    pub(crate) fn rests(&mut self) -> bool {
        let now = self.clock.now_ms();
        let patience = Duration::from_millis(self.config.timing.fail_ms) * DISPUTED_FAILS;
        let voters = self.engine.view().voters;
        if now >= self.resting_until && self.gate.is_disputed(&voters, patience) {
            self.resting_until = now + REST_MS;
            let text = "the other nodes reject this leader's entries. Either its RPC endpoint shows a different \
                membership than theirs, or its clock is ahead. Check both. Another node may take over as leader";
            self.say(Severity::Warn, text);
        }
        now < self.resting_until
    }

    /// Whoever ends without gas for the next registration would lose its vote, too.
    fn can_pay_a_boot(&self) -> bool {
        let gas = self.board.read().gas;
        gas.is_some_and(|gas| {
            let price = gas.election_wei.saturating_mul(BOOT_ELECTIONS);
            let left = self.identity.wallet.left_today();
            gas.balance_wei >= price && left.is_none_or(|left| left >= price)
        })
    }
}
