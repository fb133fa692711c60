//! An edited quota takes a signed request, and no upgrade.

use super::*;
use synod_chain::operator;
use synod_wire::key::message_digest;

const SHOW: &str =
    "synod app quotas --json --node $(cut -d, -f3 deploy/endpoints) --tls-ca deploy/ca.pem";

async fn quotas_mib(project: &Project) -> Result<[u64; 3]> {
    let quotas: synod_api::types::Quotas = serde_json::from_str(&project.run(SHOW, 0).await?)?;
    Ok(quotas.bytes().map(|bytes| bytes >> 20))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quota_changes_without_a_restart_or_a_transaction() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    project.edit("[node.1]", "[options]\nkv-quota = 64\n[node.1]")?;
    project.run(DEPLOY, 0).await?;
    let (compose, policy) = (
        project.read("deploy/app-compose.json")?,
        project.read("deploy/policy.toml")?,
    );
    project.edit("kv-quota = 64", "kv-quota = '96MiB'\nkv-app-quota = 8")?;
    let steps = project.run(DEPLOY, 0).await?;
    ensure!(!steps.contains("restart node"), "{steps}");
    assert_eq!(quotas_mib(&project).await?, [96, 8, 256]);

    // The nodes start on their first configuration, and the command cannot ask them before.
    project.run("synod deploy --stop", 0).await?;
    let steps = project.run(DEPLOY, 0).await?;
    ensure!(
        !steps.contains("set kv-") && !steps.contains("admit app"),
        "{steps}"
    );
    assert_eq!(quotas_mib(&project).await?, [96, 8, 256]);

    let owner = Account::new(project.port, 0).wallet;
    project.edit("kms-epoch = 0", &format!("owner = {}", owner.address()))?;
    project.edit("kv-app-quota = 8", "")?;
    let unsigned = format!("{DEPLOY} --unsigned");
    let paused = project.run(&unsigned, 3).await?;
    let print = paused
        .lines()
        .find(|it| it.contains("synod app quotas"))
        .context(paused.clone())?;
    let line = project.run(print, 0).await?;
    let signature = operator::sign(&owner, message_digest(line.trim_end().as_bytes()));
    let signed = print.replace(
        "--print",
        &format!("--signature {}", hex::encode(signature)),
    );
    project.run(&signed.replace("16MiB", "17MiB"), 1).await?;
    project.run(&signed, 0).await?;
    project.run(&unsigned, 0).await?;
    assert_eq!(quotas_mib(&project).await?, [96, 16, 256]);
    ensure!(project.read("deploy/app-compose.json")? == compose);
    ensure!(project.read("deploy/policy.toml")? == policy);
    project.has_paid_for(FIRST_TRANSACTIONS, 3).await
}
