//! Debian's unmodified `etcdctl` against a cluster. The nodes take turns as its endpoint.

mod users;

use super::{Interrupted, TIMEOUT, installed, on_new_cluster};
use crate::support::{SYNOD, World, eventually, turn};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::ExitStatus;
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};

const PASSWORD: &str = "0123456789abcdef0123456789abcdef";
/// The errors after which the outcome of a command is unknown.
const UNAVAILABLE: [&str; 3] = [
    "code = Unavailable",
    "etcdserver: request timed out",
    "etcdserver: no leader",
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn etcdctl_works_unmodified() -> Result<()> {
    let Some(program) = installed("etcdctl", "etcd-client") else {
        return Ok(());
    };
    let _turn = turn().await;
    on_new_cluster(async |world| {
        let etcdctl = Etcdctl {
            program: &program,
            world,
            count: Cell::new(0),
        };
        keys_and_transactions(&etcdctl).await?;
        watches_and_compaction(&etcdctl).await?;
        leases(&etcdctl).await?;
        locks(&etcdctl).await?;
        elections(&etcdctl).await?;
        members_and_status(&etcdctl).await?;
        alarms(&etcdctl).await?;
        standard_metrics(world).await?;
        unimplemented_commands(&etcdctl).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_starting_node_among_the_endpoints_fails_no_write() -> Result<()> {
    let Some(program) = installed("etcdctl", "etcd-client") else {
        return Ok(());
    };
    let _turn = turn().await;
    let mut world = World::led_with(&["--http-token", PASSWORD]).await?;
    let starting = world.leader(TIMEOUT).await? % 3 + 1;
    // Without its chain, the node never finishes its start.
    let silent = std::net::TcpListener::bind("127.0.0.1:0")?;
    world.kill(starting)?;
    world.set_option(
        starting,
        "--rpc",
        &format!("http://{}", silent.local_addr()?),
    );
    world.start(starting)?;
    eventually(TIMEOUT, "its API", async || world.status(starting).await).await?;
    let endpoints = Vec::from_iter(
        world
            .nodes
            .iter()
            .map(|it| format!("127.0.0.1:{}", it.http)),
    );
    let run = async |words: &str| {
        let line = format!(
            "--endpoints={} --user=root:{PASSWORD} {words}",
            endpoints.join(",")
        );
        let output = Command::new(&program)
            .env_clear()
            .args(line.split(' '))
            .output()
            .await?;
        ensure!(output.status.success(), "{output:?}");
        Ok(output.stdout)
    };
    for _ in 0..30 {
        run("put key value").await?;
    }
    let read: Value = serde_json::from_slice(&run("get key -w json").await?)?;
    ensure!(read["kvs"][0]["version"] == 30, "{read}");
    let login = format!(
        "--endpoints=127.0.0.1:{} --user=shop:secret get key",
        world.node(starting).http
    );
    let refused = Command::new(&program)
        .env_clear()
        .args(login.split(' '))
        .output()
        .await?;
    ensure!(
        String::from_utf8_lossy(&refused.stderr).contains("there is no connection available"),
        "{refused:?}"
    );
    Ok(())
}

async fn keys_and_transactions(etcdctl: &Etcdctl<'_>) -> Result<()> {
    for (command, output) in [
        ("get app/a", ""),
        ("put app/a 1", "OK"),
        ("put app/b 2", "OK"),
        ("put app/a 3 --prev-kv", "OK app/a 1"),
        ("get app/ --prefix", "app/a 3 app/b 2"),
        ("get app/a --rev 2 --print-value-only", "1"),
        (
            "get app/ --prefix --sort-by MODIFY --limit 1 --keys-only",
            "app/b",
        ),
        ("get app/ --from-key --order DESCEND", "app/b 2 app/a 3"),
        ("del app/b --prev-kv", "1 app/b 2"),
        ("del app/b", "0"),
    ] {
        etcdctl.prints(command, output).await?;
    }
    let txn = "value(\"app/a\") = \"3\"\nmod(\"app/a\") > \"1\"\n\nput app/a 4\nput app/c 5\n\nget app/a\n\n";
    for expected in ["SUCCESS OK OK", "FAILURE app/a 4"] {
        assert_eq!(etcdctl.start_with("txn", txn)?.succeeds().await?, expected);
    }
    etcdctl
        .fails(
            "get app/a --rev 99",
            "required revision is a future revision",
        )
        .await
}

async fn watches_and_compaction(etcdctl: &Etcdctl<'_>) -> Result<()> {
    let watch = etcdctl.start("watch app/ --prefix --rev 5 --prev-kv")?;
    let past = "DELETE app/b 2 app/b PUT app/a 3 app/a 4 PUT app/c 5";
    watch.shows(past).await?;
    etcdctl.prints("del app/ --prefix", "2").await?;
    let all = format!("{past} DELETE app/a 4 app/a DELETE app/c 5 app/c");
    assert_eq!(watch.shows(&all).await?, all);

    etcdctl
        .prints("compaction 6 --physical", "compacted revision 6")
        .await?;
    etcdctl.prints("get app/c --rev 6", "app/c 5").await?;
    let compacted = "required revision has been compacted";
    // These reads bring every node up to the compaction, for the watch.
    for _ in &etcdctl.world.nodes {
        etcdctl.fails("get app/a --rev 5", compacted).await?;
    }
    etcdctl.fails("watch app/a --rev 5", compacted).await
}

async fn leases(etcdctl: &Etcdctl<'_>) -> Result<()> {
    let id = etcdctl.grant(600).await?;
    etcdctl
        .prints(&format!("put leased 1 --lease {id}"), "OK")
        .await?;
    let status = etcdctl
        .run(&format!("lease timetolive {id} --keys"))
        .await?;
    ensure!(
        status.contains("TTL(600s)") && status.contains("keys([leased])"),
        "{status}"
    );
    let renewed = format!("lease {id} keepalived with TTL(600)");
    etcdctl
        .prints(&format!("lease keep-alive {id} --once"), &renewed)
        .await?;
    etcdctl
        .prints("lease list", &format!("found 1 leases {id}"))
        .await?;
    etcdctl
        .prints(
            &format!("lease revoke {id}"),
            &format!("lease {id} revoked"),
        )
        .await?;
    etcdctl.prints("get leased", "").await?;
    etcdctl
        .fails(
            &format!("put leased 1 --lease {id}"),
            "requested lease not found",
        )
        .await?;

    // On a slow machine the lease can expire before the put.
    let watch = etcdctl.start("watch expiring --rev 7")?;
    let id = eventually(TIMEOUT, "a key with a short lease", async || {
        let id = etcdctl.grant(2).await?;
        etcdctl.run(&format!("put expiring 1 --lease {id}")).await?;
        Ok(id)
    })
    .await?;
    watch.shows("PUT expiring 1 DELETE expiring").await?;
    etcdctl.prints("get expiring", "").await?;
    etcdctl
        .prints(
            &format!("lease timetolive {id}"),
            &format!("lease {id} already expired"),
        )
        .await
}

async fn locks(etcdctl: &Etcdctl<'_>) -> Result<()> {
    let holder = etcdctl.start("lock mutex --ttl 600")?;
    let key = holder.shows("mutex/").await?;
    let first = etcdctl.json(&format!("get {key}")).await?["kvs"][0]["create_revision"].as_i64();
    let waiter = etcdctl.start("lock mutex --ttl 600 /usr/bin/printenv ETCD_LOCK_REV")?;
    etcdctl.await_two_keys("mutex/").await?;
    assert_eq!(waiter.output()?, "");
    holder.interrupt().await?;
    let second: i64 = waiter.succeeds().await?.parse()?;
    ensure!(
        second > first.context("the holder had no key")?,
        "the fencing token did not rise"
    );
    etcdctl.prints("get mutex/ --prefix", "").await
}

async fn elections(etcdctl: &Etcdctl<'_>) -> Result<()> {
    let first = etcdctl.start("elect primary alice")?;
    first.shows("alice").await?;
    let second = etcdctl.start("elect primary bob")?;
    etcdctl.await_two_keys("primary/").await?;
    let observer = etcdctl.start("elect primary --listen")?;
    observer.shows("alice").await?;
    assert_eq!(second.output()?, "");
    first.interrupt().await?;
    second.shows("bob").await?;
    observer.shows("bob").await?;
    second.interrupt().await
}

async fn members_and_status(etcdctl: &Etcdctl<'_>) -> Result<()> {
    let members = etcdctl.run("member list").await?;
    let (mut hashes, mut cluster_ids) = (BTreeSet::new(), BTreeSet::new());
    let revision = etcdctl.json("put last 1").await?["header"]["revision"].clone();
    for node in &etcdctl.world.nodes {
        ensure!(
            members.contains(&format!("{0}, started, synod-{0},", node.id)),
            "{members}"
        );
        let hash = &etcdctl
            .json(&format!("endpoint hashkv --rev {revision}"))
            .await?[0]["HashKV"];
        hashes.insert(hash["hash"].as_u64().context("no hash")?);
        cluster_ids.insert(
            hash["header"]["cluster_id"]
                .as_u64()
                .context("no cluster id")?,
        );
    }
    assert_eq!((hashes.len(), cluster_ids.len()), (1, 1));
    let mut member_ids = BTreeSet::new();
    for _ in &etcdctl.world.nodes {
        let leader = etcdctl.world.leader(TIMEOUT).await?;
        let status = &etcdctl.json("endpoint status").await?[0]["Status"];
        ensure!(status["leader"] == leader, Interrupted(status.to_string()));
        ensure!(
            status["header"]["revision"] == revision && status["dbSize"].is_u64(),
            "{status}"
        );
        member_ids.extend(status["header"]["member_id"].as_u64());
    }
    assert_eq!(member_ids, BTreeSet::from([1, 2, 3]));
    for _ in &etcdctl.world.nodes {
        assert_eq!(etcdctl.json("endpoint health").await?[0]["health"], true);
    }
    ensure!(
        etcdctl
            .run("defrag")
            .await?
            .starts_with("Finished defragmenting")
    );
    Ok(())
}

/// The earlier commands have moved each of these on some node.
async fn standard_metrics(world: &World) -> Result<()> {
    let mut text = String::new();
    for node in &world.nodes {
        text += &crate::client()
            .get(format!("http://127.0.0.1:{}/metrics", node.http))
            .send()
            .await?
            .text()
            .await?;
    }
    for series in [
        "etcd_server_has_leader",
        "etcd_server_leader_changes_seen_total",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_disk_wal_fsync_duration_seconds_count",
        "etcd_disk_backend_commit_duration_seconds_count",
        "etcd_network_peer_round_trip_time_seconds_count{To=",
        "synod_commit_duration_seconds_count",
        r#"grpc_server_handling_seconds_count{grpc_method="Put""#,
        r#"grpc_server_handled_total{grpc_code="ResourceExhausted",grpc_method="Put""#,
    ] {
        ensure!(
            text.lines()
                .any(|it| it.starts_with(series) && !it.ends_with(" 0")),
            "{series}"
        );
    }
    Ok(())
}

async fn alarms(etcdctl: &Etcdctl<'_>) -> Result<()> {
    etcdctl.prints("alarm list", "").await?;
    // etcdctl has no command that raises an alarm.
    let url = format!(
        "http://127.0.0.1:{}/v3/maintenance/alarm",
        etcdctl.world.node(1).http
    );
    eventually(TIMEOUT, "the alarm is raised", async || {
        let request = crate::client()
            .post(&url)
            .body(r#"{"action": "ACTIVATE", "alarm": "NOSPACE"}"#);
        Ok(request.send().await?.error_for_status()?)
    })
    .await?;
    let each = [1, 2, 3].map(|id| format!("memberID:{id} alarm:NOSPACE"));
    etcdctl.prints("alarm list", &each.join(" ")).await?;
    let node = format!("127.0.0.1:{}", etcdctl.world.node(1).http);
    for (args, code) in [(&["status"][..], 0), (&["check", "--read-only"], 1)] {
        eventually(TIMEOUT, "synod shows the alarm", async || {
            let output = Command::new(SYNOD).args(args).arg(&node).output().await?;
            let text = String::from_utf8(output.stdout)?;
            ensure!(
                output.status.code() == Some(code) && text.contains("NOSPACE"),
                "{text}"
            );
            Ok(())
        })
        .await?;
    }
    etcdctl
        .fails("put last 2", "database space exceeded")
        .await?;
    etcdctl.prints("get last", "last 1").await?;
    ensure!(
        etcdctl
            .run("alarm disarm")
            .await?
            .ends_with("alarm:NOSPACE")
    );
    etcdctl.prints("alarm list", "").await?;
    etcdctl.prints("put last 2", "OK").await
}

async fn unimplemented_commands(etcdctl: &Etcdctl<'_>) -> Result<()> {
    for (command, advice) in [
        ("member remove 2", "synod contract"),
        ("member promote 2", "synod contract"),
    ] {
        etcdctl.fails(command, "code = Unimplemented").await?;
        etcdctl.fails(command, advice).await?;
    }
    Ok(())
}

struct Etcdctl<'a> {
    program: &'a Path,
    world: &'a World,
    /// The number of commands so far.
    count: Cell<usize>,
}

impl Etcdctl<'_> {
    fn start(&self, command: &str) -> Result<Running> {
        self.start_with(command, "")
    }

    fn start_with(&self, command: &str, input: &str) -> Result<Running> {
        let node =
            &self.world.nodes[self.count.replace(self.count.get() + 1) % self.world.nodes.len()];
        let mut stdin = tempfile::tempfile()?;
        stdin.write_all(input.as_bytes())?;
        stdin.rewind()?;
        let (stdout, stderr) = (NamedTempFile::new()?, NamedTempFile::new()?);
        let child = Command::new(self.program)
            .env_clear()
            .current_dir(self.world.dir.path())
            .arg(format!("--endpoints=127.0.0.1:{}", node.http))
            .args(["--dial-timeout=30s", "--command-timeout=30s"])
            .args(command.split(' '))
            .stdin(stdin)
            .stdout(stdout.reopen()?)
            .stderr(stderr.reopen()?)
            .kill_on_drop(true)
            .spawn()?;
        let command = format!("etcdctl {command}");
        Ok(Running {
            command,
            child,
            stdout,
            stderr,
        })
    }

    async fn run(&self, command: &str) -> Result<String> {
        self.start(command)?.succeeds().await
    }

    async fn json(&self, command: &str) -> Result<Value> {
        let output = self.run(&format!("{command} --write-out json")).await?;
        serde_json::from_str(&output).context(output)
    }

    async fn prints(&self, command: &str, expected: &str) -> Result<()> {
        let output = self.run(command).await?;
        ensure!(
            output == expected,
            "etcdctl {command}: expected {expected:?}, found {output:?}"
        );
        Ok(())
    }

    async fn fails(&self, command: &str, error: &str) -> Result<()> {
        let (status, errors) = self.start(command)?.wait().await?;
        ensure!(
            !status.success() && errors.contains(error),
            "etcdctl {command}: {status}: {errors}"
        );
        Ok(())
    }

    /// Returns the lease's id.
    async fn grant(&self, ttl: u32) -> Result<String> {
        let output = self.run(&format!("lease grant {ttl}")).await?;
        let id = output.strip_suffix(&format!(" granted with TTL({ttl}s)"));
        let id = id.and_then(|id| id.strip_prefix("lease "));
        Ok(id.with_context(|| output.clone())?.to_owned())
    }

    async fn await_two_keys(&self, prefix: &str) -> Result<()> {
        eventually(TIMEOUT, "a second contender", async || {
            let found = self.json(&format!("get {prefix} --prefix")).await?;
            ensure!(found["count"] == 2, "{found}");
            Ok(())
        })
        .await
    }
}

struct Running {
    command: String,
    child: Child,
    stdout: NamedTempFile,
    stderr: NamedTempFile,
}

impl Running {
    /// The output so far, with one space between words.
    fn output(&self) -> Result<String> {
        let output = std::fs::read_to_string(&self.stdout)?;
        Ok(output.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// Fails with [`Interrupted`] if the command has found the cluster unavailable.
    fn errors(&self) -> Result<String> {
        let errors = std::fs::read_to_string(&self.stderr)?;
        ensure!(
            !UNAVAILABLE.iter().any(|it| errors.contains(it)),
            Interrupted(errors)
        );
        Ok(errors)
    }

    async fn shows(&self, text: &str) -> Result<String> {
        let shown = eventually(TIMEOUT, &self.command, async || {
            let output = self.output()?;
            ensure!(output.contains(text), "expected {text:?}, found {output:?}");
            Ok(output)
        });
        shown.await.context(self.errors()?)
    }

    async fn wait(&mut self) -> Result<(ExitStatus, String)> {
        let status = tokio::time::timeout(TIMEOUT, self.child.wait()).await;
        let errors = self.errors()?;
        Ok((status.with_context(|| self.command.clone())??, errors))
    }

    async fn succeeds(mut self) -> Result<String> {
        let (status, errors) = self.wait().await?;
        ensure!(status.success(), "{}: {status}: {errors}", self.command);
        self.output()
    }

    /// Presses Ctrl-C, which releases a lock or resigns.
    async fn interrupt(self) -> Result<()> {
        let pid = self
            .child
            .id()
            .and_then(|id| Pid::from_raw(id.try_into().ok()?));
        kill_process(pid.context("it has exited")?, Signal::INT)?;
        self.succeeds().await.map(drop)
    }
}
