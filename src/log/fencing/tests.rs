//! One case for each refusal.

use super::rosters::ROSTERS_MAX;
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
        rosters: seen(&[1]),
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
        rosters: vec![],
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

/// One row: what differs from a good request, and what is answered.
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
fn each_thing_that_is_wrong_is_refused_by_its_name() {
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
            h.rosters = vec![at(1, 0), at(2, 0)]
        }),
        ("unconfirmed", |_, h, _| h.rosters = vec![at(1, 51)]),
        ("passes", |_, h, _| h.rosters = vec![at(1, 50)]),
        ("passes", |_, h, _| h.rosters = vec![at(1, 0)]),
        ("passes", |_, h, _| h.newest_time_ms = Some(5_060_000)),
        ("clock_ahead", |_, h, _| h.newest_time_ms = Some(5_060_001)),
        ("unsupported", |_, h, _| h.kind = RequestKind::Transfer),
        ("unsupported", |_, h, _| h.kind = RequestKind::Transfer),
    ];
    check(table);
}

#[test]
fn a_voter_set_names_nobody_whom_neither_chain_nor_log_lists() {
    let table: &[Row] = &[
        ("passes", |_, h, _| h.voter_sets = vec![change(&[&[1, 2]])]),
        // a stranger, as a voter or as a learner
        ("unconfirmed_voters", |_, h, _| {
            h.voter_sets = vec![change(&[&[1, 2, 9]])]
        }),
        ("unconfirmed_voters", |_, h, _| {
            h.voter_sets = vec![VoterSets {
                named: [Token(1), Token(2), Token(9)].into(),
                ..change(&[&[1, 2]])
            }]
        }),
        // the same one, known to the set before, to our log's roster, or to the chain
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
fn a_voter_set_leaves_out_nobody_who_is_seated_and_votes() {
    let table: &[Row] = &[
        // somebody seated is left out: of one set, of one of two, of the second change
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
        // nobody is demanded who is not seated, not active, never voted, or not on the log's roster any more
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
fn a_gate_that_was_told_nothing_refuses_everything() {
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
    assert_eq!(fence.office(), None);
}

fn seen(all: &[u8]) -> Rosters {
    let mut rosters = Rosters::default();
    for roster in all {
        rosters.see(Hash([*roster; 32]), Hash::ZERO, 0);
    }
    rosters
}

fn at(roster: u8, block: u64) -> RosterAt {
    let roster = Hash([roster; 32]);
    let others = None;
    RosterAt {
        roster,
        block,
        others,
    }
}

/// The contract may change twice between two looks of ours: what the leader saw in between has to be looked up.
#[test]
fn a_roster_that_we_never_saw_is_refused_once_its_block_is_known_to_be_read() {
    let fence = Fence::new(Token(2));
    fence.update(|s| *s = standing());
    let mut named = head(RequestKind::Append, 5);
    named.rosters = vec![at(2, 49)];
    assert_eq!(fence.passed_by(), None);
    let refused = fence.check(1_000, peer(1, 3), &named, None);
    assert_eq!(refused, Err(Refusal::Unconfirmed(at(2, 49))));
    assert_eq!(fence.passed_by(), Some(49), "that is where to look");
    assert_eq!(fence.passed_by(), None, "once");
    fence.update(|s| s.rosters.see(Hash([2; 32]), Hash::ZERO, 0));
    assert_eq!(fence.check(1_000, peer(1, 3), &named, None), Ok(()));
}

#[test]
fn confirmed_rosters_are_bounded() {
    let mut rosters = Rosters::default();
    (0..200).for_each(|i| rosters.see(Hash([i; 32]), Hash([i; 32]), 0));
    assert!(rosters.confirm(&at(199, 0), 0));
    assert!(!rosters.confirm(&at(199 - ROSTERS_MAX as u8, 0), 0));
}

#[test]
fn a_token_that_came_or_went_counts_when_our_own_view_has_shown_it_for_long_enough() {
    let (one, two) = (Hash([0xa1; 32]), Hash([0xa2; 32]));
    let mut rosters = Rosters::default();
    let others = |roster, tokens| RosterAt {
        others: Some(tokens),
        ..at(roster, 0)
    };
    rosters.see(Hash([1; 32]), one, 50);
    rosters.see(Hash([2; 32]), two, 95);
    assert!(
        rosters.confirm(&at(2, 0), 12),
        "a new session of somebody known is no new token"
    );
    assert!(!rosters.confirm(&others(2, two), 12), "seen at one block");
    // somebody restarts meanwhile: the tokens are the same
    rosters.see(Hash([3; 32]), two, 106);
    assert!(!rosters.confirm(&others(3, two), 12));
    rosters.see(Hash([3; 32]), two, 107);
    assert!(rosters.confirm(&others(3, two), 12));
    // who comes late reads what was, and needs not wait
    let mut late = Rosters::default();
    late.see(Hash([3; 32]), two, 107);
    late.see(Hash([2; 32]), two, 95);
    assert!(late.confirm(&others(3, two), 12));
    rosters.forget();
    assert!(!rosters.confirm(&at(3, 0), 0), "of another fork");
}

/// A fork of one block without token 4 looks like the time before it came, which was long.
#[test]
fn tokens_that_were_there_before_others_count_from_when_they_came_back() {
    let (three, four) = (Hash([3; 32]), Hash([4; 32]));
    let mut rosters = Rosters::default();
    let named = RosterAt {
        others: Some(three),
        ..at(3, 0)
    };
    let blocks = |rosters: &mut Rosters, tokens: Hash, blocks: std::ops::RangeInclusive<u64>| {
        blocks.for_each(|block| rosters.see(tokens, tokens, block));
    };
    blocks(&mut rosters, three, 50..=94);
    assert!(rosters.confirm(&named, 12));
    blocks(&mut rosters, four, 95..=199);
    blocks(&mut rosters, three, 200..=211);
    assert!(!rosters.confirm(&named, 12), "eleven blocks");
    blocks(&mut rosters, three, 212..=212);
    assert!(rosters.confirm(&named, 12));
    // what is read of the past may say that in between there was somebody else
    rosters.see(four, four, 205);
    assert!(!rosters.confirm(&named, 12));
    blocks(&mut rosters, three, 213..=224);
    assert!(rosters.confirm(&named, 12));
}

/// Else a broken one calls committed what it has just written, and nobody judges it.
#[test]
fn a_leader_is_believed_as_far_as_a_majority_can_have_it() {
    // we are 2 and have 7; 1 leads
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
    // whoever cannot say what it had proves nothing
    for (mute, others) in [
        (Mute::Muted, &[(3, 6)][..]),
        (Mute::ColdStart, &[(3, 6)][..]),
        (may_vote, &[][..]),
    ] {
        assert_eq!(most(mute, others, three), u64::MAX, "{mute:?}, {others:?}");
    }
    assert_eq!(most(may_vote, &[(3, 6)], &[]), u64::MAX, "no log yet");
}

/// Else one broken member could send a healthy leader to rest for ever.
#[test]
fn a_roster_is_disputed_by_as_many_as_can_stop_it_and_not_by_one_of_three() {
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

/// All but us were sold: only what their leader wrote passes, in the term that it held, and nothing that would keep its lease alive.
#[test]
fn of_an_ended_leader_entries_pass_and_nothing_else() {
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
            h.rosters = vec![at(2, 0)];
        }),
        // whom we signed for would find our log ahead of its own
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
