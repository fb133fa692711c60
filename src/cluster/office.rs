//! Who holds the office, when it counts as empty, and what its winner does next. The highest term
//! known counts, whether the contract or the log told it; of equal terms the log's first TermStart is right
//! for ever.

use crate::progress::STALLED_MAX_MS;
use crate::{Cluster, Effect, Health, Notice};
use synod_wire::message::Role;
use synod_wire::{Message, Term, Token};

impl Cluster {
    /// The highest term that the contract or the log shows.
    pub fn highest_term(&self) -> Term {
        let contract = self.chain.as_ref().map(|view| view.term);
        let log = self.engine.log_term.map(|(term, _)| term);
        contract.max(log).unwrap_or_default()
    }

    /// Whom the highest term known here names; none = vacant.
    pub fn leader(&self) -> Option<Token> {
        let contract = self.chain.as_ref().map_or(Term(0), |view| view.term);
        match self.engine.log_term {
            Some((term, leader)) if term >= contract => Some(leader),
            _ => self.chain.as_ref().and_then(|view| view.leader),
        }
    }

    /// The contract names us for a term that the log has not given to somebody else.
    pub fn won(&self) -> Option<Term> {
        let view = self.chain.as_ref()?;
        let mine =
            view.leader == Some(self.me.token) && view.leader_incarnation == self.me.incarnation;
        let log_agrees = match self.engine.log_term {
            Some((term, leader)) => {
                term < view.term || term == view.term && leader == self.me.token
            }
            None => true,
        };
        (mine && log_agrees).then_some(view.term)
    }

    /// This node has won a term while it is still Raft's leader from an earlier one, and another node may have won a
    /// Raft vote in between. A voter with a stale disk would have forgotten that vote. So the node must give up the Raft
    /// leadership on [`Effect::Seek`], and send no appends until then.
    pub fn has_outdated_raft_leadership(&self) -> bool {
        self.outdated_in.is_some() && self.outdated_in == self.won()
    }

    /// Call when this node has just won `term`.
    pub(crate) fn check_raft_leadership(&mut self, term: Term) {
        let continues = |(led, leader): (Term, Token)| {
            leader == self.me.token && term.0.saturating_sub(led.0) <= 1
        };
        let is_outdated = self.may_lead_raft && !self.engine.log_term.is_some_and(continues);
        self.outdated_in = is_outdated.then_some(term);
    }

    /// In office: named by the contract, TermStart committed, and the engine leads and is followed.
    pub fn in_office(&self) -> bool {
        self.won()
            .is_some_and(|term| self.engine.log_term == Some((term, self.me.token)))
            && self.leads()
    }

    /// The engine leads and is followed, by its links or by what the others' heartbeats say.
    pub(crate) fn leads(&self) -> bool {
        let follows = |token: &Token| {
            let beat = self.peers.get(token);
            let says =
                beat.is_some_and(|b| b.role == Role::Follower && b.term == self.highest_term());
            *token == self.me.token || says && self.detector.health(*token) == Health::Alive
        };
        let voters = self.voters();
        let may_stall = self.stalled_ms < STALLED_MAX_MS && !self.detector.was_starved(self.now);
        let followed = || 2 * voters.iter().filter(|t| follows(t)).count() > voters.len();
        let leads = self.engine.leading || self.engine.stalled && may_stall && followed();
        leads && !self.has_outdated_raft_leadership()
    }

    /// The leader is gone if it is FAILED; or vacant, or held by an older incarnation; or for the fail time no append of the
    /// leader in office reached us and it does not say that it leads. A process that beats but does not lead is gone, if later.
    pub fn leader_gone(&self) -> bool {
        let Some(view) = &self.chain else {
            return false;
        };
        if self.engine.log_term.is_some_and(|(term, leader)| {
            term > view.term || term == view.term && Some(leader) != view.leader
        }) {
            return true;
        }
        let Some(leader) = view.leader else {
            return true;
        };
        let current = view
            .member(leader)
            .is_some_and(|m| m.incarnation == view.leader_incarnation);
        if !current {
            return true;
        }
        if self.detector.has_left(leader) {
            return true;
        }
        let settled = self.now - self.term_since >= self.settings.grace_ms()
            && !self.detector.was_starved(self.now);
        if leader == self.me.token {
            return settled && !self.leads();
        }
        let silent = self
            .engine
            .append_age_ms
            .is_none_or(|age| age >= self.settings.fail_ms)
            && !self.claims_its_quorum(leader);
        self.detector.health(leader) == Health::Failed && (settled || self.ever_heard(leader))
            || settled && (silent || self.leader_has_stepped_down())
    }

    /// It beats, and says that a majority follows it, which it says only while that is so or its links are stalled. Then it is our link that is slow, or our own promise that
    /// keeps its appends out, and neither is a reason to elect: TCP stalls for a second when a fifth of all frames is lost.
    pub fn claims_its_quorum(&self, leader: Token) -> bool {
        let beat = self.peers.get(&leader);
        let claims = beat.is_some_and(|b| b.role == Role::Leader && b.term == self.highest_term());
        claims && self.detector.health(leader) == Health::Alive
    }

    fn ever_heard(&self, token: Token) -> bool {
        self.detector
            .iter(self.now)
            .any(|(t, _, age)| t == token && age != u64::MAX)
    }

    pub(crate) fn lead_or_elect(&mut self) {
        if let Some(term) = self.won() {
            // A muted winner stays outside: its engine would vote for itself by a disk that may be an older one. It
            // was elected with a ballot of its former session, or by others; after the grace they elect again.
            if self.mute.may_vote() && !self.engine.stopped {
                self.take_office(term);
            }
            if !self.leader_gone() && !self.is_named() {
                // a hand-over that has run out is over, and the next time that we fail it is the others' turn first
                self.free_step();
                self.gone_said = None;
                return;
            }
        }
        self.elect();
    }

    /// The winner's steps, each repeated until the facts show it done.
    fn take_office(&mut self, term: Term) {
        if self.in_office() {
            (self.untaken, self.rest_until) = (0, 0);
            return self.announce(term);
        }
        // our ballot for a later term binds us, too: whoever has it would lose in the engine against us
        if self
            .promise
            .is_some_and(|p| self.now < p.until_ms && p.term > term)
        {
            return;
        }
        if !self.anchor_allows_term(term) {
            return;
        }
        if !self.engine.born {
            self.birth(term);
        } else if !self.leads() {
            self.effects.push_back(Effect::Seek);
        } else {
            self.effects.push_back(Effect::StartTerm {
                term,
                voted_muted: self.voted_muted.clone(),
                recovered: self.recovered.clone(),
            });
        }
    }

    /// Only a node that was here before the first election gives birth to the log, and after a restart only if its disk knows that:
    /// whoever else comes with an empty disk cannot know that this is the whole truth. Where every disk is lost the owners know it.
    fn birth(&mut self, term: Term) {
        let never_was = !self.me.restarted || self.me.founder;
        if self.recovered.is_empty() && never_was
            || !self.recovered.is_empty() && self.is_log_gone()
        {
            let members = self.voters().into_iter().collect();
            self.effects.push_back(Effect::Birth(members));
        } else if self.no_log_said != Some(term) {
            self.no_log_said = Some(term);
            self.notice(Notice::NoLog(term));
        }
    }

    fn announce(&mut self, term: Term) {
        if self.announced == Some(term) {
            return;
        }
        self.announced = Some(term);
        self.notice(Notice::Leading(term));
        let block = self.chain.as_ref().map_or(0, |view| view.elected_block);
        for _ in 0..self.settings.join_copies {
            self.send(None, Message::Coordinator { term, block });
        }
    }
}
