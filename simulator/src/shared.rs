//! A secret that several machines share, from which HKDF-SHA256 (RFC 5869) derives one value per label.
//!
//! The secret is used only as HKDF input and has no `Debug`. It and the derived values are zeroized on drop.

use hkdf::Hkdf;
use k256::elliptic_curve::zeroize::Zeroizing;
use sha2::Sha256;

/// Domain separator from other uses of the same secret.
const SALT: &[u8] = b"synod-shared-secret/v1";

/// `N` secret bytes that machines agree on beforehand.
pub struct SharedSecret<const N: usize>(Zeroizing<[u8; N]>);

impl<const N: usize> SharedSecret<N> {
    /// Takes ownership of the secret bytes.
    pub fn new(bytes: [u8; N]) -> Self {
        Self(Zeroizing::new(bytes))
    }

    /// The raw secret, for displaying it to the user. Do not copy or send it.
    pub fn expose(&self) -> &[u8; N] {
        &self.0
    }

    /// Derives 32 bytes for `label`. A derived value reveals neither the secret nor the values of other labels.
    pub fn derive(&self, label: &str) -> Zeroizing<[u8; 32]> {
        let mut derived = Zeroizing::new([0; 32]);
        Hkdf::<Sha256>::new(Some(SALT), &*self.0)
            .expand(label.as_bytes(), &mut *derived)
            .expect("32 bytes are far below the limit of 255 hashes");
        derived
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_values_follow_rfc_5869_and_differ_by_label_and_secret() {
        let secret = SharedSecret::new([7; 10]);
        let seed = secret.derive("seed");
        assert_ne!(*seed, *secret.derive("door"));
        assert_ne!(*seed, *SharedSecret::new([8; 10]).derive("seed"));
        // python3: hmac(hmac(SALT, ikm), b"seed" + b"\1")
        assert_eq!(hex::encode(*seed), GOLDEN);
    }

    const GOLDEN: &str = "1097a7ca4169ee92488f1180776e95ddc617f3b1154c89234e4f3baab7bdb8b5";
}
