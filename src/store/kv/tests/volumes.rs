//! Commits to volumes, applied as entries of a log that also has the named counters.

use super::*;
use crate::monotonic::NamedCounters;
use crate::volume::OBJECT_OVERHEAD_BYTES;
use synod_log::{Control, FeatureLevel, Outcome, Proposal, State};
use synod_proof::volume::{Commit, OBJECTS_MAX, Room, Stage, Summary, VALUES_BYTES_MAX};
use synod_proof::{CounterAction, CounterOutcome, CounterRequest};
use synod_wire::{Address, BlockRef, ClusterId, Hash, Token, Wh};

const A: Address = Address([0xaa; 20]);
const B: Address = Address([0xbb; 20]);
const NAME: &str = "data";
/// What an object with a name of one byte costs beside its value.
const OVERHEAD: u64 = OBJECT_OVERHEAD_BYTES + 1;

struct Cluster(State);

impl Cluster {
    fn at(level: FeatureLevel) -> Self {
        let genesis = Control::Genesis {
            cluster: ClusterId(Hash([1; 32])),
            block: BlockRef::default(),
            members: vec![Token(1)],
            initial_credit: Wh(0),
            snapshot_after_bytes: 1 << 20,
        };
        let state = State::default().with::<NamedCounters>();
        let mut state = state.with::<Namespaces>();
        for (index, proposal) in [(1, genesis.into()), (2, Proposal::raise(level))] {
            let entry = proposal.stamp::<Namespaces>(0).unwrap();
            state.apply(index, &entry).unwrap();
        }
        Self(state)
    }

    fn new(app_bytes: u64, all_apps_bytes: u64) -> Self {
        let mut cluster = Self::at(FeatureLevel::V4);
        cluster.set_quotas(app_bytes, all_apps_bytes);
        cluster
    }

    /// `None` if the log has ignored the entry.
    fn apply(&mut self, command: NamespaceCommand) -> Option<Result<Response, Error>> {
        let entry = Proposal::Command(command).stamp::<Namespaces>(0).unwrap();
        let index = self.0.log.applied_index + 1;
        match self.0.apply(index, &entry).unwrap().0 {
            Outcome::Applied(responses) => responses.of::<Namespaces>().pop(),
            _ => None,
        }
    }

    fn set_quotas(&mut self, app_bytes: u64, all_apps_bytes: u64) {
        let quotas = NamespaceCommand::SetQuotas {
            app_bytes,
            all_apps_bytes,
        };
        self.apply(quotas).unwrap().unwrap();
    }

    fn run(&mut self, app: Address, command: Command) -> Result<Response, Error> {
        self.apply(NamespaceCommand::App(app, command)).unwrap()
    }

    fn put(&mut self, app: Address, len: usize) -> Result<Response, Error> {
        self.run(app, Command::Put(put("key", &"v".repeat(len))))
    }

    fn value(&self, app: Address) -> Option<u64> {
        let mut counters = NamedCounters::clone(&self.0.get::<NamedCounters>());
        let read = CounterRequest::read(Some(app), NAME, Hash::ZERO);
        let found = counters.execute_if(&self.0.log, read, || false);
        (found.outcome == CounterOutcome::Ok).then_some(found.state.value)
    }

    /// The next write, with objects of these names and costs.
    fn next(&self, app: Address, puts: &[(&str, u64)], reserve_bytes: Option<u64>) -> Commit {
        let mut request = CounterRequest::read(Some(app), NAME, Hash([1; 32]));
        (request.action, request.expected) = match self.value(app) {
            Some(value) => (CounterAction::Advance, value),
            None => (CounterAction::Create, 0),
        };
        let value = |cost: u64| vec![7; usize::try_from(cost - OVERHEAD).unwrap()].into();
        Commit {
            request,
            deletes: Vec::new(),
            puts: Vec::from_iter(puts.iter().map(|(name, cost)| (bytes(name), value(*cost)))),
            reserve_bytes,
            is_full: false,
            summary: None,
        }
    }

    fn commit_within(&mut self, commit: &Commit, capacity_bytes: u64) -> Room {
        match self.apply(command(commit, capacity_bytes)) {
            Some(Ok(Response::Volume { room, .. })) => room,
            other => panic!("{other:?}"),
        }
    }

    fn commit(&mut self, commit: &Commit) -> Room {
        self.commit_within(commit, u64::MAX)
    }

    fn write(&mut self, app: Address, puts: &[(&str, u64)], reserve_bytes: Option<u64>) -> Room {
        let commit = self.next(app, puts, reserve_bytes);
        self.commit(&commit)
    }

    fn names(&self, app: Address) -> String {
        let volume = self.0.get::<Namespaces>().volume(app, NAME);
        let names = volume.after(&[]).map(|(name, _)| char::from(name[0]));
        names.collect()
    }

    fn used_bytes(&self) -> u64 {
        self.0.get::<Namespaces>().used_bytes()
    }

    fn snapshot(&self) -> Vec<u8> {
        postcard::to_stdvec(&self.0.get::<Namespaces>().snapshot()).unwrap()
    }
}

fn command(commit: &Commit, capacity_bytes: u64) -> NamespaceCommand {
    let commit = Box::new(commit.clone());
    NamespaceCommand::Commit {
        commit,
        capacity_bytes,
    }
}

#[test]
fn objects_change_if_and_only_if_the_counter_does() {
    let mut cluster = Cluster::new(10_000, u64::MAX);
    assert!(cluster.write(A, &[("a", 10_001)], None).is_full);
    assert_eq!(cluster.value(A), None);
    cluster.write(A, &[("a", 200), ("b", 200), ("c", 200)], None);
    let mut next = cluster.next(A, &[("a", 300), ("d", 200)], Some(5_000));
    next.deletes.push(bytes("a")..bytes("c"));
    let before = cluster.snapshot();
    let refused: [fn(&mut Commit); 5] = [
        |it| it.request.expected = 1,
        |it| it.request.expected_digest = Some(Hash([9; 32])),
        |it| (it.request.action, it.request.nonce) = (CounterAction::Create, Hash::ZERO),
        |it| it.request.name = "other".to_owned(),
        |it| it.puts.push((bytes("e"), vec![0; 10_000].into())),
    ];
    for change in refused {
        let mut commit = next.clone();
        change(&mut commit);
        assert_eq!(cluster.commit(&commit).reserved_bytes, 0);
        assert_eq!((cluster.value(A), &cluster.snapshot()), (Some(0), &before));
    }
    assert_eq!(cluster.commit(&next).reserved_bytes, 5_000);
    assert_eq!((cluster.value(A), &*cluster.names(A)), (Some(1), "acd"));
    assert_eq!(cluster.names(B), "");

    let before = cluster.snapshot();
    next.deletes.push(bytes("a")..bytes("z"));
    let retried = cluster.commit(&next);
    assert_eq!((retried.is_full, retried.reserved_bytes), (false, 5_000));
    assert_eq!((cluster.value(A), cluster.snapshot()), (Some(1), before));
}

#[test]
fn key_requests_do_not_reach_objects() {
    let mut cluster = Cluster::new(10_000, u64::MAX);
    cluster.write(A, &[("a", 200)], None);
    cluster
        .run(A, Command::Delete(delete(everything())))
        .unwrap();
    assert_eq!(cluster.0.get::<Namespaces>().get(A).dump(0), "");
    assert_eq!((&*cluster.names(A), cluster.used_bytes()), ("a", 200));
}

#[test]
fn keys_and_reservations_share_both_quotas() {
    let mut cluster = Cluster::new(10_000, 15_000);
    cluster.put(A, 1_000).unwrap();
    let keys = cluster.used_bytes();
    let room = cluster.write(A, &[], Some(u64::MAX));
    assert_eq!(
        [room.reserved_bytes, room.available_bytes],
        [10_000 - keys; 2]
    );
    assert_eq!(cluster.put(A, 1), Err(Error::NoSpace));
    assert_eq!(cluster.write(B, &[], Some(u64::MAX)).reserved_bytes, 5_000);
    assert_eq!(cluster.put(B, 1), Err(Error::NamespacesFull));
    assert_eq!(cluster.write(B, &[("a", 300)], Some(0)).reserved_bytes, 0);
    assert_eq!(cluster.used_bytes(), 10_300);
    cluster.put(B, 1).unwrap();
}

#[test]
fn a_reservation_outlasts_lower_quotas_and_an_alarm() {
    let mut cluster = Cluster::new(10_000, 10_000);
    cluster.write(A, &[], Some(8_000));
    cluster.set_quotas(100, 100);
    cluster.run(A, Command::SetAlarm { active: true }).unwrap();
    let commit = cluster.next(A, &[("a", 8_000)], Some(9_000));
    let room = cluster.commit_within(&commit, 0);
    assert_eq!(
        (room.is_full, room.reserved_bytes, room.available_bytes),
        (false, 8_000, 0)
    );
    assert!(cluster.write(A, &[("a", 8_001)], None).is_full);
    assert!(!cluster.write(A, &[], Some(0)).is_full);
    assert!(!cluster.write(A, &[("a", 8_000)], None).is_full);
    assert_eq!(cluster.value(A), Some(3));
}

#[test]
fn memory_limits_a_reservation() {
    let mut cluster = Cluster::new(10_000, 10_000);
    cluster.write(B, &[("a", 1_000)], None);
    let commit = cluster.next(A, &[], Some(8_000));
    assert_eq!(cluster.commit_within(&commit, 3_000).reserved_bytes, 2_000);
    assert_eq!(cluster.0.get::<Namespaces>().size_bytes(), 3_000);
}

#[test]
fn history_gives_way_to_a_reservation_unless_it_is_kept() {
    for (writer, quotas) in [(A, (50_000, u64::MAX)), (B, (50_000, 50_000))] {
        for keeps in [false, true] {
            let mut cluster = Cluster::new(quotas.0, quotas.1);
            cluster.apply(NamespaceCommand::KeepHistory(keeps));
            cluster.put(writer, 1_000).unwrap();
            let live = cluster.used_bytes();
            for _ in 1..30 {
                cluster.put(writer, 1_000).unwrap();
            }
            let kept = if keeps { cluster.used_bytes() } else { live };
            assert_eq!(
                cluster.write(A, &[], Some(u64::MAX)).reserved_bytes,
                50_000 - kept
            );
            assert_eq!(cluster.used_bytes(), 50_000);
        }
    }
}

#[test]
fn a_snapshot_has_the_volumes_and_the_anchor_request() {
    let mut cluster = Cluster::new(10_000, u64::MAX);
    cluster.write(A, &[("a", 200), ("b", 300)], Some(1_000));
    let mut flags = cluster.next(B, &[], None);
    (flags.is_full, flags.summary) = (true, Some(Summary::default()));
    cluster.commit(&flags);
    let mut second = cluster.next(B, &[("c", 400)], None);
    (second.request.name, second.request.action) = ("second".to_owned(), CounterAction::Create);
    cluster.commit(&second);
    cluster.apply(NamespaceCommand::RequestAnchor(u64::MAX));
    let (encoded, index) = (cluster.snapshot(), cluster.0.log.applied_index);
    let restored = Namespaces::restore(postcard::from_bytes(&encoded).unwrap()).unwrap();
    assert_eq!(
        (restored.used_bytes(), restored.anchor_request()),
        (1_400, index)
    );
    assert_eq!(
        [A, B].map(|app| restored.has_full_volume(app)),
        [false, true]
    );
    assert!(restored.volume(B, NAME).summary().is_some());
    *cluster.0.get_mut::<Namespaces>() = restored;
    assert_eq!((cluster.snapshot(), &*cluster.names(A)), (encoded, "ab"));

    cluster.write(B, &[], None);
    let all = cluster.0.get::<Namespaces>();
    assert!(!all.has_full_volume(B) && all.volumes().count() == 2);
}

#[test]
fn anchor_requests_are_kept_by_application_from_level_5() {
    for (level, expected) in [
        (FeatureLevel::V4, [(A, 0), (B, 0)]),
        (FeatureLevel::V5, [(A, 4), (B, 3)]),
    ] {
        let mut cluster = Cluster::at(level);
        cluster.write(A, &[("a", 200)], None);
        cluster.write(B, &[("b", 200)], None);
        for (app, index) in [(A, 4), (B, 3), (Address([0xcc; 20]), 5)] {
            let all = cluster.0.get::<Namespaces>();
            if let Some(command) = all.anchor_command(level, app, index) {
                cluster.apply(command).unwrap().unwrap();
            }
        }
        let all = Namespaces::restore(postcard::from_bytes(&cluster.snapshot()).unwrap()).unwrap();
        assert_eq!(
            (all.anchor_request(), all.anchor_requests()),
            (5, expected.into())
        );
        assert_eq!(all.anchor_command(level, B, 3), None);
        let removal = Admission {
            number: 1,
            ..Admission::default()
        };
        cluster.apply(NamespaceCommand::Decide(B, removal));
        assert_eq!(
            cluster.0.get::<Namespaces>().anchor_requests(),
            expected[..1]
        );
    }
}

#[test]
fn level_3_ignores_commits_and_anchor_requests() {
    let mut cluster = Cluster::at(FeatureLevel::V3);
    let (commit, before) = (cluster.next(A, &[("a", 200)], None), cluster.snapshot());
    assert_eq!(cluster.apply(command(&commit, u64::MAX)), None);
    assert_eq!(cluster.apply(NamespaceCommand::RequestAnchor(1)), None);
    assert_eq!((cluster.value(A), cluster.snapshot()), (None, before));
}

#[test]
fn the_largest_commit_fits_in_an_entry_and_no_larger_one_is_valid() {
    let mut cluster = Cluster::new(u64::MAX, u64::MAX);
    let (mut largest, name) = (cluster.next(A, &[], None), |it| bytes(&format!("{it:064}")));
    let value = Bytes::from(vec![0; VALUES_BYTES_MAX / OBJECTS_MAX]);
    for number in 0..OBJECTS_MAX {
        largest.puts.push((name(number), value.clone()));
        largest.deletes.push(name(number)..name(number + 1));
    }
    let len = postcard::to_stdvec(&command(&largest, u64::MAX))
        .unwrap()
        .len();
    assert!(len + 100_000 < synod_log::LARGE_ENTRY_LEN_MAX);
    assert!(!cluster.commit(&largest).is_full);
    let invalid: [fn(&mut Commit); 7] = [
        |it| it.request.app = None,
        |it| it.request.action = CounterAction::Read,
        |it| it.puts[0].0 = Bytes::new(),
        |it| it.puts[0].0 = vec![1; 65].into(),
        |it| it.puts[0].1 = vec![1; 2_000].into(),
        |it| it.deletes.push(Bytes::new()..Bytes::new()),
        |it| it.summary.get_or_insert_default().holder = "\u{e9}".repeat(33),
    ];
    for change in invalid {
        let mut commit = largest.clone();
        change(&mut commit);
        assert!(Namespaces::validate(&command(&commit, 0)).is_err());
    }
}

#[test]
fn objects_are_staged_only_at_level_5_by_the_last_writer_and_within_the_quota() {
    let stage = |app, last, name: &str, len: usize| NamespaceCommand::Stage {
        app,
        stage: Box::new(Stage {
            volume: NAME.to_owned(),
            last,
            puts: vec![(bytes(name), vec![7; len].into())],
        }),
        capacity_bytes: u64::MAX,
    };
    let own = (0, Hash::ZERO);
    assert_eq!(Namespaces::level(&stage(A, own, "a", 1)), FeatureLevel::V5);
    assert!(Namespaces::validate(&stage(A, own, "", 1)).is_err());
    let mut cluster = Cluster::at(FeatureLevel::V5);
    cluster.set_quotas(10_000, u64::MAX);
    cluster.write(A, &[], None);
    for command in [
        stage(B, own, "a", 1),
        stage(A, (1, Hash::ZERO), "b", 1),
        stage(A, (0, Hash([9; 32])), "c", 1),
        stage(A, own, "d", 10_000),
        stage(A, own, "e", 1),
    ] {
        cluster.apply(command).unwrap().unwrap();
    }
    assert_eq!(
        (&*cluster.names(A), &*cluster.names(B), cluster.value(A)),
        ("e", "", Some(0))
    );

    for (staged, value, names) in [(["d", "e"], 0, "e"), (["e", "e"], 1, "ef")] {
        let command = NamespaceCommand::CommitStaged {
            commit: Box::new(cluster.next(A, &[("f", 200)], None)),
            staged: staged.map(bytes).to_vec(),
            capacity_bytes: u64::MAX,
        };
        assert_eq!(Namespaces::level(&command), FeatureLevel::V5);
        cluster.apply(command).unwrap().unwrap();
        assert_eq!((cluster.value(A), &*cluster.names(A)), (Some(value), names));
    }
}
