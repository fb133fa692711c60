//! Encodes responses. A large one counts against the node's memory for responses until the connection has sent it.

use super::{GRPC_PREFIX_LEN, Protocol};
use crate::error::{Error, INTERNAL, Result, TIMED_OUT};
use crate::pool::{Permit, Pool};
use bytes::{BufMut as _, Bytes};
use prost::Message;
use serde::Serialize;
use synod_log::runtime;
use tonic::Code;

/// A message of up to this size is not counted, so clients that do not read cannot hold up ordinary calls. An
/// application is not trusted that far, and all its messages count.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// A larger message is encoded on a blocking thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

const TOO_LARGE: Error = Error::new(
    Code::ResourceExhausted,
    "synod: the response is too large for an application's share of the node's memory; use a limit or a smaller range, \
     or let a watch use fragments",
);

/// The memory for the responses of one keyspace.
pub struct Writer {
    memory: Pool,
}

/// An encoded message that returns its memory when the connection drops it.
struct Counted {
    bytes: Vec<u8>,
    _memory: Permit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Writer {
    pub fn new(memory: Pool) -> Self {
        Self { memory }
    }

    /// Encodes a message. `envelope` is the text before and after it in JSON.
    pub(super) async fn encode<T: Message + Serialize + 'static>(
        &self,
        protocol: Protocol,
        envelope: [&'static str; 2],
        message: T,
    ) -> Result<Bytes> {
        let len = message.encoded_len();
        let encode = move || match protocol {
            Protocol::Grpc => grpc(&message, len),
            Protocol::Json => json(&message, envelope),
        };
        if len <= SMALL_BYTES_MAX && !self.memory.is_share() {
            return encode().map(Bytes::from);
        }
        let estimate = match protocol {
            Protocol::Grpc => len,
            Protocol::Json => 2 * len,
        };
        let _memory = Box::pin(self.reserve(estimate)).await?;
        let counted = move || encode().map(|bytes| Bytes::from_owner(Counted { bytes, _memory }));
        if len <= INLINE_BYTES_MAX {
            return counted();
        }
        let encoding = runtime::spawn_blocking(counted);
        encoding.await.map_err(|_| INTERNAL)?
    }

    async fn reserve(&self, bytes: usize) -> Result<Permit> {
        if self.memory.is_excessive(bytes) {
            return Err(TOO_LARGE);
        }
        // The response may belong to a write, so the error must not say that the request was refused.
        self.memory.take(bytes).await.ok_or(TIMED_OUT)
    }
}

fn grpc(message: &impl Message, len: usize) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(GRPC_PREFIX_LEN + len);
    bytes.put_u8(0);
    bytes.put_u32(u32::try_from(len).map_err(|_| INTERNAL)?);
    message.encode(&mut bytes).map_err(|_| INTERNAL)?;
    Ok(bytes)
}

fn json(message: &impl Serialize, [before, after]: [&str; 2]) -> Result<Vec<u8>> {
    let mut bytes = Vec::from(before);
    serde_json::to_writer(&mut bytes, message).map_err(|_| INTERNAL)?;
    bytes.extend_from_slice(after.as_bytes());
    Ok(bytes)
}
