//! Lets a client keep its `ca.pem` through a key rotation.
//!
//! A rotation destroys the CA's key. So `ca.pem` also holds a root whose key the guest agent still serves in later
//! epochs. After a rotation, that root certifies the new CA, and the roots of earlier epochs certify it in turn. The
//! chain is linear because OpenSSL does not try a second path.

use super::key::{CaKey, Point};
use super::{ClusterCa, ca_params, fault};
use crate::tls::TlsFault;
use rcgen::{BasicConstraints, CertificateParams, Issuer, PublicKeyData};
use synod_wire::ClusterId;

/// The root certificate of one root epoch of the KMS. It has no `Debug`, because it holds the key.
pub struct EpochRoot {
    params: CertificateParams,
    key: CaKey,
}

impl EpochRoot {
    /// The earlier roots that a chain can reach. rustls accepts at most this many intermediate certificates.
    pub const EARLIER_MAX: u32 = 6;

    /// The same arguments always give the same certificate.
    pub fn new(secret: &[u8; 32], cluster: ClusterId, epoch: u32) -> Result<Self, TlsFault> {
        let name = format!("Synod root {epoch} {:.32}", cluster.to_string());
        Ok(Self {
            params: ca_params(&name, BasicConstraints::Unconstrained),
            key: CaKey::new(secret)?,
        })
    }
}

impl ClusterCa {
    /// Sets the roots of the current epoch and of the earlier ones, newest first.
    pub fn set_roots(&mut self, roots: &[EpochRoot]) -> Result<(), TlsFault> {
        let Some((current, earlier)) = roots.split_first() else {
            return Ok(());
        };
        let (mut subject, mut chain) = ((&self.params, &self.key), Vec::new());
        for root in earlier {
            let mut params = subject.0.clone();
            params.use_authority_key_identifier_extension = true;
            let issuer = Issuer::from_params(&root.params, &root.key);
            let certificate = params.signed_by(&Point(subject.1.der_bytes()), &issuer);
            chain.push(certificate.map_err(fault)?.der().clone());
            subject = (&root.params, &root.key);
        }
        let own = self.params.self_signed(&self.key).map_err(fault)?;
        let root = current.params.self_signed(&current.key).map_err(fault)?;
        (self.pem, self.chain) = (own.pem() + &root.pem(), chain);
        Ok(())
    }
}
