//! This node's own evidence: quotes over everything that must belong together, the documents made of them, and what this
//! node makes of them itself.
//!
//! Rule: one quote is under way in the whole process, and the node's own wish goes first (`attester/lane.rs`). Nothing is
//! registered that the node's own policy refuses, unless its operator said so by name (`fixture.rs`).

mod endorser;
mod lane;
mod refused;
mod self_check;
mod shelf;
mod time;

pub(crate) use endorser::collateral_place;
pub use lane::Asker;
pub use refused::{AttestError, ChallengeRefused};
pub use shelf::Held;

use crate::clock::{Clock, wall_seconds};
use crate::config::{Config, DEVELOPMENT_CHAIN};
use crate::observe::metrics::Metrics;
use endorser::Endorser;
use lane::{Callers, Lane, NoPlace, Turn};
use rand_core::{OsRng, RngCore};
use sha2::{Digest, Sha256};
use shelf::Shelf;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use synod_agent::{Agent, Quote};
use synod_attest::document::DOCUMENT_MAX;
use synod_attest::report_data::{self, Binding, Nonce};
use synod_attest::{
    Anchors, Class, Document, Expected, KeyChain, Policy, Reason, Statement, Verdict, appraise,
};
use synod_collateral::CollateralError;
use synod_wire::{Address, BlockRef, Hash};
use time::ChainTime;

/// A registration ends this much before the contract's limit, so that a clock that is a little ahead is not refused; at
/// most a tenth of the lifetime.
const MARGIN_S: u64 = 60;
/// After a failure of the agent, and after a place was not free.
const RETRY_AFTER_S: u64 = 2;

/// What every quote of this boot belongs to.
#[derive(Clone, Debug)]
pub struct Subject {
    /// Who, where, and with which keys.
    pub binding: Binding,
    /// The compose text, to the byte.
    pub compose: String,
    /// Who vouches for the wallet's key.
    pub key_chain: KeyChain,
    /// Where a key chain has to end: the contract's KMS root.
    pub kms_root: Address,
}

/// See the head of this file.
pub struct Attester {
    agent: Agent,
    subject: Subject,
    config: Arc<Config>,
    clock: Clock,
    chain_time: ChainTime,
    lane: Arc<Lane>,
    callers: Mutex<Callers>,
    /// Where refused challenges are counted, once somebody shows it.
    metrics: OnceLock<Arc<Metrics>>,
    endorser: Endorser,
    /// The configured policy, with what this node is in its lists.
    policy: OnceLock<Policy>,
    anchors: Anchors,
    shelf: Mutex<Shelf>,
}

impl Attester {
    /// Takes no quote yet; [`Attester::fitness`] is first.
    pub fn new(agent: Agent, subject: Subject, config: Arc<Config>) -> Result<Self, AttestError> {
        Ok(Self {
            anchors: config.policy.anchors(),
            endorser: Endorser::of(&config, agent.socket())?,
            agent,
            subject,
            config,
            clock: Clock::start(),
            chain_time: ChainTime::default(),
            lane: Arc::default(),
            callers: Mutex::default(),
            metrics: OnceLock::new(),
            policy: OnceLock::new(),
            shelf: Mutex::default(),
        })
    }

    /// What a quote of this agent is worth, before owner and chain are troubled with it; from here on the policy knows what
    /// "the same as mine" means. The words are for people.
    pub async fn fitness(&self) -> Result<String, AttestError> {
        let mut challenge = [0; 32];
        OsRng.fill_bytes(&mut challenge);
        let document = self.document(Nonce::Challenge(challenge)).await?;
        let rules = endorser::rules(&self.config.policy, &self.subject, &document)
            .unwrap_or_else(|_| self.config.policy.clone());
        let verdict = self.fit(&document, &rules, now()).await?;
        // what was refused does not become the measure of others
        self.policy.get_or_init(|| rules);
        Ok(self.shown(&verdict))
    }

    /// The policy for everybody's evidence; the lists hold what this node is once [`Attester::fitness`] has looked.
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
        self.chain_time.now_s(now(), self.clock.now_ms())
    }

    pub(crate) fn agent_socket(&self) -> &Path {
        self.agent.socket()
    }

    /// The roots that count.
    pub fn anchors(&self) -> &Anchors {
        &self.anchors
    }

    /// What is shown of this node's own verdict.
    pub fn shown(&self, verdict: &Verdict) -> String {
        self_check::shown(verdict, &self.config)
    }

    /// What this node makes of a document of its own.
    pub async fn judge(&self, document: &Document, now: u64) -> Verdict {
        self.judge_by(self.policy(), document, now).await.0
    }

    /// With what kept collateral from this very document, if anything did.
    async fn judge_by(
        &self,
        policy: &Policy,
        document: &Document,
        now: u64,
    ) -> (Verdict, Option<CollateralError>) {
        let Binding {
            chain_id,
            contract,
            token,
            instance_id,
            wallet,
            session_public,
            tls_spki,
        } = self.subject.binding;
        let nonce = document.statement.nonce;
        let expected = Expected {
            report_data: Some(report_data::bind(&self.subject.binding, &nonce)),
            chain_id: Some(chain_id),
            contract: Some(contract),
            token: Some(token),
            instance_id: Some(instance_id),
            wallet: Some(wallet),
            session_public: Some(session_public),
            tls_spki: Some(tls_spki),
            nonce: Some(nonce),
            nonce_time: Some(now),
            registered_until: None,
        };
        match self.appraise_by(policy, document, &expected, now).await {
            Ok(verdict) => (verdict, None),
            Err(trouble) => {
                // says that collateral is missing, and `fit` says from where
                let evidence = document.evidence();
                let verdict = appraise(&evidence, None, &expected, policy, &self.anchors, now);
                (verdict, Some(trouble))
            }
        }
    }

    /// Judges anybody's document by this node's policy, or says why there can be no verdict now. If there is a source of
    /// collateral, only what it says counts: whoever shows evidence would show the collateral that suits him, and keep our
    /// source from answering.
    pub async fn appraise(
        &self,
        document: &Document,
        expected: &Expected,
        now: u64,
    ) -> Result<Verdict, CollateralError> {
        self.appraise_by(self.policy(), document, expected, now)
            .await
    }

    async fn appraise_by(
        &self,
        policy: &Policy,
        document: &Document,
        expected: &Expected,
        now: u64,
    ) -> Result<Verdict, CollateralError> {
        let bytes = &document.quote;
        let own = self.endorser.find(bytes, &self.anchors, now).await?;
        let with = own.or_else(|| self.endorser.shown(document));
        let verdict = appraise(
            &document.evidence(),
            with.as_ref().map(|with| with.endorsements.as_ref()),
            expected,
            &self.endorser.raised(policy, bytes),
            &self.anchors,
            now,
        );
        if let Some(with) = &with {
            self.endorser.judged(with, &verdict)?;
        }
        Ok(verdict)
    }

    /// A document for a registration over this block, for as long as the contract, the policy and the collateral allow.
    pub async fn for_block(
        &self,
        block: BlockRef,
        lifetime_s: u64,
    ) -> Result<Arc<Held>, AttestError> {
        let nonce = Nonce::Block {
            number: block.number,
            hash: block.hash.0,
        };
        let document = self.document(nonce).await?;
        self.observe_block(block);
        let verdict = self.fit(&document, self.policy(), self.now_s()).await?;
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
            expires_at: expiry(now().max(block.time), lifetime_s, self.policy(), &verdict),
            bytes,
            document,
            verdict,
        });
        self.shelf().offer(Arc::clone(&held));
        Ok(held)
    }

    /// The contract lists this hash: the document becomes the current one, and the one before it stays at hand. None = it is
    /// none of this boot, or was dropped.
    pub fn adopt(&self, hash: Hash) -> Option<Arc<Held>> {
        self.shelf().adopt(hash)
    }

    /// The document that is registered.
    pub fn current(&self) -> Option<Arc<Held>> {
        self.shelf().current()
    }

    /// A document of this boot by its hash: the registered one, the one before it, or one whose registration is under way.
    pub fn held(&self, hash: Hash) -> Option<Arc<Held>> {
        self.shelf().find(hash)
    }

    /// Counts refused challenges there from now on, by whichever door they came.
    pub fn count_in(&self, metrics: Arc<Metrics>) {
        // once per boot; a second call would change nothing
        let _ = self.metrics.set(metrics);
    }

    /// A document over somebody's nonce, from a quote that was taken for it.
    pub async fn challenge(
        &self,
        who: Asker,
        nonce: [u8; 32],
    ) -> Result<Vec<u8>, ChallengeRefused> {
        let answer = self.within_limits(who, nonce).await;
        if let (Err(refused), Some(metrics)) = (&answer, self.metrics.get()) {
            metrics.attestation_refused(refused.label());
        }
        answer
    }

    async fn within_limits(
        &self,
        who: Asker,
        nonce: [u8; 32],
    ) -> Result<Vec<u8>, ChallengeRefused> {
        let asked = self.callers().ask(who, self.clock.now_ms());
        asked.map_err(|wait_ms| ChallengeRefused::TooSoon {
            retry_after_s: wait_ms.div_ceil(1_000),
        })?;
        let answer = tokio::time::timeout(
            ChallengeRefused::DEADLINE,
            self.answer(who, Nonce::Challenge(nonce)),
        );
        answer.await.unwrap_or(Err(ChallengeRefused::Late {
            retry_after_s: RETRY_AFTER_S,
        }))
    }

    async fn answer(&self, who: Asker, nonce: Nonce) -> Result<Vec<u8>, ChallengeRefused> {
        let retry_after_s = RETRY_AFTER_S;
        let place = self.lane.place(who).map_err(|why| match why {
            NoPlace::Full { kind } => ChallengeRefused::Busy {
                kind,
                retry_after_s,
            },
            NoPlace::HasOne => ChallengeRefused::HasOne { retry_after_s },
        })?;
        // whoever had no place need not pause for it
        self.callers().count(who, self.clock.now_ms());
        let turn = self.lane.guest(place).await;
        let quote = self.quote(turn, &nonce).await;
        let quote = quote.map_err(|why| ChallengeRefused::no_quote(who, &why, retry_after_s))?;
        Ok(self.compose(quote, nonce).await.to_json())
    }

    /// For the node itself: before all strangers.
    async fn document(&self, nonce: Nonce) -> Result<Document, AttestError> {
        let turn = self.lane.own().await;
        let quote = self.quote(turn, &nonce).await?;
        Ok(self.compose(quote, nonce).await)
    }

    /// A quote that was begun is waited for by its own task, whoever hangs up meanwhile: the driver works on it until the
    /// end, and a second one would stand in the agent's own queue.
    async fn quote(&self, turn: Turn, nonce: &Nonce) -> Result<Quote, AttestError> {
        let report_data = report_data::bind(&self.subject.binding, nonce);
        let agent = self.agent.clone();
        let taking = tokio::spawn(async move {
            let quote = agent.quote(&report_data).await;
            drop(turn);
            quote
        });
        match taking.await {
            Ok(quote) => Ok(quote?),
            Err(_) => Err(AttestError::Stopping),
        }
    }

    async fn compose(&self, quote: Quote, nonce: Nonce) -> Document {
        let found = self.endorser.find(&quote.bytes, &self.anchors, now());
        let own = found.await.ok().flatten();
        let endorsements = own.map(|own| own.endorsements.as_ref().clone());
        Document {
            statement: Statement {
                binding: self.subject.binding,
                nonce,
            },
            quote: quote.bytes,
            event_log: quote.event_log,
            compose: self.subject.compose.clone(),
            vm_config: quote.vm_config,
            key_chain: self.subject.key_chain.clone(),
            endorsements,
        }
    }

    /// Our own verdict, if a node may run on it.
    async fn fit(
        &self,
        document: &Document,
        policy: &Policy,
        now: u64,
    ) -> Result<Verdict, AttestError> {
        let (verdict, trouble) = self.judge_by(policy, document, now).await;
        let Some((found, remedy)) = self_check::objection(&verdict, &self.config) else {
            return Ok(verdict);
        };
        if let Class::Refused(Reason::NoEndorsements { fmspc, remedy }) = verdict.class() {
            return Err(self.endorser.missing(fmspc, remedy, trouble));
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

    fn shelf(&self) -> MutexGuard<'_, Shelf> {
        self.shelf.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn callers(&self) -> MutexGuard<'_, Callers> {
        self.callers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn now() -> u64 {
    wall_seconds() as u64
}

/// Peers stop believing a document when its quote is too old for the policy or its collateral has ended: the registration
/// says so beforehand.
fn expiry(now: u64, lifetime_s: u64, policy: &Policy, verdict: &Verdict) -> u64 {
    let margin = MARGIN_S.min(lifetime_s / 10);
    let lifetime = lifetime_s.saturating_sub(margin).min(policy.max_age_s);
    let latest = now.saturating_add(lifetime);
    verdict
        .platform()
        .map_or(latest, |platform| latest.min(platform.collateral_until))
}

#[cfg(test)]
mod tests;
