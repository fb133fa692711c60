//! The names of releases 0.1.0 and 0.2.0, which called a trust root an anchor.

pub use anchor::{Anchor, AnchorClass, Anchors};

/// The released path of the trust roots.
pub mod anchor {
    pub use crate::{
        INTEL_ROOT, RootClass as AnchorClass, TrustRoot as Anchor, TrustRoots as Anchors,
    };
}

#[doc(hidden)]
impl crate::Policy {
    /// The released name of [`Self::trust_roots`].
    pub fn anchors(&self) -> Anchors {
        self.trust_roots()
    }
}
