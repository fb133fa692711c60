//! Applications use `etcdctl` and the JSON gateway with their client certificates, and see only their own keys.

use super::{TIMEOUT, installed};
use crate::support::app::{App, kms_root_hash};
use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::path::Path;
use tokio::process::Command;

const PASSWORD: &str = "the-long-password-of-the-node-operator";
const KEY: &str = "confidential-key";
const VALUE: &str = "confidential-value";
const ROUTES: &str = "status members log proofs trace metrics info readyz?verbose";

fn pem(label: &str, der: &[u8]) -> String {
    let body = STANDARD.encode(der);
    format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n")
}

/// Saves a certificate of the application, and returns the options with which `etcdctl` presents it.
pub async fn credentials(dir: &Path, app: &App) -> Result<[String; 2]> {
    let certificate = app.certificate().await?;
    let [chain, key] = ["crt", "key"].map(|kind| dir.join(format!("{}.{kind}", app.id)));
    let blocks = certificate.chain.iter().map(|der| pem("CERTIFICATE", der));
    std::fs::write(&chain, blocks.collect::<String>())?;
    std::fs::write(&key, pem("PRIVATE KEY", &certificate.key))?;
    Ok([
        format!("--cert={}", chain.display()),
        format!("--key={}", key.display()),
    ])
}

/// One node that accepts applications and logs everything.
async fn traced_node() -> Result<World> {
    let (mut world, root) = (World::new(1).await?, kms_root_hash()?);
    let args = &mut world.nodes[0].args;
    let level = args.iter_mut().find(|arg| *arg == "debug");
    "trace".clone_into(level.context("no log level")?);
    args.extend(
        [
            "--http-tls",
            "self",
            "--app-kms-roots",
            &root,
            "--http-token",
            PASSWORD,
        ]
        .map(str::to_owned),
    );
    world.run().await?;
    Ok(world)
}

fn assert_hidden(shown: &str, owner: &App) {
    for secret in [KEY.as_bytes(), VALUE.as_bytes(), &owner.id.0] {
        let (text, list) = (String::from_utf8_lossy(secret), format!("{secret:?}"));
        let (base64, hex) = (STANDARD.encode(secret), hex::encode(secret));
        for form in [&*text, &base64, &hex, list.trim_matches(['[', ']'])] {
            assert!(!shown.contains(form), "an operator sees {form}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_has_keys_that_no_other_caller_sees() -> Result<()> {
    let Some(program) = installed("etcdctl", "etcd-client") else {
        return Ok(());
    };
    let _turn = turn().await;
    let world = traced_node().await?;
    let (dir, address) = (
        world.dir.path(),
        format!("127.0.0.1:{}", world.node(1).http),
    );
    let (owner, other) = (App::start(dir, 0xa7).await?, App::start(dir, 0xb7).await?);
    let etcdctl = async |caller: &[String], command: &[&str]| {
        eventually(TIMEOUT, "etcdctl succeeds", async || {
            let mut etcdctl = Command::new(&program);
            etcdctl
                .env_clear()
                .arg(format!("--endpoints=https://{address}"));
            etcdctl.args([
                "--insecure-skip-tls-verify",
                "--insecure-transport=false",
                "--command-timeout=30s",
            ]);
            let output = etcdctl.args(caller).args(command).output().await?;
            ensure!(output.status.success(), "{output:?}");
            Ok(String::from_utf8(output.stdout)?)
        })
        .await
    };
    let get = |route: &str| {
        client()
            .get(format!("http://{address}/{route}"))
            .bearer_auth(PASSWORD)
    };
    get("trace").send().await?;

    let (own, everything) = (credentials(dir, &owner).await?, ["get", "", "--prefix"]);
    let operator = [format!("--user=root:{PASSWORD}")];
    etcdctl(&own, &["put", KEY, VALUE]).await?;
    etcdctl(&operator, &["put", "shared", "1"]).await?;
    assert_eq!(
        etcdctl(&own, &everything).await?,
        format!("{KEY}\n{VALUE}\n")
    );
    assert_eq!(etcdctl(&operator, &everything).await?, "shared\n1\n");
    assert_eq!(
        etcdctl(&credentials(dir, &other).await?, &everything).await?,
        ""
    );

    // The operator's token does not take an application out of its namespace.
    let (https, range) = (
        owner.https().await?,
        json!({"key": "AA==", "range_end": "AA=="}),
    );
    let found: Value = eventually(TIMEOUT, "a read as JSON", async || {
        let request = https.post(format!("https://{address}/v3/kv/range"));
        let response = request.bearer_auth(PASSWORD).json(&range).send().await?;
        Ok(response.error_for_status()?.json().await?)
    })
    .await?;
    assert_eq!(
        (&found["count"], &found["kvs"][0]["value"]),
        (&json!("1"), &json!(STANDARD.encode(VALUE)))
    );

    let mut shown = std::fs::read_to_string(&world.node(1).log)?;
    for route in ROUTES.split(' ') {
        shown += &get(route).send().await?.text().await?;
    }
    ensure!(shown.contains("\nsynod_kv_namespaces 1\n") && shown.contains("\nsynod_kv_keys 1\n"));
    assert_hidden(&shown, &owner);
    Ok(())
}
