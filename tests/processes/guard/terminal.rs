//! Guard in the foreground of a terminal.

use super::{Instance, WITHIN, ended};
use crate::support::{pty::Pty, up::Up};
use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process};

const SCRIPT: &str = "ulimit -c 0; n=0; trap 'n=$((n+1)); echo interrupt $n' INT QUIT; trap 'echo total $n.' USR1; \
    trap 'echo final $n.; exit 0' TERM; echo started; while :; do sleep 0.1; done";
/// Starts its first argument in the background, and exits on Ctrl-C without waiting for it.
const WRAPPER: &str = "trap 'exit 0' INT; trap 'echo total 0.' USR1; env --default-signal sh -c \"$0\" & \
    while :; do sleep 0.1; done";
const CTRL_C: &[u8] = b"\x03";
const CTRL_BACKSLASH: &[u8] = b"\x1c";

pub async fn each_interrupt_reaches_the_program_once(up: &Up) -> Result<()> {
    let app = Instance::new(up, 1, "terminal")?;
    // A shell would clear an inherited signal mask, and so hide it. Only SIGINT (0x2) and SIGQUIT (0x4) must be
    // unblocked, because the test's caller may block other signals.
    let mut grep = app.command(&["grep", "-qE", "^SigBlk:.*[0189]$", "/proc/self/status"]);
    ended(grep.spawn()?).await?.with(0);
    tokio::task::spawn_blocking(move || {
        for (key, sent) in [(CTRL_C, Signal::INT), (CTRL_BACKSLASH, Signal::QUIT)] {
            interrupt(&app, &["sh", "-c", SCRIPT], |terminal| press(terminal, key))?;
            interrupt(&app, &["sh", "-c", SCRIPT], |terminal| {
                signal(terminal, sent)?;
                terminal.expect("interrupt 1", WITHIN).map(drop)
            })?;
        }
        a_leftover_process_is_interrupted_once(&app)?;
        // The terminal does not reach a program in another process group.
        interrupt(&app, &["setsid", "sh", "-c", SCRIPT], |terminal| {
            terminal.send_ctrl_c()?;
            terminal.expect("interrupt 1", WITHIN).map(drop)
        })
    })
    .await?
}

fn a_leftover_process_is_interrupted_once(app: &Instance) -> Result<()> {
    let mut terminal = start(app, &["sh", "-c", WRAPPER, SCRIPT])?;
    press(&mut terminal, CTRL_C)?;
    terminal.expect("left behind", WITHIN)?;
    stop_after_one_interrupt(terminal)
}

fn interrupt(
    app: &Instance,
    program: &[&str],
    send: impl Fn(&mut Pty) -> Result<()>,
) -> Result<()> {
    let mut terminal = start(app, program)?;
    send(&mut terminal)?;
    assert_eq!(total(&mut terminal)?, "1");
    stop_after_one_interrupt(terminal)
}

fn start(app: &Instance, program: &[&str]) -> Result<Pty> {
    let mut terminal = Pty::spawn(app.command(program).into_std())?;
    terminal.expect("started\n", WITHIN)?;
    // Guard forwards this only once it has finished starting the program.
    assert_eq!(total(&mut terminal)?, "0");
    Ok(terminal)
}

/// Two pending signals merge, so guard is stopped until the program has handled the terminal's.
fn press(terminal: &mut Pty, key: &[u8]) -> Result<()> {
    signal(terminal, Signal::STOP)?;
    terminal.press(key)?;
    terminal.expect("interrupt 1", WITHIN)?;
    signal(terminal, Signal::CONT)
}

fn stop_after_one_interrupt(mut terminal: Pty) -> Result<()> {
    signal(&terminal, Signal::TERM)?;
    terminal.expect("final ", WITHIN)?;
    assert_eq!(terminal.expect(".", WITHIN)?, "1");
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
