//! Creates, updates and deletes CVMs through their provider's own command-line tool.

mod cli;
mod dstack;
mod phala;

pub(super) use cli::{COMPOSE_JSON, COMPOSE_YAML, VARIABLES, Vm};

use super::file::{Kind, Spec};
use super::journal::{Cvm, Folder};
use super::release::Release;
use anyhow::{Context, Result, ensure};
use cli::Cli;
use std::collections::BTreeSet;
use synod_wire::Address;

pub(super) struct Provider<'a> {
    spec: &'a Spec,
    cli: Cli<'a>,
}

impl<'a> Provider<'a> {
    pub(super) fn open(spec: &'a Spec, folder: &'a Folder) -> Result<Self> {
        let program = match spec.provider {
            Kind::Simulator => vec![
                std::env::current_exe()?.into(),
                "deploy".into(),
                "simulated-vmm".into(),
            ],
            Kind::Dstack => vec!["vmm-cli.py".into()],
            Kind::Phala => vec!["phala".into()],
        };
        let cli = Cli { folder, program };
        if spec.provider == Kind::Phala {
            phala::check_version(&cli)?;
        }
        Ok(Self { spec, cli })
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

    /// Fails if the name does not identify one CVM of this app.
    pub(super) fn find(&self, cvm: &Cvm, app: Option<Address>) -> Result<Option<Vm>> {
        let mut found = match self.spec.provider {
            Kind::Simulator | Kind::Dstack => dstack::list(&self.cli, &cvm.host)?,
            Kind::Phala => phala::list(&self.cli)?,
        };
        let name = &cvm.name;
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
        Ok(cvm.url.is_some() || self.cli.was_ordered(&cvm.name)?)
    }

    /// The node's API, or `None` before the CVM's first boot.
    pub(super) fn url(&self, cvm: &Cvm, vm: &Vm) -> Option<String> {
        let instance: Address = vm.instance_id.as_ref()?.parse().ok()?;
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
                dstack::create(&self.cli, self.spec, cvm, release.contract)
            }
            Kind::Phala => phala::create(&self.cli, self.spec, cvm, release),
        }
    }

    /// Restarts the CVM on the release, with its disk. It is safe to repeat.
    pub(super) fn update(&self, cvm: &Cvm, release: &Release) -> Result<()> {
        let vm = self.get(cvm, release.contract)?;
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => dstack::update(&self.cli, self.spec, &cvm.host, &vm),
            Kind::Phala => phala::update(&self.cli, self.spec, &vm, release),
        }
    }

    pub(super) fn start(&self, cvm: &Cvm, app: Address) -> Result<()> {
        let vm = self.get(cvm, app)?;
        match self.spec.provider {
            Kind::Simulator | Kind::Dstack => dstack::start(&self.cli, &cvm.host, &vm),
            Kind::Phala => phala::start(&self.cli, &vm),
        }
    }

    pub(super) fn delete(&self, cvm: &Cvm, app: Address) -> Result<()> {
        match (self.find(cvm, Some(app))?, self.spec.provider) {
            (None, _) => Ok(()),
            (Some(vm), Kind::Simulator | Kind::Dstack) => dstack::delete(&self.cli, &cvm.host, &vm),
            (Some(vm), Kind::Phala) => phala::delete(&self.cli, &vm),
        }
    }
}
