//! Trades in a cluster of three: an agreed trade moves credits once, a forged one moves none, and entries that are
//! proposed together keep their order.

use crate::virtual_time::in_virtual_time;
use crate::world::*;
use std::time::Duration;
use synod_counter::{AlarmKind, Command, Counter, Decided, Response};
use synod_ledger::{Settlement, WrongTrade};
use synod_log::{
    Control, ENTRY_LEN_MAX, Entry, Mute, Outcome, PROPOSE_LEN_MAX, Payload, Proposal, ProposeError,
    wall_ms,
};
use synod_wire::trade::{Answer, Reply, Side};
use synod_wire::{Incarnation, Offer, Token, TradeId, Wh};
use tempfile::TempDir;
use tokio::time::Instant;

/// Token 1 sells token 2 one credit, signed by both.
pub fn trade(sequence: u64) -> Settlement {
    let id = TradeId {
        proposer: Token(1),
        incarnation: Incarnation(1),
        sequence,
    };
    let offer = Offer {
        id,
        side: Side::Sell,
        with: Token(2),
        amount: Wh(1_000),
        expires_ms: wall_ms() + 60_000,
        first: None,
        terms: synod_wire::Terms::default(),
    };
    let (incarnation, reply) = (Incarnation(1), Reply::Accepted);
    Settlement {
        offered: offer.sign(CLUSTER, &key(1)),
        answer: Some(Answer::sign(CLUSTER, &key(2), &offer, incarnation, reply)),
        offer,
    }
}

pub fn settlement(trade: Settlement) -> Proposal<Command> {
    Proposal::Command(Command::Settle(trade))
}

fn balances(state: &Counter) -> Vec<(u64, u64)> {
    let accounts = state.accounts.balances();
    accounts.map(|(token, wh)| (token.0, wh.0)).collect()
}

#[test]
fn an_agreed_trade_moves_credits_once_and_an_invented_one_moves_none_on_any_node() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let settle = |s| world.propose(1, settlement(s));
        for _ in 0..2 {
            let done = settle(trade(1)).await.unwrap();
            assert_eq!(
                done.outcome,
                Outcome::Applied(Response::Settled(Decided::Settled))
            );
        }
        let mut invented = trade(2);
        invented.offer.amount = Wh(50_000);
        let Outcome::Applied(Response::Refused(alarm)) = settle(invented).await.unwrap().outcome
        else {
            panic!("an invented trade took effect");
        };
        let why = AlarmKind::WrongTrade(WrongTrade::OfferSignature);
        assert_eq!((alarm.kind, alarm.entry.as_str()), (why, "Settle"));
        let proof = Entry::parse(&alarm.bytes).unwrap();
        let proposed = settlement(invented).stamp::<Counter>(proof.time_ms());
        assert_eq!(Ok(Payload::Normal(proof)), proposed, "the entry itself");
        let close = Command::Close {
            token: Token(2),
            incarnation: Incarnation(1),
            last: 9,
        };
        assert_eq!(
            world
                .propose(1, Proposal::Command(close))
                .await
                .unwrap()
                .outcome,
            Outcome::Applied(Response::Closed)
        );
        world.agree(0).await; // the whole state, accounts and alarms included
        for token in 1..=3 {
            let state = state_of(world.engine(token)).1;
            let expected = [(1, 99_000), (2, 101_000), (3, 100_000)];
            assert_eq!(balances(&state), expected, "node {token}");
            assert_eq!(state.alarms.back(), Some(&alarm), "node {token}");
            assert_eq!(state.accounts.trades().len(), 1);
        }
        world.end().await;
    });
}

#[test]
fn accounts_are_the_same_after_a_restart() {
    in_virtual_time(async {
        let mut world = World::bootstrapped().await;
        world.propose(1, settlement(trade(1))).await.unwrap();
        world.agree(0).await;
        let before = world.engine(3).read_local(|s| s.accounts.clone());
        let dir = world.stop(3).await;
        world.restart(3, dir).await;
        assert_eq!(
            world.engine(3).read_local(|s| s.accounts.clone()),
            before,
            "rebuilt from its own disk"
        );
        world.end().await;
    });
}

/// Who has a settlement on disk when the leader that wrote it dies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Appended {
    /// The leader alone.
    Alone,
    /// Every node, but the acknowledgements were lost.
    Everywhere,
}

/// The entry's fate is unknown. The next leader's ledger holds both signatures too, and writes it again.
#[test]
fn a_trade_whose_leader_dies_between_append_and_commit_settles_once_whoever_leads_next() {
    in_virtual_time(async {
        use Appended::{Alone, Everywhere};
        for (appended, next) in [(Alone, 2), (Alone, 1), (Everywhere, 2)] {
            let settle = settlement(trade(1));
            let (mut world, dead) = dead_between_append_and_commit(appended, &settle).await;
            if next == 1 {
                world.restart(1, dead).await;
                world.nodes[&1].fence.update(|s| s.mute = Mute::Unmuted);
                world.elect(1).await;
            } else {
                world.elect(next).await;
                world.restart(1, dead).await;
            }
            let again = world.propose(next, settle).await.unwrap();
            assert_eq!(
                again.outcome,
                Outcome::Applied(Response::Settled(Decided::Settled))
            );
            world.agree(0).await;
            for token in 1..=3 {
                let state = state_of(world.engine(token)).1;
                let found = (state.accounts.trades().len(), balances(&state));
                let expected = (1, vec![(1, 99_000), (2, 101_000), (3, 100_000)]);
                assert_eq!(found, expected, "{appended:?}, {next} leads: node {token}");
            }
            world.end().await;
        }
    });
}

/// Nodes 2 and 3 run. Node 1's disk is as a power cut left it, with one uncommitted settlement.
async fn dead_between_append_and_commit(
    appended: Appended,
    settle: &Proposal<Command>,
) -> (World, TempDir) {
    let mut world = World::bootstrapped().await;
    world.agree(0).await;
    let last = world.engine(1).read_local(|s| s.log.applied_index);
    let holds = |world: &World, token, index| world.engine(token).status().position.index == index;
    for token in 1..=3 {
        eventually("all disks are equal", || holds(&world, token, last)).await;
    }
    let links = std::sync::Arc::clone(&world.links);
    let (lost, hold) = match appended {
        Appended::Alone => (&links.cut, 1..=1),
        Appended::Everywhere => (&links.unanswered, 1..=3),
    };
    lost.lock().unwrap().insert(1);
    let deadline = Duration::from_millis(300);
    let told = world.engine(1).propose(settle.clone(), deadline);
    assert!(matches!(told.await, Err(ProposeError::Unknown { .. })));
    for token in hold {
        eventually("it is appended", || holds(&world, token, last + 1)).await;
    }
    for token in 1..=3 {
        let applied = world.engine(token).read_local(|s| s.log.applied_index);
        assert_eq!(applied, last, "node {token}: nobody knows it committed");
    }
    let dead = copy(world.nodes[&1].dir.path());
    world.stop(1).await;
    lost.lock().unwrap().clear();
    (world, dead)
}

#[test]
fn entries_proposed_together_keep_their_order_and_share_syncs() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let trades = |from: u64| (from..from + 50).map(|n| settlement(trade(n)));
        let flushes = || world.engine(1).flushes();
        let (begun, before) = (Instant::now(), flushes());
        let results = world
            .engine(1)
            .propose_in_order(trades(1).collect(), TIMEOUT)
            .await;
        let together = (begun.elapsed(), flushes() - before);
        let indexes: Vec<u64> = results.iter().map(|r| r.as_ref().unwrap().index).collect();
        let first = indexes.first().copied().unwrap();
        assert_eq!(indexes, (first..first + 50).collect::<Vec<_>>());
        let order: Vec<u64> = world.engine(1).read_local(|s| {
            let trades = s.accounts.trades().iter();
            trades.map(|t| t.offer.id.sequence).collect()
        });
        assert_eq!(order, (1..=50).collect::<Vec<_>>());
        let (begun, before) = (Instant::now(), flushes());
        for body in trades(51) {
            world.propose(1, body).await.unwrap();
        }
        let alone = (begun.elapsed(), flushes() - before);
        println!("50 trades (time, flushes): together {together:?}, one by one {alone:?}");
        assert!(together.1 <= 25, "{together:?} against {alone:?}");
        world.end().await;
    });
}

#[test]
fn each_entry_of_a_batch_has_its_own_result() {
    in_virtual_time(async {
        let world = World::bootstrapped().await;
        let refused = world
            .engine(2)
            .propose_in_order(vec![up(2); 3], TIMEOUT)
            .await;
        assert_eq!(refused.len(), 3);
        assert!(
            refused
                .iter()
                .all(|r| matches!(r, Err(ProposeError::NotLeader { .. })))
        );
        assert!(
            world
                .engine(1)
                .propose_in_order(vec![], TIMEOUT)
                .await
                .is_empty()
        );
        // One entry too many, and an oversized one in the middle.
        let mut bodies = vec![up(1); PROPOSE_LEN_MAX + 1];
        bodies[1] = Proposal::Control(Control::TermStart {
            term: synod_wire::Term(1),
            leader: Token(1),
            incarnation: Incarnation(1),
            tx: synod_wire::Hash::ZERO,
            block: 1,
            voted_muted: vec![Token(u64::MAX); ENTRY_LEN_MAX],
            recovery: None,
        });
        let results = world.engine(1).propose_in_order(bodies, TIMEOUT).await;
        for (place, result) in results.iter().enumerate() {
            let written = place != 1 && place < PROPOSE_LEN_MAX;
            assert_eq!(result.is_ok(), written, "{place}: {result:?}");
        }
        let why = results[PROPOSE_LEN_MAX].as_ref().unwrap_err().to_string();
        assert!(why.contains("at most 256") && why.contains("257"), "{why}");
        world.agree(255).await;
        // Without a majority, no write succeeds.
        world.links.cut.lock().unwrap().insert(1);
        let deadline = Duration::from_millis(200);
        let lost = world
            .engine(1)
            .propose_in_order(vec![up(1); 3], deadline)
            .await;
        assert!(lost.iter().all(|r| matches!(
            r,
            Err(ProposeError::Unknown { .. } | ProposeError::Unavailable { .. })
        )));
        world.end().await;
    });
}
