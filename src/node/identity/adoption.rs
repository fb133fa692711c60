//! The owner's signature that adopts this node's wallet and instance. It arrives over HTTP, is stored on disk, and is
//! valid until the token's adoption number changes.

use super::absence::Absence;
use crate::datadir::{DataDir, DataDirError};
use crate::lock;
pub use crate::observe::status::Asked;
use std::sync::{Arc, Mutex};
use synod_chain::{Chain, ChainError};
use synod_wire::ballot::Domain;
use synod_wire::key::signer;

impl Asked {
    fn digest(&self, domain: &Domain) -> [u8; 32] {
        domain.adoption_digest(self.token, self.wallet, self.instance_id, self.number)
    }

    /// The signature in the contract's form, if the owner's key made it. Hardware wallets end a signature with 0 or 1,
    /// and the contract wants 27 or 28.
    pub(crate) fn by_key(&self, domain: &Domain, signature: &[u8]) -> Option<Vec<u8>> {
        let signed = signer(&self.digest(domain), signature) == Some(self.owner);
        let (last, rest) = signature.split_last().filter(|_| signed)?;
        let last = if *last < 27 { last + 27 } else { *last };
        Some([rest, &[last]].concat())
    }
}

/// The stored signature, if there is one.
pub struct Adoption {
    disk: Arc<DataDir>,
    signature: Mutex<Option<Vec<u8>>>,
    pub(crate) absence: Absence,
}

impl Adoption {
    /// Loads it from the data directory.
    pub fn open(disk: Arc<DataDir>) -> Result<Self, DataDirError> {
        let signature = Mutex::new(disk.adoption()?);
        Ok(Self {
            disk,
            signature,
            absence: Absence::default(),
        })
    }

    /// The stored signature, if it is the owner's and covers exactly `asked`.
    pub async fn signature(
        &self,
        chain: &Chain,
        asked: &Asked,
    ) -> Result<Option<Vec<u8>>, ChainError> {
        let Some(signature) = lock(&self.signature).clone() else {
            return Ok(None);
        };
        if let Some(signature) = asked.by_key(&chain.domain(), &signature) {
            return Ok(Some(signature));
        }
        let signed = signed(chain, asked, &signature).await?;
        Ok(signed.then_some(signature))
    }

    /// Durably replaces the signature.
    pub fn keep(&self, signature: Vec<u8>) -> Result<(), DataDirError> {
        self.disk.keep_adoption(&signature)?;
        *lock(&self.signature) = Some(signature);
        Ok(())
    }
}

/// Whether the owner signed, with a key or as a contract (EIP-1271).
pub async fn signed(chain: &Chain, asked: &Asked, signature: &[u8]) -> Result<bool, ChainError> {
    let digest = asked.digest(&chain.domain());
    chain.signed_by(asked.owner, digest, signature).await
}
