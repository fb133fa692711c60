//! HTTP requests to the nodes, and retries across them. Nothing that this module returns is verified.

mod allowed_hashes;
mod channel;

pub(crate) use channel::{Channel, Lost};

use crate::config::{Config, Credentials};
use crate::error::Error;
use allowed_hashes::AllowedHashes;
use channel::Dialer;
use reqwest::{Method, RequestBuilder, StatusCode, Url};
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use synod_agent::Agent;
use synod_attest::Document;
use synod_proof::{CounterAction, CounterRequest, ProvenOperation, ReadRequest, SignedRead};
use synod_wire::Address;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

const NODES_MAX: usize = 64;
/// An answer with the most voters has about 80 kB.
pub(crate) const ANSWER_MAX: usize = 256 * 1024;
/// A signed read has up to 4 MiB of keys and values, in hex.
const READ_MAX: usize = 10 << 20;
/// Characters of a node's text that an error repeats.
const TEXT_LEN_MAX: usize = 1_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
pub(crate) const PAUSE_MIN: Duration = Duration::from_millis(50);
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(2);

pub(crate) struct Transport {
    http: reqwest::Client,
    /// Without a trailing slash.
    nodes: Vec<String>,
    dialer: Arc<Dialer>,
    /// The attested connection to each node.
    channels: Vec<Mutex<Option<Arc<Channel>>>>,
    /// The node that answered last.
    preferred: AtomicUsize,
    token: Option<String>,
    timeout: Duration,
    pub app: Option<Address>,
}

impl Transport {
    pub(crate) async fn new(config: &Config, credentials: Credentials) -> Result<Self, Error> {
        if !(1..=NODES_MAX).contains(&config.nodes.len()) {
            return Err(Error::Invalid(format!(
                "give the URLs of 1 to {NODES_MAX} nodes"
            )));
        }
        let check = |node: &String| node_url(node, &credentials, config.tls_ca.is_some());
        let nodes = config.nodes.iter().map(check).collect::<Result<_, _>>()?;
        let (app, certificate, token) = match credentials {
            Credentials::Agent(socket) => {
                let agent = Agent::new(&socket)?;
                let app = Address(agent.info().await?.app_id);
                (
                    Some(app),
                    Some(agent.client_certificate("synod-client").await?),
                    None,
                )
            }
            Credentials::Token(token) => (None, None, Some(token)),
            Credentials::Anonymous => (None, None, None),
        };
        let tls =
            crate::tls::config(config.tls_ca.as_deref(), certificate.as_ref()).map_err(no_tls)?;
        Ok(Self {
            http: http_client(tls.clone())?,
            dialer: Arc::new(dialer(config, tls, token.as_deref())?),
            channels: config.nodes.iter().map(|_| Mutex::default()).collect(),
            nodes,
            preferred: AtomicUsize::new(0),
            token,
            timeout: config.timeout,
            app,
        })
    }

    /// The attested connection to a node. It is opened if there is none.
    pub(crate) async fn channel(&self, node: usize) -> Result<Arc<Channel>, Error> {
        let mut slot = self.channels[node].lock().await;
        let channel = match slot.take().filter(|it| it.is_open()) {
            Some(channel) => channel,
            None => Arc::new(Channel::open(&self.nodes[node], &self.dialer).await?),
        };
        Ok(Arc::clone(slot.insert(channel)))
    }

    /// The configuration with which to verify this evidence. Its policy includes what the contract allows.
    pub(crate) async fn config_for(&self, evidence: &[u8], now: u64) -> Result<Config, Error> {
        let mut config = self.dialer.config.clone();
        if let Some(hashes) = &self.dialer.hashes
            && let Ok(document) = Document::parse(evidence)
        {
            config.policy = hashes.policy_for(&document, now).await?;
        }
        Ok(config)
    }

    /// Makes the next [`Self::retry`] start with this node.
    pub(crate) fn prefer(&self, node: usize) {
        self.preferred
            .store(node % self.nodes.len(), Ordering::Relaxed);
    }

    /// Tries the nodes in turn until an attempt succeeds, the time is up, or every node has failed for good.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, Error>>>(
        &self,
        attempt: impl Fn(usize) -> F,
    ) -> Result<T, Error> {
        let (started, count) = (Instant::now(), self.nodes.len());
        let left = || self.timeout.saturating_sub(started.elapsed());
        let mut pause = PAUSE_MIN;
        let mut failure = Error::Unavailable("no node answered in time".to_owned());
        loop {
            let first = self.preferred.load(Ordering::Relaxed);
            let mut may_pass = false;
            for node in (first..count).chain(0..first) {
                if left().is_zero() {
                    return Err(failure);
                }
                match timeout(left().min(ATTEMPT_TIMEOUT), attempt(node)).await {
                    Ok(Ok(value)) => {
                        self.preferred.store(node, Ordering::Relaxed);
                        return Ok(value);
                    }
                    Ok(Err(why)) => {
                        may_pass |= why.is_transient();
                        // A refusal says more than another node's outage.
                        if failure.is_transient() || !why.is_transient() {
                            failure = why;
                        }
                    }
                    Err(_) => may_pass = true,
                }
            }
            if !may_pass {
                return Err(failure);
            }
            sleep(pause.min(left())).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    pub(crate) async fn read(
        &self,
        node: usize,
        request: &ReadRequest,
    ) -> Result<SignedRead, Error> {
        let http = self.request(node, Method::POST, "reads").json(request);
        let (status, body) = self.send(node, http, READ_MAX).await?;
        serde_json::from_slice(&body).map_err(|_| self.problem(node, status, &body))
    }

    pub(crate) async fn ask(
        &self,
        node: usize,
        request: &CounterRequest,
    ) -> Result<ProvenOperation, Error> {
        let path = format!("counters/{}", request.name);
        let http = match request.action {
            CounterAction::Create => self.request(node, Method::PUT, &path).json(&request.body()),
            CounterAction::Advance => self
                .request(node, Method::POST, &path)
                .json(&request.body()),
            _ => self.request(
                node,
                Method::GET,
                &format!("{path}?nonce={}", request.nonce),
            ),
        };
        let (status, body) = self.send(node, http, ANSWER_MAX).await?;
        // A signed refusal has an error status too.
        serde_json::from_slice(&body).map_err(|_| self.problem(node, status, &body))
    }

    pub(crate) async fn fetch(
        &self,
        node: usize,
        path: &str,
        len_max: usize,
    ) -> Result<Vec<u8>, Error> {
        let request = self.request(node, Method::GET, path);
        match self.send(node, request, len_max).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, body) => Err(self.problem(node, status, &body)),
        }
    }

    fn request(&self, node: usize, method: Method, path: &str) -> RequestBuilder {
        let request = self
            .http
            .request(method, format!("{}/{path}", self.nodes[node]));
        match &self.token {
            Some(token) => request.bearer_auth(token),
            None => request,
        }
    }

    async fn send(
        &self,
        node: usize,
        request: RequestBuilder,
        len_max: usize,
    ) -> Result<(StatusCode, Vec<u8>), Error> {
        let url = &self.nodes[node];
        let unavailable = |why: reqwest::Error| Error::Unavailable(cause(url, &why));
        if self.dialer.config.attested_tls {
            let request = request
                .build()
                .and_then(TryInto::try_into)
                .map_err(unavailable)?;
            let response = self.channel(node).await?.send(request).await;
            let (status, body) = channel::collect(url, response, len_max).await?;
            return Ok((status, body.into()));
        }
        let mut response = request.send().await.map_err(unavailable)?;
        let mut body = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(unavailable)? {
            if body.len() + chunk.len() > len_max {
                return Err(Error::Untrusted(format!(
                    "{url} sent more than {len_max} bytes"
                )));
            }
            body.extend_from_slice(&chunk);
        }
        Ok((response.status(), body))
    }

    fn problem(&self, node: usize, status: StatusCode, body: &[u8]) -> Error {
        problem(&self.nodes[node], status, body)
    }
}

/// The error for a response that is not the expected answer.
pub(crate) fn problem(url: &str, status: StatusCode, body: &[u8]) -> Error {
    let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
    let text = json["detail"].as_str().or(json["title"].as_str());
    let text = text.map(|text| format!(" ({})", printable(text)));
    let why = format!("{url} answered {status}{}", text.unwrap_or_default());
    match status.as_u16() {
        200..300 => Error::Untrusted(format!("{why} without a signed answer")),
        408 | 429 | 500.. => Error::Unavailable(why),
        _ => Error::Refused(why),
    }
}

/// Names a node and the root cause of its failure.
pub(crate) fn cause(url: &str, why: &(dyn std::error::Error + 'static)) -> String {
    let causes = std::iter::successors(Some(why), |&it| it.source());
    format!(
        "{url}: {}",
        printable(&causes.last().unwrap_or(why).to_string())
    )
}

fn no_tls(why: impl std::fmt::Display) -> Error {
    Error::Invalid(format!("cannot set up TLS: {why}"))
}

fn dialer(
    config: &Config,
    mut tls: rustls::ClientConfig,
    token: Option<&str>,
) -> Result<Dialer, Error> {
    tls.alpn_protocols = vec![b"h2".to_vec()];
    // Each connection proves its key anew.
    tls.resumption = rustls::client::Resumption::disabled();
    let hashes = config
        .follow_contract
        .as_ref()
        .map(|it| AllowedHashes::new(config, it));
    let bearer = token
        .map(|token| format!("Bearer {token}").parse())
        .transpose();
    Ok(Dialer {
        tls: Arc::new(tls).into(),
        config: config.clone(),
        hashes: hashes.transpose()?,
        bearer: bearer
            .map_err(|_| Error::Invalid("the token has control characters".to_owned()))?,
    })
}

fn http_client(tls: rustls::ClientConfig) -> Result<reqwest::Client, Error> {
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT);
    builder.build().map_err(no_tls)
}

fn node_url(text: &str, credentials: &Credentials, has_ca: bool) -> Result<String, Error> {
    let invalid = |why| Err(Error::Invalid(format!("node {}: {why}", printable(text))));
    let url = Url::parse(text).ok().filter(|url| {
        matches!(url.scheme(), "http" | "https")
            && url.query().is_none()
            && url.fragment().is_none()
    });
    let Some(url) = url else {
        return invalid("not a node's URL. Write https://HOST:PORT");
    };
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    let is_https = url.scheme() == "https";
    match credentials {
        Credentials::Agent(_) if !is_https => invalid("a client certificate needs https://"),
        Credentials::Token(_) if !(is_loopback || is_https && has_ca) => invalid(
            "a token is sent only to a loopback address, or over https:// with the cluster's CA",
        ),
        _ => Ok(url.as_str().trim_end_matches('/').to_owned()),
    }
}

/// Shortens text from the network, and escapes all but printable ASCII.
pub(crate) fn printable(text: &str) -> String {
    let escape = |c: char| match c {
        ' '..='~' => c.to_string(),
        _ => c.escape_default().to_string(),
    };
    text.chars().take(TEXT_LEN_MAX).map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_are_used_only_on_connections_that_can_carry_them() {
        let (agent, token) = (
            Credentials::Agent("a".into()),
            Credentials::Token("t".into()),
        );
        for (url, credentials, has_ca, is_allowed) in [
            ("https://node.example/", &agent, false, true),
            ("http://127.0.0.1:8081", &agent, false, false),
            ("node.example:8081", &agent, false, false),
            ("https://node.example/?a=b", &agent, false, false),
            ("http://127.0.0.1:8081", &token, false, true),
            ("http://[::1]:8081", &token, false, true),
            ("https://node.example", &token, true, true),
            ("https://node.example", &token, false, false),
            ("http://node.example", &token, true, false),
        ] {
            assert_eq!(
                node_url(url, credentials, has_ca).is_ok(),
                is_allowed,
                "{url}"
            );
        }
    }
}
