//! Evidence recorded from real dstack deployments, in each format that `synod verify` reads.

use super::formats::{appraised, encodings, outcome};
use super::{NO_VERDICT, REFUSED, VERIFIED, text, verify};
use crate::vectors;
use serde_json::{Value, json};
use std::path::Path;

const PHALA: &str = "phala-0.6.1-mrconfig3-getquote.json";
const BY_HASH: &str = "phala-0.6.1-policy-by-hash.toml";
const BY_MEASUREMENT: &str = "phala-0.6.1-policy-by-measurement.toml";
const PHALA_DATA: &str = "542f67c04806f7ca5874dcc51e055204780ab99c01932f735e23eab980327e5b";

/// Paths of files in the folder of the dstack 0.6 vectors.
fn files<const N: usize>(test: &str, names: [&str; N]) -> Option<[String; N]> {
    let dir = vectors::path(test, "dstack-0.6")?;
    Some(names.map(|name| text(&dir.join(name)).to_owned()))
}

fn phala_options(collateral: &str) -> Vec<&str> {
    vec![
        "--insecure-image",
        "--any-age",
        "--at",
        "1795305600",
        "--collateral",
        collateral,
        "--report-data",
        PHALA_DATA,
    ]
}

fn read_json(path: &str) -> Value {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

/// Saves the policy that a refusal suggests.
fn suggested(dir: &Path, report: &Value) -> (String, String) {
    let policy = report["advice"]["policy"].as_str().unwrap().to_owned();
    assert!(policy.contains("# min_evaluation_number = 20 "), "{policy}");
    let path = dir.join("policy.toml");
    std::fs::write(&path, &policy).unwrap();
    (policy, text(&path).to_owned())
}

#[tokio::test]
async fn dstack_0_6_is_verified_by_both_policies_and_by_the_suggested_one() {
    let test = "dstack_0_6_is_verified_by_both_policies_and_by_the_suggested_one";
    let names = [
        PHALA,
        "collateral-20a06f-2026-11.json",
        BY_HASH,
        BY_MEASUREMENT,
    ];
    let Some([response, collateral, by_hash, by_measurement]) = files(test, names) else {
        return;
    };
    let args = [vec![response.as_str()], phala_options(&collateral)].concat();
    let refused = verify(&[&args[..], &["--json"]].concat())
        .await
        .with(REFUSED)
        .json();
    let dir = tempfile::tempdir().unwrap();
    let (policy, suggested) = suggested(dir.path(), &refused);
    assert!(policy.contains("os_image_hashes = [\"ec43cb8c"), "{policy}");
    assert!(!policy.contains("[[measurements]]"), "{policy}");
    for policy in [&by_hash, &by_measurement, &suggested] {
        let ended = verify(&[&args[..], &["--policy", policy]].concat())
            .await
            .with(VERIFIED);
        assert!(ended.first().starts_with("VERIFIED"), "{}", ended.all());
        let mut unwaived = [&args[..], &["--policy", policy]].concat();
        unwaived.retain(|it| *it != "--insecure-image");
        verify(&unwaived)
            .await
            .with(NO_VERDICT)
            .says(&["GHSA-c79w-3x5w-gmm5", "--insecure-image"]);
    }

    // a hash that the host claims without a valid proof is not suggested
    let mut claimed = read_json(&response);
    claimed["vm_config"] = json!({"os_image_hash": "ab".repeat(32)});
    let report = appraised(
        dir.path(),
        claimed.to_string().as_bytes(),
        &args[1..],
        REFUSED,
    )
    .await;
    let policy = report["advice"]["policy"].as_str().unwrap();
    assert!(
        policy.contains("[[measurements]]") && !policy.contains("os_image_hashes"),
        "{policy}"
    );
}

#[tokio::test]
async fn the_quote_of_verified_evidence_is_not_verified_alone() {
    let test = "the_quote_of_verified_evidence_is_not_verified_alone";
    let names = [
        PHALA,
        "collateral-20a06f-2026-11.json",
        BY_HASH,
        BY_MEASUREMENT,
        "near-mpc-policy.toml",
    ];
    let Some([response, collateral, by_hash, by_measurement, other]) = files(test, names) else {
        return;
    };
    let dir = tempfile::tempdir().unwrap();
    let quote = dir.path().join("quote.hex");
    std::fs::write(&quote, vectors::text(&read_json(&response), "quote")).unwrap();
    for (policy, image, reason) in [
        (&by_measurement, " ok ", "partial evidence"),
        (&by_hash, " not reached ", "partial evidence"),
        (&other, " FAILED ", "firmware and image"),
    ] {
        let args = [
            vec![text(&quote), "--policy", policy],
            phala_options(&collateral),
        ]
        .concat();
        let ended = verify(&args).await.with(REFUSED);
        assert!(ended.first().contains(reason), "{}", ended.all());
        assert!(
            ended.line("firmware and image").contains(image),
            "{}",
            ended.all()
        );
        assert!(!ended.all().contains("VERIFIED"), "{}", ended.all());
    }
}

#[tokio::test]
async fn the_evidence_of_a_near_mpc_node_is_verified() {
    let test = "the_evidence_of_a_near_mpc_node_is_verified";
    let names = [
        "near-mpc-getquote.json",
        "collateral-b0c06f-2026-08.json",
        "near-mpc-policy.toml",
        "near-mpc-app-compose.json",
    ];
    let Some([response, collateral, policy, compose]) = files(test, names) else {
        return;
    };
    let recorded = read_json(&response);
    let data = vectors::text(&recorded, "report_data");
    let args = [
        &response,
        "--any-age",
        "--at",
        "1786752000",
        "--collateral",
        &collateral,
        "--policy",
        &policy,
        "--compose",
        &compose,
        "--report-data",
        data,
    ];
    let ended = verify(&args).await.with(VERIFIED);
    assert!(
        ended.line("compose text").contains(" ok "),
        "{}",
        ended.all()
    );
}

#[tokio::test]
async fn a_hex_quote_from_tappd_is_read_as_a_quote() {
    let test = "a_hex_quote_from_tappd_is_read_as_a_quote";
    let Some([quote]) = files(test, ["dcap-qvl-quote-from-tappd.hex"]) else {
        return;
    };
    let report = verify(&[&quote, "--json"]).await.with(REFUSED).json();
    assert_eq!(report["format"], "quote");
    assert_eq!(outcome(&report, "framing"), "passed");
    assert_eq!(outcome(&report, "root certificate"), "passed");
    assert_eq!(outcome(&report, "compose hash"), "not_reached");
}

#[tokio::test]
async fn recorded_attest_responses_of_both_versions_replay_to_their_quote() {
    let test = "recorded_attest_responses_of_both_versions_replay_to_their_quote";
    let dir = tempfile::tempdir().unwrap();
    for file in ["dstack/attest.json", "dstack/v0.5.11/attest.json"] {
        let Some(recording) = vectors::json(test, file) else {
            return;
        };
        let body = vectors::text(&recording["cases"][0]["response"], "body_text");
        let response: Value = serde_json::from_str(body).unwrap();
        let mut files = encodings(&hex::decode(vectors::text(&response, "attestation")).unwrap());
        files.push(body.into());
        for bytes in files {
            // the public simulator's quote is refused, but its registers are compared
            let report = appraised(dir.path(), &bytes, &[], REFUSED).await;
            let checks = report["checks"].as_array().unwrap().iter();
            let registers = checks.filter(|check| vectors::text(check, "name").starts_with("RTMR"));
            let replayed = registers.filter(|check| check["expected"] == check["found"]);
            assert_eq!(replayed.count(), 4, "{file}: {report:#}");
        }
    }
}

/// SCALE, with the compact length in its two-byte form.
fn scale(bytes: &[u8]) -> Vec<u8> {
    [
        &u16::try_from(bytes.len() << 2 | 1).unwrap().to_le_bytes()[..],
        bytes,
    ]
    .concat()
}

#[tokio::test]
async fn an_attest_response_without_boot_events_needs_rtmr0_in_the_policy() {
    let test = "an_attest_response_without_boot_events_needs_rtmr0_in_the_policy";
    let Some([response, collateral, by_hash]) =
        files(test, [PHALA, "collateral-20a06f-2026-11.json", BY_HASH])
    else {
        return;
    };
    let response = read_json(&response);
    let bytes = |value: &Value, field| scale(&hex::decode(vectors::text(value, field)).unwrap());
    let log: Vec<Value> = serde_json::from_str(vectors::text(&response, "event_log")).unwrap();
    let attestation = |keep: fn(&&Value) -> bool| {
        let count = u8::try_from(log.iter().filter(keep).count() << 2).unwrap();
        let mut blob = [vec![0, 0], bytes(&response, "quote"), vec![count]].concat();
        for event in log.iter().filter(keep) {
            for field in ["imr", "event_type"] {
                blob.extend(
                    u32::try_from(event[field].as_u64().unwrap())
                        .unwrap()
                        .to_le_bytes(),
                );
            }
            blob.extend(bytes(event, "digest"));
            blob.extend(scale(vectors::text(event, "event").as_bytes()));
            blob.extend(bytes(event, "event_payload"));
        }
        // no runtime events, and a copy of the report data that does not count
        [
            blob,
            vec![0; 65],
            scale(vectors::text(&response, "vm_config").as_bytes()),
        ]
        .concat()
    };
    let dir = tempfile::tempdir().unwrap();
    let options = phala_options(&collateral);
    let with_hash = [&options[..], &["--policy", &by_hash]].concat();
    appraised(dir.path(), &attestation(|_| true), &with_hash, VERIFIED).await;

    let stripped = attestation(|event| event["imr"] == 3 || event["event_type"] == 10);
    let report = appraised(dir.path(), &stripped, &with_hash, REFUSED).await;
    assert_eq!(outcome(&report, "RTMR0"), "failed");
    let report = appraised(dir.path(), &stripped, &options, REFUSED).await;
    let (policy, path) = suggested(dir.path(), &report);
    assert!(policy.contains("\nrtmr0 = "), "{policy}");
    appraised(
        dir.path(),
        &stripped,
        &[&options[..], &["--policy", &path]].concat(),
        VERIFIED,
    )
    .await;
}
