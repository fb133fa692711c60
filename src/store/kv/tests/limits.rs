//! The quota, and the limits on requests, responses and work.

use super::*;
use crate::budget::WRITE_RESPONSE_BYTES_MAX;

fn set_alarm(active: bool) -> Command {
    Command::SetAlarm { active }
}

#[test]
fn at_the_quota_only_commands_that_need_no_space_work() {
    let mut kv = Kv::default();
    kv.ok(Command::Grant { id: 1, ttl: 5 });
    kv.ok(Command::SetQuota { bytes: 10_000 });
    let overwrite = Command::Put(put("a", &"v".repeat(1_000)));
    for _ in 0..8 {
        kv.ok(overwrite.clone());
    }
    assert_eq!(kv.run(overwrite.clone()), Err(Error::NoSpace));
    assert!(kv.alarm() && kv.used_bytes() <= 10_000);

    let untaken = Txn::new(vec![], vec![], vec![Op::Put(put("b", ""))]);
    for command in [
        Command::Put(put("b", "")),
        Command::Txn(always(vec![Op::Txn(untaken)])),
        Command::Grant { id: 2, ttl: 5 },
    ] {
        assert_eq!(kv.refused(command), Error::NoSpace);
    }
    kv.ok(set_alarm(false));
    assert_eq!(kv.run(overwrite.clone()), Err(Error::NoSpace));

    kv.ok(Command::KeepAlive { id: 1 });
    kv.ok(Command::Revoke { id: 1 });
    kv.transact(always(vec![Op::Delete(delete(one("a")))]));
    assert_eq!(kv.history_bytes(), kv.used_bytes());
    let revision = kv.revision();
    kv.ok(Command::Compact { revision });
    assert!(kv.used_bytes() < 200);
    assert_eq!(kv.refused(overwrite.clone()), Error::NoSpace);
    let was_active = true;
    let expected = Response::Alarm {
        revision,
        was_active,
    };
    assert_eq!(kv.ok(set_alarm(false)), expected);
    kv.ok(overwrite);
}

#[test]
fn a_put_that_keeps_its_value_is_charged_for_the_copy() {
    let mut kv = Kv::numbered(1, &"v".repeat(6_000));
    kv.ok(Command::SetQuota { bytes: 10_000 });
    let mut touch = put("00000", "");
    touch.ignore_value = true;
    let txn = Command::Txn(always(vec![Op::Put(touch)]));
    assert_eq!(kv.run(txn), Err(Error::NoSpace));
}

#[test]
fn a_write_whose_response_is_too_large_changes_nothing() {
    let mut kv = Kv::numbered(4, &"v".repeat((1 << 20) - 100));
    let read = Op::Range(RangeRequest::new(everything()));
    for command in [
        Command::Delete(DeleteRequest::new(everything(), true)),
        Command::Txn(always(vec![Op::Put(put("a", "1")), read.clone()])),
    ] {
        assert_eq!(kv.refused(command), Error::ResponseTooLarge);
    }
    assert!(kv.read_txn(&always(vec![read])).is_ok());
    let three = DeleteRequest::new(span("00001", "\0"), true);
    let response = postcard::to_stdvec(&kv.ok(Command::Delete(three))).unwrap();
    assert!((3_000_000..=WRITE_RESPONSE_BYTES_MAX).contains(&(response.len() as u64)));
}

#[test]
fn the_work_of_a_transaction_and_of_a_small_read_is_bounded() {
    let mut kv = Kv::numbered(40, &"v".repeat(250_000));
    let mut count = RangeRequest::new(everything());
    count.count_only = true;
    assert_eq!(kv.range_if_small(&count), None);
    assert_eq!(kv.range(&count).unwrap().count, 40);
    let single = RangeRequest::new(one("00001"));
    assert_eq!(kv.range_if_small(&single), Some(kv.range(&single)));

    let mut ops = vec![Op::Range(count); 128];
    assert_eq!(kv.read_txn_if_small(&always(ops.clone())), None);
    ops[0] = Op::Put(put("a", "1"));
    assert_eq!(kv.refused(Command::Txn(always(ops))), Error::TooMuchWork);
}

#[test]
fn an_oversized_command_does_not_enter_the_log() {
    let command = |len| Command::Put(PutRequest::new("a", vec![0; len]));
    assert_eq!(Kv::validate(&command(REQUEST_BYTES_MAX - 20)), Ok(()));
    let oversized = command(REQUEST_BYTES_MAX);
    assert_eq!(oversized.check(), Err(Error::RequestTooLarge));
    assert!(Kv::validate(&oversized).is_err());
}

#[test]
fn nesting_is_limited_when_checking_and_when_decoding() {
    let nest = |levels| {
        let wrap = |inner, _| always(vec![Op::Txn(inner)]);
        Command::Txn((1..levels).fold(Txn::default(), wrap))
    };
    let decode = |bytes: &[u8]| postcard::from_bytes::<Command>(bytes);
    let too_deep = nest(TXN_DEPTH_MAX + 1);
    assert_eq!(too_deep.check(), Err(Error::TooDeep));
    assert!(Kv::validate(&too_deep).is_err());
    assert!(decode(&postcard::to_stdvec(&too_deep).unwrap()).is_err());

    // Each level has no conditions, and one operation that is a transaction.
    let endless = [vec![2], [0, 1, 3].repeat(500_000)].concat();
    assert_eq!(decode(&endless), Err(postcard::Error::SerdeDeCustom));
    // Each level has revision 0, did not succeed, and has one response that is a transaction's.
    let endless = [vec![2], [0, 0, 1, 3].repeat(500_000)].concat();
    let decoded = postcard::from_bytes::<Response>(&endless);
    assert_eq!(decoded, Err(postcard::Error::SerdeDeCustom));

    let deepest = nest(TXN_DEPTH_MAX);
    let decoded = decode(&postcard::to_stdvec(&deepest).unwrap());
    assert_eq!(decoded.as_ref(), Ok(&deepest));
    let response = Kv::default().ok(deepest);
    let encoded = postcard::to_stdvec(&response).unwrap();
    assert_eq!(postcard::from_bytes(&encoded), Ok(response));
}
