//! The API over TLS. A remote client checks the key that the evidence names, and a local client need not.

use super::*;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, RootCertStore};
use synod_net::tls::TlsIdentity;
use synod_wire::Hash;
use tokio_rustls::TlsConnector;

const OWN: &[u8] = b"http/1.1";

/// A client that knows this key and speaks this inside.
fn knows(key: Hash, speaks: &[u8]) -> TlsConnector {
    let client = TlsIdentity::generate().unwrap();
    let config = client.dialling(Some(key), false).unwrap();
    let mut config = ClientConfig::clone(&config);
    config.alpn_protocols = vec![speaks.to_vec()];
    TlsConnector::from(Arc::new(config))
}

#[tokio::test]
async fn self_signed_node_is_identified_by_the_key_in_its_evidence() {
    let tls = TlsIdentity::generate().unwrap();
    let certificates = Certificate::Own.show(&tls).unwrap();
    let api = api_with(Some(certificates), open_here(&[])).await;
    let dial = async |client: TlsConnector| {
        let tcp = TcpStream::connect(api.address).await.unwrap();
        let name = ServerName::from(api.address.ip());
        client.connect(name, tcp).await
    };
    let request = |scheme: &str| {
        let host = api.address;
        format!(
            "POST /increment HTTP/1.1\r\nHost: {host}\r\nOrigin: {scheme}://{host}\r\nConnection: close\r\n\r\n"
        )
    };
    let stream = dial(knows(tls.spki_hash(), OWN)).await.expect("its key");
    let own_page = speak(stream, request("https").as_bytes()).await;
    assert_eq!(own_page.status, 200, "{}", own_page.body);
    let stream = dial(knows(tls.spki_hash(), OWN)).await.expect("its key");
    speak(stream, request("http").as_bytes()).await.problem(403);
    // another node's key, and a link that somebody led here
    assert!(dial(knows(Hash([1; 32]), OWN)).await.is_err());
    assert!(
        dial(knows(tls.spki_hash(), synod_net::tls::ALPN))
            .await
            .is_err()
    );
    // this machine's own user
    assert_eq!(ask(&api, "GET /status", &[]).await.status, 200);
    assert_eq!(*api.memory.added.lock().unwrap(), 1);
}

/// As any browser does it: it knows an authority and a name, and nothing of evidence.
#[tokio::test]
async fn node_with_an_operator_certificate_is_identified_by_its_name() {
    let key = rcgen::KeyPair::generate().unwrap();
    let named = rcgen::CertificateParams::new(vec!["node1.example".to_owned()]).unwrap();
    let signed = named.self_signed(&key).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let [chain, secret] = ["cert.pem", "key.pem"].map(|name| dir.path().join(name));
    std::fs::write(&chain, signed.pem()).unwrap();
    std::fs::write(&secret, key.serialize_pem()).unwrap();
    let files = CertificateFiles::open(chain, secret).unwrap();
    let tls = TlsIdentity::generate().unwrap();
    let certificates = Certificate::Files(files).show(&tls).unwrap();
    let api = api_with(Some(certificates), open_here(&["node1.example"])).await;

    let mut roots = RootCertStore::empty();
    roots.add(signed.der().clone()).unwrap();
    let provider = Arc::new(synod_tls::provider());
    let client = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let client = TlsConnector::from(Arc::new(client));
    let dial = async |name: &'static str| {
        let tcp = TcpStream::connect(api.address).await.unwrap();
        let name = ServerName::try_from(name).unwrap();
        client.connect(name, tcp).await
    };
    let stream = dial("node1.example").await.expect("its name");
    let request = b"GET /status HTTP/1.1\r\nHost: node1.example\r\nConnection: close\r\n\r\n";
    assert_eq!(speak(stream, request).await.status, 200);
    assert!(dial("node2.example").await.is_err());
}
