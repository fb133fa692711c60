//! HTTPS to a node whose certificate no public CA has signed, as with `--http-tls self`.
//!
//! The handshake proves only that the server holds the certificate's key. The caller must require that the evidence
//! names this key, or anybody could relay the evidence of another node.

use synod_api::client::{Client, Response, Url};

/// A client that accepts any certificate whose key signs the handshake.
#[cfg(feature = "tls")]
pub(super) fn client(url: &Url) -> anyhow::Result<Client> {
    let config = synod_net::tls::TlsIdentity::generate()?.dialling(None, true)?;
    let mut config = std::sync::Arc::unwrap_or_clone(config);
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    let builder = reqwest::Client::builder().tls_backend_preconfigured(config);
    Ok(Client::with_transport(url.clone(), builder.tls_info(true))?)
}

/// SHA-256 of the SubjectPublicKeyInfo of the connection that carried this response.
#[cfg(feature = "tls")]
pub(super) fn key_hash(response: &Response) -> anyhow::Result<[u8; 32]> {
    use anyhow::Context;
    let info = response.extensions().get::<reqwest::tls::TlsInfo>();
    let certificate = info.and_then(reqwest::tls::TlsInfo::peer_certificate);
    let certificate = certificate.context("the server presented no TLS certificate")?;
    Ok(synod_net::tls::spki_hash(&certificate.into())?.0)
}

pub(super) const UNSUPPORTED: &str =
    "this build does not support https://. Rebuild it with the `tls` feature";

#[cfg(not(feature = "tls"))]
pub(super) fn client(_: &Url) -> anyhow::Result<Client> {
    anyhow::bail!(UNSUPPORTED)
}

#[cfg(not(feature = "tls"))]
pub(super) fn key_hash(_: &Response) -> anyhow::Result<[u8; 32]> {
    anyhow::bail!(UNSUPPORTED)
}
