//! `synod compose` and `synod compose-hash`: write or audit the `app-compose.json` that dstack measures, and print its hash.
//!
//! The same Docker Compose file always gives the same bytes: keys are sorted, and there are no spaces or dates. An existing
//! `app-compose.json` is hashed exactly as it is. Nothing is started, sent or signed.

mod audit;
mod docker;
mod guarantees;
#[cfg(test)]
mod tests;
mod unique;

#[cfg(feature = "operator")]
pub(crate) use docker::PERSISTENT_DATA;

use crate::args::{flag, read_file};
use anyhow::{Context, bail, ensure};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::io::Write;
use std::path::{Path, PathBuf};

const NAME: &str = "synod";
/// Docker keeps containers on the data disk and restarts them before dstack applies the compose file. A container of an earlier
/// compose file could then run under this file's hash. dstack runs this script before Docker starts. Named volumes are kept.
pub(crate) const INIT: &str = "rm -rf /var/lib/docker/containers";
/// dstack's own limit is larger.
const FILE_BYTES_MAX: u64 = 1 << 20;

pub(crate) fn command() -> Command {
    Command::new("compose")
        .about("Write or audit the app-compose.json that dstack measures, and print its hash")
        .arg(
            Arg::new("file")
                .required(true)
                .value_name("FILE")
                .help("A Docker Compose file to convert, or an app-compose.json to audit"),
        )
        .arg(flag("name", "NAME", "Name of the app; it is part of the hash").default_value(NAME))
        .arg(flag(
            "kms-id",
            "HEX",
            "Accept keys only from this KMS (key_provider_id: its root CA's public key, DER). An audited file must have this value",
        ))
        .arg(flag(
            "out",
            "PATH",
            "Where to write [default: app-compose.json beside FILE]",
        ))
        .after_help(
            "Examples:\n  synod compose app-compose.yaml    Validate the file and write app-compose.json\n  \
             synod compose app-compose.json    Audit an existing file",
        )
}

pub(crate) fn hash_command() -> Command {
    let file = Arg::new("file").required(true).value_name("FILE");
    Command::new("compose-hash")
        .about("Print only the compose hash; unlike compose, do not audit or validate the options")
        .arg(file.help("An app-compose.json, hashed byte for byte, or a Docker Compose file"))
}

pub(crate) fn show_hash(args: &ArgMatches) -> anyhow::Result<()> {
    let file = path(args, "file")?.context("no FILE is given")?;
    let shown = || file.display().to_string();
    let measured = match read(&file).with_context(shown)? {
        Input::Json(text) => audit::parse(&text).map(|_| text),
        Input::Yaml(text) => app_compose(NAME, None, &text),
    };
    let hash = hash(&measured.with_context(shown)?);
    Ok(writeln!(std::io::stdout(), "{hash}")?)
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let file = path(args, "file")?.context("no FILE is given")?;
    let shown = || file.display().to_string();
    let kms = args.get_one::<String>("kms-id").map(String::as_str);
    let text = match read(&file).with_context(shown)? {
        Input::Yaml(text) => text,
        Input::Json(text) => {
            for option in ["name", "out"] {
                if args.value_source(option) == Some(ValueSource::CommandLine) {
                    let warning = "has no effect, because an app-compose.json is only audited";
                    writeln!(std::io::stderr(), "warning: --{option} {warning}")?;
                }
            }
            let kms = kms.map(kms_id).transpose()?;
            return check_json(&text, kms.as_deref()).with_context(shown);
        }
    };
    let name = args.get_one::<String>("name").map_or("", String::as_str);
    let measured = app_compose(name, kms, &text).with_context(shown)?;
    for warning in docker::check_startup(&text).with_context(shown)? {
        writeln!(std::io::stderr(), "warning: docker_compose_file: {warning}")?;
    }
    warn_of_weaknesses(&measured)?;
    let beside = file.with_file_name("app-compose.json");
    let path = path(args, "out")?.unwrap_or(beside);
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
    Ok(crate::output::write(&format!(
        "written       {}\n\
         compose hash  {hash}\n\
         allow it      synod contract allow-compose {hash}   (by the contract's owner)\n\
         in a policy   {policy}{:14}os_image_hashes = []   # add digest.txt of the dstack image\n",
        path.display(),
        ""
    ))?)
}

/// Standard output gets only the hash, also for a file that fails. Findings go to standard error.
fn check_json(text: &str, kms_id: Option<&str>) -> anyhow::Result<()> {
    let report = audit::audit(text, kms_id)?;
    writeln!(std::io::stdout(), "{}", hash(text))?;
    warn_of_weaknesses(text)?;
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

fn warn_of_weaknesses(measured: &str) -> anyhow::Result<()> {
    let key = "docker_compose_file";
    let file = audit::parse(measured)?;
    let text = file.get(key).and_then(|it| it.as_str()).unwrap_or_default();
    if file.get("requirements").is_none_or(|it| it.is_null()) {
        let warning = "if the contract allows any device, a guest without TDX may get keys. `synod deploy` requires TDX";
        writeln!(std::io::stderr(), "warning: requirements: {warning}")?;
    }
    for warning in weaknesses(text) {
        writeln!(std::io::stderr(), "warning: {key}: {warning}")?;
    }
    Ok(())
}

fn weaknesses(yaml: &str) -> Vec<&'static str> {
    [docker::unpinned_sources(yaml), guarantees::warnings(yaml)].concat()
}

/// Fails unless this `app-compose.json` passes the audit. Returns the warnings.
#[cfg(feature = "operator")]
pub(crate) fn audited(text: &str, kms_id: &str) -> anyhow::Result<Vec<String>> {
    let report = audit::audit(text, Some(kms_id))?;
    let errors = Vec::from_iter(report.errors.iter().map(ToString::to_string));
    ensure!(errors.is_empty(), "{}", errors.join("; "));
    let yaml = audit::parse(text)?
        .remove("docker_compose_file")
        .unwrap_or_default();
    let weak = weaknesses(yaml.as_str().unwrap_or_default())
        .into_iter()
        .map(str::to_owned);
    Ok(report
        .warnings
        .iter()
        .map(ToString::to_string)
        .chain(weak)
        .collect())
}

/// The `key-provider` event of a guest under this KMS. Clients of release 0.2.0 match only this spelling.
pub(crate) fn key_provider(kms_id: &str) -> String {
    format!(r#"{{"name":"kms","id":"{kms_id}"}}"#)
}

fn path(args: &ArgMatches, name: &str) -> anyhow::Result<Option<PathBuf>> {
    let home = crate::variable("HOME");
    let read = |text: &String| synod_input::path(text, home.as_deref()).context(text.clone());
    args.get_one::<String>(name).map(read).transpose()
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

fn hash(text: &str) -> String {
    hex::encode(Sha256::digest(text))
}

/// The value of `--kms-id` as dstack writes it: lower-case hex without `0x`.
fn kms_id(typed: &str) -> anyhow::Result<String> {
    match crate::args::typed_hex(typed).ok() {
        Some(bytes) if crate::kms::compressed(&bytes).is_ok() => {
            bail!(
                "--kms-id is a secp256k1 key, probably k256Pubkey. Pass the caPubkey that kmsInfo() returns"
            )
        }
        Some(bytes) if !bytes.is_empty() => Ok(hex::encode(bytes)),
        _ => bail!("--kms-id {typed:?} is not hex. Pass the caPubkey that kmsInfo() returns"),
    }
}

/// The exact bytes.
pub(crate) fn app_compose(name: &str, kms: Option<&str>, text: &str) -> anyhow::Result<String> {
    let mut measured = json!({
        "allowed_envs": docker::check(text)?,
        "docker_compose_file": text,
        "gateway_enabled": true,
        "init_script": INIT,
        "kms_enabled": true,
        "manifest_version": 2,
        "name": name,
        // the log shows which wallet to adopt, and never holds a secret
        "public_logs": true,
        "public_sysinfo": false,
        "public_tcbinfo": true,
        "runner": "docker-compose",
        "secure_time": true,
    });
    if let Some(id) = kms {
        measured["key_provider_id"] = kms_id(id)?.into();
    }
    Ok(measured.to_string())
}
