//! The faults of random runs. Each ends by itself or with the owners' help, and together they stay within the fault
//! model of SECURITY.md.

use crate::chain;
use crate::damage::{Damage, LogFile, damage_several_disks};
use crate::owner::{self, lacks_snapshot_witnesses, lacks_stale_vote};
use crate::scheduler::{Process, chance, now_ms, pick, random, sleep_ms};
use crate::world::World;
use futures_util::future::join_all;
use synod_wire::Token;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Loss,
    Delay,
    Jitter,
    Partition,
    OneWayCut,
    Pause,
    Hiccups,
    SlowDisk,
    SlowDisks,
    ClockStep,
    HaltedChain,
    Reorganisation,
    PowerLoss,
    TwoPowerLosses,
    Blackout,
    StaleDisk,
    ClonedDisk,
    DamagedFile,
    DamagedDisks,
    UnreachableChain,
    RpcLoss,
    FalseView,
    MoveLeader,
    CleanRestart,
    CleanBlackout,
    Join,
    Removal,
    Leave,
}

use Fault::*;

/// One fault of each of these three lists can be in force at a time.
pub const DISTURBANCES: [Fault; 11] = [
    MoveLeader, Loss, Delay, Jitter, Partition, OneWayCut, Pause, Hiccups, SlowDisk, SlowDisks,
    ClockStep,
];
pub const CHAIN_FAULTS: [Fault; 5] = [
    UnreachableChain,
    RpcLoss,
    HaltedChain,
    Reorganisation,
    FalseView,
];
/// These start or stop processes.
pub const RESTARTS: [Fault; 12] = [
    DamagedDisks,
    DamagedFile,
    TwoPowerLosses,
    CleanRestart,
    CleanBlackout,
    Join,
    Removal,
    Leave,
    PowerLoss,
    Blackout,
    StaleDisk,
    ClonedDisk,
];

pub const CLOCK_STEPS_MS: [i64; 4] = [40_000, -40_000, 86_400_000, -86_400_000];

impl Fault {
    pub async fn inject(self, world: &World) {
        // These faults never wait for the owners, so the owners can wait for them.
        let _in_force = match RESTARTS.contains(&self) {
            true => None,
            false => Some(world.disturbances.read().await),
        };
        let any = || pick(&world.tokens());
        let victim = if chance(50) { world.leader() } else { any() };
        // Some faults outlast the time in which the other nodes have to make progress.
        let ms = random(200..=if chance(25) { 35_000 } else { 12_000 });
        let (network, process) = (&world.network, world.process(victim));
        tracing::info!("{self:?} for {ms} ms, at node {victim}");
        match self {
            Loss => set_for(&network.loss_percent, random(1..=30), ms).await,
            Delay => set_for(&network.delay_ms, random(10..=200), ms).await,
            Jitter => set_for(&network.jitter_ms, random(20..=500), ms).await,
            SlowDisk => slow_down(&process, random(20..=4_000), ms).await,
            SlowDisks => {
                let (all, latency_ms) = (world.tokens().into_iter(), random(20..=500));
                join_all(all.map(async |it| slow_down(&world.process(it), latency_ms, ms).await))
                    .await;
            }
            RpcLoss => {
                lose_rpc(
                    world,
                    &[any(), any()][..if chance(70) { 1 } else { 2 }],
                    2 * ms,
                )
                .await
            }
            FalseView => mislead(world, victim, ms).await,
            HaltedChain => set_for(&world.chain.is_halted, true, ms).await,
            ClockStep => set_for(&process.clock_offset_ms, pick(&CLOCK_STEPS_MS), ms).await,
            Partition | OneWayCut => {
                network.isolate(&[victim, any()]);
                network
                    .cuts
                    .borrow_mut()
                    .retain(|_| self == Partition || chance(50));
                sleep_ms(ms).await;
                network.heal();
            }
            UnreachableChain => set_for(&world.chain.is_unreachable, true, ms).await,
            MoveLeader => move_leader(world),
            CleanRestart => world.restart(victim).await,
            CleanBlackout => {
                for (token, disk) in world.shut_down_all().await {
                    world.start(token, disk);
                }
            }
            Join | Removal | Leave => self.change_voters(world, victim).await,
            Pause => process.pause(ms).await,
            Hiccups => {
                for _ in 0..4 {
                    process.pause(random(500..=2_000)).await;
                    sleep_ms(ms / 3).await;
                }
            }
            Reorganisation => reorganise(world, ms).await,
            PowerLoss => power_cycle(world, &[victim], ms).await,
            DamagedFile => damage_file(world, victim, ms).await,
            DamagedDisks => damage_several_disks(world, ms).await,
            TwoPowerLosses => crash_twice(world, victim, ms).await,
            Blackout => power_cycle(world, &world.tokens(), ms / 4).await,
            StaleDisk | ClonedDisk => self.start_from_old_disk(world, victim, ms).await,
        }
    }

    /// Keeps three to five voters, and returns when the change is complete.
    async fn change_voters(self, world: &World, victim: Token) {
        let voters = world.tokens().len();
        if voters == 3 || self == Join && voters == 4 {
            owner::await_new_node(world, world.join()).await;
            world.until_members_vote().await;
        }
        if self != Join {
            let is_registered = async || world.replica(victim).is_some();
            world.until("the node has registered", is_registered).await;
            let replica = world.replica(victim).unwrap();
            match self == Leave {
                true => drop(world.leave(victim).await),
                false => world.remove(&[victim]).await,
            }
            world.until_ended(&replica).await;
            world.until_members_vote().await;
        }
    }

    async fn start_from_old_disk(self, world: &World, victim: Token, age_ms: u64) {
        let copy = world.copy_disk(victim);
        sleep_ms(age_ms).await;
        let is_registered = async || world.replica(victim).is_some();
        world.until("the node has registered", is_registered).await;
        if self == StaleDisk {
            world.power_off(victim);
        }
        world.start(victim, copy);
        world.bad_disks.borrow_mut().insert(victim);
        // A second stale disk would exceed the rollback tolerance.
        let has_caught_up = async || world.has_caught_up(victim);
        let healing = async || {
            world
                .until("the stale node has caught up", has_caught_up)
                .await
        };
        let is_stuck = || lacks_snapshot_witnesses(world) || lacks_stale_vote(world, victim);
        owner::attend(world, victim, healing, is_stuck).await;
        world.bad_disks.borrow_mut().remove(&victim);
    }
}

fn move_leader(world: &World) {
    if let Some(leader) = world.replica(world.leader()) {
        if !leader.status().can_elect_without_chain {
            world.chain.election_forced_ms.set(now_ms());
        }
        leader.move_leader(pick(&world.tokens()));
    }
}

/// Removes the last election. If that is final, this waits up to `ms` for another, and otherwise removes none.
async fn reorganise(world: &World, ms: u64) {
    let chain = &world.chain;
    let is_too_deep = || {
        let view = chain.view();
        chain
            .final_after
            .get()
            .is_some_and(|it| view.block.number - view.elected_block >= it)
    };
    for _ in (0..ms / 1_000).take_while(|_| is_too_deep()) {
        sleep_ms(1_000).await;
    }
    if is_too_deep() {
        chain.revertible.set(None);
    }
    chain.reorganise();
}

/// Shows one node a later term or another winner.
async fn mislead(world: &World, victim: Token, ms: u64) {
    let fault = chain::FalseView {
        terms_ahead: pick(&[0, 1, 3, 10]),
        winner: chance(50).then(|| pick(&world.tokens())),
    };
    tracing::info!("{fault:?}");
    world.chain.false_views.borrow_mut().insert(victim, fault);
    sleep_ms(ms).await;
    world.chain.false_views.take();
}

async fn lose_rpc(world: &World, tokens: &[Token], ms: u64) {
    let blind = Vec::from_iter(tokens.iter().filter_map(|it| world.replica(*it)));
    blind.iter().for_each(|it| it.set_blind(true));
    sleep_ms(ms).await;
    blind.iter().for_each(|it| it.set_blind(false));
}

/// Another node, often the leader, crashes while the first is down.
async fn crash_twice(world: &World, first: Token, ms: u64) {
    let (mut others, first) = (world.tokens(), [first]);
    others.retain(|it| !first.contains(it));
    let second = async {
        sleep_ms(random(0..=ms / 2)).await;
        let leader = Some(world.leader()).filter(|it| others.contains(it) && chance(50));
        let token = leader.unwrap_or_else(|| pick(&others));
        power_cycle(world, &[token], random(0..=1_000)).await;
    };
    tokio::join!(power_cycle(world, &first, ms), second);
}

/// The node finds the damage by a scrub, at its next start, or when a follower that was away needs the file.
async fn damage_file(world: &World, victim: Token, ms: u64) {
    let is_whole = async || world.tokens().into_iter().all(|it| world.has_caught_up(it));
    world.until("all nodes have caught up", is_whole).await;
    let other = Some(pick(&world.tokens())).filter(|it| *it != victim && chance(50));
    let away = other.map(|it| (it, world.power_off(it)));
    sleep_ms(ms / 4).await;
    let segment = LogFile::Segment(random(0..=1) as usize);
    let file = pick(&[
        segment,
        LogFile::NewestSegment,
        LogFile::Snapshot,
        LogFile::Leaves,
    ]);
    let damage = pick(&[
        Damage::Flip(random(0..=100)),
        Damage::Cut(40),
        Damage::Delete,
    ]);
    world.bad_disks.borrow_mut().insert(victim);
    world.damage(victim, file, damage);
    match away {
        Some((token, disk)) => {
            world
                .replica(victim)
                .iter()
                .for_each(|it| it.store.evict_tail());
            world.start(token, disk);
        }
        None if chance(50) => power_cycle(world, &[victim], 0).await,
        None => {}
    }
    let healing = async || world.until_repaired(victim).await;
    let is_stuck = || world.tokens().len() <= 3 && lacks_stale_vote(world, victim);
    owner::attend(world, victim, healing, is_stuck).await;
    world.bad_disks.borrow_mut().remove(&victim);
}

async fn slow_down(process: &Process, latency_ms: u64, ms: u64) {
    set_for(&process.disk_latency_ms, latency_ms, ms).await;
}

async fn set_for<T>(setting: &std::cell::Cell<T>, value: T, ms: u64) {
    let before = setting.replace(value);
    sleep_ms(ms).await;
    setting.set(before);
}

pub async fn power_cycle(world: &World, tokens: &[Token], off_ms: u64) {
    let disks = Vec::from_iter(tokens.iter().map(|token| (*token, world.power_off(*token))));
    sleep_ms(off_ms).await;
    for (token, disk) in disks {
        world.start(token, disk);
    }
}
