//! Replay protection: a sliding window for each sender and channel. Only verified frames advance it.

use crate::ids::{Incarnation, Token};
use crate::message::Kind;
use std::collections::BTreeMap;

/// A frame this far or further behind the newest of its sender and channel is refused.
pub const WINDOW_LEN: u64 = 128;

/// Heartbeats and control frames are numbered separately, so that a flood of one cannot push the other out of its
/// window. Causal frames have no window: their clocks order them, and any member may resend them at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Channel {
    Heartbeat,
    Control,
    Causal,
}

pub(crate) fn channel(kind: Kind) -> Channel {
    match kind {
        Kind::Heartbeat => Channel::Heartbeat,
        Kind::Join
        | Kind::JoinResponse
        | Kind::Leave
        | Kind::Election
        | Kind::Ok
        | Kind::Coordinator
        | Kind::BallotRequest
        | Kind::Ballot
        | Kind::BallotRefused
        | Kind::CausalAsk
        | Kind::CausalBase
        | Kind::CallElection
        | Kind::HandOver
        | Kind::Certificate => Channel::Control,
        Kind::TradeRequest | Kind::TradeConfirm => Channel::Causal,
    }
}

/// The replay windows of each sender's current incarnation.
#[derive(Clone, Default)]
pub struct Windows(BTreeMap<(Token, Channel), Window>);

#[derive(Clone, Copy)]
struct Window {
    incarnation: Incarnation,
    newest: u64,
    /// Bit k is set if `newest - k` was received.
    seen: u128,
}

impl Windows {
    pub(crate) fn is_fresh(
        &self,
        token: Token,
        channel: Channel,
        incarnation: Incarnation,
        sequence: u64,
    ) -> bool {
        let Some(w) = self
            .0
            .get(&(token, channel))
            .filter(|w| w.incarnation == incarnation)
        else {
            return true;
        };
        if sequence > w.newest {
            return true;
        }
        let age = w.newest - sequence;
        age < WINDOW_LEN && w.seen & (1 << age) == 0
    }

    pub(crate) fn mark(
        &mut self,
        token: Token,
        channel: Channel,
        incarnation: Incarnation,
        sequence: u64,
    ) {
        let fresh = Window {
            incarnation,
            newest: sequence,
            seen: 1,
        };
        let w = self.0.entry((token, channel)).or_insert(fresh);
        if w.incarnation != incarnation {
            *w = fresh;
        } else if sequence > w.newest {
            let step = sequence - w.newest;
            w.seen = if step < WINDOW_LEN { w.seen << step } else { 0 } | 1;
            w.newest = sequence;
        } else if w.newest - sequence < WINDOW_LEN {
            w.seen |= 1 << (w.newest - sequence);
        }
    }
}
