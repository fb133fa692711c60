//! Verifies a receipt, and lists every check.
//!
//! Evidence is appraised at the time of the issuer's own verification, or at the time that the receipt claims if that
//! is later. Hosts' clocks supply both, but Intel's collateral must be valid then. So a receipt stays valid for years,
//! and an old platform cannot sign for a date after its collateral has expired.

use crate::file::{Evidence, Receipt, voter_of};
use crate::history::{VoterPeriod, voters_around};
use crate::releases::Releases;
use crate::signer::{DEVELOPMENT_CHAIN, Rules, Signer, distinct_instances};
use crate::signer_count::{SignerCount, count_signers};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Display;
use synod_attest::date::utc;
use synod_attest::{Check, Endorsements, Outcome, PlatformId, Policy, quote};
use synod_proof::{CounterAction, Operation, Voter};
use synod_wire::{Address, ClusterId, Hash, Token};

const MEMBERSHIP: &str = "membership";
/// A receipt names its own voters, so one compromised node could name only itself.
const UNLISTED_SIGNERS_MIN: usize = 2;

/// What a receipt must meet.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Verifier {
    /// The rules for each signer's evidence. Its limits on a quote's age do not apply.
    pub policy: Policy,
    /// Replaces `policy`. Each signer must run one of these releases, at a log time within its dates.
    pub releases: Option<Releases>,
    /// How many different processors must have signed.
    pub signer_quorum: Option<usize>,
    /// The chain that the cluster must use.
    pub chain_id: Option<u64>,
    /// The cluster's membership contract.
    pub contract: Option<Address>,
    /// The application in whose namespace the operation must be. `None` requires the shared keyspace.
    pub app: Option<Address>,
    /// The nonce that the verifier chose for this request. A read is [`Class::Verified`] only with it, or with `any_age`.
    pub nonce: Option<Hash>,
    /// Accepts a read without `nonce`. Its result may be of any age.
    pub any_age: bool,
    /// The contract's seated voters, as the verifier has read them from the chain. A majority of them must have signed.
    /// A receipt is [`Class::Verified`] only with them, or with `any_members`.
    pub members: Option<Vec<Voter>>,
    /// Accepts a receipt without `members`. Attested nodes on a private fork of the chain then pass too, and such a fork
    /// can have the same log id. At least two nodes must have signed, so a cluster with one voter needs the list.
    pub any_members: bool,
    /// Every period in which a node was a voter, from the same source as `members`. A majority of the voters at the
    /// checkpoint's time then passes too.
    pub voter_history: Vec<VoterPeriod>,
    /// Replaces the time at which the issuer verified the evidence. In Unix seconds.
    pub at: Option<u64>,
    /// Replaces the receipt's collateral for these platforms, so that Intel's later revocations apply. Set `at` too.
    pub collateral: BTreeMap<PlatformId, Endorsements>,
}

/// How far a receipt can be trusted, from weakest to strongest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Class {
    /// A check failed.
    Refused,
    /// No check failed, but a simulator made some of the evidence.
    Simulated,
    /// No check failed, and all evidence is from TDX hardware.
    Verified,
}

impl Class {
    /// The class of one node's evidence.
    pub fn of(verdict: &synod_attest::Verdict) -> Self {
        match verdict.class() {
            synod_attest::Class::Verified => Self::Verified,
            synod_attest::Class::Simulated => Self::Simulated,
            synod_attest::Class::Refused(_) => Self::Refused,
        }
    }
}

/// The result of verifying a receipt.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Verdict {
    /// The checks of the receipt itself.
    pub checks: Vec<Check>,
    /// The signers, and then the issuer if it is not one of them. Each has its own checks.
    pub signers: Vec<Signer>,
    /// The signers by processor, and the compromised nodes that the receipt tolerates. `None` after a refusal.
    pub signer_count: Option<SignerCount>,
}

impl Verdict {
    /// The class of the weakest signer, unless a check of the receipt failed.
    pub fn class(&self) -> Class {
        let classes = self.signers.iter().map(|it| Class::of(&it.verdict));
        let weakest = classes.min().filter(|_| self.failed().is_none());
        weakest.unwrap_or(Class::Refused)
    }

    /// The first check of the receipt itself that failed.
    pub fn failed(&self) -> Option<&Check> {
        self.checks.iter().find(|it| it.outcome == Outcome::Failed)
    }

    /// Whether the signers were compared with the contract's members.
    pub fn membership_checked(&self) -> bool {
        let mut checks = self.checks.iter();
        checks.any(|it| it.name == MEMBERSHIP && it.outcome != Outcome::NotConfigured)
    }

    /// Adds a check. `None` means that nothing was expected.
    pub fn check(
        &mut self,
        name: &'static str,
        expected: impl Display,
        found: impl Display,
        passed: impl Into<Option<bool>>,
    ) {
        self.checks.push(Check {
            part: "receipt",
            name,
            expected: expected.to_string(),
            found: found.to_string(),
            outcome: match passed.into() {
                Some(true) => Outcome::Passed,
                Some(false) => Outcome::Failed,
                None => Outcome::NotConfigured,
            },
        });
    }

    fn pinned<T: Display + PartialEq>(&mut self, name: &'static str, pin: Option<T>, found: T) {
        match pin {
            Some(pin) => self.check(name, &pin, &found, pin == found),
            None => self.check(name, "nothing", found, None),
        }
    }
}

impl Verifier {
    /// Expects an operation in the shared keyspace, with signers that meet the policy. Set `members` next.
    pub fn new(policy: Policy) -> Self {
        Self {
            policy,
            releases: None,
            signer_quorum: None,
            chain_id: None,
            contract: None,
            app: None,
            nonce: None,
            any_age: false,
            members: None,
            any_members: false,
            voter_history: Vec::new(),
            at: None,
            collateral: BTreeMap::new(),
        }
    }

    /// Makes every check, also after one has failed.
    pub fn verify(&self, receipt: &Receipt) -> Verdict {
        let mut verifier = Cow::Borrowed(self);
        if let Some(releases) = &self.releases {
            let (policy, signer_quorum) = releases.common_rules(log_time_s(receipt));
            verifier.to_mut().policy = policy;
            verifier.to_mut().signer_quorum = signer_quorum.max(self.signer_quorum);
        }
        let rules = Rules::new(receipt.chain_id, receipt.contract, &verifier.policy);
        verifier.verify_by(&rules, receipt)
    }

    pub(crate) fn verify_by(&self, rules: &Rules, receipt: &Receipt) -> Verdict {
        let mut verdict = Verdict {
            checks: Vec::new(),
            signers: Vec::new(),
            signer_count: None,
        };
        self.check_cluster(receipt, &mut verdict);
        check_proof(receipt, &mut verdict);
        self.check_operation(&receipt.proof.operation, &mut verdict);
        let signed = &receipt.proof.signed;
        let voters = signed.signatures.iter();
        let voters = voters.filter_map(|signature| voter_of(&signed.voters, signature));
        let voters: Vec<&Voter> = voters.collect();
        self.check_evidence(rules, receipt, &voters, &mut verdict);
        self.check_membership(&voters, signed.checkpoint.time_ms / 1_000, &mut verdict);
        let signers = &verdict.signers[..voters.len().min(verdict.signers.len())];
        let count = count_signers(
            signers,
            signed.voters.len(),
            &self.policy,
            self.signer_quorum,
        );
        // A refused signer has no processor, and its own verdict says more.
        let is_admissible = signers.iter().all(|it| it.verdict.is_admissible());
        if let Some(quorum) = self.signer_quorum.filter(|_| is_admissible) {
            verdict.check(
                "signers' processors",
                format!("at least {quorum}"),
                count.processors,
                count.has_quorum,
            );
        }
        // A simulated receipt proves nothing in any case.
        if verdict.class() == Class::Verified {
            for name in self.omissions(&receipt.proof.operation) {
                verdict.check(name, "one from the verifier", "none", false);
            }
        }
        verdict.signer_count = (verdict.class() != Class::Refused).then_some(count);
        verdict
    }

    /// Names the checks that fail for a receipt from hardware, because their input is neither given nor waived.
    #[doc(hidden)]
    pub fn omissions(&self, operation: &Operation) -> Vec<&'static str> {
        let is_read = match operation {
            Operation::Counter(it) => it.action == CounterAction::Read,
            other => matches!(other, Operation::Read(_)),
        };
        let lacks_members = self.members.is_none() && !self.any_members;
        let lacks_nonce = is_read && self.nonce.is_none() && !self.any_age;
        let members = lacks_members.then_some("list of members");
        Vec::from_iter(
            members
                .into_iter()
                .chain(lacks_nonce.then_some("read's nonce")),
        )
    }

    fn check_operation(&self, operation: &Operation, verdict: &mut Verdict) {
        let namespace =
            |app: Option<Address>| app.map_or("shared".to_owned(), |app| format!("app {app}"));
        verdict.pinned(
            "application",
            Some(namespace(self.app)),
            namespace(operation.app()),
        );
        let nonce = match operation {
            // A fresh read of an old revision must not pass for the current state.
            Operation::Read(it) if it.request.revision != 0 => Err("a read of an earlier revision"),
            Operation::Read(it) => Ok(it.request.nonce),
            Operation::Counter(it) => Ok(it.nonce),
            _ => Err("an operation without a nonce"),
        };
        let found = nonce.map_or_else(str::to_owned, |nonce| nonce.to_string());
        if let Some(expected) = self.nonce {
            verdict.check("request's nonce", expected, found, nonce == Ok(expected));
        } else if nonce.is_ok() {
            verdict.check("request's nonce", "nothing", found, None);
        }
    }

    fn check_cluster(&self, receipt: &Receipt, verdict: &mut Verdict) {
        let chain_id = receipt.chain_id;
        verdict.pinned("chain id", self.chain_id, chain_id);
        verdict.pinned("contract", self.contract, receipt.contract);
        let cluster = ClusterId::of(chain_id, receipt.contract);
        let signed_for = receipt.proof.signed.checkpoint.cluster;
        verdict.pinned("cluster id", Some(cluster), signed_for);
        let is_simulated = |it: &Evidence| {
            let root = quote::parse(&it.document.quote).map(|quote| quote.root_hash());
            root.is_ok_and(|root| Some(root) == self.policy.insecure_simulator_root)
        };
        if receipt.evidence.iter().any(is_simulated) {
            verdict.pinned("simulator's chain id", Some(DEVELOPMENT_CHAIN), chain_id);
        }
    }

    fn check_evidence(
        &self,
        rules: &Rules,
        receipt: &Receipt,
        voters: &[&Voter],
        verdict: &mut Verdict,
    ) {
        let issuer = receipt.issuer;
        let mut nodes: Vec<_> = voters.iter().map(|it| (it.token, it.session)).collect();
        if !voters.iter().any(|voter| voter.session == issuer.session) {
            let last = receipt.evidence.last();
            let token = last.map_or(0, |it| it.document.statement.binding.token);
            nodes.push((Token(token), issuer.session));
        }
        let count = receipt.evidence.len();
        verdict.pinned("evidence documents", Some(nodes.len()), count);
        let is_valid = (issuer.session).verify_compact(&receipt.digest(), &issuer.signature);
        let found = if is_valid { "valid" } else { "invalid" };
        verdict.pinned("issuer's signature", Some("valid"), found);

        let claimed = log_time_s(receipt);
        for ((token, session), evidence) in nodes.into_iter().zip(&receipt.evidence) {
            let document = &evidence.document;
            let platform = quote::platform_id(&document.quote).ok();
            let collateral = platform.and_then(|platform| self.collateral.get(&platform));
            let collateral = collateral.or(document.endorsements.as_ref());
            let at = self.at.unwrap_or(evidence.verified_at).max(claimed);
            let appraise = |rules: &Rules| rules.appraise(document, collateral, token, session, at);
            let Some(releases) = &self.releases else {
                verdict.signers.push(appraise(rules));
                continue;
            };
            let signed_at = (verdict.signers.len() < voters.len()).then_some(claimed);
            let (signer, finding) = releases.appraise(document, signed_at, |policy| {
                appraise(&Rules::new(receipt.chain_id, receipt.contract, policy))
            });
            if let Some(it) = finding {
                verdict.check(it.name, it.expected, it.found, it.passed);
            }
            verdict.signers.push(signer);
        }
        let is_distinct = distinct_instances(verdict.signers.iter().take(voters.len()));
        let found = if is_distinct { "distinct" } else { "repeated" };
        verdict.pinned("signers' instances", Some("distinct"), found);

        // A signer whose collateral is not valid at that time has no platform, and its own verdict says why.
        let expiry = |it: &Signer| it.verdict.platform().map(|it| it.collateral_until);
        if let Some(until) = verdict.signers.iter().map(expiry).min().flatten() {
            let expected = format!("before the collateral expired on {}", utc(until));
            verdict.check("log time", expected, utc(claimed), claimed <= until);
        }
    }

    fn check_membership(&self, voters: &[&Voter], time_s: u64, verdict: &mut Verdict) {
        let Some(members) = &self.members else {
            let expected = format!(
                "at least {UNLISTED_SIGNERS_MIN} (for a cluster with one voter, pass --members FILE)"
            );
            let count = voters.len();
            verdict.check("signers", expected, count, count >= UNLISTED_SIGNERS_MIN);
            let found = "attested nodes that name this contract";
            return verdict.check(MEMBERSHIP, "nothing", found, None);
        };
        let signed = |all: &[Voter]| voters.iter().filter(|voter| all.contains(voter)).count();
        let is_majority = |all: &[Voter]| 2 * signed(all) > all.len();
        // Signers choose the time. A node that was once the only voter must not sign alone after the cluster has changed.
        let may_sign = |all: &[Voter]| match (all, &members[..]) {
            ([then], [now]) => then.token == now.token,
            _ => all.len() >= UNLISTED_SIGNERS_MIN,
        };
        let former = voters_around(&self.voter_history, time_s)
            .find(|all| is_majority(all) && may_sign(all));
        let (all, which) = match &former {
            Some(former) if !is_majority(members) => (former, format!("voters on {}", utc(time_s))),
            _ => (members, "given voters".to_owned()),
        };
        let expected = format!("signatures of a majority of the {} {which}", all.len());
        verdict.check(MEMBERSHIP, expected, signed(all), is_majority(all));
    }
}

/// The latest time that the signers have signed.
fn log_time_s(receipt: &Receipt) -> u64 {
    let proof = &receipt.proof;
    proof.inclusion.time_ms.max(proof.signed.checkpoint.time_ms) / 1_000
}

fn check_proof(receipt: &Receipt, verdict: &mut Verdict) {
    let (proof, signed) = (&receipt.proof, &receipt.proof.signed);
    let expected = "a Merkle path from the operation to the checkpoint's root";
    match proof.inclusion.verify(&proof.operation, &signed.checkpoint) {
        Ok(()) => verdict.check("inclusion", expected, "a valid path", true),
        Err(why) => verdict.check("inclusion", expected, why, false),
    }
    let has_result = match (&proof.operation, &receipt.kvs) {
        (Operation::Read(read), Some(kvs)) => Some(read.has_result(kvs)),
        (Operation::Read(_), None) | (_, Some(_)) => Some(false),
        (_, None) => None,
    };
    if let Some(has_result) = has_result {
        let expected = "the signed keys and values";
        verdict.pinned(
            "result",
            Some(expected),
            if has_result { expected } else { "others" },
        );
    }
    let expected = format!("a majority of {} voters", signed.voters.len());
    match signed.verify() {
        Ok(signers) => verdict.check("signatures", expected, signers.len(), true),
        Err(why) => verdict.check("signatures", expected, why, false),
    }
}
