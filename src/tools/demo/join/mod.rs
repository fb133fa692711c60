//! Runs one simulated node: of a `synod devnet`, which `--join` names or `simulation::discovery` finds, or else of the
//! `local` cluster. Like `up`, this process simulates the guest agent and supervises the node as a child process.
//!
//! The class code seeds the simulator, so its KMS is the one that the contract names. The instance's seed also depends on
//! a salt in the data directory. Two machines that both run node 2 are therefore two instances: the later registration
//! has the newer incarnation, and the other node is fenced.
//!
//! The child's `--rpc` argument contains the devnet's access key, so other local users can read it, as they can read
//! `--class`. The key opens only a development chain.

mod cluster;
mod endpoint;
mod examine;
mod local;
mod plan;

pub use examine::{Surroundings, surroundings};
pub use plan::{Options, is_deployed};

use crate::prompt::{Ended, at_terminal, say};
use crate::simulation::log::Log;
use crate::simulation::{self, Adoption, OWNERS, Simulated, child, datadir};
use anyhow::Context;
use cluster::Cluster;
use plan::Plan;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_api::Client;
use synod_api::types::Status;
use synod_chain::Chain;
use synod_command::progress::Progress;
use synod_command::status::{STATUS_TIMEOUT, line};
use synod_node::Config;
use synod_wire::{Address, Token};

const LOOK_EVERY: Duration = Duration::from_millis(100);
const TAIL_LINES: usize = 8;
/// The file in the data directory that makes the instance this machine's own.
const SALT: &str = "instance.salt";

pub fn run(options: &Options<'_>, progress: Progress) -> anyhow::Result<()> {
    let plan = Plan::from(options, &synod_command::variable)?;
    plan.variables.warn();
    // the child is told to die with the thread that made it: this one, which lives as long as the process
    synod_command::runtime::serve(join(plan, progress))?
}

async fn join(plan: Plan, progress: Progress) -> anyhow::Result<()> {
    let mut stop = simulation::stop_asked()?;
    let mut joined = tokio::select! {
        joined = Joined::start(plan, progress) => joined?,
        _ = stop.recv() => return Ok(()),
    };
    let (node, socket) = (joined.node, joined.control.clone());
    let typed = async {
        if at_terminal(node, socket).await == Ended::NobodyTypes {
            std::future::pending::<()>().await;
        }
    };
    let ended = tokio::select! {
        ended = joined.monitor() => ended,
        () = typed => Ok(()),
        _ = stop.recv() => Ok(()),
    };
    // a node that ended is told by the error, which stands alone
    if ended.is_ok() {
        say("stopping");
    }
    joined.stop().await;
    ended
}

struct Joined {
    node: u64,
    chain: Chain,
    api: Client,
    child: tokio::process::Child,
    log: Log,
    agent: dstack_simulator::Running,
    /// Wallet and instance were adopted by this process: once, or two machines of one number would take turns.
    adopted: bool,
    /// Gas was sent by this process, once for the same reason.
    funded: bool,
    reported: String,
    control: PathBuf,
    _sockets: tempfile::TempDir,
    _lock: std::fs::File,
}

impl Joined {
    async fn start(plan: Plan, progress: Progress) -> anyhow::Result<Self> {
        let Plan {
            node,
            devnet,
            mut flags,
            variables,
            data_dir,
        } = plan;
        let cluster = match devnet {
            Some((endpoint, class)) => {
                Cluster::of_devnet(&endpoint, &class, node, data_dir).await?
            }
            None => local::join(node, progress).await?,
        };
        let dir = cluster.dir.clone();
        minted(&cluster.chain, node, cluster.chain.domain().contract).await?;
        datadir::private_dir(&dir)?;
        let lock = datadir::lock(&dir, "join.lock")?;
        let salt = datadir::secret(&dir.join(SALT))?;
        let (agent, sockets) = cluster.serve(node, &salt, &mut flags).await?;
        let config = variables.resolve(&flags)?;
        let api = Client::new(format!("http://{}", config.http).parse()?)?;
        tell(&cluster.banner, &cluster.simulated, &dir, &config);
        variables.announce();
        let (program, log) = (child::program()?, dir.join("node.log"));
        let (child, log) = child::spawn(&program, &flags, &[], &variables, &log)?;
        Ok(Self {
            node,
            chain: cluster.chain,
            api: api.with_timeout(STATUS_TIMEOUT),
            child,
            log,
            agent,
            adopted: false,
            funded: false,
            reported: String::new(),
            control: dir.join(synod_node::datadir::CONTROL),
            _sockets: sockets,
            _lock: lock,
        })
    }

    async fn monitor(&mut self) -> anyhow::Result<()> {
        let node = self.node;
        loop {
            if let Some(status) = self.child.try_wait()? {
                let (log, tail) = (self.log.path().display(), self.log.end(TAIL_LINES));
                anyhow::bail!("Node {node} exited: {status}. Last lines of {log}:\n  {tail}");
            }
            // nobody answers while it begins
            if let Ok(status) = self.api.status().await {
                let line = line(&status);
                if line != self.reported {
                    say(&line);
                    self.reported = line;
                }
                self.supply(&status).await?;
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    async fn supply(&mut self, status: &Status) -> anyhow::Result<()> {
        let phase = status.phase.as_str();
        if !["waiting_for_adoption", "waiting_for_gas"].contains(&phase) {
            return Ok(());
        }
        let address = |name: &str, text: &str| -> anyhow::Result<Address> {
            text.parse()
                .ok()
                .with_context(|| format!("The node's /status has an invalid {name}: {text:?}"))
        };
        let wallet = address("wallet_address", &status.wallet_address)?;
        let instance = address("instance_id", &status.instance_id)?;
        let given = match phase {
            "waiting_for_adoption" if !self.adopted => self.adopt(wallet, instance).await,
            "waiting_for_adoption" => self.still_ours(wallet, instance).await,
            _ if !self.funded => self.fund(wallet, instance).await,
            _ => Ok(()),
        };
        match given {
            // the node rides out an endpoint that is away, and so do we
            Err(why) if simulation::is_chain_away(&why) => {
                tracing::debug!("{why:#}");
                Ok(())
            }
            other => other,
        }
    }

    async fn adopt(&mut self, wallet: Address, instance: Address) -> anyhow::Result<()> {
        let adoption = simulation::adopt(&self.chain, self.node, wallet, instance).await?;
        self.adopted = true;
        if adoption == Adoption::Made {
            say(&format!(
                "adopted     wallet {wallet} of instance {instance} for token {}",
                self.node
            ));
        }
        Ok(())
    }

    async fn fund(&mut self, wallet: Address, instance: Address) -> anyhow::Result<()> {
        simulation::fund(&self.chain, self.node, wallet, instance).await?;
        self.funded = true;
        Ok(())
    }

    /// The node's page may lag behind our adoption; another adoption is another machine.
    async fn still_ours(&self, wallet: Address, instance: Address) -> anyhow::Result<()> {
        let node = self.node;
        let state = self.chain.token(Token(node), wallet, instance).await?;
        anyhow::ensure!(
            state.adopted,
            "Token {node} no longer has wallet {wallet} adopted. Another machine also runs node {node}, or the owner \
             revoked the adoption. Use another node number."
        );
        Ok(())
    }

    async fn stop(mut self) {
        child::stop(vec![&mut self.child]).await;
        self.agent.stop().await;
    }
}

/// The token is there and its owner is the development account that we can sign for.
async fn minted(chain: &Chain, node: u64, contract: Address) -> anyhow::Result<()> {
    let expected = simulation::owner_address(node)?;
    let state = chain.token(Token(node), expected, Address::ZERO).await?;
    match state.owner {
        Some(found) if found == expected => Ok(()),
        Some(found) => anyhow::bail!(
            "Token {node} of contract {contract} belongs to {found}, not to the development account {expected}. Use \
             another node number."
        ),
        None => anyhow::bail!(
            "Contract {contract} has no token {node}, although synod devnet mints 1 to {OWNERS}. Restart the devnet, \
             or use another node number."
        ),
    }
}

fn tell(banner: &str, simulated: &Simulated, dir: &Path, config: &Config) {
    say(banner);
    say(&simulated.shown());
    say(&format!("data        {}", dir.display()));
    say(&format!(
        "node {}      {} (peers connect to {}); stop with Ctrl-C",
        config.token,
        config.api_url(),
        config.link
    ));
}
