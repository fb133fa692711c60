//! Attested callers: which client certificates name an app, and what an app may call.

mod client_ca;

use super::*;
use crate::http::request::requester::Requester;
use crate::http::table::Permission;
use axum::http::Method;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, HandshakeKind};
use synod_net::certificate::AppPolicy;
use synod_net::tls::{TlsIdentity, spki_hash};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

const NOBODY: &str = "None";

/// A certificate followed by those of its issuers, and its key.
struct Chain {
    params: CertificateParams,
    key: KeyPair,
    certificates: Vec<CertificateDer<'static>>,
}

impl Chain {
    fn self_signed(params: CertificateParams) -> Self {
        let key = KeyPair::generate().unwrap();
        let certificates = vec![params.self_signed(&key).unwrap().der().clone()];
        Self {
            params,
            key,
            certificates,
        }
    }

    fn kms() -> Self {
        Self::self_signed(ca("Dstack KMS CA", 1, &[]))
    }

    fn issue(&self, params: CertificateParams) -> Self {
        let key = KeyPair::generate().unwrap();
        let issuer = Issuer::from_params(&self.params, &self.key);
        let mut certificates = vec![params.signed_by(&key, &issuer).unwrap().der().clone()];
        certificates.extend(self.certificates.iter().cloned());
        Self {
            params,
            key,
            certificates,
        }
    }

    fn app_ca(&self, id: u8) -> Self {
        self.issue(ca("Dstack App CA", 0, &[id; 20]))
    }

    fn app(&self, id: u8) -> Self {
        self.app_ca(id).issue(leaf(&[id; 20]))
    }

    /// The same leaf and key, with the whole chain of another issuer.
    fn claiming(mut self, issuer: &Self) -> Self {
        self.certificates.truncate(1);
        self.certificates
            .extend(issuer.certificates.iter().cloned());
        self
    }
}

fn named(name: &str, app_id: &[u8]) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    if !app_id.is_empty() {
        let content = [&[4, app_id.len() as u8], app_id].concat();
        let extension =
            CustomExtension::from_oid_content(&[1, 3, 6, 1, 4, 1, 62397, 1, 3], content);
        params.custom_extensions.push(extension);
    }
    params
}

fn ca(name: &str, depth: u8, app_id: &[u8]) -> CertificateParams {
    let mut params = named(name, app_id);
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(depth));
    params
}

fn leaf(app_id: &[u8]) -> CertificateParams {
    let mut params = named("client", app_id);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
}

fn policy(kms: &Chain) -> AppPolicy {
    AppPolicy::new([spki_hash(&kms.certificates[0]).unwrap()].into(), 1_000)
}

/// Serves the API over TLS, and `GET /whoami`, which shows the request's namespace.
async fn serve_apps(policy: Option<AppPolicy>, access: Access) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let certificates = Certificate::Own.show(&TlsIdentity::generate().unwrap());
    let certificates = Some(certificates.unwrap().with_apps(policy));
    let whoami = |requester: Requester| async move { format!("{:?}", requester.app()) };
    let mut route = Route::new(Method::GET, "/whoami", whoami, ());
    route.permission = Permission::Namespaced;
    let (routes, for_ever) = (vec![route], std::future::pending());
    let serving = serve_node(
        listener,
        certificates,
        Memory::new(),
        routes,
        None,
        access,
        for_ever,
    );
    tokio::spawn(serving);
    address
}

/// A client that resumes sessions if the server lets it.
fn client(chain: Option<&Chain>) -> TlsConnector {
    let any_server = TlsIdentity::generate().unwrap().dialling(None, false);
    let mut config = ClientConfig::clone(&any_server.unwrap());
    config.alpn_protocols = vec![b"http/1.1".to_vec()];
    config.resumption = rustls::client::Resumption::default();
    config.client_auth_cert_resolver = match chain {
        Some(chain) => {
            let key = PrivateKeyDer::try_from(chain.key.serialize_der()).unwrap();
            let key = rustls::crypto::ring::sign::any_ecdsa_type(&key).unwrap();
            let key = CertifiedKey::new(chain.certificates.clone(), key);
            Arc::new(SingleCertAndKey::from(key))
        }
        None => {
            let plain = ClientConfig::builder_with_provider(Arc::clone(config.crypto_provider()));
            let plain = plain.with_safe_default_protocol_versions().unwrap();
            let plain = plain.with_root_certificates(rustls::RootCertStore::empty());
            plain.with_no_client_auth().client_auth_cert_resolver
        }
    };
    TlsConnector::from(Arc::new(config))
}

async fn connect(address: SocketAddr, client: &TlsConnector) -> TlsStream<TcpStream> {
    let tcp = TcpStream::connect(address).await.unwrap();
    let name = ServerName::from(address.ip());
    client.connect(name, tcp).await.unwrap()
}

fn request(line: &str, header: &str) -> Vec<u8> {
    format!("{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{header}\r\n\r\n").into()
}

async fn call(address: SocketAddr, chain: Option<&Chain>, line: &str, header: &str) -> Answer {
    let stream = connect(address, &client(chain)).await;
    speak(stream, &request(line, header)).await
}

async fn whoami(address: SocketAddr, chain: Option<&Chain>) -> Answer {
    call(address, chain, "GET /whoami", "X: y").await
}

fn app(id: u8) -> String {
    format!("{:?}", Some(Address([id; 20])))
}

#[tokio::test]
async fn only_a_valid_chain_under_a_configured_root_names_an_app() {
    let (kms, foreign) = (Chain::kms(), Chain::kms());
    let address = serve_apps(Some(policy(&kms)), open_here(&[])).await;
    assert_eq!(whoami(address, Some(&kms.app(1))).await.body, app(1));
    assert_eq!(whoami(address, Some(&kms.app(2))).await.body, app(2));
    assert_eq!(whoami(address, None).await.body, NOBODY);

    let unrelated = Chain::self_signed(leaf(&[]));
    assert_eq!(whoami(address, Some(&unrelated)).await.body, NOBODY);

    let (own_ca, own) = (kms.app_ca(1), || leaf(&[1; 20]));
    let (mut expired, mut early, mut server_only, mut twice) = (own(), own(), own(), own());
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    early.not_before = rcgen::date_time_ymd(3001, 1, 1);
    server_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    twice
        .custom_extensions
        .extend(leaf(&[2; 20]).custom_extensions);
    let mut foreign_ca = foreign.app(1);
    foreign_ca.certificates[2] = kms.certificates[0].clone();
    let mut rootless = kms.app(1);
    rootless.certificates.pop();
    let (no_id, short) = (ca("CA", 0, &[]), ca("CA", 0, &[1; 19]));
    for (fault, chain) in [
        ("another root", foreign.app(1)),
        ("no root", rootless),
        ("self-signed", Chain::self_signed(own())),
        ("signed by the root", kms.issue(own())),
        ("an unused CA", kms.issue(own()).claiming(&own_ca)),
        ("signed by a leaf", kms.app(2).issue(own())),
        ("another KMS's app CA", foreign_ca),
        (
            "not signed by the CA",
            Chain::self_signed(own()).claiming(&own_ca),
        ),
        ("another app's CA", kms.app_ca(2).issue(own())),
        ("a swapped CA", kms.app_ca(2).issue(own()).claiming(&own_ca)),
        ("expired", own_ca.issue(expired)),
        ("not valid yet", own_ca.issue(early)),
        ("for servers only", own_ca.issue(server_only)),
        ("two ids", own_ca.issue(twice)),
        ("no id in the leaf", own_ca.issue(leaf(&[]))),
        ("no id in the CA", kms.issue(no_id).issue(own())),
        ("a short id", kms.issue(short).issue(leaf(&[1; 19]))),
    ] {
        let answer = whoami(address, Some(&chain)).await;
        assert_eq!(answer.status, 403, "{fault}");
        assert_eq!(answer.problem(403)["code"], "app-forbidden");
    }
    let without_policy = serve_apps(None, open_here(&[])).await;
    assert_eq!(whoami(without_policy, Some(&kms.app(1))).await.body, NOBODY);
}

#[tokio::test]
async fn a_token_does_not_make_an_app_with_an_expired_certificate_an_operator() {
    let (kms, token) = (Chain::kms(), "s3cret".repeat(6));
    let address = serve_apps(Some(policy(&kms)), with_token(&token)).await;
    let mut expired = leaf(&[1; 20]);
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    let chain = kms.app_ca(1).issue(expired);
    let bearer = format!("Authorization: Bearer {token}");
    for line in ["GET /whoami", "POST /increment", "POST /v3/kv/put"] {
        let answer = call(address, Some(&chain), line, &bearer).await;
        assert_eq!(answer.problem(403)["code"], "app-forbidden");
        assert!(answer.body.contains("expired"), "{}", answer.body);
    }
}

#[tokio::test]
async fn a_root_is_pinned_by_its_key() {
    let kms = Chain::kms();
    let address = serve_apps(Some(policy(&kms)), open_here(&[])).await;
    let mut chain = kms.app(1);
    chain.certificates[2] = kms.params.self_signed(&kms.key).unwrap().der().clone();
    assert_ne!(chain.certificates[2], kms.certificates[0]);
    assert_eq!(whoami(address, Some(&chain)).await.body, app(1));
}

#[tokio::test]
async fn a_chain_without_its_key_gets_no_answer() {
    let kms = Chain::kms();
    let address = serve_apps(Some(policy(&kms)), open_here(&[])).await;
    let mut chain = kms.app(1);
    chain.key = KeyPair::generate().unwrap();
    // In TLS 1.3 the client finishes its handshake before the server checks it.
    let mut stream = connect(address, &client(Some(&chain))).await;
    stream.write_all(&request("GET /whoami", "X: y")).await.ok();
    assert!(stream.read_u8().await.is_err());
}

#[tokio::test]
async fn every_connection_proves_its_key_again() {
    let kms = Chain::kms();
    let address = serve_apps(Some(policy(&kms)), open_here(&[])).await;
    let client = client(Some(&kms.app(1)));
    for _ in 0..2 {
        let stream = connect(address, &client).await;
        assert_eq!(
            stream.get_ref().1.handshake_kind(),
            Some(HandshakeKind::Full)
        );
        let answer = speak(stream, &request("GET /whoami", "X: y")).await;
        assert_eq!(answer.body, app(1));
    }
}

#[tokio::test]
async fn an_app_is_never_an_operator() {
    let (kms, token) = (Chain::kms(), "s3cret".repeat(6));
    let (chain, bearer) = (kms.app(1), format!("Authorization: Bearer {token}"));
    let loopback = Access {
        from: Callers::Here(Vec::new()),
        ..with_token(&token)
    };
    for access in [open_here(&[]), loopback, with_token(&token)] {
        let is_open = access.open;
        let address = serve_apps(Some(policy(&kms)), access).await;
        for header in ["X: y", bearer.as_str()] {
            let ask = async |line| call(address, Some(&chain), line, header).await;
            assert_eq!(ask("GET /whoami").await.body, app(1));
            assert_eq!(ask("GET /status").await.status, 200);
            for line in [
                "POST /increment",
                "GET /counter",
                "GET /metrics",
                "GET /events",
                "POST /backup",
                "POST /adoption",
                "POST /recovery",
                "POST /restore/file",
            ] {
                assert_eq!(ask(line).await.problem(403)["code"], "app-forbidden");
            }
        }
        let operator = call(address, None, "GET /whoami", &bearer).await;
        assert_eq!(operator.body, NOBODY);
        let anonymous = whoami(address, None).await;
        assert_eq!(anonymous.status, if is_open { 200 } else { 401 });
    }
}

#[tokio::test]
async fn an_app_that_is_not_listed_is_refused() {
    let kms = Chain::kms();
    let mut policy = policy(&kms);
    policy.allowed = Some([Address([1; 20])].into());
    let address = serve_apps(Some(policy), open_here(&[])).await;
    assert_eq!(whoami(address, Some(&kms.app(1))).await.body, app(1));
    for line in ["GET /whoami", "POST /increment", "POST /v3/kv/range"] {
        let answer = call(address, Some(&kms.app(2)), line, "X: y").await;
        assert_eq!(answer.problem(403)["code"], "app-forbidden");
    }
}

#[tokio::test]
async fn each_app_has_its_own_rate_limit() {
    let kms = Chain::kms();
    let mut policy = policy(&kms);
    policy.rate = 1;
    let address = serve_apps(Some(policy), open_here(&[])).await;
    let busy = kms.app(1);
    let calls = (0..30).map(|_| whoami(address, Some(&busy)));
    let mut calls = futures_util::stream::FuturesUnordered::from_iter(calls);
    let exhaust = async {
        while futures_util::StreamExt::next(&mut calls)
            .await
            .unwrap()
            .status
            != 429
        {}
    };
    tokio::time::timeout(SOON, exhaust).await.expect("a limit");
    assert_eq!(whoami(address, Some(&kms.app(2))).await.body, app(2));
    assert_eq!(whoami(address, None).await.body, NOBODY);
}
