//! What this node has observed: the time, the contract, its own Raft log and its peers. The view decides nothing.

use crate::confirmations::Confirmations;
use crate::events::{Identity, RaftStatus};
use crate::failure_detection::{Link, Peers};
use crate::settings::Settings;
use std::collections::BTreeSet;
use synod_wire::message::{Heartbeat, Role};
use synod_wire::{Ballot, ChainView, Incarnation, LogPosition, Member, Term, Token};

/// Caps the block interval. Ballots expire within a minute, so a longer wait for a block would be useless.
const BLOCK_MAX_MS: u64 = 30_000;
/// Ballots last for at least this many blocks, because a proposer may miss its slot.
pub(crate) const BALLOT_BLOCKS: u64 = 3;

/// A leader that was chosen without the chain. Later rounds compare higher.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub(crate) struct Round {
    pub term: Term,
    pub number: u64,
    pub leader: Token,
    pub incarnation: Incarnation,
}

pub(crate) struct View {
    pub settings: Settings,
    pub me: Identity,
    /// If damage alone has made this node's disk a lost one, the last entry that it knew to be committed.
    pub stale_by_damage: Option<LogPosition>,
    pub now: u64,
    pub last_tick: u64,
    pub raft: RaftStatus,
    /// The log's last term, the incarnation in which its leader began it, and the block of its election.
    pub started_by: Option<(Term, Incarnation, u64)>,
    pub peers: Peers,
    pub distrusted: BTreeSet<Token>,
    /// The contract, without the elections that this node defers.
    pub chain: Option<ChainView>,
    /// The contract as it is, while this node defers an election.
    pub deferred: Option<ChainView>,
    /// The term whose election's transaction this node has looked up.
    pub known_election: Option<Term>,
    pub confirmations: Confirmations,
    pub chain_silent: bool,
    pub chain_outdated: bool,
    /// While this node follows a round, that stands in for the contract's term and leader.
    pub round: Option<Round>,
    /// The end of the log when this node won Raft's vote in its own round.
    pub round_starts_after: Option<u64>,
    /// The next leader is to be chosen without the chain.
    pub prefers_rounds: bool,
    /// This node has led in a window that is not known to be closed.
    pub is_restricted: bool,
    /// An election on chain could admit a restarted voter that this leader does not count.
    pub could_gain_voter: bool,
    pub log_changed_at: u64,
    /// When this node first saw the contract's term, or entered its round.
    pub term_since: u64,
    block_ms: Option<u64>,
}

pub(crate) fn majority(set: &BTreeSet<Token>, counts: impl Fn(Token) -> bool) -> bool {
    2 * set.iter().filter(|token| counts(**token)).count() > set.len()
}

/// The last term that has had a winner. The contract counts a vacancy as one further term.
pub(crate) fn elected_term(chain: &ChainView) -> Term {
    Term(chain.term.0.saturating_sub(chain.leader.is_none().into()))
}

impl View {
    pub(crate) fn new(settings: Settings, me: Identity, now: u64) -> Self {
        Self {
            peers: Peers::new(&settings),
            distrusted: BTreeSet::new(),
            settings,
            me,
            stale_by_damage: None,
            now,
            last_tick: now,
            raft: RaftStatus::default(),
            started_by: None,
            chain: None,
            deferred: None,
            known_election: None,
            confirmations: Confirmations::default(),
            chain_silent: false,
            chain_outdated: false,
            round: None,
            round_starts_after: None,
            prefers_rounds: false,
            is_restricted: false,
            could_gain_voter: false,
            log_changed_at: 0,
            term_since: now,
            block_ms: None,
        }
    }

    pub(crate) fn on_chain(&mut self, chain: ChainView) {
        // A reorganisation resets the previous block number to 0.
        let is_earlier = |old: &&ChainView| (1..chain.block.number).contains(&old.block.number);
        if let Some(old) = self.chain.as_ref().filter(is_earlier) {
            let blocks = chain.block.number - old.block.number;
            let apart = chain.block.time.saturating_sub(old.block.time) * 1_000 / blocks;
            // The minimum counts, because a chain that mines on demand idles for hours and then mines at once.
            self.block_ms = Some(self.block_ms.map_or(apart, |least| least.min(apart)));
        }
        self.peers.on_chain(self.now, self.me.token, &chain);
        self.confirmations
            .on_chain(self.now, self.chain.as_ref(), &chain);
        self.chain = Some(chain);
    }

    /// How long a transaction waits for its block.
    pub(crate) fn block_ms(&self) -> u64 {
        self.block_ms.unwrap_or_default().min(BLOCK_MAX_MS)
    }

    pub(crate) fn block_time(&self) -> Option<u64> {
        self.chain.as_ref().map(|chain| chain.block.time)
    }

    pub(crate) fn was_starved(&self) -> bool {
        self.peers.detector.was_starved(self.now)
    }

    /// The term of the last applied `TermStart`.
    pub(crate) fn started_term(&self) -> Option<Term> {
        self.raft.log_term.map(|(term, _)| term)
    }

    pub(crate) fn has_started(&self, term: Term) -> bool {
        self.started_term() >= Some(term)
    }

    pub(crate) fn fail_ms(&self) -> u64 {
        self.settings.fail_ms + self.peers.detector.slack_ms()
    }

    /// The term in which this node acts. A vacancy in the contract does not end a round.
    pub(crate) fn highest_term(&self) -> Term {
        self.round.map_or_else(|| self.known_term(), |it| it.term)
    }

    /// The last term that has had a winner, except those that this node defers.
    pub(crate) fn elected_term(&self) -> Term {
        self.chain
            .as_ref()
            .map(elected_term)
            .max(self.started_term())
            .unwrap_or_default()
    }

    /// Whether the round's leader is neither replaced, removed nor barred. Its registration may have expired.
    pub(crate) fn admits(&self, round: &Round) -> bool {
        self.member(round.leader)
            .is_some_and(|it| it.incarnation == round.incarnation && it.seated)
            && !self.is_barred(round.leader)
    }

    /// A leader that the owners voted out is barred until another one is recorded, and a distrusted one while that lasts.
    pub(crate) fn is_barred(&self, token: Token) -> bool {
        self.chain
            .as_ref()
            .is_none_or(|it| it.voted_out == Some(token))
            || self.distrusted.contains(&token)
    }

    pub(crate) fn known_term(&self) -> Term {
        let contract = self.chain.as_ref().map(|chain| chain.term);
        contract.max(self.started_term()).unwrap_or_default()
    }

    pub(crate) fn next_term(&self) -> Option<Term> {
        let chain = self.deferred.as_ref().or(self.chain.as_ref())?;
        chain.term.0.checked_add(1).map(Term)
    }

    /// The highest term that this node knows of, even if it defers that one.
    pub(crate) fn seen_term(&self) -> Term {
        let deferred = self.deferred.as_ref().map(|it| it.term);
        self.known_term().max(deferred.unwrap_or_default())
    }

    /// Whether a deferred election names the leader that this node follows.
    pub(crate) fn defers_recording(&self) -> bool {
        let winner = self.deferred.as_ref().and_then(|it| it.leader);
        winner.is_some() && winner == self.leader()
    }

    /// Whether this node follows a leader that the contract's last election did not choose.
    pub(crate) fn is_unrecorded(&self) -> bool {
        (self.round.is_some() || self.deferred.is_some()) && !self.defers_recording()
    }

    /// The contract's term, if it has a winner that neither the log nor a heartbeat shows as leader yet.
    pub(crate) fn unstarted_term(&self) -> Option<Term> {
        let (term, leader) = (self.chain.as_ref()?.term, self.contract_leader()?);
        (self.round.is_none() && !self.has_started(term) && !self.claims_quorum(leader))
            .then_some(term)
    }

    /// The winner of the round, or else of the contract's term.
    pub(crate) fn contract_leader(&self) -> Option<Token> {
        match &self.round {
            Some(round) => self.admits(round).then_some(round.leader),
            None => self.chain.as_ref()?.leader,
        }
    }

    /// The leader of the highest term. If the contract and the log disagree, the term's first `TermStart` is final.
    pub(crate) fn leader(&self) -> Option<Token> {
        let contract = self.chain.as_ref().map_or(Term(0), |chain| chain.term);
        match self.raft.log_term {
            Some((term, leader)) if term >= contract && self.round.is_none() => Some(leader),
            _ => self.contract_leader(),
        }
    }

    /// After a reorganisation, the contract can give a term to a later session of the node that began it. That session
    /// needs a term of its own, because only a new `TermStart` records a cold start.
    fn was_begun_by_another_session(&self, chain: &ChainView) -> bool {
        self.started_by.is_some_and(|(term, incarnation, block)| {
            // If the registration was removed too, the later session has the same incarnation.
            let winner = chain.leader.and_then(|it| chain.member(it));
            // On Arbitrum, the contract stores the parent chain's block numbers, which may be above this chain's.
            let since = block.saturating_add(1)..=chain.block.number;
            let registered_later = winner.is_some_and(|it| since.contains(&it.registered_block));
            term == chain.term && (incarnation != chain.leader_incarnation || registered_later)
        })
    }

    /// The contract's term, if it elected this incarnation and the log does not contradict it.
    pub(crate) fn won(&self) -> Option<Term> {
        if let Some(round) = self.round {
            return self.is_elected(self.me.token).then_some(round.term);
        }
        let (chain, me) = (self.chain.as_ref()?, self.me.token);
        let is_mine = chain.leader == Some(me)
            && chain.leader_incarnation == self.me.incarnation
            && !self.was_begun_by_another_session(chain);
        let agrees = |(term, leader)| term < chain.term || term == chain.term && leader == me;
        (is_mine && self.raft.log_term.is_none_or(agrees)).then_some(chain.term)
    }

    /// Whether this node has applied its own `TermStart` for the term that it won.
    pub(crate) fn has_started_own_term(&self) -> bool {
        let is_started = |term| self.raft.log_term == Some((term, self.me.token));
        let is_own = self
            .raft
            .begun
            .zip(self.round_starts_after)
            .is_some_and(|((index, _), after)| index > after);
        self.won().is_some_and(is_started) && (self.round.is_none() || is_own)
    }

    /// Whether the contract elected this member's current incarnation, and the log does not contradict it.
    pub(crate) fn is_elected(&self, token: Token) -> bool {
        if self.round.is_some() {
            return self.leader() == Some(token);
        }
        self.chain.as_ref().is_some_and(|chain| {
            chain.member(token).map(|m| m.incarnation) == Some(chain.leader_incarnation)
                && chain.leader == Some(token)
                && self.leader() == Some(token)
                && chain.term == self.highest_term()
                && !self.was_begun_by_another_session(chain)
        })
    }

    /// The role in a peer's last heartbeat, if that is from the highest term.
    pub(crate) fn role_of(&self, token: Token) -> Option<Role> {
        let beat = self.peers.heartbeat(token)?;
        (beat.term == self.highest_term()).then_some(beat.role)
    }

    /// A node reports itself as leader only while a majority follows it or its links are stalled.
    pub(crate) fn claims_quorum(&self, leader: Token) -> bool {
        self.role_of(leader) == Some(Role::Leader) && self.peers.is_alive(leader)
    }

    /// A peer that reports a quorum, even in a term or round that this node does not follow.
    pub(crate) fn working_leader(&self) -> Option<Token> {
        let mut peers = self.peers.heartbeats.iter();
        let leads = |token| self.peers.is_alive(token) && !self.is_barred(token);
        let (token, _) = peers.find(|(token, beat)| beat.role == Role::Leader && leads(**token))?;
        Some(*token)
    }

    pub(crate) fn member(&self, token: Token) -> Option<&Member> {
        self.chain.as_ref()?.member(token)
    }

    pub(crate) fn is_member(&self, token: Token) -> bool {
        self.member(token).is_some()
    }

    pub(crate) fn seated(&self) -> impl Iterator<Item = &Member> {
        let members = self.chain.iter().flat_map(|chain| &chain.members);
        members.filter(|m| m.active && m.seated)
    }

    /// The contract's voters. They differ from Raft's while the membership changes.
    pub(crate) fn seats(&self) -> BTreeSet<Token> {
        self.seated().map(|m| m.token).collect()
    }

    pub(crate) fn raft_voters(&self) -> BTreeSet<Token> {
        self.raft.voters.iter().flatten().copied().collect()
    }

    pub(crate) fn all_voters(&self) -> BTreeSet<Token> {
        &self.raft_voters() | &self.seats()
    }

    /// A joint configuration needs a majority of each voter set.
    pub(crate) fn raft_majority(&self, counts: impl Fn(Token) -> bool) -> bool {
        self.raft.voters.iter().all(|set| majority(set, &counts))
    }

    pub(crate) fn is_contract_quorum(&self, ballots: usize) -> bool {
        ballots as u64 >= self.chain.as_ref().map_or(u64::MAX, ChainView::quorum)
    }

    /// Whether the contract counts this member's ballot: it is seated and has not expired.
    pub(crate) fn may_elect(&self, token: Token) -> bool {
        let (mut seated, time) = (self.seated(), self.block_time().unwrap_or(u64::MAX));
        seated.any(|m| m.token == token && m.expires_at > time)
    }

    /// Whether the contract accepts it as a candidate. A leader that the owners voted out is barred for one term.
    pub(crate) fn may_lead(&self, token: Token) -> bool {
        self.may_elect(token) && !self.is_barred(token)
    }

    /// Whether the ballot names its sender's current incarnation, and the contract would accept that candidate.
    pub(crate) fn is_valid_candidate(&self, from: Token, ballot: &Ballot) -> bool {
        let incarnation = self.member(from).map(|m| m.incarnation);
        ballot.candidate == from && incarnation == Some(ballot.incarnation) && self.may_lead(from)
    }

    pub(crate) fn is_seated(&self) -> bool {
        self.seated().any(|m| m.token == self.me.token)
    }

    /// Whether the contract counts the ballot of this incarnation.
    pub(crate) fn is_elector(&self) -> bool {
        let is_me = |m: &Member| m.token == self.me.token && m.incarnation == self.me.incarnation;
        self.may_elect(self.me.token) && self.seated().any(is_me)
    }

    pub(crate) fn is_present(&self, token: Token) -> bool {
        token == self.me.token || !self.peers.has_failed(token)
    }

    pub(crate) fn is_reachable(&self, token: Token) -> bool {
        match self.peers.links.get(&token) {
            Some(Link::Down) => false,
            Some(Link::Up) => self.is_present(token) || !self.is_member(token),
            None => self.is_present(token),
        }
    }

    /// The other seated members that are present, with their last heartbeats.
    pub(crate) fn seated_peers(&self) -> impl Iterator<Item = (Token, &Heartbeat)> {
        let seats = self.seats().into_iter();
        let present = seats.filter(|token| *token != self.me.token && self.is_present(*token));
        present.filter_map(|token| Some((token, self.peers.heartbeat(token)?)))
    }

    /// The end of a node's log, as far as it is known.
    pub(crate) fn position_of(&self, token: Token) -> LogPosition {
        match self.peers.heartbeat(token) {
            _ if token == self.me.token => self.raft.position,
            Some(beat) => beat.position,
            None => LogPosition::default(),
        }
    }

    pub(crate) fn is_longest(&self, log: LogPosition) -> bool {
        self.seated_peers().all(|(_, beat)| beat.position <= log)
    }

    /// This node's rank in the Bully algorithm. The id alone would pick nodes that Raft must refuse forever.
    pub(crate) fn rank(&self) -> (LogPosition, Token) {
        (self.raft.position, self.me.token)
    }
}
