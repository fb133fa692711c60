//! A request to a named counter. Its answer holds its hash, so a client can tell that no node has changed it.

use super::counter::{CounterAction, CounterOperation};
use super::fields::{write_app, write_bytes};
use crate::json;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use synod_wire::bytes::Writer;
use synod_wire::{Address, Hash, Term};

/// Everything that decides the answer to a request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterRequest {
    /// The attested caller's app id. `None` is the namespace that operators share.
    pub app: Option<Address>,
    /// The counter's name.
    pub name: String,
    /// What to do.
    pub action: CounterAction,
    /// Random bytes. Only a retry of the same request repeats them.
    pub nonce: Hash,
    /// The value that an advance requires. It is 0 for the other actions.
    pub expected: u64,
    /// The digest that an advance requires, if any.
    pub expected_digest: Option<Hash>,
    /// The digest that a write stores.
    pub digest: Hash,
    /// The note that a write stores.
    pub note: Vec<u8>,
    /// The recovery term whose loss a write accepts.
    pub accept_recovery: Option<Term>,
    /// A write is refused if the cluster has had more cold starts.
    pub max_cold_starts: Option<u64>,
}

/// The JSON body of a create or an advance.
#[derive(Clone, Debug, Serialize)]
pub struct CounterBody {
    #[serde(with = "json::one")]
    nonce: Hash,
    #[serde(skip_serializing_if = "Option::is_none")]
    expected: Option<u64>,
    #[serde(with = "json::optional", skip_serializing_if = "Option::is_none")]
    expected_digest: Option<Hash>,
    #[serde(with = "json::one")]
    digest: Hash,
    #[serde(with = "json::one")]
    note: Vec<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    accept_recovery: Option<Term>,
    #[serde(skip_serializing_if = "Option::is_none")]
    max_cold_starts: Option<u64>,
}

impl CounterRequest {
    /// The longest name, in characters.
    pub const NAME_LEN_MAX: usize = 128;
    /// The longest note, in bytes.
    pub const NOTE_LEN_MAX: usize = 256;

    /// A read. The other actions add to its fields.
    pub fn read(app: Option<Address>, name: &str, nonce: Hash) -> Self {
        Self {
            app,
            name: name.to_owned(),
            action: CounterAction::Read,
            nonce,
            expected: 0,
            expected_digest: None,
            digest: Hash::default(),
            note: Vec::new(),
            accept_recovery: None,
            max_cold_starts: None,
        }
    }

    /// The body of a create or an advance.
    pub fn body(&self) -> CounterBody {
        CounterBody {
            nonce: self.nonce,
            expected: (self.action == CounterAction::Advance).then_some(self.expected),
            expected_digest: self.expected_digest,
            digest: self.digest,
            note: self.note.clone(),
            accept_recovery: self.accept_recovery,
            max_cold_starts: self.max_cold_starts,
        }
    }

    /// Checks the limits, and that the action uses every field that is set.
    pub fn check(&self) -> Result<(), &'static str> {
        let name = self.name.as_str();
        // The unreserved characters of RFC 3986. HTTP clients remove the path segments "." and "..".
        let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        let has_condition = self.expected != 0 || self.expected_digest.is_some();
        let has_content = self.digest != Hash::default()
            || !self.note.is_empty()
            || self.accept_recovery.is_some()
            || self.max_cold_starts.is_some();
        if name.len() > Self::NAME_LEN_MAX
            || matches!(name, "" | "." | "..")
            || !name.bytes().all(is_unreserved)
        {
            Err(
                "a name is 1 to 128 ASCII letters, digits, '-', '.', '_' or '~', other than \".\" and \"..\"",
            )
        } else if self.note.len() > Self::NOTE_LEN_MAX {
            Err("a note has at most 256 bytes")
        } else if has_condition && self.action != CounterAction::Advance {
            Err("only an advance takes \"expected\" and \"expected_digest\"")
        } else if has_content && self.action == CounterAction::Read {
            Err("a read takes only a nonce")
        } else {
            Ok(())
        }
    }

    /// SHA-256 of `"synod/counter-request/v1"` and the fields. An optional field is a flag and its value, or zeros.
    pub fn hash(&self) -> Hash {
        let out = Writer::new().fixed(b"synod/counter-request/v1");
        let out = write_app(out, self.app).u8(self.action as u8);
        let out = out.fixed(&self.nonce.0).u64(self.expected);
        let out = out.u8(self.expected_digest.is_some().into());
        let out = out.fixed(&self.expected_digest.unwrap_or_default().0);
        let out = out.u8(self.accept_recovery.is_some().into());
        let out = out.u64(self.accept_recovery.map_or(0, |term| term.0));
        let out = out.u8(self.max_cold_starts.is_some().into());
        let out = out.u64(self.max_cold_starts.unwrap_or(0));
        let out = write_bytes(out.fixed(&self.digest.0), &self.note);
        Hash(Sha256::digest(write_bytes(out, self.name.as_bytes()).done()).into())
    }
}

impl CounterOperation {
    /// Whether this is the answer to exactly that request.
    pub fn answers(&self, request: &CounterRequest) -> bool {
        (self.app, self.action, self.nonce) == (request.app, request.action, request.nonce)
            && self.name == request.name
            && self.request_hash == request.hash()
    }
}
