//! The model's state: the contract, nodes and disks, ballots in flight, and the checker's records. It is small and has
//! no pointers, because millions of states are compared.

/// The most nodes.
pub const N: usize = 5;
/// The most entries in a log. Budgets keep logs shorter, but the liveness check needs a few more.
const LOG_MAX: usize = 12;
const TERM_MAX: usize = 16;

pub type Id = usize;
/// Nodes, one bit each.
pub type Set = u8;

pub const fn bit(id: Id) -> Set {
    1 << id
}

pub fn ids(set: Set) -> impl Iterator<Item = Id> {
    (0..N).filter(move |id| set & bit(*id) != 0)
}

pub const fn is_majority(part: Set, whole: Set) -> bool {
    2 * (part & whole).count_ones() > whole.count_ones()
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Body {
    #[default]
    Write,
    /// TermStart; it is also the first entry of its author's Raft term.
    Start(u8),
    /// Votes need a majority of the old voters and one of all.
    Joint,
    /// All vote.
    Grown,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Entry {
    pub raft: u8,
    pub by: Set,
    pub body: Body,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Log {
    len: u8,
    entries: [Entry; LOG_MAX],
}

impl Log {
    pub fn entries(&self) -> &[Entry] {
        &self.entries[..usize::from(self.len)]
    }

    pub fn len(&self) -> u8 {
        self.len
    }

    pub fn push(&mut self, entry: Entry) {
        self.entries[usize::from(self.len)] = entry;
        self.len += 1;
    }

    /// The first `len` entries.
    pub fn first(&self, len: u8) -> Self {
        let mut log = Self::default();
        self.entries()[..usize::from(len)]
            .iter()
            .for_each(|entry| log.push(*entry));
        log
    }

    /// The same log with its authors renamed.
    pub fn renamed(mut self, name: impl Fn(Set) -> Set) -> Self {
        for entry in &mut self.entries[..usize::from(self.len)] {
            entry.by = name(entry.by);
        }
        self
    }

    /// Raft's last log id, by which candidates are ranked.
    pub fn position(&self) -> (u8, u8) {
        (self.entries().last().map_or(0, |e| e.raft), self.len)
    }

    pub fn contains(&self, other: &Self) -> bool {
        self.entries().starts_with(other.entries())
    }

    /// Both halves of the newest voter set. As in Raft, it counts before it is committed.
    pub fn voter_sets(&self, founders: Set, all: Set) -> [Set; 2] {
        let sets = self.entries().iter().rev().find_map(|e| match e.body {
            Body::Joint => Some([founders, all]),
            Body::Grown => Some([all, all]),
            Body::Write | Body::Start(_) => None,
        });
        sets.unwrap_or([founders, founders])
    }
}

/// Skips the unused capacity, because hashing takes half of a search's time.
impl std::hash::Hash for Log {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.entries().hash(state);
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        for e in self.entries() {
            write!(f, "[{}.{:b} {:?}]", e.raft, e.by, e.body)?;
        }
        Ok(())
    }
}

/// The contract, or what a node believes it to be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct View {
    pub term: u8,
    /// One, or nobody.
    pub leader: Set,
    pub seated: Set,
    pub boots: [u8; N],
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Mute {
    #[default]
    Unmuted,
    /// The node registered in this term or later, and has no catch-up target yet.
    Muted(u8),
    /// Index to reach, and the term of the leader that named it.
    Target { index: u8, term: u8, registered: u8 },
}

/// What a muted node remembers of its ballots for one term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Signed {
    pub term: u8,
    pub candidates: Set,
    /// Length of the longest log among the candidates.
    pub index: u8,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Node {
    pub boot: u8,
    pub view: View,
    pub mute: Mute,
    pub signed: Signed,
    /// The last term for which it has asked for ballots as a cold start.
    pub asked_cold: u8,
    /// A term that it has won, and the signers. After a cold start it needs their Raft votes.
    pub awaits: (u8, Set),
    /// The term that this node's ballot binds it to, or 0.
    pub promise: u8,
    /// The Raft term.
    pub raft: u8,
    pub log: Log,
    pub committed: u8,
    /// The node considers itself Raft's leader.
    pub leads: bool,
    /// While it leads: how much each follower has acknowledged.
    pub acks: [u8; N],
    /// A broken rule (`Broken::LastTermStartCounts`), the same in all nodes.
    pub last_start_counts: bool,
}

impl Node {
    pub fn is_muted(&self) -> bool {
        self.mute != Mute::Unmuted
    }

    /// The first TermStart of a term counts, and terms only grow.
    pub fn log_term(&self) -> (u8, Set) {
        let committed = &self.log.entries()[..usize::from(self.committed)];
        committed.iter().fold((0, 0), |now, e| match e.body {
            Body::Start(term) if term > now.0 || self.last_start_counts => (term, e.by),
            _ => now,
        })
    }

    pub fn highest_term(&self) -> u8 {
        self.log_term().0.max(self.view.term)
    }

    /// The leader of the highest term that this node knows.
    pub fn leader(&self) -> Set {
        let (term, leader) = self.log_term();
        if term >= self.view.term {
            leader
        } else {
            self.view.leader
        }
    }

    /// A follower from here on, in this Raft term.
    pub fn step_down(&mut self, raft: u8) {
        (self.raft, self.leads, self.acks) = (raft, false, [0; N]);
    }
}

/// Ballots for one candidate, by signer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Ballots {
    pub term: u8,
    /// The seated signers, which the contract counts.
    pub signers: Set,
    pub unseated: Set,
    /// The signers of either kind that were muted.
    pub disks: Set,
    /// The candidate is the last leader, so any majority will do.
    pub resumes: bool,
}

impl Ballots {
    pub fn all(&self) -> Set {
        self.signers | self.unseated
    }
}

/// What a node finds on its disk when it restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Disk {
    Current,
    /// Only the first entries, and no vote after the last of them.
    Stale {
        entries: u8,
    },
}

/// What went wrong.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    TwoLeadersOfOneTerm,
    AcknowledgedEntryLost,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct State {
    pub chain: View,
    /// The term and leader before the last election, while a reorganisation can restore them.
    pub before: Option<(u8, Set)>,
    pub ballots: [Ballots; N],
    pub nodes: [Node; N],
    /// The process that the last restart replaced, if it still runs: its node, incarnation, Raft term and log length.
    pub original: (Set, [u8; 3]),
    /// How many more steps of each kind there may be.
    pub left: Budget,
    /// For the checker: the winner's signers, while all are live and undeceived and it has not won the Raft vote yet.
    pub mandate: Set,
    /// For the checker: the nodes that saw a leader which the chain does not have, or no longer has.
    pub deceived: Set,
    /// For the checker: the leader that a reorganisation has restored.
    pub restored: Set,
    /// For the checker: the Raft term that a rollback has erased, and from whose disk.
    pub erased: (u8, Set),
    /// For the checker: everything that was ever acknowledged.
    pub acked: Log,
    /// For the checker: the nodes that have led each term.
    pub officers: [Set; TERM_MAX],
    pub fault: Option<Fault>,
}

/// Steps that could otherwise happen without end.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Budget {
    pub elections: u8,
    pub writes: u8,
    pub restarts: u8,
    /// Restarts with an older disk; each is a restart, too.
    pub rollbacks: u8,
    /// Elections that a reorganisation undoes.
    pub reorganisations: u8,
    /// Reads of the chain that return a false leader.
    pub lies: u8,
    /// Ballots of muted nodes.
    pub cold_ballots: u8,
    /// Steps towards one more voter: joint configuration, final configuration, seat.
    pub growth: u8,
    /// Registrations of processes that have not restarted.
    pub reregistrations: u8,
    /// Seats that expired members lose.
    pub unseatings: u8,
}
