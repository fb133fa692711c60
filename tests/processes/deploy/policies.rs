//! What generated files take from the running cluster.

use super::*;

/// The number in `policy.toml` and `follow.toml`.
fn evaluation_number(project: &Project) -> Result<Option<i64>> {
    const KEY: &str = "min_evaluation_number";
    let pinned: toml::Table = project.read("deploy/policy.toml")?.parse()?;
    let following: toml::Table = project.read("deploy/follow.toml")?.parse()?;
    ensure!(pinned.get(KEY) == following.get(KEY));
    ensure!(!project.read("deploy/receipts.toml")?.contains(KEY));
    Ok(pinned.get(KEY).and_then(toml::Value::as_integer))
}

#[tokio::test(flavor = "multi_thread")]
async fn the_evaluation_number_is_recorded_once_and_only_for_a_new_policy() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    project.run(DEPLOY, 0).await?;
    ensure!(evaluation_number(&project)? == Some(20));
    // Release 0.4.0 recorded no number.
    for (recorded, delay, expected) in [
        (Some(19), "3s", Some(19)),
        (None, "3s", None),
        (None, "2s", Some(20)),
    ] {
        let mut state: serde_json::Value =
            serde_json::from_str(&project.read("deploy/state.json")?)?;
        state["evaluation_number"] = serde_json::json!(recorded);
        std::fs::write(
            project.dir.path().join("deploy/state.json"),
            state.to_string(),
        )?;
        let old_s = &state["served"]["delay_s"];
        project.edit(&format!("\"{old_s}s\""), &format!("\"{delay}\""))?;
        project.run(DEPLOY, 0).await?;
        ensure!(
            evaluation_number(&project)? == expected,
            "{recorded:?} {delay}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn protect_accepts_only_the_cold_starts_that_verified_nodes_have_signed() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    for line in [DEPLOY, "synod deploy --stop", DEPLOY] {
        project.run(line, 0).await?;
    }
    let file = include_str!("../../../examples/signer/compose.yaml");
    std::fs::write(project.dir.path().join("compose.yaml"), file)?;
    let protect = format!(
        "synod compose protect compose.yaml --sidecar {KV} --synod-image synod@sha256:{:064}",
        0
    );
    for (options, accepted) in [("--out a.json", 1), ("--out b.json -- --min-signers 4", 0)] {
        let shown = project.run(&format!("{protect} {options}"), 0).await?;
        ensure!(
            shown.contains(&format!("max-cold-starts {accepted},")),
            "{shown}"
        );
        ensure!(
            shown.contains("did not answer") == (accepted == 0),
            "{shown}"
        );
    }
    Ok(())
}
