//! Why a handshake failed or a link was refused, with each reason's metric label and wire code.

use super::{EVIDENCE_WITHIN, LinkError};
use crate::endpoint::Endpoint;
use crate::tls::PinDiffers;
use std::io;
use synod_wire::Token;
use synod_wire::hello::HelloRefused;

/// The index of a label is its code on the wire.
pub(super) const REASONS: [&str; 20] = [
    "tls",
    "slow",
    "gone",
    "busy",
    "not_a_hello",
    "signature",
    "unknown_sender",
    "cluster",
    "log_id",
    "token",
    "incarnation",
    "certificate_key",
    "peer",
    "tls_session",
    "pin",
    "too_long",
    "wrong_kind",
    "ended_incarnation",
    "unattested",
    "other",
];

#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("TLS: {0}")]
    Tls(String),
    #[error("{0}")]
    Pin(PinDiffers),
    #[error("{0}")]
    Hello(#[from] HelloRefused),
    #[error("the peer's evidence is not admitted by this node")]
    Unattested,
    #[error("no such evidence document")]
    NoEvidence,
    #[error("the handshake timed out")]
    Slow,
    #[error("the handshake succeeded, but no evidence document arrived within {} s", EVIDENCE_WITHIN.as_secs())]
    SlowDocument,
    #[error("connection lost during the handshake: {0}")]
    Lost(String),
    /// The stream ended before the document was complete.
    #[error(
        "the handshake succeeded, but the evidence document is incomplete: {0}. The peer may be busy; try again"
    )]
    CutDocument(String),
    #[error("refused by the peer: {0}")]
    ByPeer(&'static str),
}

impl Refusal {
    pub(super) fn tls(why: impl ToString) -> Self {
        Self::Tls(why.to_string())
    }

    /// An I/O error after the handshake, while a document is transferred.
    pub(super) fn in_document(why: io::Error) -> Self {
        match why.into() {
            Self::Lost(why) => Self::CutDocument(why),
            other => other,
        }
    }

    pub(super) fn label(&self) -> &'static str {
        match self {
            Self::Tls(_) => "tls",
            Self::Pin(_) => "pin",
            Self::Slow | Self::SlowDocument => "slow",
            Self::Lost(_) | Self::CutDocument(_) => "gone",
            Self::ByPeer(_) | Self::NoEvidence => "other",
            Self::Unattested => "unattested",
            Self::Hello(why) => hello_label(why),
        }
    }

    pub(super) fn into_error(self, token: Token, endpoint: Endpoint) -> LinkError {
        match self {
            Self::Pin(why) => LinkError::Pin {
                token,
                endpoint,
                why,
            },
            Self::Hello(why) => LinkError::Hello {
                token,
                endpoint,
                why,
            },
            Self::ByPeer(reason) => LinkError::RefusedThere {
                token,
                endpoint,
                reason,
            },
            Self::Tls(_)
            | Self::Slow
            | Self::SlowDocument
            | Self::Lost(_)
            | Self::CutDocument(_)
            | Self::Unattested
            | Self::NoEvidence => LinkError::Dial {
                token,
                endpoint,
                why: self.to_string(),
            },
        }
    }
}

/// tokio-rustls wraps TLS errors, including a pin mismatch, in I/O errors.
impl From<io::Error> for Refusal {
    fn from(why: io::Error) -> Self {
        use rustls::{CertificateError, Error};
        match why.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(Error::InvalidCertificate(CertificateError::Other(other))) => {
                match other.0.downcast_ref() {
                    Some(&PinDiffers { expected, found }) => {
                        Self::Pin(PinDiffers { expected, found })
                    }
                    None => Self::tls(other),
                }
            }
            Some(tls) => Self::tls(tls),
            None => Self::Lost(why.to_string()),
        }
    }
}

fn hello_label(why: &HelloRefused) -> &'static str {
    match why {
        HelloRefused::NotAHello => "not_a_hello",
        HelloRefused::Signature { .. } => "signature",
        HelloRefused::UnknownSender { .. } => "unknown_sender",
        HelloRefused::Differs { field, .. } => match *field {
            "cluster" => "cluster",
            "log id" => "log_id",
            "token" => "token",
            "incarnation" => "incarnation",
            "certificate key" => "certificate_key",
            "peer" => "peer",
            "TLS session" => "tls_session",
            _ => "other",
        },
    }
}

pub(super) fn code(reason: &str) -> u8 {
    let last = REASONS.len() - 1;
    let at = REASONS.iter().position(|r| *r == reason).unwrap_or(last);
    u8::try_from(at).expect("the table has fewer than 256 reasons")
}

/// A code that only newer peers know reads as "other".
pub(super) fn reason(code: u8) -> &'static str {
    REASONS.get(usize::from(code)).copied().unwrap_or("other")
}
