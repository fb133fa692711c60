//! Each input format gives the same verdict however it was saved, and a bare quote is never accepted.

use super::node::{Member, now};
use super::{NO_VERDICT, REFUSED, SIMULATED, hex, no_verdict, policy_for, text, verify};
use rcgen::{CertificateParams, CustomExtension, KeyPair, PublicKeyData};
use serde_json::{Value, json};
use sha2::{Digest, Sha512};
use std::path::Path;
use synod_attest::report_data::{Nonce, bind};

/// The JSON output for a file with these bytes.
pub async fn appraised(dir: &Path, bytes: &[u8], options: &[&str], code: i32) -> Value {
    let file = dir.join("evidence");
    std::fs::write(&file, bytes).unwrap();
    let ended = verify(&[&[text(&file), "--json"], options].concat()).await;
    ended.with(code).json()
}

/// Binary, and hex as various tools save it.
pub fn encodings(bytes: &[u8]) -> Vec<Vec<u8>> {
    let digits = hex(bytes);
    let lines: Vec<_> = bytes.chunks(30).map(hex).collect();
    let utf16 = format!("\u{feff}{digits}\r\n");
    vec![
        bytes.to_vec(),
        format!("{digits}\n").into(),
        format!("\u{feff} 0x{}\r\n", lines.join("\r\n").to_uppercase()).into(),
        format!("\"0X{digits}\"\n").into(),
        utf16.encode_utf16().flat_map(u16::to_le_bytes).collect(),
    ]
}

pub fn outcome<'a>(report: &'a Value, name: &str) -> &'a str {
    let mut checks = report["checks"].as_array().unwrap().iter();
    let check = checks.find(|check| check["name"] == name);
    check.unwrap_or_else(|| panic!("no check {name} in {report:#}"))["outcome"]
        .as_str()
        .unwrap()
}

/// Options under which a guest agent's response over this report data is SIMULATED.
async fn options(member: &Member, report_data: &[u8; 64]) -> Vec<String> {
    let policy = std::fs::read_to_string(policy_for(member).await).unwrap();
    let policy = member.file("agent.toml", policy.replace("kms_root", "# kms_root"));
    let collateral = member.file("collateral.json", member.world.collateral(now()));
    let (policy, collateral, data) = (text(&policy), text(&collateral), hex(report_data));
    let options = [
        "--any-age",
        "--policy",
        policy,
        "--collateral",
        collateral,
        "--report-data",
        &data,
    ];
    options.map(str::to_owned).into()
}

#[tokio::test]
async fn a_get_quote_response_may_hold_its_json_fields_unwrapped() {
    let member = Member::boot().await;
    let document = member.document(Nonce::Challenge([1; 32])).await;
    let options = options(
        &member,
        &bind(&document.statement.binding, &document.statement.nonce),
    )
    .await;
    let options: Vec<_> = options.iter().map(String::as_str).collect();
    let unwrap = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    let (quote, log, config) = (
        hex(&document.quote),
        &document.event_log,
        &document.vm_config,
    );
    let dir = member.dir.path();

    let strings = json!({"quote": quote, "event_log": log, "vm_config": config});
    let reference = appraised(dir, strings.to_string().as_bytes(), &options, SIMULATED).await;
    assert_eq!(reference["format"], "get_quote");
    assert!(
        reference["not_checked"]
            .as_array()
            .unwrap()
            .contains(&json!("compose text"))
    );

    let mut unwrapped = json!({"quote": format!("0x{quote}"), "event_log": unwrap(log), "vm_config": unwrap(config)});
    let saved = format!("\u{feff}{unwrapped:#}\r\n");
    let report = appraised(dir, saved.as_bytes(), &options, SIMULATED).await;
    assert_eq!(outcome(&report, "RTMR3"), "passed");
    assert_eq!(report["verdict"], reference["verdict"]);

    unwrapped["event_log"].as_array_mut().unwrap().pop();
    let report = appraised(dir, unwrapped.to_string().as_bytes(), &options, REFUSED).await;
    assert_eq!(outcome(&report, "RTMR3"), "failed");
}

/// A certificate in the older format of dstack 0.5, whose extensions 1 and 2 are the quote and the event log.
fn older_certificate(key: &KeyPair, quote: &[u8], event_log: &[u8]) -> Vec<u8> {
    let mut params = CertificateParams::default();
    for (number, content) in [(1, quote), (2, event_log)] {
        let len = u16::try_from(content.len()).unwrap().to_be_bytes();
        let octet_string = [&[4, 0x82], &len, content].concat();
        let oid = [1, 3, 6, 1, 4, 1, 62397, 1, number];
        params
            .custom_extensions
            .push(CustomExtension::from_oid_content(&oid, octet_string));
    }
    params.self_signed(key).unwrap().pem().into()
}

#[tokio::test]
async fn an_older_certificate_gets_a_verdict_that_depends_on_its_key() {
    let member = Member::boot().await;
    let (key, other_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let hash = Sha512::new_with_prefix("ratls-cert:").chain_update(key.subject_public_key_info());
    let report_data = hash.finalize().into();
    let quote = member.agent.quote(&report_data).await.unwrap();
    let options = options(&member, &report_data).await;
    // Without --report-data, only the certificate says what the quote must contain.
    let options: Vec<_> = options[..5].iter().map(String::as_str).collect();
    let (dir, log) = (member.dir.path(), quote.event_log.as_bytes());

    let report = appraised(
        dir,
        &older_certificate(&key, &quote.bytes, log),
        &options,
        SIMULATED,
    )
    .await;
    assert_eq!(report["format"], "certificate");
    assert_eq!(outcome(&report, "RTMR3"), "passed");
    let report = appraised(
        dir,
        &older_certificate(&other_key, &quote.bytes, log),
        &options,
        REFUSED,
    )
    .await;
    assert_eq!(outcome(&report, "report data"), "failed");
    let compressed = member.file(
        "compressed.pem",
        older_certificate(&key, &quote.bytes, &[0x8b; 256]),
    );
    verify(&[text(&compressed)])
        .await
        .with(NO_VERDICT)
        .says(&["older format"]);
}

#[tokio::test]
async fn a_development_image_is_refused_or_gets_a_warning() {
    let member = Member::boot().await;
    let quote = member.agent.quote(&[7; 64]).await.unwrap();
    let options = options(&member, &[7; 64]).await;
    let options: Vec<_> = options.iter().map(String::as_str).collect();
    let mut vm_config: Value = serde_json::from_str(&quote.vm_config).unwrap();
    vm_config["image"] = json!("dstack-nvidia-dev-0.5.8-e3e677dd");
    let response =
        json!({"quote": hex(&quote.bytes), "event_log": quote.event_log, "vm_config": vm_config});
    let (dir, response) = (member.dir.path(), response.to_string());

    let refused = appraised(dir, response.as_bytes(), &options, REFUSED).await;
    assert_eq!(outcome(&refused, "development image"), "failed");
    assert!(refused["advice"]["policy"].is_null(), "{refused:#}");
    let policy = std::fs::read_to_string(options[2]).unwrap();
    std::fs::write(
        options[2],
        format!("insecure_development_image = true\n{policy}"),
    )
    .unwrap();
    let accepted = appraised(dir, response.as_bytes(), &options, SIMULATED).await;
    for report in [refused, accepted] {
        assert!(report["image_warning"].is_string(), "{report:#}");
    }
}

#[tokio::test]
async fn an_attest_response_is_appraised_in_full() {
    let member = Member::boot().await;
    let options = options(&member, &[7; 64]).await;
    let options: Vec<_> = options.iter().map(String::as_str).collect();
    let _ = synod_tls::provider().install_default();
    let client = reqwest::Client::builder().unix_socket(member.dir.path().join("a.sock"));
    let request = client.build().unwrap().post("http://localhost/Attest");
    let response = request.json(&json!({"report_data": hex([7; 64])})).send();
    let response: Value = response.await.unwrap().json().await.unwrap();
    let mut files = encodings(&hex::decode(response["attestation"].as_str().unwrap()).unwrap());
    files.push(response.to_string().into());
    for bytes in files {
        let report = appraised(member.dir.path(), &bytes, &options, SIMULATED).await;
        assert_eq!(report["format"], "attest");
        assert_eq!(outcome(&report, "compose hash"), "passed");
    }
}

#[tokio::test]
async fn a_bare_quote_is_refused_even_if_every_possible_check_passes() {
    let member = Member::boot().await;
    let document = member.document(Nonce::Challenge([1; 32])).await;
    let options = options(
        &member,
        &bind(&document.statement.binding, &document.statement.nonce),
    )
    .await;
    let options: Vec<_> = options.iter().map(String::as_str).collect();
    let mut files = encodings(&document.quote);
    files.push(json!({"quote": hex(&document.quote)}).to_string().into());
    for bytes in files {
        let report = appraised(member.dir.path(), &bytes, &options, REFUSED).await;
        assert_eq!(
            (&report["format"], &report["class"]),
            (&json!("quote"), &json!("refused"))
        );
        assert!(
            report["verdict"]
                .as_str()
                .unwrap()
                .starts_with("REFUSED: partial evidence"),
            "{report:#}"
        );
        assert_eq!(outcome(&report, "signatures"), "passed");
        assert_eq!(outcome(&report, "report data"), "passed");
        for name in [
            "RTMR3",
            "MRCONFIGID",
            "compose hash",
            "app id",
            "key provider",
        ] {
            assert!(
                report["not_checked"]
                    .as_array()
                    .unwrap()
                    .contains(&json!(name)),
                "{name}"
            );
        }
    }
    let mut forged = document.quote.clone();
    forged[200] ^= 1;
    let report = appraised(member.dir.path(), &forged, &options, REFUSED).await;
    assert_eq!(outcome(&report, "signatures"), "failed");
    assert!(
        report["verdict"].as_str().unwrap().contains("signature"),
        "{report:#}"
    );
}

#[tokio::test]
async fn bad_evidence_gets_an_error_with_the_field_and_the_supported_versions() {
    let dir = tempfile::tempdir().unwrap();
    for (bytes, words) in [
        (&b"0300020000000000"[..], "expected 4 or 5, found 3"),
        (b"0400020081000000 0z", "the file is not hex"),
        (br#"{"quote":"04",}"#, "invalid JSON: trailing comma"),
        (
            br#"{"error":"x"}"#,
            "JSON without version, quote or attestation",
        ),
        (br#"{"quote":[4,0]}"#, "field quote is not a hex string"),
        (br#"{"attestation":"0g"}"#, "field attestation is not hex"),
        (
            br#"{"quote":"","attestation":"0003"}"#,
            "platform is AMD SEV-SNP",
        ),
        (
            b"\x81\xa7version\x02",
            "version is 2; supported are 0 (SCALE) and 1 (MessagePack)",
        ),
        (b"<html>", "TDX quotes (version 4 or 5)"),
        (b"\n", "the file is empty"),
    ] {
        let file = dir.path().join("evidence");
        std::fs::write(&file, bytes).unwrap();
        no_verdict(&[text(&file)], words).await;
    }
}

#[tokio::test]
async fn files_saved_on_windows_and_loosely_typed_options_are_read() {
    let member = Member::boot().await;
    let windows = |name: &str, text: &str| {
        let text = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        member.file(name, bytes);
    };
    let policy = std::fs::read_to_string(policy_for(&member).await).unwrap();
    let policy = policy.replace("compose_hashes", "compose-hashes");
    windows("p.toml", &format!("[policy]\nmax_age_s = \"1h\"\n{policy}"));
    windows("c.json", &member.world.collateral(now()));
    let mut document = member.registered().await;
    document.endorsements = None;
    windows("e.json", &String::from_utf8(document.to_json()).unwrap());
    let wallet = format!(" 0X{} ", hex(member.wallet).to_uppercase());
    let output = tokio::process::Command::new(super::SYNOD)
        .args(["verify", "~/e.json", "--any-age", "--policy=~/p.toml"])
        .args(["--collateral=~/c.json", "--token='7'", "--wallet", &wallet])
        .env_clear()
        .env("HOME", member.dir.path())
        .output();
    let ended = super::Ended::of(output.await.unwrap()).with(SIMULATED);
    assert!(ended.line("wallet").contains(" ok "), "{}", ended.all());
}
