//! The interface between the basic routes and a node, with its arguments and errors. The HTTP tests implement it too.
//! Other routes use the `Node` extractor.

use crate::identity::attester::ChallengeRefused;
use crate::observe::events::{Events, Reader};
use futures_util::future::BoxFuture;
use std::any::Any;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use synod_api::types::{self, Consistency};
use synod_ledger::TradeDecision;
use synod_wire::{Address, Incarnation, Token, TraceContext, TradeId, Wh};
use tokio::sync::broadcast;

/// The operations behind the basic routes. A method that returns no future answers from local state.
pub trait Backend: Any + Send + Sync {
    /// The whole state, as far as this reader may know it.
    fn status(&self, reader: Reader) -> types::Status;
    /// Who is a member.
    fn members(&self) -> types::Members;
    /// What this node's work needs, part by part, in the order of a start.
    fn readiness(&self, reader: Reader) -> Vec<types::Part>;
    /// What a member's evidence is worth here, with every comparison; none = nobody who is a member.
    fn verdict(&self, token: Token) -> Option<types::MemberVerdict>;
    /// May counter and log be shown? A restarted node is muted: its disk may be an older one.
    fn readable(&self) -> Result<(), String>;
    /// The counter, as applied here.
    fn counter(&self) -> types::Counter;
    /// Applied increments from position `from` on (0, or the `next` of the page before), `limit` at most.
    fn log(&self, from: u64, limit: u32) -> types::LogPage;
    /// Ends when a read may be answered as it is wanted, or says why not.
    fn refresh(&self, wanted: Wanted) -> Pending<(), String>;
    /// Add; the future ends when the entry is applied, or is refused. True: it had been added before, under the same key.
    fn increment(&self, order: Increment) -> Pending<(types::Incremented, bool), IncrementRefused>;
    /// Everybody's credits, as applied here.
    fn balances(&self) -> types::Balances;
    /// Decided trades from position `from` on (as in [`Backend::log`]); undecided ones are in every page.
    fn trades(&self, from: u64, limit: u32) -> types::TradesPage;
    /// Causal messages delivered here.
    fn clock(&self) -> types::ClockView;
    /// Offer a trade. With `wait` the future ends when the log has decided or after [`TRADE_WAIT_MAX`], without it
    /// when the offer is on its way. True: an order of this name was offered before, and this is what became of it.
    fn trade(&self, order: types::TradeOrder) -> Pending<(types::TradeEnd, bool), TradeRefused>;
    /// The owner's word about an undecided trade; what became of it, in words.
    fn decide_trade(&self, id: TradeId, decision: TradeDecision) -> Pending<String, String>;
    /// What shows others that somebody was wrong: alarms from the entry `from` on, `limit` at most.
    fn proofs(&self, from: u64, limit: u32) -> types::Proofs;
    /// The response to `GET /peers`.
    fn peers(&self) -> types::Peers;
    /// The response to `GET /info`.
    fn info(&self) -> types::Info;
    /// The response to `GET /wallet-info`.
    fn wallet_info(&self) -> types::WalletInfo;
    /// What happens here.
    fn events(&self) -> Arc<Events>;
    /// Prometheus text.
    fn metrics(&self) -> String;
    /// An evidence document over a quote for this nonce, as JSON. `from` = none: somebody who may open the control socket.
    fn attestation(
        &self,
        from: Option<IpAddr>,
        nonce: [u8; 32],
    ) -> Pending<Vec<u8>, ChallengeRefused>;
    /// The registered evidence document; none before the registration.
    fn evidence(&self) -> Option<types::EvidenceDocument>;
    /// Who may sign for this node.
    fn boot(&self) -> Boot;
    /// The owner's signature under the adoption that this node waits for; what it did, in words.
    fn adopt(&self, signature: Vec<u8>) -> Pending<String, AdoptionRefused>;
    /// End the registration, then end the process; with `refund` the rest of the gas goes to the token's owner.
    fn leave(&self, refund: bool) -> Pending<String, String>;
    /// An election now; what became of it, in words.
    fn call_election(&self) -> Pending<String, String>;
    /// The owner accepts what a cold start lacks; what that is, in words.
    fn recover(&self) -> Pending<String, String>;

    /// Control socket only: the prompt's event lines, each without its newline: the last ones so far, and those from
    /// now on.
    fn lines(&self) -> (Vec<String>, broadcast::Receiver<String>);
    /// Control socket only: leave the cluster and end the process.
    fn quit(&self);
}

/// A trade that is undecided by then is answered as it is. Shorter than the guard's limit for any answer.
pub(super) const TRADE_WAIT_MAX: Duration = Duration::from_secs(25);

pub(super) type Shared = Arc<dyn Backend>;
pub(super) type Pending<T, E> = BoxFuture<'static, Result<T, E>>;

/// Whose node this is, and which boot of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Boot {
    /// The NFT.
    pub token: Token,
    /// 0 before it has registered.
    pub incarnation: Incarnation,
    /// Who holds the token, as the contract was read last.
    pub owner: Option<Address>,
}

/// What has to be applied before the answer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    /// See [`Consistency`].
    pub consistency: Consistency,
    /// At least up to this entry; 0 = any.
    pub min_index: u64,
    /// The client's own name for the request, for the leader's log.
    pub traced: Option<TraceContext>,
}

/// What a client wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Increment {
    /// By how much.
    pub count: u32,
    /// Asked again under this name, it is added once.
    pub key: Option<String>,
    /// A follower may pass it on to the leader.
    pub forward: bool,
    /// The client's own name for the request, for the leader's log.
    pub traced: Option<TraceContext>,
}

/// Whom to ask instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// Its token.
    pub token: u64,
    /// Its wallet, 0x and 40 hex digits.
    pub wallet: String,
    /// The address of its API, if it has sent one.
    pub url: Option<String>,
}

/// Why nothing was added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IncrementRefused {
    /// This node is not the working leader.
    NotLeader { leader: Option<LeaderHint> },
    /// Not now: no quorum, muted, too busy.
    Unavailable { why: String, retry_after_s: u64 },
    /// The key was used for another increment.
    OtherBody { count: u32 },
    /// Proposed, but neither applied nor refused in time: it may still be committed.
    Unknown { why: String },
}

/// Why an order did not become a trade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TradeRefused {
    /// With oneself.
    SelfTrade,
    /// Of nothing.
    NotPositive,
    /// The other side is no member.
    UnknownNode { with: u64, active: Vec<u64> },
    /// Our own balance, less what is reserved, does not cover it.
    Insufficient { amount: Wh, available: Wh },
    /// Not now: muted, not registered yet, too many undecided trades, stopping.
    Unavailable { why: String, retry_after_s: u64 },
    /// Not by this boot of this node; the reason says what helps.
    Barred { why: String },
    /// Its key was used for another order.
    OtherOrder {
        /// What that one became.
        id: TradeId,
    },
    /// It was handed over, and nobody can say what became of it: it may still settle.
    OutcomeUnknown { why: String },
}

/// Why nothing was adopted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdoptionRefused {
    /// This node does not wait for it.
    NotAsked {
        /// What it does instead.
        phase: String,
    },
    /// Not the owner's, or under something else.
    Wrong {
        /// Expected, found, remedy.
        why: String,
    },
    /// The contract, or the disk, cannot be asked now.
    Unavailable {
        /// Why.
        why: String,
    },
}
