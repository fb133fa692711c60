//! `synod compose` and `synod compose-hash`: write or audit the `app-compose.json` that dstack measures, and print its hash.
//!
//! The same Docker Compose file always gives the same bytes: keys are sorted, and there are no spaces or dates. An existing
//! `app-compose.json` is hashed exactly as it is. Nothing is started, sent or signed.

pub mod application;
mod audit;
mod disclosure;
mod docker;
mod guarantees;
#[cfg(test)]
mod tests;
mod unique;
mod variables;

pub use docker::PERSISTENT_DATA;
pub use variables::Variables;

use anyhow::{Context, bail, ensure};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::collections::BTreeSet;
use std::io::Write;
use std::path::{Path, PathBuf};
use synod_command::files::read_file;

/// The default name of the app.
pub const NAME: &str = "synod";
/// Docker keeps containers on the data disk and restarts them before dstack applies the compose file. A container of an earlier
/// compose file could then run under this file's hash. dstack runs this script before Docker starts. Named volumes are kept.
pub const INIT: &str = "rm -rf /var/lib/docker/containers";
/// Why a file must name its KMS, except on the development chain.
pub const UNPINNED_KMS: &str = "the host could boot the guest under its own KMS, and change the code on its disk. Pass --kms-id";
/// dstack's own limit is larger.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The options of `synod compose`, as the user typed them.
pub struct Options<'a> {
    pub file: &'a str,
    pub name: Option<&'a str>,
    pub kms_id: Option<&'a str>,
    pub out: Option<&'a str>,
    /// The paths of items that the owner of an application has disclosed.
    pub disclosed: &'a [String],
}

/// The compose hash of an `app-compose.json`. For a Docker Compose file, it is that of the output beside it, if any.
pub fn hash_of(file: &str) -> anyhow::Result<String> {
    let file = path(file)?;
    let shown = || file.display().to_string();
    let measured = match read(&file).with_context(shown)? {
        Input::Json(text) => audit::parse(&text).map(|_| text),
        Input::Yaml(text) => match measured_in(&file.with_file_name("app-compose.json"), &text) {
            Some(measured) => Ok(measured),
            None if application::is_application(&text) => {
                application_compose(NAME, None, Logs::Private, &text)
            }
            None => app_compose(NAME, None, &text),
        },
    };
    Ok(hash(&measured.with_context(shown)?))
}

/// Converts a Docker Compose file, or audits an `app-compose.json`, and prints the result.
pub fn run(options: &Options<'_>) -> anyhow::Result<()> {
    let file = path(options.file)?;
    let shown = || file.display().to_string();
    let kms = options.kms_id;
    let text = match read(&file).with_context(shown)? {
        Input::Yaml(text) => text,
        Input::Json(text) => {
            for (option, value) in [("name", options.name), ("out", options.out)] {
                if value.is_some() {
                    let warning = "has no effect, because an app-compose.json is only audited";
                    writeln!(std::io::stderr(), "warning: --{option} {warning}")?;
                }
            }
            let kms = kms.map(kms_id).transpose()?;
            return check_json(&text, kms.as_deref(), options.disclosed).with_context(shown);
        }
    };
    let name = options.name.unwrap_or(NAME);
    let beside = file.with_file_name("app-compose.json");
    let path = options.out.map_or(Ok(beside), path)?;
    if application::is_application(&text) {
        return write_application(options, &text, &path).with_context(shown);
    }
    ensure!(
        options.disclosed.is_empty(),
        "--disclosed is for the file of a whole application. Remove it"
    );
    let measured = unless_reordered(app_compose(name, kms, &text).with_context(shown)?, &path);
    for warning in docker::check_startup(&text).with_context(shown)? {
        writeln!(std::io::stderr(), "warning: docker_compose_file: {warning}")?;
    }
    let mut omissions = warn_of_weaknesses(&measured)?;
    if kms.is_none() && !guarantees::is_development(&text) {
        omissions.push(UNPINNED_KMS);
    }
    ensure!(
        omissions.is_empty(),
        "{} is not safe to deploy:\n  {}",
        shown(),
        omissions.join("\n  ")
    );
    writeln!(std::io::stderr(), "{}", variables_of(&measured).line())?;
    std::fs::write(&path, &measured).with_context(|| format!("cannot write {}", path.display()))?;
    let hash = hash(&measured);
    let mut policy = format!("compose_hashes = [\"{hash}\"]\n");
    if let Some(contract) = guarantees::options(&text).get("contract") {
        policy += &format!(
            "{:14}app_ids = [\"{contract}\"]   # if the contract is the app id\n",
            ""
        );
    }
    if let Some(id) = kms {
        policy += &format!(
            "{:14}key_providers = ['{}']\n",
            "",
            key_provider(&kms_id(id)?)
        );
    }
    Ok(synod_command::output::write(&format!(
        "written       {}\n\
         compose hash  {hash}\n\
         allow it      synod contract allow-compose {hash}   (by the contract owner)\n\
         in a policy   {policy}{:14}os_image_hashes = []   # add digest.txt of the dstack image\n",
        path.display(),
        ""
    ))?)
}

/// An existing file stays if it has this text, because `synod compose protect` may have given it stricter keys.
fn write_application(options: &Options<'_>, text: &str, path: &Path) -> anyhow::Result<()> {
    let shown = path.display();
    if let Some(measured) = measured_in(path, text) {
        writeln!(
            std::io::stderr(),
            "{shown} already has this file, so it is only audited. To write it again, remove it."
        )?;
        let kms = options.kms_id.map(kms_id).transpose()?;
        return check_json(&measured, kms.as_deref(), options.disclosed);
    }
    let name = options.name.unwrap_or(NAME);
    let measured = application_compose(name, options.kms_id, Logs::Private, text)?;
    check_json(&measured, None, options.disclosed)?;
    std::fs::write(path, measured).with_context(|| format!("cannot write {shown}"))?;
    Ok(writeln!(std::io::stderr(), "Wrote {shown}.")?)
}

/// The `app-compose.json` at `path`, if its Docker Compose file is `yaml`.
fn measured_in(path: &Path, yaml: &str) -> Option<String> {
    // Reading `--out /dev/stdout` would block.
    let Some(Ok(Input::Json(text))) = path.is_file().then(|| read(path)) else {
        return None;
    };
    let keys = audit::parse(&text).ok()?;
    (keys.get("docker_compose_file")?.as_str()? == yaml).then_some(text)
}

/// Standard output gets only the hash, also for a file that fails. Findings go to standard error.
fn check_json(text: &str, kms_id: Option<&str>, disclosed: &[String]) -> anyhow::Result<()> {
    let mut report = audit::audit(text, kms_id)?;
    writeln!(std::io::stdout(), "{}", hash(text))?;
    for file in disclosed {
        if let Err(why) = disclosure::check(&path(file)?, &report.files, &mut report.summary) {
            report.errors.push(audit::Finding::new(
                "--disclosed",
                format!("{file}: {why:#}"),
            ));
        }
    }
    let omissions = warn_of_weaknesses(text)?.into_iter();
    report
        .errors
        .extend(omissions.map(|it| audit::Finding::new("docker_compose_file", it)));
    if is_unpinned_node(text)? {
        report
            .errors
            .push(audit::Finding::new("key_provider_id", UNPINNED_KMS));
    }
    for line in report.summary.iter().chain([&report.variables.line()]) {
        writeln!(std::io::stderr(), "{}", synod_command::output::plain(line))?;
    }
    for (level, findings) in [("warning", &report.warnings), ("error", &report.errors)] {
        for finding in findings {
            writeln!(std::io::stderr(), "{level}: {finding}")?;
        }
    }
    ensure!(
        report.errors.is_empty(),
        "the audit failed. Fix the errors above, and do not allow this hash"
    );
    Ok(writeln!(std::io::stderr(), "The audit passed.")?)
}

/// Whether this is a node's file that names no KMS, outside the development chain.
fn is_unpinned_node(measured: &str) -> anyhow::Result<bool> {
    let file = audit::parse(measured)?;
    let text = |key| file.get(key).and_then(|it| it.as_str()).unwrap_or_default();
    let yaml = text("docker_compose_file");
    Ok(text("key_provider_id").is_empty()
        && !application::is_application(yaml)
        && !guarantees::is_development(yaml))
}

/// Prints the weaknesses of a node's file, except those that fail the audit, which it returns.
fn warn_of_weaknesses(measured: &str) -> anyhow::Result<Vec<&'static str>> {
    let key = "docker_compose_file";
    let file = audit::parse(measured)?;
    let text = file.get(key).and_then(|it| it.as_str()).unwrap_or_default();
    if application::is_application(text) {
        return Ok(Vec::new());
    }
    if file.get("requirements").is_none_or(|it| it.is_null()) {
        let warning = "if the contract allows any device, a guest without TDX may get keys. `synod deploy` requires TDX";
        writeln!(std::io::stderr(), "warning: requirements: {warning}")?;
    }
    let (warnings, errors) = match guarantees::is_development(text) {
        true => (weaknesses(text), Vec::new()),
        false => {
            let omissions = guarantees::open_variables(text)
                .into_iter()
                .chain(guarantees::omissions(text));
            (guarantees::warnings(text), omissions.collect())
        }
    };
    for warning in warnings {
        writeln!(std::io::stderr(), "warning: {key}: {warning}")?;
    }
    Ok(errors)
}

fn weaknesses(yaml: &str) -> Vec<&'static str> {
    match application::is_application(yaml) {
        true => Vec::new(),
        false => [guarantees::omissions(yaml), guarantees::warnings(yaml)].concat(),
    }
}

/// Fails unless this `app-compose.json` passes the audit. Returns its unsafe choices and the warnings. These include
/// the protections that a node's file omits, because `synod deploy` and `synod verify` also describe clusters that run an
/// older file.
pub fn audited(text: &str, kms_id: &str) -> anyhow::Result<Vec<String>> {
    let report = audit::audit(text, Some(kms_id))?;
    let errors = Vec::from_iter(report.errors.iter().map(ToString::to_string));
    ensure!(errors.is_empty(), "{}", errors.join("; "));
    let yaml = audit::parse(text)?
        .remove("docker_compose_file")
        .unwrap_or_default();
    let weak = weaknesses(yaml.as_str().unwrap_or_default())
        .into_iter()
        .map(str::to_owned);
    let choices = report.summary.iter().filter_map(|it| {
        let labels = [
            (application::UNSAFE, "x-synod"),
            (application::ACCESS, application::ACCESS),
            (application::UNAUDITED, application::UNAUDITED),
        ];
        let (choice, label) = labels
            .iter()
            .find_map(|own| Some((it.strip_prefix(own.0)?.trim_start(), own.1)))?;
        Some(synod_command::output::plain(&format!("{label}: {choice}")))
    });
    let warnings = report.warnings.iter().map(ToString::to_string);
    Ok(choices.chain(warnings).chain(weak).collect())
}

/// Whether a host can set the variables of this `app-compose.json`.
pub fn variables_of(text: &str) -> Variables {
    audit::audit(text, None).map_or(Variables::Unknown, |report| report.variables)
}

/// The `key-provider` event of a guest under this KMS. Clients of release 0.2.0 match only this spelling.
pub fn key_provider(kms_id: &str) -> String {
    format!(r#"{{"name":"kms","id":"{kms_id}"}}"#)
}

fn path(text: &str) -> anyhow::Result<PathBuf> {
    synod_input::path(text, synod_command::variable("HOME").as_deref()).context(text.to_owned())
}

enum Input {
    /// The file's exact bytes, because they are hashed.
    Json(String),
    /// UTF-8 with LF line endings, so that the hash does not depend on the editor that saved the file.
    Yaml(String),
}

fn read(file: &Path) -> anyhow::Result<Input> {
    let bytes = read_file(file, FILE_BYTES_MAX)?;
    ensure!(
        bytes.len() as u64 <= FILE_BYTES_MAX,
        "the file is larger than the limit of {FILE_BYTES_MAX} bytes"
    );
    decode(file, bytes)
}

fn decode(file: &Path, bytes: Vec<u8>) -> anyhow::Result<Input> {
    let text = synod_input::text(&bytes)?;
    if !is_json(file, &text) {
        return Ok(Input::Yaml(text));
    }
    let exact = String::from_utf8(bytes)
        .ok()
        .filter(|it| !it.contains('\0'));
    exact.map(Input::Json).context(
        "the file is UTF-16, which dstack cannot parse and which changes the hash. Save it as UTF-8",
    )
}

/// A `.json` file that is not a valid Docker Compose file counts too, so that its error is about JSON.
fn is_json(file: &Path, text: &str) -> bool {
    let named_json = file.extension().is_some_and(|it| it == "json");
    text.trim_start().starts_with('{') || named_json && docker::check(text).is_err()
}

pub fn hash(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// The value of `--kms-id` as dstack writes it: lower-case hex without `0x`.
fn kms_id(typed: &str) -> anyhow::Result<String> {
    match synod_command::parse::typed_hex(typed).ok() {
        Some(bytes) if synod_command::kms::compressed(&bytes).is_ok() => {
            bail!(
                "--kms-id is a secp256k1 key, probably k256Pubkey. Pass the caPubkey that kmsInfo() returns"
            )
        }
        Some(bytes) if !bytes.is_empty() => Ok(hex::encode(bytes)),
        _ => bail!("--kms-id {typed:?} is not hex. Pass the caPubkey that kmsInfo() returns"),
    }
}

/// Keeps the bytes of an existing file that has the same content, because any others would be an upgrade.
pub fn unless_reordered(new: String, path: &Path) -> String {
    let content = |text: &str| serde_json::from_str::<serde_json::Value>(text).ok();
    let old = std::fs::read_to_string(path).ok();
    old.filter(|it| content(it) == content(&new)).unwrap_or(new)
}

/// The exact bytes.
pub fn app_compose(name: &str, kms: Option<&str>, text: &str) -> anyhow::Result<String> {
    // The log shows which wallet to adopt, and never holds a secret.
    Ok(manifest(name, kms, Logs::Public, &docker::check(text)?, text)?.to_string())
}

/// Whether anybody can read the containers' logs through dstack.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Logs {
    Public,
    Private,
}

/// The exact bytes for an application's Docker Compose file. This does not audit it.
pub fn application_compose(
    name: &str,
    kms: Option<&str>,
    logs: Logs,
    text: &str,
) -> anyhow::Result<String> {
    let review = application::review(text);
    let mut measured = manifest(name, kms, logs, &review.variables, text)?;
    if let Some(platforms) = review.platforms {
        measured["manifest_version"] = "3".into();
        measured["requirements"] = json!({ "platforms": platforms });
        // Without the key, Phala Cloud adds a script of its own.
        measured["pre_launch_script"] = "".into();
        measured.sort_all_objects();
    }
    Ok(measured.to_string())
}

fn manifest(
    name: &str,
    kms: Option<&str>,
    logs: Logs,
    variables: &BTreeSet<String>,
    text: &str,
) -> anyhow::Result<serde_json::Value> {
    let mut measured = json!({
        "allowed_envs": variables,
        "docker_compose_file": text,
        "gateway_enabled": true,
        "init_script": INIT,
        "kms_enabled": true,
        "manifest_version": 2,
        "name": name,
        "public_logs": logs == Logs::Public,
        "public_sysinfo": false,
        "public_tcbinfo": true,
        "runner": "docker-compose",
        "secure_time": true,
    });
    if let Some(id) = kms {
        measured["key_provider_id"] = kms_id(id)?.into();
    }
    // dstack's SDKs compute the hash over sorted keys.
    measured.sort_all_objects();
    Ok(measured)
}
