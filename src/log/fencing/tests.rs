//! One case for each reason to refuse a request.

use super::member_lists::ROSTERS_MAX;
use super::*;

const NOW: Now = Now {
    mono_ms: 1_000,
    wall_ms: 5_000_000,
};

fn standing() -> FenceState {
    FenceState {
        term: Term(5),
        leader: Some(Token(1)),
        block: 50,
        incarnations: [(Token(1), Incarnation(3)), (Token(2), Incarnation(1))].into(),
        seated: [Token(1), Token(2)].into(),
        lease_ms: 300,
        mute: Mute::Unmuted,
        accepts_loss: false,
        pen_down: false,
        promise: None,
        committed: BTreeMap::new(),
        ended: BTreeMap::new(),
        member_lists: seen(&[1]),
        confirmations: 0,
    }
}

fn head(kind: RequestKind, term: u64) -> RequestHead {
    RequestHead {
        kind,
        brings_entries: true,
        term: Term(term),
        block: 49,
        log_id: None,
        newest_time_ms: None,
        member_lists: vec![],
        voter_sets: vec![],
    }
}

/// The first voter set of a log, as the fence sees it.
fn change(sets: &[&[u64]]) -> VoterSets {
    let set = |ids: &&[u64]| ids.iter().map(|id| Token(*id)).collect();
    let sets: Vec<BTreeSet<Token>> = sets.iter().map(set).collect();
    VoterSets {
        index: 1,
        named: sets.iter().flatten().copied().collect(),
        sets,
        before: Before::default(),
    }
}

fn peer(token: u64, incarnation: u64) -> Peer {
    Peer {
        token: Token(token),
        incarnation: Incarnation(incarnation),
    }
}

/// Applies `change` to a valid request, and returns the verdict.
fn verdict(change: impl Fn(&mut FenceState, &mut RequestHead, &mut Peer)) -> &'static str {
    let (mut s, mut h, mut p) = (standing(), head(RequestKind::Append, 5), peer(1, 3));
    change(&mut s, &mut h, &mut p);
    match check_request(&s, NOW, p, &h, Some(Hash([8; 32]))) {
        Ok(()) => "passes",
        Err(refusal) => refusal.reason(),
    }
}

type Row = (
    &'static str,
    fn(&mut FenceState, &mut RequestHead, &mut Peer),
);

fn check(table: &[Row]) {
    for (row, (expected, change)) in table.iter().enumerate() {
        assert_eq!(verdict(change), *expected, "row {row}");
    }
}

#[test]
fn each_invalid_request_is_refused_with_its_reason() {
    let table: &[Row] = &[
        ("passes", |_, _, _| {}),
        ("passes", |_, h, _| h.kind = RequestKind::Vote),
        ("passes", |_, h, _| h.log_id = Some(Hash([8; 32]))),
        ("foreign_log", |_, h, _| h.log_id = Some(Hash([7; 32]))),
        ("stale_incarnation", |_, _, p| {
            p.incarnation = Incarnation(2)
        }),
        ("stale_incarnation", |_, _, p| {
            p.incarnation = Incarnation(4)
        }),
        ("stale_incarnation", |_, _, p| p.token = Token(9)),
        ("deposed", |_, h, _| h.term = Term(4)),
        ("behind", |_, h, _| h.term = Term(6)),
        ("not_elected", |_, _, p| *p = peer(2, 1)),
        ("not_elected", |s, _, _| s.leader = None),
        ("muted", |s, h, _| {
            (s.mute, h.kind) = (Mute::Muted, RequestKind::Vote)
        }),
        ("muted", |s, h, _| {
            (s.mute, h.kind) = (Mute::Muted, RequestKind::PreVote)
        }),
        ("passes", |s, _, _| s.mute = Mute::Muted),
        ("passes", |s, h, _| {
            (s.mute, h.kind) = (Mute::ColdStart, RequestKind::Vote)
        }),
        ("resting", |s, _, _| {
            s.promise = Some(Promise {
                term: Term(6),
                until_ms: 1_001,
            })
        }),
        ("resting", |s, h, _| {
            s.promise = Some(Promise {
                term: Term(6),
                until_ms: 1_001,
            });
            h.kind = RequestKind::Vote;
        }),
        ("passes", |s, _, _| {
            s.promise = Some(Promise {
                term: Term(6),
                until_ms: 1_000,
            })
        }),
        ("passes", |s, _, _| {
            s.promise = Some(Promise {
                term: Term(5),
                until_ms: 9_000,
            })
        }),
        ("unconfirmed", |_, h, _| {
            h.member_lists = vec![at(1, 0), at(2, 0)]
        }),
        ("unconfirmed", |_, h, _| h.member_lists = vec![at(1, 51)]),
        ("passes", |_, h, _| h.member_lists = vec![at(1, 50)]),
        ("passes", |_, h, _| h.member_lists = vec![at(1, 0)]),
        ("passes", |_, h, _| h.newest_time_ms = Some(5_060_000)),
        ("clock_ahead", |_, h, _| h.newest_time_ms = Some(5_060_001)),
        ("unsupported", |_, h, _| h.kind = RequestKind::Transfer),
        ("unsupported", |_, h, _| h.kind = RequestKind::Transfer),
    ];
    check(table);
}

#[test]
fn a_voter_set_may_name_only_members_of_the_chain_or_the_log() {
    let table: &[Row] = &[
        ("passes", |_, h, _| h.voter_sets = vec![change(&[&[1, 2]])]),
        // A non-member as a voter or as a learner.
        ("unconfirmed_voters", |_, h, _| {
            h.voter_sets = vec![change(&[&[1, 2, 9]])]
        }),
        ("unconfirmed_voters", |_, h, _| {
            h.voter_sets = vec![VoterSets {
                named: [Token(1), Token(2), Token(9)].into(),
                ..change(&[&[1, 2]])
            }]
        }),
        // The same token passes if the previous set, the log's membership or the chain lists it.
        ("passes", |_, h, _| {
            let mut change = change(&[&[1, 2, 9]]);
            change.before.known = [Token(9)].into();
            h.voter_sets = vec![change];
        }),
        ("passes", |_, h, _| {
            let mut change = change(&[&[1, 2, 9]]);
            change.before.listed = Some((4, [Token(1), Token(2), Token(9)].into()));
            h.voter_sets = vec![change];
        }),
        ("passes", |s, h, _| {
            s.incarnations.insert(Token(9), Incarnation(1));
            h.voter_sets = vec![change(&[&[1, 2, 9]])];
        }),
    ];
    check(table);
}

#[test]
fn a_voter_set_may_not_drop_a_seated_voter() {
    let table: &[Row] = &[
        // A voter is left out of the only set, of one joint set, or of the second change.
        ("unconfirmed_voters", |_, h, _| {
            h.voter_sets = vec![change(&[&[1]])]
        }),
        ("unconfirmed_voters", |_, h, _| {
            h.voter_sets = vec![change(&[&[1, 2], &[1]])]
        }),
        ("unconfirmed_voters", |_, h, _| {
            h.voter_sets = vec![change(&[&[1], &[1, 2]])]
        }),
        ("unconfirmed_voters", |_, h, _| {
            h.voter_sets = vec![change(&[&[1, 2]]), change(&[&[2]])]
        }),
        // A member may be left out if it is unseated or inactive, never voted, or has left the log's membership.
        ("passes", |s, h, _| {
            s.seated.remove(&Token(2));
            h.voter_sets = vec![change(&[&[1]])];
        }),
        ("passes", |s, h, _| {
            s.incarnations.remove(&Token(2));
            h.voter_sets = vec![change(&[&[1]])];
        }),
        ("passes", |_, h, _| {
            let mut change = change(&[&[1]]);
            change.before.voted = Some([Token(1)].into());
            h.voter_sets = vec![change];
        }),
        ("passes", |_, h, _| {
            let mut change = change(&[&[1, 2], &[1]]);
            change.before.voted = Some([Token(1), Token(2)].into());
            change.before.listed = Some((4, [Token(1)].into()));
            h.voter_sets = vec![change];
        }),
        ("unconfirmed_voters", |_, h, _| {
            let mut change = change(&[&[1, 2], &[1]]);
            change.before.voted = Some([Token(1), Token(2)].into());
            change.before.listed = Some((4, [Token(1), Token(2)].into()));
            h.voter_sets = vec![change];
        }),
    ];
    check(table);
}

#[test]
fn a_new_fence_refuses_everything() {
    let fence = Fence::new(Token(2));
    for kind in [
        RequestKind::PreVote,
        RequestKind::Vote,
        RequestKind::Append,
        RequestKind::Snapshot,
        RequestKind::Transfer,
    ] {
        assert!(fence.check(0, peer(1, 1), &head(kind, 0), None).is_err());
    }
    assert_eq!(fence.leadership(), None);
}

fn seen(all: &[u8]) -> Rosters {
    let mut member_lists = Rosters::default();
    for member_list in all {
        member_lists.see(Hash([*member_list; 32]), Hash::ZERO, 0);
    }
    member_lists
}

fn at(member_list: u8, block: u64) -> MemberListAt {
    let member_list = Hash([member_list; 32]);
    let others = None;
    MemberListAt {
        member_list,
        block,
        others,
    }
}

/// The contract may change twice between two polls, so the node must look up the block that the leader saw.
#[test]
fn an_unseen_membership_is_refused_until_its_block_is_read() {
    let fence = Fence::new(Token(2));
    fence.update(|s| *s = standing());
    let mut named = head(RequestKind::Append, 5);
    named.member_lists = vec![at(2, 49)];
    assert_eq!(fence.passed_by(), None);
    let refused = fence.check(1_000, peer(1, 3), &named, None);
    assert_eq!(refused, Err(Refusal::Unconfirmed(at(2, 49))));
    assert_eq!(fence.passed_by(), Some(49), "that is where to look");
    assert_eq!(fence.passed_by(), None, "once");
    fence.update(|s| s.member_lists.see(Hash([2; 32]), Hash::ZERO, 0));
    assert_eq!(fence.check(1_000, peer(1, 3), &named, None), Ok(()));
}

#[test]
fn confirmed_memberships_are_bounded() {
    let mut member_lists = Rosters::default();
    (0..200).for_each(|i| member_lists.see(Hash([i; 32]), Hash([i; 32]), 0));
    assert!(member_lists.confirm(&at(199, 0), 0));
    assert!(!member_lists.confirm(&at(199 - ROSTERS_MAX as u8, 0), 0));
}

#[test]
fn a_join_or_removal_needs_confirmations() {
    let (one, two) = (Hash([0xa1; 32]), Hash([0xa2; 32]));
    let mut member_lists = Rosters::default();
    let others = |member_list, tokens| MemberListAt {
        others: Some(tokens),
        ..at(member_list, 0)
    };
    member_lists.see(Hash([1; 32]), one, 50);
    member_lists.see(Hash([2; 32]), two, 95);
    assert!(
        member_lists.confirm(&at(2, 0), 12),
        "a new session of somebody known is no new token"
    );
    assert!(
        !member_lists.confirm(&others(2, two), 12),
        "seen at one block"
    );
    // A member restarts meanwhile, which leaves the tokens unchanged.
    member_lists.see(Hash([3; 32]), two, 106);
    assert!(!member_lists.confirm(&others(3, two), 12));
    member_lists.see(Hash([3; 32]), two, 107);
    assert!(member_lists.confirm(&others(3, two), 12));
    // A node that starts late reads past blocks instead of waiting.
    let mut late = Rosters::default();
    late.see(Hash([3; 32]), two, 107);
    late.see(Hash([2; 32]), two, 95);
    assert!(late.confirm(&others(3, two), 12));
    member_lists.forget();
    assert!(!member_lists.confirm(&at(3, 0), 0), "of another fork");
}

/// A one-block fork without token 4 has the same tokens as the long period before it joined.
#[test]
fn confirmations_restart_when_an_earlier_token_set_returns() {
    let (three, four) = (Hash([3; 32]), Hash([4; 32]));
    let mut member_lists = Rosters::default();
    let named = MemberListAt {
        others: Some(three),
        ..at(3, 0)
    };
    let blocks =
        |member_lists: &mut Rosters, tokens: Hash, blocks: std::ops::RangeInclusive<u64>| {
            blocks.for_each(|block| member_lists.see(tokens, tokens, block));
        };
    blocks(&mut member_lists, three, 50..=94);
    assert!(member_lists.confirm(&named, 12));
    blocks(&mut member_lists, four, 95..=199);
    blocks(&mut member_lists, three, 200..=211);
    assert!(!member_lists.confirm(&named, 12), "eleven blocks");
    blocks(&mut member_lists, three, 212..=212);
    assert!(member_lists.confirm(&named, 12));
    // A past block may show that the tokens were different in between.
    member_lists.see(four, four, 205);
    assert!(!member_lists.confirm(&named, 12));
    blocks(&mut member_lists, three, 213..=224);
    assert!(member_lists.confirm(&named, 12));
}

/// Otherwise a compromised leader could skip the checks by calling its new entry committed.
#[test]
fn the_leaders_commit_index_is_capped_by_what_a_majority_can_have() {
    // This is node 2, with commit index 7. Node 1 leads.
    let most = |mute, others: &[(u64, u64)], sets: &[&[u64]]| {
        let committed = others.iter().map(|(token, index)| (Token(*token), *index));
        let standing = FenceState {
            mute,
            committed: committed.collect(),
            ..standing()
        };
        let set = |tokens: &&[u64]| tokens.iter().map(|t| Token(*t)).collect();
        let sets: Vec<BTreeSet<Token>> = sets.iter().map(set).collect();
        standing.committed_at_most(&sets, Token(1), (Token(2), 7))
    };
    let may_vote = Mute::Unmuted;
    let three: &[&[u64]] = &[&[1, 2, 3]];
    assert_eq!(most(may_vote, &[(3, 9)], three), 9, "3 says so too");
    assert_eq!(most(may_vote, &[(3, 6)], three), 7, "nobody else has more");
    assert_eq!(most(may_vote, &[], &[&[1, 2]]), 7, "of two both need it");
    let growing: &[&[u64]] = &[&[1, 2, 3], &[1, 2, 3, 4]];
    assert_eq!(most(may_vote, &[(3, 9), (4, 8)], growing), 8, "in each set");
    // A recovering or silent voter may have any index.
    for (mute, others) in [
        (Mute::Muted, &[(3, 6)][..]),
        (Mute::ColdStart, &[(3, 6)][..]),
        (may_vote, &[][..]),
    ] {
        assert_eq!(most(mute, others, three), u64::MAX, "{mute:?}, {others:?}");
    }
    assert_eq!(most(may_vote, &[(3, 6)], &[]), u64::MAX, "no log yet");
}

/// Otherwise one compromised member could keep a healthy leader resting for ever.
#[test]
fn a_dispute_needs_enough_voters_to_block_a_majority() {
    let fence = Fence::new(Token(1));
    let voters = [Token(1), Token(2), Token(3)];
    let disputed = || fence.is_disputed(&voters, std::time::Duration::ZERO);
    assert!(!disputed());
    fence.dispute(Token(3), true);
    fence.dispute(Token(9), true);
    assert!(!disputed(), "one voter, and somebody who is none");
    fence.dispute(Token(2), true);
    assert!(disputed());
    assert!(
        !fence.is_disputed(&voters, std::time::Duration::from_secs(60)),
        "not for long"
    );
    fence.dispute(Token(2), false);
    assert!(!disputed(), "one of them takes what we write");
}

/// All other voters were sold. Only their leader's entries from its own term pass, and nothing that renews its lease.
#[test]
fn only_entries_pass_from_a_removed_leader() {
    fn ended(s: &mut FenceState, h: &mut RequestHead, p: &mut Peer) {
        *p = peer(9, 1);
        s.ended = BTreeMap::from([(p.token, p.incarnation)]);
        h.term = Term(4);
    }
    let table: &[Row] = &[
        ("passes", ended),
        ("stale_incarnation", |s, h, p| {
            ended(s, h, p);
            p.incarnation = Incarnation(2);
        }),
        ("stale_incarnation", |s, h, p| {
            ended(s, h, p);
            h.brings_entries = false;
        }),
        ("stale_incarnation", |s, h, p| {
            ended(s, h, p);
            h.kind = RequestKind::Vote;
        }),
        ("stale_incarnation", |s, h, p| {
            ended(s, h, p);
            h.term = s.term;
        }),
        ("foreign_log", |s, h, p| {
            ended(s, h, p);
            h.log_id = Some(Hash([7; 32]));
        }),
        ("unconfirmed", |s, h, p| {
            ended(s, h, p);
            h.member_lists = vec![at(2, 0)];
        }),
        // This log must not get ahead of the candidate that it signed for.
        ("resting", |s, h, p| {
            ended(s, h, p);
            s.promise = Some(Promise {
                term: Term(6),
                until_ms: 1_001,
            });
        }),
    ];
    check(table);

    let (mut s, mut h, mut p) = (standing(), head(RequestKind::Append, 5), peer(1, 3));
    ended(&mut s, &mut h, &mut p);
    let passes = |mono_ms: u64| check_request(&s, Now { mono_ms, ..NOW }, p, &h, None).is_ok();
    let found = [1_999, 2_000, 2_999, 3_000].map(passes);
    let why = "one that writes on would keep its lease for ever";
    assert_eq!(found, [true, false, false, true], "{why}");
    s.lease_ms = 2_100;
    let passes = |mono_ms: u64| check_request(&s, Now { mono_ms, ..NOW }, p, &h, None).is_ok();
    let found = [8_399, 8_400, 11_000, 12_599, 12_600].map(passes);
    assert_eq!(found, [true, false, false, false, true], "{why}");
}
