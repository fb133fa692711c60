//! docs/policy.toml shows the default policy, and explains every field.

use synod_attest::{NodePolicy, Policy};

const DOCUMENTED: &str = include_str!("../../../../docs/policy.toml");

#[test]
fn the_documented_policy_is_the_default() {
    assert_eq!(Policy::from_toml(DOCUMENTED), Ok(Policy::default()));
}

#[test]
fn every_field_of_a_policy_is_documented() {
    let why = Policy::from_toml("no_such_field = 1").expect_err("an unknown field refuses");
    let text = why.to_string();
    let fields: Vec<_> = text
        .split_once("the fields are ")
        .unwrap_or_else(|| panic!("no list of fields in {text}"))
        .1
        .split(", ")
        .collect();
    assert!(fields.len() > 10, "{text}");
    for field in fields {
        let set = |line: &str| {
            line.trim_start_matches("# ")
                .starts_with(&format!("{field} ="))
        };
        let explained = DOCUMENTED.contains(&format!("[[{field}]]")) || DOCUMENTED.lines().any(set);
        assert!(explained, "docs/policy.toml does not explain {field}");
    }
}

#[test]
fn every_tcb_status_is_documented() {
    let why = Policy::from_toml("tcb_statuses = [\"NoSuchState\"]").expect_err("no such state");
    let text = why.to_string();
    let between = |from, to| {
        text.split_once(from)?
            .1
            .split_once(to)
            .map(|(list, _)| list)
    };
    let states = between("[", "]").unwrap_or_else(|| panic!("no list of states in {text}"));
    let words: Vec<_> = DOCUMENTED
        .split(|c: char| !c.is_ascii_alphabetic())
        .collect();
    assert!(states.split(", ").count() > 5, "{text}");
    for state in states.split(", ") {
        assert!(
            words.contains(&state),
            "docs/policy.toml does not name {state}"
        );
    }
}

#[test]
fn examples_in_the_documented_policy_are_valid() {
    // an example is a comment that begins with a field or a table
    let example = |line: &str| {
        line.strip_prefix("# ").is_some_and(|line| {
            line.starts_with("[[")
                || line
                    .split_once(" = ")
                    .is_some_and(|(name, _)| !name.contains(' '))
        })
    };
    let examples: Vec<_> = DOCUMENTED
        .lines()
        .filter(|line| example(line))
        .map(|line| &line[2..])
        .collect();
    let (client, examples): (Vec<_>, Vec<_>) = examples
        .into_iter()
        .partition(|line| line.starts_with("signer_quorum"));
    let client = synod_attest::ClientPolicy::from_toml(&client.concat());
    assert_eq!(client.unwrap().signer_quorum, Some(3));
    let is_for_guard = |line: &&str| {
        line.starts_with("follow_from_block") || line.starts_with("survive_compromised_node")
    };
    let (following, examples): (Vec<_>, Vec<_>) = examples.into_iter().partition(is_for_guard);
    let following = format!("contract_delay_s = 1\n{}", following.join("\n"));
    let following = synod_attest::policy::follow::read_policy(&following);
    assert_eq!(following.unwrap().2, Some(0));
    let NodePolicy {
        policy, contract, ..
    } = NodePolicy::from_toml(&examples.join("\n")).unwrap();
    assert!(contract.is_some());
    assert!(policy.insecure_simulator_root.is_some() && policy.kms_root.is_some());
    assert_eq!(policy.measurements.len(), 1);
    assert!(policy.measurements[0].rtmr0.is_some());
}
