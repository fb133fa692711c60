//! Plans from a backup's snapshot, and their steps.

use super::*;
use crate::undo::{Difference::*, Plan, PlanError, Scope};
use synod_log::{BackupReader, FeatureLevel, State};

fn plan(
    saved: &Kv,
    live: &Kv,
    prefix: &str,
    overwrite: bool,
    bytes_max: u64,
) -> Result<Plan, PlanError> {
    let (mut state, mut backup) = (State::default().with::<Kv>(), vec![0; 40]);
    (*state.get_mut(), state.log.level) = (saved.clone(), FeatureLevel::V2);
    state.encode(&Default::default(), &mut backup).unwrap();
    let input = &mut &backup[..];
    let mut section = BackupReader::open(input)
        .unwrap()
        .section::<Kv>(State::default())
        .unwrap();
    Plan::read(
        &mut section,
        live.clone(),
        &Scope {
            prefix: bytes(prefix),
            overwrite,
        },
        bytes_max,
    )
}

fn step(
    kv: &mut Kv,
    number: u64,
    batch: u64,
    writes: &[(i64, PutRequest)],
) -> Result<Response, Error> {
    let command = Command::Undo(UndoStep {
        number,
        id: 7,
        batch,
        writes: writes.to_vec(),
    });
    assert_eq!(
        (Kv::validate(&command), Kv::level(&command)),
        (Ok(()), FeatureLevel::V5)
    );
    kv.apply_shared(command, Kv::run)
}

fn carry_out(kv: &mut Kv, plan: Plan) {
    let number = kv.next_undo();
    step(kv, number, 0, &[]).unwrap();
    for (batch, writes) in (1..).zip(plan.into_batches()) {
        step(kv, number, batch, &writes).unwrap();
    }
}

#[test]
fn only_unleased_keys_of_the_prefix_come_back() {
    let mut saved = Kv::of("a/gone=0 a/gone=1 a/changed=1 a/same=1 a/locked=1 a/old=1 b=1");
    saved.ok(Command::Grant { id: 7, ttl: 60 });
    saved.ok(Command::Put(leased("a/lock", 7)));
    saved.ok(Command::Delete(delete(one("a/old"))));
    let mut live = Kv::of("a/changed=2 a/same=1 a/new=2");
    live.ok(Command::Grant { id: 7, ttl: 60 });
    live.ok(Command::Put(leased("a/locked", 7)));
    // Each compaction stores the same keys in other records.
    for revision in 1..=saved.revision() {
        saved.ok(Command::Compact { revision });
        for (overwrite, changed) in [(false, 2), (true, 1)] {
            let (plan, mut kv) = (
                plan(&saved, &live, "a/", overwrite, u64::MAX).unwrap(),
                live.clone(),
            );
            let shown = plan
                .differences()
                .map(|(how, key, at)| (how, str::from_utf8(key).unwrap(), at));
            assert_eq!(
                Vec::from_iter(shown),
                [
                    (Changed, "a/changed", 2),
                    (Deleted, "a/gone", 0),
                    (Leased, "a/lock", 0),
                    (Leased, "a/locked", 5),
                    (Added, "a/new", 4)
                ]
            );
            carry_out(&mut kv, plan);
            assert_eq!(
                kv.dump(0),
                format!("a/changed={changed} a/gone=1 a/locked=v a/new=2 a/same=1")
            );
            assert_eq!(kv.dump(live.revision()), live.dump(0));
        }
    }
}

#[test]
fn a_key_that_changes_after_the_comparison_is_left_alone() {
    let mut kv = Kv::of("a=2 b=2 d=2");
    let plan = plan(&Kv::of("a=1 b=1 c=1 d=1"), &kv, "", true, u64::MAX).unwrap();
    kv.ok(Command::Put(put("a", "3")));
    kv.ok(Command::Delete(delete(one("b"))));
    kv.ok(Command::Put(put("c", "3")));
    carry_out(&mut kv, plan);
    assert_eq!(kv.dump(0), "a=3 c=3 d=1");
}

#[test]
fn a_number_and_a_batch_work_once_also_after_a_snapshot() {
    let (mut kv, writes) = (Kv::default(), [(0, put("a", "1"))]);
    step(&mut kv, 1, 0, &[]).unwrap();
    step(&mut kv, 1, 1, &writes).unwrap();
    kv.ok(Command::Delete(delete(one("a"))));
    let mut kv = Kv::decode(&kv.encode()).unwrap();
    step(&mut kv, 1, 1, &writes).unwrap();
    step(&mut kv, 1, 0, &[]).unwrap();
    let second_use = Command::Undo(UndoStep {
        number: 1,
        id: 8,
        batch: 0,
        writes: Vec::new(),
    });
    assert_eq!(
        kv.apply_shared(second_use, Kv::run),
        Err(Error::DecisionOutOfOrder)
    );
    for (number, batch) in [(2, 1), (3, 0)] {
        assert_eq!(
            step(&mut kv, number, batch, &writes),
            Err(Error::DecisionOutOfOrder)
        );
    }
    step(&mut kv, 2, 0, &[]).unwrap();
    assert_eq!(step(&mut kv, 1, 2, &writes), Err(Error::DecisionOutOfOrder));
    assert_eq!(kv.dump(0), "");
}

#[test]
fn many_keys_and_the_largest_value_come_back() {
    let (mut saved, mut kv) = (Kv::numbered(300, "v"), Kv::default());
    let largest = |len| Command::Put(put("00100", &"v".repeat(len)));
    saved.ok((0..=REQUEST_BYTES_MAX)
        .rev()
        .map(largest)
        .find(|it| it.check().is_ok())
        .unwrap());
    let plan = plan(&saved, &kv, "", false, u64::MAX).unwrap();
    let growth_bytes = plan.growth_bytes();
    carry_out(&mut kv, plan);
    assert!(kv.dump(0) == saved.dump(0));
    assert_eq!(kv.used_bytes(), growth_bytes);
}

#[test]
fn only_the_values_to_write_need_memory() {
    let (saved, empty) = (Kv::numbered(20, &"v".repeat(1_000)), Kv::default());
    assert_eq!(
        plan(&saved, &empty, "", true, 15_000).err(),
        Some(PlanError::TooLarge)
    );
    assert!(plan(&saved, &empty, "0001", true, 15_000).is_ok());
    assert!(plan(&saved, &saved, "", true, 15_000).is_ok());
}

#[test]
fn a_batch_beyond_the_quota_raises_no_alarm() {
    let mut kv = Kv::default();
    kv.ok(Command::SetQuota { bytes: 1_000 });
    step(&mut kv, 1, 0, &[]).unwrap();
    assert_eq!(
        step(&mut kv, 1, 1, &[(0, put("a", &"v".repeat(1_000)))]),
        Err(Error::NoSpace)
    );
    kv.ok(Command::Put(put("a", "1")));
}

#[test]
fn an_overwrite_fits_into_the_space_that_its_plan_asks_for() {
    let [saved, mut kv] = ["a", "b"].map(|it| Kv::numbered(100, &it.repeat(4_000)));
    let plan = plan(&saved, &kv, "", true, u64::MAX).unwrap();
    kv.ok(Command::SetQuota {
        bytes: kv.used_bytes() + plan.growth_bytes(),
    });
    carry_out(&mut kv, plan);
}
