//! Lets the membership contract allow compose and image hashes that the client's policy does not list.
//!
//! The client applies a node's rule to its own reading of the chain, so the contract's owner cannot shorten the delay.
//! Evidence that the policy accepts by itself needs no chain.

use super::printable;
use crate::error::Error;
use crate::lock;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_attest::contract::{Appraisal, BootInfo, Candidate, ContractRule, Ruling};
use synod_attest::{Document, Expected, Policy};
use synod_chain::allow_list::{AllowList, AllowListReader};
use synod_chain::{Chain, ChainError, ChainSettings};
use synod_proof::VOTERS_MAX;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

/// A verdict that rests on the contract is compared with the latest ruling this often.
const VERDICT_LIFETIME_S: u64 = 60;
/// A ruling that admits is read again after this time.
const REFRESH_AFTER: Duration = Duration::from_secs(600);
/// How long a request waits for that, before it goes on with the old ruling.
const REFRESH_WAIT: Duration = Duration::from_millis(250);
/// One read of the lists answers all questions for this long.
const LIST_LIFETIME: Duration = Duration::from_secs(10);

pub(crate) struct AllowedHashes {
    policy: Policy,
    rule: ContractRule,
    settings: ChainSettings,
    source: Arc<tokio::sync::Mutex<Option<Source>>>,
    /// Oldest first. It holds at most [`VOTERS_MAX`].
    rulings: Mutex<VecDeque<(BootInfo, Ruling, Instant)>>,
}

struct Source {
    chain: Chain,
    reader: AllowListReader,
    list: Option<(AllowList, Instant)>,
}

impl AllowedHashes {
    pub(super) fn new(mut policy: Policy, rule: ContractRule, settings: ChainSettings) -> Self {
        policy.any_age = true;
        Self {
            policy,
            rule,
            settings,
            source: Arc::default(),
            rulings: Mutex::default(),
        }
    }

    /// The policy with which the caller must verify this document. It lists the document's hashes if the contract
    /// allows them.
    pub(crate) async fn policy_for(
        self: &Arc<Self>,
        document: &Document,
        now: u64,
    ) -> Result<Policy, Error> {
        let mut policy = self.policy.clone();
        let (evidence, collateral) = (document.evidence(), document.endorsements.as_ref());
        let appraisal = Appraisal::new(
            &evidence,
            collateral,
            &Expected::default(),
            &policy,
            &policy.trust_roots(),
            now,
        );
        let Some(candidate) = appraisal.candidate else {
            return Ok(policy);
        };
        let verdict = candidate.verdict(&self.ruling(&candidate).await?);
        if !verdict.is_admissible() {
            let (token, why) = (
                document.statement.binding.token,
                printable(&verdict.to_string()),
            );
            return Err(Error::Untrusted(format!(
                "neither the policy nor the contract allows what node {token} runs: {why}"
            )));
        }
        let software = candidate.boot_info().software;
        policy.compose_hashes.push(software.compose_hash);
        policy.os_image_hashes.extend(software.image_hash);
        policy.verdict_lifetime_s = policy.verdict_lifetime_s.min(VERDICT_LIFETIME_S);
        Ok(policy)
    }

    /// While the chain cannot be read, a ruling that admits counts for the policy's `verdict_lifetime_s`.
    async fn ruling(self: &Arc<Self>, candidate: &Candidate) -> Result<Ruling, Error> {
        let (boot, lifetime) = (
            candidate.boot_info(),
            Duration::from_secs(self.policy.verdict_lifetime_s),
        );
        let known = lock(&self.rulings)
            .iter()
            .find(|it| it.0 == *boot)
            .map(|(_, ruling, at)| (ruling.clone(), at.elapsed()));
        let known = known
            .filter(|(ruling, age)| *age < lifetime && candidate.verdict(ruling).is_admissible());
        let read = async {
            self.start_read(boot)
                .await
                .await
                .unwrap_or(Err("the read was cancelled".to_owned()))
        };
        match known {
            Some((ruling, age)) if age < REFRESH_AFTER => Ok(ruling),
            Some((old, _)) => Ok(timeout(REFRESH_WAIT, read)
                .await
                .ok()
                .and_then(Result::ok)
                .unwrap_or(old)),
            None => read.await.map_err(|why| {
                Error::Unavailable(format!("cannot read the contract's allowed hashes: {why}"))
            }),
        }
    }

    /// One read runs at a time. It outlasts its caller, because the first one scans the events of the whole delay.
    async fn start_read(self: &Arc<Self>, boot: &BootInfo) -> JoinHandle<Result<Ruling, String>> {
        let mut source = Arc::clone(&self.source).lock_owned().await;
        let (this, boot) = (Arc::clone(self), boot.clone());
        tokio::spawn(async move {
            this.read(&mut source, boot)
                .await
                .map_err(|why| why.to_string())
        })
    }

    async fn read(
        &self,
        source: &mut Option<Source>,
        boot: BootInfo,
    ) -> Result<Ruling, ChainError> {
        let source = match source {
            Some(source) => source,
            None => {
                let chain = Chain::connect(&self.settings).await?;
                let reader = AllowListReader::new(chain.clone(), self.rule.delay_s);
                source.insert(Source {
                    chain,
                    reader,
                    list: None,
                })
            }
        };
        let recent = match source
            .list
            .take()
            .filter(|(_, at)| at.elapsed() < LIST_LIFETIME)
        {
            Some(recent) => recent,
            None => (source.reader.read().await?, Instant::now()),
        };
        let (list, at) = &*source.list.insert(recent);
        let allowed = source
            .chain
            .is_app_allowed(&(&boot).into(), list.block)
            .await?;
        let ruling = Ruling::new(boot.software, allowed, &list.history(self.rule));
        let mut rulings = lock(&self.rulings);
        rulings.retain(|it| it.0 != boot);
        if rulings.len() >= VOTERS_MAX {
            rulings.pop_front();
        }
        rulings.push_back((boot, ruling.clone(), *at));
        Ok(ruling)
    }
}
