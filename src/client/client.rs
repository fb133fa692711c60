//! The requests to named counters.

mod authentication;
mod reads;

use crate::answer::{self, Trust};
use crate::config::{Config, Credentials};
use crate::counter::{Counter, History};
use crate::error::Error;
use crate::keys::Keys;
use crate::mac;
use crate::signers::Signers;
use crate::transport::{Node, Transport};
use rand_core::{OsRng, RngCore};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use synod_agent::{KeyEpoch, SecretKey};
use synod_proof::{CounterAction, CounterOperation, CounterRequest, ProvenOperation};
use synod_receipt::count_signers;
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
    keys: Option<Keys>,
    /// The counters whose markers exist, as of this history. The cluster's quota bounds them.
    marked: Mutex<BTreeMap<String, History>>,
}

/// An answer whose signatures and signers are verified.
struct Answer {
    proof: ProvenOperation,
    operation: CounterOperation,
    tolerated: usize,
}

impl Client {
    /// The longest note of an application, in bytes. Its MAC takes the rest of the cluster's limit.
    pub const NOTE_LEN_MAX: usize = CounterRequest::NOTE_LEN_MAX - mac::TRAILER_LEN;

    /// Checks the configuration and gets the client certificate. The first request contacts the cluster.
    pub async fn connect(config: Config, credentials: Credentials) -> Result<Self, Error> {
        if config.policy.same_as_own {
            let why = "same_as_own works only inside a node. List the nodes' values in the policy";
            return Err(Error::Invalid(why.to_owned()));
        }
        Ok(Self(Arc::new(Shared {
            transport: Transport::new(&config, credentials.clone()).await?,
            keys: Keys::new(&config, &credentials).await?,
            marked: Mutex::default(),
            signers: Signers::default(),
            trust: Mutex::new(Trust::new(&config)),
            config,
        })))
    }

    /// The app id whose namespace this client uses. `None` is the shared namespace.
    pub fn app(&self) -> Option<Address> {
        self.0.transport.app
    }

    /// The epoch of the keys with which this application writes. `None` without [`Credentials::Agent`].
    pub fn key_epoch(&self) -> Option<KeyEpoch> {
        self.0.keys.as_ref().map(|keys| keys.current)
    }

    /// The application's secret for a domain. It refuses an epoch below [`Config::min_key_epoch`].
    pub async fn key(&self, domain: &str, epoch: KeyEpoch) -> Result<SecretKey, Error> {
        match &self.0.keys {
            Some(keys) => keys.derive(domain, epoch).await,
            None => Err(Error::Invalid("keys need Credentials::Agent".to_owned())),
        }
    }

    /// Reads a counter. `None` is a signed statement that it does not exist.
    pub async fn read(&self, name: &str) -> Result<Option<Counter>, Error> {
        let counter = self.call(&self.request(name)).await?;
        if let Some(counter) = &counter {
            // The writer may have stopped before it created the marker.
            self.create_marker(counter).await?;
        }
        Ok(counter)
    }

    /// Creates a counter with the value 0. It fails with [`Error::Forked`] if the counter exists.
    ///
    /// Like [`Self::advance`], it may have taken effect after any error.
    pub async fn create(&self, name: &str, digest: Hash, note: &[u8]) -> Result<Counter, Error> {
        self.write(name, None, digest, note, None).await
    }

    /// Adds 1 to a counter and stores the digest and the note. It fails with [`Error::Forked`] unless the counter still
    /// has the value and the digest of `last`. Never edit those: a node could apply a write whose condition is false.
    ///
    /// After any error the write may have taken effect, or may still do so. A refusal can be unsigned, and the answer to
    /// a committed write can fail verification. Keep both states until a later write has succeeded.
    pub async fn advance(
        &self,
        last: &Counter,
        digest: Hash,
        note: &[u8],
    ) -> Result<Counter, Error> {
        self.write(&last.name, Some(last), digest, note, None).await
    }

    /// Like [`Self::advance`], but the cluster refuses it with [`Error::Interrupted`] if it has had a cold start since
    /// it returned `last`. Use it to commit keys that were written in between, which a cold start may lose.
    pub async fn advance_unless_restarted(
        &self,
        last: &Counter,
        digest: Hash,
        note: &[u8],
    ) -> Result<Counter, Error> {
        self.write(
            &last.name,
            Some(last),
            digest,
            note,
            Some(last.history.cold_starts),
        )
        .await
    }

    /// Accepts the loss that an [`Error::Interrupted`] has reported, for all counters, until the next such event.
    pub fn accept(&self, history: History) {
        self.trust().accept(history);
    }

    /// Downloads the receipt of a recent answer, for `synod verify`. The client does not verify the file.
    pub async fn receipt(&self, counter: &Counter) -> Result<Vec<u8>, Error> {
        let ((index, position), transport) = (counter.operation, &self.0.transport);
        let path = format!("receipts/operations/{index}/{position}");
        let path = path.as_str();
        let attempt =
            |node: Arc<Node>| async move { transport.fetch(&node, path, RECEIPT_MAX).await };
        transport.retry(attempt).await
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
        max_cold_starts: Option<u64>,
    ) -> Result<Counter, Error> {
        let mut request = self.request(name);
        request.action = last.map_or(CounterAction::Create, |_| CounterAction::Advance);
        request.expected = last.map_or(0, |last| last.value);
        request.expected_digest = last.map(|last| last.digest);
        (request.digest, request.note) = (digest, note.to_vec());
        self.trust().add_conditions(&mut request, last);
        request.max_cold_starts = max_cold_starts.or(request.max_cold_starts);
        self.add_mac(&mut request, last).await?;
        let written = self.call(&request).await?.ok_or(Error::Forked(None))?;
        self.create_marker(&written).await?;
        Ok(written)
    }

    async fn call(&self, request: &CounterRequest) -> Result<Option<Counter>, Error> {
        let before = *self.trust();
        let answer = self.ask(request).await?;
        let mut judged = before.judge(&answer.proof, &answer.operation);
        // Callers also act on the counters in errors.
        let counter = match &mut judged {
            Ok(counter) => {
                self.trust().record(&answer.proof);
                counter.as_mut()
            }
            Err(Error::Forked(counter)) => counter.as_deref_mut(),
            Err(Error::Interrupted(found)) => found.counter.as_mut(),
            Err(_) => None,
        };
        if let Some(counter) = counter {
            self.authenticate(counter, &answer).await?;
        }
        judged
    }

    /// Every attempt carries the same nonce, so a write takes effect once.
    async fn ask(&self, request: &CounterRequest) -> Result<Answer, Error> {
        request
            .check()
            .map_err(|why| Error::Invalid(why.to_owned()))?;
        let Shared {
            config,
            transport,
            signers,
            ..
        } = &*self.0;
        let attempt = |node: Arc<Node>| async move {
            let proof = transport.ask(&node, request).await?;
            let (operation, signed) = answer::verify(&proof, request, config)?;
            let signed = signers
                .verify((&signed, &proof.signed), transport, &node, config)
                .await?;
            let voters = proof.signed.voters.len();
            let count = count_signers(&signed, voters, &config.policy, config.signer_quorum);
            Ok(Answer {
                operation: operation.clone(),
                tolerated: count.tolerated.max(config.survive_compromised_node.into()),
                proof,
            })
        };
        // Boxed, because one call awaits this in several places and the future is large.
        Box::pin(transport.retry(attempt)).await
    }

    pub(crate) fn parts(&self) -> (&Config, &Transport, &Signers) {
        (&self.0.config, &self.0.transport, &self.0.signers)
    }

    pub(crate) fn trust(&self) -> MutexGuard<'_, Trust> {
        self.0.trust.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

pub(crate) fn random() -> Hash {
    let mut bytes = Hash::ZERO;
    OsRng.fill_bytes(&mut bytes.0);
    bytes
}
