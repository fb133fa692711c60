//! Snapshots.

use super::*;

/// A store with every kind of record.
fn sample() -> Kv {
    let mut kv = Kv::of("a=1 b=2 c=3");
    kv.ok(Command::Grant { id: 7, ttl: 5 });
    kv.ok(Command::Delete(delete(one("b"))));
    kv.ok(Command::Put(leased("a", 7)));
    kv.ok(Command::Delete(delete(one("c"))));
    kv.ok(Command::Compact { revision: 5 });
    kv
}

#[test]
fn the_stored_format_does_not_change() {
    let items: [&[u8]; 9] = [
        &[8],
        // The quota, the alarm, the last generated id, and one sample of the revision.
        &[0, 128, 128, 128, 128, 2, 0, 0, 1, 0, 14],
        // Lease 7, its time to live and its deadline.
        &[1, 14, 10, 136, 39],
        // Revision 7, compacted at 5.
        &[2, 0, 14, 10, 0],
        // Two versions from before the compaction.
        &[2, 1, 4, 0, 4, 2, 0, 1, b'a', 1, b'1'],
        &[2, 1, 8, 0, 8, 2, 0, 1, b'c', 1, b'3'],
        // A tombstone, a put and a delete.
        &[2, 4, 10, 0, 1, 1, b'b'],
        &[2, 2, 12, 0, 4, 4, 14, 1, b'a', 1, b'v'],
        &[2, 3, 14, 0, 1, 1, b'c'],
    ];
    assert_eq!(sample().encode(), items.concat());
    assert_eq!(Kv::decode(&items.concat()).unwrap().dump(6), "a=v c=3");

    // Each item is needed by another one.
    for missing in 1..items.len() {
        let mut rest = items.to_vec();
        rest.remove(missing);
        rest[0] = &[7];
        let fault = Kv::decode(&rest.concat()).err();
        assert!(fault.is_some_and(|why| why != "malformed"), "{missing}");
    }
}

#[test]
fn later_commands_do_not_change_a_snapshot() {
    let mut kv = sample();
    let (snapshot, expected) = (kv.snapshot(), kv.encode());
    kv.ok(Command::Revoke { id: 7 });
    kv.ok(Command::Compact { revision: 8 });
    assert_eq!(postcard::to_stdvec(&snapshot).unwrap(), expected);
}

#[test]
fn a_damaged_snapshot_is_refused_or_yields_a_working_store() {
    let intact = sample().encode();
    for at in 0..intact.len() {
        assert!(Kv::decode(&intact[..at]).is_err());
        for byte in (0..20).chain([b'a', b'b', b'c', 127, 255]) {
            let mut damaged = intact.clone();
            damaged[at] = byte;
            let Ok(mut kv) = Kv::decode(&damaged) else {
                continue;
            };
            kv.hash(0).unwrap();
            kv.ok(Command::SetQuota { bytes: 1 << 20 });
            kv.ok(Command::SetAlarm { active: false });
            kv.ok(Command::Delete(delete(everything())));
            kv.ok(Command::Put(put("z", "1")));
            let revision = kv.revision();
            kv.ok(Command::Compact { revision });
            assert_eq!((kv.dump(0), kv.history_bytes()), ("z=1".into(), 0));
        }
    }
}
