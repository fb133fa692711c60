//! Fencing: every request from a peer is checked here before Raft sees it. Raft alone would obey a vote request from a
//! node that the contract has not elected, or an append from a deposed leader.
//!
//! [`check_request`] is the rule, and is pure. [`Fence`] holds its inputs and counts refusals.

mod commits;
mod dispute;
mod ended;
mod inspect;
mod promise;
mod refusal;
mod rosters;
#[cfg(test)]
mod tests;
mod validate;
mod voters;

pub(crate) use dispute::is_about_entries;
pub use promise::Promise;
pub use refusal::Refusal;
pub use rosters::Rosters;
pub(crate) use validate::{VOTERS_MAX, check_voters};
pub use voters::{Before, VoterSets};

use crate::util::{lock, millis};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use synod_wire::{Hash, Incarnation, SessionPublic, Term, Token};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// A follower passes on nothing further ahead of its own clock.
pub const CLOCK_AHEAD_MAX_MS: u64 = 60_000;

/// Who is at the other end of the link, as the link verified it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its token.
    pub token: Token,
    /// The registration that its session key belongs to.
    pub incarnation: Incarnation,
}

/// May this node vote?
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mute {
    /// Yes.
    Unmuted,
    /// No: it restarted and has not caught up. It takes appends.
    #[default]
    Muted,
    /// Muted, but so are too many: it votes by its disk, and the TermStart will say so.
    ColdStart,
}

/// What this node knows about the leader, the members and its own right to vote.
#[derive(Clone, Debug, Default)]
pub struct FenceState {
    /// Highest term known, from contract or log.
    pub term: Term,
    /// Whom it names.
    pub leader: Option<Token>,
    /// Newest block seen.
    pub block: u64,
    /// Current incarnations of the members.
    pub incarnations: BTreeMap<Token, Incarnation>,
    /// Whom the contract has ended while the log still counts its vote; empty unless we are to lead and may need what they have.
    pub ended: BTreeMap<Token, Incarnation>,
    /// Members that our own view of the chain shows active and seated: no voter set may leave them out. Empty = nothing
    /// is demanded.
    pub seated: BTreeSet<Token>,
    /// Raft's lease; set when it opens.
    pub lease_ms: u64,
    /// May we vote?
    pub mute: Mute,
    /// Our owner has accepted that most disks are lost (`synod recover`), and we have not caught up since.
    pub accepts_loss: bool,
    /// We lead, or are about to, and write nothing for clients now.
    pub pen_down: bool,
    /// Our newest ballot.
    pub promise: Option<Promise>,
    /// How far the log is committed, by the word of each other member that is heard and may vote.
    pub committed: BTreeMap<Token, u64>,
    /// What our own view of the chain has shown.
    pub rosters: Rosters,
    /// Blocks that have to follow before a token that came or went counts.
    pub confirmations: u64,
}

impl FenceState {
    /// Does our own view bear it out?
    pub fn confirms(&self, named: &RosterAt) -> bool {
        // one from a block that is still to come would keep every later roster out
        named.block <= self.block && self.rosters.confirm(named, self.confirmations)
    }
}

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// Would you vote for me?
    PreVote,
    /// Vote for me.
    Vote,
    /// Entries, or a heartbeat.
    Append,
    /// A whole state.
    Snapshot,
    /// Take the lead.
    Transfer,
    /// Of a member, for a client of its own: only the leader answers.
    Client,
}

impl RequestKind {
    /// Whether the receiver may have to write to its disk before it responds.
    pub(crate) fn needs_disk(self) -> bool {
        match self {
            Self::PreVote | Self::Vote | Self::Append | Self::Snapshot => true,
            Self::Transfer | Self::Client => false,
        }
    }
}

/// What a request says about itself, and what its content means for the fence.
#[derive(Clone, Debug)]
pub struct RequestHead {
    /// What is asked.
    pub kind: RequestKind,
    /// In whose term.
    pub term: Term,
    /// Newest block the sender had seen.
    pub block: u64,
    /// An append that is more than a heartbeat.
    pub brings_entries: bool,
    /// Which log, once known.
    pub log_id: Option<Hash>,
    /// Highest time of the entries in it. If that is ahead of our clock: of those that say more than the log did before, if any.
    pub newest_time_ms: Option<u64>,
    /// Rosters of `Members` entries in it that are not committed yet.
    pub rosters: Vec<RosterAt>,
    /// Changes of Raft's voter set in it that are neither committed nor held here.
    pub voter_sets: Vec<VoterSets>,
}

/// What a `Members` entry says of the contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RosterAt {
    /// Hash of the roster.
    pub roster: Hash,
    /// Number of the block at which the contract had it.
    pub block: u64,
    /// Hash of its tokens, if they are others than those of the one before it; none = only other sessions or seats.
    pub others: Option<Hash>,
}

/// Both clocks.
#[derive(Clone, Copy, Debug)]
pub struct Now {
    /// The node's monotonic clock.
    pub mono_ms: u64,
    /// Unix milliseconds.
    pub wall_ms: u64,
}

/// Decides whether a request may reach Raft. It reports the first check that fails.
pub fn check_request(
    standing: &FenceState,
    now: Now,
    from: Peer,
    head: &RequestHead,
    own_log_id: Option<Hash>,
) -> Result<(), Refusal> {
    let known = standing.incarnations.get(&from.token).copied();
    let inherits = standing.inherits(now, from, head);
    if known != Some(from.incarnation) && !inherits {
        return Err(Refusal::StaleIncarnation { peer: from, known });
    }
    if let (Some(own), Some(found)) = (own_log_id, head.log_id)
        && own != found
    {
        return Err(Refusal::ForeignLog {
            own,
            found,
            from: from.token,
        });
    }
    if inherits {
        standing.keeps_promise(now, head)?;
        return check_entries(standing, now, head);
    }
    if head.term < standing.term {
        return Err(Refusal::Deposed {
            term: standing.term,
            block: standing.block,
            found: head.term,
        });
    }
    if head.term > standing.term {
        return Err(Refusal::Behind {
            known: standing.term,
            found: head.term,
        });
    }
    if head.kind == RequestKind::Client {
        return Ok(());
    }
    if standing.leader != Some(from.token) {
        return Err(Refusal::NotElected {
            term: standing.term,
            leader: standing.leader,
            from: from.token,
        });
    }
    standing.keeps_promise(now, head)?;
    match head.kind {
        RequestKind::PreVote | RequestKind::Vote if standing.mute == Mute::Muted => {
            Err(Refusal::Muted)
        }
        RequestKind::PreVote | RequestKind::Vote => Ok(()),
        RequestKind::Append => check_entries(standing, now, head),
        RequestKind::Snapshot => Ok(()),
        RequestKind::Transfer => Err(Refusal::Unsupported(head.kind)),
        RequestKind::Client => unreachable!("let through above"),
    }
}

fn check_entries(standing: &FenceState, now: Now, head: &RequestHead) -> Result<(), Refusal> {
    if let Some(&named) = head.rosters.iter().find(|named| !standing.confirms(named)) {
        return Err(Refusal::Unconfirmed(named));
    }
    for change in &head.voter_sets {
        change.check_request(standing)?;
    }
    let ahead_ms = head.newest_time_ms.unwrap_or(0).saturating_sub(now.wall_ms);
    if ahead_ms > CLOCK_AHEAD_MAX_MS {
        return Err(Refusal::ClockAhead { ahead_ms });
    }
    Ok(())
}

/// Holds the [`FenceState`] and counts refusals.
pub struct Fence {
    token: Token,
    epoch: Instant,
    standing: Mutex<FenceState>,
    refusals: Mutex<BTreeMap<&'static str, u64>>,
    behind: Arc<Notify>,
    /// A block that somebody's roster is from, which our own view has passed by: the contract may have changed twice
    /// between two looks of ours.
    passed_by: Mutex<Option<u64>>,
    /// Who refuses what we write, because it does not see the members that we see, or because of our clock: since when, and last.
    disputed: Mutex<BTreeMap<Token, (Instant, Instant)>>,
    pub(crate) voter_keys: watch::Sender<BTreeMap<Token, SessionPublic>>,
    paused: Mutex<Option<&'static str>>,
    anchor_conflict: Mutex<bool>,
}

impl Fence {
    /// For this token; the monotonic clock of promises starts now. Everything is refused until [`Fence::update`].
    pub fn new(token: Token) -> Self {
        Self::since(token, Instant::now().into_std())
    }

    /// As [`Fence::new`], with the node's own zero: a promise's `until_ms` counts from there.
    pub fn since(token: Token, epoch: std::time::Instant) -> Self {
        Self {
            token,
            epoch: epoch.into(),
            standing: Mutex::new(FenceState::default()),
            refusals: Mutex::new(BTreeMap::new()),
            behind: Arc::new(Notify::new()),
            passed_by: Mutex::new(None),
            disputed: Mutex::default(),
            voter_keys: watch::Sender::default(),
            paused: Mutex::default(),
            anchor_conflict: Mutex::default(),
        }
    }

    /// Upon news from the chain, the log or the ballots, say so here.
    pub fn update(&self, change: impl FnOnce(&mut FenceState)) {
        change(&mut lock(&self.standing));
    }

    /// Sets the session keys of the active, seated members in this node's own view of the chain. Only their signatures of
    /// a snapshot count.
    pub fn set_voter_keys(&self, keys: BTreeMap<Token, SessionPublic>) {
        self.voter_keys.send_if_modified(|known| {
            let differs = *known != keys;
            *known = keys;
            differs
        });
    }

    pub(crate) fn voter_keys(&self) -> BTreeMap<Token, SessionPublic> {
        self.voter_keys.borrow().clone()
    }

    /// Look at the standing.
    pub fn read<R>(&self, look: impl FnOnce(&FenceState) -> R) -> R {
        look(&lock(&self.standing))
    }

    /// While there is a reason, the leader refuses every submitted write. Entries that it proposes itself still pass.
    pub fn pause_writes(&self, reason: Option<&'static str>) {
        *lock(&self.paused) = reason;
    }

    /// The reason that [`Self::pause_writes`] has set.
    pub fn paused(&self) -> Option<&'static str> {
        *lock(&self.paused)
    }

    /// While its log contradicts the anchor, this node signs no checkpoint. Anyone could use the signatures to replace
    /// the anchor with the fork.
    pub fn set_anchor_conflict(&self, conflict: bool) {
        *lock(&self.anchor_conflict) = conflict;
    }

    pub(crate) fn has_anchor_conflict(&self) -> bool {
        *lock(&self.anchor_conflict)
    }

    /// How often was what refused?
    pub fn refusals(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.refusals).clone()
    }

    /// Told when somebody named what our view of the chain does not show yet: look at the chain now.
    pub fn behind(&self) -> Arc<Notify> {
        Arc::clone(&self.behind)
    }

    /// The block whose roster has to be read before what we refused last can pass; asked once.
    pub fn passed_by(&self) -> Option<u64> {
        lock(&self.passed_by).take()
    }

    /// Do we hold the office, and in which term?
    pub(crate) fn office(&self) -> Option<Term> {
        self.read(|s| (s.leader == Some(self.token)).then_some(s.term))
    }

    /// Somebody answered that a later term began.
    pub(crate) fn heard(&self, term: Term) {
        if self.read(|s| term > s.term) {
            self.behind.notify_one();
        }
    }

    pub(crate) fn check(
        &self,
        wall_ms: u64,
        from: Peer,
        head: &RequestHead,
        own_log_id: Option<Hash>,
    ) -> Result<(), Refusal> {
        let mono_ms = millis(self.epoch.elapsed());
        let verdict =
            self.read(|s| check_request(s, Now { mono_ms, wall_ms }, from, head, own_log_id));
        // all mean that the chain may show more than we have read
        if let Err(
            Refusal::Behind { .. } | Refusal::Unconfirmed(_) | Refusal::UnconfirmedVoters { .. },
        ) = verdict
        {
            self.behind.notify_one();
        }
        if let Err(Refusal::Unconfirmed(named)) = verdict {
            *lock(&self.passed_by) = Some(named.block);
        }
        verdict
    }

    pub(crate) fn count(&self, refusal: &Refusal) {
        *lock(&self.refusals).entry(refusal.reason()).or_default() += 1;
    }
}
