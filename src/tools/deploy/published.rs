//! Reads what other commands need from a deployment's folder. It takes no lock, and writes nothing.
//!
//! The owner's folder has `state.json`. A client's copy may have only `guard.flags`, `policy.toml` and `ca.pem`.

use super::file::{self, Kind};
use super::secrets::API_TOKEN;
use super::{FILE_LEN_MAX, nodes, release};
use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use std::path::{Path, PathBuf};
use synod_api::client::Client;
use synod_command::owner;
use synod_wire::ClusterId;

const STATE: &str = "state.json";
/// The time for a chain to mine an anchor.
const ANCHOR_DELAY_S: u64 = 180;
const GUARD_FLAGS: &str = "guard.flags";

/// A deployment, as its folder describes it.
pub struct Published {
    pub dir: PathBuf,
    /// The deployment file, which only the owner has.
    file: PathBuf,
    state: State,
    endpoints: String,
    /// The names and values in `guard.flags`.
    pub guard_flags: Vec<(String, String)>,
}

/// The part of the journal that every release has.
#[derive(Default, Deserialize)]
struct State {
    identity: String,
    contract: Option<String>,
    anchor: Option<String>,
    cvms: Vec<Cvm>,
}

#[derive(Deserialize)]
struct Cvm {
    node: u64,
    url: Option<String>,
    is_deleted: bool,
}

impl Published {
    /// `path` is the folder, or the deployment file beside it.
    pub fn open(path: &Path) -> Result<Self> {
        let shown = path.display();
        let path = path
            .canonicalize()
            .with_context(|| format!("cannot open {shown}"))?;
        let (dir, file) = match path.is_dir() {
            true => (path.clone(), path.with_added_extension("toml")),
            false => (path.with_extension(""), path),
        };
        let (state, flags) = (read(&dir.join(STATE))?, read(&dir.join(GUARD_FLAGS))?);
        ensure!(
            state.is_some() || flags.is_some(),
            "{} has neither {STATE} nor {GUARD_FLAGS}. Name the folder that synod deploy has written, such as deploy",
            dir.display()
        );
        let state = state.map(|text| serde_json::from_str(&text)).transpose();
        let endpoints = [
            read(&dir.join("endpoints"))?,
            read(&dir.join("client-endpoints"))?,
        ];
        let damaged = || format!("{} is damaged", dir.join(STATE).display());
        Ok(Self {
            state: state.with_context(damaged)?.unwrap_or_default(),
            guard_flags: flags_in(&dir, &flags.unwrap_or_default()),
            endpoints: Vec::from_iter(endpoints.into_iter().flatten()).join(","),
            dir,
            file,
        })
    }

    pub(crate) fn flag(&self, name: &str) -> Option<&str> {
        let found = self.guard_flags.iter().find(|it| it.0 == name);
        found.map(|(_, value)| value.as_str())
    }

    /// The nodes' URLs. The journal also knows a node that is still joining.
    pub fn urls(&self) -> Vec<&str> {
        match self.state.cvms.is_empty() {
            true => synod_input::list(self.flag("node").unwrap_or_default()),
            false => self.cvms().map(|(_, url)| url).collect(),
        }
    }

    /// Every URL that the deployment has, also those that it has given to its clients.
    pub fn all_urls(&self) -> Vec<&str> {
        let flag = self.flag("node").unwrap_or_default();
        let lists = [flag, &self.endpoints].map(synod_input::list);
        [self.urls(), lists.concat()].concat()
    }

    /// The URL of the node's newest CVM.
    pub fn url_of(&self, node: u64) -> Option<&str> {
        let own = self.cvms().rfind(|(id, _)| *id == node);
        own.map(|(_, url)| url)
    }

    fn cvms(&self) -> impl DoubleEndedIterator<Item = (u64, &str)> {
        let present = self.state.cvms.iter().filter(|it| !it.is_deleted);
        present.filter_map(|it| Some((it.node, it.url.as_deref()?)))
    }

    pub fn contract(&self) -> Option<&str> {
        self.state.contract.as_deref().or(self.flag("contract"))
    }

    pub fn anchor_contract(&self) -> Option<&str> {
        self.state.anchor.as_deref()
    }

    /// The age at which the nodes count an anchor as overdue. Only the deployment file has their interval.
    pub fn anchor_age_max_s(&self) -> Option<u64> {
        let spec = file::parse(&owner::read(&self.file, FILE_LEN_MAX).ok()?).ok()?;
        Some(
            spec.seconds("anchor-interval")?
                .saturating_mul(2)
                .saturating_add(ANCHOR_DELAY_S),
        )
    }

    pub fn chain_id(&self) -> Option<&str> {
        let chain = self.state.identity.split_once(" on chain ");
        let recorded = chain.and_then(|(_, rest)| rest.split(',').next());
        recorded.or(self.flag("chain-id"))
    }

    /// A client for each node that can be verified with the folder's CA.
    pub(crate) fn clients(&self) -> Result<Vec<Client>> {
        let pem =
            read(&self.ca().context("the cluster's folder has no ca.pem")?)?.unwrap_or_default();
        self.urls()
            .into_iter()
            .map(|url| nodes::client_with(&pem, url))
            .collect()
    }

    /// The public development wallet with which `synod deploy` signs on the simulator. `None` for any other provider.
    #[cfg(feature = "demo")]
    pub fn simulated_owner(&self) -> Option<synod_chain::Wallet> {
        let place = format!(" at {:?} on chain ", Kind::Simulator);
        let secret = &synod_devchain::DEV_KEYS[0];
        let secret = self.state.identity.contains(&place).then_some(secret)?;
        synod_chain::Wallet::from_secret(secret).ok()
    }

    /// Until the first deployment has finished, only the CA of a single verified node exists.
    pub fn ca(&self) -> Option<PathBuf> {
        self.existing("ca.pem").or_else(|| self.existing(nodes::CA))
    }

    pub fn api_token(&self) -> Option<PathBuf> {
        self.existing(API_TOKEN)
    }

    /// The policy for a node's evidence.
    pub fn policy(&self) -> Option<PathBuf> {
        self.existing("policy.toml")
    }

    /// The policy for receipts, which also lists the earlier releases.
    pub fn receipts_policy(&self) -> Option<PathBuf> {
        self.existing(crate::receipts::FILE)
    }

    pub fn rpc_ca(&self) -> Option<PathBuf> {
        self.existing("rpc-ca.pem")
    }

    fn existing(&self, name: &str) -> Option<PathBuf> {
        Some(self.dir.join(name)).filter(|path| path.is_file())
    }

    /// The nodes' image, which only the deployment file names. The simulator runs none.
    pub(crate) fn image(&self) -> Option<String> {
        let spec = file::parse(&owner::read(&self.file, FILE_LEN_MAX).ok()?).ok()?;
        (spec.provider != Kind::Simulator).then_some(spec.image)
    }

    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        Some(ClusterId::of(
            self.chain_id()?.parse().ok()?,
            self.contract()?.parse().ok()?,
        ))
    }

    /// The table `[backup]`. Its key is read only if it is needed, because the caller may have another one.
    pub(crate) fn backup(&self, needs_key: bool) -> Result<Option<file::Backup>> {
        let read = || {
            let mut spec = file::parse(&owner::read(&self.file, FILE_LEN_MAX)?)?;
            if let Some(backup) = spec.backup.as_mut().filter(|_| !needs_key) {
                backup.secret = None;
            }
            file::load_backup(&mut spec, self.file.parent().unwrap_or(&self.dir))?;
            anyhow::Ok(spec.backup)
        };
        let table = self.file.is_file().then(read).transpose();
        Ok(table
            .with_context(|| self.file.display().to_string())?
            .flatten())
    }

    /// The RPC endpoints, joined with commas. Their URLs hold keys, so only the deployment file has them.
    pub fn rpc(&self) -> Result<Option<String>> {
        if !self.file.is_file() {
            return Ok(None);
        }
        let spec = owner::read(&self.file, FILE_LEN_MAX).and_then(|bytes| file::parse(&bytes));
        let spec = spec.with_context(|| self.file.display().to_string())?;
        Ok(Some(match spec.provider {
            Kind::Simulator => format!("http://127.0.0.1:{}", spec.simulator.port),
            Kind::Dstack | Kind::Phala => release::rpc(&spec),
        }))
    }
}

fn read(path: &Path) -> Result<Option<String>> {
    let text = || anyhow::Ok(synod_input::text(&owner::read(path, FILE_LEN_MAX)?)?);
    let text = path.exists().then(text).transpose();
    text.with_context(|| path.display().to_string())
}

/// The paths in `guard.flags` start where `synod deploy` ran, and may have spaces. This moves them to `dir`.
fn flags_in(dir: &Path, text: &str) -> Vec<(String, String)> {
    let text = format!(" {}", text.trim());
    let flags = text.split(" --").skip(1);
    let flags = Vec::from_iter(flags.map(|it| it.split_once([' ', '=']).unwrap_or((it, ""))));
    let policy = flags.iter().find(|(name, _)| *name == "policy");
    let written_in = policy.and_then(|(_, path)| Path::new(*path).parent());
    let written_in = written_in.filter(|it| !it.as_os_str().is_empty());
    let moved = |name: &str, value: &str| {
        let inside = match written_in {
            Some(old) => Path::new(value).strip_prefix(old).ok(),
            None => (name == "policy").then_some(Path::new(value)),
        };
        let is_path = ["policy", "tls-ca", "rpc-ca", "dstack-socket"].contains(&name);
        match inside.filter(|_| is_path) {
            Some(inside) => dir.join(inside).display().to_string(),
            None => value.to_owned(),
        }
    };
    let flags = flags.iter();
    Vec::from_iter(flags.map(|(name, value)| ((*name).to_owned(), moved(name, value))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_folder_of_release_0_3_0_names_its_contract_chain_and_endpoints() {
        let recorded = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/compat");
        let (recorded, site) = (
            recorded.join("deploy-0.3.0/dstack"),
            tempfile::tempdir().unwrap(),
        );
        let (dir, file) = (site.path().join("v1.0"), site.path().join("v1.0.toml"));
        std::fs::create_dir(&dir).unwrap();
        std::fs::copy(recorded.join(STATE), dir.join(STATE)).unwrap();
        std::fs::copy(recorded.join("deploy.toml"), &file).unwrap();
        for path in [dir, file] {
            let found = Published::open(&path).unwrap();
            let contract = "0x5fbdb2315678afecb367f032d93f642f64180aa3";
            assert_eq!(found.contract(), Some(contract));
            assert_eq!(found.chain_id(), Some("31337"));
            #[cfg(feature = "demo")]
            assert!(found.simulated_owner().is_none());
            assert_eq!(found.rpc().unwrap().unwrap(), "http://127.0.0.1:8545/");
        }
        assert!(Published::open(site.path()).is_err());
    }

    #[test]
    fn the_paths_of_guard_flags_follow_the_folder() {
        let text = "--offset=-10 --node https://a:1 --policy my site/policy.toml --dstack-socket my site/simulator/app1.sock\n";
        let flags = flags_in(Path::new("/moved"), text);
        let values = Vec::from_iter(flags.iter().map(|(_, value)| value.as_str()));
        assert_eq!(
            values,
            [
                "-10",
                "https://a:1",
                "/moved/policy.toml",
                "/moved/simulator/app1.sock"
            ]
        );
    }
}
