//! Recognises a client's certificate that is too old to verify.
//!
//! webpki reads only X.509 version 3, and offers no safe way to validate an older certificate. Its holder would get a
//! TLS alert that names no cause. So the handshake checks only that such a client holds the key, and the request is
//! then refused with [`OLD_VERSION`].

use x509_cert::der::{Decode, Encode};
use x509_cert::{Certificate, Version};

/// The cause and the fix, without a final period.
pub const OLD_VERSION: &str = "it is not X.509 version 3, because it has no extensions. Sign the same request again, \
    and add this to `openssl x509 -req`: -extfile <(echo extendedKeyUsage=clientAuth)";

/// Whether the certificate is of X.509 version 1 or 2.
pub fn has_old_version(certificate: &[u8]) -> bool {
    key_if_old(certificate).is_some()
}

pub(crate) fn key_if_old(certificate: &[u8]) -> Option<Vec<u8>> {
    let certificate = Certificate::from_der(certificate).ok()?;
    let fields = certificate.tbs_certificate();
    let key = fields.subject_public_key_info().to_der().ok()?;
    (fields.version() != Version::V3).then_some(key)
}
