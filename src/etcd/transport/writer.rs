//! Encodes responses. A large one counts against the node's memory for responses until the connection has sent it.

use super::{GRPC_PREFIX_LEN, Protocol};
use crate::error::{INTERNAL, Result, TIMED_OUT};
use bytes::{BufMut as _, Bytes};
use prost::Message;
use serde::Serialize;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A message of up to this size is not counted, so clients that do not read cannot hold up ordinary calls.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// A larger message is encoded on a blocking thread.
const INLINE_BYTES_MAX: usize = 256 << 10;

/// The memory for responses on one node.
pub struct Writer {
    memory: Arc<Semaphore>,
    bytes_max: u32,
    /// How long a response waits for memory.
    timeout: std::time::Duration,
}

/// An encoded message that returns its memory when the connection drops it.
struct Counted {
    bytes: Vec<u8>,
    _memory: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Writer {
    pub fn new(bytes_max: u32, timeout: std::time::Duration) -> Self {
        Self {
            memory: Arc::new(Semaphore::new(bytes_max as usize)),
            bytes_max,
            timeout,
        }
    }

    pub fn buffered_bytes(&self) -> u64 {
        u64::from(self.bytes_max) - self.memory.available_permits() as u64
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
        if len <= SMALL_BYTES_MAX {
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
        let encoding = tokio::task::spawn_blocking(counted);
        encoding.await.map_err(|_| INTERNAL)?
    }

    async fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).map_or(self.bytes_max, |it| it.min(self.bytes_max));
        let reserving = Arc::clone(&self.memory).acquire_many_owned(bytes);
        // The response may belong to a write, so the error must not say that the request was refused.
        let reserved = tokio::time::timeout(self.timeout, reserving).await;
        reserved.ok().and_then(|it| it.ok()).ok_or(TIMED_OUT)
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
