//! The frame: what one member says, signed. `seal` makes one, `open` is the only way to an [`Authentic`] message. Over the
//! network a frame goes sealed (`seal/group.rs`), and `unseal` comes first. The order of checks is the order of their cost, so a
//! stranger is cheap to refuse: length, magic, version, seal, cluster, known sender, addressee, replay window *consulted*;
//! the seal opened; signature, content, window *moved*.
//!
//! ```text
//! 0     4        5      6     7    8        40      48           56  64        72        74
//! magic version  seal   kind  fmt  cluster  sender  incarnation  to  sequence  body len  body … signature(64)
//! ```
//! Byte 5 says how the body is sealed: 0, readable, inside a link, which is TLS; 1 in a datagram. Neither is taken for the other.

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
use group::{Claim, GroupKey, READABLE, SEALED};
use sha2::{Digest, Sha256};

pub use crate::window::{WINDOW_LEN, Windows};
pub use heading::Heading;

/// The first four bytes.
pub const MAGIC: [u8; 4] = *b"SYND";
/// The only version spoken.
pub const VERSION: u8 = 1;
/// Longer datagrams are refused unread; larger things travel over the link.
pub const FRAME_LEN_MAX: usize = 1_200;
pub(crate) const HEADER_LEN: usize = 74;
/// Where a frame says how it is sealed.
pub(crate) const SEAL_AT: usize = 5;
const SIGNATURE_LEN: usize = 64;
/// The format, in byte 7, of every frame that carries no batch.
const SINGLE: u8 = 0;
/// The format of a frame that carries one.
const BATCH: u8 = 1;

/// Something whose author is known. Only this crate makes one.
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

    /// Who said it.
    pub fn from(&self) -> Token {
        self.from
    }

    /// In which incarnation.
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Its number on its channel in this incarnation; a hello has 0.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// What was said.
    pub fn value(&self) -> &T {
        &self.value
    }

    /// What was said.
    pub fn into_value(self) -> T {
        self.value
    }
}

/// Registered sessions: whose frames are read at all.
pub trait Sessions {
    /// The current incarnation and session key of an active member.
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)>;
}

/// Why a datagram was not read. Counted by [`Refused::label`]; nothing is answered.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Longer than any frame or shorter than a header.
    #[error("{len} bytes; a frame has {} to {FRAME_LEN_MAX}", HEADER_LEN + SIGNATURE_LEN)]
    Length {
        /// Its length.
        len: usize,
    },
    /// No magic: noise, or a JSON datagram of the Python prototype.
    #[error("not a frame")]
    NotAFrame,
    /// A version, seal or reserved byte that we do not speak.
    #[error("unsupported {field}: expected {expected}, found {found}")]
    Unspoken {
        /// Which header field.
        field: &'static str,
        /// What we speak.
        expected: u8,
        /// What stood there.
        found: u8,
    },
    /// A frame of another cluster.
    #[error("frame of another cluster: expected {expected}, found {found}")]
    OtherCluster {
        /// Ours.
        expected: Hash,
        /// Theirs.
        found: Hash,
    },
    /// The token has no active registration (that we know of).
    #[error("token {token} is not a registered member")]
    UnknownSender {
        /// Who it claims to be.
        token: Token,
    },
    /// A session that was fenced, or one we have not read from the chain yet.
    #[error("token {token}: expected incarnation {expected}, found {found}")]
    OtherIncarnation {
        /// Who it claims to be.
        token: Token,
        /// What the contract says.
        expected: Incarnation,
        /// What the frame says.
        found: Incarnation,
    },
    /// For another member.
    #[error("frame of token {token} is for token {to}")]
    NotForMe {
        /// Sender.
        token: Token,
        /// Addressee.
        to: Token,
    },
    /// Seen before, or too old to know.
    #[error("frame {sequence} of token {token} is a replay or too old")]
    Replayed {
        /// Who it claims to be.
        token: Token,
        /// Its number.
        sequence: u64,
    },
    /// A datagram that everybody can read, or could have written into.
    #[error("a frame arrived unencrypted over UDP")]
    Readable,
    /// Not sealed with the key of this app's members, or changed on its way.
    #[error(
        "cannot decrypt a datagram of token {token}: it is forged, or that member runs another app"
    )]
    Seal {
        /// Who it claims to be.
        token: Token,
    },
    /// Not signed by the registered session key.
    #[error("bad signature on a frame of token {token}")]
    Signature {
        /// Who it claims to be.
        token: Token,
    },
    /// Signed nonsense: a fault of that member.
    #[error("frame of token {token}: {why}")]
    Body {
        /// Who signed it.
        token: Token,
        /// What is wrong.
        why: BadBytes,
    },
}

impl Refused {
    /// For counters.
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
            Self::Seal { .. } => "seal",
            Self::Signature { .. } => "signature",
            Self::Body { .. } => "body",
        }
    }
}

/// Makes this session's frames: every frame has a number of its own, from 0 at boot.
pub struct Sealer {
    cluster: ClusterId,
    me: Token,
    incarnation: Incarnation,
    heartbeats: u64,
    controls: u64,
}

impl Sealer {
    /// For one session of one member.
    pub fn new(cluster: ClusterId, me: Token, incarnation: Incarnation) -> Self {
        Self {
            cluster,
            me,
            incarnation,
            heartbeats: 0,
            controls: 0,
        }
    }

    /// One frame, for `to` or for all.
    ///
    /// A causal message is numbered by its clock and always for all, whatever `to` says.
    pub fn seal(&mut self, key: &SessionKey, to: Option<Token>, message: &Message) -> Vec<u8> {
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
            .u8(READABLE)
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

/// Who is reading.
#[derive(Clone, Copy)]
pub struct Opener {
    /// Frames of other clusters are refused.
    pub cluster: ClusterId,
    /// Frames for other members are refused.
    pub me: Token,
}

impl Opener {
    /// What the header of a datagram from anywhere tells, without a copy of it and without anybody's key: may it be of a
    /// member that we read?
    pub fn glance<'a>(
        &self,
        datagram: &'a [u8],
        sessions: &dyn Sessions,
        windows: &Windows,
    ) -> Result<Claim<'a>, Refused> {
        let frame = Frame::parse(datagram, SEALED)?;
        let session = self.expect(&frame, sessions, windows)?;
        Ok(Claim {
            datagram,
            kind: frame.kind,
            author: frame.sender,
            session,
        })
    }

    /// [`Self::glance`] and [`Claim::unseal`].
    pub fn unseal(
        &self,
        datagram: &[u8],
        group: &GroupKey,
        sessions: &dyn Sessions,
        windows: &Windows,
    ) -> Result<Vec<u8>, Refused> {
        self.glance(datagram, sessions, windows)?.unseal(group)
    }

    /// A frame out of a datagram or a link: whose message is it? The list of checks is at the top of this file.
    pub fn open(
        &self,
        frame: &[u8],
        sessions: &dyn Sessions,
        windows: &mut Windows,
    ) -> Result<Authentic<Message>, Refused> {
        let frame = Frame::parse(frame, READABLE)?;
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

    /// What a header alone tells: the session that must have signed this, or why we need not look.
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
