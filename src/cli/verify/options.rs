//! What stands on the command line of `synod verify`, read once and completely: files that it names are in memory
//! afterwards, and what is wrong ends the command before anything is contacted.

use super::ask::Target;
use crate::agent::{fixed, report_data};
use anyhow::{Context, anyhow, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches, Command, builder::ValueParser, value_parser};
use std::io::Read;
use synod_attest::report_data::Nonce;
use synod_attest::{Expected, Policy, date};
use synod_collateral::Place;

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
    /// Name of the policy file.
    pub policy_file: Option<String>,
    pub collateral: Option<Place>,
    pub compose: Option<String>,
    pub at: Option<u64>,
    pub expected: Expected,
    /// What the bytes have to be.
    pub evidence_hash: Option<[u8; 32]>,
}

pub(super) fn arguments(command: Command) -> Command {
    let flag = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
    command
        .arg(Arg::new("what").value_name("URL|FILE").required(true).help(
            "http://HOST:PORT of a node, which is asked for a fresh quote over a random nonce; or a file: an evidence \
             document, a guest agent's GetQuote or Attest response, or a bare quote (binary or hex)",
        ))
        .arg(flag("stored").help("Judge the document that the node says it registered (/evidence), not a fresh quote"))
        .arg(value("policy", "FILE").help(
            "Rules, as in docs/policy.toml; without them nobody is allowed, and what was found is shown in this form",
        ))
        .arg(value("collateral", "PLACE").help(
            "Where Intel's collateral is from: a file or folder, unix:PATH, or http://HOST:PORT of a PCCS; default: the \
             document, and no place is contacted",
        ))
        .arg(flag("json").help("As JSON, with every value at full length"))
        .arg(typed("chain-id", "NUMBER", value_parser!(u64).into()).help("Chain that the evidence has to name"))
        .arg(typed("contract", "ADDRESS", fixed::<20>.into()).help("Contract that it has to name"))
        .arg(typed("token", "NUMBER", value_parser!(u64).into()).help("Member that it has to name"))
        .arg(typed("wallet", "ADDRESS", fixed::<20>.into()).help("Wallet that it has to name"))
        .arg(typed("instance", "HEX", fixed::<20>.into()).help("Instance that it has to name, 20 bytes"))
        .arg(typed("nonce", "HEX", fixed::<32>.into()).help("For a file: the challenge that you sent for it, 32 bytes"))
        .arg(typed("nonce-time", "UNIX", time.into()).help(
            "With --nonce or --report-data: when you sent it; without, nobody knows how old a file is, and it is refused",
        ))
        .arg(flag("any-age").help("For a file or --stored: judge it although nobody knows how old it is"))
        .arg(typed("evidence-hash", "HEX", fixed::<32>.into()).help(
            "SHA-256 that the document has to have: what the contract keeps of a registered one",
        ))
        .arg(typed("report-data", "HEX", report_data.into()).help(
            "What the quote has to be over, at most 64 bytes, filled with zeros; an agent's answer needs it",
        ))
        .arg(value("compose", "FILE").help("Compose text that it has to run; an agent's answer holds none"))
        .arg(typed("at", "UNIX", time.into()).help("Judge as of this second, for evidence of another day"))
}

fn value(name: &'static str, of: &'static str) -> Arg {
    Arg::new(name).long(name).value_name(of)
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
            "--stored: expected the URL of a node, found a file; a file is judged as it is"
        );
        let nonce = args.get_one::<[u8; 32]>("nonce").copied();
        ensure!(
            nonce.is_none() || !asked,
            "--nonce: expected a file, found a URL; a node is asked with a nonce that nobody knew before"
        );
        let fresh = asked && !stored;
        let (any_age, nonce_time) = age(args, fresh)?;
        let evidence_hash = args.get_one::<[u8; 32]>("evidence-hash").copied();
        ensure!(
            evidence_hash.is_none() || !fresh,
            "--evidence-hash: expected a file or --stored, found a URL, whose answer is made for this question"
        );
        let mut policy = match text("policy") {
            None => Policy::default(),
            Some(path) => policy(path)?,
        };
        policy.any_age = any_age;
        let collateral = text("collateral").map(|place| {
            let place = place.parse::<Place>();
            place.context("--collateral")
        });
        let compose = text("compose").map(|path| file("--compose", path, COMPOSE_LEN_MAX));
        Ok(Self {
            target,
            stored,
            json: args.get_flag("json"),
            policy,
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

/// Whether the age is waived, and when the challenge was sent. Time is what an answer to something of one's own has: to
/// whatever else a document names, everybody can say a time.
fn age(args: &ArgMatches, fresh: bool) -> anyhow::Result<(bool, Option<u64>)> {
    let any_age = args.get_flag("any-age");
    let nonce_time = args.get_one::<u64>("nonce-time").copied();
    let names = |name| args.contains_id(name);
    ensure!(
        nonce_time.is_none() || (!fresh && (names("nonce") || names("report-data"))),
        "--nonce-time: expected a file with --nonce HEX or --report-data HEX that was sent at that time, found neither"
    );
    ensure!(
        !(any_age && fresh),
        "--any-age: expected a file or --stored, found a URL, whose quote is made for this question"
    );
    ensure!(
        !(any_age && nonce_time.is_some()),
        "--any-age: expected no --nonce-time beside it, found both; a time that is known counts"
    );
    Ok((any_age, nonce_time))
}

fn policy(path: &str) -> anyhow::Result<Policy> {
    let text = file("--policy", path, POLICY_LEN_MAX)?;
    let policy = Policy::from_toml(&text)
        .map_err(|why| anyhow!("--policy {path}: {why}; docs/policy.toml explains every field"))?;
    ensure!(
        !policy.same_as_own,
        "--policy {path}: expected values, found same_as_own = true, which counts only inside a node: nothing runs here \
         that another could be the same as; list the values instead, synod verify shows those of a node that you trust"
    );
    Ok(policy)
}

fn file(option: &str, path: &str, most: u64) -> anyhow::Result<String> {
    let mut text = String::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take(most + 1).read_to_string(&mut text))
        .with_context(|| format!("{option} {path}"))?;
    if u64::try_from(read).is_ok_and(|read| read <= most) {
        return Ok(text);
    }
    bail!("{option} {path}: expected at most {most} bytes, found more")
}

fn time(text: &str) -> Result<u64, String> {
    text.parse()
        .ok()
        .filter(|time| *time <= date::LAST)
        .ok_or_else(|| {
            format!(
                "expected seconds since 1970, at most {}, found {text:?}",
                date::LAST
            )
        })
}
