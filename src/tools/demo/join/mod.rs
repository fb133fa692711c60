//! Runs one simulated node: of a `synod devnet`, which `--join` names or `simulation::discovery` finds, of a class on the
//! `lan`, or else of the `local` cluster. The prompt's `join` command moves it between the last two.
//!
//! A node of the local cluster listens only on loopback, except for its `beacons`.

mod beacons;
mod cluster;
mod endpoint;
mod examine;
mod lan;
mod local;
mod plan;
mod process;

pub use examine::{Surroundings, surroundings};
pub use plan::{Options, deployment_variable, is_deployed};

use crate::class::{Choice, ClassCode};
use crate::prompt::{self, Ended, JoinRequest, say};
use crate::simulation;
use anyhow::Context;
use beacons::Beacons;
use cluster::Cluster;
use lan::Class;
use plan::Plan;
use process::Process;
use std::future::pending;
use std::io::IsTerminal;
use std::sync::Arc;
use std::time::Duration;
use synod_command::progress::Progress;
use tokio::sync::mpsc;
use tokio::time::sleep;

/// Advice waits this long after a start, so that the node's first lines do not hide it.
const ADVICE_DELAY: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const HOW_TO_JOIN: &str = "To form one cluster, enter a class code:\n  \
    join new     on one machine, which creates the code\n  \
    join CODE    on the others";

pub fn run(options: &Options<'_>, progress: Progress) -> anyhow::Result<()> {
    let plan = Plan::from(options, &synod_command::variable)?;
    plan.variables.warn();
    // The kernel kills the child when the thread that started it ends. This thread lives as long as the process.
    synod_command::runtime::serve(async { Supervisor::new(plan)?.run(progress).await })?
}

struct Supervisor {
    plan: Plan,
    /// `None` in a devnet and in the local cluster.
    class: Option<Class>,
    beacons: Option<Beacons>,
    /// The prompt asks for a class code at most once.
    may_ask: bool,
}

impl Supervisor {
    fn new(mut plan: Plan) -> anyhow::Result<Self> {
        let may_ask =
            plan.devnet.is_none() && plan.choice.is_none() && std::io::stdin().is_terminal();
        let leaves = matches!(plan.choice, Some(Choice::None));
        let class = match plan.choice.take() {
            None => None,
            Some(Choice::None) => lan::forget(plan.node).map(|()| None)?,
            Some(Choice::New) => Some(Class::New(Arc::new(ClassCode::fresh()?))),
            Some(Choice::Code(code)) => Some(Class::Existing(Arc::new(code))),
        };
        anyhow::ensure!(
            may_ask || leaves || class.is_some() || !plan.names_network,
            "--host, --interface or --peers names a network, but the node has no class code. Pass --class new on one \
             machine, and --class with the code that it prints on the others."
        );
        let mut supervisor = Self {
            plan,
            class,
            beacons: None,
            may_ask,
        };
        if supervisor.plan.names_network && !leaves {
            supervisor.beacons()?;
        } else if may_ask {
            // A machine without a network runs the local cluster all the same, and `join` reports the error.
            drop(supervisor.beacons());
        }
        Ok(supervisor)
    }

    /// Starts the beacons, unless they are running.
    fn beacons(&mut self) -> anyhow::Result<Beacons> {
        let beacons = match self.beacons.take() {
            Some(beacons) => beacons,
            None => Beacons::start(self.plan.node, &self.plan.lan_addresses()?)?,
        };
        Ok(self.beacons.insert(beacons).clone())
    }

    async fn run(mut self, mut progress: Progress) -> anyhow::Result<()> {
        let mut stop = simulation::stop_asked()?;
        loop {
            let mut process = tokio::select! {
                process = self.start(progress) => process?,
                _ = stop.recv() => return Ok(()),
            };
            let (requests, mut received) = mpsc::channel(1);
            let requests = self.plan.devnet.is_none().then_some(requests);
            let (node, socket) = (self.plan.node, process.control_socket());
            let typed = async {
                if prompt::of_node(node, socket, requests).await == Ended::NobodyTypes {
                    pending::<()>().await;
                }
            };
            let advice = self.advice();
            let next = tokio::select! {
                exited = process.monitor() => Err(exited),
                class = self.next_class(&mut received) => Ok(Some(class)),
                () = async { advice.await; pending().await } => Ok(None),
                () = typed => Ok(None),
                _ = stop.recv() => Ok(None),
            };
            match &next {
                Ok(Some(_)) => say(&format!(
                    "Leaving this cluster. Its data stays in {}.",
                    process.dir().display()
                )),
                Ok(None) => say("stopping"),
                Err(_) => {}
            }
            process.stop().await;
            let Some(class) = next? else { return Ok(()) };
            if class.is_none() {
                lan::forget(node)?;
                self.beacons = None;
            }
            (self.class, self.may_ask, progress) = (class, false, Progress::start());
        }
    }

    async fn start(&mut self, progress: Progress) -> anyhow::Result<Process> {
        let beacons = self.class.is_some().then(|| self.beacons()).transpose();
        let beacons = beacons
            .context("cannot run in a class (to run on this machine only, pass --class none)")?;
        let (plan, node) = (&self.plan, self.plan.node);
        let (cluster, options) = match (&plan.devnet, self.class.as_ref().zip(beacons)) {
            (Some((endpoint, code)), _) => {
                drop(progress);
                let cluster = Cluster::of_devnet(endpoint, code, node, plan.data_dir.clone());
                (cluster.await?, (plan.flags.clone(), plan.variables.clone()))
            }
            (None, Some((class @ (Class::New(code) | Class::Existing(code)), beacons))) => {
                beacons.announce(None);
                let cluster = lan::join(node, class, &beacons, progress).await?;
                (cluster, plan.on_lan(&beacons, code))
            }
            (None, None) => (local::join(node, progress).await?, plan.on_loopback()),
        };
        Process::start(node, cluster, options).await
    }

    /// Asks for the class code when another machine appears, or shows a new class's code.
    fn advice(&self) -> impl Future<Output = ()> + use<> {
        let text = match &self.class {
            Some(Class::New(code)) => Some(format!(
                "Class code: {0}\nOn each other machine, run `synod node` with another number, and enter: join {0}",
                code.words()
            )),
            _ if self.may_ask && self.plan.names_network => Some(format!(
                "This node runs on this machine only. {HOW_TO_JOIN}"
            )),
            _ => None,
        };
        let beacons = self.beacons.clone().filter(|_| self.may_ask);
        async move {
            sleep(ADVICE_DELAY).await;
            if let Some(text) = text {
                return say(&text);
            }
            while let Some(beacons) = &beacons {
                if let Some((node, host)) = beacons.stranger() {
                    return say(&format!(
                        "Node {node} runs in another cluster, on {host}. {HOW_TO_JOIN}"
                    ));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Waits for a valid `join` command. `None` selects the local cluster.
    async fn next_class(&mut self, requests: &mut mpsc::Receiver<JoinRequest>) -> Option<Class> {
        while let Some(JoinRequest { argument, refusal }) = requests.recv().await {
            match self.choose(&argument).await {
                Ok(class) => return class,
                Err(why) => drop(refusal.send(format!("{why:#}"))),
            }
        }
        pending().await
    }

    async fn choose(&mut self, argument: &str) -> anyhow::Result<Option<Class>> {
        let present = self
            .class
            .as_ref()
            .map(|(Class::New(code) | Class::Existing(code))| code);
        match (argument.parse()?, present) {
            (Choice::None, None) => anyhow::bail!("This node is in no class."),
            (Choice::None, Some(_)) => Ok(None),
            (_, Some(code)) => anyhow::bail!(
                "This node is already in the class {}. To join another, enter join none first",
                code.words()
            ),
            (Choice::New, None) => {
                self.beacons()?;
                Ok(Some(Class::New(Arc::new(ClassCode::fresh()?))))
            }
            (Choice::Code(code), None) => {
                lan::check_code(&code, self.plan.node, &self.beacons()?).await?;
                Ok(Some(Class::Existing(Arc::new(code))))
            }
        }
    }
}
