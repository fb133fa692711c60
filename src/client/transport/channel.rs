//! An HTTP/2 connection that ends inside an attested node.
//!
//! Every node can derive the key of the cluster's CA, so a certificate does not identify one. The connection's TLS key
//! must be the one in evidence that meets the policy. Nothing but the request for that evidence is sent before.

mod upload;

use super::allowed_hashes::AllowedHashes;
use super::follower::Follower;
use super::{CONNECT_TIMEOUT, cause, printable, problem};
use crate::config::Config;
use crate::error::Error;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{HeaderMap, Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use reqwest::{Body, Url};
use rustls::pki_types::ServerName;
use rustls::server::ParsedCertificate;
use sha2::{Digest, Sha256};
use std::net::Shutdown;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_attest::document::DOCUMENT_MAX;
use synod_attest::{Document, Policy};
use synod_proof::Voter;
use synod_receipt::Signer;
use synod_wire::{Incarnation, SessionPublic, Token};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// A silent node gets a ping after the first time, and has the second to answer.
const PING_AFTER: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// Streams that nobody reads must not use up the window of the others.
const CONNECTION_WINDOW_BYTES: u32 = (1 << 31) - 1;
const STREAM_WINDOW_BYTES: u32 = 1 << 20;
/// How long the renewal of an expired verdict may take.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(30);
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// What all connections of a client share.
pub(crate) struct Dialer {
    pub tls: TlsConnector,
    pub config: Config,
    pub contract: Contract,
    pub bearer: Option<HeaderValue>,
}

/// What the membership contract decides for a client.
#[derive(Clone)]
pub(crate) enum Contract {
    Nothing,
    /// The hashes that the policy does not list.
    Hashes(Arc<AllowedHashes>),
    /// All hashes, the processors and the voters.
    Cluster(Arc<Follower>),
}

impl Dialer {
    /// The policy with which to verify this evidence. It includes what the contract allows.
    pub(super) async fn policy_for(&self, document: &Document, now: u64) -> Result<Policy, Error> {
        match &self.contract {
            Contract::Nothing => Ok(self.config.policy.clone()),
            Contract::Hashes(hashes) => hashes.policy_for(document, now).await,
            Contract::Cluster(follower) => follower.policy_for(document, now).await,
        }
    }
}

/// A request that failed in a way that another node may not.
pub(crate) struct Lost {
    /// If not, it had no effect.
    pub may_apply: bool,
    pub why: String,
}

pub(crate) struct Channel {
    link: Link,
    /// The node at the other end, by its evidence.
    peer: Peer,
    dialer: Arc<Dialer>,
    renewal: JoinHandle<()>,
    idle: upload::Idle,
}

struct Peer {
    token: Token,
    session: SessionPublic,
    processor: String,
}

/// A connection whose peer may not be verified yet.
#[derive(Clone)]
struct Link {
    url: Arc<str>,
    sender: SendRequest<Body>,
    tls_spki: [u8; 32],
}

impl Channel {
    pub(crate) async fn open(url: &str, dialer: &Arc<Dialer>) -> Result<Self, Error> {
        if !url.starts_with("https://") {
            let why = format!("node {url}: an attested connection needs https://");
            return Err(Error::Invalid(why));
        }
        let dialled = timeout(CONNECT_TIMEOUT, Link::dial(url, &dialer.tls)).await;
        let dialled = dialled.unwrap_or_else(|_| Err("no connection in time".into()));
        let (link, socket) = dialled.map_err(|why| Error::Unavailable(cause(url, &*why)))?;
        let (peer, lifetime) = link.verify(dialer).await?;
        let (watched, shared) = (link.clone(), Arc::clone(dialer));
        let renewal = tokio::spawn(async move {
            watched.renew(&shared, lifetime).await;
            // This also ends the streams in progress.
            socket.shutdown(Shutdown::Both).ok();
        });
        Ok(Self {
            link,
            peer,
            dialer: Arc::clone(dialer),
            renewal,
            idle: upload::Idle::default(),
        })
    }

    pub(crate) fn url(&self) -> &str {
        &self.link.url
    }

    pub(crate) fn token(&self) -> Token {
        self.peer.token
    }

    pub(crate) fn is_open(&self) -> bool {
        !self.link.sender.is_closed() && !self.renewal.is_finished()
    }

    pub(crate) async fn is_among(&self, voters: &[Voter]) -> Result<bool, Error> {
        let is_listed = |peer: &Peer| {
            voters
                .iter()
                .any(|it| (it.token, it.session) == (peer.token, peer.session))
        };
        self.has_peer(is_listed).await
    }

    /// Whether the connection ends in this signer. A broken processor can name another's session key in its evidence.
    pub(crate) async fn leads_to(&self, signer: &Signer) -> Result<bool, Error> {
        let processor = signer.verdict.platform().map(|it| &it.ppid_hash);
        let is_signer =
            |peer: &Peer| peer.session == signer.session && Some(&peer.processor) == processor;
        self.has_peer(is_signer).await
    }

    async fn has_peer(&self, is_wanted: impl Fn(&Peer) -> bool) -> Result<bool, Error> {
        // A node that registers again gets a new session key.
        Ok(is_wanted(&self.peer) || is_wanted(&self.link.verify(&self.dialer).await?.0))
    }

    /// Sends a request once. Only the path and the query of its URI count.
    pub(crate) async fn send(
        &self,
        mut request: Request<Body>,
    ) -> Result<Response<Incoming>, Lost> {
        if let Some(bearer) = &self.dialer.bearer {
            request.headers_mut().insert(AUTHORIZATION, bearer.clone());
        }
        self.link.send(request).await
    }

    pub(crate) async fn get(
        &self,
        path: &str,
        headers: HeaderMap,
        len_max: usize,
    ) -> Result<(StatusCode, Bytes), Error> {
        let mut request = get(path)?;
        *request.headers_mut() = headers;
        collect(self.url(), self.send(request).await, len_max).await
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.renewal.abort();
    }
}

impl Link {
    /// Also returns a handle that can close the socket.
    async fn dial(url: &str, tls: &TlsConnector) -> Result<(Self, std::net::TcpStream), BoxError> {
        let (stream, socket) = connect(url, tls, b"h2").await?;
        let tls_spki = key_hash(&stream).ok_or("the server has no valid certificate")?;
        let (sender, connection) = Builder::new(TokioExecutor::new())
            .timer(TokioTimer::new())
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .keep_alive_interval(PING_AFTER)
            .keep_alive_timeout(PING_TIMEOUT)
            .keep_alive_while_idle(true)
            .handshake(TokioIo::new(stream))
            .await?;
        tokio::spawn(connection);
        let url = url.into();
        Ok((
            Self {
                url,
                sender,
                tls_spki,
            },
            socket,
        ))
    }

    async fn send(&self, mut request: Request<Body>) -> Result<Response<Incoming>, Lost> {
        let path = request.uri().path_and_query().map_or("/", |it| it.as_str());
        let uri = format!("{}{path}", self.url).parse::<hyper::Uri>();
        *request.uri_mut() = uri.map_err(|why| Lost {
            may_apply: false,
            why: cause(&self.url, &why),
        })?;
        *request.version_mut() = Version::HTTP_2;
        let response = self.sender.clone().try_send_request(request).await;
        response.map_err(|mut why| Lost {
            may_apply: why.take_message().is_none(),
            why: cause(&self.url, &why.into_error()),
        })
    }

    fn untrusted(&self, why: impl ToString) -> Error {
        let why = printable(&why.to_string());
        Error::Untrusted(format!("the evidence of {} fails: {why}", self.url))
    }

    async fn document(&self, path: &str) -> Result<Document, Error> {
        match collect(&self.url, self.send(get(path)?).await, DOCUMENT_MAX).await? {
            (StatusCode::OK, body) => Document::parse(&body).map_err(|why| self.untrusted(why)),
            (StatusCode::NOT_FOUND, _) => Err(Error::Unavailable(format!(
                "{} has no evidence yet",
                self.url
            ))),
            (status, body) => Err(problem(&self.url, status, &body)),
        }
    }

    /// Returns the peer, and the lifetime of the verdict.
    async fn verify(&self, dialer: &Dialer) -> Result<(Peer, Duration), Error> {
        let claimed = self.document("/evidence").await?.statement.binding;
        let (token, session) = (Token(claimed.token), SessionPublic(claimed.session_public));
        // Unlike the registered document, this one has current collateral.
        let path = format!("/members/{token}/evidence?session_key=0x{session}");
        let document = self.document(&path).await?;
        if document.statement.binding.tls_spki != self.tls_spki {
            return Err(self.untrusted(
                "it does not name the connection's TLS key. The node needs --http-tls cluster or self. Behind a dstack \
                 gateway, use the name with an s after the port",
            ));
        }
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        let (now, config) = (now.unwrap_or_default().as_secs(), &dialer.config);
        let policy = dialer.policy_for(&document, now).await?;
        // Evidence does not name the incarnation.
        let voter = Voter {
            token,
            incarnation: Incarnation(0),
            session,
        };
        let verdict = synod_receipt::verify_signer(
            &document,
            &voter,
            config.chain_id,
            config.contract,
            &policy,
            now,
        )
        .verdict;
        let platform = verdict.platform().filter(|_| verdict.is_admissible());
        let platform = platform.ok_or_else(|| {
            self.untrusted(format!("{verdict}. Check the policy with synod verify"))
        })?;
        let lifetime_s = policy
            .verdict_lifetime_s
            .min(platform.collateral_until.saturating_sub(now));
        let processor = platform.ppid_hash.clone();
        Ok((
            Peer {
                token,
                session,
                processor,
            },
            Duration::from_secs(lifetime_s),
        ))
    }

    /// Verifies the peer again whenever its verdict expires. Returns when that fails.
    async fn renew(&self, dialer: &Dialer, mut lifetime: Duration) {
        loop {
            sleep(lifetime.max(RENEWAL_PAUSE)).await;
            let attempts = async {
                loop {
                    match self.verify(dialer).await {
                        Err(why) if why.is_transient() => sleep(RENEWAL_PAUSE).await,
                        verified => return verified,
                    }
                }
            };
            match timeout(RENEWAL_TIMEOUT, attempts).await {
                Ok(Ok((_, next))) => lifetime = next,
                Ok(Err(_)) | Err(_) => return,
            }
        }
    }
}

/// Also returns a handle that can close the socket.
async fn connect(
    url: &str,
    tls: &TlsConnector,
    protocol: &[u8],
) -> Result<(TlsStream<TcpStream>, std::net::TcpStream), BoxError> {
    let parsed = Url::parse(url)?;
    let host = parsed
        .host_str()
        .unwrap_or_default()
        .trim_matches(['[', ']']);
    let stream = TcpStream::connect((host, parsed.port().unwrap_or(443))).await?;
    stream.set_nodelay(true)?;
    let socket = stream.into_std()?;
    let stream = TcpStream::from_std(socket.try_clone()?)?;
    let stream = tls
        .with_alpn(vec![protocol.to_vec()])
        .connect(ServerName::try_from(host.to_owned())?, stream)
        .await?;
    Ok((stream, socket))
}

fn key_hash(stream: &TlsStream<TcpStream>) -> Option<[u8; 32]> {
    let leaf = stream.get_ref().1.peer_certificates()?.first()?;
    let key = ParsedCertificate::try_from(leaf)
        .ok()?
        .subject_public_key_info();
    Some(Sha256::digest(key.as_ref()).into())
}

fn get(path: &str) -> Result<Request<Body>, Error> {
    let request = Request::get(path).body(Body::default());
    request.map_err(|why| Error::Invalid(why.to_string()))
}

pub(super) async fn collect(
    url: &str,
    response: Result<Response<Incoming>, Lost>,
    len_max: usize,
) -> Result<(StatusCode, Bytes), Error> {
    let (head, body) = response
        .map_err(|lost| Error::Unavailable(lost.why))?
        .into_parts();
    let body = Limited::new(body, len_max).collect().await;
    let body = body.map_err(|why| Error::Unavailable(cause(url, &*why)))?;
    Ok((head.status, body.to_bytes()))
}
