//! The files that `synod compose protect` of release 0.4.0 wrote still pass the audit, and can be generated again.

use crate::support::SYNOD;
use anyhow::{Result, ensure};
use sha2::{Digest, Sha256};
use std::fs;
use std::path::Path;
use std::process::Command;

/// Returns the standard output.
fn synod(dir: &Path, words: &str) -> Result<String> {
    let mut command = Command::new(SYNOD);
    command.env_clear().current_dir(dir);
    let output = command.args(words.split_whitespace()).output()?;
    ensure!(output.status.success(), "synod {words}: {output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

#[test]
fn released_files_pass_the_audit_and_keep_their_options_when_generated_again() -> Result<()> {
    let (recorded, copy) = (
        crate::recorded("deploy-0.4.0/protect"),
        tempfile::tempdir()?,
    );
    ensure!(
        Command::new("cp")
            .arg("-R")
            .arg(recorded)
            .arg(copy.path())
            .status()?
            .success()
    );
    for example in ["redis", "signer"] {
        let dir = copy.path().join("protect").join(example);
        let read = |name| fs::read_to_string(dir.join(name));
        let audit = synod(&dir, "compose app-compose.json --kms-id 3059")?;
        let hash = hex::encode(Sha256::digest(read("app-compose.json")?));
        ensure!(audit.contains(&hash), "{audit}");

        // With another --counter, for example, the application would start on an empty directory.
        let released = read("app-compose.yaml")?;
        let options = Vec::from_iter(
            released
                .split_whitespace()
                .filter(|it| it.starts_with("--")),
        );
        ensure!(!options.is_empty(), "{released}");
        synod(&dir, &read("command")?)?;
        let current = read("app-compose.yaml")?;
        for option in options {
            ensure!(
                current.split_whitespace().any(|it| it == option),
                "{option} is lost:\n{current}"
            );
        }
    }
    Ok(())
}
