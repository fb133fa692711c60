//! Finds the value of an option in the configuration file, the flags, the environment or the defaults.

use super::fault::{Fault, shortened};
use super::forms::{Form, shown};
use super::resolver::{Resolver, Value};
use super::table::{OptionSpec, Secret, option_specs, spec};
use std::path::Path;

/// The options that hold addresses.
const ADDRESSES: [&str; 4] = ["contract", "anchor-contract", "http-keys", "app-ids"];

type Env<'a> = &'a dyn Fn(&str) -> Option<String>;

/// The canonical value that the environment gives an option. It is an error if the value cannot be read, or if the
/// option's two variables differ.
pub fn from_environment(option: &str, env: Env<'_>) -> Result<Option<String>, Fault> {
    let known = option_specs().find(|spec| spec.name == option);
    let value = known.map_or(Ok(None), |spec| variable(spec, env))?;
    Ok(value.map(|value| value.text))
}

fn variable(option: &OptionSpec, env: Env<'_>) -> Result<Option<Value>, Fault> {
    let mut names = option.variables().into_iter().map(|name| {
        let text = env(&name);
        text.map(|text| read(option, &text, name, env)).transpose()
    });
    let regular = names.next().transpose()?.flatten();
    let Some(other) = names.next().transpose()? else {
        return Ok(regular);
    };
    match (regular.filter(|it| !it.text.is_empty()), other) {
        (Some(a), Some(b)) if !b.text.is_empty() && a.text != b.text => {
            let problem = format!(
                "{} is {:?} and {} is {:?}, but both set --{}",
                a.origin,
                shortened(&a.text),
                b.origin,
                shortened(&b.text),
                option.name
            );
            Err(Fault::other(&a.origin, problem, "unset one of them"))
        }
        (regular, other) => Ok(regular.or(other)),
    }
}

fn read(option: &OptionSpec, text: &str, origin: String, env: Env<'_>) -> Result<Value, Fault> {
    // Release 0.1.0 did not expand `~`, so a node's data may be in a directory that is really named `~`.
    if option.name == "data-dir" && !text.is_empty() && Path::new(text).is_dir() {
        let text = text.to_owned();
        return Ok(Value { text, origin });
    }
    let form = option.form;
    let home = form.uses_home(text).then(|| env("HOME")).flatten();
    match form.canonical(text, home.as_deref()) {
        // Only the empty string lifts the limit. An empty allow list must not allow every host.
        Ok(hosts) if option.name == "rpc-hosts" && hosts.is_empty() && !text.is_empty() => {
            let problem = format!("{origin} lists no host");
            let remedy = "list the hosts of the RPC endpoints, or remove the option to allow any";
            Err(Fault::other(&origin, problem, remedy))
        }
        Ok(text) => Ok(Value { text, origin }),
        Err(why) => {
            let why = why.to_string();
            let (cause, remedy) = why.split_once("; ").unwrap_or((&why, "correct the value"));
            let text = shortened(&redacted(option, text));
            let problem = format!("{origin} is {text:?}: {cause}");
            Err(Fault::other(&origin, problem, remedy))
        }
    }
}

/// The value as messages and `--print-config` show it.
fn redacted(option: &OptionSpec, text: &str) -> String {
    match option.secret {
        _ if text.is_empty() => String::new(),
        Secret::Nothing => text.to_owned(),
        Secret::UrlPath => shown(text),
        Secret::Value => "(a secret)".to_owned(),
    }
}

fn flag(option: &str) -> String {
    match option {
        "token" => "N (the token id)".to_owned(),
        _ => format!("--{option}"),
    }
}

impl Resolver<'_> {
    /// The canonical value and its origin. `None` after a fault, and for a value that only the host will know.
    pub(super) fn value(&mut self, name: &'static str) -> Option<Value> {
        let option = spec(name);
        if ADDRESSES.contains(&name) {
            for (origin, text) in self.as_typed(option) {
                self.check_addresses(&origin, &text);
            }
        }
        if option.form == Form::Duration {
            for (origin, text) in self.as_typed(option) {
                let warning = synod_input::missing_unit(name, &text);
                self.warnings
                    .extend(warning.map(|why| format!("{origin}: {why}")));
            }
        }
        let given = match self.given(option) {
            Ok(given) => given,
            Err(fault) => {
                let origin = format!("invalid: {}", fault.origin);
                self.origins.push((name.to_owned(), String::new(), origin));
                self.faults.push(fault);
                return None;
            }
        };
        if given.is_none() && self.is_left_to_host(name) {
            return None;
        }
        // An empty data directory is the current one.
        let may_be_empty = option.default.is_some() || name == "data-dir";
        let given = given.filter(|value| may_be_empty || !value.text.is_empty());
        let default = option.default.map(|text| Value {
            text: text.to_owned(),
            origin: "default".to_owned(),
        });
        let Some(value) = given.or(default) else {
            self.missing(name);
            return None;
        };
        let text = redacted(option, &value.text);
        self.origins
            .push((name.to_owned(), text, value.origin.clone()));
        Some(value)
    }

    /// The origin and text of each source, because the canonical form has neither letter case nor units.
    fn as_typed(&self, option: &OptionSpec) -> Vec<(String, String)> {
        let name = option.name;
        let variable = |name: String| (name.clone(), (self.env)(&name));
        let outside = match self.args.0.get(name) {
            Some(text) => vec![(flag(name), Some(text.clone()))],
            None => option.variables().into_iter().map(variable).collect(),
        };
        let fixed = (
            format!("{name} in {}", self.measured.path),
            self.measured.values.get(name).cloned(),
        );
        let all = outside.into_iter().chain([fixed]);
        all.filter_map(|(origin, text)| Some((origin, text?)))
            .collect()
    }

    pub(super) fn optional(&mut self, name: &'static str) -> Option<Value> {
        self.value(name).filter(|value| !value.text.is_empty())
    }

    /// Replaces the description of a default that depends on other options with its value, for `--print-config` and the
    /// audit. Call it after the option is read.
    pub(super) fn list_default(&mut self, name: &str, text: &str) {
        let mut origins = self.origins.iter_mut();
        if let Some(origin) = origins.find(|it| it.0 == name && it.2 == "default") {
            text.clone_into(&mut origin.1);
        }
    }

    /// Whether the option has a value from the user. Its errors are reported when it is read.
    pub(super) fn is_given(&self, name: &str) -> bool {
        self.args.0.contains_key(name)
            || self.measured.values.contains_key(name)
            || variable(spec(name), self.env).is_ok_and(|it| it.is_some())
    }

    /// Whether a compose file passes the option on from the host, and its configuration does not fix it.
    pub(super) fn is_left_to_host(&self, name: &str) -> bool {
        let passed_on = |it: &String| self.passed_on.is_some_and(|names| names.contains(it));
        !self.measured.values.contains_key(name) && spec(name).variables().iter().any(passed_on)
    }

    /// A flag wins over a variable. Neither may contradict the configuration file.
    fn given(&mut self, option: &OptionSpec) -> Result<Option<Value>, Fault> {
        let name = option.name;
        let outside = match self.args.0.get(name) {
            Some(text) => Some(read(option, text, flag(name), self.env)?),
            None => variable(option, self.env)?,
        };
        let Some(text) = self.measured.values.get(name) else {
            return Ok(outside);
        };
        let origin = format!("{name} in {}", self.measured.path);
        let fixed = read(option, text, origin, self.env)?;
        if name != "data-dir" && option.form.uses_home(text) {
            self.notices.push(format!(
                "{} starts with ~, so HOME selects {}. Write the full path to fix it in the file.",
                fixed.origin, fixed.text
            ));
        }
        if let Some(other) = outside.filter(|it| !it.text.is_empty() && it.text != fixed.text) {
            let [found, fixed] = [&other, &fixed].map(|it| shortened(&redacted(option, &it.text)));
            let values = match found == fixed {
                true => "differs from".to_owned(),
                false => format!("is {found:?}, which contradicts {fixed:?},"),
            };
            let path = &self.measured.path;
            let problem = format!("{} {values} the {name} in {path}", other.origin);
            self.overridden(&other.origin, problem);
        }
        Ok(Some(fixed))
    }

    pub(super) fn overridden(&mut self, origin: &str, problem: String) {
        let remedy = format!("remove {origin}: a measured configuration cannot be overridden");
        self.faults.push(Fault::other(origin, problem, &remedy));
    }

    fn missing(&mut self, name: &str) {
        let (problem, remedy) = match (name, self.passed_on) {
            ("token", None) => (
                "No token id",
                "pass it as in synod node 1, or set SYNOD_TOKEN",
            ),
            ("token", Some(_)) => (
                "No token id",
                "add SYNOD_TOKEN: \"${SYNOD_TOKEN}\" to the service's environment",
            ),
            ("contract", None) => (
                "No contract address",
                "pass --contract, or run synod up for a local cluster",
            ),
            ("contract", Some(_)) => ("No contract address", "set contract in SYNOD_CONFIG"),
            _ => (
                "No data directory",
                "pass --data-dir, or set SYNOD_DATA_DIR",
            ),
        };
        let (flag, variables) = (flag(name), spec(name).variables().join(" or "));
        let origin = format!("missing: pass {flag} or set {variables}");
        self.origins.push((name.to_owned(), String::new(), origin));
        // A configuration file with errors may well set this option.
        let is_about_file = |fault: &Fault| fault.origin.starts_with("--config ");
        if !self.faults.iter().any(is_about_file) {
            self.faults
                .push(Fault::other(&flag, problem.to_owned(), remedy));
        }
    }
}
