//! What goes into an appraisal and what comes out: evidence and expectation, the verdict with every comparison that led to
//! it.
//!
//! Rule: all comparisons that can be made are made and kept, in the order of trust (framing, root, signatures and
//! platform, binding, image, event log, identity, keys); the first that fails is the reason. Nothing passes on the word of a
//! quote whose signatures did not hold.

use crate::document::DocumentRefused;
use crate::endorsements::EndorsementsRefused;
use crate::event_log::LogRefused;
use crate::quote::QuoteRefused;
use crate::report_data::{Binding, Nonce};
use serde::Serialize;
use std::fmt;

/// What a quote is said to be bound to; true if its report data says the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Statement {
    /// Whom and what.
    pub binding: Binding,
    /// Which moment.
    pub nonce: Nonce,
}

/// Who vouches for the wallet's key, see [`crate::keychain`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyChain {
    /// What `GetKey` was asked with.
    pub purpose: String,
    /// The wallet's public key, SEC1 compressed.
    pub derived_public: [u8; 33],
    /// App root over the derived key, KMS root over the app root.
    pub signatures: Vec<Vec<u8>>,
}

/// What somebody shows.
#[derive(Clone, Copy)]
pub struct Evidence<'a> {
    /// The quote's bytes.
    pub quote: &'a [u8],
    /// JSON array of events.
    pub event_log: &'a str,
    /// The compose text, to the byte.
    pub compose: Option<&'a str>,
    /// JSON: shape of the virtual machine, as the host says.
    pub vm_config: Option<&'a str>,
    /// What the quote is said to be bound to.
    pub statement: Option<&'a Statement>,
    /// Who vouches for the wallet's key.
    pub key_chain: Option<&'a KeyChain>,
}

/// What the judging side knows by itself. A field that is `None` leaves a line "not configured" in the verdict, with two
/// exceptions that refuse: evidence without a statement needs `report_data`, and all evidence needs `nonce_time`, unless
/// [`crate::Policy::any_age`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Expected {
    /// All 64 bytes; beside a statement both have to hold.
    pub report_data: Option<[u8; 64]>,
    /// Chain of the contract.
    pub chain_id: Option<u64>,
    /// The contract.
    pub contract: Option<[u8; 20]>,
    /// The member.
    pub token: Option<u64>,
    /// The instance that was enrolled; also compared with the event log's.
    pub instance_id: Option<[u8; 20]>,
    /// The wallet.
    pub wallet: Option<[u8; 20]>,
    /// Session key of this boot.
    pub session_public: Option<[u8; 33]>,
    /// SHA-256 of the TLS SubjectPublicKeyInfo of the connection that it came over.
    pub tls_spki: Option<[u8; 32]>,
    /// The challenge that was sent, or the block that the chain confirmed.
    pub nonce: Option<Nonce>,
    /// When the nonce came into being, unix seconds; the quote is younger. `None` = nobody knows how old the evidence is,
    /// and that refuses it unless [`crate::Policy::any_age`].
    pub nonce_time: Option<u64>,
    /// End of the registration on chain, unix seconds.
    pub registered_until: Option<u64>,
}

/// How a comparison came out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// As expected.
    Passed,
    /// Not as expected.
    Failed,
    /// Nothing was expected: a hole that the reader should know of.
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

/// Why evidence is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Reason {
    /// Not a document.
    #[error(transparent)]
    Document(#[from] DocumentRefused),
    /// Not a quote.
    #[error("quote: {0}")]
    Quote(#[from] QuoteRefused),
    /// Nothing to judge the platform by.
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
        /// In the verifier's words.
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

/// What stands behind verified signatures.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Platform {
    /// In Intel's words.
    pub tcb_status: String,
    /// Known weaknesses of this platform, `INTEL-SA-…`.
    pub advisories: Vec<String>,
    /// Date of the matched TCB level, unix seconds.
    pub tcb_date: u64,
    /// Lower of TCB info's and QE identity's `tcbEvaluationDataNumber`.
    pub evaluation_number: u32,
    /// Family of the processor, hex.
    pub fmspc: String,
    /// SHA-256 of the PPID, hex: names the processor without telling its id.
    pub ppid_hash: String,
    /// SHA-384 of the root's public key, hex.
    pub root_key_id: String,
    /// dynamicPlatform, cachedKeys, smtEnabled of the PCK certificate.
    #[serde(serialize_with = "by_name")]
    pub flags: [Option<bool>; 3],
    /// End of the shortest validity among collateral and certificates, unix seconds.
    pub collateral_until: u64,
}

fn by_name<S: serde::Serializer>(flags: &[Option<bool>; 3], to: S) -> Result<S::Ok, S::Error> {
    let [dynamic_platform, cached_keys, smt_enabled] = flags;
    let names = [
        ("dynamic_platform", dynamic_platform),
        ("cached_keys", cached_keys),
        ("smt_enabled", smt_enabled),
    ];
    to.collect_map(names)
}

/// How far evidence is let through.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Class {
    /// Everything held, under a hardware maker's root.
    Verified,
    /// Everything held, under the simulator's root that the policy names: no hardware.
    Simulated,
    /// Not let through.
    Refused(Reason),
}

/// Whether anybody knows when what the evidence answers came into being.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Age {
    /// It was judged by the policy's `max_age_s`.
    Known,
    /// It was not, and it refused the evidence unless [`crate::Policy::any_age`].
    Unknown,
}

/// The result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    class: Class,
    checks: Vec<Check>,
    platform: Option<Platform>,
    valid_until: u64,
    age: Age,
}

/// Name of the comparison of a quote's root with those that count.
pub(crate) const ROOT: &str = "root certificate";

impl Verdict {
    pub(crate) fn new(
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

    /// Of bytes that are no evidence document.
    pub fn unreadable(refused: DocumentRefused) -> Self {
        Self::new(
            Class::Refused(refused.into()),
            Vec::new(),
            None,
            0,
            Age::Unknown,
        )
    }

    /// How far.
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

    /// Known once the signatures held.
    pub fn platform(&self) -> Option<&Platform> {
        self.platform.as_ref()
    }

    /// When it must be renewed, in Unix seconds: the earliest of collateral, TCB grace period, registration, the policy's
    /// `verdict_lifetime_s`, and the moment at which the quote is older than its `max_age_s`. 0 for a refusal, and for evidence
    /// of unknown age, of which nothing can be said.
    pub fn valid_until(&self) -> u64 {
        self.valid_until
    }

    /// Whether its age was judged.
    pub fn age(&self) -> Age {
        self.age
    }

    /// Let through although nobody knows when the quote was made ([`crate::Policy::any_age`]).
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

    /// The word, and what it must never be shown without: no hardware, unknown age.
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

    /// What it stands on: the reason of a refusal; or how much was compared, and under whose root.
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
