//! Issuing, parsing and verifying receipts.

mod formats;
mod history;
mod live;
mod processors;
mod releases;
mod requirements;

use crate::signer::Rules;
use crate::*;
use dstack_simulator::World;
use serde_json::{Value, json};
use synod_attest::{Endorsements, RootClass, TrustRoot, TrustRoots, quote};
use synod_proof::Voter;
use synod_testing::signers::*;
use synod_wire::{Address, Token};

const DAY: u64 = 86_400;

trait Receipts {
    /// The issuer has the evidence of the `known` nodes.
    fn issue(&self, issuer: u8, known: &[u8]) -> Result<Receipt, IssueError>;
    fn verifier(&self) -> Verifier;

    fn receipt(&self) -> Receipt {
        self.issue(1, &[1, 2, 3]).unwrap()
    }

    fn refusal(&self, change: impl FnOnce(&mut Verifier)) -> Option<&'static str> {
        let mut verifier = self.verifier();
        change(&mut verifier);
        refusal(&verifier.verify(&self.receipt()))
    }
}

impl Receipts for Cluster {
    fn issue(&self, issuer: u8, known: &[u8]) -> Result<Receipt, IssueError> {
        let (proof, issuer) = (self.proof(), key(issuer));
        Receipt::issue(self.chain_id, CONTRACT, proof, &issuer, |session| {
            Some(Evidence::new(NOW, self.document_of(session, known)?))
        })
    }

    fn verifier(&self) -> Verifier {
        Verifier::new(self.policy())
    }
}

/// The name of the first check that failed.
fn refusal(verdict: &Verdict) -> Option<&'static str> {
    let of_signers = verdict.signers.iter().flat_map(|it| it.verdict.checks());
    let mut checks = verdict.checks.iter().chain(of_signers);
    let failed = checks.find(|it| it.outcome == synod_attest::Outcome::Failed)?;
    assert_eq!(verdict.class(), Class::Refused);
    Some(match failed.part {
        "platform" if failed.name == "signatures" => "collateral",
        _ => failed.name,
    })
}

#[test]
fn a_receipt_survives_its_file_and_is_simulated() {
    let cluster = Cluster::default();
    let receipt = Receipt::parse(&cluster.receipt().to_json()).unwrap();
    assert_eq!(receipt, cluster.receipt());
    let verdict = cluster.verifier().verify(&receipt);
    assert_eq!(verdict.class(), Class::Simulated, "{verdict:#?}");
    assert_eq!(verdict.signers.len(), 3);
    assert!(!verdict.membership_checked());
}

#[test]
fn the_class_is_the_weakest_signers() {
    let (mut cluster, other) = (Cluster::default(), world(2));
    let trust_root = |world: &World, class| TrustRoot {
        certificate_sha256: world.root_certificate_sha256(),
        class,
    };
    let trust_roots = vec![
        trust_root(&cluster.world, RootClass::Hardware),
        trust_root(&other, RootClass::Simulator),
    ];
    let class = |cluster: &Cluster| {
        let mut verifier = cluster.verifier();
        verifier.any_members = true;
        let mut rules = Rules::new(cluster.chain_id, CONTRACT, &verifier.policy);
        rules.trust_roots = TrustRoots::for_tests(trust_roots.clone());
        verifier.verify_by(&rules, &cluster.receipt()).class()
    };
    assert_eq!(class(&cluster), Class::Verified);
    cluster.documents[2] = document(&other, DEVELOPMENT_CHAIN, 3, 3);
    assert_eq!(class(&cluster), Class::Simulated);
    cluster.documents[1] = document(&world(3), DEVELOPMENT_CHAIN, 2, 2);
    assert_eq!(class(&cluster), Class::Refused);
}

#[test]
fn a_simulator_needs_its_root_in_the_policy_and_the_development_chain() {
    let without_root = Cluster::default().refusal(|it| it.policy.insecure_simulator_root = None);
    assert_eq!(without_root, Some("root certificate"));
    let mainnet = Cluster::on(1);
    assert_eq!(mainnet.refusal(|_| ()), Some("simulator's chain id"));
    let (document, policy) = (&mainnet.documents[0], mainnet.verifier().policy);
    let signer = verify_signer(document, &voter(1), 1, CONTRACT, &policy, NOW);
    assert!(!signer.verdict.is_admissible());
}

#[test]
fn evidence_must_bind_its_signer_and_the_cluster() {
    let cluster = Cluster::default();
    let (document, policy) = (&cluster.documents[0], cluster.verifier().policy);
    let failed = |voter: Voter, contract| {
        let signer = verify_signer(document, &voter, DEVELOPMENT_CHAIN, contract, &policy, NOW);
        signer.verdict.decided_by().map(|check| check.name)
    };
    assert_eq!(failed(voter(1), CONTRACT), None);
    assert_eq!(failed(voter(1), Address::ZERO), Some("contract"));
    assert_eq!(failed(voter(2), CONTRACT), Some("token"));
    let mut other_key = voter(1);
    other_key.session = key(9).public();
    assert_eq!(failed(other_key, CONTRACT), Some("session key"));

    let mut cluster = Cluster::default();
    cluster.documents[1] = self::document(&cluster.world, 1, 2, 2);
    assert_eq!(cluster.refusal(|_| ()), Some("chain id"));
    let mut receipt = Cluster::default().receipt();
    receipt.proof = Cluster::on(1).proof();
    let verdict = cluster.verifier().verify(&receipt);
    assert_eq!(refusal(&verdict), Some("cluster id"));
}

#[test]
fn one_instance_cannot_sign_twice() {
    let mut cluster = Cluster::default();
    cluster.documents[1] = document(&cluster.world, DEVELOPMENT_CHAIN, 2, 1);
    assert_eq!(cluster.refusal(|_| ()), Some("signers' instances"));
}

#[test]
fn the_verifiers_pins_and_policy_apply() {
    let cluster = Cluster::default();
    type Change = fn(&mut Verifier);
    let cases: [(Change, Option<&str>); 11] = [
        (|it| it.signer_quorum = Some(1), None),
        (|it| it.signer_quorum = Some(2), Some("signers' processors")),
        (|it| it.chain_id = Some(DEVELOPMENT_CHAIN), None),
        (|it| it.chain_id = Some(1), Some("chain id")),
        (|it| it.contract = Some(CONTRACT), None),
        (|it| it.contract = Some(Address::ZERO), Some("contract")),
        (|it| it.policy.compose_hashes.clear(), Some("compose hash")),
        (|it| it.policy.tcb_statuses.clear(), Some("TCB status")),
        (|it| it.policy.kms_root = Some([1; 20]), Some("key chain")),
        (
            |it| it.policy.min_evaluation_number = 9_999,
            Some("evaluation number"),
        ),
        (|it| it.policy.max_age_s = 0, None),
    ];
    for (change, expected) in cases {
        assert_eq!(cluster.refusal(change), expected);
    }
}

#[test]
fn a_majority_of_the_given_members_must_have_signed() {
    let cluster = Cluster::default();
    let with = |tokens: &[u8]| {
        cluster.refusal(|it| it.members = Some(tokens.iter().copied().map(voter).collect()))
    };
    assert_eq!(with(&[1, 2, 3]), None);
    assert_eq!(with(&[1, 2, 9]), None);
    for too_few in [&[][..], &[1, 8, 9], &[1, 2, 8, 9]] {
        assert_eq!(with(too_few), Some("membership"));
    }
    let mut restarted = [1, 2, 3].map(voter);
    (restarted[0].session, restarted[1].session) = (key(8).public(), key(9).public());
    let refusal = cluster.refusal(|it| it.members = Some(restarted.to_vec()));
    assert_eq!(refusal, Some("membership"));
}

#[test]
fn one_signer_passes_only_as_the_only_given_member() {
    let mut cluster = Cluster::on(DEVELOPMENT_CHAIN);
    cluster.voters = vec![1];
    assert_eq!(cluster.refusal(|_| ()), Some("signers"));
    let with = |members: Vec<Voter>| cluster.refusal(|it| it.members = Some(members));
    assert_eq!(with(vec![voter(1)]), None);
    assert_eq!(with([1, 2, 3].map(voter).to_vec()), Some("membership"));
    // An issuer that is not a voter does not count as a signer.
    let receipt = cluster.issue(4, &[1, 4]).unwrap();
    let verdict = cluster.verifier().verify(&receipt);
    assert_eq!(refusal(&verdict), Some("signers"));
    assert!(verdict.failed().unwrap().expected.contains("--members"));
    assert!(!verdict.membership_checked());
    cluster.voters = vec![1, 2];
    assert_eq!(cluster.refusal(|_| ()), None);
}

#[test]
fn a_receipt_cannot_claim_a_time_after_its_collateral_expired() {
    let mut cluster = Cluster::on(DEVELOPMENT_CHAIN);
    // The last entry of an idle log can be older than the collateral.
    cluster.time_s = NOW - 100 * DAY;
    assert_eq!(cluster.refusal(|_| ()), None);
    cluster.time_s = NOW + 100 * DAY;
    assert_eq!(cluster.refusal(|_| ()), Some("collateral"));
    assert_eq!(cluster.refusal(|it| it.at = Some(NOW)), Some("collateral"));
}

#[test]
fn the_verifiers_collateral_applies_later_tcb_updates() {
    let (cluster, later) = (Cluster::default(), NOW + 800 * DAY);
    let platform = quote::platform_id(&cluster.documents[0].quote).unwrap();
    let with_current_collateral = |verifier: &mut Verifier| {
        let collateral = Endorsements::parse(&cluster.world.collateral(later)).unwrap();
        verifier.collateral.insert(platform, collateral);
        verifier.at = Some(later);
    };
    assert_eq!(cluster.refusal(with_current_collateral), None);
    cluster.world.announce_tcb_update(NOW + DAY);
    cluster.world.roll_out_tcb_update(0);
    assert_eq!(cluster.refusal(with_current_collateral), Some("TCB status"));
    assert_eq!(cluster.refusal(|_| ()), None);
}

#[test]
fn a_receipt_needs_the_evidence_of_a_majority_and_of_its_issuer() {
    let mut cluster = Cluster::default();
    for (issuer, known) in [(1, &[1, 3][..]), (4, &[2, 3, 4])] {
        let receipt = cluster.issue(issuer, known).unwrap();
        assert_eq!(receipt.proof.signed.signatures.len(), 2);
        assert_eq!(receipt.evidence.len(), known.len());
        let verdict = cluster.verifier().verify(&receipt);
        assert_eq!(verdict.class(), Class::Simulated);
    }
    assert_eq!(cluster.issue(1, &[1, 4]), Err(IssueError::Signer(Token(2))));
    assert_eq!(cluster.issue(4, &[1, 2, 3]), Err(IssueError::Issuer));
    // Somebody edits a receipt, and signs it with a key that no quote binds.
    cluster.documents[3] = cluster.documents[0].clone();
    let verdict = cluster
        .verifier()
        .verify(&cluster.issue(4, &[1, 2, 3, 4]).unwrap());
    assert_eq!(refusal(&verdict), Some("session key"));
}

/// Each way to change, remove or add one value in this tree.
fn edits(value: &Value) -> Vec<(String, Value)> {
    let mut all = vec![(String::new(), json!(null))];
    let mut add = |how: &str, edited: Value| all.push((how.to_owned(), edited));
    match value {
        Value::Object(fields) => {
            let mut longer = fields.clone();
            longer.insert("added".to_owned(), json!(null));
            add("+", longer.into());
            for (name, field) in fields {
                let mut edited = fields.clone();
                edited.remove(name);
                add(&format!("-{name}"), edited.clone().into());
                for (how, field) in edits(field) {
                    edited.insert(name.clone(), field);
                    add(&format!("/{name}{how}"), edited.clone().into());
                }
            }
        }
        Value::Array(items) => {
            add("reversed", items.iter().rev().cloned().collect());
            for (at, item) in items.iter().enumerate() {
                add("-", [&items[..at], &items[at + 1..]].concat().into());
                add("+", [&items[..=at], &items[at..]].concat().into());
                for (how, item) in edits(item) {
                    let edited = [&items[..at], &[item], &items[at + 1..]].concat();
                    add(&format!("/{at}{how}"), edited.into());
                }
            }
        }
        Value::String(text) => {
            let mut chars = text.chars();
            let last = if chars.next_back() == Some('0') { 1 } else { 0 };
            add(" last", format!("{}{last}", chars.as_str()).into());
            add(" padded", format!("{text}00").into());
            add(" spaced", format!("{text} ").into());
            add(" upper", text.to_uppercase().replacen("0X", "0x", 1).into());
        }
        Value::Number(number) => add(" + 1", (number.as_u64().unwrap() + 1).into()),
        Value::Bool(flag) => add(" negated", json!(!flag)),
        Value::Null => add(" other", json!(1)),
    }
    all.retain(|(_, edited)| edited != value);
    all
}

#[test]
fn changing_removing_or_adding_sampled_fields_is_rejected() {
    check_edits(11);
}

#[test]
#[ignore = ".ci/search"]
fn changing_removing_or_adding_any_field_is_rejected() {
    check_edits(1);
}

/// Applies one edit in every `stride` to a valid receipt, each on its own.
fn check_edits(stride: usize) {
    let cluster = Cluster::default();
    let verifier = cluster.verifier();
    let passes = |json: &Value| {
        let receipt = Receipt::parse(&json.to_string());
        receipt.is_ok_and(|receipt| verifier.verify(&receipt).class() != Class::Refused)
    };
    // All three sign, so that a majority remains without one of them.
    let mut json: Value = serde_json::from_str(&cluster.receipt().to_json()).unwrap();
    assert!(passes(&json));
    let edits = edits(&json);
    assert!(edits.len() > 500, "{}", edits.len());
    for (how, edited) in edits.into_iter().step_by(stride) {
        assert!(!passes(&edited), "{how} was accepted");
    }
    for list in ["/evidence", "/proof/signed/signatures"] {
        json.pointer_mut(list)
            .unwrap()
            .as_array_mut()
            .unwrap()
            .pop();
    }
    assert!(!passes(&json));
}

#[test]
fn repeated_keys_other_versions_and_oversized_files_do_not_parse() {
    let text = Cluster::default().receipt().to_json();
    for name in ["chain_id", "value", "token", "quote", "tcb_info"] {
        let key = format!("\"{name}\":");
        let start = text.find(&key).unwrap();
        let first = if name == "quote" || name == "tcb_info" {
            "\"\""
        } else {
            "1"
        };
        let repeated = format!("{}{key}{first},{}", &text[..start], &text[start..]);
        let parsed = Receipt::parse(&repeated);
        assert!(matches!(parsed, Err(ParseError::Malformed(_))), "{name}");
    }
    let later = r#"{"receipt_version": 3, "other": true}"#;
    assert_eq!(Receipt::parse(later), Err(ParseError::Version(3)));
    let long = text.clone() + &" ".repeat(RECEIPT_MAX);
    assert_eq!(Receipt::parse(&long), Err(ParseError::TooLong));
    assert!(Receipt::is_receipt(&text[..100]));
    let document = Cluster::default().documents[0].to_json();
    assert!(!Receipt::is_receipt(str::from_utf8(&document).unwrap()));
}
