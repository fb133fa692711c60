//! Fencing: every request from a peer is checked here before Raft sees it. Raft alone would obey a vote request from a
//! node that the contract has not elected, or an append from a deposed leader.
//!
//! [`check_request`] is the rule, and is pure. [`Fence`] holds its inputs and counts refusals.

mod commits;
mod dispute;
mod ended;
mod inspect;
mod member_lists;
mod promise;
mod refusal;
#[cfg(test)]
mod tests;
mod validate;
mod voters;

pub(crate) use dispute::is_about_entries;
pub(crate) use member_lists::Rosters;
pub use promise::Promise;
pub use refusal::Refusal;
pub(crate) use validate::{VOTERS_MAX, check_voters};
pub use voters::{Before, VoterSets};

use crate::util::{lock, millis};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use synod_wire::{Hash, Incarnation, SessionPublic, Term, Token};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

/// A follower rejects entries whose time is further ahead of its own clock than this.
pub(crate) const CLOCK_AHEAD_MAX_MS: u64 = 60_000;

/// The authenticated sender of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its token.
    pub token: Token,
    /// The registration that its session key belongs to.
    pub incarnation: Incarnation,
}

/// Whether this node may vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mute {
    /// The node may vote.
    Unmuted,
    /// The node has restarted and has not caught up. It accepts appends, but does not vote.
    #[default]
    Muted,
    /// Too many voters are recovering, so this one votes using the log on its disk. The `TermStart` records that.
    ColdStart,
}

/// What this node knows about the leader, the members and its own right to vote.
#[derive(Clone, Debug, Default)]
pub struct FenceState {
    /// The highest term known from the contract or the log.
    pub term: Term,
    /// The leader of that term.
    pub leader: Option<Token>,
    /// The newest block that this node has seen.
    pub block: u64,
    /// Current incarnations of the members.
    pub incarnations: BTreeMap<Token, Incarnation>,
    /// Removed members that are still Raft voters. Empty unless this node is elected and may need their entries.
    pub ended: BTreeMap<Token, Incarnation>,
    /// The active voters in this node's own view of the chain. No voter set may leave them out.
    pub seated: BTreeSet<Token>,
    /// Raft's lease, which is set when the log starts.
    pub lease_ms: u64,
    /// Whether this node may vote.
    pub mute: Mute,
    /// This node's owner has accepted the loss of most disks (`synod recover`), and the node has not caught up since.
    pub accepts_loss: bool,
    /// This node leads or is about to, and has paused client writes.
    pub pen_down: bool,
    /// The promise made by this node's newest ballot.
    pub promise: Option<Promise>,
    /// The commit index reported by each other member that is reachable and may vote.
    pub committed: BTreeMap<Token, u64>,
    /// The memberships that this node has seen on the chain.
    pub member_lists: Rosters,
    /// The number of blocks that must follow a join or a removal before it counts.
    pub confirmations: u64,
}

impl FenceState {
    /// Whether this node's own view of the chain confirms the membership.
    pub fn confirms(&self, named: &MemberListAt) -> bool {
        // A membership from a future block would make every later one look older.
        named.block <= self.block && self.member_lists.confirm(named, self.confirmations)
    }
}

/// The kind of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A Raft pre-vote.
    PreVote,
    /// A Raft vote.
    Vote,
    /// A request to store a Raft term, which a recovering node grants too.
    Witness,
    /// Entries, or a heartbeat.
    Append,
    /// Part of a snapshot.
    Snapshot,
    /// A Raft leadership transfer.
    Transfer,
    /// A request that does not need its sender to be the leader, such as a forwarded read or write.
    Client,
}

impl RequestKind {
    /// Whether the receiver may have to write to its disk before it responds.
    pub(crate) fn needs_disk(self) -> bool {
        match self {
            Self::PreVote | Self::Vote | Self::Witness | Self::Append | Self::Snapshot => true,
            Self::Transfer | Self::Client => false,
        }
    }
}

/// The parts of a request that the fence checks.
#[derive(Clone, Debug)]
pub struct RequestHead {
    /// The kind of request.
    pub kind: RequestKind,
    /// The contract's term in which the sender acts.
    pub term: Term,
    /// Newest block the sender had seen.
    pub block: u64,
    /// Whether this is an append with entries.
    pub brings_entries: bool,
    /// The sender's log id, once known.
    pub log_id: Option<Hash>,
    /// The latest time of the entries. If that is too far ahead of this node's clock, only new entries that advance the
    /// log time count.
    pub newest_time_ms: Option<u64>,
    /// The memberships of its `Members` entries that are neither committed nor stored here.
    pub member_lists: Vec<MemberListAt>,
    /// Its changes of Raft's voter set that are neither committed nor stored here.
    pub voter_sets: Vec<VoterSets>,
}

/// The contract's membership according to a `Members` entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberListAt {
    /// The hash of the membership.
    pub member_list: Hash,
    /// Number of the block at which the contract had it.
    pub block: u64,
    /// The hash of its tokens, if they differ from the previous ones. `None` if only sessions or seats changed.
    pub others: Option<Hash>,
}

/// The current monotonic and wall-clock time.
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
        RequestKind::PreVote | RequestKind::Vote | RequestKind::Witness => Ok(()),
        RequestKind::Append => check_entries(standing, now, head),
        RequestKind::Snapshot => Ok(()),
        RequestKind::Transfer => Err(Refusal::Unsupported(head.kind)),
        RequestKind::Client => unreachable!("let through above"),
    }
}

fn check_entries(standing: &FenceState, now: Now, head: &RequestHead) -> Result<(), Refusal> {
    if let Some(&named) = head
        .member_lists
        .iter()
        .find(|named| !standing.confirms(named))
    {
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
    /// The block of the last unconfirmed membership. The node may have missed it if the contract changed twice between
    /// two polls.
    passed_by: Mutex<Option<u64>>,
    /// The first and last time that each peer refused this leader's entries for their membership or their time.
    disputed: Mutex<BTreeMap<Token, (Instant, Instant)>>,
    pub(crate) voter_keys: watch::Sender<BTreeMap<Token, SessionPublic>>,
    paused: Mutex<Option<&'static str>>,
    anchor_conflict: Mutex<bool>,
    /// The last block at which the anchor was read, and the anchor. Without an anchor contract, every block counts.
    anchor: Mutex<(u64, Option<ChainAnchor>)>,
}

/// The checkpoint in the anchor contract.
#[derive(Clone, Copy, Debug)]
pub struct ChainAnchor {
    /// The number of entries.
    pub size: u64,
    /// Their Merkle root.
    pub root: Hash,
    /// The contract's term when it was mined. Only a later recovery gives it up.
    pub mined_in: Term,
}

impl Fence {
    /// Creates a fence and starts the monotonic clock for promises. It refuses everything until [`Fence::update`].
    pub fn new(token: Token) -> Self {
        Self::since(token, Instant::now().into_std())
    }

    /// As [`Fence::new`], but a promise's `until_ms` counts from `epoch`.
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
            anchor: Mutex::new((u64::MAX, None)),
        }
    }

    /// Changes the state. Call it when the chain, the log or the ballots have changed.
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

    /// Reads the state.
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

    /// Sets the anchor as of this block. Strict signing confirms only a log that contains it.
    pub fn set_anchor(&self, block: u64, anchor: Option<ChainAnchor>) {
        *lock(&self.anchor) = (block, anchor);
    }

    /// The anchor, if any. `None` until it has been read at this node's newest block.
    pub(crate) fn anchor(&self) -> Option<Option<ChainAnchor>> {
        let newest = self.read(|it| it.block);
        let (block, anchor) = *lock(&self.anchor);
        (block >= newest).then_some(anchor)
    }

    pub(crate) fn has_anchor_conflict(&self) -> bool {
        *lock(&self.anchor_conflict)
    }

    /// The number of refusals for each reason.
    pub fn refusals(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.refusals).clone()
    }

    /// Notified when a peer names something that this node has not seen on the chain. The node should then poll it.
    pub fn behind(&self) -> Arc<Notify> {
        Arc::clone(&self.behind)
    }

    /// Takes the block whose membership the node must read before the last refused append, or a proof, can pass.
    pub fn passed_by(&self) -> Option<u64> {
        lock(&self.passed_by).take()
    }

    /// Asks for a view of this past block. Returns false if another one is waiting to be read.
    pub(crate) fn ask_for_block(&self, block: u64) -> bool {
        let is_next = *lock(&self.passed_by).get_or_insert(block) == block;
        self.behind.notify_one();
        is_next
    }

    /// The current term, if this node is its leader.
    pub(crate) fn leadership(&self) -> Option<Term> {
        self.read(|s| (s.leader == Some(self.token)).then_some(s.term))
    }

    /// Records that a peer has reported this term.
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
        // Each of these means that this node's view of the chain may be out of date.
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
