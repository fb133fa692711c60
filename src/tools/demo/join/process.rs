//! A simulated node's process. Like `up`, this process simulates the guest agent, runs the node as a child, and acts as
//! the owner of its token.
//!
//! The instance's seed depends on a salt in the data directory. Two machines that both run node 2 of a devnet are
//! therefore two instances: the later registration has the newer incarnation, and the other node is fenced.
//!
//! For a devnet, the child's `--rpc` argument contains the access key, so other local users can read it, as they can read
//! `--class`. The key opens only a development chain.

use super::cluster::{Cluster, SALT};
use crate::prompt::say;
use crate::simulation::log::Log;
use crate::simulation::variables::Variables;
use crate::simulation::{self, Adoption, OWNERS, child, datadir};
use anyhow::{Context, anyhow};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;
use synod_api::Client;
use synod_api::types::Status;
use synod_chain::Chain;
use synod_command::status::{STATUS_TIMEOUT, line};
use synod_node::RawOptions;
use synod_wire::{Address, Token};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const TAIL_LINES: usize = 8;
/// How long the explanation of an exit waits for the chain.
const EXPLAIN_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct Process {
    node: u64,
    cluster: Cluster,
    api: Client,
    child: tokio::process::Child,
    log: Log,
    agent: dstack_simulator::Running,
    /// This process adopts the wallet only once, or two machines with one node number would take turns.
    has_adopted: bool,
    /// It sends gas only once, for the same reason.
    has_funded: bool,
    status_line: String,
    _sockets: tempfile::TempDir,
    _lock: std::fs::File,
}

impl Process {
    pub(super) async fn start(
        node: u64,
        cluster: Cluster,
        (mut flags, variables): (RawOptions, Variables),
    ) -> anyhow::Result<Self> {
        let dir = &cluster.dir;
        check_token(&cluster.chain, node).await?;
        datadir::private_dir(dir)?;
        let lock = datadir::lock(dir, "join.lock")?;
        let salt = datadir::secret(&dir.join(SALT))?;
        let (agent, sockets) = cluster.serve(node, &salt, &mut flags).await?;
        let config = variables.resolve(&flags)?;
        let api = Client::new(format!("http://{}", config.http).parse()?)?;
        say(&cluster.banner);
        say(&cluster.simulated.shown());
        say(&format!("data        {}", dir.display()));
        say(&format!(
            "node {node}      {} (peers connect to {}); stop with Ctrl-C",
            config.api_url(),
            config.link
        ));
        variables.announce();
        let (program, log) = (child::program()?, dir.join("node.log"));
        let (child, log) = child::spawn(&program, &flags, &[], &variables, &log)?;
        Ok(Self {
            node,
            cluster,
            api: api.with_timeout(STATUS_TIMEOUT),
            child,
            log,
            agent,
            has_adopted: false,
            has_funded: false,
            status_line: String::new(),
            _sockets: sockets,
            _lock: lock,
        })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.cluster.dir
    }

    pub(super) fn control_socket(&self) -> PathBuf {
        self.dir().join(synod_node::datadir::CONTROL)
    }

    /// Prints the node's phase, and adopts and funds its wallet. Returns why the node cannot continue.
    pub(super) async fn monitor(&mut self) -> anyhow::Error {
        let Err(why) = self.poll().await;
        why
    }

    async fn poll(&mut self) -> anyhow::Result<Infallible> {
        loop {
            if let Some(status) = self.child.try_wait()? {
                return Err(self.explain_exit(status).await);
            }
            // The API does not answer while the node starts.
            if let Ok(status) = self.api.status().await {
                let line = line(&status);
                if line != self.status_line {
                    say(&line);
                    self.status_line = line;
                }
                self.act_as_owner(&status).await?;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn explain_exit(&self, status: ExitStatus) -> anyhow::Error {
        let (node, log) = (self.node, self.log.path().display());
        let owner = tokio::time::timeout(EXPLAIN_TIMEOUT, owner(&self.cluster.chain, node)).await;
        if matches!(owner, Ok(Ok(None))) {
            return revoked(node);
        }
        let tail = self.log.end(TAIL_LINES);
        // A node that exits by itself prints its error last.
        match tail
            .rsplit_once("\n  synod: ")
            .filter(|_| status.code() == Some(1))
        {
            Some((_, error)) => anyhow!("Node {node} exited: {error}\nIts log is {log}."),
            None => anyhow!("Node {node} exited: {status}. Last lines of {log}:\n  {tail}"),
        }
    }

    async fn act_as_owner(&mut self, status: &Status) -> anyhow::Result<()> {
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
        let result = match phase {
            "waiting_for_adoption" if !self.has_adopted => self.adopt(wallet, instance).await,
            "waiting_for_adoption" => self.check_adoption(wallet, instance).await,
            _ if !self.has_funded => self.fund(wallet, instance).await,
            _ => Ok(()),
        };
        match result {
            // The node waits for an unreachable chain, so its owner tries again too.
            Err(why) if simulation::is_chain_away(&why) => {
                tracing::debug!("{why:#}");
                Ok(())
            }
            other => other,
        }
    }

    async fn adopt(&mut self, wallet: Address, instance: Address) -> anyhow::Result<()> {
        let adoption = simulation::adopt(&self.cluster.chain, self.node, wallet, instance).await?;
        self.has_adopted = true;
        if adoption == Adoption::Made {
            say(&format!(
                "adopted     wallet {wallet} of instance {instance} for token {}",
                self.node
            ));
        }
        Ok(())
    }

    async fn fund(&mut self, wallet: Address, instance: Address) -> anyhow::Result<()> {
        simulation::fund(&self.cluster.chain, self.node, wallet, instance).await?;
        self.has_funded = true;
        Ok(())
    }

    /// Fails if the token has another wallet now. The node's status alone may only be lagging behind the adoption.
    async fn check_adoption(&self, wallet: Address, instance: Address) -> anyhow::Result<()> {
        let node = self.node;
        let state = self
            .cluster
            .chain
            .token(Token(node), wallet, instance)
            .await?;
        anyhow::ensure!(
            state.adopted,
            "Token {node} no longer has wallet {wallet} adopted. Another machine also runs node {node}, or the owner \
             revoked the adoption. Use another node number."
        );
        Ok(())
    }

    /// Stops the node first, because it may need the chain to hand over.
    pub(super) async fn stop(mut self) {
        child::stop(vec![&mut self.child]).await;
        self.agent.stop().await;
        self.cluster.tasks.shutdown().await;
    }
}

async fn owner(chain: &Chain, node: u64) -> anyhow::Result<Option<Address>> {
    let any_wallet = simulation::owner_address(node)?;
    Ok(chain
        .token(Token(node), any_wallet, Address::ZERO)
        .await?
        .owner)
}

/// Fails unless the token belongs to the development account whose key this program has.
async fn check_token(chain: &Chain, node: u64) -> anyhow::Result<()> {
    let (expected, contract) = (simulation::owner_address(node)?, chain.domain().contract);
    match owner(chain, node).await? {
        Some(found) if found == expected => Ok(()),
        Some(found) => anyhow::bail!(
            "Token {node} of contract {contract} belongs to {found}, not to the development account {expected}. Use \
             another node number."
        ),
        None => Err(revoked(node)),
    }
}

/// Every simulated cluster mints all its tokens at the start, so a token without an owner has been burned.
fn revoked(node: u64) -> anyhow::Error {
    anyhow!(
        "Node {node} cannot run, because its token was revoked. Use another number from 1 to {OWNERS}."
    )
}
