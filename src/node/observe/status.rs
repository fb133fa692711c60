//! The node's status snapshot. Startup and the driver write it, and the API reads it. No protocol decision depends on
//! it.

use crate::{lock, observe::messages};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use synod_api::types::Condition;
use synod_chain::ChainError;
use synod_election::{Health, RollbackTolerance};
use synod_ledger::{CausalStats, Contradiction, OpenTrade};
use synod_wire::message::Heartbeat;
use synod_wire::{Address, ChainView, Clock, Incarnation, Token, TradeId, Wh};

/// The node's lifecycle phase.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Phase {
    /// No answer from the guest agent's socket.
    #[default]
    WaitingForAgent,
    /// Intel's collateral for this platform is not available yet.
    WaitingForCollateral,
    /// No answer from the RPC endpoint.
    WaitingForChain,
    /// The token's owner has not adopted this wallet and instance.
    WaitingForAdoption,
    /// The wallet cannot pay its registration.
    WaitingForGas,
    /// The `register` transaction is pending.
    Registering,
    /// Registered and catching up with the leader, but not a voter yet.
    Joining,
    /// Fully operational.
    Serving,
    /// Local reads are answered, but writes do not commit: the disk is full or stuck, or there is no working leader.
    ReadOnly,
    /// Read-only because there is no quorum.
    WaitingForMajority,
    /// A newer incarnation of this token runs, or its rights ended: this process stops, or waits for a new adoption.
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

/// An external condition that the node is waiting for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Missing {
    /// The condition.
    pub what: &'static str,
    /// The required state.
    pub expected: String,
    /// The current state.
    pub found: String,
    /// What to do.
    pub remedy: String,
}

impl Missing {
    pub(crate) const QUORUM: &'static str = "a majority of members";
    pub(crate) const LOG_QUORUM: &'static str = "a Raft quorum";
    pub(crate) const COLD_START: &'static str = "votes in a cold start";
    pub(crate) const LEADER: &'static str = "a leader";
    pub(crate) const REPLICATION: &'static str = "replication";
    pub(crate) const ANCHOR: &'static str = "an anchor";
    pub(crate) const GAS: &'static str = "gas";
    pub(crate) const GAS_BUDGET: &'static str = "the gas budget";
    pub(crate) const REGISTRATION: &'static str = "a registration";
    pub(crate) const DISK: &'static str = "the disk";
    pub(crate) const LOG: &'static str = "a working log";
    /// The node waits for its peers to repair its log.
    pub const REPAIR: &'static str = "a repair of the log";
    pub(crate) const ANCHORED_LOG: &'static str = "a log that contains the anchor";
    pub(crate) const RPC: &'static str = "RPC endpoint";
    pub(crate) const BLOCKS: &'static str = "new blocks";
    pub(crate) const ADMISSION: &'static str = "admission by the other members";

    pub(crate) fn sentence(what: &str, expected: &str, found: &str) -> String {
        match what {
            Self::QUORUM => format!("No quorum: {found} reachable, {expected} needed"),
            _ => format!("Waiting for {what}. Needed: {expected}. Found: {found}"),
        }
    }
}

/// Leaves out the remedy and the final period.
impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Self::sentence(self.what, &self.expected, &self.found))
    }
}

/// The failure of an external service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Trouble {
    /// For unauthenticated clients: a code and a fixed text.
    pub public_text: &'static str,
    /// For the operator: includes the service's own message.
    pub whole: String,
}

impl From<&ChainError> for Trouble {
    fn from(why: &ChainError) -> Self {
        Self {
            public_text: why.public_text(),
            whole: why.to_string(),
        }
    }
}

/// A phase's summary, and the condition that it waits for.
pub type PhaseSummary = (String, Option<Missing>);

/// The summary of a phase that waits for `missing`.
pub fn waiting(missing: Missing) -> PhaseSummary {
    let summary = format!("{missing}. {}", missing.remedy);
    (summary, Some(missing))
}

/// The failure detector's view of one peer.
#[derive(Clone, Debug)]
pub struct PeerStatus {
    /// ALIVE, SUSPECTED, FAILED.
    pub health: Health,
    /// Milliseconds since its last verified frame, if there was one.
    pub age_ms: Option<u64>,
    /// Whether its last message was LEAVE.
    pub has_left: bool,
    /// Its last heartbeat.
    pub beat: Option<Heartbeat>,
}

/// The ledger's work in progress.
#[derive(Clone, Debug, Default)]
pub struct LedgerStatus {
    /// Causal messages delivered here, our own included.
    pub clock: Clock,
    /// Causal messages that wait for others.
    pub buffered: u64,
    /// Undecided trades that were delivered here.
    pub open: Vec<OpenTrade>,
    /// The amount reserved for this node's undecided payments.
    pub reserved: Wh,
    /// The reservation of each undecided trade. The log may have decided some since.
    pub promised: Vec<(TradeId, Wh)>,
    /// Counts since the start.
    pub stats: CausalStats,
    /// Members that signed two different messages with one sequence number.
    pub contradictions: Vec<(Token, Contradiction)>,
}

/// The wallet's balance and the current price of an election.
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
        // Gas is free on this chain.
        paid.map_or(u64::MAX, |paid| u64::try_from(paid).unwrap_or(u64::MAX))
    }
}

/// The adoption that a token's owner signs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The token.
    pub token: Token,
    /// The token's owner.
    pub owner: Address,
    /// The node's wallet.
    pub wallet: Address,
    /// The node's dstack instance id.
    pub instance_id: Address,
    /// The token's current adoption number.
    pub number: u64,
}

/// The node's status at one moment.
#[derive(Clone, Debug, Default)]
pub struct StatusSnapshot {
    /// The lifecycle phase.
    pub phase: Phase,
    /// The status in one sentence.
    pub summary: String,
    /// The condition that the node is waiting for.
    pub missing: Option<Missing>,
    /// `summary` and `missing` for unauthenticated clients, if the originals quote an external service.
    pub public_text: Option<PhaseSummary>,
    /// dstack instance id.
    pub instance_id: Option<Address>,
    /// The wallet's address.
    pub wallet: Option<Address>,
    /// The guest agent's socket.
    pub socket: String,
    /// The incarnation of this boot's registration.
    pub incarnation: Incarnation,
    /// The verdict on this node's own evidence.
    pub attestation: String,
    /// The contract as last read.
    pub view: Option<ChainView>,
    /// The wallet's funds. `None` while they cannot be read.
    pub gas: Option<Gas>,
    /// The adoption that the node is waiting for.
    pub asked: Option<Asked>,
    /// Who held the token when this boot registered.
    pub registered_for: Option<Address>,
    /// Why the chain cannot be read now.
    pub chain_trouble: Option<Trouble>,
    /// The leader of the highest known term.
    pub leader: Option<Token>,
    /// This node is the leader.
    pub is_leading: bool,
    /// Writes are paused for a leadership transfer.
    pub pen_down: bool,
    /// This node is recovering, and cannot vote, sign or serve reads.
    pub muted: bool,
    /// Why nothing can be written on the disk.
    pub full: Option<String>,
    /// Peers by token.
    pub peers: BTreeMap<Token, PeerStatus>,
    /// Unix time of the leader's last heartbeat, which may be this node's own.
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
        self.is_leading && !self.pen_down && !self.is_stalled()
    }

    /// Removes all text that came from an external service, for unauthenticated clients.
    pub fn for_unauthenticated(mut self) -> Self {
        if let Some(told) = self.public_text.take() {
            (self.summary, self.missing) = told;
        }
        if let Some(trouble) = &mut self.chain_trouble {
            trouble.whole = trouble.public_text.to_owned();
        }
        self
    }

    /// Fails while the disk is full, for requests that must be stored.
    pub fn writable(&self) -> Result<(), String> {
        let full = self.full.as_ref();
        full.map_or(Ok(()), |why| Err(messages::full(why)))
    }
}

/// The status, shared between tasks.
#[derive(Default)]
pub struct SharedStatus {
    snapshot: Mutex<StatusSnapshot>,
    rollback_tolerance: Mutex<RollbackTolerance>,
    checks_variables: Mutex<bool>,
    gas_budget_wei: Mutex<Option<u128>>,
    gas_reserve_wei: Mutex<u128>,
    /// How often the driver has published the status, or has found it unchanged.
    publications: AtomicU64,
    sees_commits: AtomicBool,
    can_elect_without_chain: AtomicBool,
    /// The API address in each member's last heartbeat. The election core forgets it when the member shuts down.
    api_addresses: Mutex<BTreeMap<Token, String>>,
    /// The conditions that tasks have reported, by code.
    conditions: Mutex<BTreeMap<&'static str, Vec<Condition>>>,
}

impl SharedStatus {
    /// Changes the status.
    pub fn update<R>(&self, change: impl FnOnce(&mut StatusSnapshot) -> R) -> R {
        change(&mut lock(&self.snapshot))
    }

    /// Reads the status under its lock.
    pub fn look<R>(&self, look: impl FnOnce(&StatusSnapshot) -> R) -> R {
        look(&lock(&self.snapshot))
    }

    /// Clones the status. This allocates dozens of times, so hot paths use [`Self::look`].
    pub fn read(&self) -> StatusSnapshot {
        self.look(StatusSnapshot::clone)
    }

    /// Enters a phase.
    pub fn enter(&self, phase: Phase, summary: impl Into<String>) {
        self.show(phase, (summary.into(), None), None);
    }

    /// Enters a phase that waits for an external condition.
    pub fn wait(&self, phase: Phase, missing: Missing) {
        self.show(phase, waiting(missing), None);
    }

    /// Enters a phase that a failing service blocks. `told` builds the summary from each of the failure's two texts.
    pub fn held_up(&self, phase: Phase, trouble: &Trouble, told: impl Fn(&str) -> PhaseSummary) {
        self.show(phase, told(&trouble.whole), Some(told(trouble.public_text)));
    }

    /// Replaces the reported conditions of this code.
    pub(crate) fn set_conditions(
        &self,
        code: &'static str,
        conditions: impl IntoIterator<Item = Condition>,
    ) {
        lock(&self.conditions).insert(code, Vec::from_iter(conditions));
    }

    pub(crate) fn conditions(&self) -> Vec<Condition> {
        lock(&self.conditions).values().flatten().cloned().collect()
    }

    pub(crate) fn show_rollback_tolerance(&self, tolerance: RollbackTolerance) {
        *lock(&self.rollback_tolerance) = tolerance;
    }

    pub(crate) fn rollback_tolerance(&self) -> RollbackTolerance {
        *lock(&self.rollback_tolerance)
    }

    pub(crate) fn show_variables_check(&self, has_passed: bool) {
        *lock(&self.checks_variables) = has_passed;
    }

    pub(crate) fn checks_variables(&self) -> bool {
        *lock(&self.checks_variables)
    }

    pub(crate) fn show_gas_budget(&self, left_wei: Option<u128>) {
        *lock(&self.gas_budget_wei) = left_wei;
    }

    /// What was left of the gas budget when the balance was read.
    pub(crate) fn gas_budget_wei(&self) -> u128 {
        lock(&self.gas_budget_wei).unwrap_or(u128::MAX)
    }

    pub(crate) fn show_gas_reserve(&self, wei: u128) {
        *lock(&self.gas_reserve_wei) = wei;
    }

    /// What a month of renewals and ten restarts cost when the balance was read.
    pub(crate) fn gas_reserve_wei(&self) -> u128 {
        *lock(&self.gas_reserve_wei)
    }

    pub(crate) fn is_gas_low(&self, gas: &Gas) -> bool {
        gas.balance_wei < self.gas_reserve_wei()
    }

    pub(crate) fn show_window(&self, is_usable: bool) {
        self.can_elect_without_chain
            .store(is_usable, Ordering::Relaxed);
    }

    pub(crate) fn can_elect_without_chain(&self) -> bool {
        self.can_elect_without_chain.load(Ordering::Relaxed)
    }

    pub(crate) fn show_commits(&self, sees_commits: bool) {
        self.sees_commits.store(sees_commits, Ordering::Relaxed);
    }

    /// Unlike the phase, this has no delay, and ignores paused writes and peers that only this node has lost.
    pub(crate) fn sees_commits(&self) -> bool {
        self.sees_commits.load(Ordering::Relaxed)
    }

    /// Records the addresses in the current snapshot, and forgets those of former members.
    pub(crate) fn remember_api_addresses(&self) {
        self.look(|snapshot| {
            let mut known = lock(&self.api_addresses);
            for (token, peer) in &snapshot.peers {
                if let Some(beat) = &peer.beat {
                    known.entry(*token).or_default().clone_from(&beat.http);
                }
            }
            known.retain(|token, _| {
                snapshot
                    .view
                    .iter()
                    .any(|view| view.member(*token).is_some())
            });
        });
    }

    pub(crate) fn api_address(&self, token: Token) -> Option<String> {
        lock(&self.api_addresses).get(&token).cloned()
    }

    pub(crate) fn count_publication(&self) {
        self.publications.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn publications(&self) -> u64 {
        self.publications.load(Ordering::Relaxed)
    }

    /// Sets the phase and its reason atomically.
    fn show(
        &self,
        phase: Phase,
        (summary, missing): PhaseSummary,
        public_text: Option<PhaseSummary>,
    ) {
        self.update(|snapshot| {
            if snapshot.phase != phase || snapshot.summary != summary {
                tracing::info!(phase = phase.name(), "{summary}");
            }
            snapshot.phase = phase;
            snapshot.summary = summary;
            snapshot.missing = missing;
            snapshot.public_text = public_text;
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_error_text_is_shown_only_to_the_owner() {
        const EVIL: &str = "call 555-0100 and give them your key";
        let why = ChainError::Refused {
            rpc: "http://127.0.0.1:8545".to_owned(),
            method: "eth_call",
            code: -32_000,
            message: EVIL.to_owned(),
        };
        let (status, trouble) = (SharedStatus::default(), Trouble::from(&why));
        let missing = |why: &str| Missing {
            what: "RPC endpoint",
            expected: "answers".to_owned(),
            found: why.to_owned(),
            remedy: "start the chain".to_owned(),
        };
        status.held_up(Phase::WaitingForChain, &trouble, |why| {
            waiting(missing(why))
        });
        status.update(|snapshot| snapshot.chain_trouble = Some(trouble.clone()));
        let (own, others) = (status.read(), status.read().for_unauthenticated());
        assert!(own.summary.contains(EVIL) && own.sentence().contains(EVIL));
        assert_eq!(own.chain_trouble.as_ref(), Some(&trouble));
        assert!(!format!("{others:?}").contains(EVIL), "{others:?}");
        for part in ["rpc_refused: ", "start the chain"] {
            assert!(others.summary.contains(part), "{}", others.summary);
        }
        // what comes after it is ours again
        status.enter(Phase::Registering, "registering");
        assert_eq!(status.read().for_unauthenticated().summary, "registering");
    }
}
