//! Two programs share a cluster, one with a password and one with a client certificate.

use super::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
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
        "put traefik/rule 1",
    ] {
        etcdctl.run(&operator(command)).await?;
    }
    passwords_work_before_auth_enable(&etcdctl).await?;
    etcdctl.run(&operator("auth enable")).await?;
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
    other_routes_follow_the_roles(&world).await?;
    a_receipt_needs_every_key_of_its_write(&world).await?;
    commands_take_a_user(&etcdctl).await?;

    let mut watch = etcdctl.start(&traefik("watch traefik/r --prefix --rev 1"))?;
    watch.shows("PUT traefik/rule 1").await?;
    etcdctl.run(&operator("user delete traefik")).await?;
    etcdctl.run(&operator("put traefik/rule 2")).await?;
    ensure!(!watch.wait().await?.0.success() && watch.output()? == "PUT traefik/rule 1");
    etcdctl
        .prints(&operator("get vault/key"), "vault/key 1")
        .await
}

async fn passwords_work_before_auth_enable(etcdctl: &Etcdctl<'_>) -> Result<()> {
    etcdctl
        .prints(&traefik("get traefik/rule"), "traefik/rule 1")
        .await?;
    etcdctl.fails(&traefik("get other"), DENIED).await?;
    etcdctl
        .fails(
            "--user=traefik:wrong get traefik/rule",
            "authentication failed",
        )
        .await?;
    let with_certificate = certified("unknown", "--user=not:yet get other");
    etcdctl.prints(&with_certificate, "other 1").await
}

/// Revision 2 wrote `other`, 3 `traefik/rule` and 4 `vault/key`.
async fn other_routes_follow_the_roles(world: &World) -> Result<()> {
    let url = |path: &str| format!("http://127.0.0.1:{}/{path}", world.node(1).http);
    let login = crate::client()
        .post(url("v3/auth/authenticate"))
        .json(&json!({"name": "traefik", "password": "first"}));
    let login: Value = login.send().await?.json().await?;
    let token = login["token"].as_str().context("no token")?;
    let read = |key: &str, end: &str| {
        let [key, end] = [key, end].map(|it| format!("0x{}", hex::encode(it)));
        json!({"key": key, "range_end": end}).to_string()
    };
    for (method, path, body, status) in [
        ("POST", "reads", read("traefik/", "traefik0"), 200),
        ("POST", "reads", read("traefik/", "\0"), 403),
        ("POST", "receipts/reads", read("vault/key", ""), 403),
        ("POST", "backup", String::new(), 403),
        ("GET", "receipts/revisions/3", String::new(), 200),
        ("GET", "receipts/revisions/4", String::new(), 404),
        ("GET", "metrics", String::new(), 200),
        ("POST", "increment", String::new(), 401),
        ("GET", "counters/any", String::new(), 401),
        ("GET", "events", String::new(), 401),
    ] {
        let request = || {
            crate::client()
                .request(method.parse().unwrap(), url(path))
                .body(body.clone())
        };
        for request in [
            request().bearer_auth(token),
            request().basic_auth("traefik", Some("first")),
        ] {
            assert_eq!(request.send().await?.status(), status, "{path}");
        }
    }
    for (password, is_shown) in [("first", true), ("wrong", false)] {
        let get = |path| {
            crate::client()
                .get(url(path))
                .basic_auth("traefik", Some(password))
                .send()
        };
        assert_eq!(get("metrics").await?.status().is_success(), is_shown);
        let status: Value = get("status").await?.json().await?;
        assert_eq!(
            (status["usage"].is_object(), &status["can_write"]),
            (is_shown, &json!(false))
        );
    }
    Ok(())
}

async fn a_receipt_needs_every_key_of_its_write(world: &World) -> Result<()> {
    let url = |path: &str| format!("http://127.0.0.1:{}/{path}", world.node(1).http);
    let write = async |path: &str, body: Value| {
        let request = crate::client().post(url(path)).bearer_auth(API_TOKEN);
        let response: Value = request.json(&body).send().await?.json().await?;
        anyhow::Ok(
            response["header"]["revision"]
                .as_str()
                .context("no revision")?
                .to_owned(),
        )
    };
    let [own, foreign, end] = ["traefik/z", "other", "traefik1"].map(|it| STANDARD.encode(it));
    let put = |key: &str, lease: i64| json!({"request_put": {"key": key, "lease": lease}});
    write("v3/lease/grant", json!({"ID": 7, "TTL": 600})).await?;
    for (path, body, status) in [
        ("v3/kv/txn", json!({"success": [put(&own, 0)]}), 200),
        ("v3/kv/deleterange", json!({"key": own}), 200),
        (
            "v3/kv/txn",
            json!({"success": [put(&own, 0), put(&foreign, 7)]}),
            404,
        ),
        (
            "v3/kv/deleterange",
            json!({"key": own, "range_end": end}),
            404,
        ),
        ("v3/lease/revoke", json!({"ID": 7}), 404),
    ] {
        let receipt = url(&format!("receipts/revisions/{}", write(path, body).await?));
        let get = |name, password| {
            crate::client()
                .get(&receipt)
                .basic_auth(name, Some(password))
                .send()
        };
        assert_eq!(get("traefik", "first").await?.status(), status, "{receipt}");
        assert_eq!(get("any", API_TOKEN).await?.status(), 200, "{receipt}");
    }
    Ok(())
}

async fn commands_take_a_user(etcdctl: &Etcdctl<'_>) -> Result<()> {
    let world = etcdctl.world;
    let synod = async |words: &str| {
        let mut command = Command::new(SYNOD);
        command.args(words.split(' ')).current_dir(world.dir.path());
        let node = format!("--node=127.0.0.1:{}", world.node(1).http);
        anyhow::Ok(command.arg(node).output().await?)
    };
    for (words, succeeds) in [
        ("kv get traefik/rule --prove --user traefik:first", true),
        ("kv get vault/key --user traefik --password first", false),
        ("receipt revision 3 --user traefik --password first", true),
        (&format!("receipt revision 4 --user any:{API_TOKEN}"), true),
        ("snapshot save backup --user traefik:first", false),
    ] {
        let output = synod(words).await?;
        assert_eq!(output.status.success(), succeeds, "{words}: {output:?}");
    }
    for command in [
        "role add backup",
        "role grant-permission backup read --prefix ",
        "user add backup:second",
        "user grant-role backup backup",
    ] {
        etcdctl.run(&operator(command)).await?;
    }
    for verb in ["save", "verify"] {
        let output = synod(&format!("snapshot {verb} backup --user backup:second")).await?;
        ensure!(output.status.success(), "{output:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_users_stalled_backup_delays_only_other_users() -> Result<()> {
    use tokio::io::AsyncBufReadExt as _;
    let _turn = turn().await;
    let mut world = World::new(1).await?;
    world.nodes[0]
        .args
        .push(format!("--http-token={API_TOKEN}"));
    world.run().await?;
    let node = format!("127.0.0.1:{}", world.node(1).http);
    let post = |path: &str| crate::client().post(format!("http://{node}/{path}"));
    let all = json!({"permType": "READ", "key": "AA==", "range_end": "AA=="});
    let mut setup = vec![
        ("auth/role/add", json!({"name": "backup"})),
        ("auth/role/grant", json!({"name": "backup", "perm": all})),
        ("auth/user/add", json!({"name": "backup", "password": "a"})),
        (
            "auth/user/grant",
            json!({"user": "backup", "role": "backup"}),
        ),
    ];
    // The backup must not fit into the connection's buffers.
    let put = |key: u8| json!({"key": STANDARD.encode([key]), "value": "QUJD".repeat(350_000)});
    setup.extend((1..=12).map(|key| ("kv/put", put(key))));
    for (path, body) in setup {
        let request = post(&format!("v3/{path}")).bearer_auth(API_TOKEN);
        request.json(&body).send().await?.error_for_status()?;
    }
    let save = |file: &str, credential: &str| {
        let mut command = Command::new(SYNOD);
        command.args(["snapshot", "save", file, "--node", &node, credential]);
        command.current_dir(world.dir.path()).kill_on_drop(true);
        command
    };
    let stalled = post("backup").basic_auth("backup", Some("a")).send();
    let stalled = stalled.await?.error_for_status()?;
    let mut second = save("second", "--user=backup:a");
    second.stdout(std::process::Stdio::null());
    let mut second = second.stderr(std::process::Stdio::piped()).spawn()?;
    let token = format!("--http-token={API_TOKEN}");
    let own = save("own", &token).output().await?;
    let reported = String::from_utf8_lossy(&own.stderr);
    ensure!(
        own.status.success() && !reported.contains("waiting"),
        "{reported}"
    );
    let stderr = second.stderr.take().context("no output")?;
    let mut lines = tokio::io::BufReader::new(stderr).lines();
    while !lines
        .next_line()
        .await?
        .context("it did not wait")?
        .contains("waiting")
    {}
    drop(stalled);
    ensure!(second.wait().await?.success());
    Ok(())
}
