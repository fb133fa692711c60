//! The first message on a link. Nothing else passes until each side has verified the other's `Hello`. It binds the TLS
//! certificate and the TLS session's exporter value to a registered session key, so a relay, another certificate or
//! another session is refused.

use crate::bytes::{Reader, Writer};
use crate::ids::{ClusterId, Hash, Incarnation, Token};
use crate::key::SessionKey;
use crate::signed::{Authentic, Sessions};
use sha2::{Digest, Sha256};

/// Encoded length: 1 + 32 + 1 + 32 + 8 + 8 + 32 + 8 + 32 + 64.
pub const HELLO_LEN: usize = 218;
const VERSION: u8 = 1;

/// Identifies the sender, the TLS session and the intended peer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The cluster's id.
    pub cluster: ClusterId,
    /// Hash of the log's first entry, once known.
    pub log_id: Option<Hash>,
    /// The sender.
    pub token: Token,
    /// Its incarnation.
    pub incarnation: Incarnation,
    /// SHA-256 of the sender's own TLS SubjectPublicKeyInfo.
    pub spki: Hash,
    /// The member that the sender believes it is connected to.
    pub peer: Token,
    /// RFC 8446 section 7.5 exporter, label `EXPORTER-synod-hello-v1`, 32 bytes.
    pub exporter: [u8; 32],
}

/// The values that the receiver compares a hello with.
#[derive(Clone, Copy, Debug)]
pub struct Expected {
    /// This node's cluster.
    pub cluster: ClusterId,
    /// This node's log id, once known.
    pub log_id: Option<Hash>,
    /// The member that this node dialled. `None` on the accepting side.
    pub token: Option<Token>,
    /// This node's token.
    pub me: Token,
    /// SHA-256 of the SubjectPublicKeyInfo that the peer presented in TLS.
    pub spki: Hash,
    /// This session's exporter value.
    pub exporter: [u8; 32],
}

/// Why a hello was refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HelloRefused {
    /// The bytes are malformed or have another version.
    #[error("not a hello of version {VERSION}")]
    NotAHello,
    /// The registered session key did not sign it.
    #[error("hello of token {token} is not signed by its registered session key")]
    Signature {
        /// The claimed sender.
        token: Token,
    },
    /// The sender has no active registration.
    #[error("token {token} is not a registered member")]
    UnknownSender {
        /// The claimed sender.
        token: Token,
    },
    /// A field does not have the expected value.
    #[error("hello of token {token}: {field}: expected {expected}, found {found}")]
    Differs {
        /// The claimed sender.
        token: Token,
        /// The name of the field.
        field: &'static str,
        /// The value that this node expects.
        expected: String,
        /// The value in the hello.
        found: String,
    },
}

impl Hello {
    /// Encodes and signs the hello. The result has [`HELLO_LEN`] bytes.
    pub fn sign(&self, key: &SessionKey) -> Vec<u8> {
        let signed_bytes = self.signed_bytes();
        let signature = key.sign(&digest(&signed_bytes));
        [signed_bytes.as_slice(), &signature].concat()
    }

    fn signed_bytes(&self) -> Vec<u8> {
        Writer::new()
            .u8(VERSION)
            .fixed(&self.cluster.0.0)
            .u8(self.log_id.is_some().into())
            .fixed(&self.log_id.unwrap_or_default().0)
            .u64(self.token.0)
            .u64(self.incarnation.0)
            .fixed(&self.spki.0)
            .u64(self.peer.0)
            .fixed(&self.exporter)
            .done()
    }

    /// Verifies the fields and the signature, which authenticates the peer for the life of the link.
    pub fn open(
        bytes: &[u8],
        expected: &Expected,
        sessions: &dyn Sessions,
    ) -> Result<Authentic<Self>, HelloRefused> {
        let (signed_bytes, signature) = bytes
            .split_at_checked(HELLO_LEN - 64)
            .ok_or(HelloRefused::NotAHello)?;
        let signature: [u8; 64] = signature.try_into().map_err(|_| HelloRefused::NotAHello)?;
        let hello = Self::read(signed_bytes).ok_or(HelloRefused::NotAHello)?;
        let token = hello.token;
        let (incarnation, key) = sessions
            .session(token)
            .ok_or(HelloRefused::UnknownSender { token })?;
        hello.compare(expected, incarnation)?;
        if !key.verify(&digest(signed_bytes), &signature) {
            return Err(HelloRefused::Signature { token });
        }
        Ok(Authentic::vouch(token, incarnation, 0, hello))
    }

    fn read(signed_bytes: &[u8]) -> Option<Self> {
        let mut r = Reader::new(signed_bytes);
        (r.u8("version").ok()? == VERSION).then_some(())?;
        let cluster = ClusterId(r.hash("cluster").ok()?);
        let known = r.flag("log id known").ok()?;
        let log_id = r.hash("log id").ok()?;
        let hello = Self {
            cluster,
            log_id: known.then_some(log_id),
            token: Token(r.u64("token").ok()?),
            incarnation: Incarnation(r.u64("incarnation").ok()?),
            spki: r.hash("spki").ok()?,
            peer: Token(r.u64("peer").ok()?),
            exporter: r.fixed("exporter").ok()?,
        };
        r.end().ok()?;
        (known || log_id == Hash::ZERO).then_some(hello)
    }

    fn compare(&self, expected: &Expected, incarnation: Incarnation) -> Result<(), HelloRefused> {
        let token = self.token;
        let same = |field, expected: String, found: String| {
            if expected == found {
                Ok(())
            } else {
                Err(HelloRefused::Differs {
                    token,
                    field,
                    expected,
                    found,
                })
            }
        };
        same(
            "cluster",
            expected.cluster.to_string(),
            self.cluster.to_string(),
        )?;
        if let (Some(ours), Some(theirs)) = (expected.log_id, self.log_id) {
            same("log id", ours.to_string(), theirs.to_string())?;
        }
        if let Some(dialled) = expected.token {
            same("token", dialled.to_string(), token.to_string())?;
        }
        same(
            "incarnation",
            incarnation.to_string(),
            self.incarnation.to_string(),
        )?;
        same(
            "certificate key",
            expected.spki.to_string(),
            self.spki.to_string(),
        )?;
        same("peer", expected.me.to_string(), self.peer.to_string())?;
        same(
            "TLS session",
            hex::encode(expected.exporter),
            hex::encode(self.exporter),
        )
    }
}

fn digest(signed_bytes: &[u8]) -> [u8; 32] {
    Sha256::new()
        .chain_update(b"synod/hello/v1\0")
        .chain_update(signed_bytes)
        .finalize()
        .into()
}
