//! Produces this node's evidence, answers attestation challenges, and verifies evidence against the node's policy.
//!
//! One quote is taken at a time (`queue`). Evidence that fails the node's own policy is never registered, unless a
//! development option allows it (`self_check`).

mod challenge;
mod collateral;
mod error;
mod queue;
mod self_check;
mod store;
mod time;
mod verified;

pub use challenge::{Asker, ChallengeRefused};
pub(crate) use collateral::collateral_place;
pub use error::AttestError;
pub use store::Held;

use crate::clock::{Clock, unix_seconds};
use crate::config::{Config, DEVELOPMENT_CHAIN};
use crate::lock;
use crate::observe::metrics::Metrics;
use challenge::{RETRY_AFTER_S, RateLimiter};
use collateral::{CollateralProvider, is_outage};
use queue::{QuoteQueue, Ticket};
use rand_core::{OsRng, RngCore};
use sha2::{Digest, Sha256};
use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use store::EvidenceStore;
use synod_agent::Agent;
use synod_attest::contract::{Appraisal, BootInfo};
use synod_attest::document::DOCUMENT_MAX;
use synod_attest::report_data::{self, Binding, Nonce};
use synod_attest::{
    Class, Document, Expected, KeyChain, Own, Policy, Reason, Statement, TrustRoots, Verdict,
    appraise,
};
use synod_collateral::CollateralError;
use synod_log::runtime;
use synod_receipt::Evidence;
use synod_wire::{Address, BlockRef, Hash, SessionPublic, Token};
use time::ChainTime;
use verified::VerifiedEvidence;

/// A registration expires this long before the contract's limit, to allow for clock skew. At most a tenth of it.
const MARGIN_S: u64 = 60;

/// What every quote of this process attests to.
#[derive(Clone, Debug)]
pub struct Subject {
    /// The node's cluster, token and keys.
    pub binding: Binding,
    /// The exact compose file.
    pub compose: String,
    /// The signature chain of the wallet's key.
    pub key_chain: KeyChain,
    /// The contract's KMS root, at which every key chain must end.
    pub kms_root: Address,
}

/// Takes this node's quotes and verifies evidence.
pub struct Attester {
    agent: Agent,
    subject: Subject,
    /// The registered session key, and the one that was last quoted for a registration. `subject` has the first.
    sessions: Mutex<[SessionPublic; 2]>,
    config: Arc<Config>,
    clock: Clock,
    chain_time: ChainTime,
    queue: Arc<QuoteQueue>,
    limiter: Mutex<RateLimiter>,
    metrics: OnceLock<Arc<Metrics>>,
    collateral: CollateralProvider,
    /// Set by [`Self::fitness`].
    policy: OnceLock<Policy>,
    pub(crate) trust_roots: TrustRoots,
    store: Mutex<EvidenceStore>,
    verified: Mutex<VerifiedEvidence>,
    /// By the evidence's hash. Every status needs it, and it takes a replay of the event log.
    boot_info: Mutex<Option<(Hash, Option<BootInfo>)>>,
}

impl Attester {
    /// Takes no quote. Call [`Self::fitness`] next.
    pub fn new(agent: Agent, subject: Subject, config: Arc<Config>) -> Result<Self, AttestError> {
        Ok(Self {
            trust_roots: config.policy.trust_roots(),
            collateral: CollateralProvider::new(&config, agent.socket())?,
            sessions: Mutex::new([SessionPublic(subject.binding.session_public); 2]),
            agent,
            subject,
            config,
            clock: Clock::start(),
            chain_time: ChainTime::default(),
            queue: Arc::default(),
            limiter: Mutex::default(),
            metrics: OnceLock::new(),
            policy: OnceLock::new(),
            store: Mutex::default(),
            verified: Mutex::default(),
            boot_info: Mutex::default(),
        })
    }

    /// Saves verified collateral in `dir`, and uses it while the source fails.
    pub(crate) fn saving_collateral_in(mut self, dir: &Path) -> Self {
        self.collateral = self.collateral.saving_in(dir);
        self
    }

    /// Binds all further quotes to this key.
    pub(crate) fn set_session(&self, session: SessionPublic) {
        *lock(&self.sessions) = [session; 2];
    }

    fn session(&self) -> SessionPublic {
        lock(&self.sessions)[0]
    }

    fn binding(&self, session: SessionPublic) -> Binding {
        Binding {
            session_public: session.0,
            ..self.subject.binding
        }
    }

    /// Checks a trial quote before any gas is spent, and adds this node's own measurements to the policy. Returns the
    /// verdict as text.
    pub async fn fitness(&self) -> Result<String, AttestError> {
        let mut challenge = [0; 32];
        OsRng.fill_bytes(&mut challenge);
        let document = self
            .document(
                self.queue.own(),
                self.session(),
                Nonce::Challenge(challenge),
            )
            .await?;
        let rules = effective_policy(&self.config.policy, &self.subject, &document)
            .unwrap_or_else(|_| self.config.policy.clone());
        let verdict = self.check_own(&document, &rules, unix_seconds()).await?;
        // Only evidence that passed may extend the policy.
        self.policy.get_or_init(|| rules);
        Ok(self.shown(&verdict))
    }

    /// The policy for all evidence. After [`Self::fitness`] it includes this node's own measurements.
    pub fn policy(&self) -> &Policy {
        self.policy.get().unwrap_or(&self.config.policy)
    }

    /// Raises the lower bound of [`Self::now_s`]. A development chain's time is set freely, so it is ignored.
    pub(crate) fn observe_block(&self, block: BlockRef) {
        if self.config.chain_id != DEVELOPMENT_CHAIN {
            self.chain_time.observe(block.time, self.clock.now_ms());
        }
    }

    /// The time at which evidence is judged and verdicts end, in Unix seconds. The host cannot set it back.
    pub(crate) fn now_s(&self) -> u64 {
        self.chain_time.now_s(unix_seconds(), self.clock.now_ms())
    }

    pub(crate) fn agent_socket(&self) -> &Path {
        self.agent.socket()
    }

    /// This node's own verdict as text.
    pub fn shown(&self, verdict: &Verdict) -> String {
        self_check::shown(verdict, &self.config)
    }

    /// Verifies one of this node's own documents. Also returns why collateral could not be fetched.
    pub(crate) async fn verify_by(
        &self,
        policy: &Policy,
        document: &Document,
        now: u64,
    ) -> (Verdict, Option<CollateralError>) {
        let [current, next] = *lock(&self.sessions);
        let is_next = document.statement.binding.session_public == next.0;
        let binding = &self.binding(if is_next { next } else { current });
        let nonce = document.statement.nonce;
        let expected = Expected {
            report_data: Some(report_data::bind(binding, &nonce)),
            chain_id: Some(binding.chain_id),
            contract: Some(binding.contract),
            token: Some(binding.token),
            instance_id: Some(binding.instance_id),
            wallet: Some(binding.wallet),
            session_public: Some(binding.session_public),
            tls_spki: Some(binding.tls_spki),
            nonce: Some(nonce),
            nonce_time: Some(now),
            registered_until: None,
        };
        match self.appraise_by(policy, document, &expected, now).await {
            Ok(appraisal) => (appraisal.verdict, None),
            Err(trouble) => {
                // This verdict says that collateral is missing.
                let evidence = document.evidence();
                let verdict = appraise(&evidence, None, &expected, policy, &self.trust_roots, now);
                (verdict, Some(trouble))
            }
        }
    }

    /// Verifies any node's document against the policy. Fails if there is no usable collateral.
    pub async fn appraise(
        &self,
        document: &Document,
        expected: &Expected,
        now: u64,
    ) -> Result<Verdict, CollateralError> {
        let appraisal = self.appraise_by(self.policy(), document, expected, now);
        Ok(appraisal.await?.verdict)
    }

    /// What this node's registered evidence proves about it.
    pub(crate) fn boot_info(&self) -> Option<BootInfo> {
        let held = self.current()?;
        let mut known = lock(&self.boot_info);
        known.take_if(|(hash, _)| *hash != held.hash);
        let parse = || {
            (
                held.hash,
                BootInfo::of(&held.document.evidence(), &held.verdict),
            )
        };
        known.get_or_insert_with(parse).1.clone()
    }

    /// Rises when the source has replaced saved collateral, on which earlier verdicts may rest.
    pub(crate) fn collateral_updates(&self) -> u64 {
        self.collateral.updates()
    }

    /// Saved collateral may be outdated, so a rejection waits for a source that is only slow.
    pub(crate) async fn appraise_by(
        &self,
        policy: &Policy,
        document: &Document,
        expected: &Expected,
        now: u64,
    ) -> Result<Appraisal, CollateralError> {
        let updates = self.collateral.updates();
        let first = self.appraise_once(policy, document, expected, now).await;
        if !first.as_ref().is_ok_and(passes) {
            self.collateral.await_source(&document.quote).await;
        }
        match self.collateral.updates() == updates {
            true => first,
            false => self.appraise_once(policy, document, expected, now).await,
        }
    }

    async fn appraise_once(
        &self,
        policy: &Policy,
        document: &Document,
        expected: &Expected,
        now: u64,
    ) -> Result<Appraisal, CollateralError> {
        let bytes = &document.quote;
        let (with, outage) = match self.collateral.fetch(bytes, &self.trust_roots, now).await {
            Ok(own) => (own.or_else(|| self.collateral.attached(document)), None),
            Err(why) if is_outage(&why) => {
                (self.collateral.substitute(document, policy), Some(why))
            }
            Err(why) => return Err(why),
        };
        let appraisal = Appraisal::new(
            &document.evidence(),
            with.as_ref().map(|with| with.endorsements.as_ref()),
            expected,
            &self.collateral.with_floor(policy, bytes),
            &self.trust_roots,
            now,
        );
        let passes = passes(&appraisal);
        match (outage, &with) {
            // The source's own collateral may still admit the node.
            (Some(why), _) if !passes => return Err(why),
            (None, Some(with)) => self.collateral.record(with, &appraisal.verdict)?,
            (Some(_), _) | (None, None) => {}
        }
        if let Some(with) = with.filter(|_| passes) {
            let mut document = document.clone();
            document.endorsements = Some(with.endorsements.as_ref().clone());
            lock(&self.verified).add(Evidence::new(now, document));
        }
        Ok(appraisal)
    }

    /// The verified evidence that binds this session key, with the collateral that was used.
    pub(crate) fn evidence_of(&self, session: &SessionPublic) -> Option<Arc<Evidence>> {
        lock(&self.verified).find(session)
    }

    /// Like [`Self::evidence_of`], for the member's latest boot.
    pub(crate) fn newest_evidence_of(&self, token: Token) -> Option<Arc<Evidence>> {
        lock(&self.verified).newest(token)
    }

    /// Makes a document for a registration, bound to `block`. It lasts as long as contract, policy and collateral allow.
    pub async fn for_block(
        &self,
        block: BlockRef,
        lifetime_s: u64,
    ) -> Result<Arc<Held>, AttestError> {
        self.for_session(self.session(), block, lifetime_s).await
    }

    /// Like [`Self::for_block`], for a key that need not be registered yet.
    pub(crate) async fn for_session(
        &self,
        session: SessionPublic,
        block: BlockRef,
        lifetime_s: u64,
    ) -> Result<Arc<Held>, AttestError> {
        lock(&self.sessions)[1] = session;
        let nonce = Nonce::Block {
            number: block.number,
            hash: block.hash.0,
        };
        let document = self.document(self.queue.own(), session, nonce).await?;
        self.observe_block(block);
        let verdict = self
            .check_own(&document, self.policy(), self.now_s())
            .await?;
        let bytes = document.to_json();
        if bytes.len() > DOCUMENT_MAX {
            return Err(self.unfit(
                format!("evidence of at most {DOCUMENT_MAX} bytes"),
                format!("{} bytes", bytes.len()),
                "shorten the compose file",
            ));
        }
        let held = Arc::new(Held {
            hash: Hash(Sha256::digest(&bytes).into()),
            expires_at: expiry(
                unix_seconds().max(block.time),
                lifetime_s,
                self.policy(),
                &verdict,
            ),
            bytes,
            document,
            verdict,
        });
        lock(&self.store).add(Arc::clone(&held));
        Ok(held)
    }

    /// Makes the document that the contract lists the current one. `None` if this process does not have it.
    pub fn adopt(&self, hash: Hash) -> Option<Arc<Held>> {
        lock(&self.store).adopt(hash)
    }

    /// The document that is registered.
    pub fn current(&self) -> Option<Arc<Held>> {
        lock(&self.store).current.clone()
    }

    /// Finds the current document, the previous one, or one with a pending registration.
    pub fn held(&self, hash: Hash) -> Option<Arc<Held>> {
        lock(&self.store).find(hash)
    }

    /// Counts refused challenges in `metrics`. Only the first call has an effect.
    pub fn count_in(&self, metrics: Arc<Metrics>) {
        let _ = self.metrics.set(metrics);
    }

    /// Takes a fresh quote over the caller's nonce, and returns the document as JSON.
    pub async fn challenge(
        &self,
        who: Asker,
        nonce: [u8; 32],
    ) -> Result<Vec<u8>, ChallengeRefused> {
        let answer = self.answer(who, nonce).await;
        if let (Err(refused), Some(metrics)) = (&answer, self.metrics.get()) {
            metrics.attestation_refused(refused.label());
        }
        answer
    }

    async fn answer(&self, who: Asker, nonce: [u8; 32]) -> Result<Vec<u8>, ChallengeRefused> {
        let allowed = lock(&self.limiter).ask(who, self.clock.now_ms());
        allowed.map_err(|wait_ms| ChallengeRefused::TooSoon {
            retry_after_s: wait_ms.div_ceil(1_000),
        })?;
        let ticket = self.queue.join(who)?;
        // A request that found the queue full does not count against the rate limit.
        lock(&self.limiter).count(who, self.clock.now_ms());
        let document = self.document(ticket, self.session(), Nonce::Challenge(nonce));
        match tokio::time::timeout(ChallengeRefused::DEADLINE, document).await {
            Ok(Ok(document)) => Ok(document.to_json()),
            Ok(Err(why)) => Err(ChallengeRefused::no_quote(who, &why)),
            Err(_) => Err(ChallengeRefused::Late {
                retry_after_s: RETRY_AFTER_S,
            }),
        }
    }

    async fn document(
        &self,
        ticket: Ticket,
        session: SessionPublic,
        nonce: Nonce,
    ) -> Result<Document, AttestError> {
        let turn = ticket.turn().await;
        let binding = self.binding(session);
        let report_data = report_data::bind(&binding, &nonce);
        // The driver finishes a quote even if the caller gives up, so a separate task holds the turn until then.
        let agent = self.agent.clone();
        let taking = runtime::spawn(async move {
            let quote = agent.quote(&report_data).await;
            drop(turn);
            quote
        });
        let quote = taking.await.map_err(|_| AttestError::Stopping)??;
        let found = self
            .collateral
            .fetch(&quote.bytes, &self.trust_roots, unix_seconds());
        let own = found.await.ok().flatten();
        let endorsements = own.map(|own| own.endorsements.as_ref().clone());
        Ok(Document {
            statement: Statement { binding, nonce },
            quote: quote.bytes,
            event_log: quote.event_log,
            compose: self.subject.compose.clone(),
            vm_config: quote.vm_config,
            key_chain: self.subject.key_chain.clone(),
            endorsements,
        })
    }

    /// The verdict on our own document, if the node may run on it.
    async fn check_own(
        &self,
        document: &Document,
        policy: &Policy,
        now: u64,
    ) -> Result<Verdict, AttestError> {
        let (verdict, trouble) = self.verify_by(policy, document, now).await;
        let Some((found, remedy)) = self_check::objection(&verdict, &self.config) else {
            return Ok(verdict);
        };
        if let Class::Refused(Reason::NoEndorsements { fmspc, remedy }) = verdict.class() {
            return Err(self.collateral.missing(fmspc, remedy, trouble));
        }
        let expected = "evidence that is specific to this guest and passes this node's own policy";
        Err(self.unfit(expected.to_owned(), found, remedy))
    }

    fn unfit(&self, expected: String, found: String, remedy: &'static str) -> AttestError {
        AttestError::Unfit {
            socket: self.agent.socket().display().to_string(),
            expected,
            found,
            remedy,
        }
    }
}

/// The configured policy, with the contract's KMS root and this node's own measurements.
fn effective_policy(
    policy: &Policy,
    subject: &Subject,
    document: &Document,
) -> Result<Policy, Reason> {
    let mut policy = policy.clone();
    policy.kms_root.get_or_insert(subject.kms_root.0);
    let evidence = document.evidence();
    let own = Own::of(&evidence)?;
    Ok(policy.with_own(&own).with_own_image(&evidence))
}

/// A registration must not outlast the age limit of its quote or its collateral, after which peers reject it.
fn expiry(now: u64, lifetime_s: u64, policy: &Policy, verdict: &Verdict) -> u64 {
    let margin = MARGIN_S.min(lifetime_s / 10);
    let lifetime = lifetime_s.saturating_sub(margin).min(policy.max_age_s);
    let latest = now.saturating_add(lifetime);
    verdict
        .platform()
        .map_or(latest, |platform| latest.min(platform.collateral_until))
}

/// A candidate lacks only the contract's approval, without which it cannot become a signer.
fn passes(appraisal: &Appraisal) -> bool {
    appraisal.verdict.is_admissible() || appraisal.candidate.is_some()
}

#[cfg(test)]
mod tests;
