//! Tests of the forms that a policy file may have.

use super::*;

fn error(text: &str) -> String {
    file(text).expect_err(text).to_string()
}

fn registers(header: &str) -> String {
    let value = "cd".repeat(48);
    format!("{header}\nMRTD = \"{value}\"\nrtmr1 = \"{value}\"\nrtmr2 = \"0x{value}\"\n")
}

#[test]
fn common_spellings_give_the_same_policy() {
    let (hash, upper) = ("ab".repeat(32), "AB".repeat(32));
    let wanted = Policy {
        compose_hashes: vec![[0xab; 32]],
        ppid_hashes: vec![[0xab; 32]; 2],
        key_providers: vec![r#"{"name":"kms", "id":"AB"}"#.to_owned()],
        tcb_statuses: vec!["UpToDate".to_owned(), "SWHardeningNeeded".to_owned()],
        refused_advisories: vec!["INTEL-SA-1".to_owned(), "INTEL-SA-2".to_owned()],
        out_of_date_grace_s: 30 * 86_400,
        min_evaluation_number: 17,
        require_mr_config_id: false,
        same_as_own: true,
        max_age_s: 600,
        measurements: vec![Measured {
            mrtd: [0xcd; 48],
            rtmr0: None,
            rtmr1: [0xcd; 48],
            rtmr2: [0xcd; 48],
        }],
        ..Policy::default()
    };
    let keys = format!(
        "compose-hashes = ' 0X{upper} '\nPPID_Hashes = '{hash}, 0x{hash}'\n\
         key_providers = '{{\"name\":\"kms\", \"id\":\"AB\"}}'\n\
         tcb_statuses = ['uptodate', 'sw_hardening_needed']\nrefused_advisories = ['INTEL-SA-1, INTEL-SA-2']\n\
         out-of-date-grace-s = '30d'\nmin_evaluation_number = '17'\nrequire_mr_config_id = 'False'\n\
         same_as_own = 1\nmax_age_s = '600'\n"
    );
    for text in [
        format!("{keys}{}", registers("[[measurements]]")),
        format!("{keys}{}", registers("[measurements]")),
        format!("[policy]\n{keys}{}", registers("[[policy.measurements]]")),
        format!("[Policy]\n{keys}{}", registers("[[measurements]]")),
    ] {
        assert_eq!(file(&text).as_ref(), Ok(&wanted), "{text}");
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        assert_eq!(file(&windows).as_ref(), Ok(&wanted), "{text}");
    }
    assert_eq!(file(""), Ok(Policy::default()));
    assert_eq!(file("refused_advisories = ['']"), Ok(Policy::default()));
}

#[test]
fn input_that_could_loosen_the_policy_is_rejected() {
    let below = registers("[[measurements]]") + "max-age-s = 5";
    let unpinned = registers("[[measurements]]") + "rtmr0 = ''";
    for (text, phrase) in [
        ("max_age_s = 1\nmax-age-s = 2", "set twice"),
        ("max_age_s = 1\n[policy]\nmax_age_s = 2", "set twice"),
        ("max_age_s = 1\nmax_age_s = 2", "(line 2)"),
        ("max_age = 5", "did you mean `max_age_s`"),
        ("[policy]\nkms_rot = ''", "did you mean `kms_root`"),
        ("rpc = 'x'\n[policy]", "unknown field `rpc`"),
        ("any_age = true", "unknown field `any_age`"),
        ("ppid_hashes = ''", "ppid_hashes: the string is empty"),
        ("refused_advisories = ' , '", "the string is empty"),
        ("kms_root = ''", "kms_root: "),
        ("kms_root = 12", "in quotes"),
        ("require_mr_config_id = ''", "not a boolean"),
        ("min_evaluation_number = 4294967296", "largest value"),
        ("min_evaluation_number = 1.000", "float"),
        ("max_age_s = -1", "not a duration"),
        ("max_age_s = '1.5s'", "whole number of seconds"),
        ("app_ids = [\n  '00',\n]", "app_ids: \"00\" is not 20 bytes"),
        ("[[measurements]]", "mrtd is missing"),
        (below.as_str(), "move it above"),
        (unpinned.as_str(), "rtmr0: "),
    ] {
        let error = error(text);
        assert!(error.contains(phrase), "{text}: {error}");
    }
}

#[test]
fn the_contract_delay_is_a_bounded_duration_that_only_a_node_accepts() {
    let delay = |text: &str| node_file(text).map(|it| it.contract.map(|rule| rule.delay_s));
    assert_eq!(delay(""), Ok(None));
    assert_eq!(
        delay("[policy]\nContract-Delay-S = '24h'"),
        Ok(Some(86_400))
    );
    for value in ["''", "true", "-1", "'31d'", "1\ncontract-delay-s = 2"] {
        assert!(
            delay(&format!("contract_delay_s = {value}")).is_err(),
            "{value}"
        );
    }
    assert!(error("contract_delay_s = 5").contains("only inside a node"));
}

#[test]
fn the_signer_quorum_is_reachable_and_never_dropped() {
    let quorum = |text: &str| ClientPolicy::from_toml(text).map(|it| it.signer_quorum);
    assert_eq!(quorum(""), Ok(None));
    assert_eq!(quorum("[policy]\nSigner-Quorum = '3'"), Ok(Some(3)));
    let repeated = format!("2\nppid_hashes = '{0}, {0}'", "ab".repeat(32));
    for value in ["0", "''", "-1", "2\ncontract_delay_s = 1", &repeated] {
        let text = format!("signer_quorum = {value}");
        assert!(quorum(&text).is_err(), "{text}");
    }
    assert!(error("signer_quorum = 3").contains("only in a client"));
}

#[test]
fn revoked_and_unknown_statuses_are_rejected() {
    let with = |status: &str| file(&format!("tcb_statuses = [{status:?}]"));
    for status in STATUSES {
        assert_eq!(with(&status.to_uppercase()).unwrap().tcb_statuses, [status]);
    }
    for status in ["Revoked", "revoked", "UpTo"] {
        assert!(matches!(with(status), Err(PolicyRefused::Status { .. })));
    }
}

#[test]
fn errors_are_one_line() {
    for text in [
        "= 1",
        "max_age_s = [",
        "\"a\\nb\" = 1",
        "tcb_statuses = [\"a\\rb\"]",
        "kms_root = \"a\\nb\"",
    ] {
        assert!(!error(text).contains(char::is_control), "{text}");
    }
}
