//! One node lies. Verified answers stay on one history, and the honest nodes are neither framed nor stopped.

use super::{passes, violates};
use crate::client::Client;
use crate::faults::power_cycle;
use crate::history::Property::OneHistory;
use crate::liar::{Liar, forks::Forks, judge::Checker};
use crate::scheduler::{chance, now_ms, pick, random, sleep_ms};
use crate::world::{Config, World, simulate};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use synod_election::Ended;
use synod_log::format::audit::Audit;
use synod_log::{Distrust, Log, SigningRule};
use synod_proof::Contradiction;
use synod_wire::{Address, Token};

const DEADLINE: Duration = Duration::from_secs(2);
const PREEMPT_AFTER_MS: u64 = 2_000;

fn strict() -> Config {
    Config {
        nodes: 4,
        strict_signing: true,
        snapshot_after_bytes: 8 << 10,
        ..Config::local()
    }
}

fn four() -> Config {
    Config {
        nodes: 4,
        ..Config::local()
    }
}

fn log(world: &World, token: Token) -> Log {
    Log::clone(&world.replica(token).unwrap().store)
}

/// Answers the client from both branches. Returns the side whose answer it has accepted.
async fn answer_twice(liar: &Liar, forks: &mut Forks, judge: &mut Checker) -> Option<usize> {
    let mut accepted = None;
    for side in [0, 1] {
        let (size, before) = (forks.write(side).await, judge.accepted.len());
        for node in forks.on(side) {
            if judge.ask(liar, node, size).await.is_some() {
                break;
            }
        }
        accepted = accepted.or((judge.accepted.len() > before).then_some(side));
    }
    accepted
}

async fn lie_as_leader(liar: &Rc<Liar>, judge: &mut Checker) {
    let mut forks = Forks::begin(liar, pick(&liar.honest())).await;
    let mut signed = answer_twice(liar, &mut forks, judge).await.unwrap();
    for _ in 0..5 {
        let signers = forks.on(signed);
        let node = pick(&if signers.is_empty() || chance(20) {
            liar.honest()
        } else {
            signers
        });
        match random(0..=9) {
            0..=4 => forks.move_by_restart(node, chance(50)).await,
            5..=7 => _ = forks.move_by_snapshot(node).await,
            8 => forks.try_to_stop(node).await,
            _ => liar.signs_for_peers.set(true),
        }
        liar.frame().await;
        sleep_ms(1_000).await;
        signed = answer_twice(liar, &mut forks, judge)
            .await
            .unwrap_or(signed);
    }
}

async fn lie_as_follower(world: &World, liar: &Liar, judge: &mut Checker) {
    for _ in 0..5 {
        let node = pick(&liar.honest());
        if Client::at(node).put("nonce", 8, 0).await.is_ok()
            && let Ok(size) = log(world, node).read_barrier(None, DEADLINE).await
        {
            sleep_ms(50).await;
            judge.ask(liar, node, size).await;
        }
        liar.false_acks.set(pick(&[0, 50, 100]));
        liar.signs_for_peers.set(chance(50));
        liar.frame().await;
        world.network.heal();
        match random(0..=2) {
            0 => power_cycle(world, &[pick(&liar.honest())], 100).await,
            1 => world.network.isolate(&[pick(&liar.honest())]),
            _ => {}
        }
        sleep_ms(1_500).await;
    }
}

fn assert_unharmed(world: &World, liar: &Liar) {
    for log in liar.honest().into_iter().map(|it| log(world, it)) {
        assert!(
            log.stop_reason().is_none() || log.needs_rebuild(),
            "{:?}",
            log.stop_reason()
        );
        assert!(
            liar.honest()
                .into_iter()
                .all(|it| log.contradiction(it).is_none())
        );
    }
}

/// The first seed with which the client accepts a false answer. The liar follows in every third run.
fn deceiving_seed(mut seeds: Range<u64>, waived: Option<SigningRule>) -> Option<u64> {
    seeds.find(|&seed| {
        println!("seed {seed} without {waived:?}");
        let outcome = simulate(
            seed,
            move || Config { waived, ..strict() },
            async move |world| {
                let (follows, mut judge) = (seed % 3 == 2, Checker::default());
                let liar = Liar::compromise(world, world.by_role()[usize::from(follows)]);
                match follows {
                    true => lie_as_follower(world, &liar, &mut judge).await,
                    false => lie_as_leader(&liar, &mut judge).await,
                }
                assert!(!judge.accepted.is_empty());
                assert_unharmed(world, &liar);
            },
        );
        let violation = outcome.violation.inspect(|it| println!("{it:?}"));
        violation
            .inspect(|it| assert_eq!(it.0, OneHistory))
            .is_some()
    })
}

#[test]
#[ignore = ".ci/search"]
fn many_random_liars_deceive_no_client() {
    assert_eq!(deceiving_seed(0..60, None), None);
}

#[test]
#[ignore = ".ci/search"]
fn without_any_one_rule_a_random_liar_deceives_the_client() {
    use SigningRule::{ColdStart, Restart, Snapshot, VoterList};
    for rule in [Restart, ColdStart, Snapshot, VoterList] {
        assert!(deceiving_seed(0..40, Some(rule)).is_some(), "{rule:?}");
    }
}

/// The leader gives one follower other entries than the rest, and calls both committed.
async fn equivocate(world: &World) -> (Rc<Liar>, Token) {
    let (liar, alone) = (
        Liar::compromise(world, world.leader()),
        *world.by_role().last().unwrap(),
    );
    let mut forks = Forks::begin(&liar, alone).await;
    answer_twice(&liar, &mut forks, &mut Checker::default())
        .await
        .unwrap();
    (liar, alone)
}

#[test]
fn a_leader_of_three_gets_two_histories_signed() {
    violates(
        OneHistory,
        Config {
            nodes: 3,
            ..strict()
        },
        async |world| drop(equivocate(world).await),
    );
}

#[test]
fn a_leader_of_four_that_signs_two_histories_is_replaced_and_its_victim_rebuilds() {
    passes(strict(), async |world| {
        let (liar, victim) = equivocate(world).await;
        let forked = world.replica(victim).unwrap();
        liar.signs_for_peers.set(true);
        let ended = world.until_ended(&forked).await;
        assert!(matches!(ended, Some(Ended::Anew(_))), "{ended:?}");
        for node in liar.honest() {
            world.write_through(node).await;
            let knows = async || {
                log(world, node).distrusted() == [(liar.token, Distrust::Contradiction)].into()
            };
            world.until("the node has the proof", knows).await;
        }
        assert_ne!(world.leader(), liar.token);
        assert_eq!(signed_cold_starts(world, victim).await, 0);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_leader_that_tries_to_stop_its_followers_is_replaced() {
    passes(Config::local(), async |world| {
        let liar = Liar::compromise(world, world.leader());
        let mut forks = Forks::begin(&liar, liar.honest()[0]).await;
        for node in liar.honest() {
            forks.try_to_stop(node).await;
        }
        world.write_through(liar.honest()[0]).await;
        assert_ne!(world.leader(), liar.token);
        assert_unharmed(world, &liar);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_follower_can_neither_frame_nor_depose_nor_stop_the_leader() {
    passes(Config::local(), async |world| {
        let (liar, term) = (
            Liar::compromise(world, world.by_role()[1]),
            world.chain.view().term,
        );
        for false_acks in [100, 0, 0] {
            liar.false_acks.set(false_acks);
            world.write_through(world.leader()).await;
            liar.frame().await.unwrap();
            sleep_ms(1_000).await;
        }
        assert_unharmed(world, &liar);
        assert_eq!(world.chain.view().term, term);
    });
}

/// The highest id takes over whenever it may, so it shows whether a conviction holds.
fn preempting() -> Config {
    let mut config = four();
    config.timing.preempt_after_ms = Some(PREEMPT_AFTER_MS);
    config
}

/// The leader contradicts itself, and runs the honest program from then on.
async fn lie_once(world: &World) -> (Rc<Liar>, Contradiction) {
    world
        .until("node 4 leads", async || world.leader() == Token(4))
        .await;
    world.write_through(Token(4)).await;
    let liar = Liar::compromise(world, Token(4));
    let proof = liar.contradict_itself().await;
    world.liar.take();
    (liar, proof)
}

async fn until_convicted(world: &World, liar: Token, nodes: &[Token]) {
    let knows = |node: &Token| {
        let distrusted = world.replica(*node).map(|it| it.store.distrusted());
        distrusted == Some([(liar, Distrust::Contradiction)].into())
    };
    world
        .until("the nodes have the proof", async || nodes.iter().all(knows))
        .await;
}

/// The liar is running and up to date, and has time to take over.
async fn assert_barred(world: &World, liar: Token) {
    let (elected, honest) = (world.chain.view().term, [1, 2, 3].map(Token));
    until_convicted(world, liar, &honest).await;
    world.until_ready().await;
    sleep_ms(3 * PREEMPT_AFTER_MS).await;
    world.write_through(honest[0]).await;
    assert_ne!(world.leader(), liar);
    let contract = world.chain.mine().await;
    assert!(
        contract
            .elections
            .iter()
            .all(|(term, it)| *term <= elected || *it != liar)
    );
}

#[test]
#[ignore = ".ci/search"]
fn a_proof_binds_a_liar_that_registers_again_before_it_arrives() {
    passes(preempting(), async |world| {
        let (liar, proof) = lie_once(world).await;
        power_cycle(world, &[liar.token], 100).await;
        let messenger = Liar::compromise(world, Token(1));
        world.liar.take();
        let has_registered =
            async || world.chain.view().member(liar.token).unwrap().session != proof.session;
        world
            .until("the liar has a new session", has_registered)
            .await;
        world.until_ready().await;
        messenger
            .audit(Token(2), Audit::Accuse(Box::new(proof)))
            .await;
        assert_barred(world, liar.token).await;
    });
}

#[test]
#[ignore = ".ci/search"]
fn signatures_from_before_and_after_a_rollback_frame_nobody() {
    passes(four(), async |world| {
        let liar = Liar::compromise(world, world.leader());
        let victim = liar.honest()[0];
        let session = || world.replica(victim).unwrap().session.public();
        let (mut forks, size) = (
            Forks::begin(&liar, victim).await,
            log(world, victim).root().0 + 5,
        );
        while forks.write(1).await < size {}
        let (old_session, before) = (session(), liar.signed_by(victim, size).await.unwrap());
        forks.move_by_restart(victim, false).await;
        while forks.write(0).await < size {}
        let (new_session, after) = (session(), liar.signed_by(victim, size).await.unwrap());
        assert_ne!(before.0, after.0);

        for session in [old_session, new_session] {
            let proof = Contradiction::new(victim, session, [before, after]);
            for node in liar.honest() {
                liar.audit(node, Audit::Accuse(Box::new(proof))).await;
            }
            liar.testify(proof).await;
        }
        assert_unharmed(world, &liar);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_voter_of_three_that_was_down_convicts_a_liar_that_has_restarted() {
    passes(Config::local(), async |world| {
        let [token, witness, absent] = world.by_role().try_into().unwrap();
        world.write_through(token).await;
        let disk = world.power_off(absent);
        let liar = Liar::compromise(world, token);
        let proof = liar.contradict_itself().await;
        world.liar.take();
        liar.audit(witness, Audit::Accuse(Box::new(proof))).await;
        until_convicted(world, token, &[witness]).await;
        power_cycle(world, &[token], 100).await;
        let has_registered =
            async || world.chain.view().member(token).unwrap().session != proof.session;
        world
            .until("the liar has a new session", has_registered)
            .await;

        world.start(absent, disk);
        until_convicted(world, token, &[witness, absent]).await;
        world.write_through(absent).await;
        assert_ne!(world.leader(), token);
    });
}

/// A follower's endpoint shows an honest node under the liar's key, and the liar accuses that node before everybody.
/// Returns the liar, the misled node and the accused.
async fn frame_through_an_endpoint(world: &World) -> (Rc<Liar>, Token, Token) {
    let [leader, token, misled, accused] = world.by_role().try_into().unwrap();
    world.write_through(leader).await;
    let liar = Liar::compromise(world, token);
    let mut proof = liar.contradict_itself().await;
    proof.token = accused;
    world.replica(misled).unwrap().machine.state().false_session = Some((accused, proof.session));
    sleep_ms(600).await;
    liar.audit(misled, Audit::Accuse(Box::new(proof))).await;
    liar.testify(proof).await;
    until_convicted(world, accused, &[misled]).await;
    (liar, misled, accused)
}

async fn until_acquitted(world: &World, liar: &Liar, misled: Token, accused: Token) {
    world.replica(misled).unwrap().machine.state().false_session = None;
    let is_acquitted = async || {
        let others = liar.honest().into_iter().filter(|it| *it != misled);
        for node in others.filter_map(|it| world.replica(it)) {
            assert!(node.store.contradiction(accused).is_none());
        }
        log(world, misled).contradiction(accused).is_none()
    };
    world.until("the accused is acquitted", is_acquitted).await;
}

#[test]
#[ignore = ".ci/search"]
fn a_false_view_and_a_liar_frame_a_node_only_at_the_misled_voter_and_only_while_it_is_misled() {
    passes(four(), async |world| {
        let (liar, misled, accused) = frame_through_an_endpoint(world).await;
        sleep_ms(3_000).await;
        until_acquitted(world, &liar, misled, accused).await;

        // A new session of the accused cannot refute the proof, so the file must have lost it.
        sleep_ms(1_500).await;
        power_cycle(world, &[misled, accused], 100).await;
        world.until_ready().await;
        assert_unharmed(world, &liar);
    });
}

/// Waits for a checkpoint with this node's signature.
async fn signed_cold_starts(world: &World, node: Token) -> u64 {
    let signs = async || {
        world
            .replica(node)
            .is_some_and(|it| it.store.signing_refusal().is_none())
    };
    world.until("the node signs", signs).await;
    let log = log(world, node);
    log.checkpoint(log.root().0, DEADLINE)
        .await
        .unwrap()
        .checkpoint
        .cold_starts
}

#[test]
#[ignore = ".ci/search"]
fn signing_resumes_after_a_snapshot_or_a_restart_and_overlapping_restarts_count_a_cold_start() {
    passes(strict(), async |world| {
        let [leader, first, second, _] = world.by_role().try_into().unwrap();
        world.network.isolate(&[first]);
        let is_compacted = async || {
            Client::at(leader).put("key", 4_000, 0).await.unwrap();
            log(world, leader).status().begins > log(world, first).status().appended + 1
        };
        world.until("the log is compacted", is_compacted).await;
        world.network.heal();
        world.verify().await;
        assert_eq!(signed_cold_starts(world, first).await, 0);
        power_cycle(world, &[first], 100).await;
        assert_eq!(signed_cold_starts(world, first).await, 0);

        let disk = world.power_off(second);
        power_cycle(world, &[first], 100).await;
        world.write_through(first).await;
        sleep_ms(1_000).await;
        assert!(log(world, first).signing_refusal().is_some());
        let before = log(world, first).with_state(|state| state.log.cold_starts);
        world.start(second, disk);
        assert_eq!(signed_cold_starts(world, first).await, before + 1);
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_conviction_outlasts_restarts_and_lost_disks_until_an_owner_adopts_a_new_wallet() {
    passes(preempting(), async |world| {
        let ((liar, proof), honest) = (lie_once(world).await, [1, 2, 3].map(Token));
        let (earlier, token) = (world.copy_disk(honest[0]), liar.token);
        liar.audit(honest[0], Audit::Accuse(Box::new(proof))).await;
        until_convicted(world, token, &honest).await;
        world.write_through(honest[0]).await;

        // The liar drops its own copy of the proof. Then every node that has seen its session restarts.
        world.power_off(token);
        world.start(token, Arc::default());
        assert_barred(world, token).await;
        power_cycle(world, &world.tokens(), 100).await;
        assert_barred(world, token).await;

        // A node whose disk predates the proof has to read the liar's old session from a past block.
        world.power_off(honest[0]);
        world.start(honest[0], earlier);
        assert_barred(world, token).await;

        // A node can leave and register again without its owner, even before Raft has removed it.
        let disk = world.power_off(token);
        world.chain.mine().await.deactivate(now_ms(), token);
        world.start(token, disk);
        world.until_members_vote().await;
        assert_barred(world, token).await;

        world.power_off(token);
        world
            .chain
            .mine()
            .await
            .adopted
            .insert(token, Address([1; 20]));
        world.start(token, Arc::default());
        let leads = async || world.replica(token).is_some_and(|it| it.leads());
        world.until("the new node takes over", leads).await;
        assert!(
            honest
                .iter()
                .all(|it| log(world, *it).distrusted().is_empty())
        );
    });
}

#[test]
#[ignore = ".ci/search"]
fn a_random_liar_among_four_deceives_no_client() {
    assert_eq!(deceiving_seed(1..3, None), None);
}

#[test]
#[ignore = ".ci/search"]
fn a_false_conviction_ends_although_the_accused_has_registered_again_meanwhile() {
    passes(four(), async |world| {
        let (liar, misled, accused) = frame_through_an_endpoint(world).await;
        let registered = || world.chain.view().member(accused).unwrap().incarnation;
        let before = registered();
        power_cycle(world, &[accused], 100).await;
        world
            .until("the accused has registered", async || registered() > before)
            .await;
        until_acquitted(world, &liar, misled, accused).await;
    });
}
