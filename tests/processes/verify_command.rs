//! Exit codes, text output and JSON of `synod verify`, for simulated evidence, recorded evidence from real hardware,
//! and invalid input.

mod advice;
mod age;
mod busy;
mod deployments;
mod formats;
pub mod node;
mod pages;
mod platforms;
mod recorded;
mod tls;

use crate::support;
use hex::encode as hex;
use node::{CHAIN_ID, CONTRACT, Member, TOKEN, json, now, serving};
use serde_json::Value;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::Duration;
use synod_attest::report_data::Nonce;
use tokio::process::Command;

const SYNOD: &str = env!("CARGO_BIN_EXE_synod");
const VERIFIED: i32 = 0;
const NO_VERDICT: i32 = 2;
const SIMULATED: i32 = 3;
const REFUSED: i32 = 4;

/// How a command ended.
struct Ended {
    code: i32,
    stdout: String,
    stderr: String,
}

impl Ended {
    fn of(output: Output) -> Self {
        Self {
            code: output.status.code().expect("ended by itself"),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }

    fn all(&self) -> String {
        format!("exit {}\n{}{}", self.code, self.stdout, self.stderr)
    }

    #[track_caller]
    fn with(self, code: i32) -> Self {
        assert_eq!(self.code, code, "{}", self.all());
        self
    }

    #[track_caller]
    fn says(self, parts: &[&str]) -> Self {
        for part in parts {
            let all = self.all();
            assert!(all.contains(part), "{part:?} is missing in {all}");
        }
        self
    }

    fn first(&self) -> &str {
        self.stdout.lines().next().unwrap_or_default()
    }

    fn json(&self) -> Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|why| panic!("{why} in {}", self.all()))
    }

    /// The line of one check.
    #[track_caller]
    fn line(&self, name: &str) -> &str {
        let named = |line: &&str| line.contains(&format!(" {name}: "));
        let line = self.stdout.lines().find(named);
        line.unwrap_or_else(|| panic!("no line {name:?} in {}", self.all()))
    }
}

async fn verify(args: &[&str]) -> Ended {
    let run = Command::new(SYNOD)
        .arg("verify")
        .args(args)
        .env_clear()
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(Duration::from_secs(60), run);
    Ended::of(output.await.expect("the command ends").unwrap())
}

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

/// A policy that allows this member, made of what a refusal of `synod verify` offers.
async fn policy_for(member: &Member) -> PathBuf {
    let document = member.file("for-policy.json", member.registered().await.to_json());
    let ended = verify(&[text(&document), "--any-age", "--json"]).await;
    let ended = ended.with(REFUSED);
    let advice = &ended.json()["advice"];
    let then = advice["verdict_then"].as_str().unwrap();
    assert!(then.starts_with("SIMULATED"), "{}", ended.all());
    member.file("policy.toml", advice["policy"].as_str().unwrap())
}

#[tokio::test]
async fn simulated_evidence_needs_its_root_in_the_policy_and_is_never_verified() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let root = hex(member.world.root_certificate_sha256());
    let refused = verify(&[text(&document), "--any-age"]).await.with(REFUSED);
    let refused = refused.says(&[
        "REFUSED: the quote is signed under a simulator's root",
        &format!("found {}…{}", &root[..8], &root[58..]),
        &format!("insecure_simulator_root = \"{root}\""),
        "\nkms_root = \"",
        "\n[[measurements]]\n",
        "With this policy: SIMULATED, no hardware",
        "policy        none given",
    ]);
    assert_eq!(refused.stderr, "");
    assert!(!refused.stdout.contains("VERIFIED:"), "{}", refused.all());

    let policy = policy_for(&member).await;
    let sent = now().to_string();
    let nonce = hex([1; 32]);
    let answer = member.document(Nonce::Challenge([1; 32])).await;
    let answer = member.file("answer.json", answer.to_json());
    let args = [text(&answer), "--policy", text(&policy), "--nonce", &nonce];
    let simulated = verify(&[&args[..], &["--nonce-time", &sent]].concat()).await;
    let contract = hex(CONTRACT);
    let simulated = simulated.with(SIMULATED).says(&[
        "evidence      file ",
        "collateral    in the document",
        "advisories    none",
        "valid until   ",
        "not configured",
    ]);
    let first = simulated.first();
    let start = format!(
        "SIMULATED, no hardware: token {TOKEN} on contract 0x{contract} of chain {CHAIN_ID}; no check failed, "
    );
    assert!(first.starts_with(&start), "{first}");
    let open = simulated.stdout.matches(" not configured ").count();
    assert!(
        first.contains(&format!("failed, {open} not configured")),
        "{}",
        simulated.all()
    );
    assert!(
        simulated.line("key chain").contains(" ok "),
        "{}",
        simulated.all()
    );
    assert!(
        !simulated.stdout.contains("VERIFIED"),
        "{}",
        simulated.all()
    );
    assert!(!simulated.stdout.contains("FAILED"), "{}", simulated.all());
    assert!(
        !simulated.stdout.contains("what to do"),
        "{}",
        simulated.all()
    );
}

#[tokio::test]
async fn policy_with_another_root_or_only_a_root_refuses() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let other = member.file(
        "other.toml",
        format!("insecure_simulator_root = \"{}\"", "ab".repeat(32)),
    );
    verify(&[text(&document), "--policy", text(&other)])
        .await
        .with(REFUSED)
        .says(&[
            "REFUSED: the quote is signed under a simulator's root",
            "This policy is for another cluster: it names another simulator's root",
        ]);
    let root = hex(member.world.root_certificate_sha256());
    let bare = member.file("bare.toml", format!("insecure_simulator_root = \"{root}\""));
    let ended = verify(&[text(&document), "--any-age", "--policy", text(&bare)]).await;
    let ended = ended
        .with(REFUSED)
        .says(&["With this policy: SIMULATED, no hardware"]);
    // the root is named already; what is missing is offered
    assert!(
        !ended.stdout.contains("insecure_simulator_root"),
        "{}",
        ended.all()
    );
    let compose = hex(member.world.compose_hash());
    assert!(
        ended
            .stdout
            .contains(&format!("compose_hashes = [\"{compose}\"]")),
        "{}",
        ended.all()
    );
}

#[tokio::test]
async fn mismatch_reports_expected_and_found_values() {
    let member = Member::boot().await;
    let policy = policy_for(&member).await;
    let document = member.file("node.json", member.registered().await.to_json());
    let (contract, wallet) = (hex(CONTRACT), hex(member.wallet));
    let instance = hex(member.instance);
    let (chain_id, token) = (CHAIN_ID.to_string(), TOKEN.to_string());
    let right = [
        ("--chain-id", chain_id.as_str(), "1"),
        ("--token", &token, "8"),
        (
            "--contract",
            &contract,
            "2222222222222222222222222222222222222222",
        ),
        (
            "--wallet",
            &wallet,
            "2222222222222222222222222222222222222222",
        ),
        (
            "--instance",
            &instance,
            "2222222222222222222222222222222222222222",
        ),
    ];
    let common = [text(&document), "--any-age", "--policy", text(&policy)];
    let all: Vec<&str> = right
        .iter()
        .flat_map(|(option, value, _)| [*option, *value])
        .collect();
    verify(&[&common[..], &all].concat()).await.with(SIMULATED);
    for (option, found, other) in right {
        let ended = verify(&[&common[..], &[option, other]].concat())
            .await
            .with(REFUSED);
        let failed: Vec<_> = ended
            .stdout
            .lines()
            .filter(|line| line.contains("FAILED"))
            .collect();
        let [start, end] = [
            &found[..found.len().min(8)],
            &found[found.len().saturating_sub(6)..],
        ];
        let other = &other[..other.len().min(8)];
        assert!(
            failed
                .iter()
                .any(|line| line.contains(&format!("expected {other}"))
                    || (line.contains(other) && line.contains(start) && line.contains(end))),
            "{option}: {}",
            ended.all()
        );
        assert!(ended.first().starts_with("REFUSED: "), "{}", ended.all());
    }
    let compose = member.file("other-compose.json", "{}");
    let ended = verify(&[&common[..], &["--compose", text(&compose)]].concat()).await;
    let ended = ended.with(REFUSED);
    assert!(ended.first().contains("compose"), "{}", ended.all());
}

#[tokio::test]
async fn json_output_has_untruncated_values() {
    let member = Member::boot().await;
    let policy = policy_for(&member).await;
    let bytes = member.registered().await.to_json();
    let document = member.file("node.json", &bytes);
    let at = now();
    let args = [
        text(&document),
        "--policy",
        text(&policy),
        "--json",
        "--at",
        &at.to_string(),
        "--any-age",
    ];
    let ended = verify(&args).await.with(SIMULATED);
    let value = support::golden::keeps_shape("verify", &ended.stdout).unwrap();
    assert_eq!(value["class"], "simulated");
    assert!(
        value["verdict"]
            .as_str()
            .unwrap()
            .starts_with("SIMULATED, no hardware, of unknown age")
    );
    assert_eq!(value["reason"], Value::Null);
    assert_eq!(value["at"], at);
    assert_eq!(value["age"], "unknown");
    assert_eq!(value["valid_until"], Value::Null);
    assert!(value["platform"]["flags"]["smt_enabled"].is_boolean());
    assert_eq!(value["platform"]["tcb_status"], "UpToDate");
    assert_eq!(value["policy"], text(&policy));
    assert_eq!(value["advice"]["policy"], Value::Null);
    let checks = value["checks"].as_array().unwrap();
    assert!(checks.len() > 10, "{}", ended.all());
    for check in checks {
        for field in ["part", "name", "expected", "found", "outcome"] {
            assert!(check[field].is_string(), "{field} in {check}");
        }
    }
    let compose = hex(member.world.compose_hash());
    assert!(ended.stdout.contains(&compose), "{}", ended.all());
    assert!(ended.stdout.is_ascii());
    // the hash is that of the file, as the contract would keep it
    let again = member.file("again.json", [&bytes[..], b"\n"].concat());
    let args = [
        text(&again),
        "--policy",
        text(&policy),
        "--any-age",
        "--json",
    ];
    let other = verify(&args).await.with(SIMULATED);
    assert_ne!(other.json()["evidence_hash"], value["evidence_hash"]);
}

#[tokio::test]
async fn a_file_that_does_not_parse_gets_no_verdict_and_prints_no_control_characters() {
    let member = Member::boot().await;
    let good = member.registered().await.to_json();
    let cut = &good[..good.len() - 1];
    let long = vec![b'['; 1 << 20];
    let nested = [b"{\"version\":".to_vec(), vec![b'['; 100_000]].concat();
    let evil = br#"{"\u001b[2Jx\nVERIFIED\u009b":1}"#;
    for (name, bytes) in [
        ("empty", &b""[..]),
        ("garbage", b"\xff\x00 garbage"),
        ("cut", cut),
        ("long", &long),
        ("nested", &nested),
        ("evil", evil),
        ("hex", br#"{"quote":"zz","event_log":"[]"}"#),
        ("raw", b"\x04\0\x02\0\x81\0\0\0 and so on"),
    ] {
        let file = member.file("shown.json", bytes);
        let ended = verify(&[text(&file)]).await.with(NO_VERDICT);
        assert_eq!(ended.stdout, "", "{name}");
        assert_eq!(ended.stderr.lines().count(), 1, "{name}");
        assert!(!ended.stderr.contains(['\u{1b}', '\u{9b}']), "{name}");
        let hash = hex([7; 32]);
        no_verdict(
            &[text(&file), "--json", "--evidence-hash", &hash],
            "cannot parse",
        )
        .await;
    }
    // The response parses, and its quote fails a check.
    let file = member.file("shown.json", br#"{"quote":"","event_log":"[]"}"#);
    verify(&[text(&file)]).await.with(REFUSED);
}

#[tokio::test]
async fn unreadable_or_unreachable_input_gets_no_verdict() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let document = text(&document);
    let missing = member.dir.path().join("nobody.json");
    let folder = member.dir.path().to_owned();
    for (args, word) in [
        (vec![text(&missing)], "No such file"),
        (vec![text(&folder)], "is a directory"),
        (vec!["127.0.0.1:1"], "from http://127.0.0.1:1/"),
        (vec![document, "--compose", text(&missing)], "--compose"),
        (
            vec![document, "--collateral", text(&missing)],
            "--collateral",
        ),
        (
            vec![document, "--collateral", "ftp://nobody"],
            "--collateral",
        ),
        (vec!["https://127.0.0.1:1"], "connection failed"),
        (vec!["http://node/evidence"], "http(s)://HOST:PORT"),
        (vec!["http://127.0.0.1:1"], "connection failed"),
    ] {
        no_verdict(&args, word).await;
    }
}

#[tokio::test]
async fn invalid_or_conflicting_options_get_no_verdict() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let document = text(&document);
    let (nobody, hash) = ("http://127.0.0.1:1", hex([7; 32]));
    let both = ["--nonce-time", "1", "--any-age"];
    for (args, word) in [
        (vec![document, "--stored"], "--stored"),
        (vec![document, "--token", "seven"], "--token"),
        (vec![document, "--contract", "0x12"], "expected 20 bytes"),
        (vec![document, "--at", "99999999999999"], "--at"),
        (vec![document, "--no-such-option"], "--no-such-option"),
        (vec![], "URL|FILE"),
        (vec![nobody, "--nonce", &hash], "--nonce"),
        (vec![nobody, "--any-age"], "--any-age"),
        (vec![nobody, "--evidence-hash", &hash], "--evidence-hash"),
        (vec![document, "--nonce-time", "1"], "--nonce HEX"),
        (
            [&[document, "--report-data", "12"][..], &both].concat(),
            "cannot be used together",
        ),
    ] {
        no_verdict(&args, word).await;
    }
}

#[tokio::test]
async fn policy_error_is_one_line_with_the_cause_first() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let missing = member.dir.path().join("nobody.toml");
    let same = member.file("same.toml", "same_as_own = true");
    let unknown = member.file("unknown.toml", "no_such_field = 1");
    let huge = member.file("huge.toml", "#".repeat(1 << 20));
    for (policy, word) in [
        (&missing, "--policy"),
        (&same, "same_as_own"),
        (&unknown, "no_such_field"),
        (&huge, "limit of 65536 bytes"),
    ] {
        no_verdict(&[text(&document), "--policy", text(policy)], word).await;
    }
    let ended = verify(&[text(&document), "--policy", text(&unknown)]).await;
    assert_eq!(
        ended.stderr.trim_end().lines().count(),
        1,
        "{}",
        ended.all()
    );
    let start = format!(
        "synod verify: no verdict: --policy {}: unknown field `no_such_field`",
        text(&unknown)
    );
    assert!(ended.stderr.starts_with(&start), "{}", ended.all());
}

async fn no_verdict(args: &[&str], word: &str) {
    let ended = verify(args).await;
    assert_eq!(ended.code, NO_VERDICT, "{args:?} {}", ended.all());
    assert_eq!(ended.stdout, "", "{args:?}");
    assert!(ended.stderr.contains(word), "{args:?} {}", ended.all());
}

#[tokio::test]
async fn node_is_challenged_with_a_fresh_nonce_and_an_old_quote_is_refused() {
    let member = Arc::new(Member::boot().await);
    let policy = policy_for(&member).await;
    let honest = member.clone();
    let url = serving(move |target| {
        let member = honest.clone();
        async move {
            let document = match target.strip_prefix("/attestation?nonce=") {
                Some(nonce) => member.document(Nonce::Challenge(challenge(nonce))).await,
                None if target == "/evidence" => member.registered().await,
                None => panic!("asked for {target}"),
            };
            json(document.to_json())
        }
    })
    .await;
    let args = [url.as_str(), "--policy", text(&policy)];
    let fresh = verify(&args).await.with(SIMULATED);
    fresh.says(&[&format!("evidence      {url}/attestation (a fresh quote")]);
    let stored = [&args[..], &["--stored"]].concat();
    let unknown = verify(&stored).await.with(REFUSED);
    assert!(unknown.first().contains("unknown age"), "{}", unknown.all());
    let stored = [&stored[..], &["--any-age"]].concat();
    let stored = verify(&stored).await.with(SIMULATED);
    stored.says(&[&format!("evidence      {url}/evidence (the registered")]);

    // yesterday's answer, and the registered document, to today's question
    let earlier = member.document(Nonce::Challenge([1; 32])).await.to_json();
    for old in [earlier, member.registered().await.to_json()] {
        let url = serving(move |_| {
            let old = old.clone();
            async move { json(old) }
        })
        .await;
        let ended = verify(&[&url, "--policy", text(&policy)])
            .await
            .with(REFUSED);
        assert!(ended.first().contains("nonce"), "{}", ended.all());
        assert!(ended.line("nonce").contains("FAILED"), "{}", ended.all());
    }
    // the same for a file that was asked for by hand
    let sent = "01".repeat(32);
    let answered = member.document(Nonce::Challenge([1; 32])).await;
    let file = member.file("answered.json", answered.to_json());
    let sent_at = now().to_string();
    let args = [
        text(&file),
        "--policy",
        text(&policy),
        "--nonce-time",
        &sent_at,
        "--nonce",
    ];
    let ended = verify(&[&args[..], &[&sent]].concat()).await;
    let ended = ended.with(SIMULATED).says(&["valid until   "]);
    assert!(ended.line("freshness").contains(" ok "), "{}", ended.all());
    let other = "02".repeat(32);
    let ended = verify(&[&args[..], &[&other]].concat()).await.with(REFUSED);
    assert!(ended.first().contains("nonce"), "{}", ended.all());
}

fn challenge(digits: &str) -> [u8; 32] {
    let mut bytes = [0; 32];
    hex::decode_to_slice(digits, &mut bytes).unwrap();
    bytes
}

#[tokio::test]
async fn response_that_is_not_evidence_is_never_accepted() {
    let problem = br#"{"error":"No quote \u001b[2Jnow","detail":"try again in 5 s","status":503}"#;
    for (head, body, words) in [
        (
            "503 Service Unavailable\r\ncontent-type: application/problem+json",
            &problem[..],
            "No quote \\u{1b}[2Jnow: try again in 5 s",
        ),
        ("404 Not Found", b"", "HTTP 404"),
        ("200 OK\r\ncontent-type: text/html", b"<html>", "not JSON"),
        ("200 OK", b"{}", "not JSON"),
        (
            "302 Found\r\nlocation: http://127.0.0.1:1/",
            b"",
            "HTTP 302",
        ),
    ] {
        let url = serving(move |_| async move { (head.to_owned(), body.to_vec()) }).await;
        let ended = verify(&[&url]).await;
        assert_eq!(ended.code, NO_VERDICT, "{head}: {}", ended.all());
        assert!(ended.stderr.contains(words), "{head}: {}", ended.all());
        assert!(!ended.stderr.contains('\u{1b}'), "{head}");
    }
    let url = serving(|_| async { json(vec![b' '; 10 << 20]) }).await;
    verify(&[&url])
        .await
        .with(REFUSED)
        .says(&["limit of 262144 bytes"]);
    let url = serving(|_| async { json(b"{}".to_vec()) }).await;
    verify(&[&url])
        .await
        .with(REFUSED)
        .says(&["REFUSED: evidence document"]);
}

#[tokio::test]
async fn collateral_is_read_from_the_given_source_and_is_required() {
    let member = Member::boot().await;
    let policy = policy_for(&member).await;
    let mut document = member.registered().await;
    let collateral = member.file("collateral.json", member.world.collateral(now()));
    document.endorsements = None;
    let file = member.file("bare.json", document.to_json());
    let args = [text(&file), "--any-age", "--policy", text(&policy)];
    let ended = verify(&args).await.with(REFUSED);
    ended.says(&[
        "REFUSED: no collateral for this platform (FMSPC ",
        "--collateral",
    ]);
    let root = hex(member.world.root_certificate_sha256());
    let bare = format!("insecure_simulator_root = \"{root}\"");
    let bare = member.file("bare.toml", bare);
    let unjudged = verify(&[text(&file), "--policy", text(&bare), "--json"]).await;
    // nothing is offered of a quote whose signatures were not judged
    let unjudged = unjudged.with(REFUSED).json();
    assert_eq!(unjudged["advice"]["policy"], Value::Null);
    let args = [&args[..], &["--collateral", text(&collateral)]].concat();
    verify(&args)
        .await
        .with(SIMULATED)
        .says(&["collateral    "]);
}

#[tokio::test]
async fn closed_pipe_prints_no_error_and_keeps_the_exit_code() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let child = Command::new(SYNOD)
        .args(["verify", text(&document)])
        .env_clear()
        .stdout(Stdio::from(writer))
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap()
        .wait_with_output();
    let output = tokio::time::timeout(Duration::from_secs(60), child);
    let output = output.await.expect("the command ends").unwrap();
    assert_eq!(output.status.code(), Some(REFUSED));
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
}

#[tokio::test]
async fn file_is_verified_without_a_network() {
    if Command::new("strace").arg("-V").output().await.is_err() {
        let _ = writeln!(
            std::io::stderr(),
            "SKIPPED file_is_verified_without_a_network: strace is not installed"
        );
        return;
    }
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let calls = member.dir.path().join("calls");
    let output = Command::new("strace")
        .args([
            "-f",
            "-e",
            "trace=socket,connect,bind,sendto",
            "-o",
            text(&calls),
            SYNOD,
            "verify",
            text(&document),
        ])
        .env_clear()
        .output()
        .await
        .unwrap();
    assert_eq!(output.status.code(), Some(REFUSED));
    let calls = std::fs::read_to_string(calls).unwrap();
    assert!(calls.contains("exited with 4"), "{calls}");
    assert!(!calls.contains("AF_INET"), "{calls}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn running_node_is_appraised_by_a_fresh_quote_and_by_its_registered_evidence() {
    let mut world = support::World::new(1).await.unwrap();
    let tls = ["--http-tls", "self"].map(str::to_owned);
    world.nodes[0].args.extend(tls);
    world.run().await.unwrap();
    let soon = Duration::from_secs(20);
    world.leader(soon).await.unwrap();
    let url = format!("https://127.0.0.1:{}", world.node(1).http);
    // a node makes one quote for one address and second, and says so: whoever is too early asks again by himself
    let looked = async |args: &[&str]| verify(&[&[url.as_str()], args].concat()).await;
    let refused = looked(&["--json"]).await.with(REFUSED).json();
    let policy = world.dir.path().join("policy.toml");
    std::fs::write(&policy, refused["advice"]["policy"].as_str().unwrap()).unwrap();
    let policy = ["--policy", text(&policy)];
    for (token, code) in [("1", SIMULATED), ("2", REFUSED)] {
        let fresh = looked(&[&policy[..], &["--token", token]].concat()).await;
        let fresh = fresh.with(code);
        let nonce = fresh.line("nonce");
        assert!(
            nonce.contains(" ok ") && nonce.contains("challenge"),
            "{nonce}"
        );
    }
    let address = format!("localhost:{}", world.node(1).http);
    let plain = verify(&[&[address.as_str()], &policy[..]].concat()).await;
    plain.with(SIMULATED);
    let members = world.get(1, "/members").await.unwrap();
    let on_chain = members["members"][0]["evidence"]["hash"].as_str().unwrap();
    let stored = [
        "--stored",
        "--any-age",
        "--json",
        "--evidence-hash",
        on_chain,
    ];
    let stored = looked(&[&policy[..], &stored].concat()).await;
    let stored = stored.with(SIMULATED).json();
    assert_eq!(on_chain.trim_start_matches("0x"), stored["evidence_hash"]);
}
