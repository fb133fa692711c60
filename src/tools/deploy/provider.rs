//! Creates, updates and deletes CVMs through dstack-vmm's API, or through Phala Cloud's command-line tool.

mod cli;
mod credentials;
mod dstack;
mod phala;
pub(super) mod rpc;
mod sealing;

pub(super) use cli::{COMPOSE_JSON, COMPOSE_YAML, VARIABLES, Vm};

use super::file::{Kind, Spec};
use super::journal::{Cvm, Folder, Journal};
use super::release::Release;
use anyhow::{Context, Result, ensure};
use cli::{Cli, Image};
use credentials::Credentials;
use dstack::Vmm;
use rpc::Service;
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
                program: PathBuf::new(),
            },
            credentials: Credentials::default(),
        };
        match spec.provider {
            Kind::Simulator => {}
            Kind::Dstack => provider.credentials = Credentials::load(spec, folder, journal)?,
            Kind::Phala => {
                provider.cli.program =
                    find_program("phala", "\"Phala Cloud\" in docs/cluster/deploy.md")?;
                phala::check_version(&provider.cli)?;
            }
        }
        Ok(provider)
    }

    /// One dstack host, with only that host's credential.
    fn on(&self, host: &str) -> Vmm<'_> {
        let (spec, folder) = (self.spec, self.cli.folder);
        let simulated = |path: &str| Service {
            url: format!("http://localhost/{path}"),
            socket: spec.simulator.socket.clone(),
            ..Service::default()
        };
        let (service, kms) = match spec.provider {
            Kind::Simulator => (simulated(host), vec![simulated("kms")]),
            Kind::Dstack | Kind::Phala => {
                let service = Service {
                    login: self.credentials.login(host),
                    ..Service::at(host)
                };
                (
                    service,
                    spec.kms_urls
                        .iter()
                        .map(|it| Service::unverified(it))
                        .collect(),
                )
            }
        };
        Vmm {
            service,
            kms,
            spec,
            folder,
        }
    }

    pub(super) fn save_credentials(&self) -> Result<()> {
        match self.spec.provider {
            Kind::Dstack => self.credentials.save(self.cli.folder),
            Kind::Simulator | Kind::Phala => Ok(()),
        }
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
                    check_image(spec, host, &self.on(host).images()?)?;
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
            Kind::Simulator => self.on(host).list()?,
            Kind::Dstack => self.on(host).list().with_context(|| {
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
        let record = self.cli.folder.path.join(cli::order_file(&cvm.name));
        Ok(cvm.url.is_some() || record.try_exists()?)
    }

    /// Whether a CVM that is not listed can be ordered without the risk of getting two.
    pub(super) fn may_order(&self, cvm: &Cvm) -> Result<bool> {
        Ok(match self.spec.provider {
            Kind::Simulator | Kind::Dstack => !self.was_ordered(cvm)?,
            // Phala refuses a second CVM of the same name (`ErrDuplicateCvmName` in its Go SDK).
            Kind::Phala => cvm.url.is_none(),
        })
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

    /// `kms_root` must have signed the key for which the variables are encrypted.
    pub(super) fn create(&self, cvm: &Cvm, release: &Release, kms_root: Address) -> Result<()> {
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => self.on(&cvm.host).create(cvm, release, kms_root),
            Kind::Phala => phala::create(&self.cli, self.spec, cvm, release),
        }
    }

    /// Restarts the CVM on the release, with its disk. It is safe to repeat, and a failure leaves the CVM running.
    pub(super) fn update(&self, cvm: &Cvm, release: &Release, kms_root: Address) -> Result<()> {
        let vm = self.get(cvm, release.contract)?;
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => self.on(&cvm.host).update(&vm, release, kms_root),
            Kind::Phala => phala::update(&self.cli, self.spec, &vm, release),
        }
    }

    pub(super) fn start(&self, cvm: &Cvm, app: Address) -> Result<()> {
        let vm = self.get(cvm, app)?;
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => self.on(&cvm.host).start(&vm),
            Kind::Phala => phala::start(&self.cli, &vm),
        }
    }

    pub(super) fn boot_log(&self, cvm: &Cvm, app: Address) -> Result<String> {
        let vm = self.get(cvm, app)?;
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => self.on(&cvm.host).boot_log(&vm),
            Kind::Phala => self
                .cli
                .run(&["logs", "--serial", "--cvm-id", phala::api::id(&vm)]),
        }
    }

    /// Shuts the CVM down, and keeps its disk.
    pub(super) fn stop(&self, cvm: &Cvm, app: Address) -> Result<()> {
        match (self.find(cvm, Some(app))?, self.spec.provider) {
            (None, _) => Ok(()),
            (Some(vm), Kind::Simulator | Kind::Dstack) => self.on(&cvm.host).stop(&vm),
            (Some(vm), Kind::Phala) => phala::stop(&self.cli, &vm),
        }
    }

    pub(super) fn delete(&self, cvm: &Cvm, app: Address) -> Result<()> {
        match (self.find(cvm, Some(app))?, self.spec.provider) {
            (None, _) => Ok(()),
            (Some(vm), Kind::Simulator | Kind::Dstack) => self.on(&cvm.host).delete(&vm),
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
