//! Causal broadcast with vector clocks. It sees a message only as a [`Payload`], and the log only as a [`Membership`].

mod baseline;
mod gap;
mod queue;
mod repair;

pub use baseline::{Heard, Hearsay};
pub(crate) use queue::{Arrival, Envelope};

use crate::Settings;
use synod_wire::{Clock, Incarnation, Token};

/// The members' sessions, according to the applied log.
pub(crate) trait Membership {
    /// The current members, in ascending order.
    fn tokens(&self) -> impl Iterator<Item = Token>;
    /// The incarnation of a current member.
    fn listed(&self, token: Token) -> Option<Incarnation>;
    fn was_ever_listed(&self, token: Token) -> bool;
    /// The last valid message of an incarnation that the log has closed.
    fn closed(&self, token: Token, incarnation: Incarnation) -> Option<u64>;

    /// Whether a later incarnation is listed, or the member has left.
    fn has_ended(&self, token: Token, incarnation: Incarnation) -> bool {
        let listed = self.listed(token);
        listed.map_or_else(|| self.was_ever_listed(token), |it| it > incarnation)
    }
}

/// A decoded message of the application.
pub(crate) trait Payload: Clone {
    type Log: Membership;
    fn clock(&self) -> Option<&Clock>;
    /// The memory that a held message takes in addition to its frame.
    fn size_bytes(&self) -> usize;
    /// A message is held back until the application can read it.
    fn is_readable(&self, log: &Self::Log) -> bool;
}

pub(crate) struct Broadcast<P> {
    pub queue: queue::Queue<P>,
    pub repair: repair::Repair,
    /// What the members had delivered when this node joined. It waits until the log has advanced enough to check it.
    pub baseline: Option<Clock>,
}

impl<P: Payload> Broadcast<P> {
    pub(crate) fn new(settings: &Settings, me: Token, incarnation: Incarnation) -> Self {
        Self {
            queue: queue::Queue::new(settings, me, incarnation),
            repair: repair::Repair::default(),
            baseline: None,
        }
    }
}
