//! Checks a Docker Compose file: nothing that decides what the node runs or trusts may be left to the host.
//!
//! The file has one service and only the keys that [`Service`] lists, so nothing is built, read from another file or mounted from
//! the host. Values are literals. dstack does not measure variables, so only those in [`per_node`] may be passed on, each under its
//! own name.

use super::application::syntax::is_secret_reference;
use anyhow::{Context, bail, ensure};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use synod_attest::variables::SECRET_VARIABLE;
use synod_node::Origin;

/// The Dockerfile sets this variable, unless the compose file does.
const IMAGE_DATA_DIR: (&str, &str) = ("SYNOD_DATA_DIR", "/data");
/// The container may mount only this path of the guest, and [`PERSISTENT_DATA`].
const SOCKET: &str = "/var/run/dstack.sock:/var/run/dstack.sock";
/// A folder on the same encrypted disk as Docker's volumes, for a platform whose init script erases those.
pub const PERSISTENT_DATA: &str = "/dstack/persistent/synod:/data";

type Volumes = BTreeMap<String, Option<BTreeMap<String, String>>>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    services: BTreeMap<String, Service>,
    #[serde(default)]
    volumes: Volumes,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Service {
    image: String,
    #[serde(default)]
    environment: BTreeMap<String, String>,
    #[serde(default)]
    volumes: Vec<String>,
    // these affect how the container runs, not which code runs
    #[serde(default)]
    restart: String,
    #[serde(default)]
    user: String,
    #[serde(default)]
    network_mode: String,
    #[serde(default)]
    ports: Vec<String>,
    #[serde(default)]
    stop_grace_period: String,
    #[serde(default, rename = "read_only")]
    _read_only: bool,
    #[serde(default)]
    cap_drop: Vec<String>,
    #[serde(default)]
    security_opt: Vec<String>,
    logging: Option<Logging>,
}

/// Limits Docker's own log files. Other drivers and options could send the log elsewhere.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Logging {
    driver: String,
    #[serde(default)]
    options: BTreeMap<String, String>,
}

impl Logging {
    fn check(&self) -> anyhow::Result<()> {
        ensure!(
            ["json-file", "local"].contains(&self.driver.as_str()),
            "logging driver {:?} is not supported. Write json-file or local",
            self.driver
        );
        for (name, value) in &self.options {
            ensure!(
                ["max-size", "max-file"].contains(&name.as_str()) && !value.contains('$'),
                "logging option {name:?} cannot be {value:?}. Set only max-size and max-file, to literal values"
            );
        }
        Ok(())
    }
}

/// Variables that differ between the nodes of a cluster and that the host may set.
pub(super) fn per_node() -> Vec<String> {
    let specs = synod_node::config::option_specs().filter(|spec| spec.host_may_set);
    let names: BTreeSet<_> = specs.flat_map(|spec| spec.variables()).collect();
    names.into_iter().collect()
}

/// Returns the variables that the file passes on to the node.
pub(super) fn check(text: &str) -> anyhow::Result<BTreeSet<String>> {
    let (service, volumes) = parse(text)?;
    service.check(&volumes)
}

/// Runs the node's own validation on the environment that the file gives it, and returns warnings.
pub(super) fn check_startup(text: &str) -> anyhow::Result<Vec<String>> {
    let mut unknown = check(text)?;
    let (service, _) = parse(text)?;
    let literals = service.literals(&unknown);
    // Another image may set another directory, so a difference is only a warning.
    let (variable, directory) = IMAGE_DATA_DIR;
    unknown.insert(variable.to_owned());
    let values = synod_node::config::check_deployment(&literals, &unknown)?;
    let mut warnings: Vec<String> = literals
        .keys()
        .filter_map(|name| synod_node::config::unknown_variable(name))
        .chain(synod_input::wrong_checksums(text).map(|why| why.to_string()))
        .collect();
    let differs = |(name, value, _): &Origin| name == "data-dir" && value != directory;
    if !literals.contains_key(variable) && values.iter().any(differs) {
        warnings.push(format!(
            "data-dir contradicts {variable}={directory}, which the Synod image sets, so the node will not start. \
             Set {variable} to the same directory"
        ));
    }
    let stays_out = |(name, value, _): &Origin| name == "auto-restart" && value == "true";
    if ["always", "unless-stopped"].contains(&service.restart.as_str())
        && !values.iter().any(stays_out)
    {
        warnings.push(format!(
            "with restart: {}, a node that has left registers again at once. Add SYNOD_AUTO_RESTART: \"true\" to its \
             environment",
            service.restart
        ));
    }
    Ok(warnings)
}

/// The options of a valid file that have a value, by name. A gateway that the host must name counts too.
pub(super) fn options(text: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let (service, volumes) = parse(text)?;
    let mut unknown = service.check(&volumes)?;
    let literals = service.literals(&unknown);
    unknown.insert(IMAGE_DATA_DIR.0.to_owned());
    let values = synod_node::config::check_deployment(&literals, &unknown)?.into_iter();
    let gateway = service
        .environment
        .get("SYNOD_GATEWAY")
        .filter(|it| !it.ends_with(":-}"));
    let all = values
        .map(|(name, value, _)| (name, value))
        .chain(gateway.map(|it| ("gateway".to_owned(), it.clone())));
    Ok(all.filter(|(_, value)| !value.is_empty()).collect())
}

pub(super) fn one_endpoint_decides_delay(text: &str) -> bool {
    let config = parse(text)
        .ok()
        .and_then(|mut it| it.0.environment.remove("SYNOD_CONFIG"));
    config.is_some_and(|it| synod_node::config::one_endpoint_decides_delay(&it))
}

/// The sources of trust that a valid file leaves to the host.
pub(super) fn unpinned_sources(text: &str) -> Vec<&'static str> {
    let Ok((Service { environment, .. }, _)) = parse(text) else {
        return Vec::new();
    };
    let config = environment.get("SYNOD_CONFIG");
    let measured = config.and_then(|text| synod_node::config::measured_options(text).ok());
    let is_fixed = |option: &str, variable: &str| {
        let literal =
            |value: &String| !synod_input::list(value).is_empty() && !passed_on(variable, value);
        measured.iter().flatten().any(|name| *name == option)
            || environment.get(variable).is_some_and(literal)
    };
    let mut warnings = Vec::new();
    if !is_fixed("rpc", "SYNOD_RPC") && !is_fixed("rpc-hosts", "SYNOD_RPC_HOSTS") {
        warnings.push(
            "the host can choose the RPC endpoint, and with it the node's view of members and time. Set rpc-hosts in SYNOD_CONFIG",
        );
    }
    if !is_fixed("collateral", "SYNOD_COLLATERAL") {
        warnings.push(
            "hosts can choose which of Intel's collateral the node sees, and so delay a TCB update. Set collateral in SYNOD_CONFIG",
        );
    }
    warnings
}

fn parse(text: &str) -> anyhow::Result<(Service, Volumes)> {
    // YAML parsers disagree on these line breaks, so one could hide a key inside a comment
    let breaks =
        |c: char| c.is_control() && c != '\n' || "\u{85}\u{2028}\u{2029}\u{feff}".contains(c);
    if let Some(index) = text.split('\n').position(|line| line.contains(breaks)) {
        bail!(
            "line {} of the compose file contains a control character, such as a tab or a carriage return. Use spaces \
             and \\n line endings",
            index + 1
        );
    }
    let written = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    if let Some(line) = written.into_iter().find(|line| line.contains("REPLACE")) {
        bail!("a REPLACE placeholder is left. Fill it in: {}", line.trim());
    }
    let options = serde_saphyr::options! {
        merge_keys: serde_saphyr::options::MergeKeyPolicy::Error,
        with_snippet: false,
    };
    let parsed: File =
        serde_saphyr::from_str_with_options(text, options).map_err(|why| explain(&why))?;
    let count = parsed.services.len();
    let mut services = parsed.services.into_values();
    let (Some(service), None) = (services.next(), services.next()) else {
        bail!(
            "expected one service, found {count}. Another service could also use the guest agent's socket"
        );
    };
    Ok((service, parsed.volumes))
}

fn explain(why: &serde_saphyr::Error) -> anyhow::Error {
    match why {
        serde_saphyr::Error::SerdeUnknownField {
            field,
            expected,
            location,
            ..
        } => {
            let meant = synod_input::suggest(field, expected.iter().copied());
            let or_rename = meant.map_or_else(String::new, |key| format!(" or write {key:?}"));
            anyhow::anyhow!(
                "line {}: the key {field:?} is not allowed, so remove it{or_rename}",
                location.line()
            )
        }
        _ => {
            // The parser's advice is for Rust programmers.
            let null = "cannot deserialize null into string; use Option<String>";
            let why = why.to_string().replace(null, "a value is missing");
            anyhow::anyhow!("the compose file is malformed: {why}")
        }
    }
}

impl Service {
    fn literals(&self, passed_on: &BTreeSet<String>) -> BTreeMap<String, String> {
        let fixed = self
            .environment
            .iter()
            .filter(|(name, _)| !passed_on.contains(*name));
        fixed
            .map(|(name, value)| (name.clone(), value.replace("$$", "$")))
            .collect()
    }

    fn check(&self, volumes: &Volumes) -> anyhow::Result<BTreeSet<String>> {
        let digest = self.image.split_once("@sha256:").map(|(_, digest)| digest);
        ensure!(
            digest.is_some_and(|digest| digest.len() == 64 && hex::decode(digest).is_ok()),
            "image {} is not pinned. Name it by digest: name@sha256:…",
            self.image
        );
        let fixed = [
            &self.image,
            &self.restart,
            &self.user,
            &self.network_mode,
            &self.stop_grace_period,
        ];
        let lists = [
            &self.volumes,
            &self.ports,
            &self.cap_drop,
            &self.security_opt,
        ];
        let options = volumes.values().flatten().flat_map(BTreeMap::values);
        let literals = fixed.into_iter().chain(lists.into_iter().flatten());
        for literal in literals.chain(options) {
            ensure!(
                !literal.contains('$'),
                "{literal} uses a variable, which the host could set. Write a literal value"
            );
        }
        ensure!(
            ["", "host", "bridge", "default"].contains(&self.network_mode.as_str()),
            "a node cannot run with network_mode {:?}. Write host or bridge",
            self.network_mode
        );
        self.logging.iter().try_for_each(Logging::check)?;
        for mount in &self.volumes {
            let named = mount
                .split_once(':')
                .is_some_and(|(name, _)| is_volume_name(name) && volumes.contains_key(name));
            ensure!(
                named || mount == SOCKET || mount == PERSISTENT_DATA,
                "the content of mount {mount} is not measured. Mount only {SOCKET}, {PERSISTENT_DATA} and named volumes of this file"
            );
        }
        let mut open = BTreeSet::new();
        for (name, value) in &self.environment {
            ensure!(
                name != SECRET_VARIABLE || is_secret_reference(value),
                "this file is public, so it must not hold the secret. Write {name}: \"${{{name}:-}}\""
            );
            if passed_on(name, value) && per_node().contains(name) {
                open.insert(name.clone());
                continue;
            }
            ensure!(
                !value.replace("$$", "").contains('$'),
                "{name} is {value:?}, which the host could set. Write a literal value. Only these may be passed on, under their own name: {}",
                per_node().join(", ")
            );
            if name == "SYNOD_CONFIG" {
                synod_node::check_measured(value).context("SYNOD_CONFIG")?;
            }
        }
        Ok(open)
    }
}

/// Docker Compose reads a source such as `.` or `/` as a path of the guest, even if a volume has that name.
fn is_volume_name(name: &str) -> bool {
    !name.starts_with(['.', '~']) && !name.contains(['/', '\\'])
}

/// `${NAME}`, `${NAME:?…}` or `${NAME:-…}`, and nothing before or after it.
fn passed_on(name: &str, value: &str) -> bool {
    let inner = value
        .strip_prefix("${")
        .and_then(|rest| rest.strip_suffix('}'));
    let rest = inner.and_then(|inner| inner.strip_prefix(name));
    rest.is_some_and(|rest| {
        let more = rest.strip_prefix(":?").or_else(|| rest.strip_prefix(":-"));
        (rest.is_empty() || more.is_some()) && !rest.contains(['$', '{', '}'])
    })
}
