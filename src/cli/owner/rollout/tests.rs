//! Deployment files, and the compose files that they give.

use super::release::Release;
use super::*;

fn filled(kind: Kind) -> String {
    let mut text = file::template(kind).replace(
        "rpc = []",
        "rpc = ['https://a.example/secret', 'https://b.example']",
    );
    let mut fill = |key: &str, value: String| {
        text = text.replacen(
            &format!("\n{key} = \"\""),
            &format!("\n{key} = \"{value}\""),
            1,
        )
    };
    fill("image", format!("registry.example/synod@sha256:{:064}", 7));
    fill("os-image-hash", format!("{:064}", 8));
    fill("kms-contract", format!("0x{:040}", 9));
    fill("kms-url", "https://kms.example".to_owned());
    for node in 1..=3 {
        fill("host", format!("https://host{node}.example"));
        fill("device", format!("{node:064}"));
        fill("gateway", format!("gateway{node}.example"));
    }
    text
}

fn load(bytes: &[u8]) -> Result<(Spec, Release)> {
    let spec = file::parse(bytes)?;
    release::validate(&spec)?;
    let kms = Kms {
        root: Address([1; 20]),
        key: None,
        id: vec![2; 91],
    };
    let release = Release::new(&spec, &kms, Address([3; 20]), Address([4; 20]))?;
    Ok((spec, release))
}

#[test]
fn the_defaults_pass_the_audit_without_a_warning_or_a_secret() {
    for kind in [Kind::Dstack, Kind::Phala] {
        let (spec, release) = load(filled(kind).as_bytes()).unwrap();
        assert_eq!(release.warnings, [""; 0]);
        assert!(!release.json.contains("secret"));
        let variables = release::variables(&spec, 2, "token");
        assert!(
            variables
                .starts_with("SYNOD_GATEWAY=gateway2.example,gateway1.example,gateway3.example\n")
        );
        let names = Vec::from_iter(variables.lines().filter_map(|it| it.split('=').next()));
        let manifest: serde_json::Value = serde_json::from_str(&release.json).unwrap();
        assert_eq!(manifest["allowed_envs"], serde_json::json!(names));
        assert_eq!(manifest["requirements"]["platforms"][0], "dstack-tdx");
    }
}

#[test]
fn each_weaker_option_gets_a_warning() {
    for option in [
        "trades = 'auto'",
        "rollback-tolerance = 0",
        "fast-elections = false",
    ] {
        let text = format!("{}[options]\n{option}", filled(Kind::Dstack));
        let warnings = load(text.as_bytes()).unwrap().1.warnings;
        assert!(
            matches!(&warnings[..], [only] if only.contains(&option[..6])),
            "{warnings:?}"
        );
    }
}

#[test]
fn another_spelling_restarts_and_replaces_nothing() {
    let text = filled(Kind::Dstack);
    let effect = |bytes: &[u8]| {
        let (spec, release) = load(bytes).unwrap();
        (
            release.fingerprint(&spec, 1, ""),
            spec.nodes[&1].host.clone(),
            spec.kms_contract,
        )
    };
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    for variant in [
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.into_bytes(),
        text.replace("chain-id = 8453", "Chain_ID = ' 8453'\ndelay = '1 day'")
            .into_bytes(),
        text.replace("host1.example", "HOST1.example:443/")
            .into_bytes(),
        text.replace(&format!("\"0x{:040}\"", 9), &format!("0x{:040}", 9))
            .into_bytes(),
    ] {
        assert_eq!(effect(&variant), effect(text.as_bytes()));
    }
}

#[test]
fn a_mistake_is_reported_with_its_line() {
    let text = filled(Kind::Dstack)
        + "[options]\nkv-quota = 64\nlog-level = 'info'\n[policy]\nmax_age_s = '12h'\n";
    for (right, wrong) in [
        ("\"dstack\"", "\"aws\""),
        ("\"synod\"", "synod"),
        ("0.6.6", "0.6.1"),
        ("dstack-0.6.6", "dstack-dev-0.6.6"),
        (
            format!("{:064}", 8).as_str(),
            "8409e2a24ea8325f3ea45d7c50622c952a8a4a961ffc139f5d9a81c4e47bd744",
        ),
        ("synod@sha256:0", "synod:0"),
        ("https://a.example", "http://a.example"),
        ("b.example", "a.example"),
        ("apps = []", "aps = []"),
        ("apps = []", "fund = '0,5'"),
        ("apps = []", "chain_id = 1"),
        ("apps = []", "memory = 4096"),
        ("host3", "host1"),
        ("gateway2.example", "https://gateway2.example"),
        ("kv-quota = 64", "kv-quota = 'much'"),
        ("kv-quota = 64", "kv-qouta = 64"),
        ("kv-quota = 64", "http-port = 1"),
        ("'12h'", "'soon'"),
    ] {
        let line = 1 + text.lines().position(|it| it.contains(right)).unwrap();
        let why = load(text.replace(right, wrong).as_bytes())
            .map(drop)
            .unwrap_err()
            .to_string();
        assert!(
            why.starts_with(&format!("line {line}: ")) && !why.contains("secret"),
            "{wrong}: {why}"
        );
    }
}

#[test]
fn a_mistyped_address_in_an_option_or_the_policy_is_refused() {
    for setting in ["[options]\nhttp-keys", "[policy]\napp_ids"] {
        let text = format!(
            "{}{setting} = ['0xf39Fd6e51aad88F6F4ce6aB8827279cffFb92267']",
            filled(Kind::Dstack)
        );
        let why = load(text.as_bytes()).map(drop).unwrap_err().to_string();
        assert!(why.contains("line ") && why.contains("EIP-55"), "{why}");
    }
}
