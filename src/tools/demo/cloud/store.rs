//! The files through which commands steer the simulated hosts. Paths are relative to the deployment's directory, which
//! keeps those of the sockets short.

use crate::simulation::datadir;
use anyhow::Result;
use dstack_simulator::{Epoch, HostVersion, World, WorldSpec};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use synod_wire::Address;

pub(super) const DIR: &str = "simulator";
/// The server runs for as long as this file exists.
pub(super) const WANTED: &str = "simulator/wanted.json";
/// The settings that the server has applied.
pub(super) const APPLIED: &str = "simulator/applied.json";
pub(super) const LOCK: &str = "simulator/lock";
pub(super) const VMS: &str = "simulator/vms";

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    /// The chain's. Host N has this port plus N for its API, and plus 10 + N for its peers. The gateway has plus 10.
    pub port: u16,
    pub kms_epoch: u32,
    pub apps: Vec<Address>,
}

impl Settings {
    pub fn rpc(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// The gateway's `DOMAIN:PORT`.
    pub fn gateway(&self) -> String {
        format!("localhost:{}", self.port + 10)
    }

    pub(super) fn world(&self, dir: &Path, app: Address, compose: Option<&str>) -> Result<World> {
        let mut spec = WorldSpec::new(datadir::secret(&dir.join(DIR).join("seed"))?);
        spec.app_id = Some(app.0);
        spec.compose = compose.map_or(spec.compose, str::to_owned);
        Ok(
            World::build_in(HostVersion::V0_6, spec, Epoch::new(self.kms_epoch, 0))?
                .with_separate_processors(),
        )
    }
}

/// The processor and the instance id follow from it.
pub fn host_seed(host: u8) -> [u8; 32] {
    [host; 32]
}

/// `vm.json`, which only commands write.
#[derive(Serialize, Deserialize)]
pub(super) struct Vm {
    pub name: String,
    pub host: u8,
    pub app: Address,
    pub compose: String,
    pub variables: String,
    pub is_started: bool,
}

impl Vm {
    /// Whether it runs an application instead of a node.
    pub(super) fn is_application(&self) -> bool {
        self.variables
            .lines()
            .any(|it| it.starts_with("SYNOD_GUARD_NODES="))
    }
}

/// `guest.json`, which only the server writes.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Guest {
    pub is_running: bool,
    pub instance_id: Option<String>,
    pub boot_error: Option<String>,
}

/// Each VM with its directory. `deployment` is the deployment's directory.
pub(super) fn vms(deployment: &Path) -> Result<Vec<(PathBuf, Vm)>> {
    let mut all = Vec::new();
    // Deleting the whole folder rehearses the loss of every VM.
    let entries = match std::fs::read_dir(deployment.join(VMS)) {
        Err(why) if why.kind() == ErrorKind::NotFound => return Ok(all),
        entries => entries?,
    };
    for entry in entries {
        let dir = entry?.path();
        all.extend(load(dir.join("vm.json"))?.map(|vm| (dir, vm)));
    }
    Ok(all)
}

pub(super) fn load<T: DeserializeOwned>(path: impl AsRef<Path>) -> Result<Option<T>> {
    match std::fs::read(path) {
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

pub(super) fn save(path: impl AsRef<Path>, value: &impl Serialize) -> Result<()> {
    let new = path.as_ref().with_extension("new");
    std::fs::write(&new, serde_json::to_vec(value)?)?;
    Ok(std::fs::rename(new, path)?)
}
