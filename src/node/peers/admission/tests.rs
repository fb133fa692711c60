//! Tests of admission control, with scripted times and verdicts.

use super::*;
use crate::sample::{self, view};
use synod_attest::Outcome;

const ME: Token = Token(1);
const PEER: Token = Token(2);

fn member(token: Token, incarnation: u64, evidence: u8) -> Member {
    Member {
        evidence_hash: Hash([evidence; 32]),
        ..sample::member(token, incarnation)
    }
}

fn judge(a: &Admissions, until: Option<u64>, words: &str, now_s: u64) -> Option<Change> {
    let due = a.due(u64::MAX, now_s).pop().expect("something is due");
    a.conclude(&due, appraisal(until, words), 0, now_s)
}

/// On one comparison, which found these words.
fn appraisal(until: Option<u64>, words: &str) -> Appraisal {
    let check = Check {
        part: "guest",
        name: "compose hash",
        expected: "ab".to_owned(),
        found: words.to_owned(),
        outcome: Outcome::Failed,
    };
    Appraisal {
        until,
        summary: words.to_owned(),
        checks: vec![check],
    }
}

fn admits(a: &Admissions, now_s: u64) -> bool {
    a.admits(PEER, Incarnation(1), now_s)
}

fn fresh() -> Admissions {
    let a = Admissions::new(ME, false);
    a.follow(&view(vec![member(ME, 1, 1), member(PEER, 1, 2)]), &[]);
    a
}

#[test]
fn the_appraiser_rests_only_until_a_renewal_is_near_or_a_view_arrives() {
    use futures_util::FutureExt as _;
    let a = fresh();
    assert!(!a.is_settled(0));
    judge(&a, Some(100), "ok", 0);
    assert!(a.is_settled(87) && !a.is_settled(88));
    a.changed.notified().now_or_never();
    a.follow(&view(vec![member(ME, 1, 1), member(PEER, 2, 3)]), &[]);
    assert!(a.changed.notified().now_or_never().is_some() && !a.is_settled(0));
}

#[test]
fn peer_is_admitted_only_after_a_verdict_for_its_incarnation() {
    let a = fresh();
    assert!(a.admits(ME, Incarnation(1), 5), "ourselves");
    assert!(!admits(&a, 5));
    assert!(!a.admits(Token(9), Incarnation(1), 5));
    let change = judge(&a, Some(100), "VERIFIED", 5).expect("news");
    assert_eq!((change.token, change.standing), (PEER, Standing::Admitted));
    assert!(admits(&a, 99) && !admits(&a, 100), "until its second");
    assert!(!a.admits(PEER, Incarnation(2), 5), "for one incarnation");
}

#[test]
fn refusal_is_reported_once_and_retried_later() {
    let a = fresh();
    let change = judge(&a, None, "REFUSED: compose hash", 5).expect("news");
    assert_eq!(change.standing, Standing::Refused);
    assert!(!admits(&a, 5));
    assert!(a.due(REFUSED_RETRY_MS - 1, 5).is_empty(), "not at once");
    assert_eq!(
        judge(&a, None, "REFUSED: compose hash", 6),
        None,
        "said already"
    );
    let shown = a.shown(PEER, 6).expect("listed");
    assert_eq!((shown.standing, shown.until), (Standing::Refused, 0));
    assert!(shown.verdict.contains("compose hash"));
    assert!(judge(&a, Some(50), "SIMULATED", 7).is_some() && admits(&a, 8));
}

#[test]
fn checks_of_the_last_appraisal_are_available() {
    let a = fresh();
    let found = |token| -> Vec<String> {
        let checks = a.checks(token).into_iter();
        checks.map(|check| check.found).collect()
    };
    assert!(found(PEER).is_empty(), "nothing was judged");
    judge(&a, None, "REFUSED: ef", 5);
    assert_eq!(found(PEER), ["REFUSED: ef"]);
    judge(&a, Some(100), "VERIFIED", 6);
    assert_eq!(found(PEER), ["VERIFIED"]);
    assert!(found(Token(9)).is_empty(), "a stranger");
    a.follow(&view(vec![member(PEER, 2, 3)]), &[]);
    assert!(found(PEER).is_empty(), "another boot");
}

#[test]
fn restart_or_refused_renewal_ends_admission_but_a_pending_renewal_does_not() {
    let a = fresh();
    judge(&a, Some(100), "VERIFIED", 5);
    a.follow(&view(vec![member(PEER, 1, 3)]), &[]);
    assert!(
        admits(&a, 6),
        "renewed evidence, not judged yet: the former verdict counts"
    );
    let due = a.due(0, 6);
    assert!(
        due.len() == 1 && !due[0].challenge,
        "and the new one is wanted at once"
    );
    a.failed(&due[0], "unreachable", 0);
    assert!(
        admits(&a, 6) && !admits(&a, 100),
        "to its end and no longer"
    );
    judge(&a, None, "REFUSED: report data", 7);
    assert!(!admits(&a, 7));

    judge(&a, Some(100), "VERIFIED", 8);
    a.follow(&view(vec![member(PEER, 2, 3)]), &[]);
    assert!(!admits(&a, 9) && !a.admits(PEER, Incarnation(2), 9));
    let late = Due {
        member: member(PEER, 1, 3),
        challenge: false,
    };
    let of_late = appraisal(Some(100), "VERIFIED");
    assert_eq!(a.conclude(&late, of_late, 0, 9), None);
    assert!(
        !a.admits(PEER, Incarnation(2), 9),
        "a verdict about the former boot"
    );
}

#[test]
fn verdict_is_refreshed_before_expiry_and_a_lapse_is_reported_once() {
    let a = fresh();
    judge(&a, Some(1_005), "VERIFIED", 5);
    assert!(a.due(u64::MAX, 900).is_empty());
    let due = a.due(u64::MAX, 905);
    assert!(due.len() == 1 && due[0].challenge, "a tenth is left");
    assert!(a.lapsed(1_004).is_empty());
    a.failed(&due[0], "its node does not answer", 0);
    let before = a.shown(PEER, 1_004).expect("listed").verdict;
    assert_eq!(before, "VERIFIED", "it holds to its end");
    let shown = a.shown(PEER, 1_005).expect("listed");
    assert_eq!(shown.standing, Standing::Pending);
    assert!(
        shown.verdict.contains("expired at 1005"),
        "{}",
        shown.verdict
    );
    assert!(
        shown.verdict.contains("its node does not answer"),
        "what keeps it out: {}",
        shown.verdict
    );
    let lapsed = a.lapsed(1_005);
    assert_eq!(lapsed.len(), 1);
    assert!(lapsed[0].why.contains("1005"), "{}", lapsed[0].why);
    assert!(a.lapsed(1_006).is_empty());
    judge(&a, Some(2_000), "VERIFIED", 1_007);
    assert!(admits(&a, 1_007), "it recovers");
}

#[test]
fn failed_appraisal_is_retried_with_bounded_backoff() {
    let a = fresh();
    let mut now = 0;
    let mut pauses = Vec::new();
    for _ in 0..9 {
        let due = a.due(now, 5).pop().expect("due");
        a.failed(&due, "no answer", now);
        let next = (now..).find(|ms| !a.due(*ms, 5).is_empty()).expect("again");
        pauses.push(next - now);
        now = next;
    }
    assert_eq!(pauses[..3], [50, 100, 200]);
    assert_eq!(pauses[8], PAUSE_MAX_MS);
    assert!(
        a.shown(PEER, 5)
            .expect("listed")
            .verdict
            .contains("no answer")
    );
}

/// An attacker's members accept a connection and say nothing: each costs the longest time that a fetch may take.
#[test]
fn silent_members_do_not_starve_other_appraisals() {
    const AT_ONCE: usize = 4;
    const FETCH_MS: u64 = 15_000;
    let a = Admissions::new(ME, false);
    let last = Token(40);
    a.follow(
        &view((2..=40).map(|n| member(Token(n), 1, 2)).collect()),
        &[],
    );
    let mut now = 0;
    let rounds = (1..).find(|_| {
        let taken: Vec<Due> = a.due(now, 5).into_iter().take(AT_ONCE).collect();
        now += FETCH_MS;
        taken.iter().for_each(|due| a.asked(due.member.token, now));
        taken.iter().for_each(|due| a.failed(due, "silent", now));
        taken.iter().any(|due| due.member.token == last)
    });
    assert!(rounds <= Some(10), "39 members, 4 at a time: {rounds:?}");
}

/// Registering again, or renewing, costs them little and would make their evidence new each time.
#[test]
fn silent_members_that_register_or_renew_do_not_starve_other_appraisals() {
    const AT_ONCE: usize = 4;
    for renews in [false, true] {
        let a = Admissions::new(ME, false);
        let honest = Token(40);
        let (mut now, mut round) = (1, 0);
        let rounds = (1..100).find(|_| {
            round += 1;
            let (incarnation, evidence) = if renews { (1, round) } else { (round, 2) };
            let mut members: Vec<Member> = (2..=9)
                .map(|n| member(Token(n), incarnation.into(), evidence))
                .collect();
            members.push(member(honest, 1, 2));
            a.follow(&view(members), &[]);
            let taken: Vec<Due> = a.due(now, 5).into_iter().take(AT_ONCE).collect();
            taken.iter().for_each(|due| a.asked(due.member.token, now));
            now += 15_000;
            taken.iter().for_each(|due| a.failed(due, "silent", now));
            taken.iter().any(|due| due.member.token == honest)
        });
        assert!(rounds <= Some(3), "renews: {renews}: {rounds:?}");
    }
}

#[test]
fn refused_challenge_needs_a_new_challenge_or_new_evidence() {
    let a = fresh();
    judge(&a, Some(1_000), "VERIFIED", 5);
    judge(&a, None, "REFUSED: no document", 950);
    let due = a.due(u64::MAX, 951).pop().expect("due");
    assert!(due.challenge, "the registered document is older than that");
    a.failed(&due, "silent", 0);
    assert!(a.due(u64::MAX, 952).pop().expect("due").challenge);
    judge(&a, Some(2_000), "VERIFIED", 953);
    assert!(admits(&a, 954), "it recovers");

    judge(&a, None, "REFUSED: no document", 1_950);
    a.follow(&view(vec![member(PEER, 1, 9)]), &[]);
    let due = a.due(u64::MAX, 1_951).pop().expect("due");
    assert!(!due.challenge, "renewed: what the contract names is newer");
}

#[test]
fn same_refusal_is_reported_once_across_restarts() {
    let a = fresh();
    assert!(judge(&a, None, "REFUSED: compose hash", 5).is_some());
    a.follow(&view(vec![member(PEER, 2, 3)]), &[]);
    assert_eq!(judge(&a, None, "REFUSED: compose hash", 6), None);
    assert!(judge(&a, None, "REFUSED: TCB status", 7).is_some());
    assert!(judge(&a, Some(100), "VERIFIED", 8).is_some());
    assert!(judge(&a, None, "REFUSED: TCB status", 95).is_some());
}

#[test]
fn insecure_option_admits_everybody_as_unattested() {
    let a = Admissions::new(ME, true);
    a.follow(&view(vec![member(PEER, 1, 2)]), &[]);
    assert!(admits(&a, 5));
    let change = judge(&a, None, "REFUSED: dstack simulator fixture", 5).expect("news");
    assert_eq!(change.standing, Standing::Unattested);
    assert!(admits(&a, 5));
}

/// A restarted node has verified no peers yet, and needs the votes of members that were sold meanwhile.
#[test]
fn former_member_is_appraised_while_it_is_still_a_raft_voter() {
    let a = Admissions::new(ME, false);
    let mut sold = view(vec![member(ME, 1, 1)]);
    sold.former = vec![member(PEER, 1, 2)];
    a.follow(&sold, &[ME]);
    assert_eq!(a.due(0, 5), [], "it has no vote");
    a.follow(&sold, &[ME, PEER]);
    assert!(!admits(&a, 5));
    judge(&a, Some(100), "VERIFIED", 5).expect("news");
    assert!(admits(&a, 5) && admits(&a, 100));
    assert_eq!(a.due(u64::MAX, 100), [], "what was found stands");
    a.follow(&sold, &[ME]);
    assert!(!admits(&a, 5), "the log has taken it out");
}

#[test]
fn a_challenge_replaces_a_renewal_that_an_outage_left_unverified() {
    let (a, renewed) = (fresh(), member(PEER, 1, 3));
    let due = |now_s| a.due(u64::MAX, now_s).remove(0);
    assert!(!due(renewed.expires_at).challenge, "never admitted");
    judge(&a, Some(100), "VERIFIED", 0);
    a.follow(&view(vec![renewed.clone()]), &[]);
    assert!(!due(90).challenge && due(renewed.expires_at).challenge);
    a.failed(&due(6), "the chain is unreachable", 0);
    assert!(!due(89).challenge && due(90).challenge);
}
