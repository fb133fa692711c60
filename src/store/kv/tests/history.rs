//! Compaction, watches and the hash.

use super::*;

fn compact(revision: i64) -> Command {
    Command::Compact { revision }
}

/// The revision, the kind, the key and its value, and then the previous value.
fn watch(kv: &Kv, range: KeyRange, from: i64) -> Result<Vec<String>, Error> {
    let mut cursor = WatchCursor::new(range, from);
    cursor.prev_kv = true;
    let describe = |event: WatchEvent| {
        let (revision, kind) = (event.kv.mod_revision, if event.deleted { '-' } else { '+' });
        let kvs: Vec<_> = [event.kv].into_iter().chain(event.prev_kv).collect();
        format!("{revision}{kind}{}", pairs(&kvs))
    };
    Ok(kv.drain(&mut cursor)?.into_iter().map(describe).collect())
}

#[test]
fn compaction_keeps_its_own_revision_and_only_moves_forward() {
    let mut kv = Kv::of("a=1 b=1 a=2 a=3");
    assert_eq!(kv.refused(compact(-1)), Error::Compacted);
    kv.ok(compact(0));
    kv.ok(compact(4));
    assert_eq!(kv.dump(4), "a=2 b=1");
    assert_eq!(kv.range(&read_at(one("b"), 3)), Err(Error::Compacted));
    assert_eq!(kv.refused(compact(4)), Error::Compacted);
    assert_eq!(kv.refused(compact(6)), Error::FutureRevision);
    assert_eq!((kv.revision(), kv.compacted_revision()), (5, 4));
}

#[test]
fn a_large_compaction_frees_memory_in_steps_that_survive_a_snapshot() {
    let mut kv = Kv::numbered(3_000, &"v".repeat(100));
    kv.ok(Command::Delete(delete(everything())));
    let full = kv.used_bytes();
    kv.ok(compact(kv.revision()));
    let (hash, mut steps) = (kv.hash(0), 0);
    while kv.is_sweeping() {
        kv = Kv::decode(&kv.encode()).unwrap();
        kv.ok(Command::Sweep);
        assert_eq!(kv.hash(0), hash);
        steps += 1;
    }
    assert_eq!(steps, 2);
    assert!(kv.used_bytes() < full / 2, "only tombstones are left");
    assert_eq!(watch(&kv, everything(), 3_002).unwrap().len(), 3_000);
    kv.ok(Command::Put(put("a", "1")));
    kv.ok(compact(kv.revision()));
    kv.ok(Command::Sweep);
    assert_eq!(kv.used_bytes(), Kv::of("a=1").used_bytes());
}

#[test]
fn a_watch_at_the_compacted_revision_gets_its_puts_and_deletes() {
    let mut kv = Kv::of("a=1 b=1");
    let ops = vec![Op::Put(put("b", "2")), Op::Delete(delete(one("a")))];
    kv.transact(always(ops));
    kv.ok(Command::Put(put("b", "3")));
    let expected = ["4+b=2 b=1", "4-a= a=1", "5+b=3 b=2"];
    assert_eq!(watch(&kv, everything(), 4).unwrap(), expected);
    assert_eq!(watch(&kv, one("a"), 1).unwrap(), ["2+a=1", "4-a= a=1"]);
    kv.ok(compact(4));
    let expected = ["4+b=2", "4-a=", "5+b=3 b=2"];
    assert_eq!(watch(&kv, everything(), 4).unwrap(), expected);
    assert_eq!(watch(&kv, everything(), 3), Err(Error::Compacted));
}

/// The expected events are those of etcd 3.4.23.
#[test]
fn one_revision_can_delete_put_and_delete_a_key() {
    let mut kv = Kv::of("d=0");
    let rest = Op::Delete(delete(span("d", "\0")));
    kv.transact(always(vec![rest.clone(), Op::Put(put("d", "v")), rest]));
    let expected = ["3-d= d=0", "3+d=v", "3-d= d=0"];
    assert_eq!(watch(&kv, one("d"), 3).unwrap(), expected);
    kv.ok(compact(3));
    let kv = Kv::decode(&kv.encode()).unwrap();
    assert_eq!(watch(&kv, one("d"), 3).unwrap(), ["3-d=", "3+d=v", "3-d="]);
    assert_eq!(kv.dump(0), "");
}

#[test]
fn a_pull_is_bounded_but_never_splits_a_revision() {
    let mut kv = Kv::numbered(5_000, "v");
    kv.ok(Command::Delete(delete(everything())));
    kv.ok(Command::Put(put("a", "1")));
    let mut idle = WatchCursor::new(one("x"), 2);
    assert_eq!(kv.events(&mut idle), Ok(vec![]));
    assert_eq!(idle.next_revision, kv.revision() + 1);

    let mut cursor = WatchCursor::new(everything(), 2);
    let pulls = [(); 42].map(|()| kv.events(&mut cursor).unwrap().len());
    assert!(pulls[..39].iter().all(|len| (100..=128).contains(len)));
    assert_eq!(
        (pulls[..40].iter().sum(), pulls[40], pulls[41]),
        (10_000, 1, 0)
    );

    let large = Kv::numbered(3, &"v".repeat(600_000));
    let events = large.events(&mut WatchCursor::new(everything(), 2));
    assert_eq!(events.unwrap().len(), 1);
}

#[test]
fn a_pull_that_needs_too_much_memory_is_only_measured() {
    let mut kv = Kv::numbered(100, "v");
    kv.ok(Command::Delete(delete(everything())));
    let start = WatchCursor::new(everything(), kv.revision());
    let mut cursor = start.clone();
    let Ok(Pulled::TooLarge { memory_bytes }) = kv.events_within(&mut cursor, 1_000) else {
        panic!("the events were returned");
    };
    assert_eq!(cursor, start);
    assert!(memory_bytes > 100 * size_of::<WatchEvent>());
    let all = kv.events(&mut start.clone()).unwrap();
    assert_eq!(all.len(), 100);
    assert_eq!(
        kv.events_within(&mut cursor, memory_bytes),
        Ok(Pulled::Events(all))
    );
    assert_eq!(cursor.next_revision, kv.revision() + 1);
}

#[test]
fn a_cursor_in_the_future_waits_for_its_revision() {
    let mut cursor = WatchCursor::new(everything(), 4);
    assert_eq!(Kv::of("a=1").events(&mut cursor), Ok(vec![]));
    let events = Kv::of("a=1 a=2 a=3").events(&mut cursor).unwrap();
    assert_eq!((events.len(), events[0].kv.mod_revision), (1, 4));
}

#[test]
fn the_hash_covers_the_history_up_to_a_revision() {
    let mut kv = Kv::of("a=1 a=2 b=3");
    assert_eq!(kv.hash(3), Kv::of("a=1 a=2").hash(0));
    assert_ne!(kv.hash(3), kv.hash(0));
    assert_ne!(kv.hash(0), Kv::of("a=9 a=2 b=3").hash(0));
    assert_eq!(kv.hash(5), Err(Error::FutureRevision));
    kv.ok(compact(4));
    assert_eq!(kv.hash(4), Err(Error::Compacted));
    let mut other = Kv::of("a=1 a=9 b=3");
    other.ok(compact(4));
    assert_ne!(kv.hash(0).unwrap(), other.hash(0).unwrap());
}

#[test]
fn the_revision_at_a_time_is_never_too_new_and_its_samples_are_bounded() {
    let mut kv = Kv::default();
    for second in (5..30_000).step_by(5) {
        let command = Command::Put(put("a", ""));
        kv.execute(second * 1_000, &command).unwrap();
    }
    let kv = Kv::decode(&kv.encode()).unwrap();
    assert!(kv.0.timeline.samples().count() <= crate::timeline::SAMPLES_MAX);
    assert_eq!(kv.revision_at(4_999), 0);
    assert_eq!(kv.revision_at(u64::MAX), kv.revision());
    for (second, slack) in [(10_000, 64), (29_700, 2)] {
        let exact = 1 + second / 5;
        let found = kv.revision_at(second as u64 * 1_000);
        assert!((exact - slack..=exact).contains(&found), "{found}");
    }
}
