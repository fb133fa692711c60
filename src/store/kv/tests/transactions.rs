//! Transactions.

use super::*;
use CompareResult::{Equal, Greater, Less, NotEqual};

fn nested(success: Vec<Op>) -> Op {
    Op::Txn(always(success))
}

fn put_op(key: &str) -> Op {
    Op::Put(put(key, "v"))
}

fn delete_op(key: &str, end: &str) -> Op {
    Op::Delete(delete(span(key, end)))
}

#[test]
fn a_condition_must_hold_for_every_key_and_a_missing_key_has_no_value() {
    let kv = Kv::of("a=1 b=2 b=3");
    let value = |text| CompareTarget::Value(bytes(text));
    for (range, result, target, expected) in [
        (one("b"), Equal, CompareTarget::Version(2), true),
        (one("b"), Less, CompareTarget::Create(4), true),
        (one("b"), Greater, CompareTarget::Mod(4), false),
        (one("b"), NotEqual, CompareTarget::Lease(0), false),
        (everything(), Greater, value("0"), true),
        (everything(), Greater, value("1"), false),
        (one("x"), Equal, CompareTarget::Create(0), true),
        (one("x"), NotEqual, value("1"), false),
        (one("x"), Equal, value(""), false),
    ] {
        let txn = Txn::new(vec![Compare::new(range, result, target)], vec![], vec![]);
        assert_eq!(kv.read_txn(&txn).unwrap().succeeded, expected, "{txn:?}");
    }
}

#[test]
fn reads_see_earlier_writes_but_nested_conditions_do_not() {
    let mut kv = Kv::of("a=1");
    let read = Op::Range(RangeRequest::new(everything()));
    let exists = Compare::new(one("b"), Equal, CompareTarget::Version(1));
    let inner = Op::Txn(Txn::new(vec![exists], vec![], vec![put_op("c")]));
    let response = kv.transact(always(vec![read.clone(), put_op("b"), inner, read]));
    let [
        OpResponse::Range(before),
        OpResponse::Put(put),
        OpResponse::Txn(inner),
        OpResponse::Range(after),
    ] = &response.responses[..]
    else {
        panic!("{response:?}");
    };
    assert_eq!((before.revision, pairs(&before.kvs)), (2, "a=1".into()));
    assert_eq!((put.revision, response.revision), (3, 3));
    assert_eq!((inner.succeeded, inner.revision), (false, 0));
    assert_eq!(after.revision, 3);
    assert_eq!(pairs(&after.kvs), "a=1 b=v c=v");
}

#[test]
fn overlapping_writes_are_refused_exactly_where_etcd_refuses_them() {
    let either = Op::Txn(Txn::new(vec![], vec![put_op("a")], vec![put_op("a")]));
    let (puts, deletes) = (nested(vec![put_op("a")]), nested(vec![delete_op("a", "")]));
    for (ops, is_refused) in [
        (vec![put_op("a"), put_op("a")], true),
        (vec![put_op("b"), delete_op("a", "c")], true),
        (vec![put_op("c"), delete_op("a", "c")], false),
        (vec![delete_op("a", ""), delete_op("a", "c")], false),
        (vec![either.clone()], false),
        (vec![either, put_op("a")], true),
        (vec![puts.clone(), puts.clone()], true),
        (vec![puts.clone(), delete_op("a", "")], true),
        (vec![put_op("a"), deletes.clone()], true),
        (vec![deletes.clone(), puts.clone()], true),
        (vec![puts, deletes], false),
        (vec![delete_op("a", "\0"), put_op("b")], false),
    ] {
        let expected = is_refused.then_some(Error::DuplicateKey);
        let untaken = Command::Txn(Txn::new(vec![], vec![], ops));
        assert_eq!(untaken.check().err(), expected, "{untaken:?}");
        assert_eq!(Kv::default().run(untaken).err(), expected);
    }
}

#[test]
fn nested_transactions_share_the_limit_of_operations() {
    let reads = |count| vec![Op::Range(RangeRequest::new(one("a"))); count];
    let check = |ops| Command::Txn(always(ops)).check();
    assert_eq!(check(reads(128)), Ok(()));
    assert_eq!(check(reads(129)), Err(Error::TooManyOps));
    assert_eq!(check(vec![nested(reads(127))]), Ok(()));
    assert_eq!(check(vec![nested(reads(128))]), Err(Error::TooManyOps));
    assert_eq!(check(vec![nested(reads(64)); 63]), Ok(()));
    assert_eq!(check(vec![nested(reads(64)); 64]), Err(Error::TooManyOps));
}

#[test]
fn a_failed_transaction_changes_nothing() {
    let mut kv = Kv::of("a=1 b=2");
    let future = Op::Range(read_at(one("a"), 4));
    let keep = |key, lease| {
        Op::Put(PutRequest {
            ignore_value: true,
            lease,
            ..put(key, "")
        })
    };
    for (ops, error) in [
        (vec![put_op("c"), future.clone()], Error::FutureRevision),
        (vec![future.clone(), keep("a", 9)], Error::LeaseNotFound),
        (vec![future, keep("x", 9)], Error::KeyNotFound),
        (vec![delete_op("a", "\0"), keep("b", 0)], Error::KeyNotFound),
    ] {
        assert_eq!(kv.refused(Command::Txn(always(ops))), error);
    }
}

#[test]
fn only_a_transaction_without_writes_is_evaluated_as_a_read() {
    let writes = always(vec![nested(vec![put_op("a")])]);
    assert!(!writes.is_read_only());
    assert_eq!(Kv::default().read_txn(&writes), Err(Error::NotReadOnly));
    let reads = always(vec![nested(vec![Op::Range(read_at(one("a"), 0))])]);
    let mut kv = Kv::of("a=1");
    assert!(reads.is_read_only());
    assert_eq!(kv.read_txn(&reads), Ok(kv.transact(reads)));
}
