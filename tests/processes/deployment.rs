//! The shipped `app-compose.yaml`, deployed as in the guide: three guests on simulated dstack 0.6 hosts with two
//! different MRTDs, reachable only through a gateway.

mod etcd;

use crate::support::gateway::{DOMAIN, Gateway};
use crate::support::lan::Lan;
use crate::support::web::tls_for;
use crate::support::{SEED, SYNOD, World, build, eventually, turn};
use anyhow::{Context, Result, ensure};
use dstack_simulator::{HostVersion, InstanceConfig, Mrtd, WorldSpec, instance_seed};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;
use synod_attest::variables;
use synod_chain::{Wallet, operator};
use synod_devchain::DEV_KEYS;
use synod_wire::Token;
use tokio::net::{TcpListener, TcpStream};

const TIMEOUT: Duration = Duration::from_secs(60);
const HTTP_TOKEN: &str = "0123456789abcdef0123456789abcdef";
const SECRET: &str = "fedcba9876543210fedcba9876543210fedcba9876543210fedcba9876543210";
const GATEWAY_HOST: u8 = 4;
/// The development chain answers only to loopback names.
const RPC_HOST: &str = "localhost";
const MRTDS: [Mrtd; 3] = [Mrtd::SinglePass, Mrtd::TwoPass, Mrtd::TwoPass];

struct Deployment {
    world: World,
    lan: Lan,
    gateway: Gateway,
    /// Each node's API behind the gateway.
    urls: BTreeMap<u64, String>,
}

/// Serves the test chain over TLS in each guest's network, and returns the root certificate.
fn serve_rpc(lan: &Lan, world: &World) -> Result<String> {
    let (tls, root) = tls_for(RPC_HOST)?;
    let chain: SocketAddr = world.direct_rpc.trim_start_matches("http://").parse()?;
    for host in 1..=3 {
        let listener = lan.within(host, || Ok(std::net::TcpListener::bind("127.0.0.1:8545")?))?;
        listener.set_nonblocking(true)?;
        let (listener, tls) = (TcpListener::from_std(listener)?, tls.clone());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let tls = tls.clone();
                tokio::spawn(async move {
                    client.set_nodelay(true)?;
                    let mut client = tls.accept(client).await?;
                    let mut chain = TcpStream::connect(chain).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut chain).await
                });
            }
        });
    }
    Ok(root)
}

/// Fills in the shipped file, and returns what `synod compose` makes of it. Apart from the placeholders, it changes
/// only the two paths and what has to be simulated: the RPC endpoint's CA, the quote root and its collateral.
async fn measured_compose(world: &World, rpc_root: &str) -> Result<String> {
    let simulated = format!(
        "collateral = \"agent\"\n        insecure-simulator-root = \"{}\"\n        rpc-ca = {}",
        world.simulator_root,
        json!(rpc_root)
    );
    let mut text = include_str!("../../app-compose.yaml").to_owned();
    for (shipped, ours) in [
        ("REPLACE-WITH-THE-REGISTRY", "registry.example"),
        ("REPLACE-WITH-THE-DIGEST", &"0".repeat(64)),
        ("REPLACE-WITH-THE-CHAIN-ID", "31337"),
        (
            "REPLACE-WITH-THE-CONTRACT-ADDRESS",
            &world.contract.to_string(),
        ),
        ("REPLACE-WITH-THE-HOSTS-OF-YOUR-ENDPOINTS", RPC_HOST),
        ("REPLACE-WITH-THEIR-MAJORITY", "1"),
        (
            "REPLACE-WITH-THE-HASH-OF-YOUR-SECRET",
            &variables::hash(SECRET),
        ),
        (
            "REPLACE-WITH-THE-ANCHOR-ADDRESS",
            &world.deploy_anchor().await?.to_string(),
        ),
        (
            "collateral = \"https://api.trustedservices.intel.com\"",
            &simulated,
        ),
        ("data-dir = \"/data\"", "data-dir = \"data\""),
        ("dstack-socket = \"/var/run/", "dstack-socket = \"./"),
    ] {
        ensure!(text.contains(shipped), "app-compose.yaml has no {shipped}");
        text = text.replace(shipped, ours);
    }
    let file = world.dir.path().join("app-compose.yaml");
    std::fs::write(&file, text)?;
    let mut command = Command::new(SYNOD);
    let output = command.arg("compose").arg(&file).output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(std::fs::read_to_string(file.with_extension("json"))?)
}

/// The `SYNOD_CONFIG` block of a measured file, as Docker Compose passes it to the container.
fn measured_config(compose: &str) -> Result<String> {
    let compose: Value = serde_json::from_str(compose)?;
    let yaml = compose["docker_compose_file"].as_str().context("no YAML")?;
    let (_, block) = yaml.split_once("SYNOD_CONFIG: |\n").context("no block")?;
    let inside = |line: &&str| line.is_empty() || line.starts_with("        ");
    let lines = block.lines().take_while(inside);
    Ok(lines.map(|line| format!("{}\n", line.trim())).collect())
}

impl Deployment {
    async fn boot_guests(&self, compose: String) -> Result<dstack_simulator::Running> {
        // The test contract allows the app id of the development compose file.
        let app_id = dstack_simulator::World::build(WorldSpec::new(SEED))?.app_id();
        let mut spec = WorldSpec::new(SEED);
        (spec.compose, spec.app_id) = (compose, Some(app_id));
        let hosts = dstack_simulator::World::build_on(HostVersion::V0_6, spec)?;
        let mut guests = Vec::new();
        for (id, mrtd) in (1..).zip(MRTDS) {
            let home = self.world.dir.path().join(format!("guest{id}"));
            std::fs::create_dir(&home)?;
            let guest = InstanceConfig::new(home.join("dstack.sock"), instance_seed(&SEED, id));
            guests.push((guest, mrtd));
        }
        Ok(dstack_simulator::serve_with_mrtds(Arc::new(hosts), guests).await?)
    }

    /// A command on a host of the LAN, which resolves names through the gateway.
    fn command(&self, host: u8, program: &str) -> Result<Command> {
        let dir = self.world.dir.path().join(format!("guest{host}"));
        std::fs::create_dir_all(&dir)?;
        let script = "mount --bind \"$0\" /etc/resolv.conf && exec \"$@\"";
        let mut command = self.lan.command(host, "unshare");
        command
            .args(["--mount", "bash", "-c", script])
            .arg(self.gateway.resolver(&dir)?)
            .arg(program)
            .current_dir(dir)
            .env_clear()
            .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        Ok(command)
    }

    /// Runs a client outside the guests.
    async fn client(&self, program: &str, args: &[&str]) -> Result<Output> {
        let mut command = tokio::process::Command::from(self.command(GATEWAY_HOST, program)?);
        let output = command.args(args).kill_on_drop(true).output();
        Ok(tokio::time::timeout(TIMEOUT, output).await??)
    }

    /// Starts a node with only the variables that the compose file passes on.
    fn start(&mut self, host: u8, config: &str) -> Result<()> {
        let mut command = self.command(host, &build())?;
        command
            .arg("node")
            .env("SYNOD_TOKEN", host.to_string())
            .env("SYNOD_RPC", format!("https://{RPC_HOST}:8545"))
            .env("SYNOD_GATEWAY", DOMAIN)
            .env("SYNOD_HTTP_TOKEN", HTTP_TOKEN)
            .env(variables::SECRET_VARIABLE, SECRET)
            .env("SYNOD_WEBHOOK", "")
            .env("SYNOD_CONFIG", config);
        self.world.start_as(host.into(), command)
    }

    async fn adopt(&mut self, host: u8) -> Result<()> {
        let status = eventually(TIMEOUT, "the node asks for adoption", async || {
            let (_, status) = self.lan.http(host, 8081, "GET", "/status", None).await?;
            ensure!(status["phase"] == "waiting_for_adoption", "{status}");
            Ok(status)
        })
        .await?;
        let text = |field: &str| status[field].as_str().context("a missing field");
        let (wallet, instance) = (text("wallet_address")?, text("instance_id")?);
        self.gateway.route(instance, host);
        let url = format!("https://{instance}-8081s.{DOMAIN}");
        let command = status["missing"][0]["remedy"].to_string();
        ensure!(command.contains(&format!("--node {url}")), "{command}");
        if host == 1 {
            self.gateway.guest_root = self.save_ca(&url).await?;
        }
        self.urls.insert(host.into(), url);
        let owner = Wallet::from_secret(&DEV_KEYS[usize::from(host) - 1])?;
        let (token, gas_wei) = (Token(host.into()), 10_u128.pow(18));
        let (wallet, instance) = (wallet.parse()?, instance.parse()?);
        operator::adopt(&self.world.chain, &owner, token, wallet, instance, gas_wei).await?;
        Ok(())
    }

    /// Gets the CA from a node that waits for its adoption, as the guide does.
    async fn save_ca(&self, url: &str) -> Result<String> {
        let home = self.world.dir.path().join(format!("guest{GATEWAY_HOST}"));
        let refused = ["verify", url, "--json", "--save-ca", "ca.pem"];
        let refused = self.client(SYNOD, &refused).await?;
        ensure!(refused.status.code() == Some(4), "{refused:?}");
        ensure!(!home.join("ca.pem").exists());
        let report: Value = serde_json::from_slice(&refused.stdout)?;
        let policy = report["advice"]["policy"].as_str().context("no policy")?;
        std::fs::write(home.join("policy.toml"), policy)?;
        let passing = [
            "verify",
            url,
            "--policy",
            "policy.toml",
            "--save-ca",
            "ca.pem",
        ];
        let passed = self.client(SYNOD, &passing).await?;
        ensure!(passed.status.code() == Some(3), "{passed:?}");
        let status = ["status", url, "--tls-ca", "ca.pem", "--json"];
        let status = self.client(SYNOD, &status).await?;
        let shown = String::from_utf8_lossy(&status.stdout);
        ensure!(shown.contains("waiting_for_adoption"), "{status:?}");
        Ok(std::fs::read_to_string(home.join("ca.pem"))?)
    }

    async fn request(&self, method: &str, url: &str, body: Option<&Value>) -> Result<(u16, Value)> {
        let (gateway, token) = (&self.gateway, Some(HTTP_TOKEN));
        gateway.request(&self.lan, method, url, token, body).await
    }

    async fn get(&self, node: u64, path: &str) -> Result<Value> {
        let url = format!("{}{path}", self.urls[&node]);
        let (code, body) = self.request("GET", &url, None).await?;
        ensure!(code == 200, "{url}: {code} {body}");
        Ok(body)
    }

    /// Waits until all three serve under one leader and admit each other.
    async fn leader(&self) -> Result<u64> {
        eventually(TIMEOUT, "one leader, and all admitted", async || {
            let mut leaders = BTreeSet::new();
            for node in 1..=3 {
                let status = self.get(node, "/status").await?;
                ensure!(status["phase"] == "serving", "{}", status["summary"]);
                leaders.insert(status["log_term"]["leader"].as_u64());
                leaders.insert(status["leader_token"].as_u64());
                let members = self.get(node, "/members").await?;
                let listed = members["members"].as_array().context("no members")?;
                let admitted = |m: &&Value| m["evidence"]["standing"] == "admitted";
                ensure!(listed.iter().filter(admitted).count() == 2, "{members}");
            }
            ensure!(leaders.len() == 1, "{leaders:?}");
            leaders.pop_first().flatten().context("no leader")
        })
        .await
    }

    async fn check_evidence(&self) -> Result<()> {
        let mut mrtds = BTreeSet::new();
        for node in 1..=3 {
            let evidence = self.get(node, "/evidence").await?;
            let quote = hex::decode(evidence["quote"].as_str().context("no quote")?)?;
            let quote = synod_attest::quote::parse(&quote)?;
            assert_eq!((quote.version, quote.mr_config_id[0]), (5, 3));
            mrtds.insert(quote.mr_td);
            assert_eq!(self.get(node, "/status").await?["rejected_by"], json!([]));
        }
        assert_eq!(mrtds.len(), 2);
        Ok(())
    }

    async fn increment_by_following_a_follower(&self, leader: u64) -> Result<()> {
        let follower = leader % 3 + 1;
        let url = format!("{}/increment", self.urls[&follower]);
        let redirect = eventually(TIMEOUT, "the leader's address", async || {
            let (code, error) = self.request("POST", &url, None).await?;
            ensure!(code == 403 && error["code"] == "not-leader", "{error}");
            let address = error["leader"]["url"].as_str().context("no address")?;
            Ok(format!("{address}/increment"))
        })
        .await?;
        let (code, body) = self.request("POST", &redirect, None).await?;
        ensure!(code == 200 && body["new_value"] == 1, "{code} {body}");
        Ok(())
    }

    /// Nodes 1 and 3 have different MRTDs.
    async fn trade(&self) -> Result<()> {
        let url = format!("{}/trades", self.urls[&1]);
        let sale = json!({"type": "sell", "with": 3, "amount": 30, "key": "sale", "wait": false});
        let id = eventually(TIMEOUT, "the offer is made", async || {
            let (code, body) = self.request("POST", &url, Some(&sale)).await?;
            ensure!(code == 202, "{code} {body}");
            Ok(body["trade"]["id"].as_str().context("no id")?.to_owned())
        })
        .await?;
        let url = format!("{}/trades/{id}/accept", self.urls[&3]);
        eventually(TIMEOUT, "the buyer's owner accepts it", async || {
            let (code, body) = self.request("POST", &url, Some(&json!({}))).await?;
            // 202 means that it has not settled yet.
            ensure!([200, 202].contains(&code), "{code} {body}");
            Ok(())
        })
        .await?;
        eventually(TIMEOUT, "every node has both writes", async || {
            for node in 1..=3 {
                ensure!(self.get(node, "/counter").await?["value"] == 1);
                let shown = self.get(node, "/balances").await?;
                let wh = [0, 1, 2].map(|at| &shown["balances"][at]["balance_wh"]);
                ensure!(json!(wh) == json!([70_000, 100_000, 130_000]), "{shown}");
            }
            Ok(())
        })
        .await
    }

    async fn run(&mut self) -> Result<()> {
        let compose = measured_compose(&self.world, &serve_rpc(&self.lan, &self.world)?).await?;
        let config = measured_config(&compose)?;
        let _agents = self.boot_guests(compose).await?;
        for host in 1..=3 {
            self.lan.drop_udp(host)?;
            self.start(host, &config)?;
        }
        for host in 1..=3 {
            self.adopt(host).await?;
        }
        let leader = self.leader().await?;
        self.check_evidence().await?;
        self.increment_by_following_a_follower(leader).await?;
        self.trade().await?;
        self.use_etcd(&config).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_shipped_compose_file_runs_behind_a_gateway_on_two_kinds_of_host() -> Result<()> {
    let _turn = turn().await;
    let Some(lan) = Lan::new(GATEWAY_HOST)? else {
        return Ok(());
    };
    let mut deployment = Deployment {
        world: World::new(3).await?,
        gateway: Gateway::start(&lan, GATEWAY_HOST)?,
        lan,
        urls: BTreeMap::new(),
    };
    let outcome = deployment.run().await;
    outcome.with_context(|| deployment.world.logs())
}
