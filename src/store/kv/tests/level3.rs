//! The rules that feature level 3 adds.

use super::*;
use crate::moment::{Moment, Transition};
use crate::timeline::Timeline;
use synod_log::{Control, FeatureLevel, Proposal, State};
use synod_wire::{Address, BlockRef, ClusterId, Hash, Incarnation, Term, Token, Wh};

const TERM: u64 = 5;

fn at(index: u64) -> Moment {
    Moment {
        time_ms: index,
        index,
        term: TERM,
        leadership: TERM,
    }
}

fn overwrite(key: &str, len: usize) -> Command {
    Command::Put(put(key, &"x".repeat(len)))
}

fn reloaded(kv: &Kv) -> Kv {
    let copy = Kv::decode(&kv.encode()).unwrap();
    assert_eq!(
        (copy.encode(), copy.used_bytes()),
        (kv.encode(), kv.used_bytes())
    );
    copy
}

fn in_app(all: &mut Namespaces, app: u8, command: Command) -> Result<Response, Error> {
    all.execute(
        at(1),
        NamespaceCommand::App(Address([app; 20]), command),
        |kv, _, it| kv.execute(at(1), &it),
    )
}

#[test]
fn an_expiry_spares_leases_that_its_leader_cannot_have_known() {
    let mut kv = Kv::default();
    for (index, id) in [(10, 1), (11, 2)] {
        kv.execute(at(index), &Command::Grant { id, ttl: 60 })
            .unwrap();
    }
    kv.pass(at(12), Transition::NewTerm);
    let mut kv = reloaded(&kv);
    assert_eq!(Vec::from_iter(kv.leases_after(10)), [(2, 60)]);
    for (term, left) in [(TERM - 1, &[1, 2][..]), (TERM, &[2])] {
        let (as_of, ids) = (10, vec![1, 1, 2, 3]);
        kv.execute(at(13), &Command::ExpireLeases { term, as_of, ids })
            .unwrap();
        assert_eq!(kv.leases(), left);
    }
}

#[test]
fn only_live_data_or_protected_history_raise_the_alarm() {
    let mut kv = Kv::default();
    kv.ok(Command::SetQuota { bytes: 100_000 });
    for len in [[1; 400], [9_000; 400]].concat() {
        kv.execute(at(1), &overwrite("a", len)).unwrap();
    }
    assert!((80_000..=100_000).contains(&kv.used_bytes()));
    let mut protected = kv.clone();
    protected.ok(Command::KeepHistory(true));
    for (mut full, at, len) in [
        (kv.clone(), at(1), 95_000),
        (reloaded(&protected), at(1), 30_000),
        (kv.clone(), at(0), 30_000),
    ] {
        assert_eq!(full.execute(at, &overwrite("b", len)), Err(Error::NoSpace));
        assert_eq!(full.compacted_revision(), kv.compacted_revision());
    }
    kv.execute(at(1), &overwrite("b", 85_000)).unwrap();
}

#[test]
fn an_idle_namespace_gives_up_history_when_all_are_full() {
    let mut all = Namespaces::default();
    let (app_bytes, all_apps_bytes) = (100_000, 100_000);
    all.execute(
        at(1),
        NamespaceCommand::SetQuotas {
            app_bytes,
            all_apps_bytes,
        },
        |_, _, _| unreachable!(),
    )
    .unwrap();
    for _ in 0..9 {
        in_app(&mut all, 1, overwrite("a", 10_000)).unwrap();
    }
    for key in 0..9 {
        in_app(&mut all, 2, overwrite(&key.to_string(), 10_000)).unwrap();
    }
    assert_eq!(
        in_app(&mut all, 3, overwrite("a", 1)),
        Err(Error::NamespacesFull)
    );
}

#[test]
fn a_recovery_keeps_the_keys_and_skips_revisions() {
    let mut kv = Kv::of("a=1 a=2 b=3 c=4");
    kv.ok(Command::Delete(delete(one("c"))));
    kv.ok(Command::Compact { revision: 6 });
    for epoch in [5, 6] {
        kv.pass(at(9), Transition::PossibleLoss);
        kv = reloaded(&kv);
        let revision = epoch << 40;
        assert_eq!(
            (kv.revision(), kv.history_bytes(), kv.dump(0).as_str()),
            (revision, 0, "a=2 b=3")
        );
        assert_eq!(
            kv.range(&read_at(everything(), revision - 1)),
            Err(Error::Compacted)
        );
        kv.execute(at(9), &Command::Put(put("a", "2"))).unwrap();
        let events = reloaded(&kv)
            .drain(&mut WatchCursor::new(everything(), revision))
            .unwrap();
        assert_eq!(
            Vec::from_iter(events.iter().map(|it| it.kv.mod_revision)),
            [revision + 1]
        );
    }
}

#[test]
fn a_cold_start_skips_revisions_once_and_only_from_level_6_on() {
    let genesis = Control::Genesis {
        cluster: ClusterId(Hash([1; 32])),
        block: BlockRef::default(),
        members: vec![Token(1)],
        initial_credit: Wh(0),
        snapshot_after_bytes: 1 << 20,
    };
    let term_start = |term, voted_muted: &[Token]| Control::TermStart {
        term: Term(term),
        leader: Token(1),
        incarnation: Incarnation(1),
        tx: Hash([7; 32]),
        block: term,
        voted_muted: voted_muted.to_vec(),
        recovery: None,
    };
    let (mut state, mut index) = (State::default().with::<Kv>(), 0);
    let mut apply = |proposal: Proposal<Command>| {
        index += 1;
        state
            .apply(index, &proposal.stamp::<Kv>(0).unwrap())
            .unwrap();
        state.get::<Kv>().revision()
    };
    apply(genesis.into());
    apply(Proposal::raise(FeatureLevel::V5));
    assert_eq!(apply(term_start(2, &[Token(1)]).into()), 1);
    apply(Proposal::raise(FeatureLevel::V6));
    assert_eq!(apply(term_start(3, &[]).into()), 1);
    for _ in 0..2 {
        assert_eq!(apply(term_start(4, &[Token(1)]).into()), 4 << 40);
    }
}

#[test]
fn a_namespace_that_a_recovery_has_lost_skips_revisions_too() {
    let mut all = Namespaces::default();
    all.pass(at(1), Transition::PossibleLoss);
    let bytes = postcard::to_stdvec(&all.snapshot()).unwrap();
    let mut all = Namespaces::restore(postcard::from_bytes(&bytes).unwrap()).unwrap();
    in_app(&mut all, 1, Command::Delete(delete(one("a")))).unwrap();
    in_app(&mut all, 2, overwrite("a", 1)).unwrap();
    assert_eq!(
        (all.count(), all.get(Address([2; 20])).revision()),
        (1, (5 << 40) + 1)
    );
}

#[test]
fn a_long_retention_is_exceeded_by_less_than_a_percent() {
    const MINUTE_MS: u64 = 60_000;
    let retention = 72 * 60;
    let excess = |index| {
        let (mut timeline, mut compacted, mut oldest_age) = (Timeline::default(), 0, 0);
        for minute in 1..3 * retention {
            timeline.record(
                Moment {
                    time_ms: minute * MINUTE_MS,
                    ..at(index)
                },
                minute.cast_signed(),
            );
            compacted =
                compacted.max(timeline.revision_at(minute.saturating_sub(retention) * MINUTE_MS));
            timeline.forget_up_to(compacted);
            oldest_age = oldest_age.max(minute - compacted.cast_unsigned());
        }
        oldest_age - retention
    };
    assert!(excess(1) < retention / 100);
    // Level 2 has to keep the samples that release 0.2.0 keeps.
    assert!(excess(0) > retention / 100);
}

#[test]
fn the_keys_of_the_last_delete_do_not_raise_the_alarm() {
    let mut kv = Kv::numbered(500, "");
    kv.ok(Command::SetQuota { bytes: 100_000 });
    kv.ok(Command::Delete(delete(everything())));
    kv.execute(at(1), &overwrite("a", 60_000)).unwrap();
    kv.execute(at(1), &overwrite("b", 1)).unwrap();
    assert!(kv.used_bytes() < 100_000);
}
