//! What there is: contract, nodes with their disks, ballots on their way, and what a judge remembers.
//! Small and without pointers, because millions of these are compared.

/// Nodes that there is room for.
pub const N: usize = 5;
/// Entries that fit; budgets keep logs shorter, and recovery needs a few more.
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

    /// The first so many.
    pub fn first(&self, len: u8) -> Self {
        let mut log = Self::default();
        self.entries()[..usize::from(len)]
            .iter()
            .for_each(|entry| log.push(*entry));
        log
    }

    /// By authors whose names are others.
    pub fn renamed(mut self, name: impl Fn(Set) -> Set) -> Self {
        for entry in &mut self.entries[..usize::from(self.len)] {
            entry.by = name(entry.by);
        }
        self
    }

    /// The engine's last log id: this is what ranks.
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

/// Without the room that is left: half of a search is hashing.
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
    /// Registered in this term or later; nobody has said yet how far to get.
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
    /// The term that a ballot of ours binds us for; 0 = none.
    pub promise: u8,
    /// The engine's own term.
    pub raft: u8,
    pub log: Log,
    pub committed: u8,
    /// The engine leads, or has not heard yet that it does not.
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

    /// Whom the highest term known here names.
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
    /// The office before the last election, while a reorganisation can bring it back.
    pub before: Option<(u8, Set)>,
    pub ballots: [Ballots; N],
    pub nodes: [Node; N],
    /// The process that the last restart replaced, if it still runs: its node, incarnation, Raft term and log length.
    pub original: (Set, [u8; 3]),
    /// How many more steps of each kind there may be.
    pub left: Budget,
    /// The judge's: whose ballots elected the leader, while all of them live, saw the truth, and it has not won yet.
    pub mandate: Set,
    /// The judge's: who was shown an office that the chain does not have, or has no more.
    pub deceived: Set,
    /// For the checker: the leader that a reorganisation has restored.
    pub restored: Set,
    /// For the checker: the Raft term that a rollback has erased, and from whose disk.
    pub erased: (u8, Set),
    /// The judge's: everything that was ever acknowledged.
    pub acked: Log,
    /// The judge's: who ever held the office of a term.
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
    /// Elections that the chain takes back.
    pub reorganisations: u8,
    /// Looks at the chain that are answered with another office.
    pub lies: u8,
    /// Ballots of muted nodes.
    pub cold_ballots: u8,
    /// Steps to one voter more: joint, grown, seated.
    pub growth: u8,
    /// Registrations of processes that have not restarted.
    pub reregistrations: u8,
    /// Seats that expired members lose.
    pub unseatings: u8,
}
