//! Two programs share a cluster, one with a password and one with a client certificate.

use super::*;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;

const API_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const DENIED: &str = "permission denied";

/// Writes `NAME.pem` and `NAME.key` for each name, and returns their CA.
fn certify(dir: &Path, names: &[&str]) -> Result<String> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = CertifiedIssuer::self_signed(params, KeyPair::generate()?)?;
    for name in names {
        let (mut params, key) = (CertificateParams::default(), KeyPair::generate()?);
        params.distinguished_name.push(DnType::CommonName, *name);
        std::fs::write(
            dir.join(format!("{name}.pem")),
            params.signed_by(&key, &ca)?.pem(),
        )?;
        std::fs::write(dir.join(format!("{name}.key")), key.serialize_pem())?;
    }
    Ok(ca.pem())
}

fn certified(name: &str, command: &str) -> String {
    format!("--insecure-skip-tls-verify --cert={name}.pem --key={name}.key {command}")
}

fn operator(command: &str) -> String {
    format!("--user=root:{API_TOKEN} {command}")
}

fn traefik(command: &str) -> String {
    format!("--user=traefik:first {command}")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_user_reaches_only_its_own_keys() -> Result<()> {
    let Some(program) = installed("etcdctl", "etcd-client") else {
        return Ok(());
    };
    let _turn = turn().await;
    let mut world = World::new(1).await?;
    let ca = certify(world.dir.path(), &["vault", "unknown"])?;
    world.nodes[0].args.extend([
        format!("--http-token={API_TOKEN}"),
        "--http-tls=self".to_owned(),
        format!("--http-client-ca={ca}"),
    ]);
    world.run().await?;
    let etcdctl = Etcdctl {
        program: &program,
        world: &world,
        count: Cell::new(0),
    };
    etcdctl
        .prints(&certified("unknown", "put other 1"), "OK")
        .await?;
    for command in [
        "user add root --no-password",
        "user add traefik:first",
        "user add vault --no-password",
        "role add traefik",
        "role add vault",
        "role grant-permission traefik read traefik/ --prefix",
        "role grant-permission vault readwrite vault/ --prefix",
        "user grant-role traefik traefik",
        "user grant-role vault vault",
        "auth enable",
        "put traefik/rule 1",
    ] {
        etcdctl.run(&operator(command)).await?;
    }
    etcdctl
        .prints(&certified("vault", "put vault/key 1"), "OK")
        .await?;
    etcdctl
        .run(&certified("vault", "lock vault/lock /bin/true"))
        .await?;
    etcdctl.run(&traefik("endpoint health")).await?;
    for (command, error) in [
        (traefik("del vault/ --prefix"), DENIED),
        (traefik("put traefik/rule 2"), DENIED),
        (traefik("user grant-role traefik root"), DENIED),
        (certified("vault", "get traefik/rule"), DENIED),
        (certified("vault", &traefik("get vault/key")), DENIED),
        (certified("unknown", "get other"), DENIED),
        (
            "--user=vault:any get vault/key".to_owned(),
            "authentication failed",
        ),
    ] {
        etcdctl.fails(&command, error).await?;
    }
    a_session_opens_no_other_route(&world).await?;

    let mut watch = etcdctl.start(&traefik("watch traefik/ --prefix --rev 1"))?;
    watch.shows("PUT traefik/rule 1").await?;
    etcdctl.run(&operator("user delete traefik")).await?;
    etcdctl.run(&operator("put traefik/rule 2")).await?;
    ensure!(!watch.wait().await?.0.success() && watch.output()? == "PUT traefik/rule 1");
    etcdctl
        .prints(&operator("get vault/key"), "vault/key 1")
        .await
}

async fn a_session_opens_no_other_route(world: &World) -> Result<()> {
    let url = |path: &str| format!("http://127.0.0.1:{}/{path}", world.node(1).http);
    let login = crate::client()
        .post(url("v3/auth/authenticate"))
        .json(&json!({"name": "traefik", "password": "first"}));
    let login: Value = login.send().await?.json().await?;
    let token = login["token"].as_str().context("no token")?;
    for (method, path, status) in [
        ("POST", "v3/maintenance/status", 200),
        ("POST", "reads", 401),
        ("POST", "receipts/reads", 401),
        ("POST", "backup", 401),
        ("GET", "receipts/revisions/2", 401),
        ("GET", "receipts/operations/5/1", 401),
        ("GET", "counters/any", 401),
        ("GET", "events", 401),
    ] {
        let response = crate::client()
            .request(method.parse()?, url(path))
            .bearer_auth(token)
            .send()
            .await?;
        assert_eq!(response.status(), status, "{path}");
    }
    Ok(())
}
