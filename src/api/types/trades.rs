//! Balances, trades and the clock. An amount is a JSON number of credits; the whole watt-hours beside it
//! (`*_wh`) are the exact figure.

use crate::types::Consistency;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use synod_wire::trade::Side;
use synod_wire::{Terms, Wh};

/// `GET /balances`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Balances {
    /// Every member's balance, ordered by token id.
    pub balances: Vec<Balance>,
    /// Sum of all balances, in credits.
    pub total: f64,
    /// The same in watt-hours.
    pub total_wh: u64,
    /// Total ever issued, in watt-hours. It always equals `total_wh`.
    pub issued_wh: u64,
    /// Credits that this node has reserved for pending trades.
    pub reserved: f64,
    /// The same in watt-hours.
    pub reserved_wh: u64,
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Token id of the responding node.
    pub token_id: u64,
    /// The responding node's balance, in credits.
    pub balance: f64,
    /// The same in watt-hours.
    pub balance_wh: u64,
    /// Last log index applied on this node.
    pub applied_index: u64,
    /// Consistency of this read.
    #[serde(default)]
    pub consistency: Consistency,
}

/// One member's balance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Balance {
    /// Token id of the node's NFT.
    pub token_id: u64,
    /// Name given at minting.
    pub name: String,
    /// Credits.
    pub balance: f64,
    /// The same in watt-hours.
    pub balance_wh: u64,
}

/// Status of a trade.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum TradeStatus {
    /// Offered. This node has not seen the counterparty's response.
    #[default]
    Open,
    /// The counterparty accepted, but the trade is not committed yet.
    Confirmed,
    /// Committed. The credits have moved.
    Settled,
    /// The counterparty rejected the trade, or it failed validation in the log.
    Refused,
    /// The counterparty did not confirm in time.
    Expired,
}

/// One trade. Fields that describe the outcome are null while it is pending.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Trade {
    /// `proposer-incarnation-sequence`.
    pub id: String,
    /// `SELL` or `BUY`, from the proposer's point of view.
    #[serde(rename = "type")]
    pub side: String,
    /// Token id of the node that offered the trade.
    pub proposer: u64,
    /// Token id of the counterparty.
    pub with: u64,
    /// Token id of the node that gives the credits.
    pub payer: u64,
    /// Token id of the node that receives the credits.
    pub payee: u64,
    /// Credits.
    pub amount: f64,
    /// The same in watt-hours.
    pub amount_wh: u64,
    /// Total price, such as `4.20`, in a currency that both parties agree on.
    #[serde(default)]
    pub price: Option<String>,
    /// The proposer's note.
    #[serde(default)]
    pub note: Option<String>,
    /// Status of the trade.
    pub status: TradeStatus,
    /// Why it was refused or has expired.
    pub reason: Option<String>,
    /// True if the trade is waiting for this node's owner to accept or reject it.
    #[serde(default)]
    pub asks_you: bool,
    /// Log index of the outcome.
    pub index: Option<u64>,
    /// Merkle root of the log at that index.
    #[serde(default)]
    pub root: Option<String>,
    /// Unix time of the outcome, by the leader's clock.
    pub timestamp: Option<f64>,
    /// The payer's balance after it.
    pub payer_balance_wh: Option<u64>,
    /// The payee's balance after it.
    pub payee_balance_wh: Option<u64>,
}

/// `GET /trades`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TradesPage {
    /// Finished trades, oldest first.
    pub trades: Vec<Trade>,
    /// Up to 2,048 pending trades known to this node. Repeated on every page.
    pub open: Vec<Trade>,
    /// Number of finished trades in the whole log.
    pub total_trades: u64,
    /// `from` of the next page. Null on the last page.
    pub next: Option<u64>,
    /// Last log index applied on this node.
    #[serde(default)]
    pub applied_index: u64,
    /// Consistency of this read.
    #[serde(default)]
    pub consistency: Consistency,
}

/// `GET /clock`: this node's vector clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClockView {
    /// Sequence numbers by token id.
    pub clock: BTreeMap<u64, u64>,
    /// The same with incarnations.
    pub entries: Vec<ClockEntry>,
    /// Messages buffered for causal delivery.
    pub buffered: u64,
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Last log index applied on this node.
    #[serde(default)]
    pub applied_index: u64,
    /// Consistency of this read with respect to the replicated log.
    #[serde(default)]
    pub consistency: Consistency,
}

/// One member's entry in the vector clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClockEntry {
    /// Token id of the node's NFT.
    pub token_id: u64,
    /// Number of the member's registration.
    pub incarnation: u64,
    /// Messages delivered from that incarnation.
    pub sequence: u64,
}

/// What `POST /trades` asks for, checked: the amount is positive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TradeOrder {
    /// Which way.
    pub side: Side,
    /// Token id of the counterparty.
    pub with: u64,
    /// How much.
    pub amount: Wh,
    /// Price, note, and the name by which it may be asked for again.
    pub terms: Terms,
    /// Answer when it is decided, not when it is on its way.
    pub wait: bool,
}

/// Response to `POST /trades`. The HTTP status depends on `trade.status`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TradeEnd {
    /// True if the trade settled.
    pub success: bool,
    /// The trade in its current state.
    pub trade: Trade,
}

impl From<Trade> for TradeEnd {
    fn from(trade: Trade) -> Self {
        Self {
            success: trade.status == TradeStatus::Settled,
            trade,
        }
    }
}
