//! Reads a frame's header without verifying it, to count the frame and find its claimed sender.

use super::batch::summarize;
use super::frame::{Frame, is_batch};
use super::group::PLAINTEXT;
use crate::ids::{Incarnation, Token};
use crate::message::{Kind, Message};
use crate::window::{Channel, channel};

/// The header of a plaintext frame. It is only as trustworthy as the frame's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Heading {
    /// The message type.
    pub kind: Kind,
    /// The claimed sender.
    pub sender: Token,
    /// The sender's incarnation.
    pub incarnation: Incarnation,
    /// The sequence number within its channel.
    pub sequence: u64,
}

impl Heading {
    /// Returns `None` for a malformed frame or an encrypted datagram.
    pub fn read(frame: &[u8]) -> Option<Self> {
        let frame = Frame::parse(frame, PLAINTEXT).ok()?;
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
        let frame = Frame::parse(bytes, PLAINTEXT).ok()?;
        if is_batch(bytes) {
            let (clock, batch) = frame.batch().ok()?;
            return Some(summarize(clock, &batch));
        }
        Message::decode(frame.kind, frame.body).ok()
    }

    /// Whether it is a trade message.
    pub fn is_causal(self) -> bool {
        channel(self.kind) == Channel::Causal
    }
}
