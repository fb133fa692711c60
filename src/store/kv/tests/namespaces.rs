//! The namespaces of applications: isolation, limits and snapshots.

use super::*;
use crate::namespaces::{ALL_APPS_LEASES_MAX, APP_LEASES_MAX, NAMESPACES_MAX};
use synod_wire::Address;

const A: Address = Address([0xaa; 20]);
const B: Address = Address([0xbb; 20]);

fn app(number: u64) -> Address {
    let mut id = [0; 20];
    id[..8].copy_from_slice(&number.to_be_bytes());
    Address(id)
}

fn write(key: &str, value: &str) -> Command {
    Command::Put(put(key, value))
}

impl Namespaces {
    fn at(&mut self, now_ms: u64, command: NamespaceCommand) -> Result<Response, Error> {
        self.execute(now_ms, command, |kv, _, it| kv.execute(now_ms, &it))
    }

    fn run(&mut self, app: Address, command: Command) -> Result<Response, Error> {
        self.at(0, NamespaceCommand::App(app, command))
    }

    fn set_quotas(&mut self, app_bytes: u64, all_apps_bytes: u64) {
        let quotas = NamespaceCommand::SetQuotas {
            app_bytes,
            all_apps_bytes,
        };
        self.at(0, quotas).unwrap();
    }

    fn encode(&self) -> Vec<u8> {
        postcard::to_stdvec(&self.snapshot()).unwrap()
    }

    fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        Self::restore(postcard::from_bytes(bytes).map_err(|_| "malformed")?)
    }
}

#[test]
fn each_namespace_equals_a_store_that_got_only_its_commands() {
    let commands = [
        Command::Grant { id: 7, ttl: 5 },
        Command::Put(leased("a", 7)),
        write("b", "1"),
        write("b", "2"),
        Command::Compact { revision: 3 },
        Command::Revoke { id: 7 },
        Command::SetAlarm { active: true },
        write("c", "3"),
    ];
    let (mut all, mut alone) = (Namespaces::default(), [Kv::default(), Kv::default()]);
    all.set_quotas(DEFAULT_QUOTA_BYTES, u64::MAX);
    for (first, second) in commands.iter().zip(commands.iter().cycle().skip(2)) {
        assert_eq!(all.run(A, first.clone()), alone[0].run(first.clone()));
        assert_eq!(all.run(B, second.clone()), alone[1].run(second.clone()));
        let sum = |of: fn(&Kv) -> u64| alone.iter().map(of).sum::<u64>();
        assert_eq!(all.used_bytes(), sum(Kv::used_bytes));
        assert_eq!(all.history_bytes(), sum(Kv::history_bytes));
        assert_eq!(all.lease_count(), sum(Kv::lease_count));
    }
    assert_eq!(all.get(A).encode(), alone[0].encode());
    assert_eq!(all.get(B).encode(), alone[1].encode());
    assert_eq!(all.get(app(1)).dump(0), "");
}

#[test]
fn a_namespace_is_kept_only_if_a_new_one_would_differ() {
    let mut all = Namespaces::default();
    all.run(A, Command::Delete(delete(everything()))).unwrap();
    all.run(A, Command::KeepAlive { id: 7 }).unwrap();
    all.run(A, Command::Put(leased("a", 7))).unwrap_err();
    assert_eq!(all.count(), 0);

    let ids = [(); 2].map(|()| {
        let Ok(Response::Lease { id, .. }) = all.run(A, Command::Grant { id: 0, ttl: 5 }) else {
            panic!("no lease");
        };
        assert_eq!(all.count(), 1);
        all.run(A, Command::Revoke { id }).unwrap();
        assert_eq!(all.count(), 0);
        id
    });
    assert_ne!(ids[0], ids[1]);

    all.run(A, write("a", "1")).unwrap();
    all.run(A, Command::Delete(delete(everything()))).unwrap();
    all.run(A, Command::Compact { revision: 3 }).unwrap();
    all.run(A, write("a", "1")).unwrap();
    assert_eq!(all.get(A).revision(), 4);
}

#[test]
fn the_number_of_namespaces_is_bounded() {
    let mut all = Namespaces::default();
    for number in 1..NAMESPACES_MAX as u64 {
        all.run(app(number), write("a", "")).unwrap();
    }
    all.run(A, Command::Grant { id: 7, ttl: 5 }).unwrap();
    for command in [
        write("a", ""),
        Command::Txn(always(vec![Op::Put(put("a", ""))])),
        Command::Grant { id: 7, ttl: 5 },
        Command::Compact { revision: 1 },
        Command::SetAlarm { active: true },
    ] {
        assert_eq!(all.run(B, command), Err(Error::TooManyNamespaces));
    }
    all.run(app(1), write("a", "")).unwrap();
    all.run(A, Command::Revoke { id: 7 }).unwrap();
    all.run(B, write("a", "")).unwrap();
    assert_eq!(all.count(), NAMESPACES_MAX as u64);
}

#[test]
fn a_full_namespace_raises_its_own_alarm_and_a_full_cluster_raises_none() {
    let (mut all, value) = (Namespaces::default(), "x".repeat(3_000));
    all.run(A, write("a", &value)).unwrap();
    all.set_quotas(5_000, 6_000);
    assert_eq!(all.run(A, write("b", &value)), Err(Error::NoSpace));
    all.run(B, write("a", &value)).unwrap();
    assert_eq!(all.run(B, write("b", "")), Err(Error::NamespacesFull));
    assert_eq!(all.run(app(1), write("b", "")), Err(Error::NamespacesFull));
    assert_eq!((all.get(A).alarm(), all.get(B).alarm()), (true, false));

    all.run(A, Command::Delete(delete(everything()))).unwrap();
    all.run(A, Command::Compact { revision: 3 }).unwrap();
    all.run(B, write("b", "")).unwrap();
    assert_eq!(
        all.run(app(1), write("a", &value.repeat(2))),
        Err(Error::NoSpace)
    );
    let own_quota = NamespaceCommand::App(A, Command::SetQuota { bytes: u64::MAX });
    assert!(Namespaces::validate(&own_quota).is_err());
}

#[test]
fn leases_are_bounded_for_each_namespace_and_for_all() {
    let (mut all, grant) = (Namespaces::default(), Command::Grant { id: 0, ttl: 5 });
    for number in 0..ALL_APPS_LEASES_MAX / APP_LEASES_MAX {
        all.change(app(number), |kv| {
            for _ in 0..APP_LEASES_MAX {
                kv.0.leases.grant(0.into(), 0, 5).unwrap();
            }
        });
        let refused = all.run(app(number), grant.clone());
        assert_eq!(refused, Err(Error::TooManyLeases));
    }
    assert_eq!(all.run(A, grant.clone()), Err(Error::TooManyLeases));
    all.run(app(0), Command::Revoke { id: 1 }).unwrap();
    all.run(A, grant).unwrap();
}

#[test]
fn the_indexes_name_only_the_namespaces_that_are_due_or_have_changed() {
    let mut all = Namespaces::default();
    all.run(app(1), write("idle", "")).unwrap();
    let seen = all.last_change();
    all.run(A, Command::Grant { id: 7, ttl: 9 }).unwrap();
    all.run(B, Command::Grant { id: 7, ttl: 5 }).unwrap();
    all.run(A, Command::Put(leased("a", 7))).unwrap();
    assert_eq!(Vec::from_iter(all.changed_after(seen)), [B, A]);
    let due = |all: &Namespaces, time_ms| Vec::from_iter(all.expiring_by(time_ms));
    assert_eq!((due(&all, 5_000), due(&all, 9_000)), (vec![B], vec![B, A]));

    all.at(20_000, NamespaceCommand::RenewLeases).unwrap();
    assert_eq!((due(&all, 24_999), due(&all, 25_000)), (vec![], vec![B]));
    let expire = NamespaceCommand::App(A, Command::Expire);
    all.at(30_000, expire).unwrap();
    assert_eq!((all.get(A).key_count(), due(&all, 30_000)), (0, vec![B]));
    assert!(all.changed_after(seen).all(|it| it != app(1)));
}

fn sample() -> Namespaces {
    let mut all = Namespaces::default();
    all.set_quotas(5_000, 9_000);
    all.run(B, write("a", "1")).unwrap();
    all.run(B, write("a", "2")).unwrap();
    all.run(A, Command::Grant { id: 7, ttl: 5 }).unwrap();
    all
}

#[test]
fn a_snapshot_restores_the_stores_and_their_indexes() {
    let mut all = sample();
    let (snapshot, expected) = (all.snapshot(), all.encode());
    let totals = |it: &Namespaces| (it.used_bytes(), it.history_bytes(), it.lease_count());
    let before = totals(&all);
    all.run(B, write("a", "3")).unwrap();
    assert_eq!(postcard::to_stdvec(&snapshot).unwrap(), expected);

    let mut restored = Namespaces::decode(&expected).unwrap();
    assert_eq!(totals(&restored), before);
    assert_eq!(Vec::from_iter(restored.changed_after(0)), [B, A]);
    assert_eq!(Vec::from_iter(restored.expiring_by(5_000)), [A]);
    restored.run(B, write("a", "3")).unwrap();
    assert_eq!(restored.encode(), all.encode());
}

#[test]
fn a_damaged_snapshot_is_refused_or_yields_working_namespaces() {
    let intact = sample().encode();
    for at in 0..intact.len() {
        assert!(Namespaces::decode(&intact[..at]).is_err());
        for byte in (0..8).chain([127, 255]) {
            let mut damaged = intact.clone();
            damaged[at] = byte;
            let Ok(mut all) = Namespaces::decode(&damaged) else {
                continue;
            };
            all.set_quotas(1 << 20, 1 << 20);
            all.run(app(1), write("z", "1")).unwrap();
            assert_eq!(all.get(app(1)).dump(0), "z=1");
            assert_eq!(all.changed_after(0).count() as u64, all.count());
        }
    }
}

#[test]
fn debug_output_shows_neither_the_app_nor_its_command() {
    let command = NamespaceCommand::App(A, Command::Compact { revision: 77 });
    assert_eq!(format!("{command:?}"), "App(..)");
}

fn decision(number: u64, is_admitted: bool, quota_bytes: Option<u64>) -> NamespaceCommand {
    let signature = vec![7; 65];
    NamespaceCommand::Decide(
        A,
        Admission {
            number,
            is_admitted,
            quota_bytes,
            min_key_epoch: Some((1, 2)),
            signature,
            kms: None,
        },
    )
}

#[test]
fn a_decision_counts_once_even_after_a_snapshot() {
    let mut all = Namespaces::default();
    all.at(0, decision(1, true, None)).unwrap();
    all.at(0, decision(2, false, None)).unwrap();
    let mut all = Namespaces::decode(&all.encode()).unwrap();
    for number in [0, 1, 2, 4, u64::MAX] {
        assert_eq!(
            all.at(0, decision(number, true, None)),
            Err(Error::DecisionOutOfOrder)
        );
    }
    assert!(!all.admission(A).unwrap().is_admitted);
    assert_eq!(all.admission(B), None);
}

#[test]
fn the_kms_of_an_admission_survives_a_snapshot_and_cannot_be_omitted() {
    let NamespaceCommand::Decide(app, admission) = decision(1, true, None) else {
        unreachable!();
    };
    let command = NamespaceCommand::DecideWithKms(app, admission, "partner".to_owned());
    assert_eq!(Namespaces::level(&command), synod_log::FeatureLevel::V5);
    let mut all = Namespaces::default();
    all.at(0, command).unwrap();
    let mut all = Namespaces::decode(&all.encode()).unwrap();
    assert_eq!(all.admission(A).unwrap().kms.as_deref(), Some("partner"));
    assert_eq!(
        all.at(0, decision(2, true, None)),
        Err(Error::DecisionOutOfOrder)
    );
}

#[test]
fn the_owners_quota_overrides_the_leaders_and_never_deletes_a_key() {
    let (mut all, large) = (Namespaces::default(), write("a", &"x".repeat(5_000)));
    all.set_quotas(1_000, u64::MAX);
    assert_eq!(all.run(A, large.clone()), Err(Error::NoSpace));
    all.at(0, decision(1, true, Some(10_000))).unwrap();
    all.set_quotas(2_000, u64::MAX);
    all.run(A, large.clone()).unwrap();
    assert_eq!(all.run(B, large), Err(Error::NoSpace));
    all.at(0, decision(2, false, None)).unwrap();
    all.at(0, decision(3, true, None)).unwrap();
    assert_eq!(
        (all.get(A).quota_bytes(), all.get(A).key_count()),
        (2_000, 1)
    );
}

fn quota_decision(number: u64, app_bytes: u64) -> NamespaceCommand {
    NamespaceCommand::DecideQuotas(QuotaDecision {
        number,
        shared_bytes: 7,
        app_bytes,
        all_apps_bytes: 10 * app_bytes,
        signature: vec![7; 65],
    })
}

#[test]
fn neither_a_replay_nor_the_leader_undoes_the_owners_quotas_after_a_snapshot() {
    let level = Namespaces::level(&quota_decision(1, 1));
    assert_eq!(level, synod_log::FeatureLevel::V4);
    let mut all = Namespaces::default();
    all.at(0, quota_decision(1, 1_000)).unwrap();
    all.at(0, quota_decision(2, 2_000)).unwrap();
    let mut restored = Namespaces::decode(&all.encode()).unwrap();
    for number in [0, 1, 2, 4, u64::MAX] {
        let replayed = restored.at(0, quota_decision(number, 1_000));
        assert_eq!(replayed, Err(Error::DecisionOutOfOrder));
    }
    restored.set_quotas(5, 5);
    let quotas = (restored.app_quota_bytes(), restored.quota_bytes());
    assert_eq!(quotas, (2_000, 20_000));
    assert_eq!(restored.quota_decision().unwrap().shared_bytes, 7);
    // A node that has loaded a snapshot must write the same next one as the others.
    for it in [&mut all, &mut restored] {
        it.run(A, write("a", "1")).unwrap();
    }
    assert_eq!(all.encode(), restored.encode());
}

#[test]
fn the_owners_default_quota_disarms_only_the_namespaces_that_it_raises() {
    let (mut all, large) = (Namespaces::default(), write("a", &"x".repeat(5_000)));
    all.set_quotas(1_000, u64::MAX);
    all.at(0, decision(1, true, Some(1_000))).unwrap();
    for app in [A, B] {
        assert_eq!(all.run(app, large.clone()), Err(Error::NoSpace));
    }
    all.at(0, quota_decision(1, 10_000)).unwrap();
    assert_eq!(
        (all.get(A).alarm(), all.get(A).quota_bytes()),
        (true, 1_000)
    );
    all.run(B, large).unwrap();
    all.at(0, quota_decision(2, 1)).unwrap();
    assert_eq!((all.get(B).quota_bytes(), all.get(B).key_count()), (1, 1));
}
