//! A verifier's policy: each release that a cluster has run, with its dates, and what its owner has struck out.
//!
//! The dates are compared with log time, which is the only time that all signers have signed. The signers also choose
//! it, so a broken release can still sign receipts dated within its own period. Only striking it out prevents that.

mod read;

use crate::history::CLOCK_SKEW_S;
use crate::signer::Signer;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use synod_attest::date::utc;
use synod_attest::policy::follow::for_compose;
use synod_attest::{Document, Policy};

/// The releases whose receipts count. It is not a [`Policy`], so that no live connection can accept a retired release.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Releases {
    /// Oldest first. There is at least one.
    releases: Vec<Release>,
    /// Hashes of compose files, OS images and processors.
    struck_out: BTreeSet<[u8; 32]>,
    /// If set, only the releases that nodes may run at this Unix time count.
    current_at: Option<u64>,
}

/// One `[[release]]` table.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Release {
    /// Without `key_providers`, the KMS is the one that the compose file names.
    pub policy: Policy,
    pub signer_quorum: Option<usize>,
    /// In Unix seconds.
    pub from: u64,
    /// `None` while nodes may run it.
    pub until: Option<u64>,
}

/// Why a text is not a list of releases.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct ReleasesError(String);

/// What was expected of a signer's release, and what was found.
pub(crate) struct Finding {
    pub name: &'static str,
    pub expected: String,
    pub found: String,
    pub passed: bool,
}

impl Release {
    fn covers(&self, time_s: u64) -> bool {
        let last = self.until.unwrap_or(u64::MAX).saturating_add(CLOCK_SKEW_S);
        (self.from.saturating_sub(CLOCK_SKEW_S)..=last).contains(&time_s)
    }

    fn is_current(&self, now_s: u64) -> bool {
        self.covers(now_s) && self.until.is_none_or(|until| now_s < until)
    }

    fn period(&self) -> String {
        match self.until {
            Some(until) => format!("from {} until {}", utc(self.from), utc(until)),
            None => format!("from {} on", utc(self.from)),
        }
    }

    /// The compose hash commits to `key_provider_id`, and the appraisal checks the text against that hash.
    fn policy_for(&self, document: &Document) -> Policy {
        for_compose(&self.policy, &document.compose)
    }
}

impl Releases {
    /// Reads a file such as the `receipts.toml` that `synod deploy` keeps.
    pub fn from_toml(text: &str) -> Result<Self, ReleasesError> {
        read::file(text).map_err(ReleasesError)
    }

    /// Whether the text is meant to be such a file, even if it is damaged.
    pub fn is_releases(text: &str) -> bool {
        read::has_own_key(text)
    }

    #[doc(hidden)]
    pub fn all(&self) -> &[Release] {
        &self.releases
    }

    #[doc(hidden)]
    pub fn is_struck_out(&self, hash: &[u8; 32]) -> bool {
        self.struck_out.contains(hash)
    }

    /// For an answer that must be fresh. Its signers choose the log time, so a retired release could backdate one.
    #[doc(hidden)]
    pub fn require_current(&mut self, now_s: u64) {
        self.current_at = Some(now_s);
    }

    fn is_retired(&self, release: &Release) -> bool {
        self.current_at
            .is_some_and(|now_s| !release.is_current(now_s))
    }

    /// The rules that concern all signers together: the simulator's root, the processors and their quorum. While a
    /// cluster changes, its signers run several releases, so these are the most lenient of that time.
    pub(crate) fn common_rules(&self, time_s: u64) -> (Policy, Option<usize>) {
        let counts = |it: &&Release| it.covers(time_s) && !self.is_retired(it);
        let current = || self.releases.iter().filter(counts);
        let mut policy = Policy {
            insecure_simulator_root: current().find_map(|it| it.policy.insecure_simulator_root),
            ..Policy::default()
        };
        if current().all(|it| !it.policy.ppid_hashes.is_empty()) {
            let processors = current().flat_map(|it| &it.policy.ppid_hashes);
            policy.ppid_hashes = processors.copied().collect();
        }
        (policy, current().map(|it| it.signer_quorum).min().flatten())
    }

    /// Appraises a node under the releases that list its compose file. `signed_at` is `None` for an issuer that has not
    /// signed the checkpoint, because it vouches for nothing.
    pub(crate) fn appraise(
        &self,
        document: &Document,
        signed_at: Option<u64>,
        appraise: impl Fn(&Policy) -> Signer,
    ) -> (Signer, Option<Finding>) {
        let compose: [u8; 32] = Sha256::digest(&document.compose).into();
        let is_listed = |it: &Release| it.policy.compose_hashes.contains(&compose);
        let is_in_time = |it: &Release| signed_at.is_none_or(|time_s| it.covers(time_s));
        let mut ranked = Vec::from_iter(self.releases.iter().rev());
        ranked.sort_by_key(|it| (!is_listed(it), self.is_retired(it), !is_in_time(it)));
        let attempt = |release: &Release| appraise(&release.policy_for(document));
        let mut attempts = ranked.iter().map(|it| (*it, attempt(it)));
        let first = attempts.next().expect("there is at least one release");
        let (release, signer) = match first.1.verdict.is_admissible() {
            true => first,
            false => {
                let listed = ranked.iter().filter(|it| is_listed(it)).count();
                let mut others = attempts.take(listed.saturating_sub(1));
                let admissible = others.find(|(_, it)| it.verdict.is_admissible());
                admissible.unwrap_or(first)
            }
        };
        let token = signer.token;
        let finding = if !is_listed(release) {
            Some(Finding {
                name: "release",
                expected: "a compose hash that the policy lists".to_owned(),
                found: format!("{} on node {token}", hex::encode(compose)),
                passed: false,
            })
        } else if !signer.verdict.is_admissible() {
            // Its own verdict says why.
            None
        } else if let Some(what) = self.struck(release, compose, &signer, document, &appraise) {
            Some(Finding {
                name: "struck out",
                expected: "nothing that the policy strikes out".to_owned(),
                found: format!("{what} on node {token}"),
                passed: false,
            })
        } else if signed_at.is_some() && self.is_retired(release) {
            Some(Finding {
                name: "current release",
                expected: format!("a release that node {token} may run now"),
                found: format!("the one {}", release.period()),
                passed: false,
            })
        } else {
            signed_at.map(|time_s| Finding {
                name: "release's dates",
                expected: format!("a log time {} for node {token}", release.period()),
                found: utc(time_s),
                passed: release.covers(time_s),
            })
        };
        (signer, finding)
    }

    /// What an admissible signer runs on that is struck out.
    fn struck(
        &self,
        release: &Release,
        compose: [u8; 32],
        signer: &Signer,
        document: &Document,
        appraise: impl Fn(&Policy) -> Signer,
    ) -> Option<String> {
        if self.is_struck_out(&compose) {
            return Some(format!("compose hash {}", hex::encode(compose)));
        }
        let processor = signer.verdict.platform().map(|it| it.ppid_hash.clone());
        if let Some(hash) = processor.filter(|it| {
            self.struck_out
                .iter()
                .any(|struck| hex::encode(struck) == *it)
        }) {
            return Some(format!("processor {hash}"));
        }
        // Evidence proves its image in several ways, so only another appraisal can tell.
        let mut policy = release.policy_for(document);
        let image = *policy
            .os_image_hashes
            .iter()
            .find(|it| self.is_struck_out(it))?;
        policy.os_image_hashes.retain(|it| !self.is_struck_out(it));
        let needs_it = !appraise(&policy).verdict.is_admissible();
        needs_it.then(|| format!("OS image {}", hex::encode(image)))
    }
}
