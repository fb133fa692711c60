//! Backups in SeaweedFS, over TLS with a private CA. It takes fixed ports, so run it in a network namespace of its own.

use super::*;
use crate::support::eventually;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};
use serde_json::json;
use tokio::process::Child;

const SOON: Duration = Duration::from_secs(120);
const KEY_ID: &str = "THE-KEY-ID";
const SECRET: &str = "the/secret+of+the+bucket";
const TABLE: &str = r#"to = "https://127.0.0.1:8333/backups/a/prefix"
credentials = "file:bucket.key"
ca = "bucket-ca.pem"
interval = "3s"
keep = 2"#;

async fn start_seaweedfs(dir: &Path) -> Result<Child> {
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(DnType::CommonName, "bucket CA");
    let (ca, key) = (
        CertifiedIssuer::self_signed(ca, KeyPair::generate()?)?,
        KeyPair::generate()?,
    );
    let server = CertificateParams::new(["127.0.0.1".to_owned()])?.signed_by(&key, &ca)?;
    let credentials = [json!({ "accessKey": KEY_ID, "secretKey": SECRET })];
    let user = json!({ "name": "synod", "credentials": credentials, "actions": ["Read", "Write", "List"] });
    for (name, text) in [
        ("bucket-ca.pem", ca.pem()),
        ("server.pem", server.pem()),
        ("server.key", key.serialize_pem()),
        ("s3.json", json!({ "identities": [user] }).to_string()),
    ] {
        std::fs::write(dir.join(name), text)?;
    }
    std::fs::create_dir(dir.join("weed"))?;
    let weed = |words: &str| {
        let mut command = Command::new("weed");
        command
            .args(words.split_whitespace())
            .current_dir(dir)
            .kill_on_drop(true);
        command
    };
    let server = weed(
        "server -dir=weed -ip=127.0.0.1 -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=30 -s3 \
         -s3.config=s3.json -s3.cert.file=server.pem -s3.key.file=server.key -s3.port.iceberg=0",
    )
    .stderr(std::fs::File::create(dir.join("weed.log"))?)
    .spawn()?;
    std::fs::write(dir.join("commands"), "s3.bucket.create -name backups\n")?;
    eventually(SOON, "the bucket exists", async || {
        tokio::net::TcpStream::connect("127.0.0.1:8333").await?;
        let commands = std::fs::File::open(dir.join("commands"))?;
        let reported = weed("shell -master=127.0.0.1:9333")
            .stdin(commands)
            .output()
            .await?;
        ensure!(
            String::from_utf8_lossy(&reported.stdout).contains("created"),
            "{reported:?}"
        );
        Ok(())
    })
    .await?;
    Ok(server)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release s3"]
async fn a_bucket_keeps_the_backups_and_restores_the_cluster() -> Result<()> {
    let (_turn, project) = (turn().await, Project::with_backups(TABLE).await?);
    let dir = project.dir.path();
    let _server = start_seaweedfs(dir).await?;
    std::fs::write(dir.join("bucket.key"), format!("{KEY_ID}:wrong-{SECRET}\n"))?;
    let refusal = project.run(DEPLOY, 1).await?;
    ensure!(refusal.contains("403"), "{refusal}");

    std::fs::write(dir.join("bucket.key"), format!("{KEY_ID}:{SECRET}\n"))?;
    project.run(DEPLOY, 0).await?;
    // The backup needs two parts.
    std::fs::write(dir.join("value"), "v".repeat(1_000_000))?;
    for key in 0..9 {
        project
            .run(&format!("synod kv put {key} {KV} <value"), 0)
            .await?;
    }
    let last = &project.put_and_back_up("mauve").await?["last"];
    ensure!(last["size_bytes"].as_u64() > Some(8 << 20), "{last}");
    let logs = project
        .run(
            "cat deploy/simulator/vms/*/node.log deploy/app-compose.json",
            0,
        )
        .await?;
    let public = logs + &refusal;
    ensure!(!public.contains(KEY_ID) && !public.contains(SECRET));
    project.lose_all_disks().await?;
    let list = "synod snapshot list https://127.0.0.1:8333/backups --json --backup-ca bucket-ca.pem --backup-credentials file:bucket.key";
    let listed: serde_json::Value = serde_json::from_str(&project.run(list, 0).await?)?;
    project
        .run(
            &format!("synod snapshot status {} {KV}", listed[0]["url"]),
            0,
        )
        .await?;
    project.restores("mauve").await
}
