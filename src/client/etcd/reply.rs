//! A node's whole response, and what it says about the fate of a write.

use crate::transport::{Channel, Lost, cause, printable};
use http_body_util::{BodyExt, Limited};
use hyper::body::Bytes;
use hyper::{HeaderMap, Request, Response, StatusCode};
use tonic::{Code, Status};

/// A node reads at most 256 MiB for one request, and JSON adds to that.
const RESPONSE_LEN_MAX: usize = 512 << 20;
/// The beginnings of the errors with which a node says that it wrote nothing.
const NOT_WRITTEN: [&str; 3] = [
    "etcdserver: no leader",
    "synod: this node has not caught up",
    "synod: writes are paused",
];

pub(super) struct Reply {
    pub response: Response<Bytes>,
    pub trailers: Option<HeaderMap>,
}

impl Reply {
    /// Sends a request once. A node that reports itself unavailable counts like a lost connection.
    pub(super) async fn fetch(channel: &Channel, request: Request<Bytes>) -> Result<Self, Lost> {
        let (head, body) = channel.send(request.map(Into::into)).await?.into_parts();
        let body = Limited::new(body, RESPONSE_LEN_MAX).collect().await;
        let body = body.map_err(|why| Lost {
            may_apply: true,
            why: cause(channel.url(), &*why),
        })?;
        let reply = Self {
            trailers: body.trailers().cloned(),
            response: Response::from_parts(head, body.to_bytes()),
        };
        reply.outage().map_or(Ok(reply), Err)
    }

    /// The gRPC code and the message of an error, in either protocol.
    pub(super) fn failure(&self) -> Option<(i32, String)> {
        let headers = self.trailers.as_ref().unwrap_or(self.response.headers());
        if let Some(status) = Status::from_header_map(headers) {
            return (status.code() != Code::Ok)
                .then(|| (status.code() as i32, printable(status.message())));
        }
        let code = match self.response.status() {
            StatusCode::OK => return None,
            StatusCode::SERVICE_UNAVAILABLE => Code::Unavailable,
            _ => Code::Unknown,
        };
        let json: serde_json::Value =
            serde_json::from_slice(self.response.body()).unwrap_or_default();
        let text = json["message"].as_str().or(json["detail"].as_str());
        Some((code as i32, printable(text.unwrap_or(code.description()))))
    }

    fn outage(&self) -> Option<Lost> {
        let (_, why) = self
            .failure()
            .filter(|(code, _)| *code == Code::Unavailable as i32)?;
        let may_apply = !NOT_WRITTEN.iter().any(|start| why.starts_with(start));
        Some(Lost { may_apply, why })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_may_apply_unless_the_node_says_otherwise() {
        for (message, may_apply) in [
            ("etcdserver: no leader", false),
            ("etcdserver: request timed out", true),
            ("an error of a later release", true),
        ] {
            let json = serde_json::json!({ "message": message }).to_string();
            let json = Response::builder().status(503).body(json.into()).unwrap();
            for response in [json, Status::unavailable(message).into_http()] {
                let outage = Reply {
                    response,
                    trailers: None,
                }
                .outage();
                assert_eq!(outage.map(|it| it.may_apply), Some(may_apply), "{message}");
            }
        }
    }
}
