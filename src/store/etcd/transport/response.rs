//! HTTP responses for results and errors, in the form of gRPC or of etcd's gateway.

use super::Protocol;
use super::pieces::Outgoing;
use super::writer::{Encoded, Kind, encode};
use crate::admission::Ticket;
use crate::error::{Error, Result};
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode};
use bytes::Bytes;
use futures_util::{Stream, StreamExt as _};
use http_body_util::StreamBody;
use hyper::body::Frame;
use serde_json::json;
use std::convert::Infallible;
use std::sync::Arc;
use tonic::{Code, Status};

pub(crate) fn json(status: StatusCode, body: impl Into<Body>) -> Response<Body> {
    let mut response = with_type("application/json", body.into());
    *response.status_mut() = status;
    response
}

pub(super) fn grpc(body: Body) -> Response<Body> {
    with_type("application/grpc", body)
}

fn with_type(content_type: &'static str, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.headers_mut() = single(CONTENT_TYPE, content_type);
    response
}

/// The default capacity would take the allocator's slow path.
fn single(name: HeaderName, value: &'static str) -> HeaderMap {
    let mut headers = HeaderMap::with_capacity(1);
    headers.insert(name, HeaderValue::from_static(value));
    headers
}

/// The response of a call that returns one message.
pub(crate) async fn unary(
    ticket: &Arc<Ticket>,
    protocol: Protocol,
    message: &mut dyn Outgoing,
) -> Result<Response<Body>> {
    ticket.release_request();
    Ok(
        match (
            encode(ticket, protocol, Kind::Single, message).await?,
            protocol,
        ) {
            (Encoded::Whole(bytes), Protocol::Grpc) => grpc_unary(bytes),
            (Encoded::Whole(bytes), Protocol::Json) => json(StatusCode::OK, bytes),
            (large @ Encoded::Streamed(_), Protocol::Grpc) => {
                let end = Ok(Frame::trailers(trailers(Ok(()))));
                grpc(body(frames(large).chain(futures_util::stream::iter([end]))))
            }
            (large @ Encoded::Streamed(_), Protocol::Json) => {
                json(StatusCode::OK, body(frames(large)))
            }
        },
    )
}

pub(super) fn frames(message: Encoded) -> impl Stream<Item = Result<Frame<Bytes>>> {
    futures_util::stream::iter(message.into_chunks().enumerate()).then(|(at, chunk)| async move {
        if at > 0 {
            // A fast reader must not keep other tasks waiting.
            tokio::task::yield_now().await;
        }
        chunk.map(Frame::data)
    })
}

/// An error breaks the response off, because no status can follow a part of a message.
pub(super) fn body(frames: impl Stream<Item = Result<Frame<Bytes>>> + Send + 'static) -> Body {
    Body::new(StreamBody::new(
        frames.fuse().map(|frame| frame.map_err(|why| why.message)),
    ))
}

fn grpc_unary(message: Bytes) -> Response<Body> {
    let frames = [Frame::data(message), Frame::trailers(trailers(Ok(())))];
    let frames = futures_util::stream::iter(frames.map(Ok::<_, Infallible>));
    grpc(Body::new(StreamBody::new(frames)))
}

/// The end of a gRPC response.
pub(super) fn trailers(result: Result<()>) -> HeaderMap {
    let Err(why) = result else {
        return single(Status::GRPC_STATUS, "0");
    };
    let mut trailers = HeaderMap::new();
    // The message is percent-encoded, so every text is a valid header.
    drop(Status::new(why.code, why.message).add_header(&mut trailers));
    trailers
}

/// The response of a call that failed before it sent anything.
pub(crate) fn failure(protocol: Protocol, Error { code, message }: Error) -> Response<Body> {
    match protocol {
        Protocol::Grpc => Status::new(code, message).into_http(),
        Protocol::Json => {
            let body = json!({ "error": message, "message": message, "code": code as i32 });
            json(http_status(code), body.to_string())
        }
    }
}

/// The last line of a JSON stream that failed.
pub(super) fn stream_failure(why: &Error) -> Bytes {
    let status = http_status(why.code);
    let error = json!({
        "grpc_code": why.code as i32,
        "http_code": status.as_u16(),
        "message": why.message,
        "http_status": status.canonical_reason(),
    });
    format!("{}\n", json!({ "error": error })).into()
}

pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
    }
}
