//! Checks that the cluster commits while faults last, and not only after them. It needs a workload that keeps writing.

use crate::history::Property;
use crate::owner::lacks_snapshot_witnesses;
use crate::replica::Replica;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::{World, world};
use std::collections::BTreeSet;
use std::rc::Rc;
use synod_election::Stall;
use synod_wire::{Incarnation, Token};

const SAMPLE_MS: u64 = 100;

/// The faults of the machines and of the network. The chain's are not among them.
#[derive(PartialEq, Eq)]
struct Faults {
    cuts: BTreeSet<(Token, Token)>,
    /// The loss, the delay and the jitter.
    network: [u64; 3],
    nodes: Vec<Node>,
}

#[derive(PartialEq, Eq)]
struct Node {
    token: Token,
    /// `None` unless it has registered, runs and is not stopping.
    incarnation: Option<Incarnation>,
    /// A stopping node still acknowledges entries, so the end of its stop is a new fault.
    is_stopping: bool,
    is_paused: bool,
    is_slow: bool,
    has_wrong_clock: bool,
    has_bad_disk: bool,
    has_false_view: bool,
}

impl Node {
    fn is_healthy(&self) -> bool {
        self.incarnation.is_some()
            && !(self.is_paused || self.is_slow || self.has_wrong_clock || self.has_bad_disk)
            && !self.has_false_view
    }
}

fn faults(world: &World) -> Faults {
    let node = |token| {
        let process = world.process(token);
        Node {
            token,
            incarnation: world
                .replica(token)
                .filter(|it| !it.is_stopping())
                .map(|it| it.peer.incarnation),
            is_stopping: world.replica(token).is_some_and(|it| it.is_stopping()),
            is_paused: process.is_paused(),
            is_slow: process.has_slow_disk(),
            has_wrong_clock: process.clock_offset_ms.get() != 0,
            has_bad_disk: world.bad_disks.borrow().contains(&token),
            has_false_view: world.chain.false_views.borrow().contains_key(&token),
        }
    };
    let network = &world.network;
    Faults {
        cuts: network.cuts.borrow().clone(),
        network: [&network.loss_percent, &network.delay_ms, &network.jitter_ms].map(|it| it.get()),
        nodes: world.tokens().into_iter().map(node).collect(),
    }
}

/// Whether some healthy nodes reach each other and the chain, and are enough to elect at rollback tolerance 1.
fn could_elect(world: &World, faults: &Faults) -> bool {
    let usable = faults.nodes.iter().filter(|it| it.is_healthy());
    let usable = usable.filter(|it| world.replica(it.token).unwrap().machine.reaches_chain());
    let (usable, view) = (
        Vec::from_iter(usable.map(|it| it.token)),
        world.chain.view(),
    );
    let seats = Vec::from_iter(
        view.members
            .iter()
            .filter(|it| it.seated)
            .map(|it| it.token),
    );
    let suffices = |bits: u32| {
        let chosen = (0..).zip(&usable).filter(|(at, _)| bits >> at & 1 == 1);
        let set = Vec::from_iter(chosen.map(|(_, token)| *token));
        let is_cut = |(from, to): &(Token, Token)| set.contains(from) && set.contains(to);
        let is_quorum_of = |voters: &[Token]| {
            let counted = Vec::from_iter(set.iter().filter(|it| voters.contains(it)));
            let is_recovering = counted.iter().any(|it| !world.has_caught_up(**it));
            2 * counted.len() > voters.len()
                && counted.len() - usize::from(is_recovering) >= voters.len().div_ceil(2)
        };
        // A member without a seat may or may not be a Raft voter yet, and a removed one may still be.
        let electorate = |it: &Token| world.replica(*it).unwrap().store.status().electorate;
        is_quorum_of(&seats)
            && is_quorum_of(&world.tokens())
            && !faults.cuts.iter().any(is_cut)
            && (set.iter().flat_map(electorate)).all(|it| is_quorum_of(&Vec::from_iter(it)))
    };
    !world.chain.is_halted.get()
        && !lacks_snapshot_witnesses(world)
        && (0..1 << usable.len()).any(suffices)
}

/// Whether a node with a false view of the chain leads, or the others are too few without it.
fn needs_misled_node(world: &World, faults: &Faults) -> bool {
    let mut misled = faults.nodes.iter().filter(|it| it.has_false_view);
    let leads = |token| world.replica(token).is_some_and(|it| it.leads());
    let is_leader = |token| world.chain.view().leader == Some(token) || leads(token);
    misled.any(|it| is_leader(it.token) || !could_elect(world, faults))
}

/// Whether the members are too few without a removed voter, which stops acknowledging when it reads of a later term.
fn needs_removed_node(world: &World, faults: &Faults) -> bool {
    let (members, replicas) = (world.running_members(), world.replicas());
    let electorate = Vec::from_iter(members.iter().flat_map(|it| it.store.status().electorate));
    let may_withdraw = |it: &Rc<Replica>| {
        !world.tokens().contains(&it.peer.token)
            && it.machine.reaches_chain()
            && electorate.iter().any(|set| set.contains(&it.peer.token))
    };
    replicas.iter().any(may_withdraw) && !could_elect(world, faults)
}

/// Runs until the simulation ends. While the faults stay the same, it requires two things:
///
/// - A majority that could elect a leader commits in time. The time starts again when a reorganisation removes an
///   election, because no leader can serve while the chain keeps doing that.
/// - With fast elections, a cluster that has committed keeps committing, whether or not it reaches the chain. A
///   reorganisation can give a term two winners, and so cost an election. So does a leader's move through the
///   contract, which pauses writes until a block holds the election.
pub async fn monitor() {
    let world = world();
    let (history, config) = (&world.history, &world.config);
    let election_ms = 6 * config.timing.fail_ms + 5 * config.block_ms + 5_000;
    let (mut known, mut known_since, mut electable_since) = (faults(&world), now_ms(), now_ms());
    let (mut reorganisations, mut reorganised_until) = (0, 0);
    let (mut previous_commit, mut working_since) = (0, 0);
    let confirmations_ms = 1_000 * config.confirmations;
    let (mut confirming_ms, mut confirming_max_ms) = (0, confirmations_ms);
    loop {
        sleep_ms(SAMPLE_MS).await;
        if reorganisations != world.chain.reorganisations.get() {
            reorganisations = world.chain.reorganisations.get();
            confirming_max_ms += confirmations_ms;
            reorganised_until = now_ms() + election_ms;
        }
        let (now, current, last_commit) = (now_ms(), faults(&world), history.last_commit_ms.get());
        if current != known {
            (known, known_since) = (current, now);
        }
        if known_since == now || !could_elect(&world, &known) {
            electable_since = now;
        }
        electable_since = electable_since.max(world.chain.election_removed_ms.get());
        let waited_ms = now - electable_since.max(last_commit);
        // A bare majority waits for confirmations, which a reorganisation makes it count again.
        let is_waiting = |it: &Rc<Replica>| it.status().stall == Some(Stall::Confirmations);
        if world.replicas().iter().any(is_waiting) {
            confirming_ms = (confirming_ms + SAMPLE_MS).min(confirming_max_ms);
        } else if last_commit > previous_commit {
            (confirming_ms, confirming_max_ms) = (0, confirmations_ms);
        }
        history.require(
            waited_ms < election_ms + confirming_ms,
            Property::Progress,
            || format!("a healthy majority has not committed for {waited_ms} ms"),
        );
        if last_commit > previous_commit + config.timing.fail_ms {
            working_since = last_commit;
        }
        working_since = working_since.max(world.chain.election_forced_ms.get());
        previous_commit = last_commit;
        // A write that was in flight when the faults changed proves nothing, nor does one that slips into an election.
        let settled = known_since.max(working_since) + config.timing.fail_ms;
        let has_worked = last_commit > reorganised_until.max(settled);
        let is_clean = known.network == [0, config.delay_ms, 0]
            && !known
                .nodes
                .iter()
                .any(|it| it.is_slow || it.has_wrong_clock)
            && !needs_misled_node(&world, &known);
        let stalled_ms = now - last_commit;
        let has_stopped = has_worked && is_clean && stalled_ms > 5 * config.timing.fail_ms;
        history.require(
            !(config.fast_elections && has_stopped) || needs_removed_node(&world, &known),
            Property::Progress,
            || {
                format!(
                    "a working cluster has not committed for {stalled_ms} ms, without a new fault"
                )
            },
        );
    }
}
