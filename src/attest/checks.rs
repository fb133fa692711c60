//! The ordered list of checks that the layers after `parse` append to. The first failure is the reason for refusal.
//!
//! A value is unproven if the quote's signatures are invalid or its register does not replay. A check of such a value
//! can fail but cannot pass: it becomes [`Outcome::NotReached`].

use crate::parse::document::DocumentRefused;
use crate::parse::endorsements::EndorsementsRefused;
use crate::parse::event_log::LogRefused;
use crate::parse::quote::QuoteRefused;
use serde::Serialize;

/// Whether earlier checks prove the values that a check reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The check can pass.
    Proven,
    /// The values are only displayed.
    Unproven,
}

impl Trust {
    /// Proven if this holds too.
    pub(crate) fn and(self, holds: bool) -> Self {
        if holds { self } else { Self::Unproven }
    }
}

/// A check whose outcome is not decided yet.
pub(crate) struct Line(Check);

impl Line {
    pub(crate) fn new(
        part: &'static str,
        name: &'static str,
        expected: impl Into<String>,
        found: impl Into<String>,
    ) -> Self {
        Self(Check {
            part,
            name,
            expected: expected.into(),
            found: found.into(),
            outcome: Outcome::NotReached,
        })
    }
}

/// All comparisons so far.
#[derive(Default)]
pub(crate) struct Checklist {
    pub(crate) list: Vec<Check>,
    pub(crate) reason: Option<Reason>,
}

impl Checklist {
    /// Records a check, and returns whether it passed.
    pub(crate) fn record(&mut self, trust: Trust, line: Line, holds: bool) -> bool {
        let reason = Reason::Check(line.0.name);
        self.record_as(trust, line, holds, reason)
    }

    /// Like [`Self::record`], with the reason to report on failure.
    pub(crate) fn record_as(
        &mut self,
        trust: Trust,
        line: Line,
        holds: bool,
        reason: Reason,
    ) -> bool {
        let outcome = match (holds, trust) {
            (true, Trust::Proven) => Outcome::Passed,
            (true, Trust::Unproven) => Outcome::NotReached,
            (false, _) => Outcome::Failed,
        };
        if outcome == Outcome::Failed {
            self.reason.get_or_insert(reason);
        }
        self.write(line, outcome);
        outcome == Outcome::Passed
    }

    /// Records whether the expected and the found text are equal.
    pub(crate) fn equal(&mut self, trust: Trust, line: Line) -> bool {
        let holds = line.0.expected == line.0.found;
        self.record(trust, line, holds)
    }

    /// Records a check that is not configured.
    pub(crate) fn unset(&mut self, line: Line) {
        self.write(line, Outcome::NotConfigured);
    }

    /// Records a check that an earlier failure prevented.
    pub(crate) fn unreached(&mut self, line: Line) {
        self.write(line, Outcome::NotReached);
    }

    fn write(&mut self, line: Line, outcome: Outcome) {
        self.list.push(Check { outcome, ..line.0 });
    }
}

/// How a comparison came out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// As expected.
    Passed,
    /// Not as expected.
    Failed,
    /// No value was expected, so the reader should know that this is unchecked.
    NotConfigured,
    /// Could not be made, because something before it failed.
    NotReached,
}

/// One comparison.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Check {
    /// The part of the chain of trust that it belongs to, for a tree: `quote`, `platform`, `binding`, `guest`, `image`, `keys`.
    pub part: &'static str,
    /// What was compared.
    pub name: &'static str,
    /// The value that was expected.
    pub expected: String,
    /// The value that was there.
    pub found: String,
    /// How it came out.
    pub outcome: Outcome,
}

/// The name of the check that compares a quote's root with the trust roots.
pub(crate) const ROOT: &str = "root certificate";

/// Why evidence is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// Not a document.
    #[error(transparent)]
    Document(#[from] DocumentRefused),
    /// Not a quote.
    #[error("quote: {0}")]
    Quote(#[from] QuoteRefused),
    /// Collateral is missing.
    #[error("no collateral for this platform (FMSPC {fmspc}); {remedy}")]
    NoEndorsements {
        /// Family of the processor, hex; `unknown` if the certificate does not say.
        fmspc: String,
        /// What to do.
        remedy: &'static str,
    },
    /// Not collateral.
    #[error(transparent)]
    Endorsements(#[from] EndorsementsRefused),
    /// The public simulator of dstack.
    #[error("dstack simulator fixture: simulated, not verified")]
    DstackFixture,
    /// A root that calls itself NOT INTEL, where no such root is allowed.
    #[error("the quote is signed under a simulator's root, which the policy does not allow")]
    SimulatorNotAllowed,
    /// Another root.
    #[error("the quote's certificate chain ends at an unknown root")]
    UnknownRoot,
    /// Signatures, certificates, revocation, validity, TCB levels, TD attributes: what dcap-qvl refused.
    #[error("platform: {what}: {found}")]
    Platform {
        /// Which part.
        what: PlatformFault,
        /// The verifier's message.
        found: String,
    },
    /// Not an event log.
    #[error("event log: {0}")]
    Log(#[from] LogRefused),
    /// A comparison failed; it is in the list under this name.
    #[error("{0} is not as expected")]
    Check(&'static str),
}

/// What dcap-qvl refuses, by category.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum PlatformFault {
    /// The quote's own signature.
    #[error("the quote's signature is invalid")]
    QuoteSignature,
    /// QE report: hash of the attestation key, or signature by the PCK.
    #[error("the quoting enclave's report is invalid")]
    QuotingEnclave,
    /// A certificate chain.
    #[error("a certificate chain is invalid")]
    Chain,
    /// Signature, form or coverage of a CRL; one that has ended is `Validity`.
    #[error("a revocation list is invalid")]
    RevocationList,
    /// Revoked.
    #[error("a certificate is revoked")]
    Revoked,
    /// TCB info or QE identity: signature or signer.
    #[error("the signed collateral is invalid")]
    SignedCollateral,
    /// Outside its validity.
    #[error("collateral or a certificate is expired or not yet valid")]
    Validity,
    /// Debug, migration, profiling, SEPT_VE_DISABLE, reserved bits, service TD.
    #[error("the TD attributes are not allowed")]
    Attributes,
    /// FMSPC, TCB levels, module identity, Revoked status.
    #[error("the platform's TCB is not accepted")]
    Tcb,
    /// Everything else.
    #[error("verification failed")]
    Other,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn check_on_unproven_evidence_can_fail_but_never_pass() {
        let mut checks = Checklist::default();
        let line = || Line::new("guest", "app id", "1", "1");
        assert!(checks.record(Trust::Proven, line(), true));
        assert!(!checks.record(Trust::Unproven, line(), true));
        assert_eq!(checks.reason, None);
        assert!(!checks.record(Trust::Unproven, line(), false));
        let outcomes: Vec<_> = checks.list.iter().map(|check| check.outcome).collect();
        assert_eq!(
            outcomes,
            [Outcome::Passed, Outcome::NotReached, Outcome::Failed]
        );
        assert_eq!(checks.reason, Some(Reason::Check("app id")));
    }
}
