//! The child processes of `synod up`. Each node logs to a file in its data directory, and can be killed and restarted.

use super::{Plan, Services};
use crate::demo::simulation::child;
use crate::demo::simulation::child::spawn;
use crate::demo::simulation::log::Log;
use crate::demo::simulation::variables::Variables;
use crate::prompt::{Down, Hands};
use anyhow::Context;
use std::path::{Path, PathBuf};
use synod_node::Said;
use tokio::process::Child;
use tokio::sync::Mutex;

const TAIL_LINES: usize = 3;

pub(crate) struct Supervisor {
    program: PathBuf,
    variables: Variables,
    /// Empty when they run elsewhere.
    nodes: Vec<Node>,
}

struct Node {
    number: u64,
    /// Where it is written; the lines since it was started.
    log: Log,
    flags: Said,
    state: State,
}

enum State {
    Runs(Child),
    /// By us.
    Killed,
    /// By itself, or by somebody else.
    Ended,
}

/// What a look at a node finds.
pub(crate) enum Liveness {
    Runs,
    /// It does not run, and that is known.
    Down,
    /// It has ended since the last look: how, and what to do.
    Died(String),
}

impl Supervisor {
    /// All of them. On the thread that lives as long as the process: a child dies with the one that made it.
    pub(crate) fn start(plan: &Plan, dir: &Path, services: &Services) -> anyhow::Result<Self> {
        let program = child::program()?;
        let variables = plan.variables.clone();
        let mut nodes = Vec::new();
        let ours = if plan.elsewhere { 0 } else { plan.nodes };
        for number in 1..=ours {
            let home = home(dir, number);
            std::fs::create_dir_all(&home)?;
            let flags = flags(plan, number, &home, services);
            let (child, log) = spawn(&program, &flags, &variables, &home.join("node.log"))?;
            nodes.push(Node {
                number,
                log,
                flags,
                state: State::Runs(child),
            });
        }
        Ok(Self {
            program,
            variables,
            nodes,
        })
    }

    /// How this node is. Its end is told once. Of one elsewhere nothing is known: it is taken to run.
    pub(crate) fn look(&mut self, number: u64) -> anyhow::Result<Liveness> {
        if self.nodes.is_empty() {
            return Ok(Liveness::Runs);
        }
        let program = self.program.display().to_string();
        let node = self.node(number)?;
        let State::Runs(child) = &mut node.state else {
            return Ok(Liveness::Down);
        };
        let Some(status) = child.try_wait()? else {
            return Ok(Liveness::Runs);
        };
        node.state = State::Ended;
        let tail = node.log.end(TAIL_LINES);
        let again = child::arguments(&node.flags).join(" ");
        let log = node.log.path().display();
        Ok(Liveness::Died(format!(
            "{status}. Restart it, with the same DS_* and SYNOD_* variables as synod up:\n  {program} {again}\nLast lines of {log}:\n  {tail}"
        )))
    }

    /// kill -9, as a machine that loses its power.
    async fn kill(&mut self, number: u64) -> anyhow::Result<()> {
        let node = self.node(number)?;
        let State::Runs(child) = &mut node.state else {
            anyhow::bail!("Node {number} is not running. Restart it with: start {number}");
        };
        child
            .kill()
            .await
            .with_context(|| format!("Cannot kill node {number}"))?;
        node.state = State::Killed;
        Ok(())
    }

    /// Once more, from its disk.
    fn start_again(&mut self, number: u64) -> anyhow::Result<()> {
        let (program, variables) = (self.program.clone(), self.variables.clone());
        let node = self.node(number)?;
        if let State::Runs(child) = &mut node.state
            && child.try_wait()?.is_none()
        {
            anyhow::bail!("Node {number} is already running.");
        }
        let (child, log) = spawn(&program, &node.flags, &variables, node.log.path())?;
        (node.state, node.log) = (State::Runs(child), log);
        Ok(())
    }

    fn down(&self) -> Down {
        let numbers = |which: fn(&State) -> bool| {
            let nodes = self.nodes.iter().filter(|node| which(&node.state));
            nodes.map(|node| node.number).collect()
        };
        Down {
            all: numbers(|state| !matches!(state, State::Runs(_))),
            killed: numbers(|state| matches!(state, State::Killed)),
        }
    }

    fn node(&mut self, number: u64) -> anyhow::Result<&mut Node> {
        let found = self.nodes.iter_mut().find(|node| node.number == number);
        found.with_context(|| format!("There is no node {number}."))
    }

    /// SIGTERM, then a deadline, then SIGKILL.
    pub(crate) async fn stop(&mut self) {
        let running = self
            .nodes
            .iter_mut()
            .filter_map(|node| match &mut node.state {
                State::Runs(child) => Some(child),
                State::Killed | State::Ended => None,
            });
        child::stop(running.collect()).await;
    }
}

/// The prompt's hands. It runs on the thread that made the children, and so do these.
pub(crate) struct SharedSupervisor<'a>(pub &'a Mutex<Supervisor>);

impl Hands for SharedSupervisor<'_> {
    async fn kill(&mut self, node: u64) -> anyhow::Result<String> {
        self.0.lock().await.kill(node).await?;
        Ok(format!(
            "Killed node {node} (SIGKILL). Its data is kept. Restart it with: start {node}"
        ))
    }

    async fn start(&mut self, node: u64) -> anyhow::Result<String> {
        self.0.lock().await.start_again(node)?;
        Ok(format!("Restarted node {node} from its data directory."))
    }

    async fn down(&mut self) -> Down {
        self.0.lock().await.down()
    }
}

/// The directory of one node.
pub(crate) fn home(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("node{number}"))
}

fn flags(plan: &Plan, node: u64, home: &Path, services: &Services) -> Said {
    let mut flags = plan.node_flags.clone();
    flags.0.extend([
        ("token", node.to_string()),
        ("rpc", format!("http://127.0.0.1:{}", plan.rpc_port)),
        ("contract", services.contract.to_string()),
        ("data-dir", home.display().to_string()),
        ("http-port", plan.http_port(node).to_string()),
    ]);
    flags.0.extend(services.agents.flags(node));
    flags
}
