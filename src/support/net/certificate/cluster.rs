//! The cluster's certificate authority. Its key comes from a secret that only instances of the app can derive, so every
//! node has the same root certificate at every start.
//!
//! dstack's `GetTlsKey` cannot replace it. Its root certifies any name for any app of the KMS. Its app CA is not
//! self-signed, which OpenSSL requires of a trust anchor by default. Its leaves have no Authority Key Identifier, which
//! Python requires since 3.13.

mod epochs;
mod key;

pub use epochs::EpochRoot;

use crate::tls::TlsFault;
use key::{CaKey, Point};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyUsagePurpose, SerialNumber,
};
use rustls::pki_types::CertificateDer;
use sha2::{Digest, Sha256};
use std::time::{Duration, UNIX_EPOCH};
use synod_wire::ClusterId;

const LEAF_LIFETIME: Duration = Duration::from_secs(30 * 86_400);
/// A leaf starts this much earlier, for clients whose clocks are behind.
const BACKDATE_S: u64 = 86_400;
/// A time in the year 9000, which keeps a wrong clock within the range of X.509.
const NOW_MAX_S: u64 = 221_900_000_000;

/// A self-signed root that certifies the API keys of one cluster's nodes. It has no `Debug`, because it holds the key.
pub struct ClusterCa {
    params: CertificateParams,
    key: CaKey,
    pem: String,
    /// What a node sends after its own certificate.
    pub(super) chain: Vec<CertificateDer<'static>>,
}

impl ClusterCa {
    /// The same arguments always give the same certificate, because the dates are fixed and signing follows RFC 6979.
    pub fn new(secret: &[u8; 32], cluster: ClusterId) -> Result<Self, TlsFault> {
        let key = CaKey::new(secret)?;
        let name = format!("Synod CA {:.32}", cluster.to_string());
        let params = ca_params(&name, BasicConstraints::Constrained(0));
        Ok(Self {
            pem: params.self_signed(&key).map_err(fault)?.pem(),
            params,
            key,
            chain: Vec::new(),
        })
    }

    /// The root certificate, which clients must trust.
    pub fn pem(&self) -> &str {
        &self.pem
    }

    /// A server certificate for the P-256 key with this public point.
    pub(super) fn certify(
        &self,
        point: &[u8],
        names: &[String],
        now_s: u64,
    ) -> Result<CertificateDer<'static>, TlsFault> {
        let mut params = CertificateParams::new(names).map_err(fault)?;
        params.distinguished_name = common_name("Synod node");
        let now_s = now_s.min(NOW_MAX_S);
        params.not_before =
            (UNIX_EPOCH + Duration::from_secs(now_s.saturating_sub(BACKDATE_S))).into();
        params.not_after = (UNIX_EPOCH + Duration::from_secs(now_s) + LEAF_LIFETIME).into();
        // By default, all certificates of one key would have the same serial number, which Firefox rejects.
        let serial = Sha256::new_with_prefix(point).chain_update(now_s.to_be_bytes());
        params.serial_number = Some(SerialNumber::from_slice(&serial.finalize()[..16]));
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        let issuer = Issuer::from_params(&self.params, &self.key);
        let certificate = params.signed_by(&Point(point), &issuer);
        Ok(certificate.map_err(fault)?.der().clone())
    }
}

fn ca_params(name: &str, depth: BasicConstraints) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(name);
    params.not_before = rcgen::date_time_ymd(2025, 1, 1);
    params.not_after = rcgen::date_time_ymd(2125, 1, 1);
    params.is_ca = IsCa::Ca(depth);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}

fn common_name(text: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::CommonName, text);
    name
}

fn fault(why: rcgen::Error) -> TlsFault {
    TlsFault(why.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{TlsIdentity, spki_hash};
    use rustls::RootCertStore;
    use rustls::client::WebPkiServerVerifier;
    use rustls::client::danger::ServerCertVerifier;
    use rustls::pki_types::pem::PemObject;
    use rustls::pki_types::{ServerName, UnixTime};
    use std::sync::Arc;
    use synod_wire::Address;

    const NOW_S: u64 = 1_800_000_000;

    fn ca(secret: u8) -> ClusterCa {
        ClusterCa::new(&[secret; 32], ClusterId::of(1, Address([7; 20]))).unwrap()
    }

    fn accepts(root: &ClusterCa, leaf: &CertificateDer<'_>, name: &str, now_s: u64) -> bool {
        accepts_chain(root, std::slice::from_ref(leaf), name, now_s)
    }

    fn accepts_chain(
        root: &ClusterCa,
        chain: &[CertificateDer<'_>],
        name: &str,
        now_s: u64,
    ) -> bool {
        let mut roots = RootCertStore::empty();
        for root in CertificateDer::pem_slice_iter(root.pem().as_bytes()) {
            roots.add(root.unwrap()).unwrap();
        }
        let provider = Arc::new(synod_tls::provider());
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        let name = ServerName::try_from(name).unwrap();
        let now = UnixTime::since_unix_epoch(Duration::from_secs(now_s));
        let verifier = verifier.build().unwrap();
        let verified = verifier.verify_server_cert(&chain[0], &chain[1..], &name, &[], now);
        verified.is_ok()
    }

    #[test]
    fn every_start_has_the_same_root_and_it_certifies_the_attested_key() {
        assert_eq!(ca(1).pem(), ca(1).pem());
        let own = TlsIdentity::generate().unwrap();
        let names = ["node.example".to_owned(), "::1".to_owned()];
        let leaf = ca(1).certify(own.public_point(), &names, NOW_S).unwrap();
        assert_eq!(spki_hash(&leaf).unwrap(), own.spki_hash());
        assert!(accepts(&ca(1), &leaf, "node.example", NOW_S - 3_600));
        assert!(accepts(&ca(1), &leaf, "::1", NOW_S + 29 * 86_400));
        assert!(!accepts(&ca(1), &leaf, "::1", NOW_S + 31 * 86_400));
        assert!(!accepts(&ca(1), &leaf, "other.example", NOW_S));
        assert!(!accepts(&ca(2), &leaf, "node.example", NOW_S));
    }

    /// The CA of a node that has booted in this root epoch.
    fn ca_in(epoch: u8) -> ClusterCa {
        let cluster = ClusterId::of(1, Address([7; 20]));
        let root = |it: u8| EpochRoot::new(&[100 + it; 32], cluster, it.into()).unwrap();
        let epochs = (0..=epoch).rev().take(1 + EpochRoot::EARLIER_MAX as usize);
        let mut ca = ca(1 + epoch);
        ca.set_roots(&Vec::from_iter(epochs.map(root))).unwrap();
        ca
    }

    #[test]
    fn a_client_keeps_its_roots_for_six_rotations_and_new_roots_refuse_old_keys() {
        let own = TlsIdentity::generate().unwrap();
        let connects = |client: &ClusterCa, node: ClusterCa| {
            let leaf = node.certify(own.public_point(), &["::1".to_owned()], NOW_S);
            let chain = [vec![leaf.unwrap()], node.chain].concat();
            accepts_chain(client, &chain, "::1", NOW_S)
        };
        for (client, node, is_accepted) in [
            (0, 0, true),
            (0, 1, true),
            (0, 6, true),
            (0, 7, false),
            (5, 7, true),
            (7, 7, true),
            (1, 0, false),
            (7, 6, false),
        ] {
            assert_eq!(
                connects(&ca_in(client), ca_in(node)),
                is_accepted,
                "{client} to {node}"
            );
        }
        // Release 0.3.0 handed out only the CA.
        assert!(ca_in(0).pem().starts_with(ca(1).pem()));
        assert!(connects(&ca(1), ca_in(0)) && !connects(&ca(1), ca_in(1)));
    }

    #[test]
    fn a_wrong_clock_does_not_panic() {
        let own = TlsIdentity::generate().unwrap();
        for now_s in [0, u64::MAX] {
            ca(1).certify(own.public_point(), &[], now_s).unwrap();
        }
    }
}
