//! HTTP requests to the nodes, and retries across them. Nothing that this module returns is verified.

use crate::config::{Config, Credentials};
use crate::error::Error;
use reqwest::{Method, RequestBuilder, StatusCode, Url};
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use synod_agent::{Agent, ClientCertificate};
use synod_proof::{CounterAction, CounterRequest, ProvenOperation, ReadRequest, SignedRead};
use synod_wire::Address;
use tokio::time::{Instant, sleep, timeout};

const NODES_MAX: usize = 64;
/// An answer with the most voters has about 80 kB.
const ANSWER_MAX: usize = 256 * 1024;
/// A signed read has up to 4 MiB of keys and values, in hex.
const READ_MAX: usize = 10 << 20;
/// Characters of a node's text that an error repeats.
const TEXT_LEN_MAX: usize = 1_000;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);

pub struct Transport {
    http: reqwest::Client,
    /// Without a trailing slash.
    nodes: Vec<String>,
    /// The node that answered last.
    preferred: AtomicUsize,
    token: Option<String>,
    timeout: Duration,
    pub app: Option<Address>,
}

impl Transport {
    pub async fn new(config: &Config, credentials: Credentials) -> Result<Self, Error> {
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
        Ok(Self {
            http: http_client(config, certificate.as_ref())?,
            nodes,
            preferred: AtomicUsize::new(0),
            token,
            timeout: config.timeout,
            app,
        })
    }

    /// Tries the nodes in turn until an attempt succeeds, the time is up, or every node has failed for good.
    pub async fn retry<T, F: Future<Output = Result<T, Error>>>(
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

    pub async fn read(&self, node: usize, request: &ReadRequest) -> Result<SignedRead, Error> {
        let http = self.request(node, Method::POST, "reads").json(request);
        let (status, body) = self.send(node, http, READ_MAX).await?;
        serde_json::from_slice(&body).map_err(|_| self.problem(node, status, &body))
    }

    pub async fn ask(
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

    pub async fn fetch(&self, node: usize, path: &str, len_max: usize) -> Result<Vec<u8>, Error> {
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
        let unavailable = |why: reqwest::Error| {
            let why: &dyn std::error::Error = &why;
            let causes = std::iter::successors(Some(why), |&it| it.source());
            let cause = printable(&causes.last().unwrap_or(why).to_string());
            Error::Unavailable(format!("{url}: {cause}"))
        };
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
        let json: serde_json::Value = serde_json::from_slice(body).unwrap_or_default();
        let text = json["detail"].as_str().or(json["title"].as_str());
        let text = text.map(|text| format!(" ({})", printable(text)));
        let why = format!(
            "{} answered {status}{}",
            self.nodes[node],
            text.unwrap_or_default()
        );
        match status.as_u16() {
            200..300 => Error::Untrusted(format!("{why} without a signed answer")),
            408 | 429 | 500.. => Error::Unavailable(why),
            _ => Error::Refused(why),
        }
    }
}

fn http_client(config: &Config, own: Option<&ClientCertificate>) -> Result<reqwest::Client, Error> {
    let invalid =
        |why: &dyn ToString| Error::Invalid(format!("cannot set up TLS: {}", why.to_string()));
    let tls = crate::tls::config(config.tls_ca.as_deref(), own).map_err(|why| invalid(&why))?;
    let builder = reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .connect_timeout(CONNECT_TIMEOUT);
    builder.build().map_err(|why| invalid(&why))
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
pub fn printable(text: &str) -> String {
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
