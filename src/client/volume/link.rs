//! Sends repeatable requests to one attested voter, until that fails or a better one is known.

use crate::client::Client;
use crate::error::Error;
use crate::etcd::session::{Session, Sessions};
use crate::transport::{PAUSE_MAX, PAUSE_MIN, problem};
use hyper::body::Bytes;
use hyper::{Method, Request, StatusCode};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use synod_proof::volume::BODY_BYTES_MAX;
use synod_wire::Token;
use tokio::time::{Instant, sleep, timeout};

/// A node that is silent for this long is left. The time doubles with each such attempt, so a slow cluster is usable.
const SILENCE_MAX: Duration = Duration::from_secs(3);
/// A search for the leader has this long, and the next one for the same node starts no sooner.
const SEARCH_INTERVAL: Duration = Duration::from_secs(15);

#[derive(Clone)]
pub(super) struct Link {
    client: Client,
    sessions: Arc<Sessions>,
    /// The node that was searched last, and when.
    searched: Arc<Mutex<Option<(Token, Instant)>>>,
}

impl Link {
    pub(super) fn new(client: &Client) -> Self {
        Self {
            client: client.clone(),
            sessions: Arc::new(Sessions::new(client.clone())),
            searched: Arc::default(),
        }
    }

    pub(super) fn next_node(&self) {
        if let Some(session) = self.sessions.latest() {
            session.suspect();
        }
    }

    /// Moves to this node in the background, if one of the known addresses is its own.
    pub(super) fn move_to(&self, token: Token) {
        let mut searched = self.searched.lock().unwrap_or_else(PoisonError::into_inner);
        // A node that keeps naming other leaders must not cause a search with each answer.
        let pause = |last| {
            if last == token {
                SEARCH_INTERVAL
            } else {
                PAUSE_MAX
            }
        };
        if searched.is_none_or(|(last, at)| at.elapsed() >= pause(last)) {
            *searched = Some((token, Instant::now()));
            let sessions = Arc::clone(&self.sessions);
            tokio::spawn(timeout(SEARCH_INTERVAL, sessions.move_to(token)));
        }
    }

    /// Tries the nodes in turn until an attempt succeeds, the time is up, or every node has failed for good. `extra` is
    /// the time that an attempt needs even on a healthy node.
    pub(super) async fn retry<T, F: Future<Output = Result<T, Error>>>(
        &self,
        extra: Duration,
        attempt: impl Fn(Arc<Session>) -> F,
    ) -> Result<T, Error> {
        let (config, transport, _) = self.client.parts();
        let (started, mut refusals) = (Instant::now(), 0);
        let left = || config.timeout.saturating_sub(started.elapsed());
        let (mut limit, mut pause) = (SILENCE_MAX + extra, PAUSE_MIN);
        loop {
            let session = Box::pin(self.sessions.current()).await?;
            let attempted = Box::pin(attempt(Arc::clone(&session)));
            let why = match timeout(limit.min(left().max(SILENCE_MAX)), attempted).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(why)) => why,
                Err(_) => {
                    limit = limit.saturating_mul(2);
                    let url = session.channel.url();
                    Error::Unavailable(format!("{url} did not answer in time"))
                }
            };
            session.suspect();
            refusals += usize::from(!why.is_transient());
            if left() <= pause || refusals >= transport.nodes().len() {
                return Err(why);
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
    }

    pub(super) async fn send(
        &self,
        session: &Session,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<(StatusCode, Bytes), Error> {
        let request = Request::builder().method(method).uri(path).body(body);
        let mut request = request.map_err(|why| Error::Invalid(why.to_string()))?;
        *request.headers_mut() = self.client.parts().1.headers();
        session.channel.exchange(request, BODY_BYTES_MAX).await
    }

    /// Like [`Self::send`], but every status other than 200 is an error.
    pub(super) async fn fetch(
        &self,
        session: &Session,
        method: Method,
        path: &str,
        body: Bytes,
    ) -> Result<Bytes, Error> {
        match self.send(session, method, path, body).await? {
            (StatusCode::OK, body) => Ok(body),
            (status, body) => Err(problem(session.channel.url(), status, &body)),
        }
    }
}
