//! An operator's client CA opens only what an etcd user may use, and never for an app.

use super::*;
use crate::http::tests::etcd::Starting;
use synod_etcd::{Etcd, Settings};
use synod_net::certificate::{BadClientCa, ClientCa};
use synod_wire::ClusterId;

const PASSWORD: &str = "0123456789abcdef0123456789abcdef";
/// The API has no log here, so a call that passes the guard is unavailable.
const ADMITTED: u16 = 503;

fn pem(root: &Chain) -> String {
    root.params.self_signed(&root.key).unwrap().pem()
}

fn operator() -> Chain {
    Chain::self_signed(ca("Operator", 1, &[]))
}

async fn start(cas: &str, apps: Option<AppPolicy>, access: Access) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let tls = Certificate::Own
        .show(&TlsIdentity::generate().unwrap())
        .unwrap();
    let tls = tls
        .with_apps(apps)
        .with_client_ca(Some(ClientCa::from_pem(cas).unwrap()));
    let settings = Settings::new(ClusterId::of(DOMAIN.chain_id, DOMAIN.contract), Token(1));
    let etcd = Etcd::new(settings, Arc::new(Starting));
    tokio::spawn(serve_node(
        listener,
        Some(tls),
        Memory::new(),
        Vec::new(),
        Some(etcd),
        access,
        std::future::pending(),
    ));
    address
}

async fn range(address: SocketAddr, chain: Option<&Chain>, header: &str) -> u16 {
    let headers = format!("Grpc-Metadata-Hasleader: true\r\n{header}");
    call(address, chain, "POST /v3/kv/range", &headers)
        .await
        .status
}

#[tokio::test]
async fn a_certificate_opens_only_the_routes_of_users() {
    let (old, new) = (operator(), operator());
    let without_password = Access {
        token: None,
        ..with_token(PASSWORD)
    };
    for (access, anonymous) in [(with_token(PASSWORD), 400), (without_password, 403)] {
        let address = start(&(pem(&old) + &pem(&new)), None, access).await;
        assert_eq!(range(address, None, "X: y").await, anonymous);
        let mut alone = old.issue(leaf(&[]));
        alone.certificates.truncate(1);
        for chain in [
            alone,
            new.issue(ca("Team", 0, &[])).issue(named("no usage", &[])),
        ] {
            assert_eq!(range(address, Some(&chain), "X: y").await, ADMITTED);
            for (line, status) in [
                ("POST /increment", 401),
                ("POST /leave", 401),
                ("GET /counters/a", 401),
                ("GET /status", 200),
                // The node cannot tell yet whether the certificate's user exists.
                ("POST /backup", 503),
                ("GET /metrics", 503),
            ] {
                assert_eq!(
                    call(address, Some(&chain), line, "X: y").await.status,
                    status,
                    "{line}"
                );
            }
            let login = call(address, Some(&chain), "POST /v3/auth/authenticate", "X: y").await;
            assert_eq!(login.json()["token"], Value::Null);
        }
    }
}

#[tokio::test]
async fn an_invalid_certificate_opens_nothing() {
    let own = operator();
    let address = start(&pem(&own), None, with_token(PASSWORD)).await;
    let [mut expired, mut early, mut server_only] = [(); 3].map(|()| leaf(&[]));
    expired.not_after = rcgen::date_time_ymd(2001, 1, 1);
    early.not_before = rcgen::date_time_ymd(3001, 1, 1);
    server_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    for (fault, chain) in [
        ("expired", own.issue(expired)),
        ("not valid yet", own.issue(early)),
        ("for servers only", own.issue(server_only)),
        ("another CA of the same name", operator().issue(leaf(&[]))),
        (
            "not signed by the CA",
            operator().issue(leaf(&[])).claiming(&own),
        ),
        ("signed by a client", own.issue(leaf(&[])).issue(leaf(&[]))),
    ] {
        assert_eq!(range(address, Some(&chain), "X: y").await, 401, "{fault}");
    }
    let mut stolen = own.issue(leaf(&[]));
    stolen.key = KeyPair::generate().unwrap();
    let mut stream = connect(address, &client(Some(&stolen))).await;
    stream
        .write_all(&request("GET /version", "X: y"))
        .await
        .ok();
    assert!(stream.read_u8().await.is_err());
}

#[tokio::test]
async fn a_certificate_before_version_3_is_refused_with_the_fix() {
    let own = operator();
    let address = start(&pem(&own), None, with_token(PASSWORD)).await;
    let mut old = own.issue(named("client", &[]));
    let mut der = old.certificates[0].to_vec();
    let version = der.windows(5).position(|it| it == [0xa0, 3, 2, 1, 2]);
    der[version.unwrap() + 4] = 1;
    old.certificates[0] = der.into();
    let answer = call(address, Some(&old), "POST /v3/kv/range", "X: y").await;
    assert_eq!(answer.status, 401);
    assert!(answer.body.contains("-extfile"), "{}", answer.body);
}

#[tokio::test]
async fn the_operator_can_neither_certify_an_app_nor_lead_one_to_the_shared_keyspace() {
    let (own, kms) = (operator(), Chain::kms());
    let bearer = format!("Authorization: Bearer {PASSWORD}");
    for apps in [None, Some(policy(&kms))] {
        let has_apps = apps.is_some();
        let address = start(&(pem(&own) + &pem(&kms)), apps, with_token(PASSWORD)).await;
        let mut rootless = kms.app(1);
        rootless.certificates.pop();
        for chain in [
            own.app(1),
            own.issue(leaf(&[1; 20])),
            own.app_ca(1).issue(leaf(&[])),
            own.app(1).claiming(&kms.app_ca(1)),
            rootless,
        ] {
            assert_eq!(range(address, Some(&chain), &bearer).await, 403);
        }
        // Only in a namespace does this node report that authentication is off.
        let status = call(address, Some(&kms.app(1)), "POST /v3/auth/status", &bearer).await;
        assert_eq!(status.status, if has_apps { 200 } else { 403 });
        assert_eq!(status.json()["enabled"], Value::Null);
    }
}

#[test]
fn neither_a_client_nor_an_app_can_be_the_ca() {
    for (params, why) in [
        (leaf(&[]), BadClientCa::NotCa(2)),
        (ca("App", 0, &[1; 20]), BadClientCa::Kms(2)),
    ] {
        let text = pem(&operator()) + &pem(&Chain::self_signed(params));
        assert_eq!(ClientCa::from_pem(&text).unwrap_err(), why);
    }
}
