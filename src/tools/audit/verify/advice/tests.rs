//! The lines that are suggested for a policy.

use super::*;

fn own() -> Own {
    Own {
        compose_hash: [1; 32],
        app_id: [2; 20],
        key_provider: r#"{"name":"kms","id":"\\ab"}"#.to_owned(),
        measured: Measured {
            mrtd: [3; 48],
            rtmr0: None,
            rtmr1: [4; 48],
            rtmr2: [5; 48],
        },
    }
}

#[test]
fn suggested_lines_parse_to_the_intended_policy() {
    let mut wanted = Policy {
        insecure_simulator_root: Some([6; 32]),
        kms_root: Some([7; 20]),
        os_image_hashes: vec![[8; 32]],
        measurements: vec![own().measured],
        ..Policy::default()
    };
    allow(&mut wanted, &own());
    let toml = difference(&Policy::default(), &wanted).unwrap();
    assert_eq!(Policy::from_toml(&toml), Ok(wanted.clone()), "{toml}");
    let again = wanted.clone();
    allow(&mut wanted, &own());
    assert_eq!(wanted, again, "what is allowed is not added twice");
    assert_eq!(difference(&again, &wanted), None);
}

#[test]
fn suggested_list_keeps_existing_entries() {
    let pinned = Measured {
        mrtd: [9; 48],
        rtmr0: Some([8; 48]),
        ..own().measured
    };
    let old = Policy {
        compose_hashes: vec![[9; 32]],
        measurements: vec![pinned],
        ..Policy::default()
    };
    let mut new = old.clone();
    allow(&mut new, &own());
    new.measurements.push(own().measured);
    let toml = difference(&old, &new).unwrap();
    let offered = Policy::from_toml(&toml).unwrap();
    assert_eq!(offered.compose_hashes, [[9; 32], [1; 32]]);
    assert_eq!(offered.measurements, new.measurements);
    assert_eq!(offered.measurements.len(), 2, "{toml}");
}

#[test]
fn key_provider_with_control_characters_is_not_suggested() {
    for evil in [
        "a\u{9b}2J".to_owned(),
        "a\n".to_owned(),
        "x".repeat(KEY_PROVIDER_LEN_MAX + 1),
    ] {
        let mut policy = Policy::default();
        let own = Own {
            key_provider: evil,
            ..own()
        };
        allow(&mut policy, &own);
        assert!(policy.key_providers.is_empty());
    }
}
