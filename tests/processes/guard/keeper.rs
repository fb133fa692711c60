//! The process between `synod guard` and its program. A shell stands in for guard.

use crate::support::SYNOD;
use anyhow::{Context, Result, ensure};
use std::process::Stdio;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio::time::timeout;

const WITHIN: Duration = Duration::from_secs(30);
const GUARD: &str = r#""$0" guard exec -- keep 60000 $$ /tmp sh -c "$1"; exit"#;
const DAEMON: &str = "setsid sh -c 'trap \"\" TERM; echo ready; exec sleep 60'";

#[tokio::test]
async fn no_process_outlives_a_killed_guard() -> Result<()> {
    let daemon = match rustix::process::geteuid().is_root() {
        true => format!("setpriv --reuid 65534 {DAEMON}"),
        false => DAEMON.to_owned(),
    };
    let orphan = format!("(while [ -e /proc/$$ ]; do sleep 0.01; done; {daemon}) &");
    for program in [
        format!("exec {daemon}"),
        format!("kill -STOP $PPID; {daemon}; exit"),
        format!("{orphan} exit 0"),
        format!("{orphan} kill -TERM $PPID; wait"),
    ] {
        let mut guard = Command::new("sh")
            .args(["-c", GUARD, SYNOD, &program])
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut lines = BufReader::new(guard.stdout.take().context("a pipe")?).lines();
        ensure!(
            timeout(WITHIN, lines.next_line()).await??.is_some(),
            "{program}"
        );
        guard.kill().await?;
        // The pipe closes when the last process has ended.
        ensure!(
            timeout(WITHIN, lines.next_line())
                .await
                .context(program)??
                .is_none()
        );
    }
    Ok(())
}
