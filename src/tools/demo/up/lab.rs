//! Experiments on the cluster of `synod up`: nodes that die, pause or lie, and network faults between them.
//!
//! The prompt and the console server send commands through a [`Lab`]. One [`Runner`] executes them in order, and keeps
//! the fault table of every running node up to date through its control socket.

mod network;
mod proxy;
pub(crate) mod server;

use super::{Plan, Supervisor, supervisor::home};
use crate::prompt::{Experiment, Process, Processes};
use anyhow::Context;
use futures_util::future::{BoxFuture, join_all};
use network::Network;
use rustix::process::{Signal, set_parent_process_death_signal};
use serde::Serialize;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;
use synod_api::Client;
use synod_api::client::Method;
use synod_devchain::DEV_CHAIN_ID;
use synod_node::datadir::CONTROL;
use tokio::sync::{Mutex, mpsc, oneshot, watch};

/// Commands that wait for the runner.
const QUEUE_LEN_MAX: usize = 16;
/// Tables are sent again this often, because a node can restart itself without the supervisor noticing.
const RESEND_EVERY: Duration = Duration::from_millis(500);
/// The same while a node has not confirmed its table. A node that starts hears no peer until it has one.
const RETRY_EVERY: Duration = Duration::from_millis(25);
const SEND_WITHIN: Duration = Duration::from_secs(1);
const LIE_WITHIN: Duration = Duration::from_secs(7);

type Request = (Experiment, oneshot::Sender<anyhow::Result<String>>);

/// Runs in a node that `synod up` started, before it opens any socket.
pub fn prepare_node(chain_id: u64) -> anyhow::Result<()> {
    anyhow::ensure!(
        chain_id == DEV_CHAIN_ID,
        "Experiments work only on the development chain (id {DEV_CHAIN_ID})."
    );
    synod_net::faults::FAULTS.enable();
    // If the supervisor is killed, a paused node needs SIGCONT before it can handle its SIGTERM. Linux keeps one
    // parent-death signal for each thread, and the main thread's is SIGTERM.
    std::thread::Builder::new().spawn(|| {
        if set_parent_process_death_signal(Some(Signal::CONT)).is_ok() {
            loop {
                std::thread::park();
            }
        }
    })?;
    Ok(())
}

/// The state of the experiments, as `GET /lab` returns it.
#[derive(Clone, PartialEq, Serialize)]
struct View {
    nodes: Vec<NodeView>,
    #[serde(flatten)]
    network: Network,
}

#[derive(Clone, PartialEq, Serialize)]
struct NodeView {
    id: u64,
    url: String,
    state: Process,
    #[serde(skip)]
    api: SocketAddr,
}

/// A handle to the [`Runner`].
#[derive(Clone)]
pub(crate) struct Lab {
    requests: mpsc::Sender<Request>,
    view: watch::Receiver<View>,
}

impl Processes for Lab {
    fn run(&self, experiment: Experiment) -> BoxFuture<'_, anyhow::Result<String>> {
        Box::pin(async move {
            let (reply, outcome) = oneshot::channel();
            // If the runner has ended, this drops `reply`, which is reported below.
            self.requests.send((experiment, reply)).await.ok();
            outcome.await.context("The cluster is stopping.")?
        })
    }

    fn nodes(&self, state: Process) -> Vec<u64> {
        let view = self.view.borrow();
        let nodes = view.nodes.iter().filter(|node| node.state == state);
        nodes.map(|node| node.id).collect()
    }
}

/// Executes experiments.
pub(crate) struct Runner {
    requests: mpsc::Receiver<Request>,
    view: watch::Sender<View>,
    network: Network,
    /// Counts the commands, so that a node can tell a late table from a new one.
    version: u64,
    /// The control socket of each node that the supervisor started.
    controls: Vec<(u64, Client)>,
}

impl Runner {
    pub(crate) fn new(plan: &Plan, dir: &Path) -> anyhow::Result<(Self, Lab)> {
        let (mut nodes, mut peers, mut controls) = (Vec::new(), Vec::new(), Vec::new());
        for id in 1..=plan.nodes {
            let api = SocketAddr::from(([127, 0, 0, 1], plan.http_port(id)));
            let (url, state) = (format!("http://{api}"), Process::Running);
            nodes.push(NodeView {
                id,
                url,
                state,
                api,
            });
            peers.push((id, SocketAddr::from((plan.host, plan.udp_port(id)))));
            if !plan.elsewhere {
                let control = Client::unix(&home(dir, id).join(CONTROL))?;
                controls.push((id, control.with_timeout(SEND_WITHIN)));
            }
        }
        let network = Network::new(peers);
        let view = watch::Sender::new(View {
            nodes,
            network: network.clone(),
        });
        let (sender, requests) = mpsc::channel(QUEUE_LEN_MAX);
        let lab = Lab {
            requests: sender,
            view: view.subscribe(),
        };
        let runner = Self {
            requests,
            view,
            network,
            version: 0,
            controls,
        };
        Ok((runner, lab))
    }

    /// Runs until every [`Lab`] is dropped. It starts nodes, so it must run on the thread that owns the children.
    pub(crate) async fn run(mut self, supervisor: &Mutex<Supervisor>) {
        let mut pause = Duration::ZERO;
        loop {
            let done = match tokio::time::timeout(pause, self.requests.recv()).await {
                Ok(Some((experiment, reply))) => {
                    let outcome = self
                        .execute(experiment, &mut *supervisor.lock().await)
                        .await;
                    Some((reply, outcome))
                }
                Ok(None) => return,
                Err(_) => None,
            };
            self.publish(&*supervisor.lock().await);
            pause = match self.send_tables(supervisor).await {
                true => RESEND_EVERY,
                false => RETRY_EVERY,
            };
            if let Some((reply, outcome)) = done {
                // The caller may have disconnected.
                reply.send(outcome).ok();
            }
        }
    }

    async fn execute(
        &mut self,
        experiment: Experiment,
        supervisor: &mut Supervisor,
    ) -> anyhow::Result<String> {
        anyhow::ensure!(
            !self.controls.is_empty(),
            "Error: experiments need nodes that synod up started. Run it without --no-nodes."
        );
        self.version += 1;
        let network = &mut self.network;
        match experiment {
            Experiment::Kill(node) => supervisor.kill(network.known(node)?).await,
            Experiment::Start(node) => supervisor.start_again(network.known(node)?),
            Experiment::Pause(node) => supervisor.pause(network.known(node)?),
            Experiment::Resume(node) => supervisor.resume(network.known(node)?),
            Experiment::Partition(sides) => network.partition(sides),
            Experiment::Loss { percent } => Ok(network.lose(percent)),
            Experiment::Delay { ms, between: None } => Ok(network.delay(ms)),
            Experiment::Delay {
                ms,
                between: Some((from, to)),
            } => network.hold(from, to, ms),
            Experiment::Heal => Ok(network.heal()),
            Experiment::Lie(node) => self.lie(node, supervisor).await,
        }
    }

    async fn lie(&self, node: u64, supervisor: &mut Supervisor) -> anyhow::Result<String> {
        let runs = supervisor.process(self.network.known(node)?) == Process::Running;
        let control = self.controls.iter().find(|(id, _)| *id == node && runs);
        let (_, control) = control.with_context(|| {
            format!("Error: node {node} is not running. Start or resume it first.")
        })?;
        let control = control.clone().with_timeout(LIE_WITHIN);
        let response = control.send(Method::POST, "/control/lie", "").await?;
        let body: serde_json::Value = serde_json::from_slice(response.body())?;
        let why = || {
            format!(
                "Error: node {node} cannot lie now: {}",
                body["detail"].as_str().unwrap_or_default()
            )
        };
        body["message"]
            .as_str()
            .filter(|_| response.status().is_success())
            .map(str::to_owned)
            .with_context(why)
    }

    fn publish(&self, supervisor: &Supervisor) {
        self.view.send_modify(|view| {
            view.network.clone_from(&self.network);
            for node in &mut view.nodes {
                node.state = supervisor.process(node.id);
            }
        });
    }

    /// Returns true if every running node confirmed its table.
    async fn send_tables(&self, supervisor: &Mutex<Supervisor>) -> bool {
        let sends = self.controls.iter().map(|(id, control)| async move {
            if supervisor.lock().await.process(*id) != Process::Running {
                return true;
            }
            let table = serde_json::json!(self.network.table(*id, self.version)).to_string();
            let sent = control.send(Method::POST, "/control/faults", &table).await;
            sent.is_ok_and(|response| response.status().is_success())
        });
        join_all(sends).await.into_iter().all(|confirmed| confirmed)
    }
}
