//! Selects the `DS_*` and `SYNOD_*` variables that a supervisor (`up`, `--join`) passes on to its nodes. Every variable
//! that is set is passed on, overridden by a flag, or named in a warning.
//!
//! Nodes get the variables in their environment, because other users can read a command line and a value may be secret.

use std::collections::BTreeMap;
use std::io::Write;
use synod_node::{Config, Faults, RawOptions};

pub(crate) type Environment<'a> = &'a dyn Fn(&str) -> Option<String>;

#[derive(Clone, Default)]
pub(crate) struct Variables {
    applied: Vec<Variable>,
    /// Names of the variables that cannot be applied, by reason.
    ignored: BTreeMap<&'static str, Vec<String>>,
    /// Nodes need it to expand `~`.
    home: Option<String>,
}

#[derive(Clone)]
struct Variable {
    option: &'static str,
    name: String,
    value: String,
}

impl Variables {
    /// `unusable` gives the reason why the command cannot apply an option. An empty variable counts as not set.
    pub(crate) fn read(
        env: Environment<'_>,
        flags: &RawOptions,
        unusable: impl Fn(&str) -> Option<&'static str>,
    ) -> Self {
        let mut read = Self {
            home: env("HOME"),
            ..Self::default()
        };
        for spec in synod_node::config::option_specs() {
            let option = spec.name;
            for name in spec.variables() {
                let value = env(&name).filter(|text| !synod_input::value(text).is_empty());
                let Some(value) = value.filter(|_| !flags.0.contains_key(option)) else {
                    continue;
                };
                match unusable(option) {
                    Some(reason) => read.ignored.entry(reason).or_default().push(name),
                    None => read.applied.push(Variable {
                        option,
                        name,
                        value,
                    }),
                }
            }
        }
        read
    }

    /// The name and value of the applied variable that sets this option.
    pub(crate) fn get(&self, option: &str) -> Option<(&str, &str)> {
        let found = self.applied.iter().find(|it| it.option == option)?;
        Some((&found.name, &found.value))
    }

    /// Stops passing on the variables that set this option.
    pub(crate) fn remove(&mut self, option: &str) {
        self.applied.retain(|it| it.option != option);
    }

    pub(crate) fn environment(&self) -> impl Iterator<Item = (&str, &str)> {
        let applied = self.applied.iter();
        let applied = applied.map(|it| (it.name.as_str(), it.value.as_str()));
        applied.chain(self.home.as_deref().map(|home| ("HOME", home)))
    }

    /// The configuration of a node that gets these flags and this environment.
    pub(crate) fn resolve(&self, flags: &RawOptions) -> Result<Config, Faults> {
        Config::resolve(flags, &|wanted| {
            let found = self.environment().find(|(name, _)| *name == wanted);
            found.map(|(_, value)| value.to_owned())
        })
    }

    /// Runs the node's own validation before anything starts, with placeholders for what the supervisor creates later.
    pub(crate) fn validate(&self, flags: &RawOptions) -> Result<Config, Faults> {
        let mut flags = flags.clone();
        for (option, placeholder) in [
            ("token", "1".to_owned()),
            ("data-dir", ".".to_owned()),
            ("contract", format!("0x{}", "11".repeat(20))),
            ("insecure-simulator-root", "11".repeat(32)),
        ] {
            if self.get(option).is_none() {
                flags.0.entry(option).or_insert(placeholder);
            }
        }
        self.resolve(&flags)
    }

    /// Prints a warning for the variables that cannot be applied. It shows no values.
    pub(crate) fn warn(&self) {
        for (reason, names) in &self.ignored {
            warn(&format!("ignoring {}: {reason}.", names.join(", ")));
        }
    }

    pub(crate) fn announce(&self) {
        let names: Vec<&str> = self.applied.iter().map(|it| it.name.as_str()).collect();
        if !names.is_empty() {
            crate::prompt::say(&format!("variables   {}", names.join(", ")));
        }
    }
}

pub(crate) fn warn(text: &str) {
    synod_command::progress::above(|| {
        // A closed standard error must not stop the command.
        let _ = writeln!(std::io::stderr(), "synod: warning: {text}");
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_variable_is_applied_overridden_or_reported() {
        let set = BTreeMap::from([
            ("DS_HEARTBEAT_TIMEOUT", "10"),
            ("SYNOD_HOST", "127.0.0.2"),
            ("DS_LOG_LEVEL", "trace"),
            ("SYNOD_RPC", "http://127.0.0.1:1"),
            ("SYNOD_TRADES", " "),
            ("SYNOD_KEY", "not for nodes"),
            ("HOME", "/h"),
        ]);
        let variables = Variables::read(
            &|name| set.get(name).map(|value| (*value).to_owned()),
            &RawOptions([("log-level", "warn".to_owned())].into()),
            |option| (option == "rpc").then_some("reason"),
        );
        let mut names: Vec<&str> = variables.environment().map(|(name, _)| name).collect();
        names.sort_unstable();
        assert_eq!(names, ["DS_HEARTBEAT_TIMEOUT", "HOME", "SYNOD_HOST"]);
        let ignored = BTreeMap::from([("reason", vec!["SYNOD_RPC".to_owned()])]);
        assert_eq!(variables.ignored, ignored);
        let config = variables.validate(&RawOptions::default()).unwrap();
        assert_eq!(config.timing.suspect_ms, 10_000);
        assert_eq!(config.link.ip().to_string(), "127.0.0.2");
    }
}
