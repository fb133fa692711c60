//! The token owners of random runs. They act only in the states for which the manual says that a cluster needs them.

use crate::client::Client;
use crate::damage::snapshot_hash;
use crate::replica::Input;
use crate::scheduler::{now_ms, sleep_ms};
use crate::world::World;
use std::time::Duration;
use synod_etcd::pb;
use synod_wire::Token;
use tokio::time::timeout;

/// The owners notice a stuck cluster after this time.
const NOTICE_MS: u64 = 60_000;
/// How long they wait for the effect of each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(30);

/// Waits for `healing` after a fault of the victim's disk. If the cluster stays stuck, the owners recover it.
pub async fn attend(
    world: &World,
    victim: Token,
    healing: impl AsyncFn(),
    is_stuck: impl Fn() -> bool,
) {
    let noticing = async {
        sleep_ms(NOTICE_MS).await;
        while !is_stuck() {
            sleep_ms(250).await;
        }
    };
    tokio::select! {
        biased;
        () = healing() => return,
        () = noticing => {}
    }
    // The owners first bring back every node, because a recovery discards what only unreachable nodes have.
    let _undisturbed = world.disturbances.write().await;
    if timeout(STEP_TIMEOUT, healing()).await.is_err() && is_stuck() {
        recover(world, victim).await;
    }
    healing().await;
}

/// Waits until a new node has caught up. If it needs a snapshot that only the leader has, the owners take the step
/// under "A node cannot install a Raft snapshot" in docs/cluster/operate.md.
pub async fn await_new_node(world: &World, new: Token) {
    let mut due_ms = now_ms() + NOTICE_MS;
    let has_caught_up = async || {
        if now_ms() >= due_ms && need_snapshot(world) == 1 && leader_has_own_snapshot(world) {
            tracing::info!("the owners defragment the store");
            due_ms = now_ms() + NOTICE_MS;
            let client = Client::at(world.leader());
            let call = client
                .call::<pb::DefragmentResponse>("Maintenance/Defragment", pb::DefragmentRequest {});
            drop(timeout(STEP_TIMEOUT, call).await);
        }
        world.has_caught_up(new)
    };
    world
        .until("the new node has caught up", has_caught_up)
        .await;
}

fn leader_has_own_snapshot(world: &World) -> bool {
    let hash = snapshot_hash(world, world.leader());
    let holders = world
        .tokens()
        .into_iter()
        .filter(|it| snapshot_hash(world, *it) == hash);
    hash.is_some() && holders.eq([world.leader()])
}

/// Takes the steps under "Most disks are lost" in docs/cluster/recover.md, beginning with the victim's owner.
pub async fn recover(world: &World, victim: Token) {
    tracing::info!("the owners recover the cluster");
    world.owner_recoveries.update(|count| count + 1);
    end_waiting_repairs(world).await;
    if lacks_snapshot_witnesses(world) {
        for (token, disk) in world.shut_down_all().await {
            world.start(token, disk);
        }
    }
    let mut tokens = world.tokens();
    tokens.sort_by_key(|it| *it != victim);
    for token in tokens {
        // A node refuses the command until it has waited for a leader.
        let consenting = async {
            while !world.tokens().into_iter().all(|it| world.has_caught_up(it)) {
                world.replica(token).inspect(|it| it.tell(Input::Recover));
                sleep_ms(1_000).await;
            }
        };
        if timeout(STEP_TIMEOUT, consenting).await.is_ok() {
            return;
        }
    }
}

/// A recovery would do without the nodes that still wait for a repair. One may supply the next, so they go in turn.
async fn end_waiting_repairs(world: &World) {
    for _ in world.tokens() {
        let repairing = world.repairing.borrow().clone();
        let mut running = repairing.values().filter(|(process, _)| !process.is_dead());
        if running.any(|(_, repair)| repair.abandon()) {
            sleep_ms(15_000).await;
        }
    }
}

/// Whether a majority has restarted, and a node reports that the cold start lacks the vote of a disk that it knows to be
/// stale. docs/start/how-it-works.md lists that among the faults that need an owner.
pub fn lacks_stale_vote(world: &World, victim: Token) -> bool {
    world
        .replicas()
        .iter()
        .any(|replica| match &replica.status().stall {
            Some(synod_election::Stall::ColdStart {
                stale, restarted, ..
            }) => *stale == [victim] && 2 * restarted.len() > world.tokens().len(),
            _ => false,
        })
}

/// Whether a majority needs a snapshot that too few nodes can confirm. SECURITY.md lists that as a limit, and
/// `scenarios::limits` shows it.
pub fn lacks_snapshot_witnesses(world: &World) -> bool {
    2 * need_snapshot(world) > world.tokens().len()
}

/// The number of running nodes that lack entries which the leader has compacted.
pub fn need_snapshot(world: &World) -> usize {
    let status = |token| Some(world.replica(token)?.store.status());
    let begins = status(world.leader()).map_or(0, |it| it.begins);
    let behind = world
        .tokens()
        .into_iter()
        .filter_map(status)
        .filter(|it| it.appended + 1 < begins);
    behind.count()
}
