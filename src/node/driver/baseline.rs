//! Exchanges the vector clock from which a member starts causal delivery, after it joins or has missed too much. The
//! leader sends its clock in reply to JOIN. Followers do too, so that no single member has to be trusted
//! ([`Hearsay`]).

use crate::driver::outbound::{Network, Outbound};
use std::collections::BTreeMap;
use synod_election::{Cluster, Identity};
use synod_ledger::{Heard, Hearsay};
use synod_wire::message::{Join, JoinResponse};
use synod_wire::{Clock, LogPosition, Message, Term, Token};

/// The term in a follower's answer, which carries only a clock.
pub(super) const NO_TERM: Term = Term(0);

pub(super) fn first_join(me: &Identity) -> Join {
    Join {
        nonce: me.nonce,
        http: me.http.clone(),
        held: me.held,
    }
}

pub(super) struct Baseline {
    me: Token,
    join: Join,
    pub hearsay: Hearsay,
    /// The nonces of unanswered JOINs.
    joiners: BTreeMap<Token, [u8; 16]>,
}

impl Baseline {
    pub(super) fn new(me: Token, join: Join) -> Self {
        Self {
            me,
            join,
            hearsay: Hearsay::default(),
            joiners: BTreeMap::new(),
        }
    }

    pub(super) fn deadline(&self) -> Option<u64> {
        self.hearsay.deadline()
    }

    pub(super) fn receive(
        &mut self,
        now: u64,
        from: Token,
        message: &Message,
        leader: Option<Token>,
    ) {
        match message {
            Message::Join(join) => drop(self.joiners.insert(from, join.nonce)),
            Message::JoinResponse(answer) if answer.nonce == self.join.nonce => {
                // While this node leads, any member's answer counts as the leader's.
                match leader == Some(from) || leader == Some(self.me) {
                    true => self
                        .hearsay
                        .receive_from_leader(now, from, answer.clock.clone()),
                    false => self.hearsay.hear(from, answer.clock.clone()),
                }
            }
            _ => {}
        }
    }

    /// Asks all members for their clocks again.
    pub(super) async fn restart(&mut self, now: u64, outbound: &mut Outbound<impl Network>) {
        if !self.hearsay.is_open() {
            self.hearsay = Hearsay::default();
            outbound
                .send(now, None, &Message::Join(self.join.clone()))
                .await;
        }
    }

    /// Returns a baseline once it is confirmed. Until then, it asks the members that have not answered.
    pub(super) async fn poll(
        &mut self,
        now: u64,
        outbound: &mut Outbound<impl Network>,
    ) -> Option<Clock> {
        match self.hearsay.look(now, outbound.peers().len()) {
            Heard::Nothing => {}
            Heard::Baseline(clock) => return Some(clock),
            Heard::TooFew(answered) => {
                let (mut silent, join) =
                    (outbound.peers().to_vec(), Message::Join(self.join.clone()));
                silent.retain(|token| !answered.contains(token));
                for token in silent {
                    outbound.send(now, Some(token), &join).await;
                }
            }
        }
        None
    }

    /// Joining members wait while this node has no baseline itself.
    pub(super) fn can_answer(&self) -> bool {
        !self.joiners.is_empty() && !self.hearsay.is_open()
    }

    /// The answers of a follower that has caught up. The leader's come from the election core.
    pub(super) fn answers(&mut self, cluster: &Cluster, clock: &Clock) -> Vec<(Token, Message)> {
        let follows = cluster.leader().is_some_and(|leader| leader != self.me);
        let answer = |(to, nonce)| {
            let answer = JoinResponse {
                nonce,
                term: NO_TERM,
                position: LogPosition::default(),
                members: Vec::new(),
                clock: clock.clone(),
            };
            (to, Message::JoinResponse(answer))
        };
        let joiners = std::mem::take(&mut self.joiners).into_iter();
        let answered = joiners.filter(|_| follows && cluster.mute().may_speak());
        answered.map(answer).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::{Fixture, ME, ONE, Sent, THREE, join, led_by};

    #[tokio::test]
    async fn a_followers_answer_confirms_the_leaders_clock() {
        let node = Fixture::new();
        let (cluster, mut outbound) = (node.cluster(&led_by(THREE)), node.outbound());
        let mut follower = Baseline::new(ONE, join());
        follower.receive(0, ME, &Message::Join(join()), Some(THREE));
        assert!(follower.can_answer());
        let answers = follower.answers(&cluster, &Clock::default());
        let [(ME, answer)] = &answers[..] else {
            panic!("{answers:?}");
        };

        let mut joiner = Baseline::new(ME, join());
        joiner.receive(0, THREE, answer, Some(THREE));
        assert_eq!(joiner.poll(0, &mut outbound).await, None);
        assert_eq!(
            outbound.network.take(),
            [Sent::Unicast(ONE), Sent::Link(ONE)]
        );
        assert_eq!(joiner.deadline(), Some(300));
        joiner.receive(10, ONE, answer, Some(THREE));
        assert_eq!(joiner.poll(10, &mut outbound).await, Some(Clock::default()));
        assert_eq!(joiner.deadline(), None);
    }
}
