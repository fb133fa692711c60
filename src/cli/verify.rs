//! The options of `synod verify`. They are validated, and their files are read, before anything is contacted.

use super::tls;
use crate::args::{
    address_or_warn, fixed, read_file, switch, typed_path, value, warn_of_checksums,
};
use crate::operate::agent::report_data;
use anyhow::{Context, anyhow, ensure};
use clap::{Arg, ArgMatches, Command, builder::ValueParser};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use synod_api::client::Url;
use synod_attest::report_data::Nonce;
use synod_attest::{ClientPolicy, Expected, Policy, date};
use synod_chain::SCHEMES;
use synod_collateral::Place;
use synod_input::integer;

/// Longest policy file; a node's has the same limit.
const POLICY_LEN_MAX: u64 = 64 * 1024;
/// Longest compose text: what `appraise` hashes at most.
const COMPOSE_LEN_MAX: u64 = 1024 * 1024;

/// The command line.
pub(super) struct Options {
    pub target: Target,
    pub stored: bool,
    pub json: bool,
    pub policy: Policy,
    pub signer_quorum: Option<usize>,
    /// Name of the policy file.
    pub policy_file: Option<String>,
    pub collateral: Option<Place>,
    pub compose: Option<String>,
    pub at: Option<u64>,
    pub expected: Expected,
    /// What the bytes have to be.
    pub evidence_hash: Option<[u8; 32]>,
    /// Where to write the cluster's CA if the node passes.
    pub save_ca: Option<PathBuf>,
}

pub(super) fn arguments(command: Command) -> Command {
    command
        .arg(Arg::new("what").value_name("URL|FILE").required(true).help(
            "A node (HOST:PORT or http(s)://HOST:PORT), which is asked for a fresh quote. Or a file: a receipt, \
             an evidence document, a guest agent's GetQuote or Attest response, an RA-TLS certificate, or a bare \
             quote (binary or hex). A self-signed HTTPS certificate is accepted only if the evidence names its key",
        ))
        .arg(value("policy", "FILE").help(
            "Policy file, as in docs/policy.toml [default: refuse every node, and suggest a policy]",
        ))
        .arg(value("collateral", "SOURCE").help(
            "Intel collateral: a file, a directory, unix:PATH or the URL of a PCCS [default: the copy in the evidence]",
        ))
        .arg(switch("stored", "Verify the node's registered evidence (GET /evidence) instead of a fresh quote"))
        .arg(value("save-ca", "FILE").help(
            "If an https:// node with --http-tls cluster passes, write its cluster's CA certificate to this file",
        ))
        .arg(switch("json", "Print JSON, with every value at full length"))
        .next_help_heading("Expected values")
        .arg(typed("chain-id", "NUMBER", integer.into()).help("Require this chain id"))
        .arg(typed("contract", "ADDRESS", address_or_warn.into()).help("Require this membership contract"))
        .arg(typed("token", "NUMBER", integer.into()).help("Require this membership token (node id)"))
        .arg(typed("wallet", "ADDRESS", address_or_warn.into()).help("Require this node wallet"))
        .arg(typed("instance", "HEX", address_or_warn.into()).help("Require this dstack instance id (20 bytes)"))
        .arg(typed("evidence-hash", "HEX", fixed::<32>.into()).help(
            "Require this SHA-256 of the evidence, as recorded in the contract (with a file or --stored)",
        ))
        .arg(typed("report-data", "HEX", report_data.into()).help(
            "Require this report data (up to 64 bytes, zero-padded). Needed for a guest agent's response",
        ))
        .arg(value("compose", "FILE").help("Require this app-compose.json, byte for byte"))
        .next_help_heading("Freshness")
        .arg(typed("nonce", "HEX", fixed::<32>.into()).help("The nonce that you sent to get this file (32 bytes)"))
        .arg(typed("nonce-time", "UNIX", time.into()).help(
            "When you sent --nonce or --report-data, in Unix seconds",
        ))
        .arg(switch("any-age", "Accept evidence of unknown age (with a file or --stored)"))
        .arg(typed("at", "UNIX", time.into()).help("Verify as of this time, in Unix seconds [default: now]"))
        .next_help_heading(None)
}

fn typed(name: &'static str, of: &'static str, parser: ValueParser) -> Arg {
    value(name, of).value_parser(parser)
}

impl Options {
    pub(super) fn read(args: &ArgMatches) -> anyhow::Result<Self> {
        let text = |name| args.get_one::<String>(name).map(String::as_str);
        let target: Target = text("what").unwrap_or_default().parse()?;
        let (stored, asked) = (args.get_flag("stored"), matches!(target, Target::Node(_)));
        ensure!(
            asked || !stored,
            "--stored needs the URL of a node. Remove it to verify a file"
        );
        let nonce = args.get_one::<[u8; 32]>("nonce").copied();
        ensure!(
            nonce.is_none() || !asked,
            "--nonce applies only to a file. Remove it: a node is sent a random nonce"
        );
        let fresh = asked && !stored;
        let (any_age, nonce_time) = age(args, fresh)?;
        let evidence_hash = args.get_one::<[u8; 32]>("evidence-hash").copied();
        ensure!(
            evidence_hash.is_none() || !fresh,
            "--evidence-hash cannot match a fresh quote. Add --stored, or pass a file"
        );
        let ClientPolicy {
            mut policy,
            signer_quorum,
            ..
        } = match text("policy") {
            None => ClientPolicy::default(),
            Some(path) => policy(path)?,
        };
        policy.any_age = any_age;
        let collateral = text("collateral").map(|text| place(text).context("--collateral"));
        let compose = text("compose").map(compose);
        Ok(Self {
            save_ca: save_ca(text("save-ca"), &target)?,
            target,
            stored,
            json: args.get_flag("json"),
            policy,
            signer_quorum,
            policy_file: text("policy").map(str::to_owned),
            collateral: collateral.transpose()?,
            compose: compose.transpose()?,
            at: args.get_one::<u64>("at").copied(),
            expected: Expected {
                report_data: args.get_one::<[u8; 64]>("report-data").copied(),
                chain_id: args.get_one::<u64>("chain-id").copied(),
                contract: args.get_one::<[u8; 20]>("contract").copied(),
                token: args.get_one::<u64>("token").copied(),
                instance_id: args.get_one::<[u8; 20]>("instance").copied(),
                wallet: args.get_one::<[u8; 20]>("wallet").copied(),
                nonce: nonce.map(Nonce::Challenge),
                nonce_time,
                ..Expected::default()
            },
            evidence_hash,
        })
    }
}

fn save_ca(path: Option<&str>, target: &Target) -> anyhow::Result<Option<PathBuf>> {
    ensure!(
        path.is_none() || matches!(target, Target::Node(url) if url.scheme() == "https"),
        "--save-ca needs the https:// URL of a node, because only TLS binds the CA to the evidence"
    );
    path.map(typed_path).transpose().context("--save-ca")
}

/// Whether the age is waived, and when the challenge was sent. Time is what an answer to something of one's own has: to
/// whatever else a document names, everybody can say a time.
fn age(args: &ArgMatches, fresh: bool) -> anyhow::Result<(bool, Option<u64>)> {
    let any_age = args.get_flag("any-age");
    let nonce_time = args.get_one::<u64>("nonce-time").copied();
    let names = |name| args.contains_id(name);
    ensure!(
        nonce_time.is_none() || (!fresh && (names("nonce") || names("report-data"))),
        "--nonce-time applies only to a file, together with --nonce HEX or --report-data HEX"
    );
    ensure!(
        !(any_age && fresh),
        "--any-age applies only to a file or --stored. Remove it: the age of a fresh quote is known"
    );
    ensure!(
        !(any_age && nonce_time.is_some()),
        "--any-age and --nonce-time cannot be used together. Remove one of them"
    );
    Ok((any_age, nonce_time))
}

fn policy(path: &str) -> anyhow::Result<ClientPolicy> {
    let bytes = file("--policy", path, POLICY_LEN_MAX)?;
    let text = synod_input::text(&bytes).with_context(|| format!("--policy {path}"))?;
    warn_of_checksums(&text);
    let policy = ClientPolicy::from_toml(&text)
        .map_err(|why| anyhow!("--policy {path}: {why}. See docs/policy.toml"))?;
    ensure!(
        !policy.policy.same_as_own,
        "--policy {path}: same_as_own = true works only inside a node. Remove it and list the allowed values; synod \
         verify without --policy prints them for a node that you trust"
    );
    Ok(policy)
}

fn place(text: &str) -> anyhow::Result<Place> {
    Ok(match text.parse()? {
        Place::File(_) => Place::File(typed_path(text)?),
        Place::Unix(path) => Place::Unix(typed_path(&path.to_string_lossy())?),
        server @ Place::Http(_) => server,
    })
}

/// The file is hashed, so its bytes are not converted.
fn compose(path: &str) -> anyhow::Result<String> {
    String::from_utf8(file("--compose", path, COMPOSE_LEN_MAX)?).map_err(|_| {
        anyhow!("--compose {path} is not UTF-8. It is hashed byte for byte, so pass the file that was deployed")
    })
}

pub(super) fn file(option: &str, path: &str, len_max: u64) -> anyhow::Result<Vec<u8>> {
    let context = || format!("cannot read {option} {path}");
    let bytes =
        read_file(&typed_path(path).with_context(context)?, len_max).with_context(context)?;
    ensure!(
        bytes.len() as u64 <= len_max,
        "{option} {path} is larger than the limit of {len_max} bytes"
    );
    Ok(bytes)
}

fn time(text: &str) -> Result<u64, String> {
    let time = integer(text).ok();
    time.filter(|time| *time <= date::LAST)
        .ok_or_else(|| "not a Unix time; write seconds since 1970, as `date +%s` prints".to_owned())
}

/// The source of the evidence.
#[derive(Debug)]
pub(super) enum Target {
    Node(Url),
    File(PathBuf),
}

impl FromStr for Target {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> anyhow::Result<Self> {
        let value = synod_input::value(text);
        let url = if value.contains("://") {
            value.to_owned()
        } else if is_address(value) && !Path::new(text).exists() {
            let scheme = if value.ends_with(":443") {
                "https"
            } else {
                "http"
            };
            format!("{scheme}://{value}")
        } else {
            return Ok(Self::File(typed_path(text)?));
        };
        let url = Url::parse(&url).with_context(|| format!("{text:?} is not a valid URL"))?;
        let bare = url.path() == "/" && url.query().is_none() && url.fragment().is_none();
        let anonymous = url.username().is_empty() && url.password().is_none();
        ensure!(
            ["http", "https"].contains(&url.scheme()) && bare && anonymous,
            "this is not the URL of a node. Pass http(s)://HOST:PORT without a path, query or user name"
        );
        ensure!(SCHEMES.contains(&url.scheme()), tls::UNSUPPORTED);
        Ok(Self::Node(url))
    }
}

/// `HOST:PORT`, as people type it.
fn is_address(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
    text.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
        && text.chars().all(plain)
}
