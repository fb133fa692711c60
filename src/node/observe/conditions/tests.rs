//! Tests of the conditions, their alerts, and the answer about restarts.

use super::alerting::Alerting;
use super::members::Absences;
use super::restart::Reports;
use super::*;
use crate::observe::alerts::Notifier;
use crate::observe::kv_space;
use serde_json::json;
use std::time::Duration;
use synod_api::types::{AnchorStatus, Distrusted, MemberVersion};
use synod_log::format::audit::Health;
use synod_wire::Token;
use tokio::time::Instant;

/// Each code, with a `!` if it is critical.
fn codes(conditions: &[Condition]) -> String {
    let mark = |it: &Condition| format!("{}{}", it.code, if it.is_critical() { "!" } else { "" });
    conditions.iter().map(mark).collect::<Vec<_>>().join(" ")
}

fn serving_except(change: impl FnOnce(&mut FullStatus, &mut SigningStatus)) -> Vec<Condition> {
    let (mut status, mut signing) = (FullStatus::default(), SigningStatus::default());
    status.status.phase = "serving".to_owned();
    change(&mut status, &mut signing);
    derive(&Facts {
        status: &status,
        signing: Some(&signing),
        members: &[],
        admission: &Admission::default(),
    })
}

#[test]
fn a_stopped_log_hides_the_election_that_it_keeps_from_finishing() {
    assert_eq!(serving_except(|_, _| {}), []);
    for (fault, expected) in [
        (None, "no_leader!"),
        (Some("a bad checksum".to_owned()), "log_stopped!"),
    ] {
        let found = serving_except(|FullStatus { status, .. }, _| {
            (status.phase, status.log.fault) = ("read_only".to_owned(), fault);
            status.missing.push(synod_api::types::Missing {
                what: Missing::LEADER.to_owned(),
                ..Default::default()
            });
        });
        assert_eq!(codes(&found), expected);
    }
}

#[test]
fn a_liar_and_a_full_store_are_critical_and_name_the_member() {
    let found = serving_except(|full, signing| {
        full.status.chain.why = Some("timeout".to_owned());
        full.status.alarms = vec![kv_space::FULL.to_owned(), kv_space::memory_full(Token(2))];
        let mut liar = Distrusted::default();
        (liar.token_id, liar.reason) = (4, "contradiction".to_owned());
        signing.distrusted.push(liar);
    });
    assert_eq!(
        codes(&found),
        "contradiction! kv_no_space! memory_full! chain_unreachable"
    );
    assert_eq!(
        Vec::from_iter(found.iter().map(|it| it.node)),
        [Some(4), None, Some(2), None]
    );
}

#[test]
fn an_overdue_or_conflicting_anchor_is_critical() {
    for (overdue, conflict, expected) in [
        (false, false, ""),
        (true, false, "anchor_overdue!"),
        (false, true, "anchor_conflict!"),
    ] {
        let mut anchor = AnchorStatus::default();
        (anchor.overdue, anchor.conflict) = (overdue, conflict);
        let found = serving_except(|it, _| it.anchor = Some(anchor));
        assert_eq!(codes(&found), expected);
    }
}

#[test]
fn both_conditions_of_a_rollback_of_all_disks_give_the_same_advice() {
    let found = serving_except(|full, _| {
        full.anchor.get_or_insert_default().conflict = true;
        full.status.phase = Phase::WaitingForMajority.name().to_owned();
        full.status.missing.push(synod_api::types::Missing {
            what: Missing::ANCHORED_LOG.to_owned(),
            remedy: ANCHORED_LOG_REMEDY.to_owned(),
            ..Default::default()
        });
    });
    assert_eq!(codes(&found), "anchored_log_missing! anchor_conflict!");
    assert_eq!(found[0].action, found[1].action);
}

#[test]
fn pending_and_removed_hashes_warn_and_unreadable_lists_are_critical() {
    for (peer_hash, state, error, expected) in [
        ("cd", "allowed", None, ""),
        ("cd", "pending", None, "upgrade_pending"),
        ("ab", "pending", None, ""),
        ("cd", "removed", None, "hash_not_allowed"),
        ("cd", "allowed", Some("timeout"), "hashes_unreadable!"),
    ] {
        let admission = json!({
            "delay_s": 60, "block_time": 1_000, "error": error,
            "hashes": [{"kind": "compose", "hash": "ab", "state": state, "effective_at": 1_040}],
            "members": [
                {"token_id": 1, "standing": "self", "compose_hash": "ab"},
                {"token_id": 2, "standing": "admitted", "compose_hash": peer_hash},
            ],
        });
        let found = hashes::condition(&serde_json::from_value(admission).unwrap());
        assert_eq!(codes(found.as_slice()), expected);
    }
}

#[test]
fn only_one_voter_of_three_that_stays_down_is_lost() {
    let voters = |states: &[&str], incarnation| -> Vec<Member> {
        let voter = |(token_id, state): (u64, &&str)| Member {
            token_id,
            incarnation,
            seated: true,
            state: (*state).to_owned(),
            ..Member::default()
        };
        (1..).zip(states).map(voter).collect()
    };
    let (mut absences, began) = (Absences::default(), Instant::now());
    let mut lost = |second, members: Vec<Member>| {
        absences.lost_voter(
            &members,
            Duration::from_secs(300),
            began + Duration::from_secs(second),
        )
    };
    let one_down = ["SELF", "ALIVE", "FAILED"];
    assert_eq!(lost(0, voters(&one_down, 1)), None);
    assert_eq!(lost(299, voters(&one_down, 1)), None);
    assert_eq!(lost(300, voters(&one_down, 1)), Some(3));
    assert_eq!(lost(301, voters(&["SELF", "FAILED", "FAILED"], 1)), None);
    assert_eq!(
        lost(302, voters(&["SELF", "ALIVE", "FAILED", "ALIVE"], 1)),
        None
    );
    assert_eq!(lost(303, voters(&one_down, 1)), Some(3));
    assert_eq!(
        lost(304, voters(&one_down, 2)),
        None,
        "it has registered again"
    );
}

#[tokio::test(start_paused = true)]
async fn a_condition_raises_one_alert_until_it_ends_or_half_a_day_has_passed() {
    let (notifier, mut alerting) = (Notifier::default(), Alerting::default());
    let mut topics = notifier.topics();
    for (after_s, code, expected) in [
        (0, "member_down", None),
        (1, "kv_no_space", Some("kv_no_space")),
        (1, "kv_no_space", None),
        (12 * 3_600, "kv_no_space", Some("kv_no_space")),
        (1, "anchor_overdue", None),
        (60, "anchor_overdue", Some("anchor_overdue")),
        (1, "kv_no_space", Some("kv_no_space")),
    ] {
        tokio::time::advance(Duration::from_secs(after_s)).await;
        let listed = [Condition::critical(code, "", "")];
        alerting.update(Token(1), &notifier, &listed, Duration::from_secs(3_600));
        assert_eq!(topics.try_recv().ok().map(|it| it.0.name()), expected);
        assert!(topics.is_empty());
    }
}

/// Judges a restart of node 2. Node 1 leads. A voter is well (`.`), down, without the chain, without gas, not signing,
/// stopped, quiet, with a bad log, or of an old release.
fn restart_of_second(voters: &str, strict_signing: bool) -> String {
    let mut reports = Reports {
        strict_signing,
        ..Reports::default()
    };
    let mut members = Vec::new();
    for (token, state) in (1..).zip(voters.chars()) {
        let mut member = MemberVersion::default();
        (member.token_id, member.voter) = (token, true);
        (member.leader, member.caught_up) = (token == 1, state != 'd');
        members.push(member);
        let health = Health {
            reads_chain: state != 'c',
            elections_left: Some(if state == 'g' { 0 } else { 50 }),
            signs: state != 'n',
            stopped: state == 's',
            is_damaged: state == 'b',
            ..Health::default()
        };
        match state {
            'd' | 'q' => reports.silent.push(token),
            'o' => {}
            _ => drop(reports.health.insert(token, health)),
        }
    }
    codes(
        &reports
            .judge(&members, members.get(1).unwrap_or(&members[0]))
            .conditions,
    )
}

#[test]
fn a_restart_needs_other_voters_that_write_read_the_chain_and_have_gas() {
    for (voters, expected) in [
        ("...", ""),
        ("ooo", ""),
        ("..d", "no_quorum!"),
        ("..s", "no_quorum!"),
        ("..q", "no_quorum!"),
        ("d..", "no_leader!"),
        ("..d..", ""),
        ("..c", "peers_without_chain!"),
        ("..c..", ""),
        ("..cd.", "peers_without_chain!"),
        ("c....", "peers_without_chain!"),
        (".g.", "no_gas!"),
        ("g..", ""),
        ("g.g", "no_gas!"),
    ] {
        assert_eq!(restart_of_second(voters, false), expected, "{voters}");
    }
}

#[test]
fn strict_signing_needs_a_quorum_of_other_signers() {
    assert_eq!(restart_of_second("...n", false), "");
    for (voters, expected) in [
        ("....", ""),
        ("...n", "not_signing!"),
        ("...n..", ""),
        ("nnnn", ""),
    ] {
        assert_eq!(restart_of_second(voters, true), expected, "{voters}");
    }
}

#[test]
fn a_restart_that_may_be_the_repair_and_one_in_a_small_cluster_are_allowed() {
    for (voters, expected) in [
        (".d.", ""),
        (".dc", ""),
        (".c.", "chain_unreachable"),
        (".", "writes_stop"),
        ("..", "writes_stop"),
        (".c", "chain_unreachable! writes_stop"),
        (".b.", "log_damaged"),
        (".b", "log_damaged! writes_stop"),
        ("b", "log_damaged! writes_stop"),
    ] {
        assert_eq!(restart_of_second(voters, true), expected, "{voters}");
    }
}
