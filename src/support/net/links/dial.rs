//! Outgoing connections. Each peer has one link, dialled by the first call that needs it, with exponential backoff.
//! Dialling continues when the caller times out, so that calls with short deadlines reach distant peers too.

use super::connection::{Connection, Side};
use super::handshake::{self, Purpose, Stream};
use super::refusal::Refusal;
use super::{
    CLOSING, ENDED_INCARNATION, EVIDENCE_WITHIN, Fetched, HANDSHAKE_MAX, LinkError, LinkPeer,
    Links, Notice, Shared, Wanted, lock, mismatch, socket,
};
use crate::endpoint::Endpoint;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use synod_attest::document::DOCUMENT_MAX;
use synod_wire::{Hash, Token};
use tokio::io::AsyncReadExt;
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::timeout;

const BACKOFF_MIN: Duration = Duration::from_millis(25);
const BACKOFF_MAX: Duration = Duration::from_millis(800);
/// One for TLS and one for the hellos.
const HANDSHAKE_ROUND_TRIPS: u32 = 2;

/// One peer's outgoing link. It stays locked while the peer is dialled.
pub(super) type Slot = Arc<Mutex<Outgoing>>;

#[derive(Default)]
pub(super) struct Outgoing {
    connection: Option<Arc<Connection>>,
    failure: Option<Failure>,
    /// The incarnation whose key or hello this node refused, so that it is logged once.
    mismatched: Option<LinkPeer>,
}

struct Failure {
    peer: LinkPeer,
    endpoint: Endpoint,
    retry_at: Instant,
    backoff: Duration,
    why: String,
}

pub(super) async fn link(shared: &Arc<Shared>, token: Token) -> Result<Arc<Connection>, LinkError> {
    let ended = |why: String| LinkError::Ended { token, why };
    if shared.stopped() {
        return Err(ended(CLOSING.into()));
    }
    let to = registered(shared, token)?;
    if !shared.peers.admitted(to) {
        return Err(LinkError::NotAdmitted { token });
    }
    let slot = Arc::clone(lock(&shared.slots).entry(token).or_default());
    let mut slot = slot.lock_owned().await;
    if let Some(stale) = slot
        .connection
        .take_if(|open| open.is_closed() || open.peer != to)
    {
        stale.close(ENDED_INCARNATION);
    }
    if let Some(open) = &slot.connection {
        return Ok(Arc::clone(open));
    }
    let endpoint = endpoint(shared, token)?;
    // A peer that has restarted does not inherit the backoff from the time when it was down.
    slot.failure.take_if(|failure| failure.peer != to);
    if let Some(failure) = &slot.failure
        && failure.endpoint == endpoint
        && let Some(wait) = failure.retry_at.checked_duration_since(Instant::now())
    {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        let last = failure.why.clone();
        return Err(LinkError::BackOff {
            token,
            wait_ms,
            last,
        });
    }
    let dialling = tokio::spawn(dial(Arc::clone(shared), slot, to, endpoint));
    dialling.await.map_err(|why| ended(why.to_string()))?
}

fn registered(shared: &Shared, token: Token) -> Result<LinkPeer, LinkError> {
    let session = shared.peers.session(token);
    let (incarnation, _) = session.ok_or(LinkError::NotAMember { token })?;
    Ok(LinkPeer { token, incarnation })
}

fn endpoint(shared: &Shared, token: Token) -> Result<Endpoint, LinkError> {
    let endpoint = shared.peers.endpoint(token);
    endpoint.ok_or(LinkError::NoAddress { token })
}

impl Links {
    /// Tells a member why this node rejects its evidence, over a connection of its own.
    pub async fn notify_rejected(&self, token: Token, notice: &Notice) -> Result<(), LinkError> {
        let shared = &self.0;
        let (to, endpoint) = (registered(shared, token)?, endpoint(shared, token)?);
        let sent = connect(shared, to, &endpoint, Purpose::Notice(notice.clone())).await;
        sent.map(drop)
            .map_err(|why| why.into_error(token, endpoint))
    }

    /// Fetches a member's evidence over a connection of its own, within [`EVIDENCE_WITHIN`]. An unreachable peer fails
    /// at the handshake's deadline. Only the document gets the rest of the time.
    pub async fn evidence(&self, token: Token, wanted: Wanted) -> Result<Fetched, LinkError> {
        let shared = &self.0;
        let (to, endpoint) = (registered(shared, token)?, endpoint(shared, token)?);
        let deadline = tokio::time::Instant::now() + EVIDENCE_WITHIN;
        let fetch = async {
            let (stream, _, spki) =
                connect(shared, to, &endpoint, Purpose::Evidence(wanted)).await?;
            let read = tokio::time::timeout_at(deadline, read_document(stream)).await;
            let document = read.unwrap_or(Err(Refusal::SlowDocument))?;
            Ok(Fetched { document, spki })
        };
        fetch.await.map_err(|why| match why {
            Refusal::NoEvidence => LinkError::NoEvidence {
                token,
                endpoint,
                wanted,
            },
            why => why.into_error(token, endpoint),
        })
    }
}

async fn read_document(mut stream: Stream) -> Result<Vec<u8>, Refusal> {
    let length = stream.read_u32().await.map_err(Refusal::in_document)? as usize;
    if length == 0 {
        return Err(Refusal::NoEvidence);
    }
    if length > DOCUMENT_MAX {
        return Err(Refusal::Tls(format!(
            "an evidence document of {length} bytes exceeds the limit of {DOCUMENT_MAX} bytes"
        )));
    }
    let mut document = vec![0; length];
    let read = stream.read_exact(&mut document).await;
    read.map(|_| document).map_err(Refusal::in_document)
}

/// Called when a request to this member timed out.
pub(super) fn close_if_silent(shared: &Shared, token: Token) {
    let slot = lock(&shared.slots).get(&token).cloned();
    if let Some(slot) = slot
        && let Ok(slot) = slot.try_lock()
        && let Some(open) = &slot.connection
    {
        open.close_if_silent();
    }
}

async fn dial(
    shared: Arc<Shared>,
    mut slot: OwnedMutexGuard<Outgoing>,
    to: LinkPeer,
    endpoint: Endpoint,
) -> Result<Arc<Connection>, LinkError> {
    let why = match connect(&shared, to, &endpoint, Purpose::Link).await {
        Ok((stream, peer, _)) => {
            lock(&shared.rejections).withdraw(peer.token);
            shared.counters.dialled.fetch_add(1, Ordering::Relaxed);
            let connection = Connection::start(&shared, stream, peer, Side::Dialler);
            *slot = Outgoing::default();
            return Ok(Arc::clone(slot.connection.insert(connection)));
        }
        Err(why) => why,
    };
    if !matches!(why, Refusal::Lost(_) | Refusal::Slow | Refusal::ByPeer(_)) {
        shared.counters.refuse(why.label());
        if slot.mismatched.replace(to) != Some(to) {
            let (peers, endpoint) = (Arc::clone(&shared.peers), endpoint.clone());
            tokio::spawn(mismatch::report(peers, to, endpoint, why.to_string()));
        }
    }
    let last = slot.failure.as_ref();
    let backoff = last.map_or(BACKOFF_MIN, |last| (last.backoff * 2).min(BACKOFF_MAX));
    slot.failure = Some(Failure {
        peer: to,
        endpoint: endpoint.clone(),
        retry_at: Instant::now() + backoff,
        backoff,
        why: why.to_string(),
    });
    Err(why.into_error(to.token, endpoint))
}

/// Connects and runs the handshake. Connecting takes one round trip, and the handshake's deadline grows with it.
async fn connect(
    shared: &Shared,
    to: LinkPeer,
    endpoint: &Endpoint,
    purpose: Purpose,
) -> Result<(Stream, LinkPeer, Hash), Refusal> {
    let begun = Instant::now();
    let tcp = timeout(HANDSHAKE_MAX, socket::connect(to.token, endpoint)).await;
    let tcp = tcp.map_err(|_| Refusal::Slow)??;
    let deadline = HANDSHAKE_MAX + HANDSHAKE_ROUND_TRIPS * begun.elapsed();
    let handshake = handshake::dial(shared, to, tcp, endpoint, &purpose);
    timeout(deadline, handshake)
        .await
        .unwrap_or(Err(Refusal::Slow))
}
