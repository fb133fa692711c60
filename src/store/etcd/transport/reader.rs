//! Reads the messages of a request body, within limits on their size, the time they take and the node's memory.

use super::shape::{JsonScanner, check_txn};
use super::{GRPC_PREFIX_LEN, Protocol};
use crate::admission::{CALL_BYTES, Ticket};
use crate::error::{Error, Result};
use crate::pb::TxnRequest;
use crate::pb::json::Json;
use axum::body::{Body, HttpBody as _};
use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::BodyExt as _;
use prost::Message;
use std::any::TypeId;
use std::sync::Arc;
use std::time::Duration;
use synod_kv::Error::RequestTooLarge;
use synod_kv::REQUEST_BYTES_MAX;
use tokio::time::{Instant, timeout, timeout_at};
use tonic::Code;

/// The largest request in base64, and room for the names of its fields.
const JSON_BYTES_MAX: usize = REQUEST_BYTES_MAX / 2 * 3;
/// A message that has begun must be complete within this time.
const MESSAGE_TIMEOUT: Duration = Duration::from_secs(30);
/// An oversized body is discarded for this long. An HTTP/1.1 client that is still sending would miss the error.
const DISCARD_TIMEOUT: Duration = Duration::from_millis(500);

const INCOMPLETE: Error = Error::new(Code::InvalidArgument, "the request is incomplete");
const COMPRESSED: Error = Error::new(
    Code::Unimplemented,
    "synod: compressed requests are not supported; turn off gRPC compression",
);

pub(crate) struct Reader {
    body: Body,
    protocol: Protocol,
    buffer: BytesMut,
    scanner: JsonScanner,
    /// The white space that was dropped since the last message. It counts towards the size of the next.
    skipped_bytes: usize,
    /// When the message in progress must be complete.
    due: Option<Instant>,
    ticket: Arc<Ticket>,
}

impl Reader {
    pub(crate) fn new(body: Body, protocol: Protocol, ticket: Arc<Ticket>) -> Self {
        Self {
            body,
            protocol,
            buffer: BytesMut::new(),
            scanner: JsonScanner::default(),
            skipped_bytes: 0,
            due: None,
            ticket,
        }
    }

    /// The single message of a call. An empty JSON body is an empty message.
    pub(crate) async fn only<T: Message + Json + 'static>(&mut self) -> Result<T> {
        match self.only_frame().await? {
            Some(message) => decode(self.protocol, message),
            None => Ok(T::default()),
        }
    }

    async fn only_frame(&mut self) -> Result<Option<Bytes>> {
        if self.body.size_hint().lower() > JSON_BYTES_MAX as u64 {
            return Err(self.discard().await);
        }
        self.due = Some(Instant::now() + MESSAGE_TIMEOUT);
        let Some(message) = self.frame().await? else {
            return match self.protocol {
                Protocol::Grpc => Err(INCOMPLETE),
                Protocol::Json => Ok(None),
            };
        };
        self.reserve(message.len()).await?;
        match self.frame().await? {
            Some(_) => Err(Error::invalid("this method takes a single request")),
            None => Ok(Some(message)),
        }
    }

    /// The next message of a stream, or `None` at its end. It is cancel-safe.
    pub(crate) async fn next<T: Message + Json + 'static>(&mut self) -> Result<Option<T>> {
        let message = self.frame().await?;
        self.ticket.release_request();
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
                self.skipped_bytes = 0;
                if self.buffer.is_empty() {
                    // An idle stream must not keep the allocation of a large message.
                    self.buffer = BytesMut::new();
                }
                return Ok(message);
            }
            if self.skipped_bytes + self.buffer.len() > JSON_BYTES_MAX {
                return Err(self.discard().await);
            }
            if self.buffer.len() > CALL_BYTES {
                let len = self.expected_len();
                self.reserve(len).await?;
                if self.protocol == Protocol::Grpc {
                    self.buffer
                        .reserve(GRPC_PREFIX_LEN + len - self.buffer.len());
                }
            }
            match self.chunk().await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk),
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
        self.skipped_bytes += spaces;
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

    /// An upper bound on the length of the message that has begun.
    fn expected_len(&self) -> usize {
        match (self.protocol, self.buffer.first_chunk::<GRPC_PREFIX_LEN>()) {
            (Protocol::Grpc, Some([_, len @ ..])) => u32::from_be_bytes(*len) as usize,
            _ => {
                let rest = self
                    .body
                    .size_hint()
                    .upper()
                    .and_then(|it| usize::try_from(it).ok());
                JSON_BYTES_MAX.min(self.buffer.len().saturating_add(rest.unwrap_or(usize::MAX)))
            }
        }
    }

    async fn reserve(&mut self, len: usize) -> Result<()> {
        if len > CALL_BYTES && !self.ticket.has_request() {
            Box::pin(self.ticket.reserve_request(len)).await?;
            // The wait does not count against the client.
            self.due = Some(Instant::now() + MESSAGE_TIMEOUT);
        }
        Ok(())
    }

    async fn discard(&mut self) -> Error {
        let rest = async { while let Some(Ok(_)) = self.body.frame().await {} };
        timeout(DISCARD_TIMEOUT, rest).await.ok();
        RequestTooLarge.into()
    }
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::invalid(format!("invalid request: {why}"))
}

fn decode<T: Message + Json + 'static>(protocol: Protocol, message: Bytes) -> Result<T> {
    match protocol {
        Protocol::Grpc => {
            if TypeId::of::<T>() == TypeId::of::<TxnRequest>() {
                check_txn(&message)?;
            }
            T::decode(message).map_err(invalid)
        }
        Protocol::Json => {
            // A syntax error names a position, and never quotes the text.
            let value = serde_json::from_slice(&message).map_err(invalid)?;
            let request = T::read(value, &[]).map_err(invalid)?;
            match request.encoded_len() {
                ..=REQUEST_BYTES_MAX => Ok(request),
                _ => Err(RequestTooLarge.into()),
            }
        }
    }
}
