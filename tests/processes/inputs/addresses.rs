//! An address with a wrong checksum is reported wherever it is typed.

use crate::support::SYNOD;
use anyhow::Result;
use std::process::Command;

const GOOD: &str = "0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92266";
const MISTYPED: &str = "0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92267";
const NODE: &str = "node 1 --print-config --data-dir data";

/// Runs a command in which `@` is the address. Returns whether it succeeds, and how many checksums it reports.
fn run(command: &str, file: &str, address: &str) -> Result<(bool, usize)> {
    let dir = tempfile::tempdir()?;
    std::fs::write(
        dir.path().join("file"),
        file.replace("'@'", &format!("'{address}'")),
    )?;
    let output = Command::new(SYNOD)
        .args(command.replace('@', address).split(' '))
        .current_dir(&dir)
        .env_clear()
        .envs(
            command
                .starts_with(NODE)
                .then_some(("SYNOD_CONTRACT", address)),
        )
        .output()?;
    let reports = String::from_utf8(output.stderr)?.matches("EIP-55").count();
    Ok((output.status.success(), reports))
}

#[test]
fn a_node_warns_and_accepts_its_configuration() -> Result<()> {
    for (flags, file) in [
        ("--anchor-contract @ --http-keys @", ""),
        (
            "--config file",
            "http-keys = ['@']\n[policy]\nkms_root = '@'",
        ),
        ("--policy file", "app_ids = ['@']\nkms_root = '@'"),
    ] {
        let command = format!("{NODE} {flags}");
        assert_eq!(run(&command, file, GOOD)?, (true, 0), "{flags}");
        assert_eq!(run(&command, file, MISTYPED)?, (true, 3), "{flags}");
    }
    Ok(())
}

/// Each command lacks a file or an option, so it contacts no node.
#[test]
fn commands_report_flags_and_policies() -> Result<()> {
    for command in [
        "verify absent.json --contract @",
        "verify absent.json --wallet @",
        "verify absent.json --app @",
        "verify absent.json --policy file",
        "guard --contract @",
        "guard --owner @",
        "sidecar --contract @",
        "app admit @ --quota 0",
        // The same address is reported once.
        "guard --contract @ --owner @",
    ] {
        assert_eq!(run(command, "app_ids = ['@']", MISTYPED)?.1, 1, "{command}");
    }
    Ok(())
}

#[test]
fn compose_warns_and_still_converts_a_file_that_may_be_deployed() -> Result<()> {
    let image = format!("synod@sha256:{}", "ab".repeat(32));
    let file = format!(
        "services:\n  synod:\n    image: {image}\n    environment:\n      SYNOD_TOKEN: '1'\n      SYNOD_CONFIG: |\n        contract = '@'\n"
    );
    assert_eq!(run("compose file", &file, GOOD)?, (true, 0));
    assert_eq!(run("compose file", &file, MISTYPED)?, (true, 1));
    Ok(())
}
