//! etcd's API through one attested voter at a time.
//!
//! Unlike a counter's answer, these responses are not signed. They are as good as the one node that gives them.

mod method;
mod reply;
pub(crate) mod session;

pub use method::EtcdMethod;

use crate::client::Client;
use crate::error::Error;
use crate::transport::{Lost, PAUSE_MAX, PAUSE_MIN};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONTENT_TYPE, TE};
use hyper::{HeaderMap, Request, Response};
use method::Repeat;
use reply::Reply;
use session::{Session, Sessions};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// The compression flag and the length that precede a gRPC message.
const GRPC_PREFIX_LEN: usize = 5;

/// Why an etcd request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EtcdError {
    /// No node served it. Nothing was written, unless the request was declared idempotent.
    #[error(transparent)]
    Failed(#[from] Error),
    /// The write was sent and may take effect, even later. It was not repeated.
    #[error("the outcome of the write is unknown: {0}. Read before you write again")]
    Unknown(String),
    /// The node answered with an error.
    #[error("{message}")]
    Rejected {
        /// The gRPC status code.
        code: i32,
        /// etcd's text for the error.
        message: String,
    },
}

impl EtcdError {
    /// Whether the namespace, or all namespaces together, have reached their quota.
    pub fn is_no_space(&self) -> bool {
        self.says("database space exceeded") || self.says("have reached their quota")
    }

    /// Whether the failure may pass by itself.
    pub fn is_transient(&self) -> bool {
        match self {
            Self::Failed(why) => why.is_transient(),
            Self::Unknown(_) => true,
            Self::Rejected { .. } => {
                self.says("too many requests") || self.says("too many connections")
            }
        }
    }

    fn says(&self, text: &str) -> bool {
        matches!(self, Self::Rejected { message, .. } if message.contains(text))
    }
}

/// The etcd API in a [`Client`]'s namespace. It fails over, and never repeats a write whose outcome is unknown. Clones
/// share one connection.
///
/// After a recovery or a cold start that the client has not accepted, every request fails with [`Error::Interrupted`],
/// because the keys may have been rolled back.
#[derive(Clone)]
pub struct Etcd {
    sessions: Arc<Sessions>,
    checks_history: bool,
}

impl Etcd {
    /// The first request connects.
    pub fn new(client: &Client) -> Self {
        Self {
            sessions: Arc::new(Sessions::new(client.clone())),
            checks_history: true,
        }
    }

    /// Like [`Self::new`], but it also serves keys that may have been rolled back. Use it only for keys that decide
    /// nothing, or that you check against a counter.
    pub fn accepting_rollbacks(client: &Client) -> Self {
        Self {
            checks_history: false,
            ..Self::new(client)
        }
    }

    /// Calls a method with etcd's protobuf messages, such as those in `synod_etcd::pb`.
    pub async fn call<R: prost::Message + Default>(
        &self,
        method: EtcdMethod,
        request: &impl prost::Message,
    ) -> Result<R, EtcdError> {
        self.grpc(method, request, Repeat::of(method.path())).await
    }

    /// Like [`Self::call`], for a write that may be repeated. An earlier attempt can take effect after a later one.
    pub async fn call_idempotent<R: prost::Message + Default>(
        &self,
        method: EtcdMethod,
        request: &impl prost::Message,
    ) -> Result<R, EtcdError> {
        self.grpc(method, request, Repeat::Always).await
    }

    /// Makes the next request try the other nodes first, for a caller that has found a response to be wrong.
    pub fn next_node(&self) {
        if let Some(session) = self.sessions.latest() {
            session.suspect();
        }
    }

    /// Moves to the next node that answers, and gives each a head start of `delay`. Requests go to the old node
    /// meanwhile, so unlike after [`Self::next_node`], a silent node holds none of them up.
    #[doc(hidden)]
    pub async fn switch_node(&self, delay: Duration) {
        Box::pin(self.sessions.switch(delay)).await;
    }

    /// Relays a gRPC or JSON request that has one response. Returns that response and its trailers.
    pub async fn relay(
        &self,
        request: Request<Bytes>,
    ) -> Result<(Response<Bytes>, Option<HeaderMap>), EtcdError> {
        let repeat = match request.method().is_safe() {
            true => Repeat::Always,
            false => Repeat::of(request.uri().path()),
        };
        let reply = self.exchange(request, repeat).await?;
        Ok((reply.response, reply.trailers))
    }

    /// Relays a stream or a waiting call, once. The returned future ends when the client has moved to another node.
    /// The caller should then end the stream, which may have gone silent.
    pub async fn relay_stream(
        &self,
        request: Request<Incoming>,
    ) -> Result<(Response<Incoming>, impl Future<Output = ()> + Send + use<>), EtcdError> {
        let session = self.current().await?;
        let request = request.map(reqwest::Body::wrap);
        tokio::select! {
            response = session.channel.send(request) => {
                Ok((response.map_err(|lost| EtcdError::Unknown(lost.why))?, self.sessions.left(&session)))
            }
            () = self.sessions.left(&session) => Err(EtcdError::Unknown("the node stopped serving".to_owned())),
        }
    }

    /// Connects, and leaves a node that no longer sees the cluster commit. Returns the URL of the node in use. A caller
    /// with streams calls this regularly, because nothing else reveals that their node is cut off.
    pub async fn check(&self) -> Result<String, Error> {
        Ok(self
            .accepted(self.sessions.check().await?)?
            .channel
            .url()
            .to_owned())
    }

    async fn current(&self) -> Result<Arc<Session>, Error> {
        self.accepted(self.sessions.current().await?)
    }

    fn accepted(&self, session: Arc<Session>) -> Result<Arc<Session>, Error> {
        if self.checks_history {
            self.sessions.client().trust().check_keys(session.history)?;
        }
        Ok(session)
    }

    async fn grpc<R: prost::Message + Default>(
        &self,
        method: EtcdMethod,
        message: &impl prost::Message,
        repeat: Repeat,
    ) -> Result<R, EtcdError> {
        let len = message.encoded_len();
        let prefix = u32::try_from(len)
            .map_err(|_| Error::Invalid("the request is too large".to_owned()))?;
        let mut body = Vec::with_capacity(GRPC_PREFIX_LEN + len);
        body.push(0);
        body.extend(prefix.to_be_bytes());
        message.encode(&mut body).expect("a vector grows");
        let request = Request::post(method.path())
            .header(CONTENT_TYPE, "application/grpc")
            .header(TE, "trailers");
        let request = request
            .body(body.into())
            .expect("the path and the headers are constants");
        let reply = self.exchange(request, repeat).await?;
        if let Some((code, message)) = reply.failure() {
            return Err(EtcdError::Rejected { code, message });
        }
        let body = reply.response.into_body();
        let message =
            (body.len() >= GRPC_PREFIX_LEN).then(|| R::decode(body.slice(GRPC_PREFIX_LEN..)));
        message
            .and_then(Result::ok)
            .ok_or_else(|| EtcdError::Unknown("the response is malformed".to_owned()))
    }

    async fn exchange(&self, request: Request<Bytes>, repeat: Repeat) -> Result<Reply, EtcdError> {
        let (started, limit, mut pause) = (Instant::now(), self.sessions.timeout(), PAUSE_MIN);
        loop {
            let session = self.current().await?;
            let lost = match timeout(limit, Reply::fetch(&session.channel, request.clone())).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(lost)) => lost,
                Err(_) => Lost {
                    may_apply: true,
                    why: format!("{} did not answer in time", session.channel.url()),
                },
            };
            session.suspect();
            if lost.may_apply && repeat == Repeat::IfNotApplied {
                return Err(EtcdError::Unknown(lost.why));
            }
            if started.elapsed() + pause >= limit {
                return Err(Error::Unavailable(lost.why).into());
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}
