//! The states and conditions of published volumes, and the checks of their reports.

use super::*;
use CopyState::{Blocked, Frozen, Serving, Stalled, Standby, Starting, Unhealthy};
use Problem::{BucketStuck, CheckpointOverdue, NoStandby, NotServed};

fn copy(state: CopyState) -> CopyReport {
    CopyReport {
        name: "host".to_owned(),
        state,
        claims_lease: !matches!(state, Standby | Starting),
        bucket_stuck: false,
        checkpoint_overdue: false,
        job_failed: false,
    }
}

fn volume(holder: &str, is_held: bool, copies: &[CopyState]) -> Published {
    let summary = Summary {
        holder: holder.to_owned(),
        ..Summary::default()
    };
    Published {
        app: Address([7; 20]),
        name: "orders".to_owned(),
        summary: Some(summary),
        copies: copies.iter().copied().map(copy).collect(),
        is_held,
    }
}

#[test]
fn a_volume_has_the_state_of_its_best_copy() {
    for (volume, state, problem) in [
        (volume("a", true, &[Serving, Standby]), "serving", None),
        (
            volume("a", true, &[Blocked, Serving]),
            "serving",
            Some(NoStandby),
        ),
        (
            volume("a", true, &[Standby, Blocked]),
            "blocked",
            Some(NotServed),
        ),
        (
            volume("a", true, &[Stalled, Standby]),
            "stalled",
            Some(NotServed),
        ),
        (
            volume("a", true, &[Unhealthy]),
            "unhealthy",
            Some(NotServed),
        ),
        (volume("a", false, &[Frozen]), "frozen", Some(NotServed)),
        (volume("", false, &[Starting]), "starting", Some(NotServed)),
        (volume("a", false, &[Standby]), "down", Some(NotServed)),
        (volume("a", false, &[]), "down", Some(NotServed)),
        (volume("", false, &[]), "stopped", None),
        // The holder is a guard of release 0.4.0.
        (volume("a", true, &[]), "unknown", Some(NoStandby)),
        (volume("a", true, &[Starting, Standby]), "unknown", None),
    ] {
        let found = (volume.state().name(), Vec::from_iter(volume.problems()));
        assert_eq!(found, (state, Vec::from_iter(problem)), "{volume:?}");
    }
}

#[test]
fn only_an_outage_is_critical() {
    let mut served = volume("a", true, &[Serving]);
    (
        served.copies[0].bucket_stuck,
        served.copies[0].checkpoint_overdue,
    ) = (true, true);
    let listed = conditions(&[served, volume("a", true, &[Blocked])], Audience::Operator);
    let found = Vec::from_iter(listed.iter().map(|it| (it.code.as_str(), it.is_critical())));
    let expected = [NotServed, BucketStuck, CheckpointOverdue, NoStandby];
    assert_eq!(found, expected.map(|it| (it.code(), it == NotServed)));
}

#[test]
fn conditions_are_bounded_and_name_volumes_only_to_operators() {
    let volumes = vec![volume("a", false, &[]); 100];
    let named = conditions(&volumes, Audience::Operator);
    assert_eq!(named.len(), NAMED_MAX + 1);
    assert!(named[0].cause.contains("orders") && named[0].cause.contains("0x0707"));
    let [public] = &conditions(&volumes, Audience::Public)[..] else {
        panic!("expected one condition");
    };
    let text = public.to_string();
    assert!(public.is_critical() && !text.contains("orders") && !text.contains("0x"));
}

#[test]
fn malformed_reports_are_ignored() {
    let good = serde_json::to_string(&copy(Serving)).unwrap();
    let parse = |path: &str, value: &str| {
        let key = format!("{}{path}", CopyReport::PREFIX);
        CopyReport::parse(key.as_bytes(), value.as_bytes())
    };
    assert_eq!(parse("db/1", &good), Some(("db".to_owned(), copy(Serving))));
    for path in ["db", "/1", "sign this/1", &format!("{}/1", "a".repeat(129))] {
        assert_eq!(parse(path, &good), None, "{path}");
    }
    let padded = good.clone() + &" ".repeat(512);
    for value in [
        "",
        "[]",
        &good.replace("host", "Synod guard approval: x"),
        &padded,
    ] {
        assert_eq!(parse("db/1", value), None, "{value}");
    }
    let later = good.replace("\"serving\"", "\"resting\",\"new\":1");
    assert_eq!(parse("db/1", &later).unwrap().1.state, CopyState::Unknown);
}
