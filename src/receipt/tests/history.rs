//! Membership as it was at the checkpoint.

use super::*;

/// Each period is a token, its start and its end.
fn passes(cluster: &Cluster, current: &[Voter], history: &[(u8, u64, u64)]) -> bool {
    let period =
        |&(token, from, until): &(u8, u64, u64)| VoterPeriod::new(voter(token), from, Some(until));
    let refusal = cluster.refusal(|it| {
        it.members = Some(current.to_vec());
        it.voter_history = history.iter().map(period).collect();
    });
    assert!(matches!(refusal, None | Some("membership")), "{refusal:?}");
    refusal.is_none()
}

#[test]
fn the_signers_must_have_been_a_majority_together_at_that_time() {
    let (cluster, others) = (Cluster::default(), [7, 8, 9].map(voter));
    let (before, after) = (NOW - DAY, NOW + DAY);
    let all =
        |tokens: &[u8], from, until| Vec::from_iter(tokens.iter().map(|it| (*it, from, until)));
    for (history, expected) in [
        (all(&[1, 2, 9], before, after), true),
        (all(&[1, 2, 9], NOW + CLOCK_SKEW_S, after), true),
        (all(&[1, 2, 9], NOW + CLOCK_SKEW_S + 1, after), false),
        (all(&[1, 2, 9], before, NOW - CLOCK_SKEW_S), false),
        (all(&[1, 2, 8, 9], before, after), false),
        (
            vec![(1, before, NOW), (2, NOW, after), (9, before, after)],
            false,
        ),
    ] {
        assert_eq!(passes(&cluster, &others, &history), expected, "{history:?}");
    }
}

#[test]
fn a_former_single_voter_cannot_sign_for_a_changed_cluster() {
    let mut cluster = Cluster::on(DEVELOPMENT_CHAIN);
    cluster.voters = vec![1];
    let history = [(1, NOW - DAY, NOW + DAY)];
    let restarted = Voter {
        session: key(9).public(),
        ..voter(1)
    };
    assert!(passes(&cluster, &[restarted], &history));
    assert!(!passes(&cluster, &[voter(2)], &history));
    assert!(!passes(&cluster, &[1, 2, 3].map(voter), &history));
}
