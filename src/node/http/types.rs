//! The JSON of the API, field by field. The prototype's names and shapes stay; fields are added, never
//! renamed. Only these files know them: the node converts by hand.

mod admission;
mod checks;
mod events;
mod trades;
mod verdict;
mod views;

pub use admission::*;
pub use checks::*;
pub use events::*;
pub use trades::*;
pub use verdict::*;
pub use views::*;

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The fields of `GET /status` about the node, its chain and its log.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Status {
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Name given at minting.
    pub name: String,
    /// NFT.
    pub token_id: u64,
    /// Address of the node's wallet.
    pub wallet_address: String,
    /// The same, under the prototype's later name.
    pub host_key_address: String,
    /// We are the leader in office.
    pub is_leader: bool,
    /// We are, and we are not handing the office over: increments are taken here.
    #[serde(default)]
    pub takes_writes: bool,
    /// As applied here; while `muted` it may be that of an older disk.
    pub counter_value: u64,
    /// Active members in the contract.
    pub total_active_nodes: u64,
    /// Ballots that an election needs.
    pub required_votes: u64,
    /// The leader's address; the zero address while nobody leads.
    pub current_leader: String,
    /// The leader's token; none while nobody leads, or whoever did has failed.
    pub leader_token: Option<u64>,
    /// Unix time.
    pub last_leader_heartbeat: Option<f64>,
    /// Term of the contract.
    pub term: u64,
    /// Our registration.
    pub incarnation: u64,
    /// We may not vote, sign or answer reads.
    pub muted: bool,
    /// How far this node has got: `waiting_for_agent` … `serving`, `fenced`.
    pub phase: String,
    /// The phase in one sentence.
    pub summary: String,
    /// What somebody must bring.
    pub missing: Vec<Missing>,
    /// The chain as seen here.
    pub chain: Chain,
    /// The log as held here.
    pub log: Log,
    /// The last term that the log itself names.
    pub log_term: Option<LogTerm>,
    /// The newest terms that the log names, oldest first; of those before them the ones that owners let begin although something was lost.
    pub log_terms: Vec<LogTerm>,
    /// How often the cluster started with muted voters.
    pub cold_starts: u64,
    /// How often owners went on although something was lost (`synod recover`).
    #[serde(default)]
    pub recoveries: u64,
    /// Datagrams.
    pub frames: Frames,
    /// Links.
    pub links: Links,
    /// Causal messages.
    pub ledger: Causal,
    /// Members that signed two different messages under one number; `/proofs` has both.
    #[serde(default)]
    pub contradictions: Vec<u64>,
    /// Refusals by our own gates.
    pub gate_refusals: BTreeMap<String, u64>,
    /// Elections that the engine began unasked; 0 or a bug.
    pub unasked_elections: u64,
    /// What this node's evidence is worth: `SIMULATED …`, `UNATTESTED …`.
    pub attestation: String,
    /// What an operator should look at.
    pub alarms: Vec<String>,
}

/// `GET /proofs`: what shows others that somebody was wrong. It holds trades, so strangers do not get it. Pages are of alarms.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Proofs {
    /// Entries that were no-ops, hex, by index: each is a leaf under the log's root.
    pub alarms: BTreeMap<u64, String>,
    /// Two different messages under one number, as this process has heard them; in every page.
    pub contradictions: Vec<Contradiction>,
    /// `from` of the next page, an index; null at the end.
    #[serde(default)]
    pub next: Option<u64>,
}

/// A member that contradicts itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Contradiction {
    /// NFT.
    pub token_id: u64,
    /// Its registration.
    pub incarnation: u64,
    /// The number that both messages have.
    pub sequence: u64,
    /// What it said twice: `frames`, `offers` or `answers`.
    pub what: String,
    /// Both as the member signed them, hex: whole frames, or bodies of TRADE_REQUEST or TRADE_CONFIRM with an empty clock.
    pub said: [String; 2],
}

/// Something that must come from outside.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Missing {
    /// What.
    pub what: String,
    /// What it should be.
    pub expected: String,
    /// What it is.
    pub found: String,
    /// What to do.
    pub remedy: String,
}

/// The chain.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Chain {
    /// EIP-155.
    pub chain_id: u64,
    /// Membership contract.
    pub contract: String,
    /// Endpoint, without secrets.
    pub rpc: String,
    /// Number of the block last read.
    pub block: Option<u64>,
    /// The last read succeeded; after a silence, with a block that is no older than what was read before it.
    pub reachable: bool,
    /// Why not: nothing is decided by the chain then, and nothing is sent to it.
    pub why: Option<String>,
    /// The wallet's, once it was looked at.
    pub gas: Option<Gas>,
}

/// What the wallet can pay for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Gas {
    /// Ether, as text: it has more digits than a number of JSON.
    pub balance: String,
    /// Most that an election costs at today's price, ether.
    pub election: String,
    /// How many of them the wallet pays.
    pub elections_left: u64,
    /// Fewer than ten.
    pub low: bool,
}

/// The log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Log {
    /// Hash of its first entry.
    pub log_id: Option<String>,
    /// Last durable entry.
    pub position: Position,
    /// Last committed index known here.
    pub committed: u64,
    /// Last index applied here.
    pub applied: u64,
    /// Its first entry on this disk; what came before is in the snapshot.
    pub begins: u64,
    /// Entries that stood on this disk alone, or on too few, and went since the start; nobody was told that they count.
    pub cut: u64,
    /// Entries that did not fit and did nothing, wholly or in part: each raised an alarm.
    #[serde(default)]
    pub skipped: u64,
    /// Over all that is applied: equal logs have equal roots (RFC 6962).
    pub root: String,
    /// The engine's word: leader, follower, learner …
    pub role: String,
    /// Why this node takes no part any more: its disk is broken, or its log is another one.
    pub fault: Option<String>,
    /// Why nothing is written here now: the disk is full. It goes on by itself when there is room.
    #[serde(default)]
    pub full: Option<String>,
}

/// A place in the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Position {
    /// The engine's own term; not the contract's.
    pub raft_term: u64,
    /// Index.
    pub index: u64,
}

/// A TermStart entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LogTerm {
    /// Contract's term.
    pub term: u64,
    /// Token of its leader.
    pub leader: u64,
    /// The leader's incarnation.
    pub incarnation: u64,
    /// Transaction that elected it.
    pub tx: String,
    /// Number of its block.
    pub block: u64,
    /// Tokens that voted although muted.
    pub voted_muted: Vec<u64>,
    /// Those of them whose owners accepted that something is lost.
    #[serde(default)]
    pub recovered: Vec<u64>,
}

/// Datagrams by kind or reason.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Frames {
    /// By kind.
    pub sent: BTreeMap<String, u64>,
    /// By kind.
    pub received: BTreeMap<String, u64>,
    /// By reason.
    pub refused: BTreeMap<String, u64>,
    /// Received, by way (`multicast`, `unicast`, `link`) and then by kind.
    pub by_way: BTreeMap<String, BTreeMap<String, u64>>,
}

/// Causal messages since the start.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Causal {
    /// Delivered, in causal order.
    pub delivered: u64,
    /// Known already.
    pub duplicates: u64,
    /// Had to wait for others.
    pub held: u64,
    /// Had no place to wait.
    pub dropped: u64,
    /// Questions after missing ones.
    pub asked: u64,
    /// Handed on to who missed them.
    pub relayed: u64,
    /// Of an incarnation that has ended.
    pub void: u64,
    /// Gaps that nobody could fill, and that count as history here.
    #[serde(default)]
    pub skipped: u64,
    /// Refused, by reason.
    pub refused: BTreeMap<String, u64>,
}

/// Links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Links {
    /// Now.
    pub open: u64,
    /// Handshakes with both hellos verified, dialled ones too.
    pub accepted: u64,
    /// By reason.
    pub refused: BTreeMap<String, u64>,
}

/// `GET /counter`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Counter {
    /// As applied here.
    pub value: u64,
    /// dstack instance id, hex.
    pub instance_id: String,
    /// We are the leader in office.
    pub is_leader: bool,
    /// Last index applied here.
    pub applied_index: u64,
    /// What the value misses at the most.
    pub consistency: super::Consistency,
}

/// `POST /increment`, added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Incremented {
    /// Always true; a refusal has another status.
    pub success: bool,
    /// The counter after it.
    pub new_value: u64,
    /// Which operation this was, from 1.
    pub operation_id: u64,
    /// Its log index.
    pub index: u64,
    /// Contract's term.
    pub term: u64,
}

/// `GET /log`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct LogPage {
    /// Oldest first.
    pub operations: Vec<Operation>,
    /// Of the whole log.
    pub total_operations: u64,
    /// The oldest one that is still told in detail, counted from 0.
    pub first: u64,
    /// `from` of the next page; null at the end.
    pub next: Option<u64>,
    /// Last index applied here.
    #[serde(default)]
    pub applied_index: u64,
    /// What the page misses at the most.
    #[serde(default)]
    pub consistency: super::Consistency,
}

/// One applied increment.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Operation {
    /// Unix time by the leader's clock.
    pub timestamp: f64,
    /// `increment`.
    pub operation: String,
    /// The counter after it.
    pub new_value: u64,
    /// By how much.
    pub count: u32,
    /// Address of the leader that added it.
    pub leader: String,
    /// Its log index.
    pub index: u64,
}

/// `GET /members`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Members {
    /// Instance ids, hex without 0x.
    pub active_instances: Vec<String>,
    /// How many.
    pub total_active: u64,
    /// In detail, by token.
    pub members: Vec<Member>,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Member {
    /// NFT.
    pub token_id: u64,
    /// Name given at minting.
    pub name: String,
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Wallet.
    pub wallet_address: String,
    /// Registration.
    pub incarnation: u64,
    /// Has a seat in the contract.
    pub seated: bool,
    /// `SELF`, `ALIVE`, `SUSPECTED`, `FAILED` or `UNKNOWN`.
    pub state: String,
    /// It says that it is muted.
    pub muted: bool,
    /// How much of the log it has, as its newest heartbeat says.
    pub applied: u64,
    /// Its API: host and port, behind `https://` if it speaks TLS.
    pub http: Option<String>,
    /// Its link, as the contract has it.
    pub endpoint: String,
    /// Milliseconds since its last verified frame.
    pub last_heard_ms: Option<u64>,
    /// Leader in office.
    pub is_leader: bool,
    /// What its evidence is worth here.
    pub evidence: MemberEvidence,
}

/// What a member's evidence is worth to the node that is asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct MemberEvidence {
    /// `admitted`, `refused`, `pending`, `unattested`, or `self`. Only the first has links, seats and trades (and
    /// `unattested`, which `--insecure-unattested-peers` lets in).
    pub standing: String,
    /// The verdict in words: `SIMULATED …`, `VERIFIED …`, `REFUSED …` with expected and found.
    pub verdict: String,
    /// End of that verdict, unix seconds; 0 = there is none.
    pub until: u64,
    /// SHA-256 of its evidence document, as the contract has it.
    pub hash: String,
    /// End of its registration, unix seconds.
    pub registered_until: u64,
}

/// `GET /health`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct Health {
    /// Always `healthy`: the process answers.
    pub status: String,
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Unix time.
    pub timestamp: f64,
}
