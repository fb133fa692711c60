//! The verdict, and the appraisals that produce one by running the other layers in order.
//!
//! Every possible check is made and kept: framing, root, signatures and platform, binding, image, event log, identity,
//! keys. The first failure is the reason. No claim of a quote with invalid signatures passes.

pub mod appraisal;
pub mod bare_quote;
pub mod contract;
pub mod tcb;

pub use crate::checks::{Check, Outcome, PlatformFault, Reason};
pub use crate::parse::{Evidence, KeyChain, Statement};
pub use crate::{platform::Platform, policy::Expected};

use crate::checks::ROOT;
use crate::parse::document::DocumentRefused;
use std::fmt;

/// Whether evidence is admitted, and under which class of root.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Class {
    /// No check failed, under a hardware vendor's root.
    Verified,
    /// No check failed, under the simulator's root that the policy names. No hardware protects the guest.
    Simulated,
    /// Not admitted.
    Refused(Reason),
}

/// Whether the verifier knows when the nonce was created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// The age was checked against the policy's `max_age_s`.
    Known,
    /// The age was not checked, which refuses unless [`crate::Policy::any_age`] is set.
    Unknown,
}

impl Age {
    fn of(expected: &Expected) -> Self {
        expected.nonce_time.map_or(Self::Unknown, |_| Self::Known)
    }
}

/// The result of an appraisal. Only this module and its children can construct one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    class: Class,
    checks: Vec<Check>,
    platform: Option<Platform>,
    valid_until: u64,
    age: Age,
}

impl Verdict {
    fn new(
        class: Class,
        checks: Vec<Check>,
        platform: Option<Platform>,
        valid_until: u64,
        age: Age,
    ) -> Self {
        Self {
            class,
            checks,
            platform,
            valid_until,
            age,
        }
    }

    /// The refusal of a malformed evidence document.
    pub fn unreadable(refused: DocumentRefused) -> Self {
        let class = Class::Refused(refused.into());
        Self::new(class, Vec::new(), None, 0, Age::Unknown)
    }

    /// Verified, simulated or refused.
    pub fn class(&self) -> &Class {
        &self.class
    }

    /// Verified or simulated.
    pub fn is_admissible(&self) -> bool {
        !matches!(self.class, Class::Refused(_))
    }

    /// All comparisons, in the order of trust.
    pub fn checks(&self) -> &[Check] {
        &self.checks
    }

    /// Present if the signatures are valid.
    pub fn platform(&self) -> Option<&Platform> {
        self.platform.as_ref()
    }

    /// When it expires, in Unix seconds: the earliest end of the collateral, the TCB grace period, the registration,
    /// `verdict_lifetime_s` and the quote's `max_age_s`. It is 0 for a refusal and for evidence of unknown age.
    pub fn valid_until(&self) -> u64 {
        self.valid_until
    }

    /// Whether the age was checked.
    pub fn age(&self) -> Age {
        self.age
    }

    /// Whether it was admitted although its age is unknown ([`crate::Policy::any_age`]).
    pub fn is_of_unknown_age(&self) -> bool {
        self.is_admissible() && self.age == Age::Unknown
    }

    /// How many comparisons were not made because nothing was expected.
    pub fn not_configured(&self) -> usize {
        let open = |check: &&Check| check.outcome == Outcome::NotConfigured;
        self.checks.iter().filter(open).count()
    }

    /// The comparison that decided a refusal, if it has two values to show.
    pub fn decided_by(&self) -> Option<&Check> {
        let name = match &self.class {
            Class::Refused(Reason::Check(name)) => *name,
            Class::Refused(Reason::SimulatorNotAllowed | Reason::UnknownRoot) => ROOT,
            _ => return None,
        };
        let decided = |check: &&Check| check.name == name && check.outcome == Outcome::Failed;
        self.checks.iter().find(decided)
    }

    /// VERIFIED, SIMULATED or REFUSED.
    pub fn word(&self) -> &'static str {
        match self.class {
            Class::Verified => "VERIFIED",
            Class::Simulated => "SIMULATED",
            Class::Refused(_) => "REFUSED",
        }
    }

    /// [`Self::word`] with the caveats that must always accompany it: no hardware, unknown age.
    pub fn title(&self) -> String {
        let hardware = match self.class {
            Class::Simulated => ", no hardware",
            Class::Verified | Class::Refused(_) => "",
        };
        let age = if self.is_of_unknown_age() {
            ", of unknown age"
        } else {
            ""
        };
        format!("{}{hardware}{age}", self.word())
    }

    /// The reason for a refusal, or else the number of unconfigured checks and the trust root.
    pub fn grounds(&self) -> String {
        let root = match &self.class {
            Class::Verified => "Intel's root certificate",
            Class::Simulated => "a simulator's root certificate",
            Class::Refused(reason) => return reason.to_string(),
        };
        let open = self.not_configured();
        format!("no check failed, {open} not configured, under {root}")
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.title(), self.grounds())?;
        match self.decided_by() {
            Some(check) => write!(f, " (expected {}, found {})", check.expected, check.found),
            None => Ok(()),
        }
    }
}
