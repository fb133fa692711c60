//! `synod node 1`, `2` and `3` in three terminals, with no other command. A network namespace provides the default ports.

use crate::prompt::ask;
use crate::support::lan::Lan;
use crate::support::pty::Pty;
use crate::support::{SYNOD, eventually, turn_alone};
use anyhow::{Context, Result, ensure};
use std::process::Command;
use std::time::Duration;
use synod_devchain::DEV_KEYS;

/// The first contract that the first development account deploys.
const CONTRACT: &str = "0x5fbdb2315678afecb367f032d93f642f64180aa3";
const TIMEOUT: Duration = Duration::from_secs(60);

struct Machine {
    lan: Lan,
    home: tempfile::TempDir,
}

impl Machine {
    fn new() -> Result<Option<Self>> {
        let home = tempfile::tempdir()?;
        Ok(Lan::alone()?.map(|lan| Self { lan, home }))
    }

    fn command(&self, node: usize) -> Command {
        let mut command = self.lan.command(1, SYNOD);
        command.args(["node", &node.to_string()]);
        command.envs(["XDG_DATA_HOME", "XDG_RUNTIME_DIR"].map(|name| (name, self.home.path())));
        command
    }

    fn start(&self, node: usize) -> Result<Pty> {
        Pty::spawn(self.command(node))
    }

    /// Waits until these nodes serve, with a leader among them.
    async fn serving(&self, nodes: &[usize]) -> Result<()> {
        eventually(TIMEOUT, "the nodes serve", async || {
            let mut has_leader = false;
            for node in nodes {
                let port = u16::try_from(8_080 + node)?;
                let (_, status) = self.lan.http(1, port, "GET", "/status", None).await?;
                ensure!(status["phase"] == "serving", "{status}");
                ensure!(
                    nodes.len() < 3 || status["can_elect_without_chain"] == true,
                    "{status}"
                );
                has_leader |= status["takes_writes"] == true;
            }
            has_leader.then_some(()).context("no leader")
        })
        .await
    }

    /// A supervisor has the home directory in its environment, and a node has it in its arguments.
    fn processes(&self) -> Result<usize> {
        let home = self.home.path().display().to_string();
        let names_home = |path| {
            String::from_utf8_lossy(&std::fs::read(path).unwrap_or_default()).contains(&home)
        };
        let all = std::fs::read_dir("/proc")?
            .flatten()
            .map(|entry| entry.path());
        Ok(all
            .filter(|it| names_home(it.join("environ")) || names_home(it.join("cmdline")))
            .count())
    }
}

fn ctrl_c(terminal: &mut Pty) -> Result<()> {
    terminal.send_ctrl_c()?;
    ensure!(
        terminal.wait(TIMEOUT)?.success(),
        "{}",
        terminal.transcript()
    );
    Ok(())
}

fn expect_refusal(command: Command, advice: &str) -> Result<()> {
    let mut terminal = Pty::spawn(command)?;
    terminal.expect(advice, TIMEOUT)?;
    ensure!(terminal.wait(TIMEOUT)?.code() == Some(1));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_terminals_form_a_cluster_that_survives_ctrl_c_in_each() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(machine) = Machine::new()? else {
        return Ok(());
    };
    let mut terminals = [machine.start(1)?, machine.start(2)?, machine.start(3)?];
    machine.serving(&[1, 2, 3]).await?;
    assert_eq!(machine.processes()?, 6);
    expect_refusal(machine.command(2), "already running")?;

    // One of them serves the chain, and one of them leads.
    for (node, others) in [(1, [2, 3]), (2, [3, 1]), (3, [1, 2])] {
        ctrl_c(&mut terminals[node - 1])?;
        machine.serving(&others).await?;
        let put = format!("put /down/{node} Node  {node}");
        ask(&mut terminals[others[0] - 1], &put, &["Stored at revision"])?;
        terminals[node - 1] = machine.start(node)?;
        machine.serving(&[1, 2, 3]).await?;
    }
    ask(&mut terminals[2], "del /down/2", &["Deleted 1 key"])?;
    terminals.iter_mut().try_for_each(ctrl_c)?;
    assert_eq!(machine.processes()?, 0);

    let mut terminals = [machine.start(3)?, machine.start(2)?];
    machine.serving(&[2, 3]).await?;
    ask(
        &mut terminals[0],
        "get /down/ --prefix",
        &["/down/1 = Node  1", "/down/3 = Node  3"],
    )?;
    ask(&mut terminals[0], "get /down/2", &["does not exist"])?;
    ask(
        &mut terminals[0],
        "status",
        &["Keys: 2 at revision ", "Gas: "],
    )?;
    terminals.iter_mut().try_for_each(ctrl_c)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_prompt_reports_a_refusal_a_revocation_and_a_lost_quorum_truthfully() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(machine) = Machine::new()? else {
        return Ok(());
    };
    let [mut one, mut two, mut three, mut four] = [
        machine.start(1)?,
        machine.start(2)?,
        machine.start(3)?,
        machine.start(4)?,
    ];
    machine.serving(&[1, 2, 3, 4]).await?;
    let mut revoke = machine.lan.command(1, SYNOD);
    revoke.args(["contract", "revoke", "4", "--yes", "--contract", CONTRACT]);
    let revoked = revoke.env("SYNOD_KEY", hex::encode(DEV_KEYS[0])).output()?;
    ensure!(revoked.status.success(), "{revoked:?}");
    four.expect("because its token was revoked", TIMEOUT)?;
    ensure!(four.wait(TIMEOUT)?.code() == Some(1));
    assert!(
        !four.transcript().contains("node.log"),
        "{}",
        four.transcript()
    );

    machine.serving(&[1, 2, 3]).await?;
    ask(&mut one, "election\relection\rcounter", &["Counter: 0"])?;
    // The first is refused too if the highest node has just taken over.
    let transcript = one.transcript();
    let refusals = transcript
        .split("\nelection")
        .map(|it| it.matches("No election").count());
    assert_eq!(refusals.max(), Some(1), "{transcript}");

    ctrl_c(&mut three)?;
    one.expect("Node 3 LEFT", TIMEOUT)?;
    machine.serving(&[1, 2]).await?;
    ctrl_c(&mut two)?;
    eventually(TIMEOUT, "node 1 steps down", async || {
        let (_, status) = machine.lan.http(1, 8_081, "GET", "/status", None).await?;
        ensure!(
            status["phase"] == "waiting_for_majority" && status["is_leader"] == false,
            "{status}"
        );
        Ok(())
    })
    .await?;
    ask(&mut one, "nodes", &["Node 2 (left)"])?;
    ask(&mut one, "status", &["Coordinator: none"])?;
    let (code, health) = machine.lan.http(1, 8_081, "GET", "/health", None).await?;
    assert_eq!((code, health["status"].as_str()), (200, Some("unhealthy")));
    ctrl_c(&mut one)
}

#[test]
fn a_deployed_node_or_a_remote_peer_starts_no_local_cluster() -> Result<()> {
    let Some(machine) = Machine::new()? else {
        return Ok(());
    };
    let path = machine.home.path().join("unused").display().to_string();
    for (variable, value, advice) in [
        ("SYNOD_PEERS", "1:10.77.0.1", "No route to 10.77.0.1"),
        ("SYNOD_CONTRACT", CONTRACT, "SYNOD_CONTRACT is set"),
        ("SYNOD_DATA_DIR", &path, "--contract"),
        ("DSTACK_SOCKET", &path, "--contract"),
    ] {
        let mut command = machine.command(2);
        command.env(variable, value);
        expect_refusal(command, advice)?;
    }
    assert_eq!(std::fs::read_dir(machine.home.path())?.count(), 0);
    Ok(())
}
