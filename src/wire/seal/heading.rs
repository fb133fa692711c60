//! What the header of a frame says of itself: enough to count it, and to know whose word it claims to be, before anything is verified.

use super::batch::summarize;
use super::frame::{Frame, is_batch};
use super::group::READABLE;
use crate::ids::{Incarnation, Token};
use crate::message::{Kind, Message};
use crate::window::{Channel, channel};

/// Of a frame as links carry it. It is as true as whoever handed it over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heading {
    /// What kind of message.
    pub kind: Kind,
    /// Whose.
    pub sender: Token,
    /// In which incarnation.
    pub incarnation: Incarnation,
    /// Its number on its channel.
    pub sequence: u64,
}

impl Heading {
    /// None: no frame, or one that is sealed as in a datagram.
    pub fn read(frame: &[u8]) -> Option<Self> {
        let frame = Frame::parse(frame, READABLE).ok()?;
        Some(Self {
            kind: frame.kind,
            sender: frame.sender,
            incarnation: frame.incarnation,
            sequence: frame.sequence,
        })
    }

    /// Decodes a frame without checking its signature. Use it only to display a frame that this node signed or has
    /// already verified. For a batch it returns [`crate::batch::BatchFrame::summary`].
    pub fn unverified_message(bytes: &[u8]) -> Option<Message> {
        let frame = Frame::parse(bytes, READABLE).ok()?;
        if is_batch(bytes) {
            let (clock, batch) = frame.batch().ok()?;
            return Some(summarize(clock, &batch));
        }
        Message::decode(frame.kind, frame.body).ok()
    }

    /// A part of a trade.
    pub fn is_causal(self) -> bool {
        channel(self.kind) == Channel::Causal
    }
}
