//! Range, put and delete.

use super::*;

#[test]
fn only_a_change_raises_the_revision() {
    let mut kv = Kv::default();
    assert_eq!(kv.revision(), 1);
    kv.ok(Command::Put(put("a", "1")));
    kv.ok(Command::Delete(delete(one("missing"))));
    kv.ok(Command::Grant { id: 1, ttl: 5 });
    kv.ok(Command::Revoke { id: 1 });
    kv.transact(always(vec![]));
    assert_eq!(kv.revision(), 2);
}

#[test]
fn a_delete_restarts_the_version_and_old_revisions_stay_readable() {
    let mut kv = Kv::of("a=1 a=2");
    kv.ok(Command::Delete(delete(one("a"))));
    kv.ok(Command::Put(put("a", "3")));
    let at = |revision| {
        let response = kv.range(&read_at(one("a"), revision)).unwrap();
        assert_eq!(response.revision, 5);
        let found = response.kvs.first();
        found.map(|kv| (kv.create_revision, kv.mod_revision, kv.version))
    };
    let expected = [None, Some((2, 2, 1)), Some((2, 3, 2)), None];
    assert_eq!([1, 2, 3, 4].map(at), expected);
    assert_eq!([5, 0, -7].map(at), [Some((5, 5, 1)); 3]);
    assert_eq!(kv.range(&read_at(one("a"), 6)), Err(Error::FutureRevision));
}

#[test]
fn the_range_end_selects_a_key_an_interval_or_the_rest() {
    let kv = Kv::of("a=1 ab=2 b=3 c=4");
    let read = |range| pairs(&kv.range(&RangeRequest::new(range)).unwrap().kvs);
    assert_eq!(read(one("a")), "a=1");
    assert_eq!(read(span("a", "b")), "a=1 ab=2");
    assert_eq!(read(KeyRange::prefix("a")), "a=1 ab=2");
    assert_eq!(read(span("b", "\0")), "b=3 c=4");
    assert_eq!(read(span("b", "b")), "");
    assert_eq!(read(span("b", "a")), "");
    assert_eq!(KeyRange::prefix(vec![1, 255]).end, vec![2]);
    assert_eq!(KeyRange::prefix(vec![255]).end, vec![0]);
    let empty = RangeRequest::new(span("", "\0"));
    assert_eq!(kv.range(&empty), Err(Error::EmptyKey));
}

/// The expected answers are those of etcd 3.4.23.
#[test]
fn limits_filters_and_sorting_combine_as_in_etcd() {
    let kv = Kv::of("a=3 b=3 c=1 d=0");
    let read = |change: &dyn Fn(&mut RangeRequest)| {
        let mut request = RangeRequest::new(everything());
        request.limit = 1;
        change(&mut request);
        let response = kv.range(&request).unwrap();
        assert_eq!(response.count, 4);
        format!("{} {}", pairs(&response.kvs), response.more)
    };
    assert_eq!(read(&|_| {}), "a=3 true");
    assert_eq!(read(&|r| r.keys_only = true), "a= true");
    assert_eq!(read(&|r| r.count_only = true), " false");
    assert_eq!(read(&|r| r.min_create_revision = 5), "d=0 false");
    assert_eq!(read(&|r| r.max_mod_revision = -1), " false");
    assert_eq!(read(&|r| r.sort_order = SortOrder::Descend), "d=0 true");
    assert_eq!(read(&|r| r.sort_target = SortTarget::Value), "a=3 true");
    let filtered = read(&|r| (r.sort_target, r.min_mod_revision) = (SortTarget::Value, 1));
    assert_eq!(filtered, "d=0 true");
    let ties = read(&|r| {
        (r.sort_target, r.sort_order) = (SortTarget::Value, SortOrder::Descend);
        r.limit = 2;
    });
    assert_eq!(ties, "a=3 b=3 true");
}

#[test]
fn a_put_can_keep_the_value_or_the_lease() {
    let mut kv = Kv::of("a=1");
    kv.ok(Command::Grant { id: 7, ttl: 5 });
    let keeping = |key, value, lease, ignore_value, ignore_lease| {
        Command::Put(PutRequest {
            lease,
            ignore_value,
            ignore_lease,
            prev_kv: true,
            ..put(key, value)
        })
    };
    kv.ok(keeping("a", "", 7, true, false));
    let Response::Put(response) = kv.ok(keeping("a", "2", 0, false, true)) else {
        panic!("not a put");
    };
    let previous = response.prev_kv.unwrap();
    assert_eq!((&previous.value[..], previous.lease), (&b"1"[..], 7));
    assert_eq!(kv.lease(7, 0, true).unwrap().keys, ["a"]);
    assert_eq!(kv.dump(0), "a=2");

    for (command, error) in [
        (keeping("", "x", 7, true, true), Error::EmptyKey),
        (keeping("a", "x", 7, true, true), Error::ValueProvided),
        (keeping("a", "", 7, true, true), Error::LeaseProvided),
        (keeping("b", "", 9, true, false), Error::LeaseNotFound),
        (keeping("b", "", 0, false, true), Error::KeyNotFound),
    ] {
        assert_eq!(kv.refused(command), error);
    }
}

#[test]
fn small_and_large_deletes_leave_their_neighbours_and_clones_alone() {
    let mut kv = Kv::numbered(2_000, "v");
    let clone = kv.clone();
    for (from, to, deleted) in [("00500", "00503", 3), ("00100", "01900", 1_797)] {
        let request = DeleteRequest::new(span(from, to), true);
        let Response::Delete(response) = kv.ok(Command::Delete(request)) else {
            panic!("not a delete");
        };
        assert_eq!(response.deleted, deleted);
        assert_eq!(response.prev_kvs.len() as i64, deleted);
    }
    let count = |kv: &Kv, revision| kv.range(&read_at(everything(), revision)).unwrap().count;
    let counts = [2_001, 2_002, 2_003].map(|revision| count(&kv, revision));
    assert_eq!(counts, [2_000, 1_997, 200]);
    assert_eq!((kv.key_count(), count(&clone, 0)), (200, 2_000));
}

#[test]
fn the_store_does_not_keep_the_buffer_of_a_request() {
    let buffer = Bytes::from(vec![b'x'; 100]);
    let mut kv = Kv::default();
    let request = PutRequest::new(buffer.slice(..3), buffer.slice(3..9));
    kv.ok(Command::Put(request));
    assert!(buffer.is_unique());
    assert_eq!(kv.dump(0), "xxx=xxxxxx");
}

#[test]
fn debug_output_has_no_keys_or_values() {
    let mut kv = Kv::of("secret=secret");
    let value = CompareTarget::Value(bytes("secret"));
    let compare = Compare::new(one("secret"), CompareResult::Equal, value);
    let ops = vec![
        Op::Put(put("secret", "secret")),
        Op::Range(RangeRequest::new(one("secret"))),
    ];
    let command = Command::Txn(Txn::new(vec![compare], ops, vec![]));
    let response = kv.ok(command.clone());
    let events = kv.drain(&mut WatchCursor::new(everything(), 1));
    let text = format!("{command:?} {response:?} {events:?}");
    assert!(text.contains("mod_revision: 3"), "{text}");
    assert!(!text.contains("secret") && !text.contains("115"), "{text}");
}
