//! One guest and one conversation with it, over whatever carries bytes.
//!
//! Rule: a client's faults end its connection and concern nobody else; an idle connection ends, and one whose client
//! does not read what it asked for.

use crate::{
    host::Mrtd,
    http::{self, Surface},
    instance::Instance,
    keys,
    patience::Patience,
    spec::Traits,
    world::World,
};
use hyper::{Request, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use k256::ecdsa::SigningKey;
use std::{io, sync::Arc, time::Duration};
use tokio::io::{AsyncRead, AsyncWrite};

/// An idle connection is closed after this time, as the real agent does; so is one that takes no byte of an answer.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// What a guest shows a verifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestEvidence {
    /// Its quote.
    pub quote: Vec<u8>,
    /// JSON array of events.
    pub event_log: String,
    /// JSON: what the host says about the virtual machine.
    pub vm_config: String,
    /// The compose text, to the byte.
    pub compose: String,
}

/// A booted guest with its agent.
#[derive(Clone)]
pub struct Guest(Arc<Instance>);

impl Guest {
    /// Boots an instance of the world's app. The seed is what its disk keeps; without a key provider none is kept,
    /// and each boot is a new instance.
    pub fn boot(world: Arc<World>, seed: &[u8; 32], traits: Traits) -> Self {
        Self::boot_with_mrtd(world, seed, traits, Mrtd::default())
    }

    /// Like [`Self::boot`], on a host that shows this MRTD. It makes no difference on dstack 0.5.
    pub fn boot_with_mrtd(world: Arc<World>, seed: &[u8; 32], traits: Traits, mrtd: Mrtd) -> Self {
        Self(Arc::new(Instance::boot(world, seed, traits, mrtd)))
    }

    /// `None` if the compose text asks for none.
    pub fn instance_id(&self) -> Option<[u8; 20]> {
        self.0.id
    }

    /// What `GetQuote` answers, at once and without a socket: nothing of a driver's habits.
    pub fn evidence(&self, report_data: &[u8; 64]) -> GuestEvidence {
        GuestEvidence {
            quote: self.0.quote(report_data),
            event_log: self.0.event_log(),
            vm_config: self.0.vm_config(),
            compose: self.0.world.compose().to_owned(),
        }
    }

    /// What `GetKey` answers for a secp256k1 key: its public key, SEC1 compressed, and who vouches for it (app root over
    /// the key under this purpose, KMS root over the app root; the second is empty without a KMS).
    pub fn key_chain(&self, path: &str, purpose: &str) -> Option<([u8; 33], [Vec<u8>; 2])> {
        let key = SigningKey::from_slice(&*self.0.key(path)).ok()?;
        let public = keys::compressed(&key);
        Some((public, self.0.signature_chain(purpose, &public)))
    }

    /// Answers requests until the client is done, idle for too long, or dropped by a habit of this guest.
    pub async fn converse(
        &self,
        io: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        surface: Surface,
    ) {
        let service = service_fn(|request: Request<_>| {
            let instance = self.0.clone();
            async move {
                if instance.drops_request() {
                    return Err(io::Error::from(io::ErrorKind::ConnectionAborted));
                }
                Ok(http::respond(&instance, surface, request).await)
            }
        });
        let _ = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE_TIMEOUT)
            .half_close(true)
            .serve_connection(TokioIo::new(Patience::new(io, IDLE_TIMEOUT)), service)
            .await;
    }
}
