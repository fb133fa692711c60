//! Receipts outlast the releases that signed them.

use super::*;

const POLICY: &str = "deploy/receipts.toml";

async fn verify(project: &Project, receipt: usize, code: i32) -> Result<String> {
    let line = format!("synod verify {receipt}.json --policy {POLICY}");
    project.run(&line, code).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn receipts_verify_after_every_change_until_their_release_is_struck_out() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    let file = project.dir.path().join(POLICY);
    project.init("synod deploy --init simulator").await?;
    let mut first_compose = None;
    for (newest, (old, new, flags)) in [
        ("", "", ""),
        ("kms-epoch = 0", "kms-epoch = 1", "--restart-all"),
        ("host = \"3\"", "host = \"5\"", ""),
    ]
    .into_iter()
    .enumerate()
    {
        project.edit(old, new)?;
        project.run(&format!("{DEPLOY} {flags}"), 0).await?;
        let read = format!("synod kv get colour --prove --output {newest}.json {KV}");
        project.run(&read, 0).await?;
        for receipt in 0..=newest {
            verify(&project, receipt, 3).await.context(new)?;
        }
        first_compose.get_or_insert(project.read("deploy/app-compose.json")?);
    }
    let pinned = "synod verify 0.json --policy deploy/policy.toml";
    ensure!(project.run(pinned, 4).await?.contains("receipts.toml"));
    project
        .run("synod verify 0.json --deployment deploy", 3)
        .await?;
    let first = synod_receipt::Receipt::parse(&project.read("0.json")?)?;
    let synod_proof::Operation::Read(read) = first.proof.operation else {
        anyhow::bail!("it is no signed read");
    };
    let nonce = read.request.nonce;
    let fresh = format!("synod verify 0.json --policy {POLICY} --nonce {nonce}");
    ensure!(project.run(&fresh, 4).await?.contains("current release"));
    project
        .run(&format!("{fresh} --nonce-time 1700000000"), 3)
        .await?;
    let live = format!("synod verify $(cut -d, -f1 deploy/endpoints) --policy {POLICY}");
    project.run(&live, 2).await?;

    // Release 0.3.0 kept no such file.
    std::fs::remove_file(&file)?;
    project.run(DEPLOY, 0).await?;
    verify(&project, 0, 3).await?;

    let hash = <sha2::Sha256 as sha2::Digest>::digest(first_compose.unwrap_or_default());
    let struck = format!("struck_out = ['{}']", hex::encode(hash));
    std::fs::write(
        &file,
        project.read(POLICY)?.replace("struck_out = []", &struck),
    )?;
    project.edit("\"2s\"", "\"3s\"")?;
    project.run(DEPLOY, 0).await?;
    ensure!(
        verify(&project, 0, 4)
            .await?
            .contains("REFUSED: struck out")
    );
    for receipt in 1..=2 {
        verify(&project, receipt, 3).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn a_smaller_quorum_counts_from_the_time_at_which_the_node_left() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    let fourth = "[node.4]\nhost = 4\n[node.1]";
    project.init("synod deploy --init simulator").await?;
    project.edit("[node.1]", fourth)?;
    // With strict signing, three voters have the same quorum as four.
    project.edit("[node.4]", "[options]\nstrict-signing = false\n[node.4]")?;
    project.run(DEPLOY, 0).await?;
    let before_s = std::time::UNIX_EPOCH.elapsed()?.as_secs();
    let key = hex::encode(synod_devchain::DEV_KEYS[0]);
    let leave = format!("env SYNOD_KEY={key} synod leave --token 4 --yes {KV}");
    project.run(&leave, 0).await?;
    project.edit(fourth, "[node.1]")?;
    let reported = project.run(DEPLOY, 0).await?;
    let releases = synod_receipt::Releases::from_toml(&project.read(POLICY)?)?;
    let [four, three] = releases.all() else {
        anyhow::bail!("{releases:?}");
    };
    ensure!(
        four.from < before_s && before_s <= three.from,
        "{releases:?}"
    );
    ensure!(!reported.contains("when the cluster shrank"), "{reported}");
    Ok(())
}
