//! Key rotation. The KMS's link has dstack's format, but the derivation of later epochs' keys is the simulator's own.

use crate::keys;
use k256::ecdsa::SigningKey;

/// How often a KMS's root and an app's keys have been rotated.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Epoch {
    /// A new root changes all keys, the root of the certificates and the `key-provider` event.
    pub root: u32,
    /// A new app epoch changes only the app's keys.
    pub app: u32,
}

impl Epoch {
    /// Both start at 0.
    pub fn new(root: u32, app: u32) -> Self {
        Self { root, app }
    }

    /// The seed of the KMS's own keys.
    pub(crate) fn kms_seed(self, seed: &[u8; 32]) -> [u8; 32] {
        match self.root {
            0 => *seed,
            root => keys::from_seed(seed, "root-epoch", root),
        }
    }

    /// Signs the Keccak-256 hash of these parts with the KMS root of the world that has this seed.
    pub fn sign_as_kms(self, seed: &[u8; 32], parts: &[&[u8]]) -> [u8; 65] {
        keys::sign(
            &keys::secp256k1_from_seed(&self.kms_seed(seed), "kms-root"),
            parts,
        )
    }

    /// The app root key, and the KMS's signature over it.
    pub(crate) fn app_keys(
        self,
        seed: &[u8; 32],
        app_id: &[u8; 20],
    ) -> Option<(SigningKey, Vec<u8>)> {
        let kms = keys::secp256k1_from_seed(&self.kms_seed(seed), "kms-root");
        if self.app == 0 {
            let root = keys::app_root(&kms, app_id)?;
            let link = keys::link_app(&kms, app_id, &root);
            return Some((root, link.to_vec()));
        }
        let epoch = self.app.to_be_bytes();
        let root = keys::derive(&kms.to_bytes(), &[app_id, b"app-key", &epoch]);
        let root = SigningKey::from_slice(&root).ok()?;
        let public = keys::compressed(&root);
        let link = keys::sign(&kms, &[b"dstack-kms-issued-v2:", app_id, &epoch, &public]);
        Some((root, link.to_vec()))
    }
}
