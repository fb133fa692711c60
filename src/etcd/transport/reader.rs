//! Reads the messages of a request body, within limits on their size, the time they take and the node's memory.

use super::shape::{JsonScanner, check_txn};
use super::{GRPC_PREFIX_LEN, Protocol};
use crate::error::{Error, Result, TOO_MANY_REQUESTS};
use crate::pb::TxnRequest;
use crate::pb::json::Json;
use crate::pool::{Permit, Pool};
use axum::body::{Body, HttpBody as _};
use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use prost::Message;
use std::any::TypeId;
use std::time::Duration;
use synod_kv::Error::RequestTooLarge;
use synod_kv::REQUEST_BYTES_MAX;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;

/// The largest request in base64, and room for the names of its fields.
const JSON_BYTES_MAX: usize = REQUEST_BYTES_MAX / 2 * 3;
/// What a request costs in memory besides its body.
const REQUEST_OVERHEAD_BYTES: usize = 4 << 10;
/// A message that has begun must be complete within this time.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// An oversized body is discarded for this long. An HTTP/1.1 client that is still sending would miss the error.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);

const INCOMPLETE: Error = Error::new(Code::InvalidArgument, "the request is incomplete");
const COMPRESSED: Error = Error::new(
    Code::Unimplemented,
    "synod: compressed requests are not supported; turn off gRPC compression",
);

pub struct Reader {
    body: Body,
    protocol: Protocol,
    buffer: BytesMut,
    scanner: JsonScanner,
    /// When the message in progress must be complete.
    due: Option<Instant>,
    /// This request's share of the node's memory for requests, in bytes.
    memory: Permit,
}

impl Reader {
    pub fn new(body: Body, protocol: Protocol, memory: &Pool) -> Result<Self> {
        let memory = memory.try_take(REQUEST_OVERHEAD_BYTES);
        Ok(Self {
            body,
            protocol,
            buffer: BytesMut::new(),
            scanner: JsonScanner::default(),
            due: None,
            memory: memory.ok_or(TOO_MANY_REQUESTS)?,
        })
    }

    /// The single message of a call. An empty JSON body is an empty message.
    pub async fn only<T: Message + Json + 'static>(&mut self) -> Result<T> {
        if self.body.size_hint().lower() > JSON_BYTES_MAX as u64 {
            return Err(self.discard().await);
        }
        self.due = Some(Instant::now() + MESSAGE_TIMEOUT);
        let Some(message) = self.frame().await? else {
            return match self.protocol {
                Protocol::Grpc => Err(INCOMPLETE),
                Protocol::Json => Ok(T::default()),
            };
        };
        match self.frame().await? {
            Some(_) => Err(Error::invalid("this method takes a single request")),
            None => decode(self.protocol, message),
        }
    }

    /// The next message of a stream, or `None` at its end. It is cancel-safe.
    pub async fn next<T: Message + Json + 'static>(&mut self) -> Result<Option<T>> {
        let needed = self.buffer.len().max(REQUEST_OVERHEAD_BYTES);
        self.memory.shrink_to(needed);
        let message = self.frame().await?;
        self.due = None;
        message.map(|it| decode(self.protocol, it)).transpose()
    }

    async fn frame(&mut self) -> Result<Option<Bytes>> {
        loop {
            let message = match self.protocol {
                Protocol::Grpc => self.split_grpc()?,
                Protocol::Json => self.split_json()?,
            };
            if message.is_some() {
                if self.buffer.is_empty() {
                    // An idle stream must not keep the allocation of a large message.
                    self.buffer = BytesMut::new();
                }
                return Ok(message);
            }
            if self.buffer.len() > JSON_BYTES_MAX {
                return Err(self.discard().await);
            }
            match self.chunk().await? {
                Some(chunk) => self.append(&chunk)?,
                None if self.buffer.is_empty() => return Ok(None),
                None => return Err(INCOMPLETE),
            }
        }
    }

    fn split_grpc(&mut self) -> Result<Option<Bytes>> {
        let Some([flag, len @ ..]) = self.buffer.first_chunk::<GRPC_PREFIX_LEN>() else {
            return Ok(None);
        };
        let len = u32::from_be_bytes(*len) as usize;
        if *flag != 0 {
            return Err(COMPRESSED);
        }
        if len > REQUEST_BYTES_MAX {
            return Err(RequestTooLarge.into());
        }
        if self.buffer.len() < GRPC_PREFIX_LEN + len {
            return Ok(None);
        }
        self.buffer.advance(GRPC_PREFIX_LEN);
        Ok(Some(self.buffer.split_to(len).freeze()))
    }

    fn split_json(&mut self) -> Result<Option<Bytes>> {
        let spaces = self.buffer.len() - self.buffer.trim_ascii_start().len();
        self.buffer.advance(spaces);
        let len = self.scanner.scan(&self.buffer)?;
        Ok(len.map(|len| self.buffer.split_to(len).freeze()))
    }

    async fn chunk(&mut self) -> Result<Option<Bytes>> {
        if self.body.is_end_stream() {
            return Ok(None);
        }
        if self.due.is_none() && !self.buffer.is_empty() {
            self.due = Some(Instant::now() + MESSAGE_TIMEOUT);
        }
        let frame = match self.due {
            Some(due) => timeout_at(due, self.body.frame()).await,
            None => Ok(self.body.frame().await),
        };
        match frame {
            // Trailers end the body too.
            Ok(Some(Ok(frame))) => Ok(frame.into_data().ok()),
            Ok(None) => Ok(None),
            Ok(Some(Err(_))) | Err(_) => Err(INCOMPLETE),
        }
    }

    fn append(&mut self, chunk: &[u8]) -> Result<()> {
        if !self.memory.try_grow_to(self.buffer.len() + chunk.len()) {
            return Err(TOO_MANY_REQUESTS);
        }
        self.buffer.extend_from_slice(chunk);
        Ok(())
    }

    async fn discard(&mut self) -> Error {
        let rest = async { while let Some(Ok(_)) = self.body.frame().await {} };
        timeout(DISCARD_TIMEOUT, rest).await.ok();
        RequestTooLarge.into()
    }
}

fn decode<T: Message + Json + 'static>(protocol: Protocol, message: Bytes) -> Result<T> {
    let invalid = |why: &dyn std::fmt::Display| Error::invalid(format!("invalid request: {why}"));
    match protocol {
        Protocol::Grpc => {
            if TypeId::of::<T>() == TypeId::of::<TxnRequest>() {
                check_txn(&message)?;
            }
            T::decode(message).map_err(|why| invalid(&why))
        }
        Protocol::Json => {
            // A syntax error names a position, and never quotes the text.
            let value = serde_json::from_slice(&message).map_err(|why| invalid(&why))?;
            let request = T::read(value, &[]).map_err(|why| invalid(&why))?;
            match request.encoded_len() {
                ..=REQUEST_BYTES_MAX => Ok(request),
                _ => Err(RequestTooLarge.into()),
            }
        }
    }
}
