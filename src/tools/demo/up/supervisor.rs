//! The child processes of `synod up`. Each node logs to a file in its data directory, and can be killed or paused.

use super::{Plan, Services};
use crate::prompt::Process;
use crate::simulation::child::{self, spawn};
use crate::simulation::log::Log;
use crate::simulation::variables::Variables;
use anyhow::Context;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use synod_node::RawOptions;
use tokio::process::Child;

const TAIL_LINES: usize = 3;
/// Makes a node accept network faults, and wait for its first table of them.
const SWITCHES: &[&str] = &["--experiments"];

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
    flags: RawOptions,
    state: State,
    /// Meaningful only while it runs.
    is_paused: bool,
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
    /// It is paused, or its exit is known.
    Down,
    /// It has exited with code 0 since the last look.
    Stopped,
    /// It has failed since the last look: how, and what to do.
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
            let log = home.join("node.log");
            let (child, log) = spawn(&program, &flags, SWITCHES, &variables, &log)?;
            nodes.push(Node {
                number,
                log,
                flags,
                state: State::Runs(child),
                is_paused: false,
            });
        }
        Ok(Self {
            program,
            variables,
            nodes,
        })
    }

    /// Returns the node's state, and reports an exit only once. A node that another process started is assumed to be running.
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
            return Ok(if node.is_paused {
                Liveness::Down
            } else {
                Liveness::Runs
            });
        };
        node.state = State::Ended;
        if status.success() {
            return Ok(Liveness::Stopped);
        }
        let tail = node.log.end(TAIL_LINES);
        let again = child::arguments(&node.flags).join(" ");
        let log = node.log.path().display();
        Ok(Liveness::Died(format!(
            "{status}. Last lines of {log}:\n  {tail}\nOnce the cause is fixed, restart it with the same DS_* and \
             SYNOD_* variables as synod up:\n  {program} {again}"
        )))
    }

    /// Simulates a power failure. Like the next methods, it returns a message for the user.
    pub(crate) async fn kill(&mut self, number: u64) -> anyhow::Result<String> {
        let node = self.node(number)?;
        let State::Runs(child) = &mut node.state else {
            anyhow::bail!(Process::Killed.describe(number));
        };
        let killed = child.kill().await;
        killed.with_context(|| format!("Cannot kill node {number}"))?;
        node.state = State::Killed;
        Ok(format!(
            "Killed node {number} (SIGKILL). Its data is kept. Restart it with: start {number}"
        ))
    }

    pub(crate) fn start_again(&mut self, number: u64) -> anyhow::Result<String> {
        let (program, variables) = (self.program.clone(), self.variables.clone());
        let node = self.node(number)?;
        if let State::Runs(child) = &mut node.state
            && child.try_wait()?.is_none()
        {
            anyhow::bail!(self.process(number).describe(number));
        }
        let (child, log) = spawn(&program, &node.flags, SWITCHES, &variables, node.log.path())?;
        (node.state, node.log, node.is_paused) = (State::Runs(child), log, false);
        Ok(format!("Restarted node {number} from its data directory."))
    }

    pub(crate) fn pause(&mut self, number: u64) -> anyhow::Result<String> {
        self.set_paused(number, true)?;
        Ok(format!(
            "Paused node {number} (SIGSTOP). Let it continue with: resume {number}"
        ))
    }

    pub(crate) fn resume(&mut self, number: u64) -> anyhow::Result<String> {
        self.set_paused(number, false)?;
        Ok(format!("Resumed node {number} (SIGCONT)."))
    }

    fn set_paused(&mut self, number: u64, paused: bool) -> anyhow::Result<()> {
        let process = self.process(number);
        let node = self.node(number)?;
        let child = match &node.state {
            State::Runs(child) if node.is_paused != paused => child,
            State::Runs(_) | State::Killed | State::Ended => {
                anyhow::bail!(process.describe(number))
            }
        };
        child::signal(child, if paused { Signal::STOP } else { Signal::CONT })?;
        node.is_paused = paused;
        Ok(())
    }

    /// A node that the user started (`--no-nodes`) is taken to run.
    pub(crate) fn process(&self, number: u64) -> Process {
        let node = self.nodes.iter().find(|node| node.number == number);
        node.map_or(Process::Running, |node| match node.state {
            State::Runs(_) if node.is_paused => Process::Paused,
            State::Runs(_) => Process::Running,
            State::Killed => Process::Killed,
            State::Ended => Process::Exited,
        })
    }

    /// The data directories of the nodes that run here.
    pub(crate) fn homes(&self) -> Vec<PathBuf> {
        let homes = self.nodes.iter().filter_map(|it| it.log.path().parent());
        homes.map(Path::to_owned).collect()
    }

    fn node(&mut self, number: u64) -> anyhow::Result<&mut Node> {
        let found = self.nodes.iter_mut().find(|node| node.number == number);
        found.with_context(|| format!("There is no node {number}."))
    }

    /// SIGTERM, then a deadline, then SIGKILL.
    pub(crate) async fn stop(&mut self) {
        let states = self.nodes.iter_mut().map(|node| &mut node.state);
        let running = states.filter_map(|state| match state {
            State::Runs(child) => Some(child),
            State::Killed | State::Ended => None,
        });
        child::stop(running.collect()).await;
    }
}

/// The directory of one node.
pub(crate) fn home(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("node{number}"))
}

fn flags(plan: &Plan, node: u64, home: &Path, services: &Services) -> RawOptions {
    let mut flags = plan.node_flags.clone();
    flags.0.extend([
        ("token", node.to_string()),
        ("rpc", format!("http://127.0.0.1:{}", plan.rpc_port)),
        ("contract", services.contract.to_string()),
        ("anchor-contract", services.anchor_contract.to_string()),
        ("data-dir", home.display().to_string()),
        ("http-port", plan.http_port(node).to_string()),
    ]);
    flags.0.extend(services.agents.flags(node));
    flags
}
