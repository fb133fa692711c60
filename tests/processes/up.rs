//! The `synod up` supervisor: one process per node, separate keys, shutdown, persistent data and port conflicts.

use crate::support::up::Up;
use crate::support::{SYNOD, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeSet;
use std::io::Write;
use std::process::{ChildStdin, Command, Stdio};
use std::time::Duration;

/// What a command line may hold: options, numbers, URLs without a path, 20-byte addresses, paths, the loopback
/// address, and the public root of the quotes that the supervisor prints.
fn is_harmless(word: &str, root: &str) -> bool {
    let option = word
        .strip_prefix("--")
        .is_some_and(|name| name.chars().all(|c| c.is_ascii_lowercase() || c == '-'));
    let address = word
        .strip_prefix("0x")
        .is_some_and(|hex| hex.len() == 40 && hex.chars().all(|c| c.is_ascii_hexdigit()));
    let url = word
        .strip_prefix("http://127.0.0.1:")
        .is_some_and(|port| port.parse::<u16>().is_ok());
    let path = std::path::Path::new(word).is_absolute()
        && std::path::Path::new(word)
            .parent()
            .is_some_and(|p| p.exists());
    option
        || address
        || url
        || path
        || word.parse::<u32>().is_ok()
        || word == root
        || ["node", "127.0.0.1"].contains(&word)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_keeps_keys_apart_and_leaves_cleanly() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::start(3)?;
    up.ready().await?;
    let children = up.children();
    assert_eq!(children.len(), 3, "one process per node");
    let mut wallets = BTreeSet::new();
    for node in 1..=3 {
        wallets.insert(
            up.status(node).await?["wallet_address"]
                .as_str()
                .context("wallet")?
                .to_owned(),
        );
    }
    assert_eq!(wallets.len(), 3, "one wallet per node");
    let root = up.quote_root()?;
    for pid in &children {
        let read = |what: &str| std::fs::read(format!("/proc/{pid}/{what}"));
        // field 5 of stat (proc(5)): a terminal's Ctrl-C must reach a child through the supervisor only, once
        let stat = String::from_utf8(read("stat")?)?;
        let group = stat
            .rsplit(") ")
            .next()
            .and_then(|rest| rest.split(' ').nth(2));
        assert_eq!(
            group,
            Some(pid.to_string().as_str()),
            "a process group of its own: {stat}"
        );
        assert!(
            read("environ")?.is_empty(),
            "a child's environment is empty"
        );
        let cmdline = String::from_utf8(read("cmdline")?)?;
        let told = format!("\0--insecure-simulator-root={root}\0");
        assert!(
            cmdline.contains(&told),
            "the printed root is the right one: {cmdline}"
        );
        for word in cmdline.split(['\0', '=']).filter(|word| !word.is_empty()) {
            assert!(
                is_harmless(word, &root),
                "neither option, number, URL, address nor path: {word}"
            );
        }
    }
    // kept open to the end: its end would be another way to leave
    let mut script = up.child.stdin.take().context("stdin is a pipe")?;
    a_script_meets_what_its_last_line_did(&up, &mut script).await?;
    let pid = rustix::process::Pid::from_child(&up.child);
    // as a terminal does upon Ctrl-C: to the whole group, of which the children must not be
    rustix::process::kill_process_group(pid, rustix::process::Signal::INT)?;
    let status = up.child.wait()?;
    assert!(
        status.success(),
        "Ctrl-C leaves cleanly: {status}: {}",
        up.out()
    );
    for pid in children {
        assert!(
            !std::path::Path::new(&format!("/proc/{pid}/cmdline")).exists(),
            "child {pid} outlived the supervisor"
        );
    }
    drop(script);
    what_was_kept_is_ready_when_it_takes_writes(&mut up).await
}

/// `echo … | synod up`: nobody waits for the end of the trade but the prompt itself.
async fn a_script_meets_what_its_last_line_did(up: &Up, script: &mut ChildStdin) -> Result<()> {
    script.write_all(b"sell 2 30\nbalance\nuse 2\nbalance\n")?;
    let balances = || up.out().matches("\nBalance: ").count();
    eventually(Duration::from_secs(15), "both balances", async || {
        ensure!(balances() == 2, "{}", up.out());
        Ok(())
    })
    .await?;
    let out = up.out();
    for both in ["\nBalance: 70 credits\n", "\nBalance: 130 credits\n"] {
        ensure!(out.contains(both), "{out}");
    }
    Ok(())
}

/// The nodes come back muted and have to elect first.
async fn what_was_kept_is_ready_when_it_takes_writes(up: &mut Up) -> Result<()> {
    up.again(3)?;
    up.ready().await?;
    for node in 1..=3 {
        let status = up.status(node).await?;
        ensure!(status["phase"] == "serving", "node {node}: {status}");
    }
    // If a lower id has won, it may be handing over right now. The first write must succeed all the same.
    let put = client()
        .post(format!("http://127.0.0.1:{}/v3/kv/put", up.http))
        .body(r#"{"key": "YQ=="}"#);
    let answer: Value = put.send().await?.json().await?;
    // It is the first write after the cold start, which has moved the store to a multiple of 2^40.
    let revision = answer["header"]["revision"].as_str().unwrap_or_default();
    ensure!(
        revision
            .parse()
            .is_ok_and(|it: u64| it > 1 << 40 && it % (1 << 40) == 1),
        "{answer}: {}",
        up.out()
    );
    Ok(())
}

/// What people are told to type at this prompt, block by block.
fn typed(page: &'static str) -> impl Iterator<Item = &'static str> {
    let blocks = page.split("<!-- prompt -->\n```text\n").skip(1);
    blocks.filter_map(|block| block.split("```").next())
}

/// Most of three go on, and one alone waits for the others; whoever died is missed, and whoever came back is heard and votes.
async fn goes_on(up: &Up, living: &BTreeSet<u16>) -> Result<()> {
    let several = living.len() > 1;
    let phase = if several {
        "serving"
    } else {
        "waiting_for_majority"
    };
    let mut writers = 0;
    for node in living {
        let (status, members) = (up.status(*node).await?, up.get(*node, "members").await?);
        let is_well = status["phase"] == phase && status["muted"] == false;
        ensure!(is_well, "node {node}: {status}");
        let all = members["members"].as_array().context("members")?;
        let heard = |member: &&Value| member["state"] == "SELF" || member["state"] == "ALIVE";
        ensure!(
            all.iter().filter(heard).count() == living.len(),
            "{members}"
        );
        writers += u16::from(status["takes_writes"] == true);
    }
    ensure!(!several || writers == 1, "{writers} take writes");
    Ok(())
}

/// Commands of the teacher's page, and the output that bears out what the page says about them.
const LESSON_OUTPUTS: [(&str, &str); 4] = [
    ("increment", "Counter: 1 (added 1)"),
    ("counter", "Counter: 0 (on node 1)"),
    ("sell 3 10", "Node 2: Buffering message for causal delivery"),
    ("balance", "Balance: 90 credits"),
];

/// The teacher's page block by block, then the end of the quick start line by line.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_lesson_runs_as_written() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::with(3, &[("SYNOD_FAST_ELECTIONS", "false")])?;
    up.ready().await?;
    let mut prompt = up.child.stdin.take().context("stdin is a pipe")?;
    let lesson = typed(include_str!("../../docs/node/teacher.md"));
    let ending = typed(include_str!("../../docs/start/quick-start.md"));
    let mut living = BTreeSet::from([1_u16, 2, 3]);
    for text in lesson.chain(ending.flat_map(|block| block.split_inclusive('\n'))) {
        prompt.write_all(text.as_bytes())?;
        for line in text.lines() {
            match line.split_once(' ').unwrap_or((line, "")) {
                ("kill", node) => _ = living.remove(&node.parse::<u16>()?),
                ("start", node) => _ = living.insert(node.parse()?),
                ("partition", "1 | 2 3") => _ = living.remove(&1),
                ("heal", _) => living.extend(1..=3),
                _ => {}
            }
        }
        if text == "quit\n" {
            break;
        }
        let outputs = LESSON_OUTPUTS.iter();
        let outputs = outputs.filter(|(command, _)| text.lines().any(|line| line == *command));
        eventually(Duration::from_secs(60), text, async || {
            for (_, output) in outputs.clone() {
                ensure!(up.out().contains(output), "{output:?}: {}", up.out());
            }
            // The delayed node is suspected for as long as the delay lasts.
            match text.starts_with("delay ") {
                true => Ok(()),
                false => goes_on(&up, &living).await,
            }
        })
        .await?;
    }
    let ended = up.child.wait()?;
    let out = up.out();
    ensure!(ended.success(), "{ended}: {out}");
    for (_, output) in LESSON_OUTPUTS {
        ensure!(out.contains(output), "{output:?} is missing in {out}");
    }
    Ok(())
}

/// One supervisor of one node for all of them; the last one kills it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_node_up_commits_keeps_its_data_and_takes_its_child_down() -> Result<()> {
    let mut up = Up::with(1, &[("DS_INITIAL_CREDITS", "2.5")])?;
    up.ready().await?;
    let done = up_hands_the_initial_credits_of_its_environment_to_its_nodes(&up).await;
    done.context("initial credits")?;
    let done = up_alone_increments_and_a_kept_directory_goes_on(&mut up).await;
    done.context("a kept directory")?;
    let done = children_die_with_a_supervisor_that_was_killed(&mut up).await;
    done.context("a supervisor that was killed")
}

async fn up_hands_the_initial_credits_of_its_environment_to_its_nodes(up: &Up) -> Result<()> {
    eventually(Duration::from_secs(10), "the credit", async || {
        let balances = up.get(1, "balances").await?;
        ensure!(balances["balance_wh"] == 2_500, "{balances}");
        Ok(())
    })
    .await
}

async fn up_alone_increments_and_a_kept_directory_goes_on(up: &mut Up) -> Result<()> {
    let url = format!("http://127.0.0.1:{}/increment", up.http);
    let answer: Value = client().post(&url).send().await?.json().await?;
    assert_eq!(answer["new_value"], 1, "{answer}");
    let pid = rustix::process::Pid::from_child(&up.child);
    rustix::process::kill_process(pid, rustix::process::Signal::TERM)?;
    assert!(up.child.wait()?.success());

    up.again(1)?;
    up.ready().await?;
    let agent = up.dir.path().join("agents/1.sock");
    let agent = synod_agent::Agent::wait(&agent, Duration::from_secs(10), |_| ()).await?;
    assert_eq!(agent.version().await?.version, "0.6.1");
    eventually(Duration::from_secs(10), "what was kept", async || {
        let status = up.status(1).await?;
        ensure!(status["counter_value"] == 1, "{status}");
        Ok(())
    })
    .await
}

async fn children_die_with_a_supervisor_that_was_killed(up: &mut Up) -> Result<()> {
    let children = up.children();
    assert_eq!(children.len(), 1);
    up.child.kill()?;
    up.child.wait()?;
    eventually(Duration::from_secs(10), "the child is gone", async || {
        let stat =
            std::fs::read_to_string(format!("/proc/{}/stat", children[0])).unwrap_or_default();
        ensure!(
            stat.is_empty() || stat.contains(") Z "),
            "still there: {stat}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn port_in_use_stops_up_and_names_the_option_to_change() -> Result<()> {
    let taken = std::net::TcpListener::bind("127.0.0.1:0")?;
    let port = taken.local_addr()?.port().to_string();
    let output = Command::new(SYNOD)
        .args(["up", "--rpc-port", &port])
        .stdin(Stdio::null())
        .output()?;
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1));
    assert!(
        text.contains(&port) && text.contains("--rpc-port"),
        "{text}"
    );
    Ok(())
}
