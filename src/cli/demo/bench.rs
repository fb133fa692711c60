//! The command line and the output of `synod bench`.

use super::text;
use crate::args::{flag, json_flag, progress, secret};
use anyhow::ensure;
use clap::{Arg, ArgMatches, Command};
use serde_json::Value;
use std::io::Write;
use std::time::Duration;
use synod_demo::bench::{self, Options, Workload};
use synod_demo::up_to;

const CLIENTS_MAX: u64 = 4_096;
const SECONDS_MAX: u64 = 3_600;
const RATE_MAX: u64 = 10_000_000;
const REQUESTS_MAX: u64 = 1_000_000_000;
/// The API's limit.
const LIST_MAX: u64 = 64;

const WORKLOADS: &str = "\
Workloads:
  counter   Increment the counter
  sessions  Increment the counter, with one session for each client
  read      Read the counter linearizably
  mixed     Nine reads for each increment
  trades    Sell one watt-hour to another node, and buy it back

Examples:
  synod bench counter                          Measure the cluster of `synod up` for 10 seconds
  synod bench read --clients 128 --seconds 1m  Use more clients, for longer
  synod bench trades --list 64                 Offer 64 trades in each request
  synod bench mixed --rate 2000 --json         Measure latency at a fixed request rate";

pub(crate) fn command() -> Command {
    let workload = Arg::new("what")
        .value_name("WORKLOAD")
        .required(true)
        .ignore_case(true)
        .value_parser(["counter", "sessions", "read", "mixed", "trades"])
        .help("Requests to send. They change the counter or the ledger");
    let url = "API of any node, or a list; the load goes to the leader. With --http-token, name the leader";
    let rate = "Send this many requests per second, at most 10000000 [default: as fast as the cluster responds]";
    Command::new("bench")
        .about("Measure a cluster's throughput and latency")
        .after_help(WORKLOADS)
        .arg(workload)
        .arg(flag("url", "URL", url).default_value("http://127.0.0.1:8081"))
        .arg(flag("http-token", "TOKEN", "API token, or file:PATH"))
        .arg(json_flag())
        .next_help_heading("Load")
        .arg(
            flag("clients", "COUNT", "Concurrent requests, at most 4096")
                .default_value("32")
                .value_parser(|text: &str| up_to(CLIENTS_MAX, text)),
        )
        .arg(
            flag(
                "seconds",
                "DURATION",
                "Length of the run in whole seconds, such as 30 or 5m, at most 1h",
            )
            .default_value("10")
            .value_parser(seconds),
        )
        .arg(
            flag(
                "list",
                "COUNT",
                "Offer this many trades in each request, at most 64",
            )
            .value_parser(|text: &str| up_to(LIST_MAX, text)),
        )
        .arg(flag("rate", "COUNT", rate).value_parser(|text: &str| up_to(RATE_MAX, text)))
        .arg(
            flag(
                "requests",
                "COUNT",
                "End the run early after this many requests",
            )
            .value_parser(|text: &str| up_to(REQUESTS_MAX, text)),
        )
}

fn seconds(text: &str) -> Result<u64, String> {
    let duration = synod_input::duration(text).ok();
    let whole = duration
        .filter(|it| it.subsec_nanos() == 0)
        .map(|it| it.as_secs());
    whole
        .filter(|seconds| (1..=SECONDS_MAX).contains(seconds))
        .ok_or_else(|| {
            format!("must be a whole number from 1 to {SECONDS_MAX} seconds, such as 30 or 5m")
        })
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let number = |name: &str| args.get_one::<u64>(name).copied();
    let token = text(args, "http-token").map(secret).transpose()?;
    let (what, list) = (text(args, "what").map(synod_input::word), number("list"));
    ensure!(
        list.is_none() || what.as_deref() == Some("trades"),
        "--list applies only to trades. Run synod bench trades, or remove --list."
    );
    let options = Options {
        workload: match what.as_deref() {
            Some("counter") => Workload::Counter,
            Some("sessions") => Workload::Sessions,
            Some("read") => Workload::Read,
            Some("trades") => Workload::Trades { list },
            _ => Workload::Mixed,
        },
        url: text(args, "url").unwrap_or_default(),
        token,
        clients: number("clients").unwrap_or(1),
        duration: Duration::from_secs(number("seconds").unwrap_or(1)),
        rate: number("rate"),
        requests: number("requests"),
    };
    let told = bench::run(options, progress(args))?;
    match args.get_flag("json") {
        true => Ok(writeln!(std::io::stdout(), "{told}")?),
        false => show(&told),
    }
}

const LIMITED: &str = "Nodes limit the connections and requests per client address. \
                       If that is the cause, raise their --http-rate.";

fn show(told: &Value) -> anyhow::Result<()> {
    let mut out = std::io::stdout();
    writeln!(
        out,
        "{} responses in {} s: {} per second",
        told["answers"], told["seconds"], told["per_s"]
    )?;
    if told
        .get("trades")
        .is_some_and(|trades| *trades != told["answers"])
    {
        writeln!(
            out,
            "{} trades: {} per second",
            told["trades"], told["trades_per_s"]
        )?;
    }
    for name in ["p50", "p90", "p99", "p999", "max"] {
        writeln!(out, "  {name:<6} {} ms", told[format!("{name}_ms")])?;
    }
    // A dead leader explains the missing and the failed requests.
    let has_leader = told["refused"].get(bench::LEADER_GONE).is_none();
    if has_leader && told["left_out"] != 0 {
        writeln!(
            out,
            "  {} requests were not sent, because the cluster cannot keep up with --rate",
            told["left_out"]
        )?;
    }
    let refused = told["refused"].as_object();
    for (reason, times) in refused.into_iter().flatten() {
        writeln!(out, "  {times} requests failed: {reason}")?;
    }
    if has_leader && refused.is_some_and(|refused| !refused.is_empty()) {
        writeln!(out, "{LIMITED}")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numeric_options_have_lower_and_upper_bounds() {
        let read = |option: &str, value: &str| {
            let words = ["bench", "counter", option, value];
            let read = command().try_get_matches_from(words);
            read.map(drop).map_err(|why| why.to_string())
        };
        for (option, most) in [
            ("--clients", CLIENTS_MAX),
            ("--seconds", SECONDS_MAX),
            ("--list", LIST_MAX),
            ("--rate", RATE_MAX),
            ("--requests", REQUESTS_MAX),
        ] {
            for fits in [1, most] {
                assert_eq!(read(option, &fits.to_string()), Ok(()));
            }
            let above = (most + 1).to_string();
            for wrong in ["0", "-1", "1.5", "many", &above, "99999999999999999999"] {
                let why = read(&format!("{option}={wrong}"), "--json").expect_err(wrong);
                let plain = format!("whole number from 1 to {most}");
                assert!(why.contains(&plain) && why.contains(option), "{why}");
            }
        }
    }

    #[test]
    fn a_duration_takes_units() {
        assert_eq!(seconds("5m"), Ok(300));
    }
}
