//! Reads the TOML of `--config`. In a CVM this text is part of the compose file, which the hardware measures, while
//! flags and variables come from the host. The node therefore refuses to start if either contradicts it.
//!
//! A value with a line break is the text itself, and any other value is a path. Compose files pass the text in a
//! variable, because Docker Compose recreates a container when a variable changes, but not when only `configs` do.
//!
//! ```toml
//! chain-id = 8453                  # any option of `synod node`
//! contract = "0x5fbd…0aa3"
//! [policy]                         # see docs/policy.toml
//! compose_hashes = ["…"]
//! ```

use super::fault::{Fault, shortened};
use super::forms::Form;
use super::table::{OptionSpec, Secret, option_specs};
use std::collections::BTreeMap;
use std::io::Read;
use synod_attest::NodePolicy;
use toml::{Table, Value};

/// Size limit of a file that the configuration names, in bytes.
const LEN_MAX: u64 = 64 * 1024;
const QUOTE_ADDRESS: &str = "put the address in quotes";

/// The options that the file fixes.
#[derive(Default)]
pub(super) struct Measured {
    /// The file's name in messages.
    pub path: String,
    /// As written, not yet in canonical form.
    pub values: BTreeMap<&'static str, String>,
    /// The `[policy]` table.
    pub policy: Option<NodePolicy>,
    /// The strings of that table, in their own letter case.
    pub policy_strings: Vec<String>,
    /// The text was given directly, as a compose file does.
    inline: bool,
}

/// What is wrong, and what to do.
type Problem = (String, String);

impl Measured {
    /// Returns the valid entries, and a fault for each other one.
    pub(super) fn read(source: &str) -> (Self, Vec<Fault>) {
        let inline = source.contains('\n');
        let path = if inline {
            "the measured configuration"
        } else {
            source
        };
        let mut measured = Self {
            path: path.to_owned(),
            inline,
            ..Self::default()
        };
        let problems = match table(source, inline) {
            Ok(table) => measured.add_all(table),
            Err(problem) => vec![problem],
        };
        let origin = format!("--config {path}");
        let fault = |(problem, remedy): Problem| {
            Fault::other(&origin, format!("{path}: {problem}"), &remedy)
        };
        (measured, problems.into_iter().map(fault).collect())
    }

    fn add_all(&mut self, table: Table) -> Vec<Problem> {
        let mut spellings = BTreeMap::new();
        let mut add = |key: String, value: Value| -> Result<(), Problem> {
            let option = option(&key)?;
            if let Some(first) = spellings.insert(option.name, key.clone()) {
                let problem = format!("{first:?} and {key:?} are the same option");
                return Err((problem, "remove one of them".to_owned()));
            }
            self.add(option, value)
        };
        let entries = table.into_iter();
        entries
            .filter_map(|(key, value)| add(key, value).err())
            .collect()
    }

    fn add(&mut self, option: &OptionSpec, value: Value) -> Result<(), Problem> {
        let (name, form) = (option.name, option.form);
        let text = match value {
            Value::Table(table) if name == "policy" => {
                let remedy = "see docs/policy.toml for every field";
                let policy = NodePolicy::read(&table)
                    .map_err(|why| (format!("[policy]: {why}"), remedy.to_owned()))?;
                self.policy = Some(policy);
                let values = table.values().flat_map(|value| match value {
                    Value::Array(items) => items.as_slice(),
                    single => std::slice::from_ref(single),
                });
                self.policy_strings = values
                    .filter_map(Value::as_str)
                    .map(str::to_owned)
                    .collect();
                return Ok(());
            }
            Value::Array(items) if [Form::Words, Form::Urls].contains(&form) => {
                let items: Result<Vec<_>, _> =
                    items.iter().map(|item| scalar(option, item)).collect();
                format!("[{}]", items?.join(","))
            }
            value => scalar(option, &value)?,
        };
        // Only the text itself is measured. A file on a volume may be left over from another deployment.
        let names_file = name == "policy" || form == Form::PathOrContent && !text.contains('\n');
        let (problem, remedy) = if self.inline && names_file {
            let remedy = match name {
                "policy" => "write the policy in a [policy] table",
                _ => "write the PEM text itself",
            };
            ("names a file, whose content is not measured", remedy)
        } else if self.inline && form.uses_home(&text) {
            (
                "starts with ~, and HOME is not measured",
                "write the full path",
            )
        } else {
            self.values.insert(name, text);
            return Ok(());
        };
        Err((format!("{name} {problem}"), remedy.to_owned()))
    }
}

fn table(source: &str, inline: bool) -> Result<Table, Problem> {
    let text = match inline {
        true => synod_input::text(source.as_bytes()).map_err(|why| why.to_string()),
        false => file(source, synod_input::text),
    };
    let text = text.map_err(|why| {
        let remedy = "pass --config the path of a TOML file, or TOML text with a line break";
        (format!("cannot read the file: {why}"), remedy.to_owned())
    })?;
    text.parse().map_err(|why| syntax(&text, &why))
}

/// Gives the line's number but not its text, which may hold an API key.
fn syntax(text: &str, why: &toml::de::Error) -> Problem {
    let start = why.span().map_or(0, |span| span.start);
    let index = text.get(..start).unwrap_or(text).matches('\n').count();
    let line = text.lines().nth(index).unwrap_or_default();
    let is_hex = |part: &str| part.trim_start().to_ascii_lowercase().starts_with("0x");
    let (cause, remedy) = match line.split(['=', '[', ',']).any(is_hex) {
        true => ("TOML reads 0x… as a number", QUOTE_ADDRESS),
        false => (
            why.message().trim(),
            "write one option per line, with text in quotes, as in heartbeat-timeout = \"10s\"",
        ),
    };
    let problem = format!(
        "line {} is not valid: {}",
        index + 1,
        cause.replace('\n', " ")
    );
    (problem, remedy.to_owned())
}

/// The option that a key names.
fn option(key: &str) -> Result<&'static OptionSpec, Problem> {
    let wanted = synod_input::key(key);
    let (problem, remedy) = match option_specs().find(|spec| spec.name == wanted) {
        Some(spec) if spec.name == "config" => (
            "cannot be set in a configuration file",
            "remove it".to_owned(),
        ),
        Some(spec) if spec.secret == Secret::Value => (
            "is a secret, and a measured file is public",
            format!("set {} instead", spec.variable),
        ),
        Some(spec) => return Ok(spec),
        None => {
            let remedy = match synod_input::suggest(key, option_specs().map(|spec| spec.name)) {
                Some(name) => format!("write {name} if you meant that"),
                None => "see synod node --help for the options".to_owned(),
            };
            ("is not an option", remedy)
        }
    };
    Err((format!("{:?} {problem}", shortened(key)), remedy))
}

/// The value as a flag would give it.
fn scalar(option: &OptionSpec, value: &Value) -> Result<String, Problem> {
    let (name, form) = (option.name, option.form);
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Integer(_) if form == Form::Hex || name == "http-keys" => Err((
            format!("TOML reads {name} as a number"),
            QUOTE_ADDRESS.to_owned(),
        )),
        Value::Integer(number) => Ok(number.to_string()),
        Value::Float(number) => Ok(number.to_string()),
        Value::Boolean(truth) => Ok(truth.to_string()),
        Value::Datetime(_) | Value::Array(_) | Value::Table(_) => Err((
            format!("{name} cannot be a TOML {}", value.type_str()),
            "write one string, number or boolean".to_owned(),
        )),
    }
}

/// Reads and decodes a file that the configuration names.
pub(super) fn file(
    path: &str,
    decode: fn(&[u8]) -> Result<String, synod_input::Error>,
) -> Result<String, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(LEN_MAX + 1).read_to_end(&mut bytes))
        .map_err(|why| why.to_string())?;
    if bytes.len() as u64 > LEN_MAX {
        return Err(format!("it is larger than {LEN_MAX} bytes"));
    }
    decode(&bytes).map_err(|why| why.to_string())
}

#[cfg(test)]
mod tests {
    use crate::config::tests::{none, raw};
    use crate::config::{Config, Faults};

    fn file(text: &str) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().expect("scratch");
        std::fs::write(file.path(), text).expect("scratch");
        file
    }

    fn resolve(
        text: &str,
        more: &[(&'static str, &str)],
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Config, Faults> {
        let file = file(text);
        let path = file.path().display().to_string();
        Config::resolve(
            &raw(&[&[("config", path.as_str())][..], more].concat()),
            env,
        )
    }

    const TEXT: &str = "chain-id = 1\ntransport = \"link\"\n[policy]\nmax_age_s = 7\n";

    #[test]
    fn measured_options_cannot_be_overridden() {
        let config = resolve(TEXT, &[], &none).expect("complete");
        assert_eq!((config.chain_id, config.policy.max_age_s), (1, 7));
        // saying the same, or nothing, is no contradiction
        let same = |name: &str| match name {
            "SYNOD_CHAIN_ID" => Some("1".to_owned()),
            "SYNOD_TRANSPORT" => Some(String::new()),
            _ => None,
        };
        resolve(TEXT, &[], &same).expect("nothing else is said");

        let forged = |name: &str| match name {
            "SYNOD_CHAIN_ID" => Some("31337".to_owned()),
            "SYNOD_POLICY" => Some("/tmp/policy.toml".to_owned()),
            _ => None,
        };
        let Faults(faults) =
            resolve(TEXT, &[("transport", "udp")], &forged).expect_err("three forgeries");
        let origins: Vec<_> = faults.iter().map(|fault| fault.origin.as_str()).collect();
        assert_eq!(origins, ["SYNOD_CHAIN_ID", "--transport", "SYNOD_POLICY"]);
        for fault in &faults {
            assert!(fault.remedy.contains("measured"), "{fault}");
        }
    }

    #[test]
    fn a_file_with_an_unknown_or_malformed_option_is_refused_with_all_its_faults() {
        let text = "chain-ib = 1\nconfig = \"x\"\nhost = [1, 2]\n[policy]\nmax_age = 7\n";
        let Faults(faults) = resolve(text, &[], &none).expect_err("four faults");
        let told = faults.iter().map(ToString::to_string).collect::<String>();
        for part in ["chain-ib", "chain-id", "\"config\"", "array", "max_age"] {
            assert!(told.contains(part), "{part} is missing in {told}");
        }
        for text in ["chain-id", "= 1"] {
            assert!(resolve(text, &[], &none).is_err(), "{text}");
        }
        let none_there = raw(&[("config", "/nowhere/node.toml")]);
        assert!(Config::resolve(&none_there, &none).is_err());
    }

    #[test]
    fn endpoint_override_error_hides_the_api_key() {
        let env = |name: &str| {
            (name == "SYNOD_RPC").then(|| "https://u:secret@rpc.example/secret".to_owned())
        };
        let text = "rpc = \"https://rpc.example/hidden\"\n";
        let why = resolve(text, &[], &env)
            .expect_err("another path")
            .to_string();
        assert!(why.contains("SYNOD_RPC"), "{why}");
        assert!(!why.contains("secret") && !why.contains("hidden"), "{why}");
    }

    #[test]
    fn inline_config_works_like_a_file() {
        let args = raw(&[("config", TEXT)]);
        let config = Config::resolve(&args, &none).expect("complete");
        assert_eq!((config.chain_id, config.policy.max_age_s), (1, 7));
        let forged = raw(&[("config", TEXT), ("chain-id", "2")]);
        let why = Config::resolve(&forged, &none).expect_err("another chain");
        assert!(
            why.to_string().contains("the measured configuration"),
            "{why}"
        );
        assert!(crate::check_measured("chain-id = 1\n").is_ok());
        assert!(crate::check_measured("chain-ib = 1\n").is_err());
    }
}
