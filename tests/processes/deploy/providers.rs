//! Orders at providers that fail. Their CVMs never boot, so no gateway is contacted.

use super::{Account, Project};
use anyhow::{Result, ensure};
use serde_json::json;
use std::os::unix::fs::PermissionsExt;
use synod_chain::pinned::created_address;

/// Stands in for both CLIs. The first order is lost, and the second loses its answer. The third kills `synod deploy`,
/// and takes effect only later.
const CLI: &str = r#"#!/bin/sh
touch ../vms
case "$*" in
  *--help) echo --app-compose; exit ;;
  kms*) echo "$*" > ../pin; exit ;;
  *lsvm*) echo "[$(paste -sd, ../vms)]"; exit ;;
  api*) echo "{\"pages\": 1, \"items\": [$(paste -sd, ../vms)]}"; exit ;;
esac
for word; do
  case $option in --name) name=$word ;; --app-id | --custom-app-id) app=$word ;; esac
  option=$word
done
echo "$name" >> ../orders
order=$(wc -l < ../orders)
[ "$order" = 1 ] && exit 1
[ "$order" = 3 ] && kill -9 $PPID && sleep 1
echo "{\"id\": \"$order\", \"name\": \"$name\", \"app_id\": \"$app\", \"status\": \"starting\"}" >> ../vms
[ "$order" != 2 ]
"#;

/// The creation code of a KMS contract that allows every image and registers one app.
fn kms_contract() -> String {
    let word = |number: usize| format!("{number:064x}");
    let key = "0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798";
    let info = format!(
        "{}{key:0<128}{}",
        [128, 224, 288, 320, 33].map(word).concat(),
        [32, 7, 0, 0].map(word).concat()
    );
    let code = [
        "36600414602957",             // no argument: jump to kmsInfo
        "36604414602057",             // two arguments: jump to allowedOsImagesAtEpoch
        "33601a57",                   // a sender: jump to registerApp
        "5f545f5260205ff3",           // registeredApps returns slot 0
        "5b60015f5500",               // registerApp sets it
        "5b60015f5260205ff3",         // allowedOsImagesAtEpoch returns true
        "5b61016060365f396101605ff3", // kmsInfo returns the rest of the code
        &info,
    ]
    .concat();
    format!("0x61{:04x}80600a5f395ff3{code}", code.len() / 2)
}

async fn deploy_kms(operator: &Account) -> Result<String> {
    let nonce = operator.nonce().await?;
    operator
        .send(&json!({ "chainId": 31_337, "nonce": nonce, "value": 0, "data": kms_contract() }))
        .await?;
    Ok(created_address(operator.wallet.address(), nonce).to_string())
}

async fn no_cvm_is_ordered_twice(provider: &str, program: &str) -> Result<()> {
    let project = Project::new()?;
    let bind = ([127, 0, 0, 1], project.port).into();
    let _chain = synod_devchain::serve(synod_devchain::Settings {
        bind,
        journal: None,
        chain_id: 31_337,
    })
    .await?;
    let (owner, operator) = (Account::new(project.port, 0), Account::new(project.port, 1));
    let (kms, other) = (deploy_kms(&operator).await?, deploy_kms(&operator).await?);
    let program = project.dir.path().join(program);
    std::fs::write(&program, CLI)?;
    std::fs::set_permissions(program, PermissionsExt::from_mode(0o755))?;
    project
        .run(&format!("synod deploy --init {provider}"), 0)
        .await?;
    let fill = |key: &str, value: String| {
        project.edit(
            &format!("\n{key} = \"\""),
            &format!("\n{key} = \"{value}\""),
        )
    };
    project.edit("8453\nrpc = []", &format!("31337\nrpc = \"http://{bind}\""))?;
    fill("image", format!("synod@sha256:{:064}", 7))?;
    fill("os-image-hash", format!("{:064}", 8))?;
    fill("kms-contract", kms.clone())?;
    if provider == "dstack" {
        fill("kms-url", "https://kms.invalid".to_owned())?;
    }
    for node in 1..=3 {
        fill("host", format!("https://host{node}.invalid"))?;
        fill("device", format!("{node:064}"))?;
        fill("gateway", "gateway.invalid".to_owned())?;
    }
    let deploy = format!(
        "env SYNOD_KEY={} synod deploy --yes --timeout 0",
        hex::encode(synod_devchain::DEV_KEYS[0])
    );
    let absent = format!("{deploy} --absent synod-1");
    project.run(&deploy, 1).await?;
    ensure!(provider == "phala" || project.read("pin")?.starts_with("kms add 0279be"));
    let refusal = project.run(&deploy, 1).await?;
    ensure!(refusal.contains("--absent synod-1"), "{refusal}");
    project.run(&absent, 1).await?;
    let killed = project.command(&absent).output().await?;
    ensure!(killed.status.code().is_none(), "{killed:?}");
    let waiting = project.run(&absent, 1).await?;
    ensure!(waiting.contains("no instance id"), "{waiting}");
    // Neither a wrong --absent nor the loss of the directory leads to another order.
    project
        .run(&format!("{deploy} --absent synod-2"), 1)
        .await?;
    project.edit(&kms, &other)?;
    ensure!(project.run(&deploy, 1).await?.contains("`kms-contract`"));
    std::fs::remove_dir_all(project.dir.path().join("deploy"))?;
    project.run(&deploy, 1).await?;
    assert_eq!(
        project.read("orders")?,
        "synod-1\nsynod-1-r1\nsynod-2\nsynod-3\n"
    );
    // Two contracts, the registration, a compose file and an image; and a token and a processor for each node.
    assert_eq!(owner.nonce().await?, 5 + 3 * 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cvm_is_ordered_twice_from_dstack() -> Result<()> {
    no_cvm_is_ordered_twice("dstack", "vmm-cli.py").await
}

#[tokio::test(flavor = "multi_thread")]
async fn no_cvm_is_ordered_twice_from_phala() -> Result<()> {
    no_cvm_is_ordered_twice("phala", "phala").await
}
