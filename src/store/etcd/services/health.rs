//! gRPC's health checking protocol. As in etcd, the only service is the whole server, which has the empty name.

use crate::call::Call;
use crate::error::{Error, Result};
use crate::pb::health::{HealthRequest, HealthResponse};
use crate::shared::Shared;
use crate::transport::Reader;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Response, header};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use http_body_util::StreamBody;
use hyper::body::Frame;
use std::convert::Infallible;
use std::time::Duration;
use tonic::{Code, Status};

const SERVING: u8 = 1;
const NOT_SERVING: u8 = 2;
const SERVICE_UNKNOWN: u8 = 3;
const POLL_EVERY: Duration = Duration::from_secs(1);

/// An ordinary election does not count, because a balancer would then drop every node at once.
fn status(shared: &Shared, service: &str) -> u8 {
    let is_stopping = shared.health.borrow().is_stopping;
    match service {
        "" if is_stopping || shared.readable_log().is_none() || shared.is_leaderless() => {
            NOT_SERVING
        }
        "" => SERVING,
        _ => SERVICE_UNKNOWN,
    }
}

pub(crate) async fn check(call: &Call, request: HealthRequest) -> Result<HealthResponse> {
    match status(&call.shared, &request.service) {
        SERVICE_UNKNOWN => Err(Error::new(Code::NotFound, "unknown service")),
        status => Ok(HealthResponse {
            status: status.into(),
        }),
    }
}

/// Sends the status and each change of it. Clients call this before they log in, so it has no task, and it counts as a
/// stream only with a credential. Unlike other streams, it stays open while the node cannot serve.
pub(crate) async fn watch(call: Call, mut input: Reader) -> Result<Response<Body>> {
    call.ticket.admit_call()?;
    let HealthRequest { service } = input.only().await?;
    call.ticket.admit_stream()?;
    let first = (call, service, None);
    let changes = stream::unfold(first, |(call, service, sent)| async move {
        loop {
            let status = status(&call.shared, &service);
            if sent != Some(status) {
                // gRPC's prefix for two bytes, and field 1 as a varint.
                let message = Bytes::from(vec![0, 0, 0, 0, 2, 8, status]);
                return Some((Frame::data(message), (call, service, Some(status))));
            }
            if call.shared.health.borrow().is_stopping {
                return None;
            }
            tokio::time::sleep(POLL_EVERY).await;
        }
    });
    let end = HeaderMap::from_iter([(Status::GRPC_STATUS, (Code::Unavailable as i32).into())]);
    let frames = changes.chain(stream::iter([Frame::trailers(end)]));
    let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    let grpc = HeaderValue::from_static("application/grpc");
    response.headers_mut().insert(header::CONTENT_TYPE, grpc);
    Ok(response)
}
