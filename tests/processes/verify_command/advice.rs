//! Checks that following the advice in a refusal gives the predicted verdict.

use super::node::{CONTRACT, Member, TOKEN, now};
use super::{REFUSED, SIMULATED, hex, policy_for, text, verify};
use serde_json::Value;
use synod_attest::report_data::Nonce;

#[tokio::test]
async fn advice_names_any_age_when_its_predicted_verdict_needs_it() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let refused = verify(&[text(&document)]).await.with(REFUSED);
    let promised = format!(
        "With this policy and --any-age: SIMULATED, no hardware, of unknown age: token {TOKEN} on contract 0x{}",
        hex(CONTRACT)
    );
    let refused = refused.says(&[&promised, "its nonce is a block hash"]);
    let mut lines = refused.stdout.trim_end().lines().rev();
    // whoever reads at the end of a long output finds the verdict there
    assert_eq!(lines.next(), Some(refused.first()));
    let promised = lines
        .find(|line| line.starts_with("With this policy"))
        .unwrap();
    let promised = promised.split_once(": ").unwrap().1;

    let json = verify(&[text(&document), "--json"]).await.with(REFUSED);
    let advice = json.json()["advice"].clone();
    assert_eq!(advice["verdict_then"], promised);
    assert_eq!(advice["option_then"], "--any-age");
    let policy = member.file("offered.toml", advice["policy"].as_str().unwrap());
    let args = [text(&document), "--policy", text(&policy), "--any-age"];
    let kept = verify(&args).await.with(SIMULATED);
    assert_eq!(kept.first(), promised);
}

#[tokio::test]
async fn no_policy_is_suggested_when_none_would_help() {
    let member = Member::boot().await;
    let all = policy_for(&member).await;
    let lines = std::fs::read_to_string(&all).unwrap();
    let without_root: Vec<_> = lines
        .lines()
        .filter(|line| !line.starts_with("kms_root"))
        .collect();
    let without_root = member.file("without-root.toml", without_root.join("\n"));
    let nonce = Nonce::Challenge([1; 32]);
    let document = member.file("old.json", member.document(nonce).await.to_json());
    let (old, other) = ((now() - 90_000).to_string(), hex([2; 32]));
    let nonce = hex([1; 32]);
    for policy in [&all, &without_root] {
        for args in [
            &[][..],
            &["--nonce", &nonce, "--nonce-time", &old],
            &["--nonce", &other, "--any-age"],
            &["--token", "8", "--any-age"],
        ] {
            let args = [&[text(&document), "--policy", text(policy)], args].concat();
            let refused = verify(&args).await.with(REFUSED);
            assert!(
                !refused.stdout.contains("With this policy"),
                "{}",
                refused.all()
            );
            assert!(!refused.stdout.contains("kms_root = "), "{}", refused.all());
            let json = verify(&[&args[..], &["--json"]].concat()).await;
            let json = json.with(REFUSED).json();
            assert_eq!(json["advice"]["policy"], Value::Null);
        }
    }
    // a root that the policy names already is not offered again
    let lines = lines.replace("compose_hashes", "# compose_hashes");
    let no_compose = member.file("no-compose.toml", lines);
    let args = [text(&document), "--policy", text(&no_compose)];
    let refused = verify(&args).await.with(REFUSED);
    let refused = refused.says(&[
        "\ncompose_hashes = [",
        "With this policy and --any-age: SIMULATED",
    ]);
    assert!(!refused.stdout.contains("kms_root = "), "{}", refused.all());
}

#[tokio::test]
async fn suggested_policy_keeps_existing_list_entries() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let root = hex(member.world.root_certificate_sha256());
    let (hash, register) = ("ab".repeat(32), "cd".repeat(48));
    let mine = format!(
        "insecure_simulator_root = \"0x{root}\"\ncompose_hashes = [\"{hash}\"]\n[[measurements]]\n\
         mrtd = \"{register}\"\nrtmr0 = \"{register}\"\nrtmr1 = \"{register}\"\nrtmr2 = \"{register}\"\n"
    );
    let policy = member.file("mine.toml", mine);
    let args = [text(&document), "--any-age", "--policy", text(&policy)];
    let refused = verify(&args).await.with(REFUSED);
    let refused = refused.says(&[
        "keys of the same name",
        &format!("\ncompose_hashes = [\"{hash}\", \""),
        &format!("\nrtmr0 = \"{register}\""),
        "With this policy: SIMULATED",
    ]);
    assert_eq!(refused.stdout.matches("\n[[measurements]]\n").count(), 2);
}

#[tokio::test]
async fn policy_with_another_kms_root_is_reported_as_another_clusters() {
    let member = Member::boot().await;
    let document = member.file("node.json", member.registered().await.to_json());
    let mine = std::fs::read_to_string(policy_for(&member).await).unwrap();
    let other = format!("kms_root = \"{}\"", "ab".repeat(20));
    let lines = mine.lines().map(|line| match line.split_once(" = ") {
        Some(("kms_root", _)) => other.as_str(),
        _ => line,
    });
    let policy = member.file("other.toml", lines.collect::<Vec<_>>().join("\n"));
    verify(&[text(&document), "--any-age", "--policy", text(&policy)])
        .await
        .with(REFUSED)
        .says(&[
            "REFUSED: key chain is not as expected",
            "This policy is for another cluster: its kms_root",
        ]);
}
