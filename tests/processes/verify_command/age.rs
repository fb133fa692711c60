//! Checks that need input besides the file: the age of the evidence, and the evidence hash that the contract stores.

use super::node::{Member, now};
use super::{REFUSED, SIMULATED, hex, policy_for, text, verify};
use synod_attest::report_data::Nonce;

#[tokio::test]
async fn unknown_age_is_refused_unless_waived_and_then_has_no_validity_period() {
    let member = Member::boot().await;
    let policy = policy_for(&member).await;
    let nonce = Nonce::Challenge([1; 32]);
    let document = member.file("old.json", member.document(nonce).await.to_json());
    let (now, nonce) = (now(), hex([1; 32]));
    let late = (now + 90_000).to_string();
    let early = (now - 90_000).to_string();
    let args = [
        text(&document),
        "--policy",
        text(&policy),
        "--nonce",
        &nonce,
    ];
    // that somebody knows the challenge does not say when he sent it
    let refused = verify(&args)
        .await
        .with(REFUSED)
        .says(&["--nonce-time UNIX", "--any-age"]);
    let first = refused.first();
    assert!(
        first.starts_with("REFUSED: freshness is not as expected")
            && first.ends_with("unknown age"),
        "{first}"
    );
    for old in [["--nonce-time", &early], ["--nonce-time", &late]] {
        let ended = verify(&[&args[..], &old].concat()).await.with(REFUSED);
        assert!(ended.first().contains("freshness"), "{}", ended.all());
        ended.says(&["for fresh evidence"]);
    }
    let waived = verify(&[&args[..], &["--any-age"]].concat()).await;
    let waived = waived.with(SIMULATED);
    let first = waived.first();
    assert!(
        first.starts_with("SIMULATED, no hardware, of unknown age: "),
        "{first}"
    );
    assert!(!waived.stdout.contains("valid until"), "{}", waived.all());
    assert!(
        waived.line("freshness").contains("not configured"),
        "{}",
        waived.all()
    );
    let sent = ["--nonce-time", &now.to_string(), "--json"];
    let known = verify(&[&args[..], &sent].concat()).await.with(SIMULATED);
    let known = known.json();
    assert_eq!(known["age"], "known");
    assert!(known["valid_until"].as_u64().unwrap() > now);
}

#[tokio::test]
async fn document_must_match_the_given_evidence_hash() {
    let member = Member::boot().await;
    let policy = policy_for(&member).await;
    let document = member.file("node.json", member.registered().await.to_json());
    let args = [text(&document), "--policy", text(&policy), "--any-age"];
    let plain = verify(&[&args[..], &["--json"]].concat()).await;
    let plain = plain.with(SIMULATED).json();
    let hash = plain["evidence_hash"].as_str().unwrap().to_owned();
    let named = verify(&[&args[..], &["--evidence-hash", &hash]].concat()).await;
    let named = named.with(SIMULATED);
    named.says(&[&format!("SHA-256 {hash} (matches --evidence-hash)")]);
    let prefixed = format!("0x{hash}");
    let named = verify(&[&args[..], &["--evidence-hash", &prefixed]].concat()).await;
    named.with(SIMULATED);
    let other = hex([7; 32]);
    let refused = verify(&[&args[..], &["--evidence-hash", &other]].concat()).await;
    let refused = refused.with(REFUSED).says(&["from the contract again"]);
    let first = refused.first();
    let start = "REFUSED: evidence document: expected SHA-256 07070707";
    assert!(first.starts_with(start), "{first}");
    assert!(
        !refused.stdout.contains("chain of trust"),
        "{}",
        refused.all()
    );
}
