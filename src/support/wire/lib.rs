//! The wire format: ids, membership, canonical encoding, signed frames and ballots.
//!
//! The crate uses no clock, socket, environment or randomness. A received frame becomes a [`signed::Authentic`] or a
//! [`batch::BatchFrame`] only through a [`signed::Opener`], which verifies its author.

pub mod amount;
pub mod ballot;
pub mod batch;
pub mod bytes;
pub mod clock;
mod codec;
pub mod hello;
pub mod ids;
pub mod key;
pub mod member_list;
pub mod merkle;
pub mod message;
pub mod request;
pub mod signed;
pub mod terms;
pub mod trace_context;
pub mod trade;
mod window;

pub use ballot::{Anchor, Ballot, Certificate, SignedBallot};
pub use clock::{Clock, Tick};
pub use ids::{Address, ClusterId, Hash, Incarnation, LogPosition, Term, Token};
pub use key::{SessionKey, SessionPublic};
pub use member_list::{BlockRef, ChainView, Member};
pub use message::Message;
pub use request::Request;
pub use signed::{Authentic, group, group::GroupKey};
pub use terms::Terms;
pub use trace_context::TraceContext;
pub use trade::{Offer, TradeId, Wh};
