//! The etcd API of real clusters: beside Debian's etcd, with `etcdctl`, and under faults.

pub mod client;
mod differential;
mod etcdctl;
mod hand_over;
mod history;
mod linearizability;
mod memory;
mod moving;
pub mod namespaces;
mod requests;

use crate::support::{World, skipped};
use anyhow::{Context, Result};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const ATTEMPTS_MAX: u32 = 3;

/// The cluster was unavailable, so the outcome of a request is unknown.
#[derive(Debug)]
struct Interrupted(String);

impl std::fmt::Display for Interrupted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the cluster was unavailable: {}", self.0)
    }
}

impl std::error::Error for Interrupted {}

/// Runs a scenario that must know every outcome on a new cluster of three. Only [`Interrupted`] makes it start over.
async fn on_new_cluster(scenario: impl AsyncFn(&World) -> Result<()>) -> Result<()> {
    let options = [
        "--no-preempt",
        "--heartbeat-timeout=2",
        "--kv-retention=off",
    ];
    let mut attempt = 1;
    loop {
        let world = World::led_with(&options).await?;
        match scenario(&world).await {
            Err(why) if why.is::<Interrupted>() && attempt < ATTEMPTS_MAX => {
                writeln!(std::io::stderr(), "starting over: {why:#}")?;
            }
            result => return result.with_context(|| world.logs()),
        }
        attempt += 1;
    }
}

/// The path of a program. If it is missing, the test is reported as skipped.
pub fn installed(program: &str, package: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let mut candidates = std::env::split_paths(&path).map(|dir| dir.join(program));
    let found = candidates.find(|file| file.is_file());
    if found.is_none() {
        skipped(program, &format!("install Debian's {package}"));
    }
    found
}
