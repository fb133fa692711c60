//! A CA file with which stock clients accept one application and no other.
//!
//! The KMS's root would accept every application, and each can choose any name. The app's own CA signs only for its app
//! id, but OpenSSL needs a self-signed root. So a new root signs that CA's name and key, and the root's key is dropped.

use crate::tls::TlsFault;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use rcgen::{PublicKeyData, SignatureAlgorithm};
use x509_cert::Certificate;
use x509_cert::der::Decode;

/// dstack derives every app's CA key on P-256.
struct CaKey<'a>(&'a [u8]);

impl PublicKeyData for CaKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &rcgen::PKCS_ECDSA_P256_SHA256
    }
}

/// Returns PEM for the second certificate of a verified chain.
pub fn ca_file(app_ca: &[u8]) -> Result<String, TlsFault> {
    write(app_ca).map_err(|why| TlsFault(format!("cannot export the application's CA: {why}")))
}

fn write(app_ca: &[u8]) -> Result<String, Box<dyn std::error::Error>> {
    let (certificate, root_key) = (Certificate::from_der(app_ca)?, KeyPair::generate()?);
    let (mut root, mut copy) = (authority(1), authority(0));
    let serial = hex::encode(&root_key.der_bytes()[1..9]);
    root.distinguished_name.push(
        DnType::CommonName,
        format!("Synod application root {serial}"),
    );
    for part in certificate.tbs_certificate().subject().iter() {
        let kind = DnType::from_oid(&Vec::from_iter(part.oid.arcs().map(u64::from)));
        copy.distinguished_name
            .push(kind, str::from_utf8(part.value.value())?);
    }
    copy.use_authority_key_identifier_extension = true;
    let key = certificate
        .tbs_certificate()
        .subject_public_key_info()
        .subject_public_key
        .raw_bytes();
    let copy = copy.signed_by(&CaKey(key), &Issuer::from_params(&root, &root_key))?;
    Ok(copy.pem() + &root.self_signed(&root_key)?.pem())
}

fn authority(cas_below: u8) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(cas_below));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
}
