//! What is said, and by whom: ids, roster, canonical bytes, frames, ballots.
//!
//! Pure: no clock, socket, environment or randomness. Only a [`seal::Opener`] makes a
//! [`seal::Authentic`] or a [`batch::BatchFrame`], so the author of either is verified.

pub mod amount;
pub mod ballot;
pub mod batch;
pub mod bytes;
pub mod clock;
mod codec;
pub mod hello;
pub mod ids;
pub mod key;
pub mod merkle;
pub mod message;
pub mod request;
pub mod roster;
pub mod seal;
pub mod terms;
pub mod trace_context;
pub mod trade;
mod window;

pub use ballot::{Anchor, Ballot, Certificate, SignedBallot};
pub use clock::{Clock, Tick};
pub use ids::{Address, ClusterId, Hash, Incarnation, LogPosition, Term, Token};
pub use key::{SessionKey, SessionPublic};
pub use message::Message;
pub use request::Request;
pub use roster::{BlockRef, ChainView, Member};
pub use seal::{Authentic, group, group::GroupKey};
pub use terms::Terms;
pub use trace_context::TraceContext;
pub use trade::{Offer, TradeId, Wh};
