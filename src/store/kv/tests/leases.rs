//! Leases.

use super::*;
use crate::leases::{LEASES_MAX, Lease};
use synod_log::{Control, FeatureLevel, Proposal, State};
use synod_wire::{BlockRef, ClusterId, Hash, Incarnation, Term, Token, Wh};

fn grant(kv: &mut Kv, now_ms: u64, id: i64, ttl: i64) -> (i64, i64) {
    match kv.execute(now_ms, &Command::Grant { id, ttl }) {
        Ok(Response::Lease { id, ttl, .. }) => (id, ttl),
        other => panic!("{other:?}"),
    }
}

fn expire(kv: &mut Kv, now_ms: u64) -> u64 {
    match kv.execute(now_ms, &Command::Expire) {
        Ok(Response::Expired { leases, .. }) => leases,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_grant_has_etcds_bounds() {
    let mut kv = Kv::default();
    assert_eq!(grant(&mut kv, 0, -5, -3), (-5, 2));
    assert_eq!(grant(&mut kv, 0, 1, 9_000_000_000), (1, 9_000_000_000));
    let again = |ttl| Command::Grant { id: -5, ttl };
    assert_eq!(kv.refused(again(9_000_000_001)), Error::LeaseTtlTooLarge);
    assert_eq!(kv.refused(again(5)), Error::LeaseExists);
    assert_eq!(kv.refused(Command::Revoke { id: 7 }), Error::LeaseNotFound);
    grant(&mut kv, 0, 2, 100);
    assert_eq!(kv.leases(), [-5, 2, 1]);
}

#[test]
fn a_generated_id_is_positive_free_and_never_repeated() {
    let (mut kv, now_ms) = (Kv::default(), 1_800_000_000_000);
    let (first, _) = grant(&mut kv, now_ms, 0, 5);
    kv.ok(Command::Revoke { id: first });
    grant(&mut kv, now_ms, first + 1, 5);
    let mut kv = Kv::decode(&kv.encode()).unwrap();
    assert!(first > 0);
    assert_eq!(grant(&mut kv, now_ms, 0, 5).0, first + 2);
    assert!(grant(&mut Kv::default(), now_ms + 1, 0, 5).0 > first + 2);
}

#[test]
fn a_revoke_deletes_the_keys_that_still_have_the_lease_in_one_revision() {
    let mut kv = Kv::default();
    grant(&mut kv, 0, 1, 5);
    grant(&mut kv, 0, 2, 5);
    for (key, lease) in [("d", 1), ("a", 1), ("b", 1), ("c", 1), ("b", 2), ("c", 0)] {
        kv.ok(Command::Put(leased(key, lease)));
    }
    assert_eq!(kv.lease(1, 0, true).unwrap().keys, ["a", "d"]);
    let response = kv.ok(Command::Revoke { id: 1 });
    assert_eq!(response, Response::Done { revision: 8 });
    assert_eq!(kv.dump(0), "b=v c=v");
    assert_eq!(kv.lease(1, 0, true), None);
}

#[test]
fn a_keep_alive_that_precedes_the_expiry_in_the_log_wins() {
    let mut kv = Kv::default();
    grant(&mut kv, 1_000, 1, 5);
    kv.ok(Command::Put(leased("a", 1)));
    assert_eq!(kv.next_expiry_ms(), Some(6_000));
    let left = |now_ms| kv.lease(1, now_ms, false).unwrap().ttl;
    assert_eq!([0, 1_001, 9_000].map(left), [5, 4, 0]);
    assert_eq!(expire(&mut kv, 5_999), 0);

    let keep_alive = Command::KeepAlive { id: 1 };
    let alive = |revision, ttl| {
        let id = 1;
        Ok(Response::Lease { revision, id, ttl })
    };
    assert_eq!(kv.execute(6_000, &keep_alive), alive(2, 5));
    assert_eq!(expire(&mut kv, 6_001), 0);
    assert_eq!(expire(&mut kv, 11_000), 1);
    assert_eq!(kv.execute(11_000, &keep_alive), alive(3, 0));
    assert_eq!((kv.key_count(), kv.next_expiry_ms()), (0, None));
}

#[test]
fn one_expiry_revokes_a_bounded_number_of_leases() {
    let mut kv = Kv::default();
    for id in 1..=1_200 {
        grant(&mut kv, 0, id, 2);
    }
    assert_eq!([(); 3].map(|()| expire(&mut kv, 2_000)), [1_000, 200, 0]);
}

#[test]
fn the_number_of_leases_is_bounded() {
    let mut kv = Kv::default();
    for id in 1..=LEASES_MAX as i64 {
        let (ttl_s, deadline_ms) = (5, 0);
        kv.0.leases
            .load(
                id,
                Lease {
                    ttl_s,
                    deadline_ms,
                    index: 0,
                },
            )
            .unwrap();
    }
    let command = Command::Grant { id: 0, ttl: 5 };
    assert_eq!(kv.run(command.clone()), Err(Error::TooManyLeases));
    kv.ok(Command::Revoke { id: 1 });
    kv.ok(command);
}

#[test]
fn a_new_term_renews_every_lease_however_long_the_cluster_was_down() {
    let genesis = Control::Genesis {
        cluster: ClusterId(Hash([1; 32])),
        block: BlockRef::default(),
        members: vec![Token(1)],
        initial_credit: Wh(0),
        snapshot_after_bytes: 1 << 20,
    };
    let term_start = Control::TermStart {
        term: Term(2),
        leader: Token(1),
        incarnation: Incarnation(1),
        tx: Hash([7; 32]),
        block: 2,
        voted_muted: Vec::new(),
        recovery: None,
    };
    let (mut state, mut index) = (State::default().with::<Kv>(), 0);
    let mut apply = |time_ms, proposal: Proposal<Command>| {
        index += 1;
        let payload = proposal.stamp::<Kv>(time_ms).unwrap();
        state.apply(index, &payload).unwrap();
        state.get::<Kv>().next_expiry_ms()
    };
    apply(0, genesis.into());
    apply(0, Proposal::raise(FeatureLevel::V2));
    let grant = Proposal::Command(Command::Grant { id: 1, ttl: 5 });
    assert_eq!(apply(1_000, grant), Some(6_000));
    assert_eq!(apply(900_000, term_start.into()), Some(905_000));
    let expire = || Proposal::Command(Command::Expire);
    assert_eq!(apply(904_999, expire()), Some(905_000));
    let renew = Proposal::Command(Command::RenewLeases);
    assert_eq!(apply(990_000, renew), Some(995_000));
    assert_eq!(apply(995_000, expire()), None);
}
