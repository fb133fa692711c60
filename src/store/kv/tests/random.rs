//! Random commands against the naive model, on one replica that runs on and one that is restored from snapshots.

use super::model::Model;
use super::*;
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

#[derive(Clone, Debug)]
enum Step {
    Command(Command),
    Read(RangeRequest),
    Watch(WatchCursor),
    /// Compacts this far behind the current revision, and sweeps only this many keys.
    Compact(i64, usize),
    Sweep(usize),
    Restore,
}

fn key() -> impl Strategy<Value = Bytes> {
    select(vec!["a", "aa", "ab", "b", "c", "d", "e"]).prop_map(bytes)
}

fn value() -> impl Strategy<Value = Bytes> {
    select(vec!["", "x", "y", "xyz"]).prop_map(bytes)
}

fn key_range() -> impl Strategy<Value = KeyRange> {
    let end = prop_oneof![key(), Just(bytes("")), Just(bytes("\0"))];
    (key(), end).prop_map(|(key, end)| KeyRange::new(key, end))
}

fn mostly_zero(highest: i64) -> impl Strategy<Value = i64> {
    prop_oneof![5 => Just(0), 1 => -1..=highest]
}

fn rarely() -> impl Strategy<Value = bool> {
    proptest::bool::weighted(0.15)
}

fn range_request() -> impl Strategy<Value = RangeRequest> {
    use {SortOrder::*, SortTarget::*};
    let order = select(vec![None, Ascend, Descend]);
    let target = select(vec![Key, Version, Create, Mod, Value]);
    let revision = prop_oneof![Just(0), -2..25i64];
    let (flags, filters) = ((rarely(), rarely()), vec(mostly_zero(25), 4));
    let fields = (
        key_range(),
        -1..4i64,
        revision,
        order,
        target,
        flags,
        filters,
    );
    fields.prop_map(
        |(range, limit, revision, sort_order, sort_target, flags, filters)| RangeRequest {
            range,
            limit,
            revision,
            sort_order,
            sort_target,
            keys_only: flags.0,
            count_only: flags.1,
            min_mod_revision: filters[0],
            max_mod_revision: filters[1],
            min_create_revision: filters[2],
            max_create_revision: filters[3],
        },
    )
}

fn put_request() -> impl Strategy<Value = PutRequest> {
    let lease = prop_oneof![2 => Just(0), 1 => 1..3i64];
    let fields = (key(), value(), lease, any::<bool>(), rarely(), rarely());
    fields.prop_map(
        |(key, value, lease, prev_kv, ignore_value, ignore_lease)| PutRequest {
            key,
            value: if ignore_value { Bytes::new() } else { value },
            lease: if ignore_lease { 0 } else { lease },
            prev_kv,
            ignore_value,
            ignore_lease,
        },
    )
}

fn delete_request() -> impl Strategy<Value = DeleteRequest> {
    (key_range(), any::<bool>()).prop_map(|(range, prev_kv)| DeleteRequest::new(range, prev_kv))
}

fn compare() -> impl Strategy<Value = Compare> {
    use CompareResult::*;
    let target = prop_oneof![
        (0..3i64).prop_map(CompareTarget::Version),
        (0..20i64).prop_map(CompareTarget::Create),
        (0..20i64).prop_map(CompareTarget::Mod),
        (0..3i64).prop_map(CompareTarget::Lease),
        value().prop_map(CompareTarget::Value),
    ];
    let result = select(vec![Equal, NotEqual, Greater, Less]);
    (key_range(), result, target).prop_map(|(r, result, target)| Compare::new(r, result, target))
}

fn txn(nesting: u32) -> BoxedStrategy<Txn> {
    let simple = prop_oneof![
        1 => range_request().prop_map(Op::Range),
        3 => put_request().prop_map(Op::Put),
        2 => delete_request().prop_map(Op::Delete),
    ];
    let op = match nesting {
        0 => simple.boxed(),
        _ => prop_oneof![6 => simple, 1 => txn(nesting - 1).prop_map(Op::Txn)].boxed(),
    };
    let lists = (vec(compare(), 0..3), vec(op.clone(), 0..4), vec(op, 0..3));
    let build = |(compare, success, failure)| Txn::new(compare, success, failure);
    lists.prop_map(build).boxed()
}

fn step() -> impl Strategy<Value = Step> {
    let command = prop_oneof![
        8 => put_request().prop_map(Command::Put),
        1 => delete_request().prop_map(Command::Delete),
        8 => txn(2).prop_map(Command::Txn),
        2 => (1..3i64, 0..9i64).prop_map(|(id, ttl)| Command::Grant { id, ttl }),
        1 => (1..4i64).prop_map(|id| Command::Revoke { id }),
        1 => (1..3i64).prop_map(|id| Command::KeepAlive { id }),
        1 => (-1..30i64).prop_map(|revision| Command::Compact { revision }),
        1 => Just(Command::Expire),
    ];
    let cursor = (key_range(), 0..25i64, any::<bool>(), rarely(), rarely()).prop_map(
        |(range, next_revision, prev_kv, no_put, no_delete)| WatchCursor {
            range,
            next_revision,
            prev_kv,
            no_put,
            no_delete,
        },
    );
    prop_oneof![
        16 => command.prop_map(Step::Command),
        4 => range_request().prop_map(Step::Read),
        2 => cursor.prop_map(Step::Watch),
        2 => (0..4i64, 0..6usize).prop_map(|(behind, keys)| Step::Compact(behind, keys)),
        3 => (1..4usize).prop_map(Step::Sweep),
        4 => Just(Step::Restore),
    ]
}

fn take(step: &Step, now_ms: u64, model: &mut Model, replicas: &mut [Kv; 2]) {
    match step {
        Step::Command(command) => {
            let expected = model.execute(now_ms, command);
            for kv in replicas {
                assert_eq!(kv.execute(now_ms, command), expected);
            }
        }
        Step::Read(request) => {
            for kv in replicas {
                assert_eq!(kv.range(request), model.range(request));
            }
        }
        Step::Watch(cursor) => {
            for kv in replicas {
                assert_eq!(kv.drain(&mut cursor.clone()), model.events(cursor));
            }
        }
        Step::Compact(behind, keys) => {
            let revision = model.revision() - behind;
            let expected = model.execute(now_ms, &Command::Compact { revision });
            for kv in replicas {
                assert_eq!(kv.0.keyspace.compact(revision), expected.clone().map(drop));
                kv.0.keyspace.sweep_keys(*keys);
            }
        }
        Step::Sweep(keys) => {
            for kv in replicas {
                let hash = kv.hash(0);
                kv.0.keyspace.sweep_keys(*keys);
                assert_eq!(kv.hash(0), hash);
            }
        }
        Step::Restore => replicas[1] = Kv::decode(&replicas[1].encode()).unwrap(),
    }
}

fn check_state(model: &Model, kv: &Kv) {
    let current = model.range(&RangeRequest::new(everything())).unwrap();
    assert_eq!(kv.key_count(), current.count as u64);
    assert_eq!(kv.range(&RangeRequest::new(everything())), Ok(current));
    let oldest = read_at(everything(), kv.compacted_revision());
    assert_eq!(kv.range(&oldest), model.range(&oldest));
    let mut cursor = WatchCursor::new(everything(), kv.compacted_revision().max(1));
    cursor.prev_kv = true;
    assert_eq!(model.events(&cursor), kv.drain(&mut cursor));
    assert_eq!(kv.leases(), model.leases());
    for id in model.leases() {
        assert_eq!(kv.lease(id, 0, true).unwrap().keys, model.keys_of(id));
    }
    let (live_bytes, history_bytes) = model.bytes();
    assert_eq!(kv.size_bytes() - kv.history_bytes(), live_bytes);
    if !kv.is_sweeping() {
        assert_eq!(kv.history_bytes(), history_bytes);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn an_import_that_falls_behind_at_random_ends_equal(steps in vec(step(), 1..30), later in vec(step(), 0..10)) {
        let (mut source, mut copy) = (Kv::default(), Kv::default());
        copy.load_from(&source);
        for step in steps {
            match step {
                Step::Command(command) => _ = source.run(command),
                Step::Compact(behind, _) => _ = source.run(Command::Compact { revision: source.revision() - behind }),
                Step::Sweep(_) => copy.load_from(&source),
                Step::Read(_) | Step::Watch(_) | Step::Restore => copy.follow(&source),
            }
        }
        copy.switch_from(&source);
        for step in later {
            match step {
                Step::Command(command) => _ = copy.execute(1_000_000, &command),
                Step::Compact(behind, keys) => {
                    _ = copy.0.keyspace.compact(copy.revision() - behind);
                    copy.0.keyspace.sweep_keys(keys + 1);
                }
                _ => continue,
            }
            assert_eq!(Kv::decode(&copy.encode()).unwrap().hash(0), copy.hash(0));
        }
    }
}

#[test]
fn replicas_agree_with_the_model_and_with_each_other() {
    check_replicas(32);
}

#[test]
#[ignore = ".ci/search"]
fn replicas_agree_with_the_model_in_many_cases() {
    check_replicas(1_024);
}

fn check_replicas(cases: u32) {
    let config = ProptestConfig {
        cases,
        failure_persistence: None,
        ..ProptestConfig::default()
    };
    proptest!(config, |(steps in vec(step(), 1..90))| {
        let (mut model, mut replicas) = (Model::new(), [Kv::default(), Kv::default()]);
        for (step, now_ms) in steps.iter().zip((0..).step_by(400)) {
            take(step, now_ms, &mut model, &mut replicas);
            let [original, restored] = &replicas;
            check_state(&model, restored);
            assert_eq!(original.encode(), restored.encode());
            assert_eq!(original.used_bytes(), restored.used_bytes());
            assert_eq!(original.hash(0), restored.hash(0));
        }
    });
}
