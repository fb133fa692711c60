//! `synod guard` and the Rust client, against one cluster of `synod up --apps 2`. Each scenario has its own counter.

mod authentication;
pub mod client;
mod conversion;
mod keeper;
mod protected;
mod rotation;
mod terminal;
mod tickets;
mod variables;

use crate::support::up::Up;
use crate::support::{SYNOD, eventually, turn};
use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use synod_devchain::{DEV_ADDRESSES, DEV_KEYS};
use synod_wire::Address;
use tokio::process::{Child, Command};

const WITHIN: Duration = Duration::from_secs(90);
const MISMATCH: i32 = 120;
const NEEDS_APPROVAL: i32 = 121;
const FORKED: i32 = 122;
const OWNER: usize = 5;
const APPEND: &str = "echo visit >>visits";
/// Runs until its standard input is closed.
const SERVE: &str = "echo visit >>visits; touch ../started; cat";

/// One instance of an application: a data directory, and the command line that guards it.
#[derive(Clone)]
struct Instance {
    dir: PathBuf,
    flags: Vec<String>,
}

struct Ended {
    code: Option<i32>,
    stderr: String,
}

impl Instance {
    fn new(up: &Up, app: u8, counter: &str) -> Result<Self> {
        let dir = up.dir.path().join(format!("{counter}-{app}/data"));
        std::fs::create_dir_all(&dir)?;
        let cluster = std::fs::read_to_string(up.dir.path().join("guard.flags"))?;
        let (socket, owner) = (socket(up, app), Address(DEV_ADDRESSES[OWNER]));
        let flags = format!(
            "{cluster} --local --counter {counter} --owner {owner} --dstack-socket {}",
            socket.display()
        );
        let flags = flags.split_whitespace().map(str::to_owned).collect();
        Ok(Self { dir, flags })
    }

    fn with(&self, flags: &[&str]) -> Self {
        let mut copy = self.clone();
        copy.flags
            .extend(flags.iter().map(|flag| (*flag).to_owned()));
        copy
    }

    /// The same application without `--local`.
    fn on_a_volume(&self) -> Self {
        let mut copy = self.clone();
        copy.flags.retain(|flag| flag != "--local");
        copy
    }

    /// The same application on a copy of the disk.
    fn duplicate(&self, name: &str) -> Result<Self> {
        let dir = self.dir.with_file_name(name);
        copy_dir(&self.dir, &dir)?;
        Ok(Self {
            dir,
            ..self.clone()
        })
    }

    fn command(&self, program: &[&str]) -> Command {
        let mut command = Command::new(SYNOD);
        command
            .args(["guard", "--dir"])
            .arg(&self.dir)
            .args(&self.flags);
        command.arg("--").args(program).current_dir(&self.dir);
        command
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    fn spawn(&self, script: &str) -> Result<Child> {
        Ok(self.command(&["sh", "-c", script]).spawn()?)
    }

    /// Returns once the script has created `../started`.
    async fn start(&self, script: &str) -> Result<Child> {
        let child = self.spawn(script)?;
        let started = self.dir.with_file_name("started");
        eventually(WITHIN, "the program's start", async || {
            Ok(std::fs::remove_file(&started)?)
        })
        .await?;
        Ok(child)
    }

    async fn run(&self, script: &str) -> Result<Ended> {
        ended(self.spawn(script)?).await
    }

    fn visits(&self) -> usize {
        let visits = std::fs::read_to_string(self.dir.join("visits"));
        visits.unwrap_or_default().lines().count()
    }
}

impl Ended {
    #[track_caller]
    fn with(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{}", self.stderr);
        self
    }

    #[track_caller]
    fn saying(self, text: &str) -> Self {
        assert!(self.stderr.contains(text), "{}", self.stderr);
        self
    }

    /// Signs the line of this refusal with a development account.
    async fn approval(&self, account: usize) -> Result<String> {
        let line = self
            .stderr
            .lines()
            .find(|line| line.contains("Synod guard approval:"));
        let mut approve = Command::new(SYNOD);
        approve.args(["guard", "approve", line.context("no line to sign")?]);
        let signed = approve
            .env("SYNOD_KEY", hex::encode(DEV_KEYS[account]))
            .output()
            .await?;
        ensure!(signed.status.success(), "{signed:?}");
        Ok(String::from_utf8(signed.stdout)?.trim().to_owned())
    }
}

fn socket(up: &Up, app: u8) -> PathBuf {
    up.dir.path().join(format!("agents/app{app}.sock"))
}

fn copy_dir(from: &Path, to: &Path) -> Result<()> {
    let copied = std::process::Command::new("cp")
        .arg("-a")
        .args([from, to])
        .status()?;
    ensure!(copied.success());
    Ok(())
}

/// Closes its standard input and waits.
async fn ended(child: Child) -> Result<Ended> {
    let output = tokio::time::timeout(WITHIN, child.wait_with_output()).await??;
    Ok(Ended {
        code: output.status.code(),
        stderr: String::from_utf8(output.stderr)?,
    })
}

fn signal(child: &Child, signal: Signal) -> Result<()> {
    let pid = Pid::from_raw(child.id().context("it has ended")?.try_into()?);
    Ok(kill_process(pid.context("a pid")?, signal)?)
}

async fn restarts_and_refuses_a_restored_or_emptied_disk(up: &Up) -> Result<()> {
    let app = Instance::new(up, 1, "restore")?;
    let emptied = app.duplicate("emptied")?;
    app.run(APPEND).await?.with(0);
    let restored = app.duplicate("restored")?;
    app.run(APPEND).await?.with(0);
    restored
        .with(&["--adopt"])
        .run(APPEND)
        .await?
        .with(MISMATCH);
    emptied.run(APPEND).await?.with(MISMATCH);
    assert_eq!((restored.visits(), emptied.visits()), (1, 0));

    // The same name is another counter for another application.
    let other = Instance::new(up, 2, "restore")?;
    std::fs::copy(app.dir.join("visits"), other.dir.join("visits"))?;
    other.run(APPEND).await?.with(MISMATCH);
    other.with(&["--adopt"]).run("exit 3").await?.with(3);

    std::fs::write(app.dir.join("db-wal"), "")?;
    app.run(APPEND).await?.with(MISMATCH).saying("db-wal");
    std::fs::remove_file(app.dir.join("db-wal"))?;

    let unsaved = app.with(&["--receipts", "../none"]).run(APPEND).await?;
    unsaved.with(125).saying("is not a writable directory");
    ended(app.command(&["/no/such/program"]).spawn()?)
        .await?
        .with(127);
    app.run(APPEND).await?.with(0);
    assert_eq!(app.visits(), 3);
    Ok(())
}

async fn only_one_of_two_clones_starts(up: &Up) -> Result<()> {
    let first = Instance::new(up, 1, "clones")?;
    first.run(APPEND).await?.with(0);
    let copies = [first.duplicate("second")?, first];
    let mut children = [copies[0].spawn(SERVE)?, copies[1].spawn(SERVE)?];
    let loser = eventually(WITHIN, "a refusal", async || {
        let has_ended = |child: &mut Child| child.try_wait().is_ok_and(|status| status.is_some());
        children
            .iter_mut()
            .position(has_ended)
            .context("both are running")
    })
    .await?;
    children.swap(0, loser);
    let [lost, won] = children;
    let lost = ended(lost).await?;
    assert!(
        matches!(lost.code, Some(FORKED | NEEDS_APPROVAL)),
        "{}",
        lost.stderr
    );
    ended(won).await?.with(0);
    copies[loser].run(APPEND).await?.with(MISMATCH);
    assert_eq!((copies[loser].visits(), copies[1 - loser].visits()), (1, 2));
    Ok(())
}

async fn an_unclean_stop_needs_an_approval_that_works_once(up: &Up) -> Result<()> {
    let app = Instance::new(up, 1, "unclean")?;
    let running = app.start(SERVE).await?;
    signal(&running, Signal::KILL)?;
    ended(running).await?;
    let refusal = app.run(APPEND).await?.with(NEEDS_APPROVAL);
    let (approval, forged) = (refusal.approval(OWNER).await?, refusal.approval(0).await?);
    let stranger = Address(DEV_ADDRESSES[0]).to_string();
    let wrong = app.with(&["--approval", &forged, "--approval-file", "../none"]);
    let wrong = wrong.run(APPEND).await?.with(NEEDS_APPROVAL);
    wrong.saying(&stranger).saying("../none is missing");
    let edited = app.duplicate("edited")?.with(&["--approval", &approval]);
    std::fs::write(edited.dir.join("visits"), "")?;
    edited.run(APPEND).await?.with(NEEDS_APPROVAL);

    // This run leaves the directory as it was approved, so only the counter's value differs afterwards.
    let approved = app.with(&["--receipts", ".."]);
    let mut command = approved.command(&["sh", "-c", "exit 7"]);
    ended(command.env("SYNOD_GUARD_APPROVAL", &approval).spawn()?)
        .await?
        .with(7);
    let refusal = app
        .with(&["--approval", &approval])
        .run(APPEND)
        .await?
        .with(NEEDS_APPROVAL);
    assert_eq!(app.visits(), 1);

    let receipt = app.dir.with_file_name("unclean-1.json");
    let note = format!("guard/1 running approvals=1 signature={approval}");
    assert!(std::fs::read_to_string(&receipt)?.contains(&hex::encode(note)));
    let mut verify = Command::new(SYNOD);
    verify.arg("verify").arg(receipt);
    verify.args(["--app", &"01".repeat(20), "--policy"]);
    let verified = verify
        .arg(up.dir.path().join("policy.toml"))
        .output()
        .await?;
    assert_eq!(verified.status.code(), Some(3), "{verified:?}");

    // The owner approves a second copy while the first one runs, which then cannot commit.
    std::fs::write(
        app.dir.with_file_name("approval"),
        refusal.approval(OWNER).await?,
    )?;
    let running = app
        .with(&["--approval-file", "../approval"])
        .start(SERVE)
        .await?;
    let second = app.duplicate("second")?;
    let approval = second
        .run(APPEND)
        .await?
        .with(NEEDS_APPROVAL)
        .approval(OWNER)
        .await?;
    let second = second.with(&["--approval", &approval]);
    second.run(APPEND).await?.with(0);
    ended(running).await?.with(FORKED);
    second.run(APPEND).await?.with(0);
    Ok(())
}

async fn signals_are_forwarded_and_leftover_processes_are_awaited(up: &Up) -> Result<()> {
    let app = Instance::new(up, 1, "signals")?;
    // The subshell writes only after the program has been reaped.
    app.run("(while kill -0 $$ 2>&-; do sleep 0.1; done; sleep 0.3; echo visit >>visits) &")
        .await?
        .with(0);
    let handles =
        "trap 'echo visit >>visits; exit 0' TERM; touch ../started; while :; do sleep 0.1; done";
    let dies = "touch ../started; exec sleep 90";
    let leaves = "(while kill -0 $$ 2>&-; do sleep 0.1; done; touch ../started; exec sleep 90) &";
    let lenient = app.with(&["--clean-exit", "0,143"]);
    for (copy, script, code) in [
        (&app, handles, 0),
        (&lenient, dies, 143),
        (&app, leaves, 124),
    ] {
        let running = copy.start(script).await?;
        signal(&running, Signal::TERM)?;
        ended(running).await?.with(code);
    }
    assert_eq!(app.visits(), 2);
    lenient.run(APPEND).await?.with(NEEDS_APPROVAL);
    Ok(())
}

async fn a_leftover_process_that_fails_makes_the_stop_unclean(up: &Up) -> Result<()> {
    for (end, code) in [("exec sh -c 'kill -9 $$'", 137), ("exit 3", 3)] {
        let app = Instance::new(up, 1, &format!("leftover{code}"))?;
        let script = format!("(while kill -0 $$ 2>&-; do sleep 0.1; done; {end}) &");
        let stop = app.run(&script).await?.with(124);
        stop.saying(&format!("left behind ended with code {code},"));
        let next = app.with(&["--approval", "yes"]).run(APPEND).await?;
        next.with(NEEDS_APPROVAL).saying("is not a signature");
    }
    Ok(())
}

async fn a_program_that_fails_takes_its_processes_with_it(up: &Up) -> Result<()> {
    for (name, worker) in [("obeys", ""), ("ignores", "trap '' TERM;")] {
        let app = Instance::new(up, 1, name)?;
        let script = format!("{worker} sleep 900 & exit 3");
        app.run(&script).await?.with(3).saying("this digest");
    }
    Ok(())
}

async fn kill_nodes(up: &Up) -> Result<()> {
    let mut prompt = up.child.stdin.as_ref().context("a pipe")?;
    writeln!(prompt, "kill 1\nkill 2\nkill 3")?;
    eventually(WITHIN, "the outage", async || {
        ensure!(up.children().is_empty(), "{}", up.out());
        Ok(())
    })
    .await
}

fn start_nodes(up: &Up) -> Result<()> {
    let mut prompt = up.child.stdin.as_ref().context("a pipe")?;
    Ok(writeln!(prompt, "start 1\nstart 2\nstart 3")?)
}

/// A program ends while the whole cluster is down. Its restart is a cold start.
async fn the_commit_outlasts_an_outage_and_cold_starts_can_be_refused(up: &Up) -> Result<()> {
    let app = Instance::new(up, 1, "outage")?;
    let known = client::history(up).await?.cold_starts.to_string();
    let strict = Instance::new(up, 1, "strict")?.with(&["--max-cold-starts", &known]);
    strict.run(APPEND).await?.with(0);
    let mut running = app.start(SERVE).await?;
    let writer = client::connect(up, 1).await?;
    let before = writer
        .create("restarted", synod_client::Hash::ZERO, &[])
        .await?;

    kill_nodes(up).await?;
    strict
        .with(&["--timeout", "1s"])
        .run(APPEND)
        .await?
        .with(123);
    drop(running.stdin.take());
    start_nodes(up)?;
    ended(running).await?.with(0);
    app.run(APPEND).await?.with(0);
    let refused = writer
        .advance_unless_restarted(&before, before.digest, &[])
        .await;
    ensure!(
        matches!(refused, Err(synod_client::Error::Interrupted(_))),
        "{refused:?}"
    );
    client::refuses_a_cold_start_until_it_is_accepted(&writer, &before).await?;

    let approval = strict
        .run(APPEND)
        .await?
        .with(NEEDS_APPROVAL)
        .approval(OWNER)
        .await?;
    strict
        .with(&["--approval", &approval])
        .run(APPEND)
        .await?
        .with(0);
    strict.run(APPEND).await?.with(0);
    Ok(())
}

async fn a_recovery_of_the_cluster_needs_an_approval(up: &Up) -> Result<()> {
    let app = Instance::new(up, 1, "recovery")?;
    app.run(APPEND).await?.with(0);
    kill_nodes(up).await?;
    for node in ["node2", "node3"] {
        std::fs::remove_dir_all(up.dir.path().join(node).join("log"))?;
    }
    start_nodes(up)?;
    // A node that needs no decision rejects the command.
    eventually(WITHIN, "the recovery", async || {
        for node in ["node2", "node3", "node1"] {
            let mut recover = Command::new(SYNOD);
            recover.args(["recover", "--yes", "--data-dir"]);
            recover.arg(up.dir.path().join(node)).output().await?;
        }
        ensure!(up.status(1).await?["recoveries"] == 1, "{}", up.out());
        Ok(())
    })
    .await?;

    let refusal = app.run(APPEND).await?.with(NEEDS_APPROVAL);
    app.with(&["--approval", &refusal.approval(OWNER).await?])
        .run(APPEND)
        .await?
        .with(0);
    app.run(APPEND).await?.with(0);

    // A counter that the recovery has lost looks like a new one.
    let new = Instance::new(up, 1, "new")?;
    let refusal = new.run(APPEND).await?.with(NEEDS_APPROVAL);
    let refusal = refusal.saying("--accept-recovery").stderr;
    let term = refusal
        .split([' ', '\n'])
        .find_map(|word| word.strip_prefix("recovery_term="));
    new.with(&["--accept-recovery", term.context("a term")?])
        .run(APPEND)
        .await?
        .with(0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn applications_run_only_on_their_latest_state() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::with_flags(3, &["--apps", "2"])?;
    up.ready().await?;
    tokio::try_join!(
        restarts_and_refuses_a_restored_or_emptied_disk(&up),
        only_one_of_two_clones_starts(&up),
        an_unclean_stop_needs_an_approval_that_works_once(&up),
        signals_are_forwarded_and_leftover_processes_are_awaited(&up),
        a_leftover_process_that_fails_makes_the_stop_unclean(&up),
        a_program_that_fails_takes_its_processes_with_it(&up),
        terminal::each_interrupt_reaches_the_program_once(&up),
        Box::pin(conversion::only_the_latest_copy_becomes_a_volume(&up)),
    )?;
    tokio::try_join!(
        client::namespaces_are_separate(&up),
        client::signers_must_meet_the_policy(&up),
        client::replayed_answers_are_rejected_and_lost_ones_are_retried(&up),
        client::a_store_keeps_state_that_its_counter_has_lost(&up),
        tickets::tickets_never_repeat(&up),
        variables::only_the_owners_variables_start_a_program(&up),
        crate::pages::run_rollback_guide(&up),
    )?;
    Box::pin(authentication::scenarios(&up)).await?;
    the_commit_outlasts_an_outage_and_cold_starts_can_be_refused(&up).await?;
    a_recovery_of_the_cluster_needs_an_approval(&up).await
}
