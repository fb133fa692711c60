//! Every node records the same increments, trades and revisions, and proves them under a signed checkpoint.

use crate::trades::{settlement, trade};
use crate::virtual_time::in_virtual_time;
use crate::world::*;
use sha2::{Digest, Sha256};
use std::path::Path;
use std::time::Duration;
use synod_counter::{ClientId, Command, Replica, Reply, Request, WriteKey};
use synod_kv::{Kv, PutRequest};
use synod_log::{FeatureLevel, MembersStep, OperationError, OperationId, Proposal};
use synod_proof::{
    IncrementOperation, IncrementRequest, KvChange, KvOperation, Operation, ProvenOperation,
    Series, TradeOutcome,
};
use synod_wire::{Address, Hash, Token};
use tokio::time::Instant;

/// More entries than a node proves from memory.
const OLD: u64 = 1_100;

async fn receipt(log: &Replica, series: Series, serial: u64) -> ProvenOperation {
    let id = log.find_operation(series, serial).await.unwrap();
    let proven = log.proven(id, TIMEOUT).await.unwrap();
    proven.verify().unwrap();
    proven
}

fn increment(value: u64, count: u32, request: IncrementRequest) -> Operation {
    Operation::Increment(IncrementOperation {
        value,
        count,
        request,
    })
}

fn has_operation_files(dir: &Path) -> bool {
    let mut files = std::fs::read_dir(dir).unwrap().map(Result::unwrap);
    files.any(|file| file.file_name().to_string_lossy().starts_with("operations"))
}

/// Writes one entry with six requests, of which three take effect. Returns their operations.
async fn mixed_batch(world: &World) -> [Operation; 3] {
    let (log, client) = (world.engine(1).clone(), ClientId::of("a test"));
    let nonce = [7; 8];
    let open = Request::Open { client, nonce };
    let Ok(Reply::Opened(session)) = log.requests().submit(open, None, TIMEOUT).await else {
        panic!("no session was opened");
    };
    let [a, b] = ["a", "b"].map(WriteKey::of);
    let keyed = |key, count| Request::Keyed { client, key, count };
    let (sequence, count) = (9, 1);
    let sequenced = Request::Sequenced {
        session,
        sequence,
        count,
    };
    let (first, last) = (keyed(a, 1), keyed(b, 5));
    let requests = vec![first, first, sequenced, sequenced, open, last];
    let leader = Address([1; 20]);
    let batch = Proposal::Command(Command::Requests { leader, requests });
    log.propose(batch, TIMEOUT).await.unwrap();
    let id = u128::from_str_radix(&session.to_string(), 16).unwrap();
    let digest = Sha256::digest([&b"synod/session/v1\0"[..], &id.to_be_bytes()].concat());
    let hash = digest[..16].try_into().unwrap();
    [
        increment(1, 1, IncrementRequest::Key { hash: a.0 }),
        increment(2, 1, IncrementRequest::Session { hash, sequence }),
        increment(7, 5, IncrementRequest::Key { hash: b.0 }),
    ]
}

#[test]
fn every_node_proves_each_increment_of_a_batch_and_shows_no_neighbour() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let expected = mixed_batch(&world).await;
        world.agree(7).await;
        for log in [1, 2, 3].map(|token| world.engine(token).clone()) {
            for (at, value) in [1, 2, 7].into_iter().enumerate() {
                let proven = receipt(&log, Series::Increments, value).await;
                assert_eq!(proven.operation, expected[at]);
                let place = (proven.inclusion.position, proven.inclusion.operations);
                assert_eq!(place, (at as u64 + 1, 3), "a retry records nothing");
            }
            for (value, why) in [
                (0, OperationError::NoSuchOperation),
                (4, OperationError::NoSuchOperation),
                (8, OperationError::NotApplied),
            ] {
                let found = log.find_operation(Series::Increments, value).await;
                assert_eq!(found, Err(why));
            }
        }
        let log = world.engine(2).clone();
        let own = receipt(&log, Series::Increments, 2).await;
        let bytes = postcard::to_stdvec(&own).unwrap();
        let shows = |part: &[u8]| {
            let hex = String::from_iter(part.iter().map(|byte| format!("{byte:02x}")));
            String::from_utf8_lossy(&bytes).contains(&hex)
        };
        assert!(shows(&own.inclusion.salt.0));
        for (value, key) in [(1, "a"), (7, "b")] {
            let other = receipt(&log, Series::Increments, value).await;
            let unsalted = synod_proof::merkle::leaf(&[&other.operation.encode()]);
            assert!(!shows(&other.inclusion.salt.0) && !shows(&unsalted.0));
            assert!(!shows(&WriteKey::of(key).0));
        }
        let (id, size) = (OperationId::new(own.inclusion.index, 1), log.root().0);
        for size in [id.index - 1, size + 1] {
            let proved = log.prove_operation(id, size).await;
            assert_eq!(proved, Err(OperationError::NotApplied));
        }
        world.end().await;
    });
}

#[test]
fn a_trade_and_a_put_are_recorded_once_and_a_trade_keeps_the_root_of_its_entry() {
    in_virtual_time(async {
        let world = World::bootstrapped_at(FeatureLevel::V1).await;
        world.propose(1, settlement(trade(1))).await.unwrap();
        world.raise().await;
        let (log, settle) = (world.engine(1).clone(), settlement(trade(2)));
        world.propose(1, settle.clone()).await.unwrap();
        let record = log.read_local(|state| state.accounts.trades()[1]);
        assert_eq!((record.index, record.root), log.root());
        let again = world.propose(1, settle).await.unwrap().index;
        let put = synod_kv::Command::Put(PutRequest::new("key", "value"));
        log.handle::<Kv>().submit(put).await.unwrap().unwrap();
        world.agree(0).await;

        let log = world.engine(3).clone();
        let proven = receipt(&log, Series::Trades, 1).await;
        let Operation::Trade(found) = proven.operation else {
            panic!("{proven:?}");
        };
        let id = record.offer.id;
        assert_eq!((found.id(), found.first_id()), (id, id));
        assert_eq!((found.payer, found.payee), (Token(1), Token(2)));
        assert_eq!(
            (found.amount_wh, found.outcome),
            (1_000, TradeOutcome::Settled)
        );
        assert_eq!(proven.inclusion.index, record.index);
        let repeated = log.prove_operation(OperationId::new(again, 1), again).await;
        assert_eq!(repeated, Err(OperationError::NoSuchOperation));
        let at_level_1 = log.find_operation(Series::Trades, 0).await;
        assert_eq!(at_level_1, Err(OperationError::NotKept));

        let changes = vec![KvChange::Put {
            value_hash: Hash(Sha256::digest("value").into()),
            lease: 0,
            key: b"key".to_vec(),
        }];
        let (app, revision) = (None, 2);
        let expected = Operation::Kv(KvOperation {
            app,
            revision,
            changes,
        });
        let proven = receipt(&log, Series::Revisions(app), revision).await;
        assert_eq!(proven.operation, expected);
        world.end().await;
    });
}

#[test]
fn large_values_have_their_sha256_in_receipts_before_and_after_a_restart() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        let values = [127, 128, 70_000].map(|len| "v".repeat(len));
        let store = world.engine(2).handle::<Kv>();
        for value in values.clone() {
            let put = synod_kv::Command::Put(PutRequest::new("key", value));
            store.submit(put).await.unwrap().unwrap();
        }
        drop(store);
        world.agree(0).await;
        let dir = world.stop(3).await;
        world.restart(3, dir).await;
        world.agree(0).await;
        for (revision, value) in (2..).zip(&values) {
            for token in [1, 3] {
                let log = world.engine(token);
                let id = log.find_operation(Series::Revisions(None), revision).await;
                let proved = log.prove_operation(id.unwrap(), log.root().0).await;
                let Operation::Kv(KvOperation { changes, .. }) = proved.unwrap().0 else {
                    panic!("revision {revision} is not a write");
                };
                let expected = KvChange::Put {
                    value_hash: Hash(Sha256::digest(value).into()),
                    lease: 0,
                    key: b"key".to_vec(),
                };
                assert_eq!(changes, [expected]);
            }
        }
        world.end().await;
    });
}

#[test]
fn level_1_stores_no_operations() {
    in_virtual_time(async {
        let mut world = crate::snapshots::compacted_at(FeatureLevel::V1).await;
        assert!(!has_operation_files(world.stop(3).await.path()));
        world.end().await;
    });
}

/// Proves an increment in the tree that ends with its entry. A backfill of leaves may delay that.
async fn stored(world: &World, token: u64, value: u64) -> Result<Operation, OperationError> {
    let (log, deadline) = (world.engine(token).clone(), Instant::now() + TIMEOUT);
    let id = loop {
        match log.find_operation(Series::Increments, value).await {
            Err(OperationError::Unavailable(_)) if Instant::now() < deadline => {}
            found => break found?,
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    };
    let proved = log.prove_operation(id, id.index).await?;
    let leader = world.engine(world.leader).clone();
    assert_eq!(leader.prove_operation(id, id.index).await?, proved);
    Ok(proved.0)
}

#[test]
fn old_operations_survive_a_restart_but_not_an_edit_or_a_snapshot_transfer() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.grow(OLD).await;
        world.agree(OLD).await;
        let plain = |value| increment(value, 1, IncrementRequest::Anonymous);
        let proven = receipt(world.engine(2), Series::Increments, 1).await;
        assert_eq!(proven.operation, plain(1));

        let dir = world.stop(3).await;
        assert!(has_operation_files(dir.path()));
        let path = dir.path().join("operations.0");
        let (mut bytes, second) = (std::fs::read(&path).unwrap(), plain(2).encode());
        let at = bytes.windows(second.len()).position(|it| it == second);
        let forged = increment(2, 1, IncrementRequest::Key { hash: [1; 16] });
        bytes[at.unwrap()..][..second.len()].copy_from_slice(&forged.encode());
        std::fs::write(&path, bytes).unwrap();
        world.restart(3, dir).await;
        world.agree(OLD).await;
        for value in [1, 3, OLD / 2, OLD] {
            assert_eq!(stored(&world, 3, value).await, Ok(plain(value)));
        }
        assert_eq!(stored(&world, 3, 2).await, Err(OperationError::Damaged));

        world.join(4).await;
        world.adopt(&[1, 2, 3, 4]).await;
        world.follow(MembersStep::Promoted(Token(4))).await;
        world.grow(OLD).await;
        world.agree(2 * OLD).await;
        assert_eq!(stored(&world, 4, 1).await, Err(OperationError::NotKept));
        for value in [OLD + 1, 2 * OLD] {
            assert_eq!(stored(&world, 4, value).await, Ok(plain(value)));
        }
        world.end().await;
    });
}
