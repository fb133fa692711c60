//! Frames: signed messages between members. `sign` signs one, and `open` verifies one and returns an [`Authentic`]
//! message. A frame sent by UDP is also encrypted (`signed/group.rs`), and `decrypt` decrypts it first.
//!
//! The cheapest checks run first, so that unauthenticated traffic costs little: length, magic, version, byte 5,
//! cluster, sender, recipient, replay window, decryption, signature and body. Only then does the replay window advance.
//!
//! ```text
//! 0     4        5      6     7    8        40      48           56  64        72        74
//! magic version  flag   kind  fmt  cluster  sender  incarnation  to  sequence  body len  body … signature(64)
//! ```
//!
//! Byte 5 is 0 for plaintext inside a TLS link, and 1 for an encrypted datagram. Each transport refuses the other
//! value.

pub(crate) mod batch;
pub(crate) mod frame;
pub mod group;
mod heading;

use crate::bytes::{BadBytes, Writer};
use crate::ids::{ClusterId, Hash, Incarnation, Token};
use crate::key::{SessionKey, SessionPublic};
use crate::message::{Kind, Message};
use crate::window::{Channel, channel};
use frame::Frame;
use group::{Claim, ENCRYPTED, GroupKey, PLAINTEXT};
use sha2::{Digest, Sha256};

pub use crate::window::{WINDOW_LEN, Windows};
pub use heading::Heading;

/// The first four bytes.
pub const MAGIC: [u8; 4] = *b"SYND";
/// The only supported version.
pub const VERSION: u8 = 1;
/// Longer datagrams are refused without parsing. Larger frames use the link.
pub const FRAME_LEN_MAX: usize = 1_200;
pub(crate) const HEADER_LEN: usize = 74;
/// The offset of the byte that says whether a frame is encrypted.
pub(crate) const ENCRYPTION_FLAG_AT: usize = 5;
const SIGNATURE_LEN: usize = 64;
/// The format, in byte 7, of every frame that carries no batch.
const SINGLE: u8 = 0;
/// The format of a frame that carries a batch.
const BATCH: u8 = 1;

/// A value whose author has been verified. Only this crate can create one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Authentic<T> {
    from: Token,
    incarnation: Incarnation,
    sequence: u64,
    value: T,
}

impl<T> Authentic<T> {
    pub(crate) fn vouch(from: Token, incarnation: Incarnation, sequence: u64, value: T) -> Self {
        Self {
            from,
            incarnation,
            sequence,
            value,
        }
    }

    /// The author.
    pub fn from(&self) -> Token {
        self.from
    }

    /// The author's incarnation.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The sequence number within its channel and incarnation. A hello has 0.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// The verified value.
    pub fn value(&self) -> &T {
        &self.value
    }

    /// Returns the verified value.
    pub fn into_value(self) -> T {
        self.value
    }
}

/// The registered sessions. Frames from any other sender are refused.
pub trait Sessions {
    /// The current incarnation and session key of an active member.
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)>;
}

/// Why a frame or datagram was refused. Refusals are counted by [`Refused::label`], and the sender gets no reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// The frame is too long or too short, or its length does not match its header.
    #[error("{len} bytes; a frame has {} to {FRAME_LEN_MAX}", HEADER_LEN + SIGNATURE_LEN)]
    Length {
        /// Its length.
        len: usize,
    },
    /// The magic bytes are missing.
    #[error("not a frame")]
    NotAFrame,
    /// The version, encryption byte, kind or format is not supported.
    #[error("unsupported {field}: expected {expected}, found {found}")]
    Unspoken {
        /// The name of the header field.
        field: &'static str,
        /// The supported value.
        expected: u8,
        /// The value in the frame.
        found: u8,
    },
    /// A frame of another cluster.
    #[error("frame of another cluster: expected {expected}, found {found}")]
    OtherCluster {
        /// This node's cluster.
        expected: Hash,
        /// The frame's cluster.
        found: Hash,
    },
    /// This node knows no active registration for the token.
    #[error("token {token} is not a registered member")]
    UnknownSender {
        /// The claimed sender.
        token: Token,
    },
    /// The session has been fenced, or this node has not read its registration from the chain yet.
    #[error("token {token}: expected incarnation {expected}, found {found}")]
    OtherIncarnation {
        /// The claimed sender.
        token: Token,
        /// The incarnation in the contract.
        expected: Incarnation,
        /// The incarnation in the frame.
        found: Incarnation,
    },
    /// The frame is for another member, or is this node's own.
    #[error("frame of token {token} is for token {to}")]
    NotForMe {
        /// Sender.
        token: Token,
        /// Recipient.
        to: Token,
    },
    /// The frame is a duplicate, or is older than the replay window.
    #[error("frame {sequence} of token {token} is a replay or too old")]
    Replayed {
        /// The claimed sender.
        token: Token,
        /// The frame's sequence number.
        sequence: u64,
    },
    /// The datagram is not encrypted.
    #[error("a frame arrived unencrypted over UDP")]
    Readable,
    /// Decryption failed: the sender does not have this app's group key, or the datagram was altered.
    #[error(
        "cannot decrypt a datagram of token {token}: it is forged, or that member runs another app"
    )]
    Decryption {
        /// The claimed sender.
        token: Token,
    },
    /// Not signed by the registered session key.
    #[error("bad signature on a frame of token {token}")]
    Signature {
        /// The claimed sender.
        token: Token,
    },
    /// The body is malformed. Unless the frame carries a batch, its signature is valid, so the sender is faulty.
    #[error("frame of token {token}: {why}")]
    Body {
        /// The sender.
        token: Token,
        /// The decoding error.
        why: BadBytes,
    },
}

impl Refused {
    /// The label for metrics.
    pub fn label(&self) -> &'static str {
        match self {
            Self::Length { .. } => "length",
            Self::NotAFrame => "not a frame",
            Self::Unspoken { .. } => "version",
            Self::OtherCluster { .. } => "other cluster",
            Self::UnknownSender { .. } => "unknown sender",
            Self::OtherIncarnation { .. } => "other incarnation",
            Self::NotForMe { .. } => "not for me",
            Self::Replayed { .. } => "replayed",
            Self::Readable => "readable",
            Self::Decryption { .. } => "seal",
            Self::Signature { .. } => "signature",
            Self::Body { .. } => "body",
        }
    }
}

/// Numbers and signs the frames of one session. The heartbeat and control channels each count from 0.
pub struct FrameSigner {
    cluster: ClusterId,
    me: Token,
    incarnation: Incarnation,
    heartbeats: u64,
    controls: u64,
}

impl FrameSigner {
    /// Starts the sequence numbers of a new session.
    pub fn new(cluster: ClusterId, me: Token, incarnation: Incarnation) -> Self {
        Self {
            cluster,
            me,
            incarnation,
            heartbeats: 0,
            controls: 0,
        }
    }

    /// Signs a frame for `to`, or a broadcast if that is `None`.
    ///
    /// A causal message is always a broadcast, and takes its sequence number from its clock.
    pub fn sign(&mut self, key: &SessionKey, to: Option<Token>, message: &Message) -> Vec<u8> {
        let counter = match channel(message.kind()) {
            Channel::Heartbeat => &mut self.heartbeats,
            Channel::Control => &mut self.controls,
            Channel::Causal => {
                let sequence = message.clock().map_or(0, |c| c.tick(self.me).sequence);
                return self.frame(key, None, sequence, message);
            }
        };
        let sequence = *counter;
        *counter += 1;
        self.frame(key, to, sequence, message)
    }

    fn frame(
        &self,
        key: &SessionKey,
        to: Option<Token>,
        sequence: u64,
        message: &Message,
    ) -> Vec<u8> {
        let mut frame = self.unsigned(message.kind(), SINGLE, to, sequence, &message.encode());
        frame.extend(key.sign(&digest(&frame)));
        frame
    }

    fn unsigned(
        &self,
        kind: Kind,
        format: u8,
        to: Option<Token>,
        sequence: u64,
        body: &[u8],
    ) -> Vec<u8> {
        Writer::from(Vec::with_capacity(HEADER_LEN + body.len() + SIGNATURE_LEN))
            .fixed(&MAGIC)
            .u8(VERSION)
            .u8(PLAINTEXT)
            .u8(kind as u8)
            .u8(format)
            .fixed(&self.cluster.0.0)
            .u64(self.me.0)
            .u64(self.incarnation.0)
            .u64(to.map_or(0, |token| token.0))
            .u64(sequence)
            .u16(u16::try_from(body.len()).expect("every message is shorter than 64 KiB"))
            .fixed(body)
            .done()
    }
}

fn digest(signed: &[u8]) -> [u8; 32] {
    Sha256::new()
        .chain_update(b"synod/frame/v1\0")
        .chain_update(signed)
        .finalize()
        .into()
}

/// Verifies the frames that this node receives.
#[derive(Clone, Copy)]
pub struct Opener {
    /// Frames of other clusters are refused.
    pub cluster: ClusterId,
    /// Frames for other members are refused.
    pub me: Token,
}

impl Opener {
    /// Checks whether an untrusted datagram's header names a known session. It copies nothing and does no cryptography.
    pub fn glance<'a>(
        &self,
        datagram: &'a [u8],
        sessions: &dyn Sessions,
        windows: &Windows,
    ) -> Result<Claim<'a>, Refused> {
        let frame = Frame::parse(datagram, ENCRYPTED)?;
        let session = self.expect(&frame, sessions, windows)?;
        Ok(Claim {
            datagram,
            kind: frame.kind,
            author: frame.sender,
            session,
        })
    }

    /// [`Self::glance`] and [`Claim::decrypt`].
    pub fn decrypt(
        &self,
        datagram: &[u8],
        group: &GroupKey,
        sessions: &dyn Sessions,
        windows: &Windows,
    ) -> Result<Vec<u8>, Refused> {
        self.glance(datagram, sessions, windows)?.decrypt(group)
    }

    /// Verifies a frame from a link or a decrypted datagram. The module documentation lists the checks.
    pub fn open(
        &self,
        frame: &[u8],
        sessions: &dyn Sessions,
        windows: &mut Windows,
    ) -> Result<Authentic<Message>, Refused> {
        let frame = Frame::parse(frame, PLAINTEXT)?;
        frame.expect_format(SINGLE)?;
        let session = self.expect(&frame, sessions, windows)?;
        let (token, incarnation) = (frame.sender, frame.incarnation);
        let signature = frame.trailer.try_into();
        if !signature.is_ok_and(|signature| session.verify(&digest(frame.signed), signature)) {
            return Err(Refused::Signature { token });
        }
        let message =
            Message::decode(frame.kind, frame.body).map_err(|why| Refused::Body { token, why })?;
        match channel(frame.kind) {
            Channel::Causal => frame.check_causal(&message)?,
            channel @ (Channel::Heartbeat | Channel::Control) => {
                windows.mark(token, channel, incarnation, frame.sequence)
            }
        }
        Ok(Authentic::vouch(
            token,
            incarnation,
            frame.sequence,
            message,
        ))
    }

    /// Checks the header, and returns the key that must have signed the frame.
    fn expect(
        &self,
        frame: &Frame<'_>,
        sessions: &dyn Sessions,
        windows: &Windows,
    ) -> Result<SessionPublic, Refused> {
        frame.expect_cluster(self.cluster)?;
        let (token, sequence) = (frame.sender, frame.sequence);
        let (expected, session) = sessions
            .session(token)
            .ok_or(Refused::UnknownSender { token })?;
        if expected != frame.incarnation {
            return Err(Refused::OtherIncarnation {
                token,
                expected,
                found: frame.incarnation,
            });
        }
        if token == self.me || frame.to.0 != 0 && frame.to != self.me {
            return Err(Refused::NotForMe {
                token,
                to: frame.to,
            });
        }
        let channel = channel(frame.kind);
        if channel != Channel::Causal && !windows.is_fresh(token, channel, expected, sequence) {
            return Err(Refused::Replayed { token, sequence });
        }
        Ok(session)
    }
}
