//! A self-signed certificate is accepted only if the evidence names its key.

use super::formats::outcome;
use super::node::{Member, json, request_target, respond};
use super::{REFUSED, SIMULATED, challenge, policy_for, text, verify};
use std::sync::Arc;
use synod_attest::report_data::Nonce;
use synod_net::tls::TlsIdentity;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// Serves HTTPS with the certificate of `identity`, and valid evidence that names the key `named`.
async fn serve(member: Arc<Member>, identity: &TlsIdentity, named: [u8; 32]) -> String {
    let acceptor = TlsAcceptor::from(identity.serving(b"http/1.1").unwrap());
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            // The client's first handshake requires a public CA, and fails.
            let Ok(mut stream) = acceptor.accept(tcp).await else {
                continue;
            };
            let target = request_target(&mut stream).await;
            let nonce = target.strip_prefix("/attestation?nonce=");
            let nonce = Nonce::Challenge(nonce.map_or([1; 32], challenge));
            let document = member.document_with_tls_key(nonce, named).await;
            respond(&mut stream, json(document.to_json())).await;
        }
    });
    url
}

#[tokio::test]
async fn the_key_of_a_self_signed_connection_must_be_the_one_in_the_evidence() {
    let member = Arc::new(Member::boot().await);
    let policy = policy_for(&member).await;
    let (node, proxy) = (TlsIdentity::generate(), TlsIdentity::generate());
    let (node, proxy) = (node.unwrap(), proxy.unwrap());
    for (server, code, tls_key) in [(&node, SIMULATED, "passed"), (&proxy, REFUSED, "failed")] {
        let url = serve(member.clone(), server, node.spki_hash().0).await;
        for options in [&[][..], &["--stored", "--any-age"]] {
            let args = [
                &[url.as_str(), "--policy", text(&policy), "--json"],
                options,
            ]
            .concat();
            let report = verify(&args).await.with(code).json();
            assert_eq!(outcome(&report, "TLS key"), tls_key, "{report:#}");
            assert_eq!(outcome(&report, "report data"), "passed", "{report:#}");
        }
    }
}
