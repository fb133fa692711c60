//! An existing cluster gets the protection from a compromised node, and gives it up in a safe order.

use super::{DEPLOY, GUARD, KV, Project};
use crate::support::turn;
use anyhow::{Result, ensure};

/// Deploys, and checks whether the nodes sign strictly and whether guard relies on that.
async fn deploy(project: &Project, is_strict: bool, survives: bool) -> Result<()> {
    let plan = project.run(DEPLOY, 0).await?;
    ensure!(plan.contains("TRUST EVERY NODE") != survives, "{plan}");
    let compose = project.read("deploy/app-compose.json")?;
    ensure!(synod_attest::measured_switch(&compose, "strict-signing") == is_strict);
    ensure!(
        project
            .read("deploy/follow.toml")?
            .contains("survive_compromised_node")
            == survives
    );
    let guard = project.run(&format!("{GUARD} true"), 0).await?;
    let tolerated = format!("tolerated: {}", u8::from(survives));
    ensure!(guard.contains(&tolerated), "{guard}");
    let check = project
        .run(&format!("synod check --read-only {KV}"), 0)
        .await?;
    ensure!(
        check.contains("every node is trusted") != is_strict,
        "{check}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn a_fourth_node_brings_the_protection_and_only_the_file_ends_it() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    deploy(&project, false, false).await?;
    let flags = project.read("deploy/guard.flags")?;
    let demanding = format!(
        "{}survive_compromised_node = true\n",
        project.read("deploy/follow.toml")?
    );
    std::fs::write(project.dir.path().join("demanding.toml"), demanding)?;
    let flags = flags.trim().replace("deploy/follow.toml", "demanding.toml");
    let line = format!(
        "synod guard {flags} --timeout 3 --local --dir deploy/simulator/app1 --counter db -- true"
    );
    let refusal = project.run(&line, 123).await?;
    ensure!(
        refusal.contains("3 signers with strict-signing"),
        "{refusal}"
    );

    project.edit("[node.1]", "[node.4]\nhost = 4\n[node.1]")?;
    deploy(&project, true, true).await?;
    project.edit("[node.1]", "[node.5]\nhost = 5\n[node.1]")?;
    deploy(&project, true, true).await?;
    ensure!(
        project
            .read("deploy/policy.toml")?
            .contains("signer_quorum = 4")
    );

    project.edit("[node.4]", "[options]\nstrict-signing = false\n[node.4]")?;
    deploy(&project, true, false).await?;
    deploy(&project, false, false).await
}
