//! Imports, and alarms of single members.

use super::*;
use crate::moment::{Moment, Transition};
use ImportStep::{Abort, Finish, Leases, Load, Open, Rebase, Replay};

const AT: Moment = Moment {
    time_ms: 1_000_000,
    index: 9,
    term: 1,
    leadership: 1,
};

fn command(session: u64, number: u64, step: ImportStep) -> Command {
    Command::Import {
        session,
        number,
        step,
    }
}

fn keys(kv: &Kv) -> Vec<KeyValue> {
    kv.range(&RangeRequest::new(everything())).unwrap().kvs
}

fn version(key: &str, create_revision: i64, mod_revision: i64, version: i64) -> KeyValue {
    KeyValue {
        key: bytes(key),
        create_revision,
        mod_revision,
        version,
        ..KeyValue::default()
    }
}

impl Kv {
    fn next_step(&self, step: ImportStep) -> Command {
        command(1, self.import_status().map_or(1, |it| it.number + 1), step)
    }

    /// Sends the step twice, with a restart from a snapshot in between.
    #[track_caller]
    fn step(&mut self, step: ImportStep) {
        let command = self.next_step(step);
        self.execute(AT, &command).unwrap();
        let (encoded, size_bytes) = (self.encode(), self.size_bytes());
        *self = Self::decode(&encoded).unwrap();
        self.execute(AT, &command).unwrap();
        assert!(self.encode() == encoded && self.size_bytes() == size_bytes);
    }

    #[track_caller]
    fn refused_step(&mut self, step: ImportStep) -> Error {
        self.refused(self.next_step(step))
    }

    pub(super) fn load_from(&mut self, source: &Self) {
        let (revision, wanted) = (source.revision(), keys(source));
        self.step(Open {
            source: 7,
            revision,
        });
        self.step(Rebase { revision });
        let copied = Vec::from_iter(self.imported(&everything()));
        let gone = copied
            .iter()
            .filter(|old| wanted.iter().all(|it| it.key != old.key));
        let gone = gone.map(|old| KeyValue {
            version: 0,
            ..old.clone()
        });
        let kvs = gone
            .chain(wanted.iter().filter(|it| !copied.contains(it)).cloned())
            .collect();
        self.step(Load { kvs, more: false });
    }

    /// Replays the source's changes one at a time, or loads its keys again if it has compacted them.
    pub(super) fn follow(&mut self, source: &Self) {
        let revision = self.import_status().unwrap().revision;
        let Ok(events) = source.drain(&mut WatchCursor::new(everything(), revision + 1)) else {
            return self.load_from(source);
        };
        for (at, event) in events.iter().enumerate() {
            let more = events
                .get(at + 1)
                .is_some_and(|it| it.kv.mod_revision == event.kv.mod_revision);
            self.step(Replay {
                kvs: vec![event.kv.clone()],
                more,
            });
        }
    }

    pub(super) fn switch_from(&mut self, source: &Self) {
        self.follow(source);
        let lease = |id| (id, source.lease(id, 0, false).unwrap().granted_ttl);
        self.step(Leases(source.leases().into_iter().map(lease).collect()));
        self.step(Finish);
        assert_eq!(
            (self.revision(), keys(self)),
            (source.revision(), keys(source))
        );
        let start = self
            .oldest_watchable_revision()
            .max(source.compacted_revision());
        let events = |kv: &Self| {
            kv.drain(&mut WatchCursor::new(everything(), start))
                .unwrap()
        };
        assert_eq!(events(self), events(source));
    }
}

fn loaded(source: &Kv) -> Kv {
    let mut kv = Kv::default();
    kv.load_from(source);
    kv
}

#[test]
fn an_import_replaces_no_key_no_lease_and_no_revision() {
    let (mut kv, open) = (Kv::of("a=1"), |revision| Open {
        source: 7,
        revision,
    });
    assert_eq!(kv.refused_step(open(9)), Error::ImportNotEmpty);
    kv.ok(Command::Delete(delete(one("a"))));
    kv.ok(Command::Grant { id: 1, ttl: 5 });
    assert_eq!(kv.refused_step(open(9)), Error::ImportNotEmpty);
    kv.ok(Command::Revoke { id: 1 });
    assert_eq!(kv.refused_step(open(3)), Error::ImportBehind);
    let source = Kv::of("a=1 b=2 c=3");
    kv.load_from(&source);
    let mut recovered = kv.clone();
    recovered.pass(AT, Transition::PossibleLoss);
    assert_eq!(recovered.refused_step(Finish), Error::ImportBehind);
    kv.switch_from(&source);
    kv.step(Abort);
    assert_eq!(kv.dump(0), "a=1 b=2 c=3");
    assert_eq!(
        kv.refused_step(Rebase { revision: 9 }),
        Error::ImportTakenOver
    );
    assert_eq!(
        kv.drain(&mut WatchCursor::new(everything(), 4)),
        Err(Error::Compacted)
    );
}

#[test]
fn clients_are_refused_until_an_abort_leaves_the_store_as_it_was() {
    let mut kv = loaded(&Kv::of("a=1"));
    for stray in [
        Command::Put(put("a", "2")),
        Command::Delete(delete(everything())),
        Command::Txn(always(vec![Op::Put(put("b", "1"))])),
        Command::Grant { id: 0, ttl: 5 },
        Command::Revoke { id: 1 },
    ] {
        assert_eq!(kv.refused(stray), Error::Importing);
    }
    assert_eq!(
        kv.range(&RangeRequest::new(one("a"))),
        Err(Error::Importing)
    );
    assert_eq!(kv.read_txn(&always(Vec::new())), Err(Error::Importing));
    kv.step(Abort);
    assert_eq!(kv.encode(), Kv::default().encode());
}

#[test]
fn only_the_latest_session_of_the_same_source_goes_on() {
    let (mut kv, open) = (loaded(&Kv::of("a=1")), |source| {
        command(
            2,
            1,
            Open {
                source,
                revision: 2,
            },
        )
    });
    assert_eq!(kv.refused(open(8)), Error::ImportOfOtherSource);
    kv.ok(open(7));
    assert_eq!(kv.refused(command(1, 2, Finish)), Error::ImportTakenOver);
    assert_eq!(kv.refused(command(2, 3, Finish)), Error::ImportTakenOver);
    kv.ok(command(2, 2, Finish));
    assert_eq!(kv.dump(0), "a=1");
}

#[test]
fn data_that_does_not_continue_the_copy_changes_nothing() {
    let (mut kv, next) = (loaded(&Kv::of("a=1")), version("a", 2, 3, 2));
    for bad in [
        version("b", 5, 5, 1),
        version("b", 2, 2, 1),
        version("a", 2, 4, 9),
        version("a", 2, 3, 3),
        version("b", 0, 4, 0),
        version("", 4, 4, 1),
    ] {
        assert_eq!(
            kv.refused_step(Replay {
                kvs: vec![next.clone(), bad],
                more: false
            }),
            Error::ImportInconsistent
        );
    }
    kv.step(Replay {
        kvs: vec![next],
        more: true,
    });
    for step in [
        Finish,
        Rebase { revision: 2 },
        Rebase { revision: i64::MAX },
    ] {
        assert_eq!(kv.refused_step(step), Error::ImportInconsistent);
    }
    kv.step(Rebase { revision: 4 });
    assert_eq!(kv.refused_step(Finish), Error::ImportInconsistent);
    for bad in [
        version("a", 2, 5, 1),
        version("a", 1, 2, 1),
        version("a", 2, 3, 3),
        version("", 2, 2, 1),
    ] {
        assert_eq!(
            kv.refused_step(Load {
                kvs: vec![bad],
                more: false
            }),
            Error::ImportInconsistent
        );
    }
}

#[test]
fn leases_start_at_the_switch_and_none_may_be_missing() {
    let mut source = Kv::default();
    source.ok(Command::Grant { id: 5, ttl: 10 });
    source.ok(Command::Put(leased("a", 5)));
    let mut kv = loaded(&source);
    assert_eq!(kv.refused_step(Finish), Error::LeaseNotFound);
    assert_eq!(
        kv.refused_step(Leases(vec![(0, 10)])),
        Error::ImportInconsistent
    );
    kv.ok(kv.next_step(Leases(vec![(5, 10)])));
    kv.execute(AT, &Command::Expire).unwrap();
    kv.step(Finish);
    assert_eq!(kv.lease(5, AT.time_ms, true), source.lease(5, 0, true));
    assert_eq!(Vec::from_iter(kv.leases_after(AT.index - 1)), [(5, 10)]);
}

#[test]
fn a_copy_drops_history_to_fit_and_goes_on_under_a_larger_quota() {
    let mut source = Kv::of("a=1");
    let mut kv = loaded(&source);
    kv.ok(Command::SetQuota { bytes: 2_000 });
    for _ in 0..50 {
        source.ok(Command::Put(put("a", "2")));
        kv.follow(&source);
        assert!(kv.size_bytes() <= 2_000);
    }
    source.ok(Command::Put(put("a", &"x".repeat(2_000))));
    assert_eq!(
        kv.refused_step(Replay {
            kvs: keys(&source),
            more: false
        }),
        Error::ImportTooLarge
    );
    kv.ok(Command::SetQuota { bytes: 9_000 });
    kv.switch_from(&source);
}

#[test]
fn puts_are_refused_until_the_alarm_of_each_member_is_disarmed() {
    let mut kv = Kv::default();
    for (member, active, left) in [
        (1, true, &[1][..]),
        (2, true, &[1, 2]),
        (3, false, &[1, 2]),
        (1, false, &[2]),
        (2, false, &[]),
    ] {
        kv.ok(Command::SetMemberAlarm { member, active });
        kv = Kv::decode(&kv.encode()).unwrap();
        assert_eq!(kv.alarm_members(), left);
        assert_eq!(kv.run(Command::Put(put("a", "1"))).is_ok(), left.is_empty());
    }
}
