//! A typed client for one node, over TCP, TLS or its control socket.
//!
//! Every request has a time limit and every response a size limit. The client uses no proxy, follows no redirect and
//! never repeats a write. It needs a Tokio runtime, and `https://` needs the `tls` feature of `synod-chain`, whose trust rules
//! it shares. Routes without a method here are reached through [`Client::get`] and [`Client::call`].

mod backup;
mod error;
mod nodes;
mod relay;
mod routes;
mod stream;
mod writing;

pub use backup::Download;
pub use error::{Error, ErrorKind, escape};
pub use reqwest::{Method, StatusCode, Url};
pub use routes::Decision;
pub use stream::{Event, Events, Lines};

use crate::types::{Consistency, ProblemDetails};
use nodes::{Node, Nodes};
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE};
use reqwest::{ClientBuilder, redirect};
use serde::de::DeserializeOwned;
use std::net::IpAddr;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use synod_chain::Roots;
use synod_wire::Hash;

/// A node answers an increment within 5 s, or reports that the outcome is unknown.
const TIMEOUT: Duration = Duration::from_secs(8);
/// A page of a thousand trades has about 400 KB.
const BODY_LEN_MAX: usize = 4 << 20;

/// A response of any status, with its body.
pub type Response = axum::http::Response<Vec<u8>>;

/// A boxed future is compiled once, in this crate. An `async fn` is compiled in every crate that awaits it.
type Request<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

/// A client for one node. Clones share connections. It has no `Debug`, because it may hold a token.
#[derive(Clone)]
pub struct Client {
    http: reqwest::Client,
    nodes: Arc<Nodes>,
    pinned: bool,
    timeout: Duration,
    body_len_max: usize,
    authorization: Option<String>,
    consistency: Option<Consistency>,
    min_index: u64,
}

impl Client {
    /// A client for an `http://` URL, or for an `https://` URL with a certificate from a public CA.
    pub fn new(url: Url) -> Result<Self, Error> {
        Self::with_transport(url, Roots::default().client().map_err(Error::setup)?)
    }

    /// A client that trusts only these TLS keys. A pin is the `tls_spki` in a node's evidence.
    pub fn pinned(url: Url, pins: &[Hash]) -> Result<Self, Error> {
        let transport = synod_chain::pinned_client(pins).map_err(Error::setup)?;
        let mut client = Self::with_transport(url, transport.https_only(true))?;
        client.pinned = true;
        Ok(client)
    }

    /// A client for a node's control socket, which needs no token.
    pub fn unix(socket: &Path) -> Result<Self, Error> {
        // The host is not resolved. Without a pool, no request meets the dead connection of a restarted node.
        let url = Url::parse("http://localhost").map_err(Error::setup)?;
        let transport = Roots::default().client().map_err(Error::setup)?;
        let transport = transport.unix_socket(socket).pool_max_idle_per_host(0);
        let mut client = Self::with_transport(url.clone(), transport)?;
        let address = socket.display().to_string();
        client.nodes = Nodes::one(Node { url, address });
        Ok(client)
    }

    /// A client with the caller's own connection settings, such as other TLS roots.
    pub fn with_transport(url: Url, transport: ClientBuilder) -> Result<Self, Error> {
        let transport = transport.no_proxy().redirect(redirect::Policy::none());
        Ok(Self {
            http: transport.build().map_err(Error::setup)?,
            nodes: Nodes::one(url.into()),
            pinned: false,
            timeout: TIMEOUT,
            body_len_max: BODY_LEN_MAX,
            authorization: None,
            consistency: None,
            min_index: 0,
        })
    }

    /// Sets the time limit of each request. The default is 8 s.
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets the size limit of each response body, in bytes. The default is 4 MiB.
    pub fn with_body_limit(mut self, len_max: usize) -> Self {
        self.body_len_max = len_max;
        self
    }

    /// Sends this API token with each request. Fails if it would leave this machine unencrypted.
    pub fn with_token(self, token: &str) -> Result<Self, Error> {
        for Node { url, address } in &self.nodes.list {
            let host = url.host_str().unwrap_or_default();
            let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
            let is_local = host == "localhost" || ip.is_ok_and(|ip| ip.is_loopback());
            if url.scheme() != "https" && !is_local {
                let (why, address) = (self.error("", ErrorKind::Unencrypted, ""), address.clone());
                return Err(Error { address, ..why });
            }
        }
        Ok(self.with_authorization(format!("Bearer {token}")))
    }

    /// Sends this `Authorization` header, such as an owner's signature, whether or not the connection is encrypted.
    pub fn with_authorization(mut self, header: String) -> Self {
        self.authorization = Some(header);
        self
    }

    /// Sets the consistency of the typed reads of replicated state. By default the node chooses.
    pub fn with_consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = Some(consistency);
        self
    }

    /// Makes the typed reads of replicated state wait until the node has applied this log index.
    pub fn with_min_index(mut self, index: u64) -> Self {
        self.min_index = index;
        self
    }

    /// The URL that the client was created with, including any path and query.
    pub fn url(&self) -> &Url {
        &self.nodes.current().url
    }

    /// The scheme, host and port, or the path of the socket, for messages.
    pub fn address(&self) -> &str {
        &self.nodes.current().address
    }

    /// Like [`Client::call`], for a `GET`.
    pub async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.call(Method::GET, path, "").await
    }

    /// Sends a request and parses the JSON response. Any status but 2xx is an [`ErrorKind::Problem`].
    pub async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: &str,
    ) -> Result<T, Error> {
        let answer = self.call_raw(method, path, body).await?;
        serde_json::from_slice(&answer).map_err(|why| self.error(path, ErrorKind::Decode, why))
    }

    /// Like [`Client::call`], but returns the body without parsing it.
    #[doc(hidden)]
    pub async fn call_raw(&self, method: Method, path: &str, body: &str) -> Result<Vec<u8>, Error> {
        let response = self.send(method, path, body).await?;
        if !response.status().is_success() || response.body().len() > self.body_len_max {
            return Err(self.rejected(path, &response));
        }
        Ok(response.into_body())
    }

    /// Sends a request and returns the response, whatever its status. A body over the size limit is cut off one byte
    /// after the limit, so the caller can tell.
    pub fn send<'a>(
        &'a self,
        method: Method,
        path: &'a str,
        body: &'a str,
    ) -> Request<'a, Response> {
        Box::pin(async move {
            let write = method != Method::GET;
            let exchange =
                |method| async move { self.read(self.open(method, path, body).await?).await };
            self.choose().await?;
            match self.limited(path, write, exchange(method.clone())).await {
                // Only a read, or a write that was never sent, goes to another node.
                Err(why)
                    if self.has_fallbacks()
                        && (!write || matches!(why.kind, ErrorKind::Connect(_))) =>
                {
                    self.timed(path, write, exchange(method)).await
                }
                result => result,
            }
        })
    }

    /// `GET /checkpoint` from the current node. The caller must verify the signatures.
    #[doc(hidden)]
    pub async fn checkpoint(&self) -> Result<synod_proof::SignedCheckpoint, Error> {
        #[derive(serde::Deserialize)]
        struct Body {
            signed: synod_proof::SignedCheckpoint,
        }
        let (path, mut url) = ("/checkpoint", self.url().clone());
        url.set_path(path);
        let request = self.http.get(url).header(ACCEPT, "application/json");
        let exchange = async { self.read(request.send().await?).await };
        let response = self.limited(path, false, exchange).await?;
        if !response.status().is_success() {
            return Err(self.rejected(path, &response));
        }
        let body = serde_json::from_slice::<Body>(response.body());
        Ok(body
            .map_err(|why| self.error(path, ErrorKind::Decode, why))?
            .signed)
    }

    fn rejected(&self, path: &str, response: &Response) -> Error {
        let kind = match response.body().len() > self.body_len_max {
            true => ErrorKind::TooLarge(self.body_len_max),
            false => ErrorKind::Problem(Box::new(response.into())),
        };
        self.error(path, kind, String::from_utf8_lossy(response.body()))
    }

    async fn open(
        &self,
        method: Method,
        path: &str,
        body: &str,
    ) -> reqwest::Result<reqwest::Response> {
        // Setting the parts, unlike joining, cannot change the host and so send the credentials elsewhere.
        let (mut url, mut parts) = (self.url().clone(), path.splitn(2, '?'));
        url.set_path(parts.next().unwrap_or_default());
        url.set_query(parts.next());
        let mut request = self.http.request(method, url).body(body.to_owned());
        if !body.is_empty() {
            request = request.header(CONTENT_TYPE, "application/json");
        }
        if let Some(authorization) = &self.authorization {
            request = request.header(AUTHORIZATION, authorization);
        }
        request.send().await
    }

    async fn read(&self, mut response: reqwest::Response) -> reqwest::Result<Response> {
        let mut body = Vec::new();
        while body.len() <= self.body_len_max
            && let Some(chunk) = response.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }
        body.truncate(self.body_len_max.saturating_add(1));
        Ok(axum::http::Response::<reqwest::Body>::from(response).map(|_| body))
    }

    /// Like [`Client::limited`], after choosing the node. `work` must not read the URL before it is polled.
    async fn timed<T>(
        &self,
        path: &str,
        write: bool,
        work: impl Future<Output = reqwest::Result<T>>,
    ) -> Result<T, Error> {
        self.choose().await?;
        self.limited(path, write, work).await
    }

    /// Applies the time limit to `work`, and classifies its error.
    async fn limited<T>(
        &self,
        path: &str,
        write: bool,
        work: impl Future<Output = reqwest::Result<T>>,
    ) -> Result<T, Error> {
        let after = self.timeout;
        let (kind, cause) = match tokio::time::timeout(after, work).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(why)) => error::classify(why, self.pinned, write),
            Err(elapsed) => (ErrorKind::Timeout { after, write }, elapsed.to_string()),
        };
        self.nodes.forget_choice();
        Err(self.error(path, kind, cause))
    }

    fn error(&self, path: &str, kind: ErrorKind, cause: impl ToString) -> Error {
        Error {
            kind,
            address: self.address().to_owned(),
            path: path.to_owned(),
            cause: cause.to_string(),
        }
    }
}

impl From<&Response> for ProblemDetails {
    /// Reads whatever the body has of a problem. The status is that of the response.
    fn from(response: &Response) -> Self {
        let mut problem: Self = serde_json::from_slice(response.body()).unwrap_or_default();
        problem.status = response.status().as_u16();
        problem
    }
}

#[cfg(test)]
mod tests;
