//! Guard and the sidecar follow a deployment with the flags and the policy of its first day.

use super::{DEPLOY, Project};
use crate::support::{client_for, eventually, ports, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

const WITHIN: Duration = Duration::from_secs(120);

/// An RPC endpoint that can go down.
#[derive(Default)]
struct Endpoint {
    is_down: AtomicBool,
    refused: AtomicUsize,
}

impl Endpoint {
    async fn before(chain: u16) -> Result<(Arc<Self>, u16)> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let (endpoint, port) = (Arc::<Self>::default(), listener.local_addr()?.port());
        let shared = Arc::clone(&endpoint);
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                if shared.is_down.load(Ordering::Relaxed) {
                    shared.refused.fetch_add(1, Ordering::Relaxed);
                    continue;
                }
                tokio::spawn(async move {
                    let mut chain = TcpStream::connect(("127.0.0.1", chain)).await?;
                    tokio::io::copy_bidirectional(&mut client, &mut chain).await
                });
            }
        });
        Ok((endpoint, port))
    }
}

struct Site {
    project: Project,
    /// Those of the first day.
    flags: String,
    sidecar: u16,
}

impl Site {
    async fn deploy(delay: &str) -> Result<Self> {
        let project = Project::new()?;
        project.init("synod deploy --init simulator").await?;
        project.edit("\"2s\"", delay)?;
        project.run(DEPLOY, 0).await?;
        project.run("cp deploy/follow.toml first.toml", 0).await?;
        let flags = project.read("deploy/guard.flags")?;
        let site = Self {
            flags: flags.trim().replace("deploy/follow.toml", "first.toml"),
            sidecar: ports(1),
            project,
        };
        site.guard_runs().await.map(|()| site)
    }

    /// No node can boot afterwards, because its clock is then behind the chain's.
    async fn pass_the_delay(&self) -> Result<()> {
        let call =
            json!({ "jsonrpc": "2.0", "id": 1, "method": "evm_increaseTime", "params": [3_600] });
        let request = client_for(WITHIN).post(format!("http://127.0.0.1:{}", self.project.port));
        request.json(&call).send().await?.error_for_status()?;
        Ok(())
    }

    /// Applies the edits of the file.
    async fn change(&self, flags: &str) -> Result<()> {
        self.project.run(&format!("{DEPLOY} {flags}"), 0).await?;
        self.sidecar_works().await?;
        self.guard_runs().await
    }

    async fn guard(&self, code: i32) -> Result<String> {
        let dir = "--dir deploy/simulator/app1 --counter db";
        let line = format!("synod guard {} --local {dir} -- true", self.flags);
        self.project.run(&line, code).await
    }

    async fn guard_runs(&self) -> Result<()> {
        self.guard(0).await.map(drop)
    }

    /// Guard tries a host that is gone until its timeout.
    async fn refuses(&self) -> Result<()> {
        let refusal = self.guard(125).await?;
        ensure!(refusal.contains("the contract does not admit"), "{refusal}");
        Ok(())
    }

    /// It gets a signed answer, and a write through an attested connection.
    async fn sidecar_works(&self) -> Result<()> {
        let (client, url) = (
            client_for(WITHIN),
            format!("http://127.0.0.1:{}", self.sidecar),
        );
        eventually(WITHIN, "the sidecar's answers", async || {
            let put = client.post(format!("{url}/v3/kv/put"));
            for request in [
                client.get(format!("{url}/counters/db")),
                put.json(&json!({ "key": "aw==", "value": "dg==" })),
            ] {
                let response = request.send().await?;
                ensure!(response.status() == 200, "{}", response.text().await?);
            }
            Ok(())
        })
        .await
    }

    async fn govern(&self, words: &str) -> Result<()> {
        let state: Value = serde_json::from_str(&self.project.read("deploy/state.json")?)?;
        let line = format!(
            "env SYNOD_KEY={} synod contract {words} --yes --rpc http://127.0.0.1:{} --contract {}",
            hex::encode(synod_devchain::DEV_KEYS[0]),
            self.project.port,
            state["contract"].as_str().context("no contract")?
        );
        self.project.run(&line, 0).await.map(drop)
    }

    fn pinned(&self, key: &str) -> Result<Vec<String>> {
        let policy: toml::Table = self.project.read("deploy/policy.toml")?.parse()?;
        Ok(policy[key].clone().try_into()?)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn only_what_the_contract_has_listed_for_the_delay_counts() -> Result<()> {
    let _turn = turn().await;
    let site = Site::deploy("\"1h\"").await?;
    let (project, wait) = (&site.project, "accept the new processors");
    let founding = site.pinned("ppid_hashes")?;

    // The successor of a lost host joins at once, and the other two sign without it.
    site.govern("deactivate 3").await?;
    project.edit("[node.3]\nhost = \"3\"", "[node.4]\nhost = \"4\"")?;
    eventually(WITHIN, "a plan without the wait", async || {
        let plan = project.run("synod deploy --plan", 0).await?;
        ensure!(!plan.contains(wait), "{plan}");
        Ok(())
    })
    .await?;
    project.run(DEPLOY, 0).await?;
    site.guard_runs().await?;
    let (old, new): (Vec<_>, Vec<_>) = site
        .pinned("ppid_hashes")?
        .into_iter()
        .partition(|it| founding.contains(it));
    project.edit("host = \"2\"", "host = \"5\"")?;
    let paused = project.run(DEPLOY, 3).await?;
    let last = paused.lines().last().unwrap_or_default();
    ensure!(last.contains(wait), "{paused}");

    site.govern("platform --any-device").await?;
    site.govern(&format!("remove-device {}", old[0])).await?;
    site.refuses().await?;
    site.pass_the_delay().await?;
    site.guard_runs().await?;
    site.govern(&format!("remove-device {}", new[0])).await?;
    site.refuses().await?;
    site.govern(&format!("allow-device {}", old[0])).await?;
    site.refuses().await?;
    site.pass_the_delay().await?;
    site.guard_runs().await?;
    let compose = &site.pinned("compose_hashes")?[0];
    site.govern(&format!("remove-compose {compose}")).await?;
    site.refuses().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn first_files_outlast_an_upgrade_all_hosts_a_rotation_and_an_rpc_outage() -> Result<()> {
    let _turn = turn().await;
    let mut site = Site::deploy("\"2s\"").await?;
    // The rotation is a cold start.
    site.flags += " --max-cold-starts 1";
    let project = &site.project;
    let (endpoint, port) = Endpoint::before(project.port).await?;
    let rpc = |port| format!("--rpc http://127.0.0.1:{port}");
    let flags = site.flags.replace(&rpc(project.port), &rpc(port));
    let line = format!("synod sidecar {flags} --listen 127.0.0.1:{}", site.sidecar);
    let _sidecar = project.command(&line).stdout(Stdio::inherit()).spawn()?;
    site.sidecar_works().await?;

    project.edit("[node.1]", "[options]\nno-preempt = true\n[node.1]")?;
    site.change("").await.context("upgrade")?;
    for host in 1..=3 {
        let line = |host| format!("host = \"{host}\"");
        project.edit(&line(host), &line(host + 3))?;
    }
    site.change("").await.context("hosts")?;
    project.edit("kms-epoch = 0", "kms-epoch = 1")?;
    site.change("--restart-all").await.context("rotation")?;

    endpoint.is_down.store(true, Ordering::Relaxed);
    eventually(WITHIN, "a failed read of the chain", async || {
        ensure!(endpoint.refused.load(Ordering::Relaxed) > 0);
        Ok(())
    })
    .await?;
    site.sidecar_works().await
}
