//! Guard in the foreground of a terminal.

use super::{Instance, WITHIN, ended};
use crate::support::{pty::Pty, up::Up};
use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

const SCRIPT: &str = "n=0; trap 'n=$((n+1)); echo interrupt $n' INT; trap 'echo total $n.' USR1; trap 'exit 0' TERM; \
    echo started; while :; do sleep 0.1; done";

pub async fn each_interrupt_reaches_the_program_once(up: &Up) -> Result<()> {
    let app = Instance::new(up, 1, "terminal")?;
    // A shell would clear an inherited signal mask, and so hide it.
    let mut grep = app.command(&["grep", "-qE", r"^SigBlk:\s0+$", "/proc/self/status"]);
    ended(grep.spawn()?).await?.with(0);
    tokio::task::spawn_blocking(move || {
        interrupt(&app, &["sh", "-c", SCRIPT], |terminal| {
            // Two pending signals merge, so guard waits until the program has handled the terminal's.
            signal(terminal, Signal::STOP)?;
            terminal.send_ctrl_c()?;
            terminal.expect("interrupt 1", WITHIN)?;
            signal(terminal, Signal::CONT)
        })?;
        interrupt(&app, &["sh", "-c", SCRIPT], |terminal| {
            signal(terminal, Signal::INT)?;
            terminal.expect("interrupt 1", WITHIN).map(drop)
        })?;
        // The terminal does not reach a program in another process group.
        interrupt(&app, &["setsid", "sh", "-c", SCRIPT], |terminal| {
            terminal.send_ctrl_c()?;
            terminal.expect("interrupt 1", WITHIN).map(drop)
        })
    })
    .await?
}

fn interrupt(app: &Instance, program: &[&str], send: fn(&mut Pty) -> Result<()>) -> Result<()> {
    let mut terminal = Pty::spawn(app.command(program).into_std())?;
    terminal.expect("started\n", WITHIN)?;
    // Guard forwards this only once it has finished starting the program.
    assert_eq!(total(&mut terminal)?, "0");
    send(&mut terminal)?;
    assert_eq!(total(&mut terminal)?, "1");
    signal(&terminal, Signal::TERM)?;
    assert!(
        terminal.wait(WITHIN)?.success(),
        "{}",
        terminal.transcript()
    );
    Ok(())
}

fn total(terminal: &mut Pty) -> Result<String> {
    signal(terminal, Signal::USR1)?;
    terminal.expect("total ", WITHIN)?;
    terminal.expect(".", WITHIN)
}

fn signal(terminal: &Pty, signal: Signal) -> Result<()> {
    let pid = Pid::from_raw(terminal.pid().try_into()?).context("a pid")?;
    Ok(kill_process(pid, signal)?)
}
