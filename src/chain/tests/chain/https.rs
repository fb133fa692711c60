//! An RPC endpoint behind TLS, with a real chain, a real handshake and its own root certificate.

use crate::common::{Kms, deploy, devchain, settings, url};
use k256::sha2::{Digest as _, Sha256};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, PublicKeyData as _};
use std::sync::Arc;
use synod_chain::{Chain, ChainError, ChainSettings, Roots, pinned_client};
use synod_wire::{Address, Hash};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, rustls};

/// Takes TLS off before `target`; its certificate is for `name`. Returns port and root.
async fn terminator(name: &str, target: String) -> (u16, String) {
    let root_key = KeyPair::generate().unwrap();
    let mut root = CertificateParams::new(Vec::new()).unwrap();
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root_pem = root.self_signed(&root_key).unwrap().pem();
    let key = KeyPair::generate().unwrap();
    let leaf = CertificateParams::new(vec![name.to_owned()]).unwrap();
    let leaf = leaf.signed_by(&key, &Issuer::new(root, root_key)).unwrap();
    let provider = Arc::new(synod_tls::provider());
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der());
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![leaf.der().clone()], key.into())
        .unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((tcp, _)) = listener.accept().await {
            let (acceptor, target) = (acceptor.clone(), target.clone());
            tokio::spawn(async move {
                // whoever does not trust us hangs up, and is looked at from the other side
                if let Ok(mut client) = acceptor.accept(tcp).await {
                    let mut server = TcpStream::connect(target).await.unwrap();
                    let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
                }
            });
        }
    });
    (port, root_pem)
}

async fn refused(settings: &ChainSettings) -> String {
    let error = Chain::connect(settings).await.err().unwrap();
    assert!(matches!(error, ChainError::Unavailable { .. }), "{error}");
    error.to_string()
}

#[tokio::test]
async fn contract_is_read_over_tls_from_a_trusted_endpoint() {
    let running = devchain(None).await;
    let deployed = deploy(&url(&running), &Kms::new()).await;
    let contract = deployed.domain().contract;
    let target = running.address().to_string();
    let (port, root) = terminator("localhost", target.clone()).await;
    let https = ChainSettings {
        roots: Roots::from_pem(&root).unwrap(),
        ..settings(&format!("https://localhost:{port}"), contract)
    };
    let chain = Chain::connect(&https).await.unwrap();
    assert_eq!(chain.view().await.unwrap().members.len(), 0);

    // the same endpoint, when only the public roots count
    let public = ChainSettings {
        roots: Roots::default(),
        ..https.clone()
    };
    let why = refused(&public).await;
    assert!(why.contains("UnknownIssuer"), "{why}");
    // somebody with a certificate for another name
    let (port, root) = terminator("rpc.example", target.clone()).await;
    let other = ChainSettings {
        rpc: format!("https://localhost:{port}"),
        roots: Roots::from_pem(&root).unwrap(),
        ..https.clone()
    };
    let why = refused(&other).await;
    assert!(why.contains("not valid for name"), "{why}");
    // somebody who speaks no TLS
    let clear = ChainSettings {
        rpc: format!("https://{target}"),
        ..https
    };
    refused(&clear).await;
}

/// Serves one TLS connection with `certificate`, signs the handshake with `key`, and returns the URL.
async fn serve_once(certificate: &rcgen::Certificate, key: &KeyPair) -> String {
    let provider = Arc::new(synod_tls::provider());
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(key.serialize_der());
    let key = provider.key_provider.load_private_key(key.into()).unwrap();
    let pair = rustls::sign::CertifiedKey::new(vec![certificate.der().clone()], key);
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(rustls::sign::SingleCertAndKey::from(pair)));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        let (tcp, _) = listener.accept().await?;
        let mut stream = TlsAcceptor::from(Arc::new(config)).accept(tcp).await?;
        stream.read_u8().await?;
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await?;
        stream.flush().await?;
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
    });
    url
}

#[tokio::test]
async fn a_pinned_client_accepts_only_a_server_that_holds_a_pinned_key() {
    let (key, other_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let params = CertificateParams::new(Vec::new()).unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let pin = Hash(Sha256::digest(key.subject_public_key_info()).into());
    let other_pin = Hash([7; 32]);
    for (pins, signer, accepted) in [
        (&[other_pin, pin][..], &key, true),
        (&[other_pin], &key, false),
        (&[], &key, false),
        // a copy of the certificate without its private key
        (&[pin], &other_key, false),
    ] {
        let url = serve_once(&certificate, signer).await;
        let client = pinned_client(pins).unwrap().build().unwrap();
        let response = client.get(url).send().await;
        assert_eq!(response.is_ok(), accepted, "{pins:?}: {response:?}");
    }
}

#[test]
fn roots_must_contain_at_least_one_certificate() {
    for text in [
        "",
        "not PEM",
        "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n",
    ] {
        assert!(Roots::from_pem(text).is_err(), "{text:?}");
    }
}

#[tokio::test]
async fn other_schemes_are_refused_before_anything_is_sent() {
    for rpc in [
        "ftp://localhost",
        "wss://user:secret@localhost/key",
        "localhost:8545",
    ] {
        let error = Chain::connect(&settings(rpc, Address([1; 20]))).await;
        let error = error.err().unwrap();
        assert!(matches!(error, ChainError::RpcAddress { .. }), "{error}");
        assert!(!error.to_string().contains("secret"), "{error}");
    }
}
