//! HTTP requests to the nodes, and retries across them. Nothing that this module returns is verified.

mod allowed_hashes;
mod channel;
mod connector;
mod follower;
mod nodes;
mod rpc;

pub(crate) use channel::{Channel, Lost};
pub(crate) use follower::{Follower, Snapshot};
pub(crate) use nodes::Node;

use crate::config::{Config, Credentials};
use crate::error::Error;
use crate::lock;
use allowed_hashes::AllowedHashes;
use channel::Contract;
use connector::Connector;
use nodes::{NODES_MAX, Nodes};
use reqwest::header::HeaderMap;
use reqwest::{Method, RequestBuilder, StatusCode, Url};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_agent::Agent;
use synod_attest::Document;
use synod_attest::document::DOCUMENT_MAX;
use synod_attest::policy::follow::FollowRule;
use synod_proof::{
    CounterAction, CounterRequest, ProvenOperation, ReadRequest, SignedRead, VOTERS_MAX,
};
use synod_receipt::Signer;
use synod_wire::{Address, SessionPublic, Token};
use tokio::time::{Instant, sleep, timeout};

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
/// Names the voters whose signatures the client does not count.
const SKIP_HEADER: &str = "synod-skip-signers";
const SKIP_LIFETIME: Duration = Duration::from_secs(600);

pub(crate) struct Transport {
    connector: Mutex<Arc<Connector>>,
    contract: Contract,
    credentials: Credentials,
    nodes: Nodes,
    /// The snapshot of the contract from which the voters' addresses were taken.
    applied: Mutex<Option<Arc<Snapshot>>>,
    /// The contract's KMS root when the certificate was issued.
    certificate_root: Mutex<Option<Address>>,
    /// Since when each voter is named in [`SKIP_HEADER`]. It holds at most [`VOTERS_MAX`].
    skipped: Mutex<BTreeMap<Token, Instant>>,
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
        let app = match &credentials {
            Credentials::Agent(socket) => Some(Address(Agent::new(socket)?.info().await?.app_id)),
            Credentials::Token(_) | Credentials::Anonymous => None,
        };
        let contract = contract(config)?;
        let connector = Connector::new(config, &credentials, contract.clone()).await?;
        Ok(Self {
            connector: Mutex::new(Arc::new(connector)),
            contract,
            credentials,
            nodes: Nodes::new(nodes),
            applied: Mutex::default(),
            certificate_root: Mutex::default(),
            skipped: Mutex::default(),
            timeout: config.timeout,
            app,
        })
    }

    fn connector(&self) -> Arc<Connector> {
        Arc::clone(&lock(&self.connector))
    }

    pub(crate) fn follower(&self) -> Option<&Follower> {
        match &self.contract {
            Contract::Cluster(follower) => Some(follower),
            Contract::Nothing | Contract::Hashes(_) => None,
        }
    }

    /// The attested connection to a node. It is opened if there is none.
    pub(crate) async fn channel(&self, node: &Node) -> Result<Arc<Channel>, Error> {
        let mut slot = node.channel.lock().await;
        let channel = match slot.take().filter(|it| it.is_open()) {
            Some(channel) => channel,
            None => Arc::new(Channel::open(&node.url, &self.connector().dialer).await?),
        };
        Ok(Arc::clone(slot.insert(channel)))
    }

    /// The configuration with which to verify this evidence. Its policy includes what the contract allows.
    pub(crate) async fn config_for(&self, evidence: &[u8], now: u64) -> Result<Config, Error> {
        let dialer = Arc::clone(&self.connector().dialer);
        let mut config = dialer.config.clone();
        if config.follow_contract.is_some()
            && let Ok(document) = Document::parse(evidence)
        {
            config.policy = dialer.policy_for(&document, now).await?;
        }
        Ok(config)
    }

    pub(crate) fn nodes(&self) -> Vec<Arc<Node>> {
        self.nodes.in_order()
    }

    /// Makes the next [`Self::retry`] start with this node.
    pub(crate) fn prefer(&self, node: &Arc<Node>) {
        self.nodes.prefer(node);
    }

    /// Makes the next [`Self::retry`] start after this node.
    pub(crate) fn prefer_next(&self, node: &Arc<Node>) {
        self.nodes.prefer_next(node);
    }

    pub(crate) fn nodes_after(&self, node: &Arc<Node>) -> Vec<Arc<Node>> {
        self.nodes.after(node)
    }

    /// Asks the nodes for other signatures in place of these voters'. Returns whether one of them is new.
    pub(crate) fn skip(&self, tokens: impl Iterator<Item = Token>) -> bool {
        let mut skipped = lock(&self.skipped);
        let before = skipped.len();
        for token in tokens.take(VOTERS_MAX.saturating_sub(before)) {
            skipped.insert(token, Instant::now());
        }
        skipped.len() > before
    }

    pub(crate) fn skips(&self, token: Token) -> bool {
        lock(&self.skipped).contains_key(&token)
    }

    pub(crate) fn stop_skipping(&self, signers: &[Signer]) {
        lock(&self.skipped).retain(|token, _| signers.iter().all(|it| it.token != *token));
    }

    /// The headers of a request for a signed answer.
    pub(crate) fn headers(&self) -> HeaderMap {
        let (mut skipped, mut headers) = (lock(&self.skipped), HeaderMap::new());
        skipped.retain(|_, since| since.elapsed() < SKIP_LIFETIME);
        for token in skipped.keys() {
            headers.append(SKIP_HEADER, token.0.into());
        }
        headers
    }

    /// Takes the voters' addresses from the contract. After a key rotation the nodes refuse the old certificate, so it
    /// asks the guest agent for another.
    async fn follow(&self, follower: &Follower) -> Result<(), Error> {
        let snapshot = match follower.latest() {
            Some(snapshot) => snapshot,
            None => follower.read_again().await?,
        };
        let before = lock(&self.applied).replace(Arc::clone(&snapshot));
        if before.is_some_and(|it| Arc::ptr_eq(&it, &snapshot)) {
            return Ok(());
        }
        let dialer = Arc::clone(&self.connector().dialer);
        let config = &dialer.config;
        // A token goes only to an address that the caller has given, or to a certificate of its CA.
        if config.tls_ca.is_some() || !matches!(self.credentials, Credentials::Token(_)) {
            let offset = config.follow_contract.as_ref();
            let offset = offset.map_or(0, |it| it.api_port_offset);
            let urls = snapshot.endpoints.iter();
            self.nodes
                .set_voters(urls.filter_map(|it| nodes::api_url(it, offset)));
        }
        let root = *lock(&self.certificate_root).get_or_insert(snapshot.kms_root);
        // The nodes may still take the old certificate, so a failure only waits for the next snapshot.
        if root != snapshot.kms_root
            && let Ok(new) = Connector::new(config, &self.credentials, self.contract.clone()).await
        {
            *lock(&self.connector) = Arc::new(new);
            *lock(&self.certificate_root) = Some(snapshot.kms_root);
        }
        Ok(())
    }

    /// Tries the nodes in turn until an attempt succeeds, the time is up, or every node has failed for good.
    pub(crate) async fn retry<T, F: Future<Output = Result<T, Error>>>(
        &self,
        attempt: impl Fn(Arc<Node>) -> F,
    ) -> Result<T, Error> {
        let started = Instant::now();
        let left = || self.timeout.saturating_sub(started.elapsed());
        let mut pause = PAUSE_MIN;
        let mut failure = Error::Unavailable("no node answered in time".to_owned());
        while !left().is_zero() {
            let followed = match self.follower() {
                Some(follower) => Box::pin(self.follow(follower)).await,
                None => Ok(()),
            };
            let (nodes, mut may_pass) = match followed {
                Ok(()) => (self.nodes.in_order(), false),
                Err(why) => {
                    failure = why;
                    (Vec::new(), true)
                }
            };
            for node in nodes {
                if left().is_zero() {
                    return Err(failure);
                }
                match timeout(left().min(ATTEMPT_TIMEOUT), attempt(Arc::clone(&node))).await {
                    Ok(Ok(value)) => {
                        self.nodes.prefer(&node);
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
            // The voters may have moved.
            if let Some(follower) = self.follower() {
                follower.wake();
            }
            if !may_pass {
                break;
            }
            sleep(pause.min(left())).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
        Err(failure)
    }

    /// The evidence of one boot of a member.
    pub(crate) async fn evidence(
        &self,
        node: &Node,
        token: Token,
        session: SessionPublic,
    ) -> Result<Vec<u8>, Error> {
        let path = format!("members/{token}/evidence?session_key=0x{session}");
        // The node may not have verified this member yet.
        let body = self.fetch(node, &path, DOCUMENT_MAX).await;
        body.map_err(|why| match why {
            Error::Refused(why) => Error::Unavailable(why),
            other => other,
        })
    }

    pub(crate) async fn read(
        &self,
        node: &Node,
        request: &ReadRequest,
    ) -> Result<SignedRead, Error> {
        let http = self.request(node, Method::POST, "reads").json(request);
        let (status, body) = self.send(node, http, READ_MAX).await?;
        serde_json::from_slice(&body).map_err(|_| self.problem(node, status, &body))
    }

    pub(crate) async fn ask(
        &self,
        node: &Node,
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
        node: &Node,
        path: &str,
        len_max: usize,
    ) -> Result<Vec<u8>, Error> {
        let request = self.request(node, Method::GET, path);
        match self.send(node, request, len_max).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, body) => Err(self.problem(node, status, &body)),
        }
    }

    fn request(&self, node: &Node, method: Method, path: &str) -> RequestBuilder {
        let url = format!("{}/{path}", node.url);
        let request = self.connector().http.request(method, url);
        let request = request.headers(self.headers());
        match &self.credentials {
            Credentials::Token(token) => request.bearer_auth(token),
            Credentials::Agent(_) | Credentials::Anonymous => request,
        }
    }

    async fn send(
        &self,
        node: &Node,
        request: RequestBuilder,
        len_max: usize,
    ) -> Result<(StatusCode, Vec<u8>), Error> {
        let url = &node.url;
        let unavailable = |why: reqwest::Error| Error::Unavailable(cause(url, &why));
        if self.connector().dialer.config.attested_tls {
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

    fn problem(&self, node: &Node, status: StatusCode, body: &[u8]) -> Error {
        problem(&node.url, status, body)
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

fn contract(config: &Config) -> Result<Contract, Error> {
    let Some(follow) = &config.follow_contract else {
        return Ok(Contract::Nothing);
    };
    let (policy, delay) = (config.policy.clone(), follow.rule);
    let settings = rpc::settings(config, follow)?;
    Ok(match follow.from_block {
        None => Contract::Hashes(Arc::new(AllowedHashes::new(policy, delay, settings))),
        Some(from_block) => {
            let rule = FollowRule { delay, from_block };
            Contract::Cluster(Arc::new(Follower::start(policy, rule, settings)))
        }
    })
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
