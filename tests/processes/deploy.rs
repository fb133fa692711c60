//! `synod deploy` on the simulator, including the commands of docs/cluster/deploy.md.

mod following;
mod logs;
mod policies;
mod quotas;
mod receipts;
mod restore;
mod s3;
mod strict;
mod undo;
mod wallet;

use crate::support::{build, eventually, ports, turn};
use anyhow::{Context, Result, ensure};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;
use wallet::Account;

const DEPLOY: &str = "synod deploy --yes --timeout 90";
const GUARD: &str =
    "synod guard $(cat deploy/guard.flags) --local --dir deploy/simulator/app1 --counter db --";
const KV: &str = "--deployment deploy";
/// Two contracts, a compose file, an image and the delay; and a token, a processor and an adoption for each node.
const FIRST_TRANSACTIONS: u64 = 5 + 3 * 3;

struct Project {
    dir: tempfile::TempDir,
    port: u16,
}

impl Project {
    fn new() -> Result<Self> {
        Ok(Self {
            dir: tempfile::tempdir()?,
            port: ports(20),
        })
    }

    /// Three nodes, which cost less to run.
    async fn init(&self, line: &str) -> Result<()> {
        self.init_template(line).await?;
        self.edit("\n[node.4]\nhost = \"4\"\n", "")
    }

    async fn init_template(&self, line: &str) -> Result<()> {
        self.run(line, 0).await?;
        self.edit(
            "delay = \"5s\"",
            &format!("delay = \"2s\"\nport = {}", self.port),
        )
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.dir.path().join(name))?)
    }

    fn edit(&self, old: &str, new: &str) -> Result<()> {
        let text = self.read("deploy.toml")?;
        ensure!(text.contains(old), "no {old} in {text}");
        Ok(std::fs::write(
            self.dir.path().join("deploy.toml"),
            text.replacen(old, new, 1),
        )?)
    }

    fn command(&self, line: &str) -> Command {
        let program = build();
        let (dir, programs) = (self.dir.path(), Path::new(&program).parent().unwrap());
        let path = format!("{}:/usr/bin:/bin", programs.display());
        let mut command = Command::new("sh");
        command
            .args(["-c", &format!("exec {line} 2>&1")])
            .current_dir(dir);
        command
            .env_clear()
            .env("PATH", path)
            .stdin(Stdio::null())
            .kill_on_drop(true);
        command
    }

    async fn run(&self, line: &str, code: i32) -> Result<String> {
        let output = self.command(line).output().await?;
        let text = String::from_utf8(output.stdout)?;
        ensure!(
            output.status.code() == Some(code),
            "{line}: {}\n{text}",
            output.status
        );
        Ok(text)
    }

    /// Kills the command after each line of progress, once for each of several delays, and repeats it until it ends.
    async fn run_with_kills(&self, line: &str) -> Result<()> {
        let mut kills = Vec::new();
        'run: loop {
            let mut child = self.command(line).stdout(Stdio::piped()).spawn()?;
            let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
            let (mut text, mut step) = (String::new(), String::new());
            while let Some(line) = lines.next_line().await? {
                text += &format!("{line}\n");
                let (point, delays_ms) = if line.starts_with(char::is_numeric) {
                    line[8..].clone_into(&mut step);
                    (step.clone(), &[0, 40][..])
                } else if line.trim().starts_with("transaction") {
                    (format!("{step}, signed"), &[0, 3, 30][..])
                } else {
                    continue;
                };
                if let Some(delay_ms) =
                    delays_ms.get(kills.iter().filter(|it| **it == point).count())
                {
                    std::thread::sleep(Duration::from_millis(*delay_ms));
                    child.kill().await?;
                    kills.push(point);
                    continue 'run;
                }
            }
            // A killed run's transaction may be mined after the next run has made its plan.
            if !text.contains("after the plan was made") {
                ensure!(child.wait().await?.success() && !kills.is_empty(), "{text}");
                eprintln!("{} kills", kills.len());
                return Ok(());
            }
        }
    }

    async fn has_paid_for(&self, transactions: u64, cvms: usize) -> Result<()> {
        let vms = std::fs::read_dir(self.dir.path().join("deploy/simulator/vms"))?.count();
        let found = (Account::new(self.port, 0).nonce().await?, vms);
        ensure!(
            found == (transactions, cvms),
            "expected {transactions} and {cvms}, found {found:?}"
        );
        Ok(())
    }
}

impl Drop for Project {
    fn drop(&mut self) {
        let _ = self.command("synod deploy --stop").as_std_mut().output();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_commands_lead_to_a_guarded_application() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    let (_, block) = include_str!("../../docs/cluster/deploy.md")
        .split_once("```sh\n")
        .context("no commands")?;
    let lines = Vec::from_iter(block.lines().take_while(|line| *line != "```"));
    let [init, deploy, guard] = lines[..].try_into()?;
    project.init_template(init).await?;
    project.run("synod deploy", 1).await?;
    project.has_paid_for(0, 0).await?;
    project.run(&format!("{deploy} --timeout 90"), 0).await?;
    project.edit("kms-epoch = 0", "kms-epoch = 1")?;
    project.edit("apps = ", "# apps = ")?;
    let plan = project.run("synod deploy --plan --restart-all", 0).await?;
    ensure!(
        plan.contains("changes    app-kms-roots") && plan.contains("synod app remove 0x01"),
        "{plan}"
    );
    project.edit("# apps = ", "apps = ")?;
    project.edit("kms-epoch = 1", "kms-epoch = 0")?;
    ensure!(project.run(guard, 0).await?.contains("hello"));
    for line in [
        "kv put colour mauve",
        "contract members",
        "contract anchor",
        "deploy --timeout 90",
    ] {
        let line = format!("env SYNOD_DEPLOYMENT=deploy synod {line}");
        project.run(&line, 0).await?;
    }
    let plan = project.run("synod deploy --timeout 90", 0).await?;
    ensure!(plan.contains("--top-up"), "{plan}");
    project.run("synod deploy --top-up", 1).await?;
    project.has_paid_for(FIRST_TRANSACTIONS + 3, 4).await?;
    for _ in 0..2 {
        let plan = project.run(&format!("{DEPLOY} --top-up"), 0).await?;
        ensure!(!plan.contains("--top-up"), "{plan}");
        project.has_paid_for(FIRST_TRANSACTIONS + 7, 4).await?;
    }
    // The owner's commands need no key on the simulator.
    for (line, code, expected) in [
        (
            "request --token 1 GET /metrics",
            0,
            "\nsynod_disk_free_bytes ",
        ),
        ("recover --token 1 --yes", 1, "409 Conflict"),
        ("contract deactivate 3 --yes", 0, ""),
    ] {
        let text = project.run(&format!("synod {line} {KV}"), code).await?;
        ensure!(text.contains(expected), "{text}");
    }
    project.has_paid_for(FIRST_TRANSACTIONS + 8, 4).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn kills_during_every_kind_of_change_lose_nothing_and_pay_once() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    project.run_with_kills(DEPLOY).await?;
    let mut paid = FIRST_TRANSACTIONS;
    project.has_paid_for(paid, 3).await?;
    project
        .run(&format!("synod kv put colour mauve {KV}"), 0)
        .await?;
    project
        .run(&format!("{GUARD} touch deploy/simulator/app1/file"), 0)
        .await?;
    // The rotation is a cold start.
    let guard = GUARD.replace("--local", "--max-cold-starts 1 --local");
    for (old, new, flags, transactions, cvms) in [
        (
            "[node.1]",
            "[options]\nkv-retention = '1h'\n[node.1]",
            "",
            2,
            3,
        ),
        ("kms-epoch = 0", "kms-epoch = 1", "--restart-all", 7, 3),
        ("host = \"3\"", "host = \"5\"", "", 3, 3),
        // The fourth node also brings a compose file with strict signing.
        ("[node.1]", "[node.4]\nhost = 4\n[node.1]", "", 5, 4),
    ] {
        let policy = project.read("deploy/policy.toml")?;
        project.edit(old, new)?;
        project
            .run_with_kills(&format!("{DEPLOY} {flags}"))
            .await
            .context(new)?;
        paid += transactions;
        project.has_paid_for(paid, cvms).await.context(new)?;
        ensure!(project.read("deploy/policy.toml")? != policy, "{new}");
        ensure!(
            project
                .run(&format!("synod kv get colour {KV}"), 0)
                .await?
                .contains("mauve")
        );
        project
            .run(&format!("{guard} cat deploy/simulator/app1/file"), 0)
            .await
            .context(new)?;
    }
    project.edit("kms-epoch = 1", "kms-epoch = 0")?;
    let refusal = project.run(&format!("{DEPLOY} --restart-all"), 1).await?;
    ensure!(refusal.contains("--allow-earlier-root"), "{refusal}");
    project.edit("kms-epoch = 0", "kms-epoch = 1")?;
    project.run(DEPLOY, 0).await?;
    std::fs::remove_file(project.dir.path().join("deploy/simulator/app1/file"))?;
    project.run(&format!("{guard} true"), 120).await.map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn a_cold_wallet_signs_each_transaction_once() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    let (owner, line) = (
        Account::new(project.port, 0),
        format!("{DEPLOY} --unsigned"),
    );
    project.init("synod deploy --init simulator").await?;
    project.edit(
        "kms-epoch = 0",
        &format!("owner = {}", owner.wallet.address()),
    )?;
    for _ in ["contract", "lists", "adoptions", "delay"] {
        project.run(&line, 3).await?;
        let batch = project.read("deploy/transactions.jsonl")?;
        project.run(&line, 3).await?;
        ensure!(project.read("deploy/transactions.jsonl")? == batch);
        for transaction in batch.lines() {
            owner.send(&serde_json::from_str(transaction)?).await?;
        }
    }
    ensure!(project.run(&line, 3).await?.contains("synod app admit"));
    project.has_paid_for(FIRST_TRANSACTIONS, 3).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn one_node_grows_to_three_and_the_owner_can_take_decisions_back() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    let others = "[node.2]\nhost = \"2\"\n\n[node.3]\nhost = \"3\"";
    project.init("synod deploy --init simulator").await?;
    project.edit(others, "# others")?;
    project.edit("rollback-tolerance = 1", "rollback-tolerance = 0")?;
    project.run(DEPLOY, 0).await?;

    // The running hash is younger than the new delay, so nothing may restart yet.
    let compose = project.read("deploy/app-compose.json")?;
    project.edit("# others", others)?;
    project.edit("\"2s\"", "\"1h\"")?;
    let plan = project.run("synod deploy --plan", 0).await?;
    ensure!(project.read("deploy/app-compose.json")? == compose);
    project.run(DEPLOY, 3).await?;
    ensure!(
        project
            .read("deploy/policy.toml")?
            .contains("signer_quorum = 1")
    );

    let field = |name| {
        plan.lines()
            .find_map(|it| it.strip_prefix(name))
            .map(str::trim)
            .context(name)
    };
    project.edit("\"1h\"", "\"3s\"")?;
    let steps = project.run(DEPLOY, 0).await?;
    let removal = format!(" 1. stop allowing compose hash {}", field("compose")?);
    ensure!(steps.contains(&removal), "{steps}");
    ensure!(
        project
            .read("deploy/policy.toml")?
            .contains("signer_quorum = 2")
    );

    let deactivate = format!(
        "env SYNOD_KEY={} synod contract deactivate 3 --yes --rpc http://127.0.0.1:{} --contract {}",
        hex::encode(synod_devchain::DEV_KEYS[0]),
        project.port,
        field("contract")?
    );
    project.run(&deactivate, 0).await?;
    ensure!(project.run(DEPLOY, 1).await?.contains("--readopt 3"));
    project
        .run(&format!("{DEPLOY} --readopt 3"), 0)
        .await
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_folder_is_removed_releases_its_ports_for_a_successor() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    project.run(DEPLOY, 0).await?;
    project
        .run("rm -r deploy/simulator/vms/synod-2-*", 0)
        .await?;
    eventually(
        Duration::from_secs(30),
        "the old node has stopped",
        async || {
            ensure!(std::net::TcpStream::connect(("127.0.0.1", project.port + 2)).is_err());
            Ok(())
        },
    )
    .await?;
    project
        .run(&format!("{DEPLOY} --absent synod-2"), 0)
        .await?;
    project.has_paid_for(FIRST_TRANSACTIONS + 1, 3).await
}
