//! Relays etcd's API, over gRPC and JSON. Only the member list is changed.

use super::failure::Failure;
use axum::body::{Body, Bytes};
use axum::http::{HeaderMap, Request, header};
use axum::response::Response;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyStream, StreamBody};
use hyper::body::{Frame, Incoming};
use prost::Message;
use std::convert::Infallible;
use synod_client::Etcd;
use synod_etcd::pb::MemberListResponse;
use tonic::Status;

/// Above a node's limit, so that clients get etcd's error for a large request.
const REQUEST_LEN_MAX: usize = 16 << 20;
/// The compression flag and the length that precede a gRPC message.
const GRPC_PREFIX_LEN: usize = 5;
/// A client enforces its `grpc-timeout` itself. At the node, a short one would look like an outage.
const RELAYED_HEADERS: [&str; 6] = [
    "content-type",
    "te",
    "user-agent",
    "grpc-encoding",
    "hasleader",
    "grpc-metadata-hasleader",
];
/// The last segments of the paths that stream, or wait as long as the client wants.
const UNBOUNDED: [&str; 6] = [
    "watch",
    "leasekeepalive",
    "keepalive",
    "observe",
    "lock",
    "campaign",
];
const NODE_LOST: &str = "synod: the sidecar has lost its node; open the stream again";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Grpc,
    Json,
}

pub(crate) async fn respond(etcd: &Etcd, request: Request<Incoming>, own_url: &str) -> Response {
    let protocol = match request.headers().get(header::CONTENT_TYPE) {
        Some(it) if it.as_bytes().starts_with(b"application/grpc") => Protocol::Grpc,
        _ => Protocol::Json,
    };
    let method = request.uri().path().rsplit('/').next().unwrap_or_default();
    let is_single_renewal =
        method == "keepalive" && request.headers().contains_key(header::CONTENT_LENGTH);
    let relayed =
        match !is_single_renewal && UNBOUNDED.iter().any(|it| it.eq_ignore_ascii_case(method)) {
            true => relay_stream(etcd, request, protocol).await,
            false => relay(etcd, request, protocol, own_url).await,
        };
    relayed.unwrap_or_else(match protocol {
        Protocol::Grpc => Failure::into_grpc,
        Protocol::Json => Failure::into_gateway,
    })
}

fn for_node<B>(mut request: Request<B>) -> Request<B> {
    let mut all = std::mem::take(request.headers_mut());
    for name in RELAYED_HEADERS {
        if let Some(value) = all.remove(name) {
            request.headers_mut().insert(name, value);
        }
    }
    request
}

/// Reads a whole request, and keeps only the headers that a node needs.
pub(crate) async fn read(request: Request<Incoming>) -> Result<Request<Bytes>, Failure> {
    let (head, body) = for_node(request).into_parts();
    let body = axum::body::to_bytes(Body::new(body), REQUEST_LEN_MAX).await;
    let body = body.map_err(|why| Failure::bad(format!("Cannot read the request: {why}.")))?;
    Ok(Request::from_parts(head, body))
}

async fn relay(
    etcd: &Etcd,
    request: Request<Incoming>,
    protocol: Protocol,
    own_url: &str,
) -> Result<Response, Failure> {
    let lists_members = ["/MemberList", "/member/list"]
        .iter()
        .any(|end| request.uri().path().ends_with(end));
    let (mut response, trailers) = etcd.relay(read(request).await?).await?;
    if lists_members
        && response.status().is_success()
        && let Some(list) = with_url(response.body(), protocol, own_url)
    {
        *response.body_mut() = list.into();
    }
    response.headers_mut().remove(header::CONTENT_LENGTH);
    Ok(response.map(|body| match trailers {
        Some(trailers) => {
            let frames = [Frame::data(body), Frame::trailers(trailers)];
            Body::new(StreamBody::new(stream::iter(
                frames.map(Ok::<_, Infallible>),
            )))
        }
        None => body.into(),
    }))
}

/// Clients replace their endpoints with the member list, and would then dial past the sidecar.
fn with_url(body: &[u8], protocol: Protocol, url: &str) -> Option<Vec<u8>> {
    let mut list = match protocol {
        Protocol::Grpc => MemberListResponse::decode(body.get(GRPC_PREFIX_LEN..)?).ok()?,
        Protocol::Json => serde_json::from_slice(body).ok()?,
    };
    for member in &mut list.members {
        member.client_urls = vec![url.to_owned()];
    }
    match protocol {
        Protocol::Grpc => {
            let len = u32::try_from(list.encoded_len()).ok()?;
            Some([&[0][..], &len.to_be_bytes(), &list.encode_to_vec()].concat())
        }
        Protocol::Json => serde_json::to_vec(&list).ok(),
    }
}

/// When the node is lost, the stream ends as if etcd had restarted. Clients then resume it from their last revision.
async fn relay_stream(
    etcd: &Etcd,
    request: Request<Incoming>,
    protocol: Protocol,
) -> Result<Response, Failure> {
    let (response, left) = etcd.relay_stream(for_node(request)).await?;
    if response.headers().contains_key(Status::GRPC_STATUS) {
        return Ok(response.map(|_| Body::empty()));
    }
    let (head, body) = response.into_parts();
    let frames = stream::unfold(
        Some((BodyStream::new(body), Box::pin(left))),
        move |state| async move {
            let (mut frames, mut left) = state?;
            let frame = tokio::select! {
                frame = frames.next() => frame?.ok(),
                () = &mut left => None,
            };
            Some(match (frame, protocol) {
                (Some(frame), _) => (Ok(frame), Some((frames, left))),
                (None, Protocol::Json) => (Err(std::io::Error::other(NODE_LOST)), None),
                (None, Protocol::Grpc) => {
                    let mut trailers = HeaderMap::new();
                    Status::unavailable(NODE_LOST)
                        .add_header(&mut trailers)
                        .ok();
                    (Ok(Frame::trailers(trailers)), None)
                }
            })
        },
    );
    Ok(Response::from_parts(
        head,
        Body::new(StreamBody::new(frames.fuse())),
    ))
}
