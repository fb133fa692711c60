//! Trust roots: the certificates at which a quote's chain may end.
//!
//! The exact bytes of the quote's third certificate select the root; roots are never tried in turn. The root's class
//! decides the best possible verdict.

use std::fmt;

/// SHA-256 of Intel's SGX Root CA certificate (DER), valid 2018-05-21 to 2049-12-31.
pub const INTEL_ROOT: [u8; 32] = [
    0x44, 0xa0, 0x19, 0x6b, 0x2b, 0x99, 0xf8, 0x89, 0xb8, 0xe1, 0x49, 0xe9, 0x5b, 0x80, 0x7a, 0x35,
    0x0e, 0x74, 0x24, 0x96, 0x43, 0x99, 0xe8, 0x85, 0xa7, 0xcb, 0xb8, 0xcc, 0xfa, 0xb6, 0x74, 0xd3,
];

/// Who controls the root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RootClass {
    /// A maker of hardware: evidence under it can be [`crate::Class::Verified`].
    Hardware,
    /// A simulator: the best is [`crate::Class::Simulated`].
    Simulator,
}

/// One trusted root certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TrustRoot {
    /// SHA-256 of the certificate's DER; the certificate itself travels in each quote.
    pub certificate_sha256: [u8; 32],
    /// Who controls the root.
    pub class: RootClass,
}

impl fmt::Display for TrustRoot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = match self.class {
            RootClass::Hardware => "hardware root",
            RootClass::Simulator => "simulator root",
        };
        write!(f, "{whose} {}", hex::encode(self.certificate_sha256))
    }
}

/// The trusted roots. The set is never empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrustRoots(Vec<TrustRoot>);

impl TrustRoots {
    /// Only Intel's root.
    pub fn production() -> Self {
        Self(vec![TrustRoot {
            certificate_sha256: INTEL_ROOT,
            class: RootClass::Hardware,
        }])
    }

    /// Intel's root and one simulator's, named by the SHA-256 of its certificate. Passing Intel's hash changes nothing,
    /// so hardware cannot be declared a simulator or the reverse.
    pub fn with_simulator(certificate_sha256: [u8; 32]) -> Self {
        let mut roots = Self::production();
        if certificate_sha256 != INTEL_ROOT {
            roots.0.push(TrustRoot {
                certificate_sha256,
                class: RootClass::Simulator,
            });
        }
        roots
    }

    /// Arbitrary roots, for tests that change only the root. A policy cannot reach this.
    pub fn for_tests(roots: Vec<TrustRoot>) -> Self {
        Self(roots)
    }

    /// The trust root with this certificate.
    pub fn find(&self, certificate_sha256: &[u8; 32]) -> Option<TrustRoot> {
        self.0
            .iter()
            .find(|root| root.certificate_sha256 == *certificate_sha256)
            .copied()
    }

    /// Every trust root, for messages.
    pub fn iter(&self) -> impl Iterator<Item = &TrustRoot> {
        self.0.iter()
    }
}
