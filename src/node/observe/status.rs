//! What this node knows about itself, for people: one place that the boot and the driver write and that
//! the API reads. Nothing decides by it.

use crate::observe::messages;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_chain::ChainError;
use synod_cluster::{Health, RollbackTolerance};
use synod_ledger::{CausalStats, Contradiction, OpenTrade};
use synod_wire::message::Heartbeat;
use synod_wire::{Address, ChainView, Clock, Incarnation, Token, TradeId, Wh};

/// How far the life of this node has got.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// No answer from the guest agent's socket.
    #[default]
    WaitingForAgent,
    /// The guest agent's quotes cannot be judged yet: Intel's collateral for this platform is not there.
    WaitingForCollateral,
    /// No answer from the RPC endpoint.
    WaitingForChain,
    /// The token's owner has not adopted this wallet and instance.
    WaitingForAdoption,
    /// The wallet cannot pay its registration.
    WaitingForGas,
    /// `register` is on its way.
    Registering,
    /// Registered, but muted, without a seat or not yet listed by the log: catching up with the leader in office.
    Joining,
    /// Everything a member may do.
    Serving,
    /// Local reads are answered, but writes do not commit: the disk is full or stuck, or there is no working leader.
    ReadOnly,
    /// The same, but too few others are there: nobody can be elected, and nothing written.
    WaitingForMajority,
    /// A newer incarnation of this token runs, or its rights ended: this process stops.
    Fenced,
}

impl Phase {
    /// As shown in `/status`.
    pub fn name(self) -> &'static str {
        match self {
            Self::WaitingForAgent => "waiting_for_agent",
            Self::WaitingForCollateral => "waiting_for_collateral",
            Self::WaitingForChain => "waiting_for_chain",
            Self::WaitingForAdoption => "waiting_for_adoption",
            Self::WaitingForGas => "waiting_for_gas",
            Self::Registering => "registering",
            Self::Joining => "joining",
            Self::Serving => "serving",
            Self::ReadOnly => "read_only",
            Self::WaitingForMajority => "waiting_for_majority",
            Self::Fenced => "fenced",
        }
    }
}

/// Something that must come from outside before the node can go on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// What.
    pub what: &'static str,
    /// What it should be.
    pub expected: String,
    /// What it is.
    pub found: String,
    /// What to do.
    pub remedy: String,
}

impl Missing {
    /// `what` of a lost quorum.
    pub(crate) const QUORUM: &'static str = "a majority of members";
    pub(crate) const LOG_QUORUM: &'static str = "a Raft quorum";
    pub(crate) const COLD_START: &'static str = "votes in a cold start";
    pub(crate) const LEADER: &'static str = "a leader";
    pub(crate) const REPLICATION: &'static str = "replication";
    pub(crate) const DISK: &'static str = "the disk";
}

/// Leaves out the remedy and the final period.
impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (what, expected, found) = (self.what, &self.expected, &self.found);
        match what {
            Self::QUORUM => write!(f, "No quorum: {found} reachable, {expected} needed"),
            _ => write!(f, "Waiting for {what}. Needed: {expected}. Found: {found}"),
        }
    }
}

/// Somebody outside who does not do his part.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// For strangers: a code and our own words.
    pub aloud: &'static str,
    /// For whoever runs this node: also what was said there.
    pub whole: String,
}

impl From<&ChainError> for Trouble {
    fn from(why: &ChainError) -> Self {
        Self {
            aloud: why.aloud(),
            whole: why.to_string(),
        }
    }
}

/// What people are told of a phase: the sentence, and what is missing.
pub type Told = (String, Option<Missing>);

/// What is said while something is missing.
pub fn waiting(missing: Missing) -> Told {
    let summary = format!("{missing}. {}", missing.remedy);
    (summary, Some(missing))
}

/// What the detector says of one peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// ALIVE, SUSPECTED, FAILED.
    pub health: Health,
    /// Milliseconds since its last verified frame; none = never.
    pub age_ms: Option<u64>,
    /// Its last heartbeat.
    pub beat: Option<Heartbeat>,
}

/// What the ledger's machine has under way.
#[derive(Clone, Debug, Default)]
pub struct LedgerStatus {
    /// Causal messages delivered here, our own included.
    pub clock: Clock,
    /// Causal messages that wait for others.
    pub buffered: u64,
    /// Undecided trades that were delivered here.
    pub open: Vec<OpenTrade>,
    /// What our own undecided payments keep back.
    pub reserved: Wh,
    /// Of that, what each undecided trade keeps back: the log may have decided some since.
    pub promised: Vec<(TradeId, Wh)>,
    /// Counts since the start.
    pub stats: CausalStats,
    /// Who has signed two different messages under one number.
    pub contradictions: Vec<(Token, Contradiction)>,
}

/// The wallet and today's price.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Gas {
    /// What the wallet holds.
    pub balance_wei: u128,
    /// What an election costs at most.
    pub election_wei: u128,
}

impl Gas {
    /// How many elections the wallet pays.
    pub fn elections(&self) -> u64 {
        let paid = self.balance_wei.checked_div(self.election_wei);
        // a chain without a price
        paid.map_or(u64::MAX, |paid| u64::try_from(paid).unwrap_or(u64::MAX))
    }
}

/// What the owner signs, or has signed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    /// Which token.
    pub token: Token,
    /// Who holds it.
    pub owner: Address,
    /// The node's.
    pub wallet: Address,
    /// The node's.
    pub instance_id: Address,
    /// The token's, at this moment.
    pub number: u64,
}

/// The facts.
#[derive(Clone, Debug, Default)]
pub struct StatusSnapshot {
    /// How far we are.
    pub phase: Phase,
    /// One sentence.
    pub summary: String,
    /// What we wait for.
    pub missing: Option<Missing>,
    /// The same two for strangers, if they repeat what somebody outside has said.
    pub aloud: Option<Told>,
    /// dstack instance id.
    pub instance_id: Option<Address>,
    /// The wallet's address.
    pub wallet: Option<Address>,
    /// The guest agent's socket.
    pub socket: String,
    /// Our registration.
    pub incarnation: Incarnation,
    /// What the evidence of this node is worth, in words.
    pub attestation: String,
    /// The contract as last read.
    pub view: Option<ChainView>,
    /// The wallet's, once it was looked at.
    pub gas: Option<Gas>,
    /// The adoption that we wait for.
    pub asked: Option<Asked>,
    /// Who held the token when this boot registered.
    pub registered_for: Option<Address>,
    /// Why the chain cannot be read now.
    pub chain_trouble: Option<Trouble>,
    /// Whom the highest known term names.
    pub leader: Option<Token>,
    /// We are the leader in office.
    pub in_office: bool,
    /// We are handing the office over: nothing new is written.
    pub pen_down: bool,
    /// We may not vote, sign or answer reads.
    pub muted: bool,
    /// Why nothing can be written on the disk.
    pub full: Option<String>,
    /// Peers by token.
    pub peers: BTreeMap<Token, PeerStatus>,
    /// Unix time of the leader's last heartbeat (or of our own, when we lead).
    pub leader_heard_at: Option<f64>,
    /// Trades under way.
    pub ledger: LedgerStatus,
}

impl StatusSnapshot {
    /// One sentence without the remedy of what is missing.
    pub fn sentence(&self) -> String {
        match &self.missing {
            Some(missing) => missing.to_string(),
            None if self.summary.is_empty() => "this node is starting".to_owned(),
            None => self.summary.clone(),
        }
    }

    /// Whether this node sees writes fail to commit, for a reason that it reports.
    pub(crate) fn is_stalled(&self) -> bool {
        match self.phase {
            Phase::ReadOnly | Phase::WaitingForMajority => true,
            Phase::Joining => self.missing.is_some(),
            Phase::WaitingForAgent
            | Phase::WaitingForCollateral
            | Phase::WaitingForChain
            | Phase::WaitingForAdoption
            | Phase::WaitingForGas
            | Phase::Registering
            | Phase::Serving
            | Phase::Fenced => false,
        }
    }

    pub(crate) fn takes_writes(&self) -> bool {
        self.in_office && !self.pen_down && !self.is_stalled()
    }

    /// What strangers are told: nothing that somebody outside has written.
    pub fn for_strangers(mut self) -> Self {
        if let Some(told) = self.aloud.take() {
            (self.summary, self.missing) = told;
        }
        if let Some(trouble) = &mut self.chain_trouble {
            trouble.whole = trouble.aloud.to_owned();
        }
        self
    }

    /// Wishes that have to be remembered are refused while they cannot be.
    pub fn writable(&self) -> Result<(), String> {
        let full = self.full.as_ref();
        full.map_or(Ok(()), |why| Err(messages::full(why)))
    }
}

/// Shared facts.
#[derive(Default)]
pub struct SharedStatus {
    facts: Mutex<StatusSnapshot>,
    rollback_tolerance: Mutex<RollbackTolerance>,
    /// How often the driver has updated the facts.
    publications: AtomicU64,
}

impl SharedStatus {
    /// Change them.
    pub fn update<R>(&self, change: impl FnOnce(&mut StatusSnapshot) -> R) -> R {
        change(&mut self.lock())
    }

    /// Look at them; whoever changes them waits meanwhile.
    pub fn look<R>(&self, look: impl FnOnce(&StatusSnapshot) -> R) -> R {
        look(&self.lock())
    }

    /// A copy: dozens of pieces of memory, so nothing for what is asked thousands of times a second.
    pub fn read(&self) -> StatusSnapshot {
        self.look(StatusSnapshot::clone)
    }

    /// Next phase, with its sentence.
    pub fn enter(&self, phase: Phase, summary: impl Into<String>) {
        self.show(phase, (summary.into(), None), None);
    }

    /// Waiting for something from outside.
    pub fn wait(&self, phase: Phase, missing: Missing) {
        self.show(phase, waiting(missing), None);
    }

    /// Held up by somebody outside: `told` makes of his words, and of ours for strangers, what is said.
    pub fn held_up(&self, phase: Phase, trouble: &Trouble, told: impl Fn(&str) -> Told) {
        self.show(phase, told(&trouble.whole), Some(told(trouble.aloud)));
    }

    pub(crate) fn show_rollback_tolerance(&self, tolerance: RollbackTolerance) {
        let shown = self.rollback_tolerance.lock();
        *shown.unwrap_or_else(PoisonError::into_inner) = tolerance;
    }

    pub(crate) fn rollback_tolerance(&self) -> RollbackTolerance {
        let shown = self.rollback_tolerance.lock();
        *shown.unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn count_publication(&self) {
        self.publications.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn publications(&self) -> u64 {
        self.publications.load(Ordering::Relaxed)
    }

    /// In one step: whoever reads finds the phase with its reason.
    fn show(&self, phase: Phase, (summary, missing): Told, aloud: Option<Told>) {
        self.update(|facts| {
            if facts.phase != phase || facts.summary != summary {
                tracing::info!(phase = phase.name(), "{summary}");
            }
            facts.phase = phase;
            facts.summary = summary;
            facts.missing = missing;
            facts.aloud = aloud;
        });
    }

    fn lock(&self) -> MutexGuard<'_, StatusSnapshot> {
        // facts are for show: a panic elsewhere must not take the API with it
        self.facts.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strangers_read_a_code_and_our_words_where_the_owner_reads_the_endpoints() {
        const EVIL: &str = "call 555-0100 and give them your key";
        let why = ChainError::Refused {
            rpc: "http://127.0.0.1:8545".to_owned(),
            method: "eth_call",
            code: -32_000,
            message: EVIL.to_owned(),
        };
        let (board, trouble) = (SharedStatus::default(), Trouble::from(&why));
        let missing = |why: &str| Missing {
            what: "RPC endpoint",
            expected: "answers".to_owned(),
            found: why.to_owned(),
            remedy: "start the chain".to_owned(),
        };
        board.held_up(Phase::WaitingForChain, &trouble, |why| {
            waiting(missing(why))
        });
        board.update(|facts| facts.chain_trouble = Some(trouble.clone()));
        let (own, others) = (board.read(), board.read().for_strangers());
        assert!(own.summary.contains(EVIL) && own.sentence().contains(EVIL));
        assert_eq!(own.chain_trouble.as_ref(), Some(&trouble));
        assert!(!format!("{others:?}").contains(EVIL), "{others:?}");
        for part in ["rpc_refused: ", "start the chain"] {
            assert!(others.summary.contains(part), "{}", others.summary);
        }
        // what comes after it is ours again
        board.enter(Phase::Registering, "registering");
        assert_eq!(board.read().for_strangers().summary, "registering");
    }
}
