//! The process test harness. The simulator and the development chain run inside the test, and each node is a child
//! process of the real binary. Tests wait for a condition with a deadline, never for a duration.

mod anchor;
pub mod anvil;
pub mod logs;
mod options;
pub mod proxy;
mod shape;
mod turns;
pub mod up;
pub mod upgrades;

pub use crate::http::{client, client_for};
use anvil::{Anvil, TestChain};
use anyhow::{Context, Result, bail, ensure};
use dstack_simulator::DEVELOPMENT_COMPOSE;
use futures_util::future::try_join_all;
use proxy::Proxy;
use serde_json::Value;
pub use shape::Shape;
use shape::agents;
use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::{Duration, Instant};
use synod_chain::operator::{self, DeployParams};
use synod_chain::{Chain, ChainSettings, Pace, Roots, Wallet};
use synod_devchain::{DEV_ADDRESSES, DEV_CHAIN_ID, DEV_KEYS};
use synod_wire::{Address, Term, Token};
pub use turns::{turn, turn_alone};

/// Of every world's simulated KMS and hardware.
pub const SEED: [u8; 32] = [7; 32];
const FIRST_GAS_WEI: u128 = 1_000_000_000_000_000_000;
const POLL_MIN: Duration = Duration::from_millis(20);
const POLL_MAX: Duration = Duration::from_millis(150);

/// The binary that Cargo built with this test.
pub fn synod() -> PathBuf {
    // Cargo sets the variable when it runs a test. A test that is run directly is in `build/synod/HASH/out`.
    let built = std::env::var_os("CARGO_BIN_EXE_synod").map(PathBuf::from);
    built.unwrap_or_else(|| {
        let test = std::env::current_exe().unwrap();
        test.ancestors().nth(5).unwrap().join("synod")
    })
}

/// The binary that nodes run. `.ci/release` names the shipped one in `SYNOD_BINARY`.
pub fn build() -> String {
    std::env::var("SYNOD_BINARY").unwrap_or_else(|_| synod().display().to_string())
}

/// Chain, simulator and contract; nodes are started one by one.
pub struct World {
    pub dir: tempfile::TempDir,
    pub rpc: Arc<Proxy>,
    pub contract: Address,
    pub chain: Chain,
    pub nodes: Vec<Node>,
    /// The chain itself, whatever becomes of `rpc`.
    pub direct_rpc: String,
    /// The port of the multicast group.
    pub multicast_port: u16,
    under: TestChain,
    _chain: Running,
    pub simulator_root: String,
    _agents: Vec<dstack_simulator::Running>,
}

/// The chain's process or task; it ends with the world.
enum Running {
    Instant(synod_devchain::Running),
    Anvil(Anvil),
}

/// One node: how to start it, and its process while it runs.
pub struct Node {
    pub id: u64,
    pub http: u16,
    pub udp: u16,
    pub link: u16,
    pub args: Vec<String>,
    pub log: PathBuf,
    child: Option<Child>,
}

impl World {
    /// A world for `n` members, none of them running, on the chain that `SYNOD_TEST_CHAIN` names.
    pub async fn new(n: u64) -> Result<Self> {
        Self::on(TestChain::chosen()?, n).await
    }

    /// The same on this chain.
    pub async fn on(under: TestChain, n: u64) -> Result<Self> {
        Self::founded(under, n, n).await
    }

    /// The same, where so many members are enough for the first election; the others may come late.
    pub async fn founded(under: TestChain, n: u64, founders: u64) -> Result<Self> {
        let shape = Shape {
            founders,
            ..Shape::of(n)
        };
        Self::shaped(under, &shape).await
    }

    /// A world of this shape.
    pub async fn shaped(under: TestChain, shape: &Shape) -> Result<Self> {
        let dir = tempfile::Builder::new().prefix("synod-test-").tempdir()?;
        let journal = shape.kept.then(|| dir.path().join("chain.journal"));
        let running = Running::start(under, &dir.path().join("chain.log"), journal).await?;
        let direct_rpc = format!("http://{}", running.address());
        let rpc = Proxy::start(running.address()).await?;
        let seed = SEED;
        let text = DEVELOPMENT_COMPOSE.to_owned();
        let simulated = dstack_simulator::World::new(&seed, text, None)?;
        let mut allowed_apps = vec![Address(simulated.app_id())];
        for (_, text) in shape.composes.iter().filter(|_| shape.apps_apart) {
            let other = dstack_simulator::World::new(&seed, text.clone(), None)?;
            allowed_apps.push(Address(other.app_id()));
        }
        let params = DeployParams {
            owner: Address(DEV_ADDRESSES[0]),
            kms_root: Address(simulated.kms_root_address()),
            allowed_apps,
            founders: shape.founders,
            max_nodes: 100,
            max_lifetime_s: shape.lifetime_s,
        };
        let deployer = Wallet::from_secret(&DEV_KEYS[0])?;
        let contract = operator::deploy(&direct_rpc, &deployer, &params).await?;
        let settings = ChainSettings {
            rpc: direct_rpc.clone(),
            roots: Roots::default(),
            agree: None,
            contract,
            chain_id: DEV_CHAIN_ID,
            timeout: Duration::from_secs(5),
            pace: Pace::default(),
        };
        let chain = Chain::connect(&settings).await?;
        // all into one block, where blocks take their time; the wallet numbers them in this order
        let minting = (1..=shape.nodes).map(|id| {
            let (chain, deployer) = (&chain, &deployer);
            let to = Address(DEV_ADDRESSES[id as usize - 1]);
            async move { operator::mint(chain, deployer, to, &format!("node{id}")).await }
        });
        let minted = try_join_all(minting).await?;
        let in_order = (1..)
            .map(Token)
            .zip(&minted)
            .all(|(id, token)| id == *token);
        ensure!(in_order, "{minted:?}");
        let simulator_root = hex::encode(simulated.root_certificate_sha256());
        let agents = agents(dir.path(), &seed, simulated, shape).await?;
        let multicast_port = free_port();
        let mut world = Self {
            dir,
            rpc,
            contract,
            chain,
            nodes: Vec::new(),
            direct_rpc,
            multicast_port,
            under,
            _chain: running,
            simulator_root,
            _agents: agents,
        };
        world.nodes = (1..=shape.nodes)
            .map(|id| world.node_settings(id))
            .collect();
        Ok(world)
    }

    /// A world of `n` running nodes with one leader.
    pub async fn led(n: u64) -> Result<Self> {
        let mut world = Self::new(n).await?;
        world.run().await?;
        Ok(world)
    }

    /// Three nodes with further options, the same for each; one leads.
    pub async fn led_with(options: &[&str]) -> Result<Self> {
        let mut world = Self::new(3).await?;
        world.add_options(options);
        world.run().await?;
        Ok(world)
    }

    /// Starts and adopts all of them; one leads.
    pub async fn run(&mut self) -> Result<()> {
        let all: Vec<u64> = self.nodes.iter().map(|node| node.id).collect();
        all.iter().try_for_each(|id| self.start(*id))?;
        try_join_all(all.iter().map(|id| self.adopt(*id))).await?;
        self.leader(Duration::from_secs(60)).await?;
        // who leads is known before the log lists everybody, and only who is listed trades
        self.all_speak(Duration::from_secs(60)).await
    }

    /// How long a transaction may wait for its block: nothing on the instant chain. A deadline of a test that waits
    /// for n transactions in a row needs n of these on top.
    pub fn block_time(&self) -> Duration {
        self.under.block_time()
    }

    fn node_settings(&self, id: u64) -> Node {
        let (http, udp, link) = (free_port(), free_port(), free_port());
        let home = self.dir.path().join(format!("node{id}"));
        let path = |p: PathBuf| p.display().to_string();
        let args = [
            "node".to_owned(),
            id.to_string(),
            "--dstack-socket".to_owned(),
            path(self.dir.path().join(format!("{id}.sock"))),
            "--insecure-simulator-root".to_owned(),
            self.simulator_root.clone(),
            "--rpc".to_owned(),
            self.rpc.url(),
            "--contract".to_owned(),
            self.contract.to_string(),
            "--data-dir".to_owned(),
            path(home),
            "--http-port".to_owned(),
            http.to_string(),
            "--udp-port".to_owned(),
            udp.to_string(),
            "--link-port".to_owned(),
            link.to_string(),
            "--multicast-port".to_owned(),
            self.multicast_port.to_string(),
            "--log-level".to_owned(),
            "debug".to_owned(),
            "--log-format".to_owned(),
            "text".to_owned(),
        ];
        let log = self.dir.path().join(format!("node{id}.log"));
        Node {
            id,
            http,
            udp,
            link,
            args: args.to_vec(),
            log,
            child: None,
        }
    }

    pub fn node(&self, id: u64) -> &Node {
        &self.nodes[id as usize - 1]
    }

    /// Start (again) from whatever is on its disk.
    pub fn start(&mut self, id: u64) -> Result<()> {
        self.start_under(id, &[])
    }

    /// Start under another program, e.g. strace.
    pub fn start_under(&mut self, id: u64, wrapper: &[String]) -> Result<()> {
        let node = &self.nodes[id as usize - 1];
        let mut words = wrapper.to_vec();
        words.push(build());
        words.extend(node.args.iter().cloned());
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).env_clear();
        self.start_as(id, command)
    }

    /// Start as this command, which has to become the node's process.
    pub fn start_as(&mut self, id: u64, mut command: Command) -> Result<()> {
        let node = &mut self.nodes[id as usize - 1];
        ensure!(node.child.is_none(), "node {id} is running");
        let log = File::options().create(true).append(true).open(&node.log)?;
        let command = command.stdin(Stdio::null()).stdout(Stdio::null());
        let child = command.stderr(log).spawn();
        node.child = Some(child.with_context(|| format!("starting node {id}"))?);
        Ok(())
    }

    /// kill -9.
    pub fn kill(&mut self, id: u64) -> Result<()> {
        let node = &mut self.nodes[id as usize - 1];
        let mut child = node
            .child
            .take()
            .with_context(|| format!("node {id} is not running"))?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    /// SIGTERM, and how it ended.
    pub async fn stop(&mut self, id: u64, within: Duration) -> Result<std::process::ExitStatus> {
        let node = &mut self.nodes[id as usize - 1];
        let mut child = node.child.take().context("it does not run")?;
        signal(&child, rustix::process::Signal::TERM)?;
        eventually(within, &format!("node {id} ends"), async || {
            child.try_wait()?.context("it still runs")
        })
        .await
    }

    /// It sleeps: no instruction runs until [`World::thaw`].
    pub fn freeze(&self, id: u64) -> Result<()> {
        self.signal(id, rustix::process::Signal::STOP)
    }

    /// It goes on where it was stopped.
    pub fn thaw(&self, id: u64) -> Result<()> {
        self.signal(id, rustix::process::Signal::CONT)
    }

    /// Without a word to anybody else.
    pub fn signal(&self, id: u64, what: rustix::process::Signal) -> Result<()> {
        let child = self.node(id).child.as_ref();
        signal(child.context("it does not run")?, what)
    }

    /// How it ended, if it ended by itself.
    pub fn ended(&mut self, id: u64) -> Result<Option<std::process::ExitStatus>> {
        let node = &mut self.nodes[id as usize - 1];
        let child = node.child.as_mut().context("it was not started")?;
        Ok(child.try_wait()?)
    }

    pub fn pid(&self, id: u64) -> Option<u32> {
        self.node(id).child.as_ref().map(Child::id)
    }

    /// As the token's owner, once the node has said who it is.
    pub async fn adopt(&self, id: u64) -> Result<()> {
        let status = eventually(
            Duration::from_secs(60),
            &format!("node {id} asks for adoption"),
            async || {
                let status = self.status(id).await?;
                ensure!(
                    status["phase"] == "waiting_for_adoption",
                    "phase {}",
                    status["phase"]
                );
                Ok(status)
            },
        )
        .await?;
        let wallet: Address = status["wallet_address"]
            .as_str()
            .context("wallet")?
            .parse()?;
        let instance: Address = status["instance_id"]
            .as_str()
            .context("instance")?
            .parse()?;
        let owner = Wallet::from_secret(&DEV_KEYS[id as usize - 1])?;
        operator::adopt(
            &self.chain,
            &owner,
            Token(id),
            wallet,
            instance,
            FIRST_GAS_WEI,
        )
        .await?;
        Ok(())
    }

    /// Another chain with the same past as this one has now.
    pub async fn fork(&self) -> Result<synod_devchain::Running> {
        let journal = self.dir.path().join("chain.journal");
        let copy = self.dir.path().join(format!("fork-{}", free_port()));
        std::fs::copy(journal, &copy).context("a world whose chain is kept")?;
        let settings = synod_devchain::Settings {
            bind: ([127, 0, 0, 1], 0).into(),
            journal: Some(copy),
            chain_id: DEV_CHAIN_ID,
        };
        Ok(synod_devchain::serve(settings).await?)
    }

    /// The contract as that chain has it.
    pub async fn contract_on(&self, chain: &synod_devchain::Running) -> Result<Chain> {
        self.contract_at(format!("http://{}", chain.address()))
            .await
    }

    /// The contract as that endpoint shows it.
    pub async fn contract_at(&self, rpc: String) -> Result<Chain> {
        let settings = ChainSettings {
            rpc,
            roots: Roots::default(),
            agree: None,
            contract: self.contract,
            chain_id: DEV_CHAIN_ID,
            timeout: Duration::from_secs(5),
            pace: Pace::default(),
        };
        Ok(Chain::connect(&settings).await?)
    }

    /// One call to the chain that the client of the contract does not make.
    pub async fn chain_call(&self, method: &str, params: Value) -> Result<Value> {
        let call =
            serde_json::json!({"jsonrpc": "2.0", "id": 1, "method": method, "params": params});
        let answer = client().post(&self.direct_rpc).json(&call).send().await?;
        let answer: Value = answer.json().await?;
        ensure!(answer["error"].is_null(), "{method}: {answer}");
        Ok(answer["result"].clone())
    }

    /// A transaction of the chain: to whom it went, and its block.
    pub async fn transaction(&self, tx: &str) -> Result<(String, u64)> {
        let params = serde_json::json!([tx]);
        let found = self.chain_call("eth_getTransactionByHash", params).await?;
        let block = found["blockNumber"]
            .as_str()
            .with_context(|| format!("{tx} is not on the chain: {found}"))?;
        let to = found["to"].as_str().context("to")?.to_lowercase();
        Ok((to, u64::from_str_radix(block.trim_start_matches("0x"), 16)?))
    }

    pub async fn get(&self, id: u64, path: &str) -> Result<Value> {
        ask(self.node(id).http, path).await
    }

    pub async fn status(&self, id: u64) -> Result<Value> {
        self.get(id, "/status").await
    }

    /// One POST /increment: status code and body.
    pub async fn increment(&self, id: u64) -> Result<(u16, Value)> {
        let url = format!("http://127.0.0.1:{}/increment", self.node(id).http);
        let answer = client().post(url).send().await?;
        Ok((answer.status().as_u16(), answer.json().await?))
    }

    /// One more, whoever leads by now: a refusal, or that nobody knows yet, is asked again under the same name, as clients do. The new value.
    pub async fn add(&self, id: u64) -> Result<u64> {
        static NAMES: AtomicU16 = AtomicU16::new(0);
        let name = format!("one more {}", NAMES.fetch_add(1, Ordering::Relaxed));
        let port = self.node(id).http;
        let url = format!("http://127.0.0.1:{port}/increment?forward=true");
        eventually(Duration::from_secs(60), "an increment", async || {
            let request = client().post(&url).header("idempotency-key", &name);
            let answer = request.send().await?;
            let status = answer.status();
            let body: Value = answer.json().await?;
            ensure!(status == 200, "{status} {body}");
            body["new_value"].as_u64().context("new_value")
        })
        .await
        .with_context(|| self.logs())
    }

    /// The one leader that every running node agrees on with the contract and its log.
    pub async fn leader(&self, within: Duration) -> Result<u64> {
        self.leader_after(Term(0), within).await
    }

    /// As [`Self::leader`], of a later term than this one.
    pub async fn leader_after(&self, term: Term, within: Duration) -> Result<u64> {
        let agreed = eventually(within, "one leader everywhere", async || {
            let view = self.chain.view().await?;
            ensure!(
                view.term > term,
                "the contract is still at term {}",
                view.term
            );
            let leader = view.leader.context("the office is vacant")?;
            for node in self.running() {
                let status = self.status(node.id).await?;
                ensure!(
                    status["leader_token"] == leader.0,
                    "node {}: leader {}",
                    node.id,
                    status["leader_token"]
                );
                ensure!(
                    status["term"] == view.term.0,
                    "node {}: term {}",
                    node.id,
                    status["term"]
                );
                let log = &status["log_term"];
                ensure!(
                    log["term"] == view.term.0 && log["leader"] == leader.0,
                    "node {}: log {log}",
                    node.id
                );
                ensure!(
                    status["is_leader"] == (node.id == leader.0),
                    "node {}: is_leader",
                    node.id
                );
            }
            Ok(leader.0)
        });
        agreed.await.with_context(|| self.logs())
    }

    /// These nodes have judged the member's evidence, and let it in.
    pub async fn admitted(&self, by: &[u64], member: u64, within: Duration) -> Result<()> {
        eventually(within, &format!("node {member} is admitted"), async || {
            for id in by {
                let members = self.get(*id, "/members").await?;
                let all = members["members"].as_array().context("members")?;
                let found = all.iter().find(|m| m["token_id"] == member);
                let evidence = &found.context("not listed yet")?["evidence"];
                ensure!(evidence["standing"] == "admitted", "node {id}: {evidence}");
            }
            Ok(())
        })
        .await
        .with_context(|| self.logs())
    }

    pub fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.child.is_some())
    }

    /// Every running node is unmuted.
    pub async fn all_speak(&self, within: Duration) -> Result<()> {
        eventually(within, "all nodes unmuted", async || {
            for node in self.running() {
                let status = self.status(node.id).await?;
                ensure!(
                    status["phase"] == "serving" && status["muted"] == false,
                    "node {}: {}",
                    node.id,
                    status["summary"]
                );
            }
            Ok(())
        })
        .await
        .with_context(|| self.logs())
    }

    /// Every running node shows this counter value and as many log entries.
    pub async fn all_count(&self, value: u64, within: Duration) -> Result<()> {
        eventually(within, &format!("counter {value} everywhere"), async || {
            for node in self.running() {
                let counter = self.get(node.id, "/counter").await?;
                ensure!(counter["value"] == value, "node {}: {counter}", node.id);
                let log = self.get(node.id, "/log").await?;
                ensure!(
                    log["total_operations"] == value,
                    "node {}: {} operations",
                    node.id,
                    log["total_operations"]
                );
            }
            Ok(())
        })
        .await
        .with_context(|| self.logs())
    }

    /// The last lines of every node's log, for a failure's message.
    pub fn logs(&self) -> String {
        self.nodes
            .iter()
            .map(|node| logs::end_of(&node.log))
            .collect()
    }
}

impl Running {
    async fn start(
        under: TestChain,
        log: &std::path::Path,
        journal: Option<PathBuf>,
    ) -> Result<Self> {
        if under == TestChain::Anvil {
            let program = Anvil::find().map_err(anyhow::Error::msg)?;
            return Ok(Self::Anvil(Anvil::start(&program, log)?));
        }
        let settings = synod_devchain::Settings {
            bind: ([127, 0, 0, 1], 0).into(),
            journal,
            chain_id: DEV_CHAIN_ID,
        };
        Ok(Self::Instant(synod_devchain::serve(settings).await?))
    }

    fn address(&self) -> std::net::SocketAddr {
        match self {
            Self::Instant(chain) => chain.address(),
            Self::Anvil(anvil) => anvil.address(),
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            // best effort: it may have ended
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// GET from a node on this machine.
pub async fn ask(port: u16, path: &str) -> Result<Value> {
    let url = format!("http://127.0.0.1:{port}{path}");
    Ok(client().get(url).send().await?.json().await?)
}

/// Try until it works or the deadline passes; the last refusal is the message.
pub async fn eventually<T>(
    within: Duration,
    what: &str,
    mut attempt: impl AsyncFnMut() -> Result<T>,
) -> Result<T> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return Ok(value),
            Err(why) if started.elapsed() > within => {
                bail!("not within {within:?}: {what}: {why:#}")
            }
            // Polling takes CPU time from the nodes, so a long wait polls less often.
            Err(_) => tokio::time::sleep((started.elapsed() / 4).clamp(POLL_MIN, POLL_MAX)).await,
        }
    }
}

/// Below the ephemeral range, so that no outgoing connection takes it in between.
pub fn free_port() -> u16 {
    static NEXT: AtomicU16 = AtomicU16::new(0);
    let start = 10_000 + (std::process::id() % 200) as u16 * 100;
    loop {
        let port = start + NEXT.fetch_add(1, Ordering::Relaxed) % 2_000;
        let tcp = std::net::TcpListener::bind(("127.0.0.1", port));
        let udp = std::net::UdpSocket::bind(("127.0.0.1", port));
        if tcp.is_ok() && udp.is_ok() {
            return port;
        }
    }
}

/// The first of so many free ports in a row.
pub fn ports(n: u16) -> u16 {
    let mut first = free_port();
    let mut last = first;
    while last - first + 1 < n {
        let next = free_port();
        if next != last + 1 {
            first = next;
        }
        last = next;
    }
    first
}

fn signal(child: &Child, which: rustix::process::Signal) -> Result<()> {
    let pid = i32::try_from(child.id()).ok();
    let pid = pid.and_then(rustix::process::Pid::from_raw);
    Ok(rustix::process::kill_process(pid.context("a pid")?, which)?)
}

/// Something this machine lacks: said aloud, and a failure in CI.
pub fn skipped(name: &str, missing: &str) {
    // the test runner swallows what a passing test prints to stdout through its macros
    let _ = writeln!(std::io::stderr(), "SKIPPED {name}: {missing}");
    assert!(
        std::env::var("SYNOD_CI").unwrap_or_default().is_empty(),
        "{name}: {missing}: in CI missing is failing"
    );
}
