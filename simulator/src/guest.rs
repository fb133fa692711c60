//! A simulated guest that serves HTTP connections over any byte stream.
//!
//! A client's error closes only its own connection. Idle connections are closed, and so are those whose client stops
//! reading responses.

use crate::{
    host::Mrtd,
    http::{self, Surface},
    instance::Instance,
    keys,
    spec::Traits,
    world::World,
    write_timeout::WriteTimeout,
};
use hyper::{Request, server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use k256::ecdsa::SigningKey;
use std::{io, sync::Arc, time::Duration};
use tokio::io::{AsyncRead, AsyncWrite};

/// Closes idle connections, as the real agent does. It also limits how long a write may make no progress.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// The attestation evidence that a guest presents to a verifier.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GuestEvidence {
    /// The TDX quote.
    pub quote: Vec<u8>,
    /// JSON array of events.
    pub event_log: String,
    /// The host's description of the VM, as JSON.
    pub vm_config: String,
    /// The exact contents of the compose file.
    pub compose: String,
}

/// A booted guest with its agent.
#[derive(Clone)]
pub struct Guest(Arc<Instance>);

impl Guest {
    /// Boots an instance of the world's app. The seed stands for the state on its disk. Without a key provider that
    /// state is lost, so each boot is a new instance.
    pub fn boot(world: Arc<World>, seed: &[u8; 32], traits: Traits) -> Self {
        Self::boot_with_mrtd(world, seed, traits, Mrtd::default())
    }

    /// Like [`Self::boot`], on a host that shows this MRTD. It makes no difference on dstack 0.5.
    pub fn boot_with_mrtd(world: Arc<World>, seed: &[u8; 32], traits: Traits, mrtd: Mrtd) -> Self {
        Self(Arc::new(Instance::boot(world, seed, traits, mrtd)))
    }

    /// The instance id, or `None` if the compose file sets `no_instance_id`.
    pub fn instance_id(&self) -> Option<[u8; 20]> {
        self.0.id
    }

    /// The evidence that `GetQuote` would return, without a socket and without injected delays or failures.
    pub fn evidence(&self, report_data: &[u8; 64]) -> GuestEvidence {
        GuestEvidence {
            quote: self.0.quote(report_data),
            event_log: self.0.event_log(),
            vm_config: self.0.vm_config(),
            compose: self.0.world.compose().to_owned(),
        }
    }

    /// The SEC1 compressed public key and signature chain of the secp256k1 key that `GetKey` derives for `path`. The
    /// app root signs the key and purpose. The KMS root signs the app root, and that link is empty without a KMS.
    pub fn key_chain(&self, path: &str, purpose: &str) -> Option<([u8; 33], [Vec<u8>; 2])> {
        let key = SigningKey::from_slice(&*self.0.key(path)).ok()?;
        let public = keys::compressed(&key);
        Some((public, self.0.signature_chain(purpose, &public)))
    }

    /// Serves requests until the client disconnects, the connection times out, or `drop_every` drops it.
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
            .serve_connection(TokioIo::new(WriteTimeout::new(io, IDLE_TIMEOUT)), service)
            .await;
    }
}
