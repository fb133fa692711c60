//! Outgoing links: one per peer, dialled by the first call that needs it, with a growing pause after failures.
//! Dialling goes on when the caller runs out of time, so short deadlines reach far peers too.

use super::doubt;
use super::handshake::{self, Refusal};
use super::pipe::{Pipe, Side};
use super::{
    ENDED_INCARNATION, EVIDENCE_WITHIN, Fetched, HANDSHAKE_MAX, LinkError, LinkPeer, Notice,
    Shared, Wanted, lock,
};
use crate::endpoint::Endpoint;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use synod_wire::Token;
use tokio::net::TcpStream;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// Pause after the first failure; doubles up to [`PAUSE_MAX`].
const PAUSE_MIN: Duration = Duration::from_millis(25);
const PAUSE_MAX: Duration = Duration::from_millis(800);
/// One for TLS and one for the hellos.
const HANDSHAKE_ROUND_TRIPS: u32 = 2;

/// The place of one peer's outgoing link.
#[derive(Clone, Default)]
pub(super) struct Slot(Arc<Mutex<Place>>);

#[derive(Default)]
struct Place {
    pipe: Option<Arc<Pipe>>,
    failed: Option<Failed>,
    /// The boot whose key or hello we refused; people are told of it once.
    doubted: Option<LinkPeer>,
}

struct Failed {
    endpoint: Endpoint,
    until: Instant,
    pause: Duration,
    why: String,
}

/// The open link to this member, or a new one.
pub(super) async fn link(shared: &Arc<Shared>, token: Token) -> Result<Arc<Pipe>, LinkError> {
    if shared.stopped() {
        return Err(LinkError::Ended {
            token,
            why: "this node is closing its links".into(),
        });
    }
    let (incarnation, _) = shared
        .book
        .session(token)
        .ok_or(LinkError::NotAMember { token })?;
    let to = LinkPeer { token, incarnation };
    if !shared.book.admitted(to) {
        return Err(LinkError::NotAdmitted { token });
    }
    let slot = lock(&shared.slots).entry(token).or_default().clone();
    let mut place = slot.0.lock_owned().await;
    if let Some(pipe) = place
        .pipe
        .take_if(|pipe| pipe.end().is_some() || pipe.peer() != to)
    {
        pipe.close(ENDED_INCARNATION);
    }
    if let Some(pipe) = &place.pipe {
        return Ok(Arc::clone(pipe));
    }
    let endpoint = shared
        .book
        .endpoint(token)
        .ok_or(LinkError::NoAddress { token })?;
    if let Some(failed) = &place.failed
        && failed.endpoint == endpoint
        && let Some(wait) = failed.until.checked_duration_since(Instant::now())
    {
        let wait_ms = u64::try_from(wait.as_millis()).unwrap_or(u64::MAX);
        return Err(LinkError::BackOff {
            token,
            wait_ms,
            last: failed.why.clone(),
        });
    }
    let dialling = tokio::spawn(dial(Arc::clone(shared), place, to, endpoint));
    dialling.await.unwrap_or_else(|why| {
        Err(LinkError::Ended {
            token,
            why: why.to_string(),
        })
    })
}

/// A registered member's current incarnation and its endpoint.
fn locate(shared: &Shared, token: Token) -> Result<(LinkPeer, Endpoint), LinkError> {
    let (incarnation, _) = shared
        .book
        .session(token)
        .ok_or(LinkError::NotAMember { token })?;
    let endpoint = shared
        .book
        .endpoint(token)
        .ok_or(LinkError::NoAddress { token })?;
    Ok((LinkPeer { token, incarnation }, endpoint))
}

pub(super) async fn notify_rejected(
    shared: &Shared,
    token: Token,
    notice: &Notice,
) -> Result<(), LinkError> {
    let (to, endpoint) = locate(shared, token)?;
    let notify = |tcp| handshake::notify(shared, to, tcp, &endpoint, notice);
    let sent = connect(&endpoint, notify).await;
    sent.map_err(|why| dial_error(token, endpoint, why))
}

/// A member's evidence document, over a connection of its own. Whoever calls decides how often.
pub(super) async fn evidence(
    shared: &Arc<Shared>,
    token: Token,
    wanted: Wanted,
) -> Result<Fetched, LinkError> {
    let (to, endpoint) = locate(shared, token)?;
    let begun = Instant::now();
    let ask = |tcp| handshake::ask_for(shared, to, tcp, &endpoint, wanted);
    // whoever cannot be reached is known soon; only the document is waited for patiently
    let owing = match connect(&endpoint, ask).await {
        Ok(owing) => owing,
        Err(why) => return Err(dial_error(token, endpoint, why)),
    };
    let left = EVIDENCE_WITHIN.saturating_sub(begun.elapsed());
    match tokio::time::timeout(left, owing.document()).await {
        Ok(Ok(fetched)) => Ok(fetched),
        Ok(Err(Refusal::NoEvidence)) => Err(LinkError::NoEvidence {
            token,
            endpoint,
            wanted,
        }),
        Ok(Err(why)) => Err(dial_error(token, endpoint, why)),
        Err(_) => Err(dial_error(token, endpoint, Refusal::SlowDocument)),
    }
}

/// Does the machine of this member, which has lost a link, say that nobody listens at its port? A gateway answers for machines that are gone.
pub(super) async fn is_refused(shared: &Shared, peer: LinkPeer) -> bool {
    let known = shared.book.session(peer.token);
    let current = known.is_some_and(|(incarnation, _)| incarnation == peer.incarnation);
    let Some(Endpoint::At(address)) = shared.book.endpoint(peer.token).filter(|_| current) else {
        return false;
    };
    for _ in 0..2 {
        match tokio::time::timeout(HANDSHAKE_MAX, TcpStream::connect(address)).await {
            // it may be about to close its port, too
            Ok(Ok(_)) => tokio::time::sleep(PAUSE_MIN).await,
            Ok(Err(why)) => return why.kind() == std::io::ErrorKind::ConnectionRefused,
            Err(_) => return false,
        }
    }
    false
}

/// A call to this member ran into its deadline.
pub(super) fn missed(shared: &Shared, token: Token) {
    let slot = lock(&shared.slots).get(&token).cloned();
    if let Some(slot) = slot
        && let Ok(place) = slot.0.try_lock()
        && let Some(pipe) = &place.pipe
    {
        pipe.missed();
    }
}

async fn dial(
    shared: Arc<Shared>,
    mut place: OwnedMutexGuard<Place>,
    to: LinkPeer,
    endpoint: Endpoint,
) -> Result<Arc<Pipe>, LinkError> {
    let token = to.token;
    let greet = |tcp| handshake::dial(&shared, to, tcp, &endpoint);
    let outcome = connect(&endpoint, greet).await;
    match outcome {
        Ok((stream, peer)) => {
            shared.counts.dialled.fetch_add(1, Ordering::Relaxed);
            let pipe = Pipe::start(&shared, stream, peer, Side::Dialler);
            *place = Place {
                pipe: Some(Arc::clone(&pipe)),
                ..Place::default()
            };
            Ok(pipe)
        }
        Err(why) => {
            if !matches!(why, Refusal::Gone(_) | Refusal::Slow | Refusal::There(_)) {
                shared.counts.refuse(why.label());
                if place.doubted.replace(to) != Some(to) {
                    let (book, endpoint) = (Arc::clone(&shared.book), endpoint.clone());
                    tokio::spawn(doubt::tell(book, to, endpoint, why.to_string()));
                }
            }
            let pause = place
                .failed
                .as_ref()
                .map_or(PAUSE_MIN, |failed| (failed.pause * 2).min(PAUSE_MAX));
            let until = Instant::now() + pause;
            place.failed = Some(Failed {
                endpoint: endpoint.clone(),
                until,
                pause,
                why: why.to_string(),
            });
            Err(dial_error(token, endpoint, why))
        }
    }
}

/// Connects and runs a handshake. Connecting takes one round trip, and the handshake's deadline grows with it.
async fn connect<T, F>(
    endpoint: &Endpoint,
    handshake: impl FnOnce(TcpStream) -> F,
) -> Result<T, Refusal>
where
    F: Future<Output = Result<T, Refusal>>,
{
    let begun = Instant::now();
    let tcp = tokio::time::timeout(HANDSHAKE_MAX, tcp(endpoint)).await;
    let tcp = tcp.unwrap_or(Err(Refusal::Slow))?;
    let deadline = HANDSHAKE_MAX + HANDSHAKE_ROUND_TRIPS * begun.elapsed();
    let done = tokio::time::timeout(deadline, handshake(tcp)).await;
    done.unwrap_or(Err(Refusal::Slow))
}

async fn tcp(endpoint: &Endpoint) -> Result<TcpStream, Refusal> {
    let gone = |why: std::io::Error| Refusal::Gone(why.to_string());
    let tcp = match endpoint {
        Endpoint::At(address) => TcpStream::connect(address).await,
        Endpoint::Named { host, port } => TcpStream::connect((host.as_str(), *port)).await,
    };
    let tcp = tcp.map_err(gone)?;
    super::hurry(&tcp).map_err(gone)?;
    Ok(tcp)
}

fn dial_error(token: Token, endpoint: Endpoint, why: Refusal) -> LinkError {
    match why {
        Refusal::Pin(why) => LinkError::Pin {
            token,
            endpoint,
            why,
        },
        Refusal::Hello(why) => LinkError::Hello {
            token,
            endpoint,
            why,
        },
        Refusal::There(reason) => LinkError::RefusedThere {
            token,
            endpoint,
            reason,
        },
        Refusal::Tls(_)
        | Refusal::Slow
        | Refusal::SlowDocument
        | Refusal::Gone(_)
        | Refusal::CutDocument(_)
        | Refusal::Unattested
        | Refusal::NoEvidence => LinkError::Dial {
            token,
            endpoint,
            why: why.to_string(),
        },
    }
}
