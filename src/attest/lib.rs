//! Verifies a quote, event log, compose file and key chain against collateral, a policy, trust roots and the time.
//!
//! The layers are `parse`, `platform`, `policy` and `verdict`, and each uses only those before it. The crate is pure,
//! every input is bounded, and a verdict lists each comparison with both values. Only [`appraise`] admits evidence, and
//! [`contract`] builds on it. `Simulated` and `Verified` share one code path; only the trust root's class differs.

mod checks;
pub mod date;
mod parse;
mod platform;
pub mod policy;
mod text;
pub mod variables;
pub mod verdict;

pub use checks::{Check, Outcome, PlatformFault, Reason};
pub use parse::compose::measured_switch;
pub use parse::document::{self, Document, DocumentRefused};
pub use parse::endorsements::{self, Endorsements, EndorsementsRefused, PckCa, PlatformId};
pub use parse::image::is_development_image;
pub use parse::{Evidence, KeyChain, Statement, event_log, keychain, quote, report_data};
pub use platform::{INTEL_ROOT, Platform, RootClass, TrustRoot, TrustRoots};
pub use policy::{ClientPolicy, Expected, Measured, NodePolicy, Own, Policy, PolicyRefused};
pub use verdict::appraisal::{self, appraise};
pub use verdict::tcb::{self, PlatformVerdict, verify_platform};
pub use verdict::{Age, Class, Verdict, bare_quote, contract};
