//! The command line of `synod verify`. Options are validated, and their files are read, before anything is contacted.

mod receipt;

use crate::args::{progress, switch, value};
use crate::operate::agent::report_data;
use anyhow::{Context, anyhow, ensure};
use clap::{Arg, ArgMatches, Command, builder::ValueParser};
use std::io::{self, ErrorKind, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use synod_attest::report_data::Nonce;
use synod_attest::{ClientPolicy, Expected, date};
use synod_audit::verify::{self, Conclusion, Options, Target};
use synod_collateral::Place;
use synod_command::files::{read_option, typed_path};
use synod_command::output::{told, warn};
use synod_command::parse::{address_or_warn, fixed, warn_of_checksums};
use synod_input::integer;
use synod_receipt::Releases;

/// What each exit code means; shown by `synod verify --help`.
const EXIT_CODES: &str = "\
Exit codes:
  0  VERIFIED   the evidence is from TDX hardware and meets the policy
  2  no verdict (bad option, unreachable node, a file that does not parse, or an OS image with a known flaw)
  3  SIMULATED  the evidence meets the policy, but a simulator made it
  4  REFUSED    a check failed";
const EXAMPLES: &str = "\
Examples:
  synod verify localhost:8081                       Show what a node runs, and a policy that would allow it
  synod verify https://node.example:8081 --policy policy.toml --token 1
  synod verify https://node.example:8081 --policy policy.toml --save-ca ca.pem
  synod verify evidence.json --policy policy.toml --any-age
  synod verify receipt.json --policy receipts.toml --contract ADDRESS --members members.json
  synod verify receipt.json --policy policy.toml --members members.json --app APP_ID --key /orders/17 --value value.txt";
const EXIT_VERIFIED: u8 = 0;
const EXIT_SIMULATED: u8 = 3;
const EXIT_REFUSED: u8 = 4;
const EXIT_NO_VERDICT: u8 = 2;
/// Longest policy file; a node's has the same limit.
const POLICY_LEN_MAX: u64 = 64 * 1024;
/// Longest list of releases: about 3,000.
const RELEASES_LEN_MAX: u64 = 4 << 20;
/// Longest compose text: what `appraise` hashes at most.
const COMPOSE_LEN_MAX: u64 = 1024 * 1024;

pub(crate) fn command() -> Command {
    Command::new("verify")
        .about("Verify a node's attestation evidence, or a receipt, against a policy")
        .after_help(format!("{EXAMPLES}\n\n{EXIT_CODES}"))
        .arg(Arg::new("what").value_name("URL|FILE").required(true).help(
            "A node (HOST:PORT or http(s)://HOST:PORT), which is asked for a fresh quote. Or a file: a receipt, \
             an evidence document, a guest agent's GetQuote or Attest response, an RA-TLS certificate, or a bare \
             quote (binary or hex). A self-signed HTTPS certificate is accepted only if the evidence names its key",
        ))
        .arg(value("policy", "FILE").help(
            "Policy file, as in docs/policy.toml, or for a receipt the receipts.toml of synod deploy [default: refuse every node, and suggest a policy]",
        ))
        .arg(value("collateral", "SOURCE").help(
            "Intel collateral: a file, a directory, unix:PATH or the URL of a PCCS [default: the copy in the evidence]",
        ))
        .arg(switch("stored", "Verify the node's registered evidence (GET /evidence) instead of a fresh quote"))
        .arg(value("save-ca", "FILE").help(
            "If an https:// node with --http-tls cluster passes, write its cluster's CA certificate to this file",
        ))
        .arg(switch("insecure-image", "Accept a node whose OS image has a known flaw, if the policy lists that image"))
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
        .arg(switch("any-age", "Accept evidence of unknown age (with a file or --stored), or a signed read without --nonce"))
        .arg(typed("at", "UNIX", time.into()).help("Verify as of this time, in Unix seconds [default: now]"))
        .next_help_heading(None)
        .arg(switch("contradiction", "Check a proof that a node has signed two histories"))
        .next_help_heading("Receipts")
        .args(receipt::options())
        .next_help_heading(None)
}

fn typed(name: &'static str, of: &'static str, parser: ValueParser) -> Arg {
    value(name, of).value_parser(parser)
}

pub(crate) fn run(args: &ArgMatches) -> ExitCode {
    let verified = read(args).and_then(|options| verify::run(&options, progress(args)));
    match verified.and_then(|(shown, conclusion)| print(&shown).map(|()| conclusion)) {
        Ok(conclusion) => ExitCode::from(exit_code(conclusion)),
        Err(why) => {
            warn(&format!("synod verify: no verdict: {}", told(&why)));
            ExitCode::from(EXIT_NO_VERDICT)
        }
    }
}

fn print(shown: &str) -> anyhow::Result<()> {
    match io::stdout().write_all(shown.as_bytes()) {
        // The reader has closed the pipe, and the verdict still decides the exit code.
        Err(why) if why.kind() == ErrorKind::BrokenPipe => Ok(()),
        written => Ok(written?),
    }
}

/// Scripts trust exit code 0, so only evidence from hardware gets it.
fn exit_code(conclusion: Conclusion) -> u8 {
    match conclusion {
        Conclusion::Verified => EXIT_VERIFIED,
        Conclusion::Simulated => EXIT_SIMULATED,
        Conclusion::Refused => EXIT_REFUSED,
    }
}

fn read(args: &ArgMatches) -> anyhow::Result<Options> {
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
    let (pinned, releases) = text("policy").map(policy).transpose()?.unwrap_or_default();
    let (mut policy, signer_quorum) = (pinned.policy, pinned.signer_quorum);
    policy.any_age = any_age;
    let collateral = text("collateral").map(|text| place(text).context("--collateral"));
    let compose = text("compose").map(compose);
    Ok(Options {
        save_ca: save_ca(text("save-ca"), &target)?,
        accepts_flawed_image: args.get_flag("insecure-image"),
        target,
        stored,
        json: args.get_flag("json"),
        contradiction: args.get_flag("contradiction"),
        policy,
        signer_quorum,
        releases,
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
        receipt: receipt::read(args),
    })
}

fn save_ca(path: Option<&str>, target: &Target) -> anyhow::Result<Option<PathBuf>> {
    ensure!(
        path.is_none() || matches!(target, Target::Node(url) if url.scheme() == "https"),
        "--save-ca needs the https:// URL of a node, because only TLS binds the CA to the evidence"
    );
    path.map(typed_path).transpose().context("--save-ca")
}

/// Whether the age is waived, and when the challenge was sent. Only a response to the user's own challenge has a known age.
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

fn policy(path: &str) -> anyhow::Result<(ClientPolicy, Option<Releases>)> {
    let bytes = read_option("--policy", path, RELEASES_LEN_MAX)?;
    let text = synod_input::text(&bytes).with_context(|| format!("--policy {path}"))?;
    warn_of_checksums(&text);
    if Releases::is_releases(&text) {
        let releases = Releases::from_toml(&text)
            .map_err(|why| anyhow!("--policy {path}: {why}. See docs/store/receipts.md"))?;
        return Ok((ClientPolicy::default(), Some(releases)));
    }
    ensure!(
        bytes.len() as u64 <= POLICY_LEN_MAX,
        "--policy {path} is larger than the limit of {POLICY_LEN_MAX} bytes"
    );
    let policy = ClientPolicy::from_toml(&text)
        .map_err(|why| anyhow!("--policy {path}: {why}. See docs/policy.toml"))?;
    ensure!(
        !policy.policy.same_as_own,
        "--policy {path}: same_as_own = true works only inside a node. Remove it and list the allowed values; synod \
         verify without --policy prints them for a node that you trust"
    );
    Ok((policy, None))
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
    String::from_utf8(read_option("--compose", path, COMPOSE_LEN_MAX)?).map_err(|_| {
        anyhow!("--compose {path} is not UTF-8. It is hashed byte for byte, so pass the file that was deployed")
    })
}

fn time(text: &str) -> Result<u64, String> {
    let time = integer(text).ok();
    time.filter(|time| *time <= date::LAST)
        .ok_or_else(|| "not a Unix time; write seconds since 1970, as `date +%s` prints".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_attest::{Class, DocumentRefused, Verdict};

    /// A process test of VERIFIED needs a recording from hardware, which may be absent.
    #[test]
    fn only_verified_evidence_exits_with_code_0() {
        let refused = Verdict::unreadable(DocumentRefused::Hash {
            expected: [0; 32],
            found: [1; 32],
        });
        for (class, code, told) in [
            (&Class::Verified, 0, "0  VERIFIED"),
            (&Class::Simulated, 3, "3  SIMULATED"),
            (refused.class(), 4, "4  REFUSED"),
        ] {
            assert_eq!(exit_code(class.into()), code, "{class:?}");
            assert!(EXIT_CODES.contains(told), "{EXIT_CODES}");
        }
    }
}
