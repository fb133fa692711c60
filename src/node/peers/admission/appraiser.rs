//! The background task that fetches and appraises the evidence of peers.
//!
//! Evidence comes over a separate connection and must bind that connection's TLS key. The block in its nonce is checked
//! against this node's own RPC endpoint. Failures to fetch are retried, and each rejection is reported once.

use super::{Admissions, Change, Due, Standing};
use crate::clock::Clock;
use crate::identity::attester::Attester;
use crate::observe::messages::Severity;
use rand_core::{OsRng, RngCore};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use synod_log::runtime;

use std::sync::Arc;
use std::time::Duration;
use synod_attest::contract::Appraisal;
use synod_attest::report_data::Nonce;
use synod_attest::{Document, Expected, Verdict};
use synod_chain::Chain;
use synod_net::links::{Links, Notice, Wanted};
use synod_wire::{Address, Hash, Token};
use tokio::sync::mpsc;
use tokio::task::{Id, JoinSet};

/// The pause while some member's evidence is due, or will be soon.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
/// The pause while every verdict is settled. A new view or ruling ends it, and new collateral waits for it.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const IN_FLIGHT_MAX: usize = 4;

/// What an appraisal needs.
pub struct Appraiser {
    /// The contract's chain id.
    pub chain_id: u64,
    /// The contract's address.
    pub contract: Address,
    /// Confirms the block in a quote's nonce.
    pub chain: Chain,
    /// Fetches evidence.
    pub links: Links,
    /// Has the policy, the trust roots and the collateral.
    pub attester: Arc<Attester>,
}

/// Appraises due evidence until the receiver of `changes` is dropped.
pub async fn keep(
    admissions: Arc<Admissions>,
    appraiser: Arc<Appraiser>,
    clock: Clock,
    changes: mpsc::Sender<Change>,
) {
    let mut in_flight = InFlight::default();
    let mut collateral_updates = appraiser.attester.collateral_updates();
    loop {
        let updates = appraiser.attester.collateral_updates();
        if std::mem::replace(&mut collateral_updates, updates) != updates {
            // A running appraisal may have used the older collateral too.
            in_flight = InFlight::default();
            admissions.appraise_all_again();
        }
        let (now_ms, now_s) = (clock.now_ms(), appraiser.attester.now_s());
        for due in admissions.due(now_ms, now_s) {
            if in_flight.has_room_for(due.member.token) {
                admissions.asked(due.member.token, now_ms);
                let (appraiser, subject) = (Arc::clone(&appraiser), due.clone());
                in_flight.spawn(due, async move { appraiser.appraise(&subject).await });
            }
        }
        let mut pending = admissions.lapsed(now_s);
        let pause = match pending.is_empty() && admissions.is_settled(now_s) {
            true => IDLE_INTERVAL,
            false => POLL_INTERVAL,
        };
        let mut verdicts = Vec::new();
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = admissions.changed.notified() => {}
            Some((due, outcome)) = in_flight.next() => {
                let (now_ms, now_s) = (clock.now_ms(), appraiser.attester.now_s());
                let token = due.member.token;
                match outcome {
                    Ok(appraisal) => {
                        if let Some(verdict) = admissions.appraised(&due, appraisal, now_ms) {
                            let change = admissions.judged(&due, &verdict, now_ms, now_s);
                            verdicts.push((token, verdict, change));
                        }
                    }
                    Err(why) => {
                        tracing::debug!("cannot verify the evidence of node {token}: {why}");
                        admissions.failed(&due, &why, now_ms);
                    }
                }
            }
        }
        verdicts.extend(admissions.apply_rulings(clock.now_ms(), appraiser.attester.now_s()));
        for (token, verdict, change) in verdicts {
            if !admissions.admit_all {
                appraiser.notify_if_rejected(token, &verdict);
            }
            pending.extend(change);
        }
        for change in pending {
            if changes.send(change).await.is_err() {
                return;
            }
        }
    }
}

/// Running appraisals, at most one for each member.
#[derive(Default)]
struct InFlight {
    tasks: JoinSet<Result<Appraisal, String>>,
    /// A task that panics returns only its id.
    by_task: BTreeMap<Id, Due>,
}

impl InFlight {
    fn has_room_for(&self, token: Token) -> bool {
        let running = self.by_task.values().any(|due| due.member.token == token);
        !running && self.tasks.len() < IN_FLIGHT_MAX
    }

    fn spawn(
        &mut self,
        due: Due,
        appraisal: impl Future<Output = Result<Appraisal, String>> + Send + 'static,
    ) {
        let task = self.tasks.spawn(appraisal);
        self.by_task.insert(task.id(), due);
    }

    /// The next appraisal to finish, or `None` if none is running.
    async fn next(&mut self) -> Option<(Due, Result<Appraisal, String>)> {
        let (task, outcome) = match self.tasks.join_next_with_id().await? {
            Ok((task, outcome)) => (task, outcome),
            Err(why) => (
                why.id(),
                Err(format!("the verification task failed: {why}")),
            ),
        };
        self.by_task.remove(&task).map(|due| (due, outcome))
    }
}

impl Appraiser {
    /// Best effort, in the background: the next appraisal repeats the notice.
    fn notify_if_rejected(&self, token: Token, verdict: &Verdict) {
        let Some(notice) = Notice::of(verdict) else {
            return;
        };
        let links = self.links.clone();
        runtime::spawn(async move {
            if let Err(why) = links.notify_rejected(token, &notice).await {
                tracing::debug!("cannot tell node {token} that it is rejected: {why}");
            }
        });
    }

    async fn appraise(&self, due: &Due) -> Result<Appraisal, String> {
        let member = &due.member;
        let now = self.attester.now_s();
        let wanted = if due.challenge {
            let mut nonce = [0; 32];
            OsRng.fill_bytes(&mut nonce);
            Wanted::Fresh(nonce)
        } else {
            Wanted::Registered(member.evidence_hash)
        };
        let fetched = self
            .links
            .evidence(member.token, wanted)
            .await
            .map_err(|why| why.to_string())?;
        if let Wanted::Registered(expected) = wanted {
            let found = Hash(Sha256::digest(&fetched.document).into());
            if found != expected {
                return Err(format!(
                    "the member sent an evidence document with hash {found}, but the contract lists {expected}"
                ));
            }
        }
        let document = match Document::parse(&fetched.document) {
            Ok(document) => document,
            Err(why) => return Ok(Verdict::unreadable(why).into()),
        };
        let (nonce, nonce_time) = match wanted {
            Wanted::Registered(_) => self.confirm_nonce(&document, member.token).await?,
            Wanted::Fresh(nonce) => (Nonce::Challenge(nonce), now),
        };
        let expected = Expected {
            report_data: None,
            chain_id: Some(self.chain_id),
            contract: Some(self.contract.0),
            token: Some(member.token.0),
            instance_id: Some(member.instance_id.0),
            wallet: Some(member.wallet.0),
            session_public: Some(member.session.0),
            tls_spki: Some(fetched.spki.0),
            nonce: Some(nonce),
            nonce_time: Some(nonce_time),
            // The contract enforces the registration's expiry. Peers do not.
            registered_until: None,
        };
        let policy = self.attester.policy();
        let appraisal = self.attester.appraise_by(policy, &document, &expected, now);
        appraisal.await.map_err(|why| {
            // The returned reason is public, so the details go only to the log.
            tracing::debug!("cannot verify the evidence of node {}: {why}", member.token);
            why.public_text().to_owned()
        })
    }

    /// Reads the block that the evidence names from this node's endpoint, and returns the expected nonce and its time.
    async fn confirm_nonce(
        &self,
        document: &Document,
        token: Token,
    ) -> Result<(Nonce, u64), String> {
        let Nonce::Block { number, .. } = document.statement.nonce else {
            // Registered evidence must quote a block, so this fails the nonce check.
            let mismatch = Nonce::Block {
                number: 0,
                hash: [0; 32],
            };
            return Ok((mismatch, 0));
        };
        let block = self
            .chain
            .block(number)
            .await
            .map_err(|why| {
                tracing::debug!("cannot read block {number} to verify the evidence of node {token}: {why}");
                why.public_text().to_owned()
            })?
            .ok_or_else(|| {
                format!(
                    "node {token}'s quote refers to block {number}, which this node's RPC endpoint does not have"
                )
            })?;
        let nonce = Nonce::Block {
            number,
            hash: block.hash.0,
        };
        Ok((nonce, block.time))
    }
}

/// The log level of [`line()`].
pub(crate) fn severity(change: &Change) -> Severity {
    match change.standing {
        Standing::Admitted => Severity::Debug,
        Standing::Pending | Standing::Refused | Standing::Unattested => Severity::Warn,
    }
}

/// The message for the log and the prompt.
pub fn line(change: &Change) -> String {
    let (token, why) = (change.token, &change.why);
    match change.standing {
        Standing::Admitted => format!("node {token} is admitted: {why}"),
        Standing::Refused => format!(
            "node {token} is NOT admitted: {why}. It cannot connect, become a voter or trade until its evidence \
             passes verification"
        ),
        Standing::Pending => format!("node {token} is no longer admitted: {why}"),
        Standing::Unattested => format!("node {token} is admitted UNATTESTED: {why}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample;

    fn due(token: u64) -> Due {
        Due {
            member: sample::member(Token(token), 1),
            challenge: false,
        }
    }

    #[tokio::test]
    async fn a_panic_fails_the_appraisal_and_frees_its_slot() {
        let mut in_flight = InFlight::default();
        in_flight.spawn(due(2), async { panic!("a fault of ours") });
        assert!(!in_flight.has_room_for(Token(2)), "one at a time");
        let (subject, outcome) = in_flight.next().await.expect("one ended");
        assert_eq!(subject.member.token, Token(2));
        let why = outcome.expect_err("no verdict");
        assert!(why.starts_with("the verification task failed"), "{why}");
        assert!(in_flight.has_room_for(Token(2)) && in_flight.next().await.is_none());
    }

    #[tokio::test]
    async fn concurrent_appraisals_are_limited() {
        let mut in_flight = InFlight::default();
        for token in 0..IN_FLIGHT_MAX as u64 {
            assert!(in_flight.has_room_for(Token(token)));
            in_flight.spawn(due(token), std::future::pending());
        }
        assert!(!in_flight.has_room_for(Token(99)));
    }
}
