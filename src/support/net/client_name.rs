//! The user that a client certificate names.

use rustls::ServerConnection;
use x509_cert::Certificate;
use x509_cert::der::Decode;
use x509_cert::der::oid::db::rfc4519::COMMON_NAME;

/// The common name of the client's certificate, which the caller must have verified. A subject with several counts as
/// having none, because programs disagree on which one applies.
pub fn common_name(session: &ServerConnection) -> Option<String> {
    let leaf = Certificate::from_der(session.peer_certificates()?.first()?).ok()?;
    let subject = leaf.tbs_certificate().subject();
    let name = subject.common_name().ok()??;
    (subject.iter().filter(|it| it.oid == COMMON_NAME).count() == 1).then(|| name.into())
}
