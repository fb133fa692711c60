//! `synod agent quote`: takes a quote and prints its fields. Without `--out`, the quote goes to stdout as hex and the
//! fields go to stderr. With `--out`, the file gets the bytes and stdout gets the fields.
//!
//! The report data is compared and RTMR3 is recomputed from the event log. Signatures are not checked.

use super::{hex_0x, line, lines};
use crate::args::value;
use anyhow::{Context, ensure};
use clap::{ArgMatches, Command};
use rand_core::{OsRng, RngCore};
use std::io::{self, Write};
use synod_agent::{Agent, Quote, printable};
use synod_attest::event_log::{self, Identity};
use synod_attest::quote;
use synod_command::files::typed_path;
use synod_command::parse::typed_hex;

pub(super) fn command() -> Command {
    Command::new("quote")
        .about("Request a quote, and show its measurements. Its signatures are not verified")
        .arg(
            value("report-data", "HEX")
                .value_parser(report_data)
                .help("Up to 64 bytes, zero-padded [default: 64 random bytes]"),
        )
        .arg(
            value("out", "FILE")
                .help("Write the binary quote to this file [default: hex to stdout]"),
        )
}

pub(super) async fn run(
    agent: &Agent,
    args: &ArgMatches,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let (asked, origin) = match args.get_one::<[u8; 64]>("report-data") {
        Some(given) => (*given, "as given"),
        None => (random()?, "random"),
    };
    let quote = agent.quote(&asked).await?;
    let size = format!("{} bytes", quote.bytes.len());
    let mut stderr = io::stderr();
    let facts: &mut dyn Write = match args.get_one::<String>("out") {
        Some(path) => {
            let context = || format!("cannot write --out {path}");
            let file = typed_path(path).with_context(context)?;
            std::fs::write(file, &quote.bytes).with_context(context)?;
            line(out, "quote", format!("{size} in {path}"))?;
            out
        }
        None => {
            writeln!(out, "{}", hex::encode(&quote.bytes))?;
            line(&mut stderr, "quote", size)?;
            &mut stderr
        }
    };
    let data = hex::encode(asked);
    line(facts, "report data", format!("{data} ({origin})"))?;
    line(facts, "echo", "the response repeats the report data")?;
    let read = Reading::of(&quote)?;
    describe(&read, facts)
}

/// A quote that could be read, and the log that replays to its register 3.
pub(super) struct Reading {
    pub quote: quote::Quote,
    pub identity: Identity,
    pub events: usize,
}

impl Reading {
    /// Compares the replayed register; the report data inside were compared when the quote was taken.
    pub(super) fn of(taken: &Quote) -> anyhow::Result<Self> {
        let quote = quote::parse(&taken.bytes).context("cannot parse the quote")?;
        let replayed =
            event_log::replay_rtmr3(&taken.event_log).context("cannot replay the event log")?;
        let [_, _, _, register] = quote.rtmr;
        ensure!(
            replayed.digest == register,
            "the event log does not replay to RTMR3 of the quote: expected {}, found {}. They may be from different \
             boots",
            hex::encode(register),
            hex::encode(replayed.digest)
        );
        let identity = replayed
            .identity()
            .context("the event log does not identify the app")?;
        Ok(Self {
            quote,
            identity,
            events: replayed.events.len(),
        })
    }
}

fn describe(read: &Reading, out: &mut dyn Write) -> anyhow::Result<()> {
    let (quote, identity, events) = (&read.quote, &read.identity, read.events);
    line(out, "in the quote", "the report data matches")?;
    line(out, "mrtd", hex::encode(quote.mr_td))?;
    for (number, register) in quote.rtmr.iter().enumerate() {
        line(out, &format!("rtmr{number}"), hex::encode(register))?;
    }
    let replayed = format!("{events} runtime events, recomputed; they replay to rtmr3");
    let instance = identity.instance_id.map(hex_0x);
    let debug = match quote.is_debug() {
        true => "ON: the host can read this guest's memory",
        false => "off",
    };
    let root = hex::encode(quote.root_hash());
    let fields: [(&str, &str); _] = [
        ("event log", &replayed),
        ("app id", &hex_0x(identity.app_id)),
        ("instance id", instance.as_deref().unwrap_or("none")),
        ("compose hash", &hex::encode(identity.compose_hash)),
        ("key provider", &printable(&identity.key_provider)),
        ("mr_config_id", &hex::encode(quote.mr_config_id)),
        ("debug", debug),
        ("root", &format!("{root} (SHA-256 of its certificate)")),
        ("signatures", "NOT verified; use synod verify"),
    ];
    lines(out, &fields)
}

pub(super) fn random() -> anyhow::Result<[u8; 64]> {
    let mut bytes = [0; 64];
    OsRng.try_fill_bytes(&mut bytes)?;
    Ok(bytes)
}

/// Parses report data, and pads it with zeros as the agent does.
pub(crate) fn report_data(text: &str) -> Result<[u8; 64], String> {
    let given = typed_hex(text).map_err(|why| why.to_string())?;
    let (mut padded, len) = ([0; 64], given.len());
    let start = padded.get_mut(..len);
    let start = start.ok_or_else(|| format!("report data has at most 64 bytes, found {len}"))?;
    start.copy_from_slice(&given);
    Ok(padded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn report_data_is_zero_padded_and_never_truncated() {
        assert_eq!(report_data(""), Ok([0; 64]));
        assert!(report_data("0x01ff").is_ok_and(|data| data.starts_with(&[1, 255, 0])));
        assert_eq!(report_data(&"ab".repeat(64)), Ok([0xab; 64]));
        assert!(report_data(&"ab".repeat(65)).is_err_and(|why| why.contains("found 65")));
        assert!(report_data("abc").is_err());
    }
}
