//! Gives the targets in `fuzz/` access to the private request reader. Only `--cfg fuzzing` compiles it.

use crate::admission::{Admission, Ticket};
use crate::settings::Settings;
use crate::transport::{Protocol, Reader};
use axum::body::Body;
use axum::http::{HeaderValue, header};
use bytes::Bytes;
use futures_util::stream;
use std::convert::Infallible;
use synod_wire::{ClusterId, Hash, Token};

pub use crate::pb::json::Json;

/// Reads a body that arrives in chunks of this length. Returns the messages before the first error, and that error.
pub async fn read<T: prost::Message + Json + 'static>(
    content_type: &'static str,
    body: &[u8],
    chunk_len: usize,
) -> (Vec<T>, Option<String>) {
    let headers = [(header::CONTENT_TYPE, HeaderValue::from_static(content_type))];
    let protocol = Protocol::of(&headers.into_iter().collect());
    let chunks = Vec::from_iter(body.chunks(chunk_len).map(Bytes::copy_from_slice));
    let body = Body::from_stream(stream::iter(chunks.into_iter().map(Ok::<_, Infallible>)));
    let admission = Admission::new(&Settings::new(ClusterId(Hash::ZERO), Token(1)));
    let mut reader = Reader::new(body, protocol, Ticket::new(admission.into(), None, None));
    let mut messages = Vec::new();
    loop {
        match reader.next().await {
            Ok(Some(message)) => messages.push(message),
            end => return (messages, end.err().map(|why| why.message.into_owned())),
        }
    }
}
