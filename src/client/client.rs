//! The requests to named counters.

use crate::answer::{self, Trust};
use crate::config::{Config, Credentials};
use crate::counter::{Counter, History};
use crate::error::Error;
use crate::signers::Signers;
use crate::transport::Transport;
use rand_core::{OsRng, RngCore};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use synod_proof::{CounterAction, CounterRequest};
use synod_wire::{Address, Hash};

const RECEIPT_MAX: usize = 16 * 1024 * 1024;

/// A client of one cluster. Clones share their connections and what earlier answers have shown.
#[derive(Clone)]
pub struct Client(Arc<Shared>);

struct Shared {
    config: Config,
    transport: Transport,
    signers: Signers,
    trust: Mutex<Trust>,
}

impl Client {
    /// Checks the configuration and gets the client certificate. The first request contacts the cluster.
    pub async fn connect(config: Config, credentials: Credentials) -> Result<Self, Error> {
        if config.policy.same_as_own {
            let why = "same_as_own works only inside a node. List the nodes' values in the policy";
            return Err(Error::Invalid(why.to_owned()));
        }
        Ok(Self(Arc::new(Shared {
            transport: Transport::new(&config, credentials).await?,
            signers: Signers::default(),
            trust: Mutex::new(Trust::new(&config)),
            config,
        })))
    }

    /// The app id whose namespace this client uses. `None` is the shared namespace.
    pub fn app(&self) -> Option<Address> {
        self.0.transport.app
    }

    /// Reads a counter. `None` is a signed statement that it does not exist.
    pub async fn read(&self, name: &str) -> Result<Option<Counter>, Error> {
        self.call(&self.request(name)).await
    }

    /// Creates a counter with the value 0. It fails with [`Error::Forked`] if the counter exists.
    ///
    /// Like [`Self::advance`], it may have taken effect after any error.
    pub async fn create(&self, name: &str, digest: Hash, note: &[u8]) -> Result<Counter, Error> {
        self.write(name, None, digest, note).await
    }

    /// Adds 1 to a counter and stores the digest and the note. It fails with [`Error::Forked`] unless the counter still
    /// has the value and the digest of `last`.
    ///
    /// After any error the write may have taken effect, or may still do so. A refusal can be unsigned, and the answer to
    /// a committed write can fail verification. Keep both states until a later write has succeeded.
    pub async fn advance(
        &self,
        last: &Counter,
        digest: Hash,
        note: &[u8],
    ) -> Result<Counter, Error> {
        self.write(&last.name, Some(last), digest, note).await
    }

    /// Accepts the loss that an [`Error::Interrupted`] has reported, for all counters, until the next such event.
    pub fn accept(&self, history: History) {
        self.trust().accept(history);
    }

    /// Downloads the receipt of a recent answer, for `synod verify`. The client does not verify the file.
    pub async fn receipt(&self, counter: &Counter) -> Result<Vec<u8>, Error> {
        let ((index, position), transport) = (counter.operation, &self.0.transport);
        let path = format!("receipts/operations/{index}/{position}");
        transport
            .retry(|node| transport.fetch(node, &path, RECEIPT_MAX))
            .await
    }

    fn request(&self, name: &str) -> CounterRequest {
        CounterRequest::read(self.app(), name, random())
    }

    async fn write(
        &self,
        name: &str,
        last: Option<&Counter>,
        digest: Hash,
        note: &[u8],
    ) -> Result<Counter, Error> {
        let mut request = self.request(name);
        request.action = last.map_or(CounterAction::Create, |_| CounterAction::Advance);
        request.expected = last.map_or(0, |last| last.value);
        request.expected_digest = last.map(|last| last.digest);
        (request.digest, request.note) = (digest, note.to_vec());
        self.trust().add_conditions(&mut request, last);
        self.call(&request).await?.ok_or(Error::Forked(None))
    }

    /// Every attempt carries the same nonce, so a write takes effect once.
    async fn call(&self, request: &CounterRequest) -> Result<Option<Counter>, Error> {
        request
            .check()
            .map_err(|why| Error::Invalid(why.to_owned()))?;
        let Shared {
            config,
            transport,
            signers,
            ..
        } = &*self.0;
        let before = *self.trust();
        let attempt = |node| async move {
            let answer = transport.ask(node, request).await?;
            let (operation, voters) = answer::verify(&answer, request, config)?;
            signers.verify(&voters, transport, node, config).await?;
            let judged = before.judge(&answer, operation);
            if judged.is_ok() {
                self.trust().record(&answer);
            }
            Ok(judged)
        };
        transport.retry(attempt).await?
    }

    fn trust(&self) -> MutexGuard<'_, Trust> {
        self.0.trust.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub fn random() -> Hash {
    let mut bytes = Hash::ZERO;
    OsRng.fill_bytes(&mut bytes.0);
    bytes
}
