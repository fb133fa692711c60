//! `synod agent info|key|quote|test`: debugs a guest agent's socket, which is found as the node finds it.
//!
//! The agent's statements about itself are shown as unverified claims, with control characters escaped. A private key is
//! printed only on request. Quote signatures are not checked here; `synod verify` does that.

mod info;
mod key;
mod quote;
mod self_test;

pub(crate) use quote::report_data;

use crate::args::value;
use anyhow::Context;
use clap::{ArgMatches, Command};
use std::io::{self, Write};
use std::time::Duration;
use synod_agent::Agent;
use synod_command::files::typed_path;

/// Shorter than a node's timeout, because a person is waiting at the terminal.
const AGENT_WAIT_S: &str = "3";

const EXAMPLES: &str = "\
Examples:
  synod agent test
  synod agent info --json --dstack-socket /var/run/dstack.sock
  synod agent key my/path --kms-root ADDRESS
  synod agent quote --report-data 1234 --out quote.bin";

pub(crate) fn command() -> Command {
    Command::new("agent")
        .about("Query or test the dstack guest agent")
        .after_help(EXAMPLES)
        .subcommand_required(true)
        .arg_required_else_help(true)
        .arg(value("dstack-socket", "PATH").global(true).help(
            "Guest agent socket [env: DSTACK_SOCKET, DSTACK_SIMULATOR_ENDPOINT] [default: \
                     /var/run/dstack.sock and dstack's other standard paths]",
        ))
        .arg(
            value("agent-wait", "DURATION")
                .global(true)
                .default_value(AGENT_WAIT_S)
                .value_parser(seconds)
                .help("How long to wait for the guest agent, such as 3 (seconds) or 2m"),
        )
        .subcommand(info::command())
        .subcommand(key::command())
        .subcommand(quote::command())
        .subcommand(self_test::command())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    synod_command::runtime::block_on(async {
        let Some((name, args)) = args.subcommand() else {
            anyhow::bail!("unknown command. See synod agent --help");
        };
        let mut out = io::stdout();
        match name {
            "info" => info::run(&connect(args).await?, args, &mut out).await,
            "key" => key::run(&connect(args).await?, args, &mut out).await,
            "quote" => quote::run(&connect(args).await?, args, &mut out).await,
            "test" => {
                let agent = connect(args).await.context(self_test::CONNECTION)?;
                self_test::run(&agent, &mut out).await
            }
            _ => anyhow::bail!("unknown command. See synod agent --help"),
        }
    })?
}

/// Finds the socket and waits for an answer; says on stderr what it waits for.
async fn connect(args: &ArgMatches) -> anyhow::Result<Agent> {
    let named = args.get_one::<String>("dstack-socket");
    let named = named.filter(|path| !path.is_empty());
    let named = named.map(|path| typed_path(path)).transpose();
    let wait = args.get_one::<Duration>("agent-wait").copied();
    let socket = Agent::find(named.context("--dstack-socket")?, &synod_command::variable)?;
    let reported = |text: &str| synod_command::output::warn(&format!("synod: {text}"));
    Ok(Agent::wait(&socket, wait.unwrap_or_default(), reported).await?)
}

fn line(out: &mut dyn Write, name: &str, value: impl std::fmt::Display) -> io::Result<()> {
    writeln!(out, "{name:<14} {value}")
}

fn lines(out: &mut dyn Write, fields: &[(&str, &str)]) -> anyhow::Result<()> {
    for (name, value) in fields {
        line(out, name, value)?;
    }
    Ok(())
}

fn hex_0x(bytes: impl AsRef<[u8]>) -> String {
    format!("0x{}", hex::encode(bytes))
}

/// A duration of at most an hour.
fn seconds(text: &str) -> Result<Duration, String> {
    let duration = synod_input::duration(text).map_err(|why| why.to_string())?;
    match duration <= Duration::from_secs(3_600) {
        true => Ok(duration),
        false => Err("the longest wait is 1h".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_command::parse::fixed;

    #[test]
    fn seconds_and_hex_length_are_bounded() {
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        for wrong in ["-1", "3601", "NaN", "inf", "soon", ""] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
        assert_eq!(seconds("2m"), Ok(Duration::from_secs(120)));
        assert_eq!(fixed::<2>(" '0XAb01' "), Ok([0xab, 1]));
        for wrong in ["0xab", "abcdef", "xyz1", "abc"] {
            assert!(fixed::<2>(wrong).is_err(), "{wrong}");
        }
    }
}
