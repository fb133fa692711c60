//! Runs a provider's command-line tool so that an interruption cannot cut a call short.

use crate::owner::rollout::journal::Folder;
use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use std::ffi::OsString;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The tool runs in the deployment's directory, where these files are.
pub const COMPOSE_JSON: &str = "app-compose.json";
pub const COMPOSE_YAML: &str = "app-compose.yaml";
pub const VARIABLES: &str = "work/node.env";
const STDOUT: &str = "work/stdout";
const STDERR: &str = "work/stderr";

/// A CVM as its provider lists it.
#[derive(Clone, Default, serde::Deserialize)]
pub struct Vm {
    pub id: String,
    pub name: String,
    pub status: String,
    pub app_id: Option<String>,
    pub instance_id: Option<String>,
    pub boot_error: Option<String>,
    /// Only Phala reports these two.
    pub vm_uuid: Option<String>,
    pub compose_hash: Option<String>,
}

impl Vm {
    pub fn is_stopped(&self) -> bool {
        ["stopped", "exited"].contains(&self.status.as_str())
    }

    pub fn belongs_to(&self, app: synod_wire::Address) -> bool {
        self.app_id
            .as_ref()
            .and_then(|it| it.trim_start_matches("app_").parse().ok())
            == Some(app)
    }
}

pub struct Cli<'a> {
    pub folder: &'a Folder,
    /// The program and its first arguments.
    pub program: Vec<OsString>,
}

impl Cli<'_> {
    pub fn run(&self, args: &[&str]) -> Result<String> {
        self.run_marked("/dev/null", args)
    }

    /// Progress lines may come before the JSON, and notices after it.
    pub fn json<T: DeserializeOwned>(&self, args: &[&str]) -> Result<T> {
        let text = self.run(args)?;
        let before = text
            .split_inclusive('\n')
            .take_while(|line| !line.starts_with(['[', '{']));
        let mut json = serde_json::Deserializer::from_str(&text[before.map(str::len).sum()..]);
        T::deserialize(&mut json)
            .with_context(|| format!("cannot read the output of {}", self.shown(args)))
    }

    /// Runs a call that may create the CVM of this name.
    pub fn order(&self, name: &str, args: &[&str]) -> Result<String> {
        self.run_marked(&marker(name), args)
    }

    pub fn was_ordered(&self, name: &str) -> Result<bool> {
        Ok(self.folder.path.join(marker(name)).try_exists()?)
    }

    /// The child creates the marker itself, so the marker exists exactly if the call was made. The child has its own
    /// process group and writes to files, so it finishes even if this process is killed.
    fn run_marked(&self, marker: &str, args: &[&str]) -> Result<String> {
        let dir = &self.folder.path;
        let status = Command::new("/bin/sh")
            .args(["-c", r#": > "$1" && shift && exec "$@""#, "sh", marker])
            .args(&self.program)
            .args(args)
            .current_dir(dir)
            // With a key, Phala's CLI would send transactions that are in no plan.
            .env_remove("PRIVATE_KEY")
            .env_remove("SYNOD_KEY")
            .stdin(self.folder.lock.try_clone()?)
            .stdout(File::create(dir.join(STDOUT))?)
            .stderr(File::create(dir.join(STDERR))?)
            .process_group(0)
            .status()?;
        let read = |name| {
            std::fs::read(dir.join(name)).map(|it| String::from_utf8_lossy(&it).into_owned())
        };
        let (out, err) = (read(STDOUT)?, read(STDERR)?);
        ensure!(
            status.success(),
            "{} failed ({status}):\n{}",
            self.shown(args),
            Vec::from_iter(out.lines().chain(err.lines()).map(crate::output::plain)).join("\n")
        );
        Ok(out)
    }

    fn shown(&self, args: &[&str]) -> String {
        format!(
            "`{} {}`",
            self.program[0].display(),
            args[..args.len().min(3)].join(" ")
        )
    }
}

fn marker(name: &str) -> String {
    format!("work/{name}.ordered")
}
