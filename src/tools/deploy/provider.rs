//! Creates, updates and deletes CVMs through their provider's own command-line tool.

mod cli;
mod credentials;
mod dstack;
mod key_relay;
mod phala;

pub(super) use cli::{COMPOSE_JSON, COMPOSE_YAML, VARIABLES, Vm};

use super::file::{Kind, Spec};
use super::journal::{Cvm, Folder, Journal};
use super::release::Release;
use anyhow::{Context, Result, ensure};
use cli::{Cli, Image};
use credentials::Credentials;
use std::collections::BTreeSet;
use std::path::PathBuf;
use synod_wire::{Address, Hash};

/// A CVM's host does not answer, or does not list it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Unreachable(pub String);

impl Unreachable {
    pub(super) fn unlisted(cvm: &Cvm) -> Self {
        Self(format!(
            "CVM {} was ordered, but the provider does not list it",
            cvm.name
        ))
    }
}

pub(super) struct Provider<'a> {
    spec: &'a Spec,
    cli: Cli<'a>,
    credentials: Credentials,
}

impl<'a> Provider<'a> {
    pub(super) fn open(spec: &'a Spec, folder: &'a Folder, journal: &Journal) -> Result<Self> {
        let mut provider = Self {
            spec,
            cli: Cli {
                folder,
                program: Vec::new(),
                variables: Vec::new(),
            },
            credentials: Credentials::default(),
        };
        match spec.provider {
            Kind::Simulator => {
                provider.cli.program = vec![
                    std::env::current_exe()?.into(),
                    "deploy".into(),
                    "simulated-vmm".into(),
                ];
            }
            Kind::Dstack => {
                let program = find_program("vmm-cli.py", "step 1 of docs/start/production.md")?;
                dstack::check_version(&program)?;
                provider.cli.program = vec![program.into()];
                provider.credentials = Credentials::load(spec, folder, journal)?;
            }
            Kind::Phala => {
                provider.cli.program = vec![
                    find_program("phala", "\"Phala Cloud\" in docs/cluster/deploy.md")?.into(),
                ];
                phala::check_version(&provider.cli)?;
            }
        }
        Ok(provider)
    }

    /// The CLI for one dstack host, with only that host's credential.
    fn on<'b>(&'b self, host: &'b str) -> Cli<'b> {
        let mut cli = self.cli.clone();
        cli.program.extend(["--url".into(), host.into()]);
        cli.variables = self.credentials.variables(host);
        cli
    }

    pub(super) fn shares_credential(&self) -> bool {
        self.credentials.has_shared_one()
    }

    pub(super) fn save_credentials(&self) -> Result<()> {
        match self.spec.provider {
            Kind::Dstack => self.credentials.save(self.cli.folder),
            Kind::Simulator | Kind::Phala => Ok(()),
        }
    }

    /// `vmm-cli.py` encrypts the nodes' secrets for a key that a pinned KMS key has signed. Without a pin, it fails or
    /// accepts any signer.
    pub(super) fn pin_kms(&self, key: &str, known: &BTreeSet<String>) -> Result<()> {
        if self.spec.provider == Kind::Dstack {
            self.cli.run(&["kms", "add", key])?;
            for earlier in known.iter().filter(|it| *it != key) {
                self.cli.run(&["kms", "remove", earlier])?;
            }
        }
        Ok(())
    }

    /// Checks that the hosts can run the file's CVMs for these nodes, each of which may have one already.
    /// Returns a CVM's memory in bytes, if only the provider knows it.
    pub(super) fn check_hosts(&self, nodes: &[(u64, Option<Vm>)]) -> Result<Option<u64>> {
        let spec = self.spec;
        for vm in nodes.iter().filter_map(|(_, vm)| vm.as_ref()) {
            let found_gb = vm.disk_gb().unwrap_or(0.0);
            ensure!(
                found_gb <= spec.disk_gb as f64,
                "a disk cannot shrink, and that of {} has {found_gb} GB. Raise `disk`",
                vm.name
            );
        }
        match spec.provider {
            Kind::Simulator => Ok(None),
            Kind::Dstack => {
                for (node, _) in nodes {
                    let host = &spec.nodes[node].host;
                    check_image(spec, host, &dstack::images(&self.on(host))?)?;
                }
                Ok(None)
            }
            Kind::Phala => {
                let size = phala::api::instance_type(&self.cli, &spec.instance_type)?;
                let hosts = phala::api::hosts(&self.cli)?;
                for (node, vm) in nodes {
                    let name = &spec.nodes[node].host;
                    let host = hosts.iter().find(|it| it.name.eq_ignore_ascii_case(name));
                    // A full host is not listed, and still runs the CVMs that it has.
                    if vm.is_none() {
                        let missing = || {
                            format!(
                                "Phala offers no host {name}. Choose one from `phala nodes list`"
                            )
                        };
                        phala::check_host(spec, *node, host.with_context(missing)?, &size)?;
                    }
                    host.map_or(Ok(()), |it| check_image(spec, name, &it.images))?;
                }
                Ok(Some(size.memory_mb << 20))
            }
        }
    }

    /// Checks that a CVM for this release can be ordered before any other has been updated.
    pub(super) fn check_order(&self, release: &Release) -> Result<()> {
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => Ok(()),
            Kind::Phala => phala::check_copy(&self.cli, self.spec, release),
        }
    }

    /// The release with the audited `app-compose.json` that this provider gives to a CVM.
    pub(super) fn rewritten(&self, draft: Release) -> Result<Release> {
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => Ok(draft),
            Kind::Phala => phala::rewrite::rewritten(&self.cli, self.spec, &draft),
        }
    }

    /// Fails if the name does not identify one CVM of this app.
    pub(super) fn find(&self, cvm: &Cvm, app: Option<Address>) -> Result<Option<Vm>> {
        let (name, host) = (&cvm.name, &cvm.host);
        let mut found = match self.spec.provider {
            Kind::Simulator => dstack::list(&self.on(host))?,
            Kind::Dstack => dstack::list(&self.on(host)).with_context(|| {
                Unreachable(format!("cannot list the CVMs on {host}. Check that it runs, and its `credential` in the file"))
            })?,
            Kind::Phala => phala::api::list(&self.cli)?,
        };
        found.retain(|it| it.name == *name);
        ensure!(
            found.len() < 2,
            "the provider has several CVMs named {name}. Delete those that run no node"
        );
        ensure!(
            found
                .iter()
                .all(|it| app.is_some_and(|app| it.belongs_to(app))),
            "the provider has a CVM named {name} that {} does not know. Restore that directory, or choose another \
             `name` for a second cluster",
            self.cli.folder.path.display()
        );
        Ok(found.pop())
    }

    pub(super) fn get(&self, cvm: &Cvm, app: Address) -> Result<Vm> {
        self.find(cvm, Some(app))?
            .with_context(|| format!("the provider does not list {}", cvm.name))
    }

    /// Whether any run may have created it.
    pub(super) fn was_ordered(&self, cvm: &Cvm) -> Result<bool> {
        Ok(cvm.url.is_some() || self.cli.last_order(&cvm.name)?.is_some())
    }

    /// Whether a CVM that is not listed can be ordered without the risk of getting two.
    pub(super) fn may_order(&self, cvm: &Cvm) -> Result<bool> {
        let is_safe = match self.spec.provider {
            Kind::Simulator | Kind::Dstack => self
                .cli
                .last_order(&cvm.name)?
                .is_none_or(|it| dstack::has_failed(&it)),
            // Phala refuses a second CVM of the same name (`ErrDuplicateCvmName` in its Go SDK).
            Kind::Phala => true,
        };
        Ok(is_safe && cvm.url.is_none())
    }

    /// See `phala::api::next_app_ids`.
    pub(super) fn next_app_ids(&self) -> Result<Vec<(String, u64)>> {
        phala::api::next_app_ids(&self.cli)
    }

    /// The names of an app's CVMs on Phala.
    pub(super) fn names_of(&self, app: Address) -> Result<Vec<String>> {
        let all = phala::api::list(&self.cli)?.into_iter();
        Ok(all
            .filter(|it| it.belongs_to(app))
            .map(|it| it.name)
            .collect())
    }

    /// `None` before the CVM's first boot.
    pub(super) fn instance_id(&self, vm: &Vm) -> Option<Address> {
        let parse = |id: Option<String>| id?.parse::<Address>().ok();
        let must_ask = self.spec.provider == Kind::Phala && !vm.is_stopped();
        let asked = || must_ask.then(|| phala::api::instance_id(&self.cli, vm))?;
        parse(vm.instance_id.clone()).or_else(|| parse(asked()))
    }

    /// The node's API, or `None` before the CVM's first boot.
    pub(super) fn url(&self, cvm: &Cvm, vm: &Vm) -> Option<String> {
        let instance = self.instance_id(vm)?;
        Some(match self.spec.provider {
            Kind::Simulator => format!(
                "https://127.0.0.1:{}",
                self.spec.simulator.port + cvm.host.parse::<u64>().ok()?
            ),
            Kind::Dstack | Kind::Phala => {
                format!(
                    "https://{}-8081s.{}",
                    hex::encode(instance.0),
                    self.spec.nodes.get(&cvm.node)?.gateway
                )
            }
        })
    }

    pub(super) fn create(&self, cvm: &Cvm, release: &Release) -> Result<()> {
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => {
                dstack::create(&self.on(&cvm.host), self.spec, cvm, release.contract)
            }
            Kind::Phala => phala::create(&self.cli, self.spec, cvm, release),
        }
    }

    /// Restarts the CVM on the release, with its disk. It is safe to repeat, and a failure leaves the CVM running.
    pub(super) fn update(&self, cvm: &Cvm, release: &Release) -> Result<()> {
        let vm = self.get(cvm, release.contract)?;
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => {
                dstack::update(&self.on(&cvm.host), self.spec, &vm, release.contract)
            }
            Kind::Phala => phala::update(&self.cli, self.spec, &vm, release),
        }
    }

    pub(super) fn start(&self, cvm: &Cvm, app: Address) -> Result<()> {
        let vm = self.get(cvm, app)?;
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => dstack::start(&self.on(&cvm.host), &vm),
            Kind::Phala => phala::start(&self.cli, &vm),
        }
    }

    /// Shuts the CVM down, and keeps its disk.
    pub(super) fn stop(&self, cvm: &Cvm, app: Address) -> Result<()> {
        match (self.find(cvm, Some(app))?, self.spec.provider) {
            (None, _) => Ok(()),
            (Some(vm), Kind::Simulator | Kind::Dstack) => dstack::stop(&self.on(&cvm.host), &vm),
            (Some(vm), Kind::Phala) => phala::stop(&self.cli, &vm),
        }
    }

    pub(super) fn delete(&self, cvm: &Cvm, app: Address) -> Result<()> {
        match (self.find(cvm, Some(app))?, self.spec.provider) {
            (None, _) => Ok(()),
            (Some(vm), Kind::Simulator | Kind::Dstack) => dstack::delete(&self.on(&cvm.host), &vm),
            (Some(vm), Kind::Phala) => phala::delete(&self.cli, &vm),
        }
    }
}

fn find_program(name: &str, page: &str) -> Result<PathBuf> {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&folders)
        .map(|it| it.join(name))
        .find(|it| it.is_file());
    let found =
        found.with_context(|| format!("{name} is not on the PATH. To install it, see {page}"))?;
    Ok(std::path::absolute(found)?)
}

fn check_image(spec: &Spec, host: &str, images: &[Image]) -> Result<()> {
    let name = &spec.os_image;
    let image = images.iter().find(|it| it.name.as_ref() == Some(name));
    let image = image.with_context(|| {
        let names = Vec::from_iter(images.iter().filter_map(|it| it.name.as_deref()));
        let names = synod_command::output::plain(&names.join(", "));
        format!("{host} has no image {name}. Ask its operator to install it, or set `os-image` to one of: {names}")
    })?;
    ensure!(
        image.is_dev != Some(true),
        "{name} on {host} is a development image, which lets its host log in. Use a production image"
    );
    if let Some(hash) = image
        .os_image_hash
        .as_ref()
        .and_then(|it| it.parse::<Hash>().ok())
    {
        ensure!(
            hash == spec.os_image_hash,
            "`os-image-hash` is not that of {name} on {host}: expected {hash}, found {}",
            spec.os_image_hash
        );
    }
    Ok(())
}
