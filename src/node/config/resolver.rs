//! Reads options and converts them to typed values. Each option is read once and recorded with its origin. An error
//! never stops the others from being read.

use super::forms::Form;
use super::measured::Measured;
use super::table::spec;
use super::{Fault, Origin, RawOptions};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

const DAY_MS: u64 = 86_400_000;

pub(super) struct Resolver<'a> {
    pub(super) args: &'a RawOptions,
    pub(super) env: &'a dyn Fn(&str) -> Option<String>,
    /// Set while a compose file is checked: the variables whose values are known only in the CVM.
    pub(super) passed_on: Option<&'a BTreeSet<String>>,
    pub(super) measured: Measured,
    pub(super) notices: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub faults: Vec<Fault>,
    pub origins: Vec<Origin>,
}

#[derive(Clone)]
pub(super) struct Value {
    pub text: String,
    pub origin: String,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(args: &'a RawOptions, env: &'a dyn Fn(&str) -> Option<String>) -> Self {
        Self {
            args,
            env,
            passed_on: None,
            measured: Measured::default(),
            notices: Vec::new(),
            warnings: Vec::new(),
            faults: Vec::new(),
            origins: Vec::new(),
        }
    }

    /// False while a compose file is checked, because the files that it names are in the CVM.
    pub(super) fn has_files(&self) -> bool {
        self.passed_on.is_none()
    }

    /// Runs first, because the file limits what flags and variables may say.
    pub(super) fn read_measured(&mut self) {
        let Some(file) = self.optional("config") else {
            return;
        };
        if !self.has_files() && !file.text.contains('\n') {
            let problem = "the node reads a value without a line break as a file path";
            let remedy = "write the options as a YAML block, after SYNOD_CONFIG: |";
            return self.reject(&file.origin, problem, remedy);
        }
        let (measured, faults) = Measured::read(&file.text);
        let origin = format!("[policy] in {}", measured.path);
        self.check_addresses(&origin, &measured.policy_strings.join("\n"));
        self.measured = measured;
        self.faults.extend(faults);
    }

    /// Only warns: earlier releases ignored checksums, and a measured configuration cannot be corrected at boot.
    pub(super) fn check_addresses(&mut self, origin: &str, text: &str) {
        let wrong = synod_input::wrong_checksums(text);
        self.warnings
            .extend(wrong.map(|why| format!("{origin}: {why}")));
    }

    /// Reports a value of the wrong form.
    pub(super) fn fault(&mut self, value: &Value, expected: &str, remedy: &str) {
        let fault = Fault::invalid(&value.origin, &value.text, expected, remedy);
        self.faults.push(fault);
    }

    /// Reports any other error.
    pub(super) fn reject(&mut self, origin: &str, problem: &str, remedy: &str) {
        let fault = Fault::other(origin, format!("{origin}: {problem}"), remedy);
        self.faults.push(fault);
    }

    /// Converts the value, and reports it if that fails. An option whose default is empty may be left empty.
    pub(super) fn convert<T>(
        &mut self,
        name: &'static str,
        (expected, remedy): (&str, &str),
        convert: impl FnOnce(&str) -> Option<T>,
    ) -> Option<T> {
        // An empty preempt-after turns preemption off.
        let value = match name == "preempt-after" || spec(name).default == Some("") {
            true => self.optional(name)?,
            false => self.value(name)?,
        };
        let converted = convert(&value.text);
        if converted.is_none() {
            self.fault(&value, expected, remedy);
        }
        converted
    }

    pub(super) fn parse<T: FromStr>(
        &mut self,
        name: &'static str,
        expected: &str,
        remedy: &str,
    ) -> Option<T> {
        self.convert(name, (expected, remedy), |text| text.parse().ok())
    }

    pub(super) fn number<T: TryFrom<u64>>(
        &mut self,
        name: &'static str,
        range: RangeInclusive<u64>,
    ) -> Option<T> {
        let (least, most) = (range.start(), range.end());
        let expected = match spec(name).form {
            Form::Size(unit) => format!("a size from {least} to {most} {}", unit.name()),
            _ => format!("a number from {least} to {most}"),
        };
        self.convert(name, (&expected, "choose one in that range"), |text| {
            let number = text.parse::<u64>().ok().filter(|it| range.contains(it))?;
            T::try_from(number).ok()
        })
    }

    pub(super) fn choice<T, const N: usize>(
        &mut self,
        name: &'static str,
        choices: [(&str, T); N],
    ) -> Option<T> {
        let words = choices.each_ref().map(|(word, _)| *word).join(" or ");
        self.convert(name, (&words, "choose one of these"), |text| {
            let chosen = choices.into_iter().find(|(word, _)| *word == text);
            chosen.map(|(_, meaning)| meaning)
        })
    }

    /// A duration of at most one day.
    pub(super) fn milliseconds(&mut self, name: &'static str) -> Option<u64> {
        self.milliseconds_in(name, 1..=DAY_MS)
    }

    pub(super) fn milliseconds_in(
        &mut self,
        name: &'static str,
        range_ms: RangeInclusive<u64>,
    ) -> Option<u64> {
        let seconds = |ms: &u64| Duration::from_millis(*ms).as_secs_f64();
        let (least, most) = (seconds(range_ms.start()), seconds(range_ms.end()));
        let expected = format!("from {least} to {most} seconds");
        let remedy = "write seconds, or a number with a unit, such as 1500ms or 5m";
        self.convert(name, (&expected, remedy), |text| {
            let ms = synod_input::duration(text).ok()?.as_millis();
            u64::try_from(ms).ok().filter(|ms| range_ms.contains(ms))
        })
    }

    pub(super) fn port(&mut self, name: &'static str, default: Option<u64>) -> Option<u16> {
        let faults = self.faults.len();
        let port = self.number::<u16>(name, 0..=65_535);
        if port.is_some() || self.faults.len() > faults {
            return port;
        }
        let default = default?;
        let port = u16::try_from(default).ok();
        if port.is_none() {
            let problem = format!("this token id gives port {default}, which is above 65535");
            let (origin, remedy) = (format!("default of --{name}"), format!("pass --{name}"));
            self.reject(&origin, &problem, &remedy);
        }
        port
    }

    pub(super) fn log_level(&mut self) -> Option<String> {
        let help = ("error, warn, info, debug or trace", "choose one of these");
        self.convert("log-level", help, |text| match text {
            "warning" => Some("warn".to_owned()),
            "error" | "warn" | "info" | "debug" | "trace" => Some(text.to_owned()),
            _ => None,
        })
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{Config, RawOptions};

    fn notices(options: &[(&'static str, &str)], env: &[(&str, &str)]) -> Vec<String> {
        let least = [
            ("token", "2"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "."),
        ];
        let raw = least.iter().chain(options);
        let raw = raw.map(|(name, text)| (*name, (*text).to_owned()));
        let env = |name: &str| {
            let found = env.iter().find(|(known, _)| *known == name);
            found.map(|(_, text)| (*text).to_owned())
        };
        let config = Config::resolve(&RawOptions(raw.collect()), &env).unwrap();
        config.notices
    }

    #[test]
    fn insecure_option_notice_names_its_source() {
        let root = "ab".repeat(32);
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("policy.toml").display().to_string();
        std::fs::write(&file, format!("insecure_simulator_root = \"{root}\"")).unwrap();
        let begins = |notices: Vec<String>, origin: &str| {
            let [notice] = notices.as_slice() else {
                panic!("one, found {notices:?}");
            };
            assert!(notice.starts_with(&format!("{origin}: ")), "{notice}");
        };
        let option = ("insecure-simulator-root", root.as_str());
        let of_file = format!("insecure_simulator_root in {file}");
        let peers = "insecure-unattested-peers";
        begins(notices(&[option], &[]), "--insecure-simulator-root");
        begins(notices(&[("policy", &file)], &[]), &of_file);
        // both: the option is what counts
        let both = [("policy", file.as_str()), option];
        begins(notices(&both, &[]), "--insecure-simulator-root");
        let variable = "SYNOD_INSECURE_SIMULATOR_ROOT";
        begins(notices(&[], &[(variable, &root)]), variable);
        begins(
            notices(&[(peers, "true")], &[]),
            "--insecure-unattested-peers",
        );
        assert!(notices(&[], &[]).is_empty());
    }

    #[test]
    fn kms_root_given_as_simulator_root_is_explained() {
        let kms_root = "0xd5e2b3fb7bf096bab88ba15dea21e439febbc53c";
        let raw = [("insecure-simulator-root", kms_root.to_owned())];
        let text = Config::resolve(&RawOptions(raw.into()), &|_| None)
            .expect_err("no root of quotes")
            .to_string();
        for part in [kms_root, "64 hex digits", "\"quote root\"", "KMS root"] {
            assert!(text.contains(part), "{part} is missing in {text}");
        }
    }
}
