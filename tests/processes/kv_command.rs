//! `synod kv` against one node: exact bytes, paging, errors and exit codes, and a watch across a restart.

use crate::support::{SYNOD, World, eventually, turn};
use anyhow::{Context, Result, ensure};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

const TIMEOUT: Duration = Duration::from_secs(60);
const TOKEN: &str = "0123456789abcdef0123456789abcdef";
/// More than the first page of a range.
const KEYS: usize = 20;

fn spawn(port: u16, line: &str) -> Result<Child> {
    let mut command = Command::new(SYNOD);
    command.arg("kv").args(line.split(' ')).env_clear();
    command.env("SYNOD_HTTP_PORT", port.to_string());
    command.env("SYNOD_HTTP_TOKEN", TOKEN).kill_on_drop(true);
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    Ok(command.stderr(Stdio::piped()).spawn()?)
}

/// Runs `synod kv LINE` and checks its exit code.
async fn kv(port: u16, line: &str, input: &[u8], code: i32) -> Result<Output> {
    let mut child = spawn(port, line)?;
    let mut stdin = child.stdin.take().context("no stdin")?;
    stdin.write_all(input).await?;
    drop(stdin);
    let output = child.wait_with_output().await?;
    ensure!(output.status.code() == Some(code), "{line}: {output:?}");
    Ok(output)
}

async fn errors_have_advice_and_an_exit_code(port: u16) -> Result<()> {
    for (line, code, advice) in [
        ("get missing", 3, "--prefix"),
        ("del missing", 3, "--prefix"),
        ("del  --prefix", 1, "every key"),
        ("get blob --rev 9999", 1, "--rev"),
        ("get blob --http-token=", 1, "--http-token"),
        ("watch blob --http-token wrong", 1, "--http-token"),
    ] {
        let error = String::from_utf8(kv(port, line, b"", code).await?.stderr)?;
        ensure!(error.contains(advice), "{line}: {error}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_are_written_read_and_watched_across_a_restart() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(1).await?;
    let options = ["--http-token", TOKEN].map(str::to_owned);
    world.nodes[0].args.extend(options);
    world.start(1)?;
    world.adopt(1).await?;
    let port = world.node(1).http;
    let blob: Vec<u8> = (0..=u8::MAX).collect();
    eventually(TIMEOUT, "a put", async || {
        kv(port, "put blob", &blob, 0).await
    })
    .await?;
    ensure!(kv(port, "get blob", b"", 0).await?.stdout == blob);

    let mut watch = spawn(port, "watch app/ --prefix --rev 1")?;
    let mut lines = BufReader::new(watch.stdout.take().context("no stdout")?).lines();
    let mut expect = async |event: [&str; 3]| -> Result<()> {
        for expected in event {
            let line = tokio::time::timeout(TIMEOUT, lines.next_line()).await??;
            ensure!(line.as_deref() == Some(expected), "{event:?}: {line:?}");
        }
        Ok(())
    };
    let mut listing = String::new();
    for number in 0..KEYS {
        let key = format!("app/{number:02}");
        kv(port, &format!("put {key} -1"), b"", 0).await?;
        expect(["PUT", &key, "-1"]).await?;
        listing += &format!("{key}\n-1\n");
    }
    ensure!(kv(port, "get app/ --prefix", b"", 0).await?.stdout == listing.as_bytes());
    errors_have_advice_and_an_exit_code(port).await?;

    world.kill(1)?;
    world.start(1)?;
    eventually(TIMEOUT, "a delete", async || {
        kv(port, "del app/07 --prefix", b"", 0).await
    })
    .await?;
    // The only node has restarted, so the watch cannot know that it has missed nothing.
    let ended = tokio::time::timeout(TIMEOUT, watch.wait_with_output()).await??;
    let error = String::from_utf8(ended.stderr)?;
    ensure!(
        ended.status.code() == Some(1) && error.contains("compacted"),
        "{error}"
    );
    let rest = listing.replace("app/07\n-1\n", "");
    ensure!(kv(port, "get app/ --prefix", b"", 0).await?.stdout == rest.as_bytes());
    Ok(())
}
