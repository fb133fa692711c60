//! Moves messages in and out of HTTP bodies, as gRPC or as JSON. The services above it do not know which.

mod pieces;
mod reader;
mod response;
mod shape;
mod stream;
mod writer;

pub(crate) use reader::Reader;
pub(crate) use response::{failure, json, unary};
pub(crate) use stream::{Sender, stream};
pub(crate) use writer::streaming_bytes;

use axum::http::{HeaderMap, header};

/// The length of the compression flag and the length that precede a gRPC message.
const GRPC_PREFIX_LEN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Grpc,
    Json,
}

impl Protocol {
    /// Like etcd's gateway, this takes every other content type for JSON.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        match headers.get(header::CONTENT_TYPE) {
            Some(value) if value.as_bytes().starts_with(b"application/grpc") => Self::Grpc,
            _ => Self::Json,
        }
    }
}
