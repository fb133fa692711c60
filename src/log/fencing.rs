//! ONE gate before the engine for all its requests: vote, pre-vote, append, snapshot, transfer.
//! `judge` is pure; `Gate` holds what the node knows and counts what it refused. It never lets through what the
//! engine alone would have obeyed: a vote of somebody whom no term names, an append of a deposed leader.

mod commits;
mod dispute;
mod ended;
mod promise;
mod rosters;
#[cfg(test)]
mod tests;
mod voters;

pub(crate) use dispute::is_about_entries;
pub use promise::Promise;
pub use rosters::Rosters;
pub use voters::{Before, VOTER_SETS_MAX, VoterSets};

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use synod_wire::{Hash, Incarnation, Term, Token};
use tokio::sync::Notify;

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

/// What this node knows of the office.
#[derive(Clone, Debug, Default)]
pub struct Standing {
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
    /// The engine's lease; set when it opens.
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

impl Standing {
    /// Does our own view bear it out?
    pub fn confirms(&self, named: &RosterAt) -> bool {
        // one from a block that is still to come would keep every later roster out
        named.block <= self.block && self.rosters.confirm(named, self.confirmations)
    }
}

/// What is asked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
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

/// What a request says about itself, and what its content means for the gate.
#[derive(Clone, Debug)]
pub struct Head {
    /// What is asked.
    pub kind: Kind,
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
    /// Changes of the engine's voter set in it that are neither committed nor held here.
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

/// Why a request does not reach the engine.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// Not the bytes of a request, or one that no honest engine sends.
    #[error("malformed request, or another protocol version: {0}")]
    Malformed(String),
    /// The link belongs to an older (or unknown) registration.
    #[error("token {} sent incarnation {}, but the current one is {known:?}; the older session is fenced", .peer.token, .peer.incarnation)]
    StaleIncarnation {
        /// Who.
        peer: Peer,
        /// What we know.
        known: Option<Incarnation>,
    },
    /// Another log.
    #[error(
        "token {from} has a log from another bootstrap of the cluster: expected log {own}, found {found}"
    )]
    ForeignLog {
        /// Ours.
        own: Hash,
        /// Theirs.
        found: Hash,
        /// Who.
        from: Token,
    },
    /// We know a later term.
    #[error(
        "deposed: the request is for term {found}, but term {term} has begun (seen up to block {block})"
    )]
    Deposed {
        /// The term we know.
        term: Term,
        /// The newest block we saw.
        block: u64,
        /// The term they named.
        found: Term,
    },
    /// They know a later term; we look at once.
    #[error(
        "the request is for term {found}, but this node has seen only term {known}; it is reading the chain, so retry"
    )]
    Behind {
        /// The term we know.
        known: Term,
        /// The term they named.
        found: Term,
    },
    /// The term names somebody else, or nobody.
    #[error("the leader of term {term} is {leader:?}, not token {from}")]
    NotElected {
        /// The term.
        term: Term,
        /// Whom it names.
        leader: Option<Token>,
        /// Who asked.
        from: Token,
    },
    /// Our ballot for a later term still binds us.
    #[error(
        "this node signed a ballot for term {promised}, and rejects term {found} until that election is decided"
    )]
    Resting {
        /// The term we signed for.
        promised: Term,
        /// The term they named.
        found: Term,
    },
    /// We restarted and may not vote yet.
    #[error("this node is recovering after a restart; it accepts entries but cannot vote yet")]
    Muted,
    /// A roster that our own view of the chain has not shown.
    #[error("this node cannot confirm membership {} at block {}; it is reading the chain, so retry", .0.roster, .0.block)]
    Unconfirmed(RosterAt),
    /// A voter set of the engine that our own view of the chain does not bear out.
    #[error("the voter set in entry {index} {} token {token}, {}; this node is reading the chain, so retry",
        if *.named { "names" } else { "leaves out" },
        if *.named { "which is a member neither on the chain nor in the log" } else { "which is a voter on the chain" })]
    UnconfirmedVoters {
        /// Where it stands.
        index: u64,
        /// Whom it names or leaves out.
        token: Token,
        /// True: it names somebody unknown; false: it leaves out somebody who counts.
        named: bool,
    },
    /// Entries from the future.
    #[error(
        "an entry is {ahead_ms} ms ahead of this node's clock, and the limit is {CLOCK_AHEAD_MAX_MS} ms; check both clocks"
    )]
    ClockAhead {
        /// How far.
        ahead_ms: u64,
    },
    /// Never: only the contract moves the office.
    #[error("{0:?} is not supported: the contract decides which node leads")]
    Unsupported(Kind),
    /// Other content under an id that we hold: one of the two logs is not the log.
    #[error(
        "entry {index} from token {from} has the same id as this node's but different content: one disk was rolled back or forged"
    )]
    Diverged {
        /// Where.
        index: u64,
        /// Who sent it.
        from: Token,
    },
    /// A snapshot that too few members know.
    #[error(
        "the snapshot at entry {index} is confirmed by {same} of {others} other members, and needs more than half. Start the missing members, or remove one that is gone for good with synod contract deactivate. If most disks are lost, restart the leader and see synod recover"
    )]
    Unvouched {
        /// Its last entry.
        index: u64,
        /// Who said the same, the sender included.
        same: usize,
        /// Seated members but us.
        others: usize,
    },
    /// It would cut what is committed.
    #[error("token {from} tried to truncate entry {index}, but entry {committed} is committed")]
    BelowCommit {
        /// Where.
        index: u64,
        /// What is committed.
        committed: u64,
        /// Who asked.
        from: Token,
    },
    /// A client's wish that came to the wrong node, or at the wrong time; nothing was done.
    #[error("nothing was done: {0}")]
    NotDone(String),
    /// A client's wish whose end is unknown.
    #[error("{0}")]
    Unknown(String),
    /// We stopped.
    #[error("Raft has stopped on this node: {0}")]
    Stopped(String),
}

impl Refusal {
    /// A short name, for metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Malformed(_) => "malformed",
            Self::StaleIncarnation { .. } => "stale_incarnation",
            Self::ForeignLog { .. } => "foreign_log",
            Self::Deposed { .. } => "deposed",
            Self::Behind { .. } => "behind",
            Self::NotElected { .. } => "not_elected",
            Self::Resting { .. } => "resting",
            Self::Muted => "muted",
            Self::Unconfirmed(_) => "unconfirmed",
            Self::UnconfirmedVoters { .. } => "unconfirmed_voters",
            Self::ClockAhead { .. } => "clock_ahead",
            Self::Unsupported(_) => "unsupported",
            Self::Diverged { .. } => "diverged",
            Self::Unvouched { .. } => "unvouched",
            Self::BelowCommit { .. } => "below_commit",
            Self::NotDone(_) => "not_done",
            Self::Unknown(_) => "unknown",
            Self::Stopped(_) => "stopped",
        }
    }
}

/// The rule. The order matters: the first thing that is wrong is said.
pub fn judge(
    standing: &Standing,
    now: Now,
    from: Peer,
    head: &Head,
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
        return judge_entries(standing, now, head);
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
    if head.kind == Kind::Client {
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
        Kind::PreVote | Kind::Vote if standing.mute == Mute::Muted => Err(Refusal::Muted),
        Kind::PreVote | Kind::Vote => Ok(()),
        Kind::Append => judge_entries(standing, now, head),
        Kind::Snapshot => Ok(()),
        Kind::Transfer => Err(Refusal::Unsupported(head.kind)),
        Kind::Client => unreachable!("let through above"),
    }
}

fn judge_entries(standing: &Standing, now: Now, head: &Head) -> Result<(), Refusal> {
    if let Some(&named) = head.rosters.iter().find(|named| !standing.confirms(named)) {
        return Err(Refusal::Unconfirmed(named));
    }
    for change in &head.voter_sets {
        change.judge(standing)?;
    }
    let ahead_ms = head.newest_time_ms.unwrap_or(0).saturating_sub(now.wall_ms);
    if ahead_ms > CLOCK_AHEAD_MAX_MS {
        return Err(Refusal::ClockAhead { ahead_ms });
    }
    Ok(())
}

/// Holds the standing, counts refusals.
pub struct Gate {
    token: Token,
    epoch: Instant,
    standing: Mutex<Standing>,
    refusals: Mutex<BTreeMap<&'static str, u64>>,
    behind: Arc<Notify>,
    /// A block that somebody's roster is from, which our own view has passed by: the contract may have changed twice
    /// between two looks of ours.
    passed_by: Mutex<Option<u64>>,
    /// Who refuses what we write, because it does not see the members that we see, or because of our clock: since when, and last.
    disputed: Mutex<BTreeMap<Token, (Instant, Instant)>>,
}

impl Gate {
    /// For this token; the monotonic clock of promises starts now. Everything is refused until [`Gate::update`].
    pub fn new(token: Token) -> Self {
        Self::since(token, Instant::now())
    }

    /// As [`Gate::new`], with the node's own zero: a promise's `until_ms` counts from there.
    pub fn since(token: Token, epoch: Instant) -> Self {
        Self {
            token,
            epoch,
            standing: Mutex::new(Standing::default()),
            refusals: Mutex::new(BTreeMap::new()),
            behind: Arc::new(Notify::new()),
            passed_by: Mutex::new(None),
            disputed: Mutex::default(),
        }
    }

    /// Upon news from the chain, the log or the ballots, say so here.
    pub fn update(&self, change: impl FnOnce(&mut Standing)) {
        change(&mut lock(&self.standing));
    }

    /// Look at the standing.
    pub fn read<R>(&self, look: impl FnOnce(&Standing) -> R) -> R {
        look(&lock(&self.standing))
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
        head: &Head,
        own_log_id: Option<Hash>,
    ) -> Result<(), Refusal> {
        let mono_ms = u64::try_from(self.epoch.elapsed().as_millis()).unwrap_or(u64::MAX);
        let verdict = self.read(|s| judge(s, Now { mono_ms, wall_ms }, from, head, own_log_id));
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

/// A poisoned lock means that a reader panicked; the value itself is replaced whole, never half.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
