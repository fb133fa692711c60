//! Bully, the proposing half: upon "the leader is gone", ask those that rank higher; if none answers,
//! gather ballots and hand the certificate to the contract. Rank = (log position, id): a plain highest-id
//! rule picks nodes that the engine must refuse for ever. Every wait ends by itself.

use crate::ballots::DEADLINE_MAX_S;
use crate::gather::Gathering;
use crate::{Cluster, Effect, Health, Notice};
use std::collections::BTreeSet;
use synod_wire::ballot::Ballot;
use synod_wire::message::{BallotRefusal, Cold, Voice};
use synod_wire::{ChainView, LogPosition, Message, Term, Token};

/// Where our own election stands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Nothing under way; not before `until`.
    Idle { until: u64 },
    /// ELECTION is out; whoever ranks higher says OK.
    AwaitOk { term: Term, until: u64 },
    /// This one lives and ranks higher: it has this long to lead.
    AwaitCoordinator { whom: Token, until: u64 },
    /// Ballots come in.
    Gathering(Gathering),
    /// The certificate is with the contract.
    Submitted { term: Term, until: u64 },
}

impl Step {
    pub(crate) fn is_candidate(&self) -> bool {
        matches!(self, Self::Gathering(_) | Self::Submitted { .. })
    }
}

/// Ballots last for at least so many blocks: a proposer may miss its slot.
pub(crate) const BALLOT_BLOCKS: u64 = 3;
/// Ballots are requested again this soon if the leader's port is closed and a signer has not noticed yet.
const NOTICED_SOON_MS: u64 = 40;

impl Cluster {
    /// What an election of ours needs next.
    pub(crate) fn elect(&mut self) {
        let named = self.is_named();
        if !named && !self.leader_gone() {
            self.gone_said = None;
            self.candidacy_said = None;
            self.free_step();
            return;
        }
        let eligible = self.is_voter() && self.may_lead(self.me.token) && !self.engine.stopped;
        if !eligible || self.stands().is_none() {
            return;
        }
        match &self.step {
            Step::Idle { until } if self.now >= *until && named => self.stand_as_named(),
            Step::Idle { until } if self.now >= *until => self.begin(),
            Step::AwaitOk { term, until } if self.now >= *until => {
                let term = *term;
                self.stand(term);
            }
            Step::AwaitCoordinator { whom, .. }
                if self.detector.health(*whom) == Health::Failed =>
            {
                self.step = Step::Idle { until: self.now };
            }
            Step::AwaitCoordinator { until, .. } | Step::Submitted { until, .. }
                if self.now >= *until =>
            {
                self.step = Step::Idle { until: self.now };
            }
            Step::Gathering(Gathering { until, .. }) if self.now >= *until => {
                self.step = Step::Idle {
                    until: self.now + self.settings.heartbeat_ms,
                };
            }
            Step::Gathering(Gathering { ask, .. }) if self.now >= *ask => self.ask_for_ballots(),
            Step::Idle { .. }
            | Step::AwaitOk { .. }
            | Step::AwaitCoordinator { .. }
            | Step::Gathering(_)
            | Step::Submitted { .. } => {}
        }
    }

    /// Whatever we were doing, something else may begin.
    pub(crate) fn free_step(&mut self) {
        self.step = Step::Idle { until: self.now };
    }

    /// The leader in office named us: nobody has to be asked who ranks higher.
    fn stand_as_named(&mut self) {
        if let Some(term) = self.next_term().filter(|_| !self.awaits_probes()) {
            self.stand(term);
        }
    }

    fn begin(&mut self) {
        let Some(term) = self.next_term() else { return };
        if self.chain.as_ref().is_some_and(ChainView::lacks_founders) {
            return;
        }
        // whoever registered a moment ago may rank higher: at the first election this decides who leads
        let patience_ms = self.newcomer_wait_ms();
        if self
            .voters()
            .into_iter()
            .any(|token| self.detector.is_newcomer(self.now, token, patience_ms))
        {
            return;
        }
        if self.gone_said != Some(term) {
            self.gone_said = Some(term);
            self.notice(Notice::LeaderGone(term));
            if self.failed_in_office() {
                let turn = 2 * self.settings.ok_wait_ms + self.settings.gather_ms;
                self.step = Step::Idle {
                    until: self.now + turn,
                };
                return;
            }
        }
        if self.chain_silent || self.now < self.rest_until || self.awaits_probes() {
            return;
        }
        let higher = self.higher();
        if higher.is_empty() {
            return self.stand(term);
        }
        for token in higher {
            self.send(
                Some(token),
                Message::Election {
                    term,
                    position: self.engine.position,
                },
            );
        }
        self.step = Step::AwaitOk {
            term,
            until: self.now + self.settings.ok_wait_ms,
        };
    }

    /// Before the first election nobody is served, so nothing is lost by waiting for a slow founder.
    fn newcomer_wait_ms(&self) -> u64 {
        match self.highest_term() {
            Term(0) => self.settings.founder_wait_ms,
            _ => self.settings.fail_ms,
        }
    }

    /// Live voters that outrank us and may lead.
    fn higher(&self) -> Vec<Token> {
        let mine = (self.engine.position, self.me.token);
        let cold = self.starts_cold();
        self.voters()
            .into_iter()
            .filter(|token| {
                *token != self.me.token && self.detector.health(*token) != Health::Failed
            })
            .filter(|token| self.may_lead(*token) && !self.has_yielded_to(*token))
            .filter(|token| {
                self.peers
                    .get(token)
                    .is_some_and(|beat| (cold || !beat.muted) && (beat.position, *token) > mine)
            })
            .collect()
    }

    fn stand(&mut self, term: Term) {
        let Some(view) = &self.chain else { return };
        if self.next_term() != Some(term) || self.chain_silent {
            self.step = Step::Idle { until: self.now };
            return;
        }
        if self.view_outdated {
            return;
        }
        let blocks_s = BALLOT_BLOCKS * self.block_ms().div_ceil(1_000);
        let ttl_s = self.settings.ballot_ttl_s.max(blocks_s);
        let deadline = view.block.time + ttl_s.min(DEADLINE_MAX_S);
        let ballot = Ballot {
            term,
            candidate: self.me.token,
            incarnation: self.me.incarnation,
            anchor: self.next_anchor(),
            deadline,
        };
        let own = self
            .me
            .domain
            .sign(&self.me.session, self.me.token, &ballot);
        let Some(cold) = self.stands() else { return };
        let voice = match cold {
            _ if self.mute.may_speak() => Voice::Full,
            Cold::ByOwner => Voice::Owner,
            Cold::Yes if self.owner_approves(self.engine.position) => Voice::Owner,
            Cold::Yes | Cold::No => Voice::Disk,
        };
        self.step = Step::Gathering(Gathering {
            ballot,
            signed: vec![own],
            votes: [(self.me.token, voice)].into(),
            cold,
            until: self.now + self.settings.gather_ms,
            ask: self.now,
        });
        self.say_candidacy(term);
        self.ask_for_ballots();
    }

    /// Without a majority we stand again and again: people hear of it once, and again when somebody came or went.
    fn say_candidacy(&mut self, term: Term) {
        let mut present = self.voters();
        present.retain(|token| self.detector.health(*token) != Health::Failed);
        let candidacy = Some((term, present));
        if self.candidacy_said != candidacy {
            self.candidacy_said = candidacy;
            self.notice(Notice::Candidate(term));
        }
    }

    /// Our transaction is mined (the contract's view follows), or it failed: again after a breath.
    pub(crate) fn submitted(&mut self, term: Term, mined: bool) {
        if let Step::Submitted { term: ours, .. } = self.step
            && ours == term
            && !mined
        {
            self.step = Step::Idle {
                until: self.now + self.settings.heartbeat_ms,
            };
            self.effects.push_back(Effect::LookAtChain);
        }
    }

    /// Upon ELECTION of a lower-ranked node: we live. Whoever sees the leader gone too elects by itself.
    pub(crate) fn heard_election(&mut self, from: Token, term: Term, position: LogPosition) {
        if self.in_office() {
            let block = self.chain.as_ref().map_or(0, |view| view.elected_block);
            let term = self.highest_term();
            return self.send(Some(from), Message::Coordinator { term, block });
        }
        let outranked = (self.engine.position, self.me.token) > (position, from);
        let eligible = self.is_voter()
            && self.may_lead(self.me.token)
            && !self.engine.stopped
            && self.stands().is_some()
            && !self.chain_silent
            && !self.failed_in_office();
        if outranked && eligible && self.next_term() == Some(term) {
            self.send(
                Some(from),
                Message::Ok {
                    term,
                    position: self.engine.position,
                },
            );
            self.act_due = self.now;
        }
    }

    pub(crate) fn heard_ok(&mut self, from: Token, term: Term, position: LogPosition) {
        let outranks = (position, from) > (self.engine.position, self.me.token);
        if outranks && self.next_term() == Some(term) {
            self.yield_to(term, from);
        }
        if matches!(self.step, Step::AwaitOk { term: asked, .. } if asked == term) && outranks {
            // its certificate waits for a block: whoever stands before that pays for a transaction that cannot win
            let wait = 2 * self.settings.ok_wait_ms + self.settings.gather_ms + self.block_ms();
            self.step = Step::AwaitCoordinator {
                whom: from,
                until: self.now + wait,
            };
        }
    }

    pub(crate) fn heard_ballot_refused(&mut self, _from: Token, term: Term, reason: BallotRefusal) {
        let asked = matches!(&self.step, Step::Gathering(it) if it.ballot.term == term);
        let leader = self.chain.as_ref().and_then(|view| view.leader);
        let leaders_port_is_closed = leader.is_some_and(|leader| self.detector.is_refused(leader));
        if let Step::Gathering(Gathering { ask, .. }) = &mut self.step
            && asked
            && reason == BallotRefusal::LeaderLives
            && leaders_port_is_closed
        {
            *ask = (*ask).min(self.now + NOTICED_SOON_MS);
        }
        if asked && matches!(reason, BallotRefusal::Term | BallotRefusal::Deadline) {
            self.effects.push_back(Effect::LookAtChain);
        }
    }

    /// The contract names us, and yet we do not lead: our engine hangs or cannot win. Rank alone
    /// would elect us again and again, so it is the others' turn first.
    fn failed_in_office(&self) -> bool {
        let view = self.chain.as_ref();
        view.is_some_and(|v| v.leader == Some(self.me.token)) && !self.leads()
    }

    /// Whoever says OK gets its turn once a term: a live node that cannot be elected (no gas, no chain) must not
    /// keep the others waiting for ever.
    fn yield_to(&mut self, term: Term, token: Token) {
        if self.yielded.0 != term {
            self.yielded = (term, BTreeSet::new());
        }
        self.yielded.1.insert(token);
    }

    fn has_yielded_to(&self, token: Token) -> bool {
        self.next_term() == Some(self.yielded.0) && self.yielded.1.contains(&token)
    }

    /// Seated and not expired by the newest block: the contract counts its ballot.
    pub(crate) fn may_elect(&self, token: Token) -> bool {
        let time = self.chain.as_ref().map_or(u64::MAX, |view| view.block.time);
        self.seated()
            .any(|m| m.token == token && m.expires_at > time)
    }

    /// Whether the contract accepts it as a candidate. A leader that the owners voted out is barred for one term.
    pub(crate) fn may_lead(&self, token: Token) -> bool {
        let view = self.chain.as_ref();
        self.may_elect(token) && view.is_some_and(|view| view.voted_out != Some(token))
    }

    pub(crate) fn next_term(&self) -> Option<Term> {
        self.chain.as_ref()?.term.0.checked_add(1).map(Term)
    }

    pub(crate) fn is_voter(&self) -> bool {
        if !self.may_elect(self.me.token) {
            return false;
        }
        let me = self.me.token;
        let incarnation = self.me.incarnation;
        self.seated()
            .any(|m| m.token == me && m.incarnation == incarnation)
    }
}
