//! Recorded evidence from real hardware, appraised at the time of its recording. This is the only way to reach VERIFIED
//! without a TDX machine. The recordings are stored outside the repository.

use crate::vectors;

use super::{REFUSED, VERIFIED, text, verify};
use serde_json::Value;
use std::path::PathBuf;

fn vector(test: &str, name: &str) -> Option<PathBuf> {
    vectors::path(test, &format!("tdx/{name}"))
}

/// Options under which vector F was judged when it was recorded.
const F: &[&str] = &["--report-data", "1234", "--at", "1771500000", "--any-age"];

#[tokio::test]
async fn real_hardware_evidence_verifies_only_under_a_matching_policy() {
    let test = "real_hardware_evidence_verifies_only_under_a_matching_policy";
    let files = ["dstack-f-getquote.json", "collateral-90c06f-2026-02.json"];
    let [Some(answer), Some(collateral)] = files.map(|file| vector(test, file)) else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let args = [&[text(&answer), "--collateral", text(&collateral)], F].concat();
    // nobody is allowed without a policy, and nothing is unknown about this platform
    let ended = verify(&args).await.with(REFUSED).says(&[
        "checked at    2026-02-19 11:20:00 UTC (--at)",
        "platform      UpToDate",
        "90c06f000000",
        "--compose FILE",
    ]);
    assert!(!ended.stdout.contains("insecure"), "{}", ended.all());
    let offered = verify(&[&args[..], &["--json"]].concat()).await;
    let offered = offered.with(REFUSED).json();
    // its image is older than MRCONFIGID; to accept that is for whoever writes the policy
    let then = offered["advice"]["verdict_then"].as_str().unwrap();
    assert!(then.starts_with("REFUSED: MRCONFIGID"), "{then}");
    let lists = offered["advice"]["policy"].as_str().unwrap();
    let policy = dir.path().join("policy.toml");
    std::fs::write(&policy, format!("require_mr_config_id = false\n{lists}")).unwrap();
    let args = [&args[..], &["--policy", text(&policy)]].concat();
    let verified = verify(&args).await.with(VERIFIED);
    let first = verified.first();
    let start = "VERIFIED, of unknown age: no check failed, ";
    assert!(first.starts_with(start), "{first}");
    assert!(
        !verified.stdout.contains("valid until"),
        "{}",
        verified.all()
    );
    // what was not shown is not hidden
    assert!(
        verified.line("compose text").contains("not configured"),
        "{}",
        verified.all()
    );

    refused_when_changed(&args, &dir).await;
    // whoever sent these report data knows when
    let sent = args.iter().filter(|arg| **arg != "--any-age").copied();
    let sent: Vec<_> = sent.chain(["--nonce-time", "1771499000"]).collect();
    let known = verify(&sent).await.with(VERIFIED).says(&["valid until   "]);
    assert!(
        known.first().starts_with("VERIFIED: no check failed, "),
        "{}",
        known.all()
    );
}

/// Under a policy that lets them through, with other report data, on another day, and with another compose text.
async fn refused_when_changed(args: &[&str], dir: &tempfile::TempDir) {
    let changed = |option: &'static str, value: &'static str| {
        let kept = args.iter().map(|arg| (*arg).to_owned());
        let mut args: Vec<String> = kept.collect();
        let at = args.iter().position(|arg| arg == option).unwrap();
        value.clone_into(&mut args[at + 1]);
        args
    };
    for (option, value, reason) in [
        ("--report-data", "1235", "report data"),
        ("--at", "1774100000", "expired"),
    ] {
        let args = changed(option, value);
        let args: Vec<_> = args.iter().map(String::as_str).collect();
        let ended = verify(&args).await.with(REFUSED);
        assert!(ended.first().contains(reason), "{}", ended.all());
    }
    let compose = dir.path().join("compose.json");
    std::fs::write(&compose, "{}").unwrap();
    let ended = verify(&[args, &["--compose", text(&compose)]].concat()).await;
    assert!(ended.with(REFUSED).line("compose text").contains("FAILED"));
}

#[tokio::test]
async fn dstack_simulator_quote_is_reported_as_a_fixture() {
    let test = "dstack_simulator_quote_is_reported_as_a_fixture";
    let files = [
        "dstack-h-simulator-getquote.json",
        "collateral-b0c06f-2026-10.json",
    ];
    let [Some(answer), Some(collateral)] = files.map(|file| vector(test, file)) else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let mut patched: Value = serde_json::from_slice(&std::fs::read(&answer).unwrap()).unwrap();
    let quote = patched["quote"].as_str().unwrap();
    let data = "ab".repeat(64);
    patched["quote"] = format!("{}{data}{}", &quote[..2 * 568], &quote[2 * 632..]).into();
    let file = dir.path().join("patched.json");
    std::fs::write(&file, patched.to_string()).unwrap();
    for (file, data) in [(&file, data.as_str()), (&answer, &"00".repeat(64))] {
        let args = [
            text(file),
            "--report-data",
            data,
            "--collateral",
            text(&collateral),
            "--at",
            "1791500000",
        ];
        let ended = verify(&args).await.with(REFUSED);
        assert_eq!(
            ended.first(),
            "REFUSED: dstack simulator fixture: simulated, not verified"
        );
        ended.says(&["No policy can allow it"]);
    }
}

#[tokio::test]
async fn recorded_compose_file_is_compared_with_its_event_log() {
    let test = "recorded_compose_file_is_compared_with_its_event_log";
    let files = [
        "dstack-i-rtmr3-report.json",
        "dstack-i-rtmr3-app-compose.json",
        "collateral-b0c06f-2026-10.json",
    ];
    let [Some(answer), Some(compose), Some(collateral)] = files.map(|file| vector(test, file))
    else {
        return;
    };
    let args = [
        text(&answer),
        "--compose",
        text(&compose),
        "--collateral",
        text(&collateral),
        "--at",
        "1791500000",
    ];
    let ended = verify(&args).await.with(REFUSED);
    assert!(ended.first().contains("platform's TCB"), "{}", ended.all());
    assert!(
        ended.line("signatures").contains("TCB problem"),
        "{}",
        ended.all()
    );
    // found, and not called held: the quote it stands on did not
    assert!(
        !ended.line("compose text").contains(" ok "),
        "{}",
        ended.all()
    );
    assert!(
        ended
            .line("compose text")
            .contains("expected and found 06768e6d"),
        "{}",
        ended.all()
    );
}
