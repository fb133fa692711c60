//! Node options, configuration files and compose files.

use crate::inspection::synod;
use crate::support::SYNOD;
use anyhow::{Result, ensure};
use tokio::process::Command;

const CONTRACT: &str = "0x5fbdb2315678afecb367f032d93f642f64180aa3";

/// Exit code, standard output and standard error.
async fn with_variables(
    args: &[&str],
    variables: &[(&str, &str)],
) -> Result<(Option<i32>, String, String)> {
    let mut command = Command::new(SYNOD);
    command.args(args).env_clear().kill_on_drop(true);
    let output = command.envs(variables.iter().copied()).output().await?;
    let [out, err] = [output.stdout, output.stderr].map(String::from_utf8);
    Ok((output.status.code(), out?, err?))
}

#[tokio::test]
async fn variables_are_applied_and_an_unknown_one_gets_a_suggestion() -> Result<()> {
    let variables = [
        ("HOME", "/h"),
        ("SYNOD_CONTRACT", CONTRACT),
        ("SYNOD_DATA_DIR", "~/synod"),
        ("SYNOD_HOST", "10.0.0.7"),
        ("DS_HEARTBEAT_TIMEOUT", "10s"),
        ("SYNOD_RPC_URL", "https://rpc.example/hunter2"),
    ];
    let (code, out, err) = with_variables(&["node", "1", "--print-config"], &variables).await?;
    ensure!(code == Some(0), "{err}");
    for row in [
        ["data-dir", "/h/synod", "SYNOD_DATA_DIR"],
        ["host", "10.0.0.7", "SYNOD_HOST"],
        ["heartbeat-timeout", "10", "DS_HEARTBEAT_TIMEOUT"],
    ] {
        ensure!(
            out.lines().any(|it| it.split_whitespace().eq(row)),
            "{row:?} in {out}"
        );
    }
    ensure!(
        err.lines().count() == 1 && err.contains("SYNOD_RPC?"),
        "{err}"
    );
    ensure!(!err.contains("hunter2"), "{err}");
    Ok(())
}

#[tokio::test]
async fn a_data_directory_that_is_really_named_tilde_is_not_abandoned() -> Result<()> {
    let folder = tempfile::tempdir()?;
    std::fs::create_dir_all(folder.path().join("~/synod"))?;
    let mut command = Command::new(SYNOD);
    command.args([
        "node",
        "1",
        "--print-config",
        "--contract",
        CONTRACT,
        "--data-dir",
        "~/synod",
    ]);
    let output = command
        .env("HOME", "/h")
        .current_dir(&folder)
        .output()
        .await?;
    let out = String::from_utf8(output.stdout)?;
    let row = ["data-dir", "~/synod", "--data-dir"];
    ensure!(out.lines().any(|it| it.split_whitespace().eq(row)), "{out}");
    Ok(())
}

#[tokio::test]
async fn two_variables_that_disagree_stop_a_node_before_it_looks_for_a_cluster() -> Result<()> {
    let variables = [("SYNOD_LOG_LEVEL", "debug"), ("DS_LOG_LEVEL", "warn")];
    let (code, _, err) = with_variables(&["node", "1"], &variables).await?;
    ensure!(code == Some(1), "{err}");
    ensure!(
        variables.iter().all(|(name, _)| err.contains(name)),
        "{err}"
    );
    Ok(())
}

#[tokio::test]
async fn compose_accepts_windows_files_and_writes_nothing_for_an_invalid_configuration()
-> Result<()> {
    let text = include_str!("../../../app-compose.yaml")
        .replace("REPLACE-WITH-THE-DIGEST", &"0".repeat(64))
        .replace("REPLACE-WITH-THE-CHAIN-ID", "1")
        .replace("REPLACE-WITH-THE-CONTRACT-ADDRESS", CONTRACT)
        .replace(
            "REPLACE-WITH-THE-HOSTS-OF-YOUR-ENDPOINTS",
            "a.example,b.example",
        )
        .replace("REPLACE-WITH-THEIR-MAJORITY", "2")
        .replace("REPLACE-WITH-THE-HASH-OF-YOUR-SECRET", &"1".repeat(64))
        .replace("REPLACE-WITH-THE-ANCHOR-ADDRESS", &"2".repeat(40))
        .replace("REPLACE-WITH-", "filled-");
    let dir = tempfile::tempdir()?;
    let [yaml, json] =
        ["a.yaml", "app-compose.json"].map(|it| dir.path().join(it).display().to_string());

    std::fs::write(&yaml, text.replace(CONTRACT, &CONTRACT[..41]))?;
    let (code, out, err) = synod(&["compose", &yaml]).await?;
    ensure!(
        code == Some(1) && out.is_empty() && err.contains("contract"),
        "{out}{err}"
    );
    ensure!(!std::fs::exists(&json)?);

    std::fs::write(&yaml, &text)?;
    let convert = ["compose", &yaml, "--kms-id", "3059"];
    synod(&convert).await?;
    let (_, hash, _) = synod(&["compose-hash", &yaml]).await?;
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&yaml, utf16)?;
    let (code, _, err) = synod(&convert).await?;
    let warnings = err.lines().filter(|it| it.starts_with("warning:"));
    ensure!(code == Some(0) && warnings.count() == 1, "{err}");
    ensure!(err.lines().count() == 2, "{err}");
    let (code, audited, err) = synod(&["compose", &json]).await?;
    ensure!(code == Some(0) && audited == hash, "{audited} {hash} {err}");
    ensure!(err.contains("passed"), "{err}");

    let measured = std::fs::read_to_string(&json)?;
    for option in [
        "variables-hashes",
        "anchor-contract",
        "http-tls",
        "collateral",
    ] {
        let without = |text: &str| {
            let text = text.replace(&format!("  {option} ="), &format!("  # {option} ="));
            text.replace("anchor-pause =", "# anchor-pause =")
        };
        for (file, text) in [(&yaml, &text), (&json, &measured)] {
            std::fs::write(file, without(text))?;
            let (code, _, err) = synod(&["compose", file]).await?;
            ensure!(
                code == Some(1) && err.contains(&format!("Set {option}")),
                "{err}"
            );
        }
    }

    let any_app = format!("app-kms-roots = \"{:064}\" #", 1);
    std::fs::write(&yaml, text.replace("# app-kms-roots", &any_app))?;
    let (_, out, err) = synod(&["compose", &yaml, "--kms-id", "0xAB"]).await?;
    ensure!(err.contains("app-ids"), "{err}");
    let policy = out.split("in a policy").last().unwrap_or_default();
    let policy = synod_attest::Policy::from_toml(policy)?;
    ensure!(policy.app_ids.len() == 1 && policy.key_providers == [r#"{"name":"kms","id":"ab"}"#]);
    Ok(())
}
