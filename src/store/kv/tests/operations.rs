//! What a receipt says about each kind of write.

use super::*;
use sha2::{Digest, Sha256};
use synod_proof::KvChange;
use synod_wire::Hash;

/// The changes of each revision that the command makes.
fn described(kv: &mut Kv, now_ms: u64, command: Command) -> Vec<Vec<KvChange>> {
    let before = kv.revision();
    let response = kv.execute(now_ms, &command).unwrap();
    let entry = synod_log::Entry::new(now_ms, &[8]);
    let describe = |at| crate::operations::changes(&entry, &kv.0.keyspace, at, &command, &response);
    (before + 1..=kv.revision()).map(describe).collect()
}

fn was_put(key: &str, value: &str, lease: i64) -> KvChange {
    KvChange::Put {
        value_hash: Hash(Sha256::digest(value).into()),
        lease,
        key: key.into(),
    }
}

fn was_deleted(key: &str, end: &str, deleted: u64) -> KvChange {
    let (key, end) = (key.into(), end.into());
    KvChange::Delete { deleted, key, end }
}

#[test]
fn a_put_names_the_value_and_lease_that_were_stored() {
    let mut kv = Kv::default();
    kv.ok(Command::Grant { id: 7, ttl: 5 });
    let mut run = |request| described(&mut kv, 0, Command::Put(request));
    assert_eq!(run(leased("a", 7)), [[was_put("a", "v", 7)]]);
    let same_lease = PutRequest {
        ignore_lease: true,
        ..put("a", "w")
    };
    assert_eq!(run(same_lease), [[was_put("a", "w", 7)]]);
    let same_value = PutRequest {
        ignore_value: true,
        ..put("a", "")
    };
    assert_eq!(run(same_value), [[was_put("a", "w", 0)]]);
}

#[test]
fn a_delete_names_its_range_and_only_counts_its_keys() {
    let mut kv = Kv::numbered(1_000, "v");
    let mut run = || described(&mut kv, 0, Command::Delete(delete(span("0", "1"))));
    assert_eq!(run(), [[was_deleted("0", "1", 1_000)]]);
    assert!(run().is_empty());
}

#[test]
fn a_transaction_names_the_steps_of_the_branches_that_ran() {
    let mut kv = Kv::of("a=1 b=2");
    let is_missing = Compare::new(one("a"), CompareResult::Equal, CompareTarget::Version(0));
    let nested = Txn::new(
        vec![is_missing],
        vec![Op::Put(put("skipped", "x"))],
        vec![Op::Delete(delete(one("b"))), Op::Put(put("c", "3"))],
    );
    let steps = vec![
        Op::Range(RangeRequest::new(everything())),
        Op::Put(put("a", "4")),
        Op::Txn(nested),
        Op::Delete(delete(one("z"))),
    ];
    let expected = [
        was_put("a", "4", 0),
        was_deleted("b", "", 1),
        was_put("c", "3", 0),
        was_deleted("z", "", 0),
    ];
    let changes = described(&mut kv, 0, Command::Txn(always(steps)));
    assert_eq!(changes, [expected]);
}

#[test]
fn each_revoked_or_expired_lease_with_keys_is_one_revision() {
    let mut kv = Kv::default();
    for (id, keys) in [(1, 2), (2, 300), (3, 0), (4, 1)] {
        kv.ok(Command::Grant { id, ttl: 5 });
        for key in 0..keys {
            kv.ok(Command::Put(leased(&format!("{id}/{key}"), id)));
        }
    }
    let revoked = |lease, deleted| [KvChange::Revoke { lease, deleted }];
    let changes = described(&mut kv, 0, Command::Revoke { id: 1 });
    assert_eq!(changes, [revoked(1, 2)]);
    let changes = described(&mut kv, 5_000, Command::Expire);
    assert_eq!(changes, [revoked(2, 300), revoked(4, 1)]);
}
