//! Whose signature counts: the roots that quotes may end at.
//!
//! Rule: an anchor is chosen by the exact bytes of the third certificate in a quote, never by trying one after the other,
//! and its class decides what the best verdict can be called.

use std::fmt;

/// SHA-256 of Intel's SGX Root CA certificate (DER), valid 2018-05-21 to 2049-12-31.
pub const INTEL_ROOT: [u8; 32] = [
    0x44, 0xa0, 0x19, 0x6b, 0x2b, 0x99, 0xf8, 0x89, 0xb8, 0xe1, 0x49, 0xe9, 0x5b, 0x80, 0x7a, 0x35,
    0x0e, 0x74, 0x24, 0x96, 0x43, 0x99, 0xe8, 0x85, 0xa7, 0xcb, 0xb8, 0xcc, 0xfa, 0xb6, 0x74, 0xd3,
];

/// What stands behind a root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnchorClass {
    /// A maker of hardware: evidence under it can be [`crate::Class::Verified`].
    Hardware,
    /// A simulator: the best is [`crate::Class::Simulated`].
    Simulator,
}

/// One root that counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    /// SHA-256 of the certificate's DER; the certificate itself travels in each quote.
    pub certificate_sha256: [u8; 32],
    /// What stands behind it.
    pub class: AnchorClass,
}

impl fmt::Display for Anchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let whose = match self.class {
            AnchorClass::Hardware => "hardware root",
            AnchorClass::Simulator => "simulator root",
        };
        write!(f, "{whose} {}", hex::encode(self.certificate_sha256))
    }
}

/// All roots that count. There is no way to name none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Anchors(Vec<Anchor>);

impl Anchors {
    /// Intel's root and no other: what production says.
    pub fn production() -> Self {
        Self(vec![Anchor {
            certificate_sha256: INTEL_ROOT,
            class: AnchorClass::Hardware,
        }])
    }

    /// Besides Intel's, one simulator's root, named by the SHA-256 of its certificate. Naming Intel's changes nothing:
    /// hardware cannot be declared a simulator, nor the other way round.
    pub fn with_simulator(certificate_sha256: [u8; 32]) -> Self {
        let mut anchors = Self::production();
        if certificate_sha256 != INTEL_ROOT {
            anchors.0.push(Anchor {
                certificate_sha256,
                class: AnchorClass::Simulator,
            });
        }
        anchors
    }

    /// Any anchors: for tests that swap one and nothing else. Policies cannot come here.
    #[doc(hidden)]
    pub fn for_tests(anchors: Vec<Anchor>) -> Self {
        Self(anchors)
    }

    /// The anchor with this certificate, if it counts.
    pub fn find(&self, certificate_sha256: &[u8; 32]) -> Option<Anchor> {
        self.0
            .iter()
            .find(|anchor| anchor.certificate_sha256 == *certificate_sha256)
            .copied()
    }

    /// For messages: every root that counts.
    pub fn iter(&self) -> impl Iterator<Item = &Anchor> {
        self.0.iter()
    }
}

/// The uncompressed P-256 key (65 bytes) of a certificate in DER: what stands behind the one header of such keys in it.
pub(crate) fn public_key(certificate: &[u8]) -> Option<&[u8]> {
    /// id-ecPublicKey's curve prime256v1, then BIT STRING of 66 bytes, none unused.
    const HEADER: [u8; 13] = [
        0x06, 0x08, 0x2A, 0x86, 0x48, 0xCE, 0x3D, 0x03, 0x01, 0x07, 0x03, 0x42, 0x00,
    ];
    let mut places = certificate
        .windows(HEADER.len())
        .enumerate()
        .filter(|(_, window)| *window == HEADER)
        .map(|(at, _)| at + HEADER.len());
    match (places.next(), places.next()) {
        (Some(at), None) => certificate
            .get(at..at + 65)
            .filter(|key| key.first() == Some(&4)),
        _ => None,
    }
}
