//! `synod node N` on several machines, with only the commands and answers that the manual shows. Each machine is a network
//! namespace with its own home directory.

use crate::prompt::ask;
use crate::support::lan::Lan;
use crate::support::pty::Pty;
use crate::support::{SYNOD, eventually, turn_alone};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
/// Well below the 30 s after which a deployed cluster's highest node takes over.
const TAKEOVER: Duration = Duration::from_secs(15);
const QUESTION: &str = "enter a class code";

#[derive(Clone, Copy, PartialEq)]
enum Multicast {
    Works,
    Blocked,
}

struct Network {
    lan: Lan,
    homes: tempfile::TempDir,
    multicast: Multicast,
}

impl Network {
    fn new(hosts: u8, multicast: Multicast) -> Result<Option<Self>> {
        let Some(lan) = Lan::new(hosts)? else {
            return Ok(None);
        };
        if multicast == Multicast::Blocked {
            (1..=hosts).try_for_each(|host| lan.drop_multicast(host))?;
        }
        let homes = tempfile::tempdir()?;
        Ok(Some(Self {
            lan,
            homes,
            multicast,
        }))
    }

    fn start_on(&self, host: u8, node: u8, options: &[&str]) -> Result<Pty> {
        let mut command = self.lan.command(host, SYNOD);
        command.args(["node", &node.to_string()]).args(options);
        if self.multicast == Multicast::Blocked {
            command.args(["--host", &self.lan.address(host)]);
            if host > 1 {
                command.args(["--peers", "1:10.77.0.1"]);
            }
        }
        let home = self.homes.path().join(host.to_string());
        command.envs(["XDG_DATA_HOME", "XDG_RUNTIME_DIR"].map(|name| (name, &home)));
        Pty::spawn(command)
    }

    /// Starts node N on machine N.
    fn start(&self, node: u8) -> Result<Pty> {
        self.start_on(node, node, &[])
    }

    async fn get(&self, host: u8, node: u8, path: &str) -> Result<Value> {
        Ok(self
            .lan
            .http(host, 8_080 + u16::from(node), "GET", path, None)
            .await?
            .1)
    }

    /// Waits until these nodes vote, and follow one of `leaders` in a term that the contract has recorded.
    async fn led(&self, nodes: &[u8], leaders: &[u8], within: Duration) -> Result<()> {
        eventually(within, &format!("one of {leaders:?} leads"), async || {
            let mut has_leader = false;
            for node in nodes {
                let status = self.get(*node, *node, "/status").await?;
                ensure!(status["phase"] == "serving", "{status}");
                ensure!(
                    status["log_term"]["leader"] == status["leader_token"],
                    "{status}"
                );
                has_leader |= leaders.contains(node) && status["takes_writes"] == true;
            }
            has_leader.then_some(()).context("none takes writes")
        })
        .await
    }

    async fn balances_are(&self, nodes: &[u8], credits: &[u64]) -> Result<()> {
        eventually(TIMEOUT, &format!("balances {credits:?}"), async || {
            for node in nodes {
                let page = self.get(*node, *node, "/balances").await?;
                let found = page["balances"].as_array().context("balances")?.iter();
                let expected = credits.iter().map(|it| json!(it * 1_000));
                ensure!(
                    found.map(|it| it["balance_wh"].clone()).eq(expected),
                    "{page}"
                );
            }
            Ok(())
        })
        .await
    }

    /// The machine's listening sockets that are bound to neither loopback nor a multicast group.
    fn exposed(&self, host: u8) -> Result<Vec<String>> {
        let table = self.lan.run(host, &["ss", "-Hlntu"])?;
        let rows = table
            .lines()
            .map(|row| Vec::from_iter(row.split_whitespace()));
        let exposed = rows.filter(|row| !row[4].starts_with("127.") && !row[4].starts_with("224."));
        Ok(exposed
            .map(|row| format!("{} {}", row[0], row[4]))
            .collect())
    }
}

fn read_code(terminal: &mut Pty) -> Result<String> {
    terminal.expect("Class code: ", TIMEOUT)?;
    terminal.expect("\n", TIMEOUT)
}

fn join(terminal: &mut Pty, code: &str) -> Result<()> {
    terminal.type_line(&format!("join {code}"))?;
    terminal.expect("State synchronized", TIMEOUT).map(drop)
}

fn kill(terminal: &mut Pty) -> Result<()> {
    let pid = Pid::from_raw(terminal.pid().try_into()?).context("a pid")?;
    kill_process(pid, Signal::KILL)?;
    terminal.wait(TIMEOUT).map(drop)
}

async fn late_joiner_trades_and_leader_failure(multicast: Multicast) -> Result<()> {
    let _turn = turn_alone().await;
    let Some(network) = Network::new(3, multicast)? else {
        return Ok(());
    };
    let (mut two, mut one) = (network.start(2)?, network.start(1)?);
    one.expect(QUESTION, TIMEOUT)?;
    two.expect(QUESTION, TIMEOUT)?;
    assert_eq!(network.exposed(1)?, ["udp 10.77.0.1:6101"]);
    one.type_line("join new")?;
    let code = read_code(&mut one)?;
    join(&mut two, &code)?;
    network.led(&[1, 2], &[2], TIMEOUT).await?;
    ask(
        &mut one,
        "sell 2 30",
        &["SELL 30 credits to Node 2 [100 -> 70]"],
    )?;

    // A late joiner gets the history, and then leads.
    let mut three = network.start(3)?;
    three.expect(QUESTION, TIMEOUT)?;
    join(&mut three, &code)?;
    network.led(&[1, 2, 3], &[3], TAKEOVER).await?;
    ask(
        &mut three,
        "buy 2 10",
        &["BUY 10 credits from Node 2 [100 -> 110]"],
    )?;
    network.balances_are(&[1, 2, 3], &[70, 120, 110]).await?;

    kill(&mut three)?;
    for line in ["Node 3 SUSPECTED", "Node 3 FAILED", "LEADER FAILED"] {
        two.expect(line, TIMEOUT)?;
    }
    network.led(&[1, 2], &[1, 2], TIMEOUT).await?;
    ask(
        &mut two,
        "sell 1 5",
        &["SELL 5 credits to Node 1 [120 -> 115]"],
    )?;
    let mut three = network.start(3)?;
    network.led(&[1, 2, 3], &[3], TIMEOUT).await?;
    ask(&mut three, "increment", &["Counter: 1"])?;

    // The machine that created the chain vanishes. A restart needs the chain, because the node registers again.
    network.lan.run(1, &["ip", "link", "set", "eth0", "down"])?;
    kill(&mut one)?;
    ask(&mut two, "increment", &["Counter: 2"])?;
    kill(&mut three)?;
    let mut restarted = network.start(3)?;
    network.led(&[2, 3], &[2, 3], TIMEOUT).await?;
    ask(&mut restarted, "increment", &["Counter: 3"])?;
    network.balances_are(&[2, 3], &[75, 115, 110]).await?;
    let questions =
        [one, two, three, restarted].map(|it| it.transcript().matches(QUESTION).count());
    assert_eq!(questions, [1, 1, 0, 0]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_machines_form_one_cluster_by_multicast() -> Result<()> {
    late_joiner_trades_and_leader_failure(Multicast::Works).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_machines_form_one_cluster_with_host_and_peers() -> Result<()> {
    late_joiner_trades_and_leader_failure(Multicast::Blocked).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_classes_stay_apart_and_a_node_keeps_the_data_of_each_cluster() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(network) = Network::new(4, Multicast::Works)? else {
        return Ok(());
    };
    let mut ours = network.start_on(1, 1, &["--class", "new"])?;
    let mut theirs = network.start_on(3, 1, &["--class", "new"])?;
    let (our_code, their_code) = (read_code(&mut ours)?, read_code(&mut theirs)?);
    let mut their_second = network.start_on(4, 2, &["--class", &their_code])?;
    their_second.expect("known_nodes=[1, 2]", TIMEOUT)?;
    ask(&mut their_second, "increment 7", &["Counter: 7"])?;

    let mut two = network.start(2)?;
    two.expect(QUESTION, TIMEOUT)?;
    ask(&mut two, "increment 5", &["Counter: 5"])?;
    ask(&mut two, "join lusab-babad", &["five words"])?;
    ask(
        &mut two,
        "join lusab-babad-gutih-tugad-bisog",
        &["No node with this class code"],
    )?;
    assert_eq!(network.exposed(2)?, ["udp 10.77.0.2:6102"]);
    // The code alone is an answer too.
    ask(&mut two, &our_code, &["known_nodes=[1, 2]"])?;
    ask(&mut two, "increment", &["Counter: 1"])?;
    ask(
        &mut two,
        &format!("join {their_code}"),
        &["already in the class"],
    )?;
    let counter = network
        .get(3, 1, "/counter?consistency=linearizable")
        .await?;
    assert_eq!(counter["value"], 7);

    let mut twin = network.start_on(4, 1, &["--class", &our_code])?;
    twin.expect("already running on 10.77.0.1", TIMEOUT)?;
    assert_eq!(twin.wait(TIMEOUT)?.code(), Some(1));

    ask(
        &mut two,
        "join none",
        &["on this machine only", "COORDINATOR for term"],
    )?;
    assert_eq!(network.exposed(2)?, [""; 0]);
    ask(&mut two, "increment", &["Counter: 6"])?;
    ask(
        &mut two,
        &format!("join {our_code}"),
        &["on this network", "node 2: serving, term"],
    )?;
    ask(&mut two, "increment", &["Counter: 2"])
}
