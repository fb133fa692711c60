//! What the loop needs from the world around it. The node and the simulation each implement both traits.

use futures_util::future::BoxFuture;
use std::collections::BTreeMap;
use synod_election::AnchorCheck;
use synod_proof::{Checkpoint, Signature};
use synod_wire::{Address, Certificate, ChainView, Hash, Incarnation, Term, Token};

/// A failure of the disk or of a transaction. The loop only logs it and tries again, so each host has its own type.
pub type HostError = Box<dyn std::error::Error + Send + Sync>;

/// The process that runs the loop: its reader of the chain, peer directory, data directory and operator. No method waits.
pub trait Host: Send + Sync {
    /// Asks for a new view of the contract soon.
    fn read_chain(&mut self);
    /// Asks for frequent views while the concern lasts.
    fn set_concern(&mut self, concern: Option<Concern>);
    /// Whether a view of this block is too old to derive or check a ballot's deadline.
    fn is_outdated(&self, block: Hash) -> bool;
    /// The anchor at this block, if there is one. `None` if it has not been read there.
    fn anchor_at(&self, block: Hash) -> Option<Option<Anchored>>;
    /// Whether the wallet is down to a reserve that routine anchors must leave alone.
    fn saves_gas(&self) -> bool {
        false
    }
    /// The highest log index for which an application has requested an anchor, or 0.
    fn anchor_request(&self) -> u64;
    /// The same for each application that has a share of those anchors.
    fn anchor_requests(&self) -> Vec<(Address, u64)>;
    /// How much is left of the gas for requested anchors, which excludes that for routine anchors and elections.
    fn request_gas_percent(&self) -> u64;

    /// Allows links to the view's members, and to former members that are still among the log's `replicas`.
    fn follow_peers(&mut self, view: &ChainView, replicas: &[Token]);
    /// The peers that the contract has removed and the log has not.
    fn removed_peers(&self) -> BTreeMap<Token, Incarnation>;
    /// Whether this member is registered but not admitted.
    fn keeps_out(&self, token: Token) -> bool;

    /// Records on disk that a log has existed, so that a missing log counts as lost from now on.
    fn end_founding(&mut self) -> Result<(), HostError>;
    /// Records on disk that a log that was lost is complete again.
    fn end_refilling(&mut self) -> Result<(), HostError>;

    /// Whether the wallet can pay for the registration after a restart, and for elections afterwards.
    fn affords_restart(&self) -> bool;

    /// The next leader that an operator has asked for.
    fn take_successor(&mut self) -> Option<Token>;
    /// Tells a node that is leaving that the log no longer needs it.
    fn release(&mut self);
    /// Reports a problem to the operator.
    fn warn(&mut self, warning: Warning);
    /// Publishes the anchor's state. `now` is in monotonic milliseconds.
    fn show_anchor(&mut self, now: u64, state: AnchorState);
}

/// The calls of the contracts. A transaction's future ends when it is mined.
pub trait Contracts: Send + Sync {
    /// Starts a term. The `expired` members lose their seats with it.
    fn elect<'a>(
        &'a self,
        certificate: &'a Certificate,
        expired: &'a [Token],
    ) -> BoxFuture<'a, Result<(), ElectError>>;
    /// Finds the transaction that started this term, if it is in this block.
    fn election(
        &self,
        term: Term,
        block: u64,
    ) -> BoxFuture<'_, Result<Option<Transaction>, HostError>>;
    /// Makes these members voters in the contract.
    fn seat<'a>(&'a self, tokens: &'a [Token]) -> BoxFuture<'a, Result<Transaction, HostError>>;
    /// Records a checkpoint in the anchor contract.
    fn anchor<'a>(
        &'a self,
        checkpoint: &'a Checkpoint,
        signatures: &'a [Signature],
    ) -> BoxFuture<'a, Result<(), HostError>>;
}

/// A mined transaction.
#[derive(Clone, Copy, Debug)]
pub struct Transaction {
    /// Its hash.
    pub tx: Hash,
    /// Its block.
    pub block: u64,
}

/// Why an election was not mined.
#[derive(Debug)]
pub enum ElectError {
    /// The wallet lacks gas, or has spent today's budget. The text names the remedy.
    CannotPay(String),
    /// The transaction reverted, or its result is unknown.
    Failed,
}

/// Why the loop needs frequent views of the contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// A membership change is under way.
    Membership,
    /// The leader is late or does not claim to lead.
    Suspicion,
    /// An election or a hand-over is due, and a quorum is reachable.
    Election,
}

/// A problem that the operator should know of.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Warning {
    /// The voters keep rejecting this leader's entries, so it pauses and lets another node take over.
    Disputed,
    /// This node has lost its leadership without leaving or stopping.
    Deposed {
        /// The newest term.
        term: Term,
        /// Its leader.
        successor: Option<Token>,
    },
    /// As [`ElectError::CannotPay`].
    CannotPay(String),
}

/// The anchor contract's record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchored {
    /// The number of entries.
    pub size: u64,
    /// Their Merkle root.
    pub root: Hash,
    /// The term of the last recovery before the checkpoint, or 0.
    pub recovery_term: Term,
    /// The time of the block that recorded it, in Unix seconds.
    pub block_time: u64,
    /// The membership contract's term when it was recorded.
    pub term: Term,
}

/// How this node's log relates to the anchor.
#[derive(Clone, Debug)]
pub struct AnchorState {
    /// `None` before the first anchor.
    pub anchor: Option<Anchored>,
    /// The result of the comparison.
    pub check: AnchorCheck,
    /// How long the oldest unanchored entry has waited.
    pub unanchored_ms: u64,
    /// That is too long.
    pub overdue: bool,
    /// The log should contain the anchor, and does not.
    pub conflict: bool,
    /// Whether writes are refused for one of the two.
    pub writes_paused: bool,
    /// Why this node's last attempt to anchor failed.
    pub error: Option<String>,
}
