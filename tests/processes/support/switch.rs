//! A user-space switch that replaces the bridge of a [`Lan`]. It delays, drops or duplicates Ethernet frames as a seed
//! decides, and needs no netem in the kernel.
//! ```text
//!   host 1: eth0 ─── p1 ┐                         ┌ p3 ─── eth0 :host 3        paths.rs      per-frame decisions
//!                       ├──── this process ───────┤                            process.rs    sockets and threads
//!   host 2: eth0 ─── p2 ┘   (the test's binary)   └ p4 ─── eth0 :host 4
//! ```
//! The switch must run in the namespace of the ports, so the test binary starts itself there to run the test below.

mod paths;
mod process;

use super::lan::Lan;
pub use paths::{NetworkFaults, Paths, Tally, TestRng};

use anyhow::{Context, Result, ensure};
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStderr, ChildStdin, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use synod_wire::message::Kind;

/// How many ports there are; only a process that is a switch has it.
const PORTS: &str = "SYNOD_TEST_SWITCH_PORTS";

/// The process, which ends with this value.
pub struct Switch {
    child: Child,
    talk: Mutex<(ChildStdin, BufReader<ChildStderr>)>,
}

/// No test of its own: a switch, if it was started as one by [`Switch::start`].
#[test]
fn the_switch_forwards_until_its_input_ends() -> Result<()> {
    match std::env::var(PORTS) {
        Ok(ports) => process::serve(ports.parse()?),
        Err(_) => Ok(()),
    }
}

impl Switch {
    /// `enter` runs this binary in the namespace of the ports p1 … pn, which are up.
    pub fn start(mut enter: Command, ports: u8) -> Result<Self> {
        let itself = concat!(module_path!(), "::the_switch_forwards_until_its_input_ends");
        let (_, itself) = itself.split_once("::").context("a module of a crate")?;
        let mut child = enter
            .args(["--exact", itself])
            .env(PORTS, ports.to_string())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()?;
        let input = child.stdin.take().context("stdin is piped")?;
        let mut output = BufReader::new(child.stderr.take().context("stderr is piped")?);
        let reported = line(&mut output)?;
        let switch = Self {
            child,
            talk: Mutex::new((input, output)),
        };
        ensure!(reported == "ready", "the switch did not start: {reported}");
        Ok(switch)
    }

    /// When this returns, it holds.
    pub fn order(&self, words: &str) -> Result<Tally> {
        let mut talk = self.talk.lock().unwrap_or_else(PoisonError::into_inner);
        // it may have ended; its last words follow
        let _ = writeln!(talk.0, "{words}");
        Tally::read(&line(&mut talk.1)?).with_context(|| format!("the switch upon {words:?}"))
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        // best effort: without its input it ends anyway
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn line(output: &mut BufReader<ChildStderr>) -> Result<String> {
    let mut line = String::new();
    output.read_line(&mut line)?;
    Ok(line.trim_end().to_owned())
}

/// What only a network on a switch can do.
impl Lan {
    /// From now on, on every path. The same seed gives the n-th frame of a path the same fate.
    pub fn network_faults(&self, seed: u64, network_faults: &NetworkFaults) -> Result<()> {
        network_faults.check()?;
        let order = format!("weather {seed} {}", network_faults.words());
        self.switch()?.order(&order).map(drop)
    }

    /// Nothing passes from one host to the other, and nobody is told; the way back stays as it is. `heal` ends it.
    pub fn one_way(&self, from: u8, to: u8) -> Result<()> {
        self.switch()?.order(&format!("cut {from} {to}")).map(drop)
    }

    /// Datagrams with messages of this kind leave the host no more: only the one of this number, or all of them. Links pass. `heal` of the host ends it.
    pub fn hide(&self, from: u8, kind: Kind, number: Option<u64>) -> Result<()> {
        let order = format!("hide {from} {} {}", kind as u8, number.unwrap_or(0));
        self.switch()?.order(&order).map(drop)
    }

    /// What the switch has done so far.
    pub fn tally(&self) -> Result<Tally> {
        self.switch()?.order("tally")
    }
}
