//! The background process: the chain, the gateway, the applications' guest agents, and each VM's agent with its node
//! or its application.

use super::application::Containers;
use super::store::{self, APPLIED, DIR, Guest, Settings, Vm, WANTED, host_seed};
use crate::simulation::log::Log;
use crate::simulation::variables::Variables;
use crate::simulation::{self, child};
use anyhow::{Context, Result, ensure};
use dstack_simulator::{InstanceConfig, Running, World};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_chain::Roots;
use synod_chain::operator::Ground;
use synod_chain::pinned::{Entry, Pinned};
use synod_command::runtime::spawn;
use synod_node::RawOptions;
use synod_wire::Hash;
use tokio::process::Child;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Between attempts to boot a guest or to start its node.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// A guest keeps its keys and its compose file until it is stopped.
struct Booted {
    _agent: Running,
    instance_id: Option<String>,
    workload: Workload,
}

enum Workload {
    Node(Box<Node>),
    Application(Box<Containers>),
}

struct Node {
    flags: RawOptions,
    variables: Variables,
    restarts_only_on_failure: bool,
    process: Option<(Child, Log)>,
}

#[derive(Default)]
struct Machine {
    booted: Option<Booted>,
    tried_at: Option<Instant>,
}

/// Runs in the deployment's directory, for as long as its settings exist.
pub async fn serve() -> Result<()> {
    let first: Settings = store::load(WANTED)?.context("no settings")?;
    let chain = simulation::chain(Path::new(DIR), first.port, None).await;
    let chain = chain.context(
        "its chain did not start. If another rehearsal has the port, run `synod deploy --stop` in its folder, or set \
         `port` in this deployment file",
    )?;
    let port = first.port + 10;
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", port)).await;
    let listener =
        listener.with_context(|| format!("cannot listen on port {port}. Set another `port`"))?;
    let gateway = spawn(super::gateway::serve(listener, first.port));
    for (dir, _) in store::vms(Path::new(""))? {
        store::save(dir.join("guest.json"), &Guest::default())?;
    }
    let (mut applied, mut apps) = (None, Vec::<Running>::new());
    let mut machines = BTreeMap::<PathBuf, Machine>::new();
    while let Some(settings) = store::load::<Settings>(WANTED)? {
        if applied.as_ref() != Some(&settings) {
            for app in apps.drain(..) {
                app.stop().await;
            }
            for (number, app) in (1..).zip(&settings.apps) {
                let agent = InstanceConfig::new(format!("{DIR}/app{number}.sock").into(), [0; 32]);
                let world = settings.world(Path::new(""), *app, None)?;
                apps.push(dstack_simulator::serve(Arc::new(world), vec![agent]).await?);
                std::fs::create_dir_all(format!("{DIR}/app{number}"))?;
            }
            store::save(APPLIED, applied.insert(settings.clone()))?;
        }
        let vms = store::vms(Path::new(""))?;
        // A VM ends with its folder. Its node must release the host's ports before a successor starts.
        let is_removed = |dir: &PathBuf, _: &mut Machine| vms.iter().all(|it| it.0 != *dir);
        for (_, machine) in Vec::from_iter(machines.extract_if(.., is_removed)) {
            machine.stop().await;
        }
        for (dir, vm) in vms {
            if vm.is_started {
                let machine = machines.entry(dir.clone()).or_default();
                unless_removed(&dir, machine.keep_running(&settings, &dir, &vm).await)?;
            } else if let Some(machine) = machines.remove(&dir) {
                machine.stop().await;
                unless_removed(&dir, store::save(dir.join("guest.json"), &Guest::default()))?;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    // The applications need the nodes for their last commits.
    for (_, machine) in Vec::from_iter(machines.extract_if(.., |_, it| it.node().is_none())) {
        machine.stop().await;
    }
    child::stop(machines.values_mut().filter_map(Machine::node).collect()).await;
    gateway.abort();
    chain.stop().await;
    Ok(())
}

/// Ignores the error of a VM whose folder has just been removed, so that the other VMs keep running.
fn unless_removed(dir: &Path, result: Result<()>) -> Result<()> {
    if dir.exists() { result } else { Ok(()) }
}

impl Machine {
    fn node(&mut self) -> Option<&mut Child> {
        match &mut self.booted.as_mut()?.workload {
            Workload::Node(node) => Some(&mut node.process.as_mut()?.0),
            Workload::Application(_) => None,
        }
    }

    async fn stop(mut self) {
        child::stop(Vec::from_iter(self.node())).await;
        if let Some(Booted {
            workload: Workload::Application(containers),
            _agent,
            ..
        }) = self.booted
        {
            containers.stop().await;
        }
    }

    async fn keep_running(&mut self, settings: &Settings, dir: &Path, vm: &Vm) -> Result<()> {
        let is_fine = match self.booted.as_mut().map(|it| &mut it.workload) {
            Some(Workload::Node(node)) => node.is_fine()?,
            Some(Workload::Application(containers)) => containers.is_running(),
            None => false,
        };
        if is_fine
            || self
                .tried_at
                .is_some_and(|it| it.elapsed() < RETRY_INTERVAL)
        {
            return Ok(());
        }
        self.tried_at = Some(Instant::now());
        let mut guest = Guest {
            is_running: true,
            ..Guest::default()
        };
        if self.booted.is_none() {
            match boot(settings, dir, vm).await {
                Ok(booted) => self.booted = Some(booted),
                Err(why) => guest.boot_error = Some(format!("({why:#})")),
            }
        }
        if let Some(booted) = &mut self.booted {
            guest.instance_id.clone_from(&booted.instance_id);
            guest.boot_error = match &mut booted.workload {
                Workload::Node(node) => node.start(dir)?,
                Workload::Application(containers) => containers
                    .start()
                    .unwrap_or_else(|why| Some(format!("({why:#})"))),
            };
        }
        store::save(dir.join("guest.json"), &guest)
    }
}

impl Node {
    /// Follows the compose file's restart policy.
    fn is_fine(&mut self) -> Result<bool> {
        let exit = self
            .process
            .as_mut()
            .map(|it| it.0.try_wait())
            .transpose()?;
        Ok(exit.is_some_and(|exit| {
            exit.is_none_or(|it| self.restarts_only_on_failure && it.success())
        }))
    }

    /// Returns why the last process has failed, if it has.
    fn start(&mut self, dir: &Path) -> Result<Option<String>> {
        let mut failure = None;
        if let Some((process, log)) = &mut self.process
            && process.try_wait()?.is_some_and(|it| !it.success())
        {
            failure = Some(format!("(the node failed: {})", log.end(1)));
        }
        // This path stays valid when the program is rebuilt.
        let program = child::program()
            .ok()
            .filter(|it| it.exists())
            .unwrap_or("/proc/self/exe".into());
        self.process = Some(child::spawn(
            &program,
            &self.flags,
            &[],
            &self.variables,
            &dir.join("node.log"),
        )?);
        Ok(failure)
    }
}

async fn boot(settings: &Settings, dir: &Path, vm: &Vm) -> Result<Booted> {
    let world = settings.world(Path::new(""), vm.app, Some(&vm.compose))?;
    let compose: Value = serde_json::from_str(&vm.compose)?;
    let kms_id = world.kms_root_public_key_info().map(hex::encode);
    ensure!(
        compose["key_provider_id"].as_str() == kms_id.as_deref(),
        "the compose file names another KMS"
    );
    authorise(settings, &world, vm).await?;
    let yaml: Value =
        serde_saphyr::from_str(compose["docker_compose_file"].as_str().unwrap_or_default())?;
    let workload = match vm.is_application() {
        true => Workload::Application(Box::new(Containers::new(settings, dir, vm, yaml)?)),
        false => Workload::Node(Box::new(node(
            settings,
            dir,
            vm,
            &yaml["services"]["synod"],
        )?)),
    };
    let (socket, seed) = (dir.join("dstack.sock"), host_seed(vm.host));
    let mut agent = InstanceConfig::new(socket, seed);
    agent.tappd = vm
        .is_application()
        .then(|| dir.join(super::application::TAPPD));
    Ok(Booted {
        instance_id: world.instance_id(&seed).map(hex::encode),
        _agent: dstack_simulator::serve(Arc::new(world), vec![agent]).await?,
        workload,
    })
}

fn node(settings: &Settings, dir: &Path, vm: &Vm, service: &Value) -> Result<Node> {
    let config = service["environment"]["SYNOD_CONFIG"].as_str();
    let config = config.context("no SYNOD_CONFIG")?.replace("$$", "$");
    let mut environment =
        BTreeMap::from_iter(vm.variables.lines().filter_map(|line| line.split_once('=')));
    environment.insert("SYNOD_CONFIG", &config);
    if let Some(value) = service["environment"]["SYNOD_AUTO_RESTART"].as_str() {
        environment.insert("SYNOD_AUTO_RESTART", value);
    }
    let (socket, port) = (dir.join("dstack.sock"), settings.port + u16::from(vm.host));
    let flags = [
        ("contract", vm.app.to_string()),
        ("data-dir", dir.join("data").display().to_string()),
        ("dstack-socket", socket.display().to_string()),
        ("http-port", port.to_string()),
        ("udp-port", (port + 10).to_string()),
        ("multicast-port", (settings.port + 10).to_string()),
    ];
    let flags = RawOptions(flags.into());
    Ok(Node {
        variables: Variables::read(
            &|name| environment.get(name).map(|it| (*it).to_owned()),
            &flags,
            |_| None,
        ),
        flags,
        restarts_only_on_failure: service["restart"] == "on-failure",
        process: None,
    })
}

/// Like a KMS, it gives keys only to what the app's contract allows.
async fn authorise(settings: &Settings, world: &World, vm: &Vm) -> Result<()> {
    let ground = Ground::find(&settings.rpc(), &Roots::default()).await?;
    let at = Pinned::newest(&ground).await?;
    for entry in [
        Entry::Compose(Hash(world.compose_hash())),
        Entry::Image(Hash(world.os_image_hash())),
        Entry::Device(Hash(world.ppid_hash(&host_seed(vm.host)))),
    ] {
        let from = at.allowed_from(vm.app, entry).await?;
        ensure!(
            from.is_some_and(|from| from <= at.block().time),
            "the contract does not allow {entry:?}"
        );
    }
    Ok(())
}
