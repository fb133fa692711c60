//! The node's options on the command line and in the environment.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use std::io::Write;
use synod_command::output;
use synod_node::config::{self, OPTION_GROUPS, OptionSpec, option_specs};
use synod_node::{Config, Faults, RawOptions};

/// The options that `-h` shows. `--help` shows all.
const COMMON: [&str; 7] = [
    "config",
    "data-dir",
    "contract",
    "rpc",
    "http-port",
    "http-token",
    "log-level",
];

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
    let arg = arg.hide_short_help(!COMMON.contains(&spec.name));
    match spec.value_name {
        "BOOL" => arg
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true"),
        _ => arg,
    }
}

/// The options of [`settings`] that the command line gives.
pub(crate) fn raw_options(args: &ArgMatches) -> RawOptions {
    let value = |spec: &OptionSpec| Some((spec.name, args.get_one::<String>(spec.name)?.clone()));
    RawOptions(option_specs().filter_map(value).collect())
}

/// Rejects variables that are unreadable or that disagree, unless a flag overrides them.
pub(crate) fn check_environment(args: &ArgMatches) -> Result<(), Faults> {
    let has_flag = |name: &str| {
        args.try_contains_id(name).unwrap_or(false)
            && args.value_source(name) == Some(ValueSource::CommandLine)
    };
    let faults: Vec<_> = option_specs()
        .filter(|spec| !has_flag(spec.name))
        .filter_map(|spec| config::from_environment(spec.name, &synod_command::variable).err())
        .collect();
    match faults.is_empty() {
        true => Ok(()),
        false => Err(Faults(faults)),
    }
}

/// Prints each option with its value and origin, then fails if the configuration has errors.
pub(crate) fn print(raw_options: &RawOptions) -> anyhow::Result<()> {
    let (origins, faults) = Config::explain(raw_options, &synod_command::variable);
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
    if let Ok(config) = config::Config::resolve(raw_options, &synod_command::variable) {
        warn(&config);
    }
    Ok(())
}

/// Prints the warnings about a valid configuration.
pub(crate) fn warn(config: &config::Config) {
    for warning in config.warnings() {
        crate::log_queue::warn(&format!("warning: {}", output::plain(warning)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/configuration.md"
    );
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
        match synod_command::variable("DOCS").as_deref() {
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
            let raw_options = required.iter().chain(option);
            let raw_options = RawOptions(
                raw_options
                    .map(|(name, text)| (*name, (*text).to_owned()))
                    .collect(),
            );
            format!("{:?}", Config::resolve(&raw_options, &|_| None).unwrap())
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
}
