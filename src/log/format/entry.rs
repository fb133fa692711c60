//! The encoding of an entry: a version byte, the leader's time, and a body whose first byte is a tag. Tags 0 to 2 are
//! the log's own [`Control`] entries, tag 7 is its [`RaiseLevel`] entry, and every other tag belongs to a state machine.
//! In version 5, a table of large values (`values.rs`) precedes the body.
//!
//! An entry has exactly one encoding, so that its hash identifies it. Bytes that decode but would encode differently
//! are rejected.

use super::level::{FeatureLevel, LOG_TAG, RaiseLevel};
use super::sha256::Sha256;
use super::values::{Body, Digests, VALUE_LEN_MIN, read_table};
use super::{encoded_len, encodes_as, extend, shared};
use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use std::fmt;
use std::sync::{Arc, OnceLock};
use synod_wire::{Anchor, BlockRef, ClusterId, Hash, Incarnation, SessionPublic, Term, Token, Wh};

/// The largest encoded entry at feature level 1, in bytes.
pub const ENTRY_LEN_MAX: usize = 64 * 1024;
/// The largest encoded entry from feature level 2 on, in bytes.
pub const LARGE_ENTRY_LEN_MAX: usize = 2 * 1024 * 1024;
/// The most client writes that share an entry.
pub const BATCH_LEN_MAX: usize = 1_024;
/// The lowest tag that a state machine may use.
pub const FIRST_MACHINE_TAG: u8 = 3;

const VERSION: u8 = 4;
const VERSION_WITH_VALUES: u8 = 5;

impl FeatureLevel {
    /// The largest encoded entry at this level, in bytes.
    pub fn entry_len_max(self) -> usize {
        match self {
            Self::V1 => ENTRY_LEN_MAX,
            _ => LARGE_ENTRY_LEN_MAX,
        }
    }
}

/// A member and its session key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberKey {
    /// The member's token.
    pub token: Token,
    /// Its registration.
    pub incarnation: Incarnation,
    /// Whether it counts in the contract's quorums.
    pub seated: bool,
    /// Its session key.
    pub session: SessionPublic,
}

impl MemberKey {
    /// The hash that a `Members` entry with these members must have. A view of the chain computes the same one.
    pub fn member_list_hash(members: &[Self]) -> Hash {
        let fields = |m: &Self| (m.token, m.incarnation, m.seated, m.session);
        synod_wire::member_list::member_list_hash(members.iter().map(fields))
    }
}

/// Records that owners have accepted a loss of data (`synod recover`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Recovery {
    /// The tokens whose owners accepted it, in ascending order.
    pub by: Vec<Token>,
    /// The contract's term mark at that time. This log may end before that mark, or may have forked from it.
    pub let_go: Anchor,
}

/// An entry that the log applies itself. The position of a variant is its tag.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Control {
    /// Bootstraps the log. Its hash is the log id.
    Genesis {
        /// Chain and contract.
        cluster: ClusterId,
        /// The block at which the members were read.
        block: BlockRef,
        /// The voters at that block.
        members: Vec<Token>,
        /// The credit that each member receives once. The log only passes it on to the state machines.
        initial_credit: Wh,
        /// Every node takes a snapshot after this many bytes of entries.
        snapshot_after_bytes: u64,
    },
    /// Begins a term. The first one that is committed for a term fixes its leader.
    TermStart {
        /// The contract's term.
        term: Term,
        /// The leader of the term.
        leader: Token,
        /// The leader's registration at the election.
        incarnation: Incarnation,
        /// The `elect` transaction.
        tx: Hash,
        /// Its block.
        block: u64,
        /// The nodes that voted while they were recovering. It is empty unless this is a cold start.
        voted_muted: Vec<Token>,
        /// Set if owners have accepted a loss of data.
        recovery: Option<Recovery>,
    },
    /// Sets the members and their keys from this entry on.
    Members {
        /// The block at which the membership was read.
        block: BlockRef,
        /// `ChainView::member_list_hash` at that block.
        member_list_hash: Hash,
        /// Ascending by token.
        members: Vec<MemberKey>,
    },
}

/// The bytes are not a valid entry.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BadEntry {
    /// The entry exceeds the size limit.
    #[error(
        "an entry has at most {ENTRY_LEN_MAX} bytes, or {LARGE_ENTRY_LEN_MAX} from feature level 2 on, found {found}"
    )]
    TooLong {
        /// Its length.
        found: usize,
    },
    /// The entry has another format version.
    #[error("entry format {VERSION} expected, found {found:?}")]
    Version {
        /// First byte, if there was one.
        found: Option<u8>,
    },
    /// The bytes after the version are invalid.
    #[error("not an entry: {0}")]
    Postcard(String),
    /// The entry decodes, but its encoding is not canonical.
    #[error("not the canonical encoding of this entry")]
    NotCanonical,
}

impl From<postcard::Error> for BadEntry {
    fn from(why: postcard::Error) -> Self {
        Self::Postcard(why.to_string())
    }
}

/// An entry. It is encoded once, and those bytes are stored, sent and hashed.
#[derive(Clone)]
pub struct Entry {
    /// Shared, because Raft clones an entry for the disk, for each follower and for apply.
    bytes: Bytes,
    time_ms: u64,
    body_start: usize,
    control: Option<Box<Control>>,
    /// A cache. It holds `None` for an entry without a table.
    digests: OnceLock<Option<Arc<Digests>>>,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for Entry {}

/// Hashes an encoded entry, if it has a valid table of values.
pub(super) fn digests_of(entry: &[u8]) -> Option<Arc<Digests>> {
    let rest = entry.strip_prefix(&[VERSION_WITH_VALUES])?;
    let (_time_ms, table) = postcard::take_from_bytes::<u64>(rest).ok()?;
    Digests::of(entry, entry.len() - table.len()).map(Arc::new)
}

impl Entry {
    /// Stamps an encoded body, which starts with its tag.
    pub fn new(time_ms: u64, body: &[u8]) -> Self {
        let mut bytes = extend(Vec::with_capacity(16 + body.len()), &(VERSION, time_ms));
        let body_start = bytes.len();
        bytes.extend_from_slice(body);
        Self::from_parts(bytes.into(), time_ms, body_start)
    }

    /// As [`Self::new`], with a table of the body's values if it has any and the table fits.
    pub(crate) fn with_values(time_ms: u64, body: &Body) -> Self {
        if body.values.is_empty() {
            return Self::new(time_ms, &body.bytes);
        }
        let head = extend(Vec::new(), &(VERSION_WITH_VALUES, time_ms));
        let bytes = [&head[..], &body.table(), &body.bytes].concat();
        let body_start = bytes.len() - body.bytes.len();
        match bytes.len() <= LARGE_ENTRY_LEN_MAX {
            true => Self::from_parts(bytes.into(), time_ms, body_start),
            false => Self::new(time_ms, &body.bytes),
        }
    }

    fn from_parts(bytes: Bytes, time_ms: u64, body_start: usize) -> Self {
        let body = &bytes[body_start..];
        let is_control = body.first().is_some_and(|tag| *tag < FIRST_MACHINE_TAG);
        let control = is_control
            .then(|| postcard::from_bytes(body).ok())
            .flatten();
        Self {
            bytes,
            time_ms,
            body_start,
            control,
            digests: OnceLock::new(),
        }
    }

    /// Parses untrusted bytes. The body of a state machine's entry is checked by [`crate::State::validate`].
    pub fn parse(bytes: &[u8]) -> Result<Self, BadEntry> {
        Self::parse_shared(Bytes::copy_from_slice(bytes))
    }

    fn parse_shared(bytes: Bytes) -> Result<Self, BadEntry> {
        if bytes.len() > LARGE_ENTRY_LEN_MAX {
            return Err(BadEntry::TooLong { found: bytes.len() });
        }
        let Some((&version @ (VERSION | VERSION_WITH_VALUES), rest)) = bytes.split_first() else {
            let found = bytes.first().copied();
            return Err(BadEntry::Version { found });
        };
        let (time_ms, mut body) = postcard::take_from_bytes(rest)?;
        let head_len = bytes.len() - body.len();
        if version == VERSION_WITH_VALUES {
            let is_for_machine = |body: &&[u8]| body[0] >= FIRST_MACHINE_TAG && body[0] != LOG_TAG;
            let after_table = read_table(body, drop).filter(is_for_machine);
            body = after_table.ok_or(BadEntry::NotCanonical)?;
        }
        let is_canonical = postcard::from_bytes::<u8>(body)? >= FIRST_MACHINE_TAG
            || encodes_as(&postcard::from_bytes::<Control>(body)?, body);
        let (found, body_start) = (bytes.len(), bytes.len() - body.len());
        let entry = Self::from_parts(bytes, time_ms, body_start);
        if found > entry.len_max(FeatureLevel::LATEST) {
            return Err(BadEntry::TooLong { found });
        }
        // The time can be encoded with redundant bytes.
        match is_canonical && head_len == encoded_len(&(VERSION, time_ms)) {
            true => Ok(entry),
            false => Err(BadEntry::NotCanonical),
        }
    }

    /// The most bytes that this kind of entry may have at `level`. The state keeps control entries, so they stay small.
    pub(crate) fn len_max(&self, level: FeatureLevel) -> usize {
        match self.control {
            Some(_) => ENTRY_LEN_MAX,
            None => level.entry_len_max(),
        }
    }

    /// The feature level that its version needs.
    pub(crate) fn format_level(&self) -> FeatureLevel {
        match self.bytes[0] {
            VERSION_WITH_VALUES => FeatureLevel::V4,
            _ => FeatureLevel::V1,
        }
    }

    /// `digests` must be those of these very bytes.
    pub(super) fn set_digests(&mut self, digests: Arc<Digests>) {
        self.digests = Some(digests).into();
    }

    fn digests(&self) -> Option<&Digests> {
        let digests = self.digests.get_or_init(|| digests_of(&self.bytes));
        digests.as_deref()
    }

    /// The hash that stands for an entry with a table of values.
    pub(crate) fn digest(&self) -> Option<Hash> {
        self.digests().map(|it| it.entry)
    }

    /// The SHA-256 of `value`. It is already known for a large value that was decoded from this entry.
    pub fn hash_of(&self, value: &[u8]) -> Hash {
        let known =
            (value.len() >= VALUE_LEN_MIN).then(|| self.digests()?.find(self.body(), value));
        known.flatten().unwrap_or_else(|| Sha256::of(&[value]))
    }

    /// The canonical encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The leader's clock, in Unix milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The tag and what follows it.
    pub fn body(&self) -> &[u8] {
        &self.bytes[self.body_start..]
    }

    /// Decodes the body without copying its values.
    pub(crate) fn decode_body<T>(&self, decode: impl FnOnce(&[u8]) -> T) -> T {
        shared::within(&self.bytes, |_| decode(self.body()))
    }

    /// The first byte of the body.
    pub fn tag(&self) -> u8 {
        self.bytes[self.body_start]
    }

    /// `None` unless the tag is 0 to 2.
    pub fn control(&self) -> Option<&Control> {
        self.control.as_deref()
    }

    /// `None` unless this entry raises the feature level.
    pub fn raise_level(&self) -> Option<RaiseLevel> {
        RaiseLevel::decode(self.body())
    }

    /// SHA-256 of the canonical encoding.
    pub fn hash(&self) -> Hash {
        Sha256::of(&[self.as_bytes()])
    }
}

/// The bytes are left out, because they may hold a client's values or the log's salt secret.
impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("time_ms", &self.time_ms)
            .field("tag", &self.body().first())
            .field("len", &self.bytes.len())
            .field("control", &self.control)
            .finish_non_exhaustive()
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "entry with tag {}", self.tag())
    }
}

impl Serialize for Entry {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&self.bytes)
    }
}

impl<'de> Deserialize<'de> for Entry {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::parse_shared(shared::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}
