//! Encodes responses. A large one shares its values with the store, and is encoded as its client reads it.

use super::pieces::{Outgoing, count_items};
use super::{GRPC_PREFIX_LEN, Protocol};
use crate::admission::{CALL_BYTES, Limit, Permit, Pieces, Ticket, Unread};
use crate::error::Result;
use bytes::Bytes;
use std::iter::{empty, from_fn, once};
use std::sync::Arc;

/// A streamed response is sent in chunks of about this size.
const CHUNK_BYTES: usize = 32 << 10;
/// The chunks of one response that a connection holds. A smaller response is encoded at once.
const BUFFER_BYTES: usize = 4 * CHUNK_BYTES;
/// etcd3gw parses each HTTP chunk of a JSON stream as one message, so these are encoded at once up to this size.
const JSON_LINE_BYTES_MAX: usize = 4 << 20;
/// The memory of a key in a result, without the key and value that it shares with the store.
const ITEM_BYTES: usize = 160;

/// The memory for streaming a response with this many keys.
pub(crate) fn streaming_bytes(keys: usize) -> usize {
    BUFFER_BYTES + keys * ITEM_BYTES
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// The only message of a call.
    Single,
    /// One message of a stream.
    InStream,
}

pub(super) enum Encoded {
    Whole(Bytes),
    Streamed(Arc<Unread>),
}

impl Encoded {
    /// Nothing may be taken after an error.
    pub(super) fn into_chunks(self) -> Box<dyn Iterator<Item = Result<Bytes>> + Send> {
        match self {
            Self::Whole(bytes) => Box::new(once(Ok(bytes))),
            Self::Streamed(unread) => Box::new(from_fn(move || {
                let chunk = unread.next().transpose()?;
                Some(chunk.map(|chunk| holding(chunk, Arc::clone(&unread))))
            })),
        }
    }
}

/// Keeps `held` until the connection has sent the bytes.
fn holding(bytes: impl Into<Bytes>, held: impl Send + 'static) -> Bytes {
    struct Owner<T> {
        bytes: Bytes,
        _held: T,
    }

    impl<T> AsRef<[u8]> for Owner<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }

    Bytes::from_owner(Owner {
        bytes: bytes.into(),
        _held: held,
    })
}

pub(super) async fn encode(
    ticket: &Arc<Ticket>,
    protocol: Protocol,
    kind: Kind,
    message: &mut dyn Outgoing,
) -> Result<Encoded> {
    let (len, items) = (message.protobuf_len(), count_items(&*message));
    let length = u32::try_from(len).map_err(|_| ticket.admission.refuse(Limit::ResponseSize))?;
    let mut prefix = [0; GRPC_PREFIX_LEN];
    prefix[1..].copy_from_slice(&length.to_be_bytes());
    let (before, after, whole_bytes_max): (&[u8], _, _) = match (protocol, kind) {
        (Protocol::Grpc, _) => (&prefix, "", BUFFER_BYTES),
        (Protocol::Json, Kind::Single) => (b"", "", BUFFER_BYTES),
        (Protocol::Json, Kind::InStream) => (b"{\"result\":", "}\n", JSON_LINE_BYTES_MAX),
    };
    let whole = |message: &dyn Outgoing| {
        let mut bytes = Vec::with_capacity(before.len() + len);
        bytes.extend_from_slice(before);
        message.append(protocol, &mut bytes);
        bytes.extend_from_slice(after.as_bytes());
        bytes.into_boxed_slice()
    };
    let reserved = ticket.take_reserved();
    if len <= CALL_BYTES {
        return Ok(Encoded::Whole(holding(whole(message), Arc::clone(ticket))));
    }
    let is_whole = len <= whole_bytes_max || items == 0;
    // A write's response may have come from the leader, and a lease's keys are not items. Neither is shared.
    let is_shared = items > 0 && (reserved.is_some() || !ticket.has_written());
    let own_bytes = if is_shared { 0 } else { len };
    let mut memory = match reserved {
        Some(memory) => memory,
        None => {
            let needed = if is_whole {
                len + len / 3
            } else {
                streaming_bytes(items) + own_bytes
            };
            // A stream has accounted for its events.
            let result_bytes = if kind == Kind::Single {
                items * ITEM_BYTES + own_bytes
            } else {
                0
            };
            // The box keeps the future of an ordinary call small.
            Box::pin(ticket.reserve_response(needed, result_bytes)).await?
        }
    };
    if is_whole {
        let bytes = whole(message);
        memory.resize(bytes.len());
        return Ok(unread_whole(ticket, protocol, bytes.into(), memory));
    }
    let pieces = once(Bytes::copy_from_slice(before))
        .chain(protocol.pieces(message))
        .chain(once(after.into()));
    Ok(Encoded::Streamed(Unread::new(
        ticket,
        chunks(pieces),
        memory,
        len - own_bytes,
    )))
}

/// Joins small pieces, so that each does not cost a frame and a system call.
fn chunks(mut pieces: impl Iterator<Item = Bytes> + Send + 'static) -> Pieces {
    Box::new(from_fn(move || {
        let (mut parts, mut len) = (Vec::new(), 0);
        while len < CHUNK_BYTES
            && let Some(piece) = pieces.next()
        {
            len += piece.len();
            parts.push(piece);
        }
        (len > 0).then(|| parts.concat().into())
    }))
}

fn unread_whole(
    ticket: &Arc<Ticket>,
    protocol: Protocol,
    mut bytes: Bytes,
    memory: Permit,
) -> Encoded {
    if protocol == Protocol::Json || bytes.len() <= CHUNK_BYTES {
        return Encoded::Whole(holding(
            bytes,
            Unread::new(ticket, Box::new(empty()), memory, 0),
        ));
    }
    // The responses of a connection take turns, so each may need long. Its slices show that the client still reads.
    let slices = from_fn(move || {
        (!bytes.is_empty()).then(|| bytes.split_to(bytes.len().min(CHUNK_BYTES / 2)))
    });
    Encoded::Streamed(Unread::new(ticket, Box::new(slices), memory, 0))
}
