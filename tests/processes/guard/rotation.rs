//! The procedure of docs/cluster/rotation.md, on a cluster with anchors, backups and both kinds of guarded directory.

use super::{APPEND, Instance, MISMATCH, NEEDS_APPROVAL, WITHIN};
use crate::support::{SEED, SYNOD, World, client, eventually, skipped, turn};
use anyhow::{Context, Result, ensure};
use dstack_simulator::{
    Epoch, HostVersion, InstanceConfig, Running, WorldSpec, instance_seed, serve,
};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};
use synod_devchain::DEV_KEYS;
use synod_wire::{Address, Token};
use tokio::process::Command;

const APP: Address = Address([1; 20]);

fn kms(root: u32, app_id: Option<[u8; 20]>) -> Result<dstack_simulator::World> {
    let spec = WorldSpec {
        app_id,
        ..WorldSpec::new(SEED)
    };
    Ok(dstack_simulator::World::build_in(
        HostVersion::V0_6,
        spec,
        Epoch::new(root, 0),
    )?)
}

struct Cluster {
    world: World,
    agents: Vec<Running>,
}

impl Cluster {
    /// Serves guest agents under roots 0 and 1, and starts under root 0. Node 3 and `old-app` lack guest API v1 there.
    async fn start() -> Result<Self> {
        let mut cluster = Self {
            world: World::new(3).await?,
            agents: Vec::new(),
        };
        let mut pins = Vec::new();
        for root in 0..2 {
            pins.push(hex::encode(Sha256::digest(
                kms(root, None)?
                    .kms_root_public_key_info()
                    .context("a KMS")?,
            )));
            for (number, name) in (1..).zip(["1", "2", "3", "app", "old-app"]) {
                let mut guest = kms(root, name.ends_with("app").then_some(APP.0))?;
                if matches!((root, name), (0, "3" | "old-app")) {
                    guest = guest.without_api_v1();
                }
                let socket = cluster.path(&format!("{name}-{root}.sock"));
                let instance = InstanceConfig::new(socket, instance_seed(&SEED, number));
                cluster
                    .agents
                    .push(serve(guest.into(), vec![instance]).await?);
            }
        }
        let (anchor, pins) = (cluster.world.deploy_anchor().await?, pins.join(","));
        let options = format!(
            "--http-tls cluster --fast-elections --rollback-tolerance 1 --anchor-contract {anchor} --app-kms-roots {pins}"
        );
        for node in &mut cluster.world.nodes {
            node.args.extend(options.split(' ').map(str::to_owned));
            node.args
                .iter_mut()
                .for_each(|it| *it = it.replace(".sock", "-0.sock"));
        }
        cluster.world.run().await?;
        cluster.save_policy().await?;
        Ok(cluster)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.world.dir.path().join(name)
    }

    fn url(&self, id: u64) -> String {
        format!("https://127.0.0.1:{}", self.world.node(id).http)
    }

    /// Runs a command as the contract's owner, and returns its output.
    async fn synod(&self, line: &str, code: i32, saying: &str) -> Result<String> {
        let mut command = Command::new(SYNOD);
        command.args(line.split(' ')).current_dir(self.path("."));
        command.env("SYNOD_KEY", hex::encode(DEV_KEYS[0]));
        command.env("SYNOD_RPC", &self.world.direct_rpc);
        command.env("SYNOD_CONTRACT", self.world.contract.to_string());
        let output = command.output().await?;
        let (stdout, stderr) = (
            String::from_utf8(output.stdout)?,
            String::from_utf8(output.stderr)?,
        );
        let all = format!("{stdout}{stderr}");
        ensure!(
            output.status.code() == Some(code) && all.contains(saying),
            "{line}: {all}"
        );
        Ok(stdout)
    }

    async fn save_policy(&self) -> Result<()> {
        let verdict = self
            .synod(&format!("verify {} --json", self.url(1)), 4, "kms_root")
            .await?;
        let verdict: Value = serde_json::from_str(&verdict)?;
        let policy = verdict["advice"]["policy"].as_str().context("a policy")?;
        Ok(std::fs::write(self.path("policy.toml"), policy)?)
    }

    async fn save_backup(&self, id: u64, epoch: &str) -> Result<()> {
        let (line, shown) = (
            format!("snapshot save {epoch}.backup --data-dir node{id}"),
            format!("key epoch  {epoch}"),
        );
        eventually(WITHIN, "a backup", async || {
            self.synod(&line, 0, &shown).await.map(drop)
        })
        .await
    }

    fn guarded(&self, counter: &str, guest: &str) -> Result<Instance> {
        let dir = self.path(counter).join("data");
        std::fs::create_dir_all(&dir)?;
        let flags = format!(
            "--local --max-cold-starts any --node {} --chain-id 31337 --contract {} --counter {counter} --policy {} --dstack-socket {}.sock",
            [1, 2, 3].map(|id| self.url(id)).join(","),
            self.world.contract,
            self.path("policy.toml").display(),
            self.path(guest).display()
        );
        let flags = flags.split(' ').map(str::to_owned).collect();
        Ok(Instance { dir, flags })
    }

    /// Starts a node again, under root 1.
    fn reboot(&mut self, id: u64) -> Result<()> {
        self.world.kill(id)?;
        let args = &mut self.world.nodes[usize::try_from(id)? - 1].args;
        args.iter_mut()
            .for_each(|it| *it = it.replace("-0.sock", "-1.sock"));
        self.world.start(id)
    }

    async fn asks_for(&self, id: u64, command: &str) -> Result<()> {
        eventually(WITHIN, command, async || {
            let summary = self.world.status(id).await?["summary"].to_string();
            ensure!(summary.contains(command), "{summary}");
            Ok(())
        })
        .await
    }

    async fn rotate(&mut self) -> Result<()> {
        let chain = self.world.chain.clone();
        // The provider reboots one guest before the owner has acted.
        self.reboot(1)?;
        self.asks_for(1, "synod contract rotate-root").await?;
        let line = format!(
            "contract rotate-root {} --yes",
            hex::encode(kms(1, None)?.kms_root_public())
        );
        self.synod(&format!("{line} --unsigned"), 0, "step 1 of 2")
            .await?;
        let mut refunds = Vec::new();
        for member in chain
            .view()
            .await?
            .members
            .iter()
            .filter(|it| it.token != Token(1))
        {
            let gas_wei = chain.balance_wei(member.wallet).await?;
            refunds.push((
                member.owner,
                chain.balance_wei(member.owner).await? + gas_wei / 10 * 9,
            ));
        }
        // Node 3 misses the rotation, and starts again with its old keys.
        self.world.kill(3)?;
        self.synod(&line, 0, "step 2 of 2").await?;
        self.world.start(3)?;
        self.asks_for(3, "whose wallet holds").await?;
        eventually(WITHIN, "its exit", async || {
            self.world.ended(2)?.context("it runs")
        })
        .await?;
        let log = std::fs::read_to_string(&self.world.node(2).log)?;
        ensure!(
            log.contains("stopped: a key rotation") && !log.contains("sold"),
            "{}",
            self.world.logs()
        );
        for (id, (owner, least_wei)) in (2..).zip(refunds) {
            assert!(chain.balance_wei(owner).await? > least_wei, "node {id}");
            self.reboot(id)?;
        }
        let back = format!(
            "contract rotate-root {} --yes",
            Address(kms(0, None)?.kms_root_address())
        );
        self.synod(&back, 1, "may be stolen").await?;
        for id in 1..=3 {
            self.world.adopt(id).await?;
        }
        self.world.all_speak(WITHIN).await?;
        self.synod(&line, 0, "Nothing was sent").await?;
        self.synod(
            &format!("verify {} --policy policy.toml", self.url(1)),
            4,
            "key rotation",
        )
        .await?;
        self.save_policy().await
    }

    async fn an_approval_names_the_content(&self) -> Result<()> {
        let file = std::fs::read(self.path("0.0.backup"))?;
        let header = hex::encode(synod_node::backup::Header::read(&mut &file[..])?.to_bytes());
        let control = reqwest::Client::builder()
            .tls_certs_only([])
            .unix_socket(self.path("node1/control.sock"))
            .build()?;
        for (sha256, status) in [(None, 409), (Some("00".repeat(32)), 200)] {
            let approval = control
                .post("http://localhost/restore")
                .json(&json!({ "header": header, "sha256": sha256 }));
            assert_eq!(approval.send().await?.status(), status);
        }
        let url = format!("http://127.0.0.1:{}/restore/file", self.world.node(1).http);
        let refusal = client().post(url).body(file).send().await?.text().await?;
        ensure!(refusal.contains("SHA-256"), "{refusal}");
        Ok(())
    }

    async fn lose_disks_and_restore(&mut self) -> Result<()> {
        (1..=3).try_for_each(|id| self.world.kill(id))?;
        for id in 1..=3 {
            std::fs::remove_dir_all(self.path(&format!("node{id}")))?;
            self.world.start(id)?;
            self.world.adopt(id).await?;
        }
        self.asks_for(1, "synod recover").await?;
        self.an_approval_names_the_content().await?;
        self.synod(
            "snapshot restore v0.backup --yes --data-dir node1",
            1,
            "KMS root of its time",
        )
        .await?;
        self.synod(
            "snapshot restore 0.0.backup --yes --data-dir node1",
            0,
            "is stored",
        )
        .await?;
        eventually(WITHIN, "the restored log", async || {
            ensure!(self.world.status(1).await?["log"]["begins"].as_u64() > Some(1));
            Ok(())
        })
        .await?;
        eventually(WITHIN, "a recovery", async || {
            for id in 1..=3 {
                // A node refuses until it needs the approval, and again once there is a leader.
                let _ = self
                    .synod(&format!("recover --yes --data-dir node{id}"), 0, "")
                    .await;
            }
            let status = self.world.status(1).await?;
            ensure!(status["recoveries"] == 1, "{}", status["summary"]);
            Ok(())
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn the_log_a_backup_and_guarded_directories_survive_a_new_root() -> Result<()> {
    if !Path::new("/dev/fuse").exists() {
        skipped("key rotation", "/dev/fuse");
        return Ok(());
    }
    let _turn = turn().await;
    let mut cluster = Cluster::start().await?;
    let plain = cluster.guarded("plain", "app-0")?;
    plain.run(APPEND).await?.with(0);
    let stale = plain.duplicate("stale")?.dir;
    plain.run(APPEND).await?.with(0);
    cluster
        .guarded("v0", "old-app-0")?
        .run(APPEND)
        .await?
        .with(0);
    let replicated = cluster.guarded("replicated", "app-0")?.on_a_volume();
    replicated.run("echo kept >../data/file").await?.with(0);
    assert!(!replicated.dir.join("file").exists());
    assert_eq!(cluster.world.add(1).await?, 1);
    cluster.save_backup(2, "0.0").await?;
    cluster.save_backup(3, "v0").await?;
    assert_eq!(cluster.world.add(1).await?, 2);

    cluster.rotate().await?;
    assert_eq!(cluster.world.add(1).await?, 3);
    cluster.save_backup(3, "1.0").await?;
    // These nodes still list the old root.
    plain.run(APPEND).await?.with(0);

    let plain = cluster.guarded("plain", "app-1")?;
    let stale = Instance {
        dir: stale,
        ..plain.clone()
    };
    stale.run(APPEND).await?.with(MISMATCH);
    plain.run(APPEND).await?.with(0).saying("key epoch 1.0");
    assert_eq!(plain.visits(), 4);
    let replicated = cluster.guarded("replicated", "app-1")?.on_a_volume();
    for min in ["0.0", "1.0"] {
        replicated
            .with(&["--min-key-epoch", min])
            .run("grep -q kept ../data/file")
            .await?
            .with(0);
    }
    let refused = cluster.guarded("v0", "old-app-1")?.run(APPEND).await?;
    assert!(
        !refused
            .with(NEEDS_APPROVAL)
            .saying("key rotation")
            .stderr
            .contains("older")
    );

    cluster.lose_disks_and_restore().await?;
    cluster.world.all_count(1, WITHIN).await
}
