//! How far trades had got when somebody joins, or was away for so long that nobody has all that it missed. The leader says so in its answer to JOIN; the
//! others do, too, in the name of no term and with their clocks alone, so that nobody need believe one member (`synod_ledger::Hearsay`).

use crate::driver::Driver;
use synod_counter::State;
use synod_ledger::{Event, Heard, Hearsay};
use synod_wire::message::{Join, JoinResponse};
use synod_wire::{Clock, LogPosition, Message, Term, Token};

/// What a member says that does not lead.
const NO_TERM: Term = Term(0);

impl Driver {
    /// Somebody joins, and is answered when this loop sends.
    pub(crate) fn hear_join(&mut self, from: Token, join: &Join) {
        self.joiners.insert(from, join.nonce);
    }

    /// An answer to a JOIN. True: of a member that does not lead, so nobody else has to hear it.
    pub(crate) fn hear_witness(&mut self, from: Token, answer: &JoinResponse) -> bool {
        // an old recording is no answer
        if answer.nonce == self.join.nonce {
            let (clock, leader) = (answer.clock.clone(), self.cluster.leader());
            // while we lead ourselves nobody has more to say than others
            match leader == Some(from) || leader == Some(self.config.token) {
                true => self.hear_baseline(from, clock),
                false => self.hearsay.hear(from, clock),
            }
        }
        answer.term == NO_TERM
    }

    /// We miss more than anybody hands on: members say how far they are, as when we joined.
    pub(crate) async fn ask_clocks(&mut self) {
        if !self.hearsay.is_open() {
            self.hearsay = Hearsay::default();
            self.send(None, Message::Join(self.join.clone())).await;
        }
    }

    /// The leader in office has answered.
    pub(crate) fn hear_baseline(&mut self, leader: Token, clock: Clock) {
        let now = self.clock.now_ms();
        self.hearsay.hear_leader(now, leader, clock);
    }

    /// To whoever joined: what we have delivered, unless we lead and have said it, or are muted. While we are new here ourselves they wait.
    pub(crate) async fn bear_witness(&mut self) {
        if self.joiners.is_empty() {
            return;
        }
        let is_listed = |state: &State| self.ledger.is_listed(&state.accounts);
        if self.hearsay.is_open() || !self.engine.with_state(is_listed) {
            return;
        }
        let joiners = std::mem::take(&mut self.joiners);
        let (me, leader) = (self.config.token, self.cluster.leader());
        let follows = leader.is_some_and(|leader| leader != me);
        if !follows || !self.cluster.mute().may_speak() {
            return;
        }
        for (to, nonce) in joiners {
            let answer = JoinResponse {
                nonce,
                term: NO_TERM,
                position: LogPosition::default(),
                members: Vec::new(),
                // put in when it leaves
                clock: Clock::default(),
            };
            self.send(Some(to), Message::JoinResponse(answer)).await;
        }
    }

    /// Takes over what members bear out, or asks those who have said nothing.
    pub(crate) async fn take_baseline(&mut self) {
        let (now, others) = (self.clock.now_ms(), self.others());
        match self.hearsay.look(now, others.len()) {
            Heard::Nothing => {}
            Heard::Baseline(clock) => self.tell_ledger(now, Event::Baseline(clock)),
            Heard::TooFew(spoken) => {
                for token in others.into_iter().filter(|token| !spoken.contains(token)) {
                    let join = Message::Join(self.join.clone());
                    self.send(Some(token), join).await;
                }
            }
        }
    }
}
