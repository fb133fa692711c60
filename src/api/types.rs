//! The JSON bodies of the API. Fields may be added, but never renamed.

mod admission;
mod allowed;
mod anchor;
mod apps;
mod backups;
mod checks;
mod conditions;
mod copies;
mod events;
mod quotas;
mod responses;
mod sessions;
mod signing;
mod trace;
mod trades;
mod undo;
mod upgrade;
mod usage;
mod verdict;
mod views;

pub use admission::*;
pub use allowed::*;
pub use anchor::*;
pub use apps::*;
pub use backups::*;
pub use checks::*;
pub use conditions::*;
pub use copies::*;
pub use events::*;
pub use quotas::*;
pub use responses::*;
pub use sessions::*;
pub use signing::*;
pub use trace::*;
pub use trades::*;
pub use undo::*;
pub use upgrade::*;
pub use usage::*;
pub use verdict::*;
pub use views::*;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The consistency of a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Consistency {
    /// This node's state at `applied_index`, which may be stale.
    #[default]
    Local,
    /// Includes every write that was acknowledged before the request.
    Linearizable,
}

/// The fields of `GET /status` about the node, its chain and its log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Status {
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Name given at minting.
    pub name: String,
    /// Token id of the node's NFT.
    pub token_id: u64,
    /// Address of the node's wallet.
    pub wallet_address: String,
    /// Alias of `wallet_address`.
    pub host_key_address: String,
    /// True if this node is the leader.
    pub is_leader: bool,
    /// True if this node is the leader, commits writes and is not transferring leadership.
    #[serde(default)]
    pub takes_writes: bool,
    /// Counter value applied on this node. It may be stale while `muted` is true.
    pub counter_value: u64,
    /// Active members in the contract.
    pub total_active_nodes: u64,
    /// Votes needed to win an election.
    pub required_votes: u64,
    /// The leader's wallet address, or the zero address if there is no leader.
    pub current_leader: String,
    /// The leader's token id. Null if there is no leader or the leader has failed.
    pub leader_token: Option<u64>,
    /// Unix time of the leader's last heartbeat.
    pub last_leader_heartbeat: Option<f64>,
    /// Election term in the contract.
    pub term: u64,
    /// Number of this node's registration. It increases with each restart.
    pub incarnation: u64,
    /// True while this node is recovering from a restart and cannot vote, sign or serve reads.
    pub muted: bool,
    /// Lifecycle phase, such as `waiting_for_agent`, `serving` or `fenced`.
    pub phase: String,
    /// Human-readable description of the phase.
    pub summary: String,
    /// Prerequisites that the node is waiting for.
    pub missing: Vec<Missing>,
    /// This node's view of the chain.
    pub chain: Chain,
    /// State of this node's Raft log.
    pub log: Log,
    /// The latest term recorded in the log.
    pub log_term: Option<LogTerm>,
    /// Recent terms in the log, and earlier terms that began with accepted data loss, oldest first.
    pub log_terms: Vec<LogTerm>,
    /// Elections in which restarted nodes voted using the log on their disk.
    pub cold_starts: u64,
    /// Recoveries in which owners accepted data loss (`synod recover`).
    #[serde(default)]
    pub recoveries: u64,
    /// Counts of signed peer messages.
    pub frames: Frames,
    /// Counts of TLS connections to peers.
    pub links: Links,
    /// Counts of causally ordered trade messages.
    pub ledger: Causal,
    /// Members that equivocated (signed two messages with one sequence number). `/proofs` has both messages.
    #[serde(default)]
    pub contradictions: Vec<u64>,
    /// Raft messages rejected by this node's fencing checks, by reason.
    pub gate_refusals: BTreeMap<String, u64>,
    /// Elections that Raft started on its own timer. A value above 0 is a bug.
    pub unasked_elections: u64,
    /// Verdict on this node's own evidence, such as `VERIFIED …`, `SIMULATED …` or `UNATTESTED …`.
    pub attestation: String,
    /// Problems that need the operator's attention.
    pub alarms: Vec<String>,
}

/// `GET /proofs`: proofs of misbehaviour. It contains trades, so it is not public. Pagination applies to `alarms`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Proofs {
    /// Invalid entries that were applied as no-ops, in hex, by log index. Each is a leaf of the log's Merkle tree.
    pub alarms: BTreeMap<u64, String>,
    /// Equivocations that this process has seen. Repeated on every page.
    pub contradictions: Vec<Contradiction>,
    /// `from` of the next page (a log index). Null on the last page.
    #[serde(default)]
    pub next: Option<u64>,
}

/// Proof that a member signed two different messages with one sequence number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Contradiction {
    /// Token id of the node's NFT.
    pub token_id: u64,
    /// Number of the member's registration.
    pub incarnation: u64,
    /// The sequence number of both messages.
    pub sequence: u64,
    /// The kind of message: `frames`, `offers` or `answers`.
    pub what: String,
    /// Both signed messages in hex: whole frames, or bodies of TRADE_REQUEST or TRADE_CONFIRM with an empty clock.
    pub said: [String; 2],
}

/// A prerequisite that the node cannot provide itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Missing {
    /// Name of the prerequisite.
    pub what: String,
    /// What the node needs.
    pub expected: String,
    /// What the node found.
    pub found: String,
    /// What to do.
    pub remedy: String,
}

/// A node's view of the chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Chain {
    /// Chain id (EIP-155).
    pub chain_id: u64,
    /// Membership contract.
    pub contract: String,
    /// RPC endpoint, without secrets.
    pub rpc: String,
    /// Number of the block last read.
    pub block: Option<u64>,
    /// True if the last read succeeded. After an outage, the endpoint must also have caught up.
    pub reachable: bool,
    /// Why the chain is unreachable. Elections and transactions are paused meanwhile.
    pub why: Option<String>,
    /// The wallet's funds. Null until the balance has been read.
    pub gas: Option<Gas>,
}

/// What the wallet can pay for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Gas {
    /// Balance in ether, as a string to preserve precision.
    pub balance: String,
    /// Maximum cost of an election at the current gas price, in ether.
    pub election: String,
    /// Elections that the wallet can pay for.
    pub elections_left: u64,
    /// True below a month of renewals and ten restarts, or if the wallet or its budget lacks ten elections.
    pub low: bool,
}

/// State of a node's Raft log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Log {
    /// Hash of its first entry.
    pub log_id: Option<String>,
    /// Last durable entry.
    pub position: Position,
    /// Last committed index known to this node.
    pub committed: u64,
    /// Last log index applied on this node.
    pub applied: u64,
    /// First index on this node's disk. Earlier entries are in the snapshot.
    pub begins: u64,
    /// Uncommitted entries truncated since this process started. None of them was acknowledged to a client.
    pub cut: u64,
    /// Invalid entries that were wholly or partly applied as no-ops. Each raised an alarm.
    #[serde(default)]
    pub skipped: u64,
    /// Merkle root of all applied entries (RFC 6962).
    pub root: String,
    /// Raft role, such as leader, follower or learner.
    pub role: String,
    /// Why this node has stopped replicating: its disk failed, or its log diverged.
    pub fault: Option<String>,
    /// The error while the disk is full. The node resumes automatically when space is freed.
    #[serde(default)]
    pub full: Option<String>,
}

/// A position in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Position {
    /// Raft term, which is separate from the contract's election term.
    pub raft_term: u64,
    /// Log index.
    pub index: u64,
}

/// A TermStart entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogTerm {
    /// Election term in the contract.
    pub term: u64,
    /// Token of its leader.
    pub leader: u64,
    /// The leader's incarnation.
    pub incarnation: u64,
    /// Transaction that elected it.
    pub tx: String,
    /// Number of its block.
    pub block: u64,
    /// Members that voted while recovering from a restart (a cold start).
    pub voted_muted: Vec<u64>,
    /// Members in `voted_muted` whose owners accepted data loss.
    #[serde(default)]
    pub recovered: Vec<u64>,
}

/// Counts of signed peer messages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Frames {
    /// By kind.
    pub sent: BTreeMap<String, u64>,
    /// By kind.
    pub received: BTreeMap<String, u64>,
    /// Rejected, by reason.
    pub refused: BTreeMap<String, u64>,
    /// Received, by transport (`multicast`, `unicast`, `link`) and then by kind.
    pub by_way: BTreeMap<String, BTreeMap<String, u64>>,
}

/// Counts of causally ordered trade messages since this process started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Causal {
    /// Delivered, in causal order.
    pub delivered: u64,
    /// Received more than once.
    pub duplicates: u64,
    /// Buffered until earlier messages arrived.
    pub held: u64,
    /// Dropped because the buffer was full.
    pub dropped: u64,
    /// Requests for missing messages.
    pub asked: u64,
    /// Relayed to members that missed them.
    pub relayed: u64,
    /// Discarded because the sender's incarnation had ended.
    pub void: u64,
    /// Gaps that were skipped because no member could supply the messages.
    #[serde(default)]
    pub skipped: u64,
    /// Refused, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// Counts of TLS connections to peers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Links {
    /// Currently open.
    pub open: u64,
    /// Completed handshakes, incoming and outgoing.
    pub accepted: u64,
    /// Rejected, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// `GET /counter`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Counter {
    /// Counter value applied on this node.
    pub value: u64,
    /// dstack instance id, hex.
    pub instance_id: String,
    /// True if this node is the leader.
    pub is_leader: bool,
    /// Last log index applied on this node.
    pub applied_index: u64,
    /// Consistency of this read.
    pub consistency: Consistency,
}

/// Result of a successful `POST /increment`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Incremented {
    /// Always true. Errors use another HTTP status.
    pub success: bool,
    /// Counter value after this increment.
    pub new_value: u64,
    /// Sequence number of this increment, starting at 1.
    pub operation_id: u64,
    /// Its log index.
    pub index: u64,
    /// Election term in the contract.
    pub term: u64,
}

/// `GET /log`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct LogPage {
    /// Oldest first.
    pub operations: Vec<Operation>,
    /// Number of increments in the whole log.
    pub total_operations: u64,
    /// Position of the oldest increment that can still be listed, starting at 0.
    pub first: u64,
    /// `from` of the next page. Null on the last page.
    pub next: Option<u64>,
    /// Last log index applied on this node.
    #[serde(default)]
    pub applied_index: u64,
    /// Consistency of this read.
    #[serde(default)]
    pub consistency: Consistency,
}

/// One applied increment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Operation {
    /// Unix time by the leader's clock.
    pub timestamp: f64,
    /// `increment`.
    pub operation: String,
    /// Counter value after this increment.
    pub new_value: u64,
    /// Amount added.
    pub count: u32,
    /// Address of the leader that added it.
    pub leader: String,
    /// Its log index.
    pub index: u64,
}

/// `GET /members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Members {
    /// Instance ids, hex without 0x.
    pub active_instances: Vec<String>,
    /// Number of items in the list.
    pub total_active: u64,
    /// The members, ordered by token id.
    pub members: Vec<Member>,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Member {
    /// Token id of the node's NFT.
    pub token_id: u64,
    /// Name given at minting.
    pub name: String,
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Address of the member's wallet.
    pub wallet_address: String,
    /// Number of the member's registration. It increases with each restart.
    pub incarnation: u64,
    /// True if the contract lists it as a voting member.
    pub seated: bool,
    /// `SELF`, `ALIVE`, `SUSPECTED`, `FAILED` or `UNKNOWN`.
    pub state: String,
    /// Present and true if it announced that it was stopping. Its state is then `UNKNOWN`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub left: bool,
    /// True if it reports that it is recovering from a restart and cannot vote yet.
    pub muted: bool,
    /// Its last applied log index, from its latest heartbeat.
    pub applied: u64,
    /// Host and port of its API, prefixed with `https://` if it uses TLS.
    pub http: Option<String>,
    /// Its peer endpoint, as listed in the contract.
    pub endpoint: String,
    /// Milliseconds since its last verified frame.
    pub last_heard_ms: Option<u64>,
    /// True if it is the leader.
    pub is_leader: bool,
    /// This node's verdict on its evidence.
    pub evidence: MemberEvidence,
}

/// The responding node's verdict on a member's evidence.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberEvidence {
    /// `admitted`, `refused`, `pending`, `unattested` or `self`. A peer can connect, become a voter and trade only if
    /// it is `admitted`, or `unattested` under `--insecure-unattested-peers`.
    pub standing: String,
    /// The verdict as text: `VERIFIED …`, `SIMULATED …`, or `REFUSED …` with the failed check.
    pub verdict: String,
    /// Expiry of the verdict in Unix seconds, or 0 if there is no verdict.
    pub until: u64,
    /// SHA-256 of its evidence document, as listed in the contract.
    pub hash: String,
    /// Expiry of its registration in Unix seconds.
    pub registered_until: u64,
}

/// `GET /health`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Health {
    /// `healthy`, or `unhealthy` if `health` is `false`.
    pub status: String,
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Unix time.
    pub timestamp: f64,
}
