//! `examples/tickets.rs` under kill -9, with a restored disk, and beside a clone.

use super::{WITHIN, client, copy_dir, ended, socket};
use crate::support::up::Up;
use crate::support::{SYNOD, skipped};
use anyhow::{Context, Result, bail};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;
use synod_client::Error;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

struct Tickets {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

fn program() -> PathBuf {
    Path::new(SYNOD).with_file_name("examples/tickets")
}

impl Tickets {
    fn start(up: &Up, dir: &Path) -> Result<Self> {
        let config = client::config(up)?;
        let mut command = Command::new(program());
        command
            .arg(dir)
            .arg(socket(up, 1))
            .arg(up.dir.path().join("policy.toml"));
        command.args([config.chain_id.to_string(), config.contract.to_string()]);
        command.args(config.nodes).kill_on_drop(true);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let lines = BufReader::new(child.stdout.take().context("a pipe")?).lines();
        Ok(Self { child, lines })
    }

    async fn ask(&mut self, count: usize) -> Result<()> {
        let stdin = self.child.stdin.as_mut().context("a pipe")?;
        // A program that refuses to start may have closed the pipe.
        let _ = stdin.write_all(&b"\n".repeat(count)).await;
        Ok(())
    }

    /// `None` if the program has ended.
    async fn next(&mut self) -> Result<Option<u64>> {
        let line = tokio::time::timeout(WITHIN, self.lines.next_line()).await??;
        Ok(line.map(|line| line.parse()).transpose()?)
    }

    async fn take(&mut self) -> Result<u64> {
        self.ask(1).await?;
        if let Some(ticket) = self.next().await? {
            return Ok(ticket);
        }
        let mut stderr = String::new();
        let pipe = self.child.stderr.as_mut().context("a pipe")?;
        pipe.read_to_string(&mut stderr).await?;
        bail!("it issued no ticket: {stderr}")
    }

    async fn fails_with(mut self, error: Error) -> Result<()> {
        self.ask(1).await?;
        assert_eq!(self.next().await?, None);
        ended(self.child).await?.with(1).saying(&error.to_string());
        Ok(())
    }
}

pub async fn tickets_never_repeat(up: &Up) -> Result<()> {
    if !program().exists() {
        skipped(
            "tickets",
            "`cargo test --workspace` builds the example, but `--test` does not",
        );
        return Ok(());
    }
    let [dir, old, clone] =
        ["tickets", "tickets-old", "tickets-clone"].map(|name| up.dir.path().join(name));
    std::fs::create_dir(&dir)?;
    let mut issued = Vec::new();
    for round in 0..6 {
        let mut running = Tickets::start(up, &dir)?;
        running.ask(1_000).await?;
        issued.push(running.take().await?);
        // The pause only varies the point of the commit at which the kill arrives.
        tokio::time::sleep(Duration::from_millis(3 * round)).await;
        running.child.kill().await?;
        while let Some(ticket) = running.next().await? {
            issued.push(ticket);
        }
        if round == 0 {
            copy_dir(&dir, &old)?;
        }
    }
    Tickets::start(up, &old)?
        .fails_with(Error::RolledBack)
        .await?;

    let mut first = Tickets::start(up, &dir)?;
    issued.push(first.take().await?);
    copy_dir(&dir, &clone)?;
    issued.push(Tickets::start(up, &clone)?.take().await?);
    first.fails_with(Error::Forked(None)).await?;
    assert!(issued.is_sorted_by(|a, b| a < b), "{issued:?}");
    Ok(())
}
