//! Energy credits between members, in three parts: `broadcast` delivers messages in causal order, `negotiation` uses it
//! to agree on trades, and `settlement` applies them from the log. See docs/design/ledger.md.
//!
//! The ledger does no I/O: it takes events and the time, and returns effects. Datagrams may be lost, duplicated or
//! reordered. Only the log moves credits, and it decides each trade once.

mod broadcast;
mod machine;
mod negotiation;
mod proof;
mod refusal;
mod settlement;

pub use broadcast::{Heard, Hearsay};
pub use machine::Ledger;
pub use negotiation::{DecisionError, Intent, Order, TradeDecision};
pub use proof::{Contradiction, Twice};
pub use refusal::{CausalStats, Refusal};
pub use settlement::{
    Accounts, Archived, Decision, Judgement, Query, Search, Session, Settlement, TradeRecord,
    Window, WrongTrade,
};

use std::sync::Arc;
use synod_wire::batch::Batch;
use synod_wire::clock::CLOCK_LEN_MAX;
use synod_wire::message::CausalRange;
use synod_wire::trade::Reply;
use synod_wire::{
    Authentic, Clock, ClusterId, Incarnation, Message, Offer, SessionKey, Token, TradeId, Wh,
};

/// The longest life of an offer, in log time from its receipt or validation. It keeps a compromised member's offer from
/// reserving credits for ever.
pub const OFFER_TTL_MAX_MS: u64 = 10 * 60_000;

/// This node's identity and signing key.
pub struct Identity {
    /// This node's token.
    pub token: Token,
    /// This node's registration.
    pub incarnation: Incarnation,
    /// The cluster that trade signatures are bound to.
    pub cluster: ClusterId,
    /// Signs frames and trades.
    pub session: Arc<SessionKey>,
}

/// Limits and times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The life of an offer, in log time.
    pub offer_ttl_ms: u64,
    /// The interval between copies of an undecided offer (`DS_MESSAGE_RETRY_DELAY`).
    pub resend_ms: u64,
    /// The most copies at that interval (`DS_MESSAGE_RETRY_COUNT`). After them or an answer, it is five times longer.
    pub resend_count: u32,
    /// Missing messages are requested after a random delay of up to this.
    pub ask_delay_ms: u64,
    /// The timeout of a request for missing messages, after which the next peer is asked.
    pub ask_again_ms: u64,
    /// The leader closes a session whose gap is not filled for this long.
    pub gap_ttl_ms: u64,
    /// The most held-back messages of one author.
    pub held_per_author_max: usize,
    /// The most held-back messages in total. Beyond that, the author with the most loses its highest numbers.
    pub held_max: usize,
    /// The most open requests of one author, including this node. With batches they may hold 16 times as many trades.
    pub open_per_author_max: usize,
    /// The most delivered frames of one author that are kept for retransmission.
    pub kept_per_author_max: usize,
    /// Whether an acceptable offer waits for the owner's decision. Otherwise it is accepted at once.
    pub owner_decides: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            offer_ttl_ms: 30_000,
            resend_ms: 300,
            resend_count: 5,
            ask_delay_ms: 40,
            ask_again_ms: 200,
            gap_ttl_ms: 10_000,
            held_per_author_max: 512,
            held_max: 4_096,
            open_per_author_max: 512,
            kept_per_author_max: 1_024,
            owner_decides: false,
        }
    }
}

/// The node's current status.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts {
    /// This machine's clock, in Unix milliseconds.
    pub wall_ms: u64,
    /// Log time as applied here.
    pub log_time_ms: u64,
    /// The leader of the highest known term.
    pub leader: Option<Token>,
    /// Whether this node is the working leader.
    pub is_leading: bool,
    /// Whether this node is up to date, and so may trade.
    pub may_speak: bool,
    /// A random seed for the delays of retransmission requests.
    pub rng: u64,
}

/// An input of the ledger.
#[expect(clippy::large_enum_variant, reason = "handed over once, never stored")]
pub enum Event {
    /// Time passed, or the log moved on.
    Tick(Facts),
    /// A causal message, or a request for missing ones.
    Frame {
        /// The verified message.
        message: Authentic<Message>,
        /// The frame as it arrived, for retransmission.
        bytes: Vec<u8>,
    },
    /// A client's trade request. `ticket` comes back in [`Notification`].
    Order {
        /// Chosen by the caller, and unique in this boot.
        ticket: u64,
        /// The request.
        order: Order,
    },
    /// An owner's decision about an open trade. See [`Ledger::may_say`].
    Decide {
        /// The trade.
        id: TradeId,
        /// The decision.
        decision: TradeDecision,
    },
    /// What the durable outbox held at this boot.
    Restore(Vec<Intent>),
    /// The last log index that an earlier boot reported to clients.
    Reported(u64),
    /// The answer to JOIN or [`Effect::AskClocks`]. Messages up to this clock are skipped. See [`Hearsay`].
    Baseline(Clock),
}

/// An action for the caller. Effects must be carried out in order.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation for each trade"
)]
pub enum Effect {
    /// Replace the outbox and sync it before any later effect.
    Keep(Vec<Intent>),
    /// Replace the outbox before any later effect, without waiting for the sync. Only clients wait for that: they get
    /// no [`Notification::Offered`] or [`Notification::AskedBefore`] until then, unless the log has decided the trade.
    /// `Negotiation::offer` says why that is safe.
    Note(Vec<Intent>),
    /// Like [`Self::Note`], as a change: append these lines to the outbox. Each has an offer.
    Added(Vec<Intent>),
    /// Like [`Self::Note`], as a change: remove the lines whose offers have these ids.
    Removed(Vec<TradeId>),
    /// Broadcast a new or repeated causal frame of this node.
    Spread {
        /// The kind of message, for metrics.
        kind: synod_wire::message::Kind,
        /// The signed frame.
        frame: Vec<u8>,
    },
    /// Send a member, over its link only, frames that it asked for or may have missed.
    Relay {
        /// The recipient.
        to: Token,
        /// The frames as their authors signed them.
        frames: Vec<Vec<u8>>,
    },
    /// Ask a member for missing messages.
    Ask {
        /// The recipient.
        to: Token,
        /// The missing messages.
        range: CausalRange,
    },
    /// Ask all members for their clocks, because none has all missing messages. The answer is [`Event::Baseline`].
    AskClocks,
    /// Tell a member, over its link only, that this node has discarded the messages that it asked for.
    Base {
        /// The recipient.
        to: Token,
        /// This node's incarnation.
        incarnation: Incarnation,
        /// This node's oldest remaining message.
        first: u64,
    },
    /// As the leader, write this entry, keeping the order. If the queue is full, call [`Ledger::not_taken`].
    Settle(Settlement),
    /// Like [`Self::Settle`], and in the same order.
    SettleBatch(Batch),
    /// As the leader, close a session whose gap cannot be filled.
    Close {
        /// The member.
        token: Token,
        /// Its incarnation.
        incarnation: Incarnation,
        /// Its last valid message.
        last: u64,
    },
    /// Outcomes up to this log index have been reported. Store the index, without waiting for the disk.
    Reported(u64),
    /// Notify clients.
    Notification(Notification),
}

/// A notification for clients.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "a box would cost an allocation for each trade"
)]
pub enum Notification {
    /// A request was sent as an offer.
    Offered {
        /// The request's ticket, or `None` after a restart.
        ticket: Option<u64>,
        /// The offer.
        offer: Offer,
    },
    /// A request was refused, and nothing was sent.
    Declined {
        /// The request's ticket.
        ticket: u64,
        /// The reason.
        why: Declined,
    },
    /// A request with this idempotency key was offered before, so nothing new is sent.
    AskedBefore {
        /// The ticket of the repeated request.
        ticket: u64,
        /// The earlier offer.
        offer: Offer,
    },
    /// A trade request was delivered here, in its causal order.
    Heard(Offer),
    /// An offer to this node waits for the owner's decision.
    Asks(Offer),
    /// An answer was delivered here, in its causal order.
    Answered(Offer, Reply),
    /// The log has decided one of this node's trades.
    Decided {
        /// The request's ticket, if it was made in this boot.
        ticket: Option<u64>,
        /// The outcome.
        record: TradeRecord,
    },
    /// A request is offered under a new id, because the incarnation that made its earlier offer has ended.
    OfferedAnew {
        /// The id that is void.
        void: TradeId,
        /// The new one.
        offer: Offer,
    },
    /// This offer will never be decided, because the session that made it has ended.
    Void(Offer),
    /// An offer to this node will never settle: its proposer signed two with one id, and the log has decided the other.
    Outdone {
        /// The offer that this node received.
        offer: Offer,
        /// The offer that the log decided.
        by: Offer,
    },
    /// A message waits for those before it.
    HeldBack {
        /// Its author.
        from: Token,
        /// Its number.
        sequence: u64,
    },
    /// A member's frame was refused by the rules of causal order.
    Refused {
        /// Its author.
        from: Token,
        /// The reason.
        why: Refusal,
    },
}

/// Why a trade request is not offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Declined {
    /// The counterparty is this node.
    #[error("Cannot trade with yourself")]
    SelfTrade,
    /// The amount is zero.
    #[error("the amount must be positive")]
    Zero,
    /// The counterparty is not a current member.
    #[error("Node {0} is not available in the system")]
    Unknown(Token),
    /// This node's balance, less its reservations, does not cover the amount.
    #[error("Cannot sell {amount} energy credits - insufficient balance ({available} available)")]
    Insufficient {
        /// The requested amount.
        amount: Wh,
        /// The available amount.
        available: Wh,
    },
    /// This node has restarted and has not caught up.
    #[error("this node is recovering after a restart; retry when it is ready")]
    Muted,
    /// The log does not list this session yet.
    #[error("this node's session is not in the log yet; retry in a moment")]
    NotListed,
    /// The log has closed this session, because a gap in its messages could not be filled.
    #[error(
        "this node's trade stream was closed because no peer received one of its messages; it starts a new session by itself when a quorum is healthy"
    )]
    Closed,
    /// A vector clock holds 32 members, and that many others have traded.
    #[error("the vector clock is full: {CLOCK_LEN_MAX} other members have traded")]
    NoRoom,
    /// Too many undecided trades.
    #[error("this node has {0} pending trades; wait until some are decided")]
    Busy(usize),
}

/// A trade that is under way, as seen here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OpenTrade {
    /// The offer.
    pub offer: Offer,
    /// The other side's reply, when it has been delivered here.
    pub reply: Option<Reply>,
    /// The trade waits for the decision of this node's owner.
    pub asks: bool,
}
