//! Requests and responses between nodes: a version byte, then postcard. New variants go at the end.

use super::audit::{Audit, Finding};
use super::level::{FeatureLevel, Features};
use super::snapshot::SnapshotId;
use super::types::{LogEntry, LogId, Vote};
use super::{encoded_len, extend};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::collections::BTreeMap;
use synod_proof::NoteSignature;
use synod_wire::{Hash, Term, Token, TraceContext};

/// The largest request or response, in bytes.
pub const REQUEST_LEN_MAX: usize = 4 * 1024 * 1024;
/// Trace contexts in one [`Rpc::ReadTraced`]. Further readers are served, but not logged by the leader.
pub const TRACED_MAX: usize = 64;

/// The offset in the announcement of a sender that understands [`Response::Resume`].
pub const RESUME: u64 = u64::MAX;

const VERSION: u8 = 3;

#[derive(Serialize, Deserialize)]
pub struct Request {
    /// The contract's term in which the sender acts.
    pub term: Term,
    /// The newest block that the sender has seen.
    pub block: u64,
    /// The hash of Genesis, once known.
    pub log_id: Option<Hash>,
    /// In an append, the chain hash of the previous entry.
    pub prev_hash: Option<Hash>,
    pub rpc: Rpc,
}

#[derive(Serialize, Deserialize)]
pub enum Rpc {
    PreVote(VoteRequest),
    Vote(VoteRequest),
    Append(AppendRequest),
    Snapshot(Chunk),
    /// Leadership transfer, which is always refused.
    Transfer,
    /// Asks the leader for a read index.
    Read,
    /// As `Write`, for the one kind of write that has no tag.
    UntaggedWrite(Rest),
    /// Asks which snapshot the peer computed at this index.
    SnapshotAt(u64),
    /// Asks for Merkle leaves from this index on. Release 0.5.0 sends it after a refusal of `LeavesUpTo`.
    Leaves(u64),
    /// As `UntaggedWrite`, with a trace context after the write.
    UntaggedWriteTraced(Rest),
    /// As `Read`, with the trace contexts of the clients that wait for it.
    ReadTraced(Vec<TraceContext>),
    /// As `Leaves`, with a limit that suits a slow link.
    LeavesUpTo {
        first: u64,
        count: u64,
    },
    /// Forwards a client's write to the leader.
    Write {
        tag: u8,
        /// A trace context follows the write.
        is_traced: bool,
        body: Rest,
    },
    /// Asks what the peer's program supports.
    Features,
    /// Tells the leader that the sender's owner has confirmed this level.
    RaiseLevel(FeatureLevel),
    /// Asks for part of a block of the archive, at feature level 2.
    Block {
        number: u64,
        offset: u64,
        len: u64,
    },
    /// Asks a voter to sign its own checkpoint of this size, at feature level 2.
    Sign {
        size: u64,
        /// The Ed25519 signature is wanted too.
        as_note: bool,
    },
    /// Asks for the signatures of the peer's snapshot at this index.
    SnapshotSignatures(u64),
    /// A message of the application that is not logged, at feature level 3. The response is `Written`.
    Message(Rest),
    /// A node's state in fast elections, at feature level 3. The response is `Written`.
    Report(Vec<u8>),
    Audit(Audit),
    /// Forwards a list of writes of one kind, at feature level 3. The response is `Written`, with their results.
    Writes {
        tag: Option<u8>,
        body: Rest,
    },
    /// Asks for the results that did not fit into the previous response.
    MoreResults(u64),
    /// Asks whether the peer could check a `Members` entry with the fields of this [`crate::MemberListAt`]. The response is
    /// `Written`.
    MemberList(Hash, u64, Option<Hash>),
    /// Asks a recovering voter to store the candidate's Raft term, at feature level 6. The response is `Vote`, and
    /// never counts towards a majority.
    Witness {
        request: VoteRequest,
        /// Nothing is stored yet.
        is_pre_vote: bool,
    },
}

#[derive(Serialize, Deserialize)]
pub enum Response {
    Vote(VoteResponse),
    Append(AppendResponse),
    /// An index that a quorum has confirmed.
    Read(u64),
    /// The state machine's response to a forwarded write.
    Written(Rest),
    /// The chunk has arrived, and more are expected.
    Chunk,
    Installed(Vote),
    /// `None` if the peer has not reached that index, or has forgotten it.
    SnapshotAt(Option<SnapshotId>),
    Refused {
        /// As [`crate::Refusal::reason`].
        reason: String,
        why: String,
        /// A later term, and the newest block that the peer has seen.
        deposed: Option<(Term, u64)>,
    },
    /// Empty if the peer does not have them.
    Leaves(Vec<Hash>),
    Features(Features),
    /// Whether the level rose, or why it may not.
    LevelRaised(Result<bool, String>),
    /// Part of a block of the archive.
    Block(Vec<u8>),
    /// The announced snapshot is wanted from this offset on.
    Resume(u64),
    Signed(Box<Cosignature>),
    /// `None` if the peer has no such snapshot.
    SnapshotSignatures(Option<SnapshotSignatures>),
    Audit(Finding),
}

/// A secp256k1 signature in the compact form of EIP-2098. It has two halves, because serde's arrays end at 32.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compact([[u8; 32]; 2]);

impl From<[u8; 64]> for Compact {
    fn from(bytes: [u8; 64]) -> Self {
        Self([0, 32].map(|start| std::array::from_fn(|at| bytes[start + at])))
    }
}

impl From<Compact> for [u8; 64] {
    fn from(Compact(halves): Compact) -> Self {
        std::array::from_fn(|at| halves[at / 32][at % 32])
    }
}

/// A snapshot, and the signatures that a node has collected for it.
#[derive(Clone, Serialize, Deserialize)]
pub struct SnapshotSignatures {
    pub id: SnapshotId,
    pub signatures: BTreeMap<Token, Compact>,
}

/// One voter's signatures of a checkpoint.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct Cosignature {
    pub signature: Compact,
    pub note: Option<NoteSignature>,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct VoteRequest {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    pub leadership_transfer: bool,
}

#[derive(Serialize, Deserialize)]
pub struct VoteResponse {
    pub vote: Vote,
    pub vote_granted: bool,
    pub last_log_id: Option<LogId>,
}

#[derive(Serialize, Deserialize)]
pub struct AppendRequest {
    pub vote: Vote,
    pub prev_log_id: Option<LogId>,
    pub entries: Vec<LogEntry>,
    pub leader_commit: Option<LogId>,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum AppendResponse {
    Success,
    /// The follower has the entries up to this one.
    PartialSuccess(Option<LogId>),
    Conflict,
    HigherVote(Vote),
}

/// Part of a snapshot. The first chunk is empty and only announces the snapshot.
#[derive(Serialize, Deserialize)]
pub struct Chunk {
    pub vote: Vote,
    pub about: SnapshotId,
    pub offset: u64,
    #[serde(serialize_with = "put_bytes", deserialize_with = "take_bytes")]
    pub bytes: Vec<u8>,
}

/// The encoding is that of any `Vec<u8>`, but the bytes are copied at once.
fn put_bytes<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

fn take_bytes<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
    <&[u8]>::deserialize(deserializer).map(<[u8]>::to_vec)
}

/// All remaining bytes of a message, without a length. Only a state machine can decode them.
///
/// serde would handle them one at a time, so it skips them, and [`encode`] and [`decode`] copy them.
pub struct Rest(pub Vec<u8>);

impl Serialize for Rest {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_unit()
    }
}

impl<'de> Deserialize<'de> for Rest {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        <()>::deserialize(deserializer).map(|()| Self(Vec::new()))
    }
}

/// A request or a response, which may end in a [`Rest`].
pub trait Framed: Serialize + DeserializeOwned {
    fn rest(&self) -> Option<&Rest>;
    fn rest_mut(&mut self) -> Option<&mut Rest>;
}

impl Framed for Request {
    fn rest(&self) -> Option<&Rest> {
        match &self.rpc {
            Rpc::Write { body, .. }
            | Rpc::Writes { body, .. }
            | Rpc::UntaggedWrite(body)
            | Rpc::UntaggedWriteTraced(body)
            | Rpc::Message(body) => Some(body),
            _ => None,
        }
    }

    fn rest_mut(&mut self) -> Option<&mut Rest> {
        match &mut self.rpc {
            Rpc::Write { body, .. }
            | Rpc::Writes { body, .. }
            | Rpc::UntaggedWrite(body)
            | Rpc::UntaggedWriteTraced(body)
            | Rpc::Message(body) => Some(body),
            _ => None,
        }
    }
}

impl Framed for Response {
    fn rest(&self) -> Option<&Rest> {
        match self {
            Self::Written(body) => Some(body),
            _ => None,
        }
    }

    fn rest_mut(&mut self) -> Option<&mut Rest> {
        match self {
            Self::Written(body) => Some(body),
            _ => None,
        }
    }
}

pub fn encode(message: &impl Framed) -> Vec<u8> {
    let rest = message.rest().map_or(&[][..], |rest| &rest.0);
    let head = (VERSION, message);
    let mut bytes = extend(Vec::with_capacity(encoded_len(&head) + rest.len()), &head);
    bytes.extend_from_slice(rest);
    bytes
}

/// Decodes untrusted bytes.
pub fn decode<T: Framed>(bytes: &[u8]) -> Result<T, String> {
    if bytes.len() > REQUEST_LEN_MAX {
        let found = bytes.len();
        return Err(format!("at most {REQUEST_LEN_MAX} bytes, found {found}"));
    }
    let Some((&VERSION, bytes)) = bytes.split_first() else {
        let found = bytes.first();
        return Err(format!("version {VERSION} expected, found {found:?}"));
    };
    let taken = postcard::take_from_bytes::<T>(bytes);
    let (mut message, more) = taken.map_err(|why| why.to_string())?;
    match message.rest_mut() {
        Some(rest) => rest.0 = more.to_vec(),
        None if more.is_empty() => {}
        None => return Err(format!("{} trailing bytes", more.len())),
    }
    Ok(message)
}

/// Decodes a value that takes up all of `bytes`.
pub fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    match postcard::take_from_bytes(bytes) {
        Ok((value, [])) => Ok(value),
        Ok((_, more)) => Err(format!("{} trailing bytes", more.len())),
        Err(why) => Err(why.to_string()),
    }
}
