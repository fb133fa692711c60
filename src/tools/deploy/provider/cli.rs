//! What the providers list, and how Phala's command-line tool runs so that an interruption cannot cut a call short.

use crate::journal::Folder;
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

/// The tool runs in the deployment's directory, where these files are.
pub(crate) const COMPOSE_JSON: &str = "app-compose.json";
pub(crate) const COMPOSE_YAML: &str = "app-compose.yaml";
pub(crate) const VARIABLES: &str = "work/node.env";
const STDOUT: &str = "work/stdout";
const STDERR: &str = "work/stderr";
/// How often a call may fail while a CVM is down, before the command gives up.
pub(crate) const ATTEMPTS: u32 = 6;
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A CVM as its provider lists it.
#[derive(Clone, Default, Deserialize)]
pub(crate) struct Vm {
    pub id: String,
    pub name: String,
    pub status: String,
    pub app_id: Option<String>,
    pub instance_id: Option<String>,
    pub boot_error: Option<String>,
    #[serde(alias = "resource")]
    pub configuration: Option<Sizes>,
    /// Only Phala reports these three.
    pub vm_uuid: Option<String>,
    pub compose_hash: Option<String>,
    pub os: Option<Image>,
}

#[derive(Clone, Default, Deserialize)]
pub(crate) struct Sizes {
    #[serde(rename = "disk_size", alias = "disk_in_gb")]
    pub disk_gb: Option<f64>,
    pub instance_type: Option<String>,
}

/// A guest image as its provider lists it.
#[derive(Clone, Default, Deserialize)]
pub(crate) struct Image {
    pub name: Option<String>,
    pub is_dev: Option<bool>,
    pub os_image_hash: Option<String>,
}

impl Vm {
    pub(crate) fn is_stopped(&self) -> bool {
        ["stopped", "exited", "error"].contains(&self.status.as_str())
    }

    pub(crate) fn disk_gb(&self) -> Option<f64> {
        self.configuration.as_ref()?.disk_gb
    }

    pub(crate) fn belongs_to(&self, app: synod_wire::Address) -> bool {
        self.app_id
            .as_ref()
            .and_then(|it| it.trim_start_matches("app_").parse().ok())
            == Some(app)
    }
}

pub(crate) struct Cli<'a> {
    pub folder: &'a Folder,
    pub program: PathBuf,
}

impl Cli<'_> {
    pub(crate) fn run(&self, args: &[&str]) -> Result<String> {
        self.run_with_stderr(STDERR, args)
    }

    /// Progress lines may come before the JSON, and notices after it.
    pub(crate) fn json<T: DeserializeOwned>(&self, args: &[&str]) -> Result<T> {
        let text = self.run(args)?;
        let before = text
            .split_inclusive('\n')
            .take_while(|line| !line.starts_with(['[', '{']));
        let mut json = serde_json::Deserializer::from_str(&text[before.map(str::len).sum()..]);
        T::deserialize(&mut json)
            .with_context(|| format!("cannot read the output of {}", self.shown(args)))
    }

    /// Runs a call that may create the CVM of this name.
    pub(crate) fn order(&self, name: &str, args: &[&str]) -> Result<String> {
        self.run_with_stderr(&order_file(name), args)
    }

    /// The child creates the file `stderr` itself, so that file exists exactly if the call was made. The child has its
    /// own process group and writes to files, so it finishes even if this process is killed.
    fn run_with_stderr(&self, stderr: &str, args: &[&str]) -> Result<String> {
        let dir = &self.folder.path;
        let status = Command::new("/bin/sh")
            .args(["-c", r#"exec 2> "$1" && shift && exec "$@""#, "sh", stderr])
            .arg(&self.program)
            .args(args)
            .current_dir(dir)
            // With a key, Phala's CLI would send transactions that are in no plan.
            .env_remove("PRIVATE_KEY")
            .env_remove("SYNOD_KEY")
            .stdin(self.folder.lock.try_clone()?)
            .stdout(File::create(dir.join(STDOUT))?)
            .process_group(0)
            .status()?;
        let (out, err) = (self.read(STDOUT)?, self.read(stderr)?);
        ensure!(
            status.success(),
            "{} failed ({status}):\n{}",
            self.shown(args),
            Vec::from_iter(
                out.lines()
                    .chain(err.lines())
                    .map(synod_command::output::plain)
            )
            .join("\n")
        );
        Ok(out)
    }

    fn read(&self, name: &str) -> std::io::Result<String> {
        std::fs::read(self.folder.path.join(name))
            .map(|it| String::from_utf8_lossy(&it).into_owned())
    }

    fn shown(&self, args: &[&str]) -> String {
        format!(
            "`{} {}`",
            self.program.display(),
            args[..args.len().min(2)].join(" ")
        )
    }
}

/// The file that exists from the moment at which an order for this CVM may have been sent.
pub(crate) fn order_file(name: &str) -> String {
    format!("work/{name}.ordered")
}

/// For a call that is safe to repeat, and whose failure would leave a node down.
pub(crate) fn retry<T>(mut call: impl FnMut() -> Result<T>) -> Result<T> {
    for attempt in 0..ATTEMPTS - 1 {
        if let Ok(value) = call() {
            return Ok(value);
        }
        std::thread::sleep(POLL_INTERVAL * (1 << attempt));
    }
    call()
}
