//! Evidence that passes every check of the policy, except that its compose or image hash is not listed.
//!
//! Only such evidence yields a [`Candidate`], so the contract is asked only about verified values, and its answer can
//! replace only those two checks. The app, the key provider and the platform stay pinned by the policy.

pub use crate::policy::delay::{ContractRule, HashAge, HashHistory, ListedHash};

use crate::checks::{Check, Checklist, Line, Outcome, Trust};
use crate::parse::endorsements::Endorsements;
use crate::parse::image::proved_hash;
use crate::parse::{Evidence, event_log};
use crate::platform::TrustRoots;
use crate::policy::{Expected, Own, Policy};
use crate::text::printable;
use crate::verdict::appraisal::appraise;
use crate::verdict::{Class, Verdict};

const PART: &str = "contract";
const COMPOSE_CHECK: &str = "compose hash";
const IMAGE_CHECK: &str = "firmware and image";

/// What a guest runs, according to evidence that was verified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Software {
    /// SHA-256 of its compose file.
    pub compose_hash: [u8; 32],
    /// The hash that the evidence's measurements are proved to belong to. For an image that the policy lists by its
    /// measurements, it may instead be the hash that the KMS returned and the guest measured into RTMR3.
    /// For an unlisted image on Google Cloud it is the [hash of the measurements](crate::Measured::hash).
    pub image_hash: Option<[u8; 32]>,
}

/// The verified arguments of `isAppAllowed`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BootInfo {
    /// The dstack app.
    pub app_id: [u8; 20],
    /// Zero if the guest has none.
    pub instance_id: [u8; 20],
    /// SHA-256 of the processor's PPID, as a KMS computes it.
    pub device_id: [u8; 32],
    /// The compose and image hash.
    pub software: Software,
    /// Intel's name for the platform's state.
    pub tcb_status: String,
    /// The advisories that apply to the platform.
    pub advisories: Vec<String>,
}

impl BootInfo {
    /// `verdict` must be the verdict on `evidence`. `None` if it is a refusal.
    pub fn of(evidence: &Evidence<'_>, verdict: &Verdict) -> Option<Self> {
        let platform = verdict.platform().filter(|_| verdict.is_admissible())?;
        let events = event_log::replay_rtmr3(evidence.event_log).ok()?;
        let identity = events.identity().ok()?;
        let mut device_id = [0; 32];
        hex::decode_to_slice(&platform.ppid_hash, &mut device_id).ok()?;
        // Without a proof, only the policy's own list can have admitted this image. Its guest is then trusted to
        // measure what the KMS returned.
        let proved = proved_hash(evidence, &Own::of(evidence).ok()?.measured);
        Some(Self {
            app_id: identity.app_id,
            instance_id: identity.instance_id.unwrap_or_default(),
            device_id,
            software: Software {
                compose_hash: identity.compose_hash,
                image_hash: proved.ok().or_else(|| events.os_image_hash()),
            },
            tcb_status: platform.tcb_status.clone(),
            advisories: platform.advisories.clone(),
        })
    }
}

/// A verdict by the policy alone, and what the contract could change about it.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Appraisal {
    /// The result of [`appraise`].
    pub verdict: Verdict,
    /// Known if nothing failed but the two lists.
    pub software: Option<Software>,
    /// Present if the verdict is a refusal only because of a compose or image hash.
    pub candidate: Option<Candidate>,
    /// Present if an unlisted hash is not the only fault. This refusal names what the contract cannot excuse.
    pub other_fault: Option<Verdict>,
}

impl From<Verdict> for Appraisal {
    fn from(verdict: Verdict) -> Self {
        Self {
            verdict,
            software: None,
            candidate: None,
            other_fault: None,
        }
    }
}

impl Appraisal {
    /// Takes the arguments of [`appraise`].
    pub fn new(
        evidence: &Evidence<'_>,
        endorsements: Option<&Endorsements>,
        expected: &Expected,
        policy: &Policy,
        roots: &TrustRoots,
        now: u64,
    ) -> Self {
        let with_policy =
            |policy: &Policy| appraise(evidence, endorsements, expected, policy, roots, now);
        let mut appraisal = Self::from(with_policy(policy));
        appraisal.software = BootInfo::of(evidence, &appraisal.verdict).map(|it| it.software);
        let failed = |name| {
            let mut all = appraisal.verdict.checks().iter();
            all.find(|check| check.name == name && check.outcome == Outcome::Failed)
        };
        let (compose, image) = (failed(COMPOSE_CHECK), failed(IMAGE_CHECK));
        let Some(claimed) = compose.or(image).and_then(|_| Own::of(evidence).ok()) else {
            return appraisal;
        };
        // The claimed hashes are only assumed here. The second appraisal verifies that the guest really runs them.
        let (mut assumed, mut unlisted) = (policy.clone(), Vec::new());
        if let Some(check) = compose {
            assumed.compose_hashes.push(claimed.compose_hash);
            unlisted.push((ListedHash::Compose(claimed.compose_hash), check.clone()));
        }
        let proof = image.map(|check| match evidence.claims_google_cloud() {
            true => (Ok(claimed.measured.hash()), check),
            false => (proved_hash(evidence, &claimed.measured), check),
        });
        if let Some((Ok(hash), check)) = &proof {
            assumed.os_image_hashes.push(*hash);
            unlisted.push((ListedHash::Image(*hash), (*check).clone()));
        }
        let verdict = with_policy(&assumed);
        let Some(mut boot) = BootInfo::of(evidence, &verdict) else {
            let mut all = relabelled(&verdict, &unlisted, Outcome::NotReached);
            let image = all.iter_mut().find(|check| check.name == IMAGE_CHECK);
            if let (Some(check), Some((Err(why), _))) = (image, proof) {
                check.found += &format!("; the contract cannot allow it without a proof: {why}");
            }
            appraisal.other_fault = Some(rebuilt(&verdict, verdict.class().clone(), all));
            return appraisal;
        };
        // Unlisted firmware could write any image hash into RTMR3, so the contract is asked about the verified one.
        if let Some((Ok(hash), _)) = proof {
            boot.software.image_hash = Some(hash);
        }
        appraisal.software = Some(boot.software);
        appraisal.candidate = Some(Candidate {
            boot,
            unlisted,
            assumed: verdict,
        });
        appraisal
    }
}

/// Evidence that the contract can admit.
#[derive(Clone, Debug)]
pub struct Candidate {
    boot: BootInfo,
    /// The hashes that the policy does not list, each with the check that it failed.
    unlisted: Vec<(ListedHash, Check)>,
    /// The verdict if the policy listed them.
    assumed: Verdict,
}

/// What the contract says about a [`Software`] at one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ruling {
    software: Software,
    /// The error is the reason for a refusal.
    allowed: Result<(), String>,
    compose: HashAge,
    image: HashAge,
}

impl Ruling {
    /// `allowed` is the result of `isAppAllowed` at the block of `history`.
    pub fn new(software: Software, allowed: Result<(), String>, history: &HashHistory) -> Self {
        let image = software.image_hash.map(ListedHash::Image);
        Self {
            software,
            allowed,
            compose: history.age(ListedHash::Compose(software.compose_hash)),
            image: image.map_or(HashAge::Unknown, |hash| history.age(hash)),
        }
    }

    /// The contract could not be read, which refuses.
    pub fn unread(software: Software, why: &str) -> Self {
        Self {
            software,
            allowed: Err(format!("the contract cannot be read: {why}")),
            compose: HashAge::Unknown,
            image: HashAge::Unknown,
        }
    }

    /// Whether `isAppAllowed` returned true. That alone admits nobody.
    pub fn is_listed(&self) -> bool {
        self.allowed.is_ok()
    }
}

impl Candidate {
    /// What to ask the contract.
    pub fn boot_info(&self) -> &BootInfo {
        &self.boot
    }

    /// The verdict, with the contract's checks at its end. A ruling about other software refuses.
    pub fn verdict(&self, ruling: &Ruling) -> Verdict {
        let mut checks = Checklist::default();
        for (hash, _) in &self.unlisted {
            let (name, age) = match hash {
                ListedHash::Compose(_) => ("compose hash delay", ruling.compose),
                ListedHash::Image(_) => ("image hash delay", ruling.image),
            };
            let (found, holds) = describe(age, ruling);
            let expected = "added to the membership contract at least the delay ago";
            let line = Line::new(PART, name, expected, format!("{hash} {found}"));
            checks.record(Trust::Proven, line, holds);
        }
        let software = self.boot.software;
        let refusal = match (&ruling.allowed, software.image_hash) {
            _ if ruling.software != software => Some("an answer about other software".to_owned()),
            (_, None) => Some("the evidence has no image hash to ask about".to_owned()),
            (Err(why), Some(image)) => Some(format!(
                "{} (compose hash {}, image hash {})",
                printable(why),
                hex::encode(software.compose_hash),
                hex::encode(image)
            )),
            (Ok(()), Some(_)) => None,
        };
        let found = refusal.as_deref().unwrap_or("true");
        let line = Line::new(PART, "isAppAllowed", "true", found);
        checks.record(Trust::Proven, line, refusal.is_none());

        let (class, outcome) = match checks.reason {
            None => (self.assumed.class().clone(), Outcome::Passed),
            Some(reason) => (Class::Refused(reason), Outcome::NotReached),
        };
        let mut all = relabelled(&self.assumed, &self.unlisted, outcome);
        all.extend(checks.list);
        rebuilt(&self.assumed, class, all)
    }
}

/// What was found, and whether it satisfies the delay.
fn describe(age: HashAge, ruling: &Ruling) -> (String, bool) {
    let times = |added_at, effective_at| {
        format!("was added at block time {added_at} and counts from {effective_at}")
    };
    match age {
        HashAge::Pending {
            added_at,
            effective_at,
        } => (times(added_at, effective_at), false),
        HashAge::Matured {
            added_at,
            effective_at,
        } => (times(added_at, effective_at), true),
        HashAge::Old => ("was not added within the delay".to_owned(), true),
        HashAge::Removed => ("was removed".to_owned(), false),
        HashAge::NeverAdded => ("has no event that added it".to_owned(), false),
        HashAge::Unknown => {
            let why = ruling.allowed.as_ref().err();
            let why = why.map_or_else(String::new, |why| format!(": {}", printable(why)));
            (format!("is of unknown age{why}"), false)
        }
    }
}

/// The checks of `assumed`, without the pretence that the policy lists the `unlisted` hashes.
fn relabelled(assumed: &Verdict, unlisted: &[(ListedHash, Check)], outcome: Outcome) -> Vec<Check> {
    let mut all = assumed.checks().to_vec();
    for check in &mut all {
        if let Some((_, listed)) = unlisted.iter().find(|(_, it)| it.name == check.name) {
            check.expected = format!("{}, or one that the contract allows", listed.expected);
            if check.outcome == Outcome::Passed {
                check.outcome = outcome;
            }
        }
    }
    all
}

fn rebuilt(assumed: &Verdict, class: Class, all: Vec<Check>) -> Verdict {
    let valid_until = match class {
        Class::Refused(_) => 0,
        Class::Verified | Class::Simulated => assumed.valid_until(),
    };
    let platform = assumed.platform().cloned();
    Verdict::new(class, all, platform, valid_until, assumed.age())
}
