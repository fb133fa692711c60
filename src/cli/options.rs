//! The node's options on the command line and in the environment.

use crate::output;
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use std::io::Write;
use synod_node::config::{self, OPTION_GROUPS, OptionSpec, option_specs};
use synod_node::{Config, Faults, Said};

/// Variables that other commands, the tests or CI read. So do all that start with `SYNOD_TEST_`.
const OTHER_VARIABLES: &str = "KEY APP_ID BINARY CI COMPAT COST_SECONDS DEATHS FIGURES FLOOD HOSTILE IDLE_S KILLS \
    KMS_ROOT LONG LONG_DISK LONG_S LOSS_S MODEL_DEPTH MODEL_STEPS OUTAGE_S SEEDS SEEDS_FROM SOCKET STORMS SWEEP TRIED \
    GUARD_APPROVAL GUARD_NODES GUARD_RPC SIDECAR_NODES SIDECAR_RPC TLS_CA VECTORS";

/// Adds every node option to a command.
pub(crate) fn settings(command: Command) -> Command {
    OPTION_GROUPS
        .iter()
        .fold(command, |command, (heading, specs)| {
            command.args(specs.iter().map(|spec| argument(heading, spec)))
        })
}

fn argument(heading: &'static str, spec: &OptionSpec) -> Arg {
    let default = match spec.shown_default {
        "" => String::new(),
        default => format!(" [default: {default}]"),
    };
    let variables = spec.variables().join(", ");
    let help = format!("{}{default} [env: {variables}]", spec.help);
    let arg = Arg::new(spec.name).value_name(spec.value_name).help(help);
    if spec.name == "token" {
        return arg.index(1);
    }
    let arg = arg.long(spec.name).help_heading(heading);
    match spec.value_name {
        "BOOL" => arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        _ => arg,
    }
}

/// The options of [`settings`] that the command line gives.
pub(crate) fn said(args: &ArgMatches) -> Said {
    let value = |spec: &OptionSpec| Some((spec.name, args.get_one::<String>(spec.name)?.clone()));
    Said(option_specs().filter_map(value).collect())
}

/// Rejects variables that are unreadable or that disagree, unless a flag overrides them.
pub(crate) fn check_environment(args: &ArgMatches) -> Result<(), Faults> {
    let has_flag = |name: &str| {
        args.try_contains_id(name).unwrap_or(false)
            && args.value_source(name) == Some(ValueSource::CommandLine)
    };
    let faults: Vec<_> = option_specs()
        .filter(|spec| !has_flag(spec.name))
        .filter_map(|spec| config::from_environment(spec.name, &crate::variable).err())
        .collect();
    match faults.is_empty() {
        true => Ok(()),
        false => Err(Faults(faults)),
    }
}

/// A warning for a variable that looks like one of Synod's but that nothing reads.
pub(crate) fn unknown_variable(name: &str) -> Option<String> {
    let (prefix, rest) = name.split_once('_')?;
    let prefix = prefix.to_ascii_uppercase();
    let known: Vec<String> = option_specs().flat_map(OptionSpec::variables).collect();
    let is_read_elsewhere = name.strip_prefix("SYNOD_").is_some_and(|rest| {
        rest.starts_with("TEST_") || OTHER_VARIABLES.split(' ').any(|other| other == rest)
    });
    if !["SYNOD", "DS"].contains(&prefix.as_str())
        || is_read_elsewhere
        || known.iter().any(|it| it == name)
    {
        return None;
    }
    // The prefix may be the mistake, so only the rest of each name is compared.
    let split = || known.iter().filter_map(|it| it.split_once('_'));
    let meant = synod_input::suggest(rest, split().map(|(_, rest)| rest)).and_then(|meant| {
        let candidates = split().filter(|(_, rest)| *rest == meant);
        candidates.min_by_key(|(known, _)| *known != prefix)
    });
    let advice = match meant {
        Some((prefix, rest)) => format!("Did you mean {prefix}_{rest}?"),
        None => "See synod node --help for the variables.".to_owned(),
    };
    let name = output::plain(name);
    Some(format!("unknown variable {name} is ignored. {advice}"))
}

/// Prints each option with its value and origin, then fails if the configuration has errors.
pub(crate) fn print(said: &Said) -> anyhow::Result<()> {
    let (origins, faults) = Config::explain(said, &crate::variable);
    let mut out = std::io::stdout().lock();
    for (name, value, origin) in &origins {
        // An empty default is derived from other options. The table says how.
        let is_derived = value.is_empty() && origin == "default";
        let spec = option_specs().find(|spec| is_derived && spec.name == name);
        let value = spec.map_or(value.as_str(), |spec| spec.shown_default);
        writeln!(out, "{name:<27} {value:<46} {origin}")?;
    }
    if !faults.0.is_empty() {
        return Err(faults.into());
    }
    if let Ok(options) = config::Options::resolve(said, &crate::variable) {
        warn(&options);
    }
    Ok(())
}

/// Prints the warnings about a valid configuration.
pub(crate) fn warn(options: &config::Options) {
    for warning in options.warnings() {
        output::warn(&format!("warning: {}", output::plain(warning)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/configuration.md");
    const GENERATED: &str =
        "<!-- Generated below: DOCS=write cargo test --workspace --lib configuration_page -->\n";

    fn reference() -> String {
        let mut text = String::new();
        for (heading, specs) in OPTION_GROUPS {
            text += &format!(
                "\n## {heading}\n\n| Option | Variable | Default | Description |\n|---|---|---|---|\n"
            );
            for spec in *specs {
                let option = match spec.name {
                    "token" => spec.value_name.to_owned(),
                    name => format!("--{name}"),
                };
                let variables = spec.variables().join("`, `");
                let (default, description) = (spec.shown_default, spec.help);
                text += &format!("| `{option}` | `{variables}` | {default} | {description} |\n");
            }
        }
        text
    }

    #[test]
    fn configuration_page_matches_the_option_table() {
        let page = std::fs::read_to_string(PAGE).unwrap();
        let (prose, _) = page.split_once(GENERATED).unwrap();
        let expected = format!("{prose}{GENERATED}{}", reference());
        match crate::variable("DOCS").as_deref() {
            Some("write") => std::fs::write(PAGE, expected).unwrap(),
            _ => assert_eq!(page, expected, "run this test with DOCS=write"),
        }
    }

    #[test]
    fn documented_numeric_defaults_are_the_effective_ones() {
        let resolve = |option: &[(&'static str, &str)]| {
            let contract = "1".repeat(40);
            let required = [
                ("token", "1"),
                ("chain-id", "1"),
                ("data-dir", "d"),
                ("contract", &contract),
            ];
            let said = required.iter().chain(option);
            let said = Said(
                said.map(|(name, text)| (*name, (*text).to_owned()))
                    .collect(),
            );
            format!("{:?}", Config::resolve(&said, &|_| None).unwrap())
        };
        for name in [
            "confirmations",
            "stale-after",
            "heartbeat-interval",
            "heartbeat-timeout",
            "election-timeout",
            "multicast-retries",
            "offer-ttl",
            "message-retry-count",
            "message-retry-delay",
        ] {
            let spec = option_specs().find(|spec| spec.name == name).unwrap();
            let number = spec.shown_default.split(' ').next().unwrap();
            assert_eq!(resolve(&[(name, number)]), resolve(&[]), "{name}");
        }
    }

    #[test]
    fn an_unknown_variable_gets_a_suggestion() {
        for (typed, meant) in [
            ("SYNOD_RPC_URL", "SYNOD_RPC"),
            ("DS_HEARTBEAT_TIMOUT", "DS_HEARTBEAT_TIMEOUT"),
            ("DS_HTTP_PORT", "SYNOD_HTTP_PORT"),
            ("SYNOD_UNICAST_PORT_BASE", "DS_UNICAST_PORT_BASE"),
            ("synod_host", "SYNOD_HOST"),
        ] {
            let warning = unknown_variable(typed).expect(typed);
            assert!(warning.ends_with(&format!(" {meant}?")), "{warning}");
        }
        assert!(unknown_variable("SYNOD_ZZZZZZ").unwrap().contains("--help"));
        for known in [
            "SYNOD_HOST",
            "DS_HOST",
            "SYNOD_KEY",
            "SYNOD_KMS_ROOT",
            "SYNOD_TEST_CHAIN",
            "LC_ALL",
            "PATH",
        ] {
            assert_eq!(unknown_variable(known), None);
        }
    }
}
