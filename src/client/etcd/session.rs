//! Chooses the node that gets the etcd requests, or those of a volume.
//!
//! Evidence alone does not show that a node is still a member. So the node must first read a counter with a new nonce.
//! A majority's signatures on that answer prove that it is a voter, that it reaches a quorum, and that it puts this
//! connection into the application's namespace.

use crate::answer;
use crate::client::{Client, random};
use crate::counter::History;
use crate::error::Error;
use crate::transport::{ANSWER_MAX, Channel, Node, problem};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use hyper::HeaderMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_proof::{CounterRequest, ProvenOperation};
use synod_wire::Token;
use tokio::sync::{Mutex, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// It is only read, and need not exist.
const PROBE_COUNTER: &str = "synod.probe";
/// A node that was removed gets no new request after this time.
const PROOF_LIFETIME: Duration = Duration::from_secs(300);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(5);
/// A switch repeats a failed probe after this time.
const SWITCH_PAUSE: Duration = Duration::from_millis(300);
const SWITCH_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) struct Session {
    pub channel: Arc<Channel>,
    pub node: Arc<Node>,
    /// The cluster's history in the node's proof.
    pub history: History,
    proved_at: Instant,
    is_suspect: AtomicBool,
}

impl Session {
    /// Makes the next request try the other nodes first.
    pub(crate) fn suspect(&self) {
        self.is_suspect.store(true, Ordering::Relaxed);
    }

    fn works(&self) -> bool {
        self.channel.is_open() && !self.is_suspect.load(Ordering::Relaxed)
    }
}

pub(crate) struct Sessions {
    client: Client,
    latest: watch::Sender<Option<Arc<Session>>>,
    choosing: Mutex<()>,
}

impl Sessions {
    pub(crate) fn new(client: Client) -> Self {
        Self {
            client,
            latest: watch::Sender::new(None),
            choosing: Mutex::default(),
        }
    }

    pub(crate) fn client(&self) -> &Client {
        &self.client
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.client.parts().0.timeout
    }

    pub(crate) fn latest(&self) -> Option<Arc<Session>> {
        self.latest.borrow().clone()
    }

    pub(crate) async fn current(&self) -> Result<Arc<Session>, Error> {
        let usable = || {
            self.latest()
                .filter(|it| it.works() && it.proved_at.elapsed() < PROOF_LIFETIME)
        };
        if let Some(session) = usable() {
            return Ok(session);
        }
        let turn = timeout(self.timeout(), self.choosing.lock()).await;
        let _turn = turn.map_err(|_| Error::Unavailable("no node answered in time".to_owned()))?;
        if let Some(session) = usable() {
            return Ok(session);
        }
        let (_, transport, _) = self.client.parts();
        if let Some(last) = self.latest() {
            match last.works() {
                true => transport.prefer(&last.node),
                false => transport.prefer_next(&last.node),
            }
        }
        let session = Arc::new(transport.retry(|node| self.probe(node)).await?);
        self.latest.send_replace(Some(Arc::clone(&session)));
        Ok(session)
    }

    /// Probes one more node after each failure and each `delay`, as in RFC 8305. The one in use comes last.
    pub(super) async fn switch(&self, delay: Duration) {
        let Some(last) = self.latest() else {
            return;
        };
        let (_, transport, _) = self.client.parts();
        let mut untried = transport.nodes_after(&last.node).into_iter();
        let probe = |node: Arc<Node>, pause: Duration| async move {
            sleep(pause).await;
            self.probe(Arc::clone(&node)).await.map_err(|_| node)
        };
        let first = async {
            let mut probes = FuturesUnordered::new();
            loop {
                probes.extend(untried.next().map(|node| probe(node, Duration::ZERO)));
                match timeout(delay, probes.next()).await {
                    Ok(Some(Ok(session))) => return session,
                    Ok(Some(Err(node))) => probes.push(probe(node, SWITCH_PAUSE)),
                    Ok(None) | Err(_) => {}
                }
            }
        };
        if let Ok(session) = timeout(SWITCH_TIMEOUT, first).await {
            transport.prefer(&session.node);
            self.latest.send_replace(Some(Arc::new(session)));
        }
    }

    /// A healthy node gets a new probe only when its proof is old, which also moves streams off a removed node.
    pub(crate) async fn check(&self) -> Result<Arc<Session>, Error> {
        if let Some(session) = self.latest().filter(|it| it.works()) {
            let health =
                session
                    .channel
                    .get("/readyz/linearizable_read", HeaderMap::new(), ANSWER_MAX);
            match timeout(HEALTH_TIMEOUT, health).await {
                // A node that is only busy sends 503 without a body, and the application's rate limit can delay it.
                Ok(Ok((status, body))) if status.is_server_error() && !body.is_empty() => {
                    session.suspect()
                }
                Ok(Err(_)) => session.suspect(),
                Ok(Ok(_)) | Err(_) => {}
            }
        }
        self.current().await
    }

    /// Continues on this node, if one of the known addresses is its own. A silent address delays no other.
    pub(crate) async fn move_to(self: Arc<Self>, token: Token) {
        let mut attempts = JoinSet::new();
        for node in self.client.parts().1.nodes() {
            let sessions = Arc::clone(&self);
            attempts.spawn(async move {
                let channel = sessions.client.parts().1.channel(&node).await.ok()?;
                match channel.token() == token {
                    true => sessions.probe(node).await.ok(),
                    false => None,
                }
            });
        }
        while let Some(attempt) = attempts.join_next().await {
            if let Ok(Some(session)) = attempt {
                self.latest.send_replace(Some(Arc::new(session)));
                return;
            }
        }
    }

    /// Ends when another connection has replaced this session's.
    pub(crate) fn left(&self, session: &Session) -> impl Future<Output = ()> + Send + use<> {
        let (mut latest, channel) = (self.latest.subscribe(), Arc::clone(&session.channel));
        async move {
            let is_other = |it: &Option<Arc<Session>>| {
                it.as_ref()
                    .is_some_and(|it| !Arc::ptr_eq(&it.channel, &channel))
            };
            latest.wait_for(is_other).await.ok();
        }
    }

    async fn probe(&self, node: Arc<Node>) -> Result<Session, Error> {
        let (config, transport, signers) = self.client.parts();
        let channel = transport.channel(&node).await?;
        let request = CounterRequest::read(self.client.app(), PROBE_COUNTER, random());
        let path = format!("/counters/{PROBE_COUNTER}?nonce={}", request.nonce);
        let (status, body) = channel.get(&path, transport.headers(), ANSWER_MAX).await?;
        let answer: ProvenOperation =
            serde_json::from_slice(&body).map_err(|_| problem(channel.url(), status, &body))?;
        let (_, signed_by) = answer::verify(&answer, &request, config)?;
        signers
            .verify((&signed_by, &answer.signed), transport, &node, config)
            .await?;
        if !channel.is_among(&answer.signed.voters).await? {
            return Err(Error::Unavailable(format!(
                "{} is not a voter",
                channel.url()
            )));
        }
        Ok(Session {
            channel,
            node,
            history: History::of(&answer.signed.checkpoint),
            proved_at: Instant::now(),
            is_suspect: AtomicBool::new(false),
        })
    }
}
