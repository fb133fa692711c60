//! The faults of random runs. Each ends by itself, and together they stay within the fault model of SECURITY.md.

use crate::scheduler::{chance, now_ms, pick, random, sleep_ms, stop};
use crate::world::World;
use synod_wire::Token;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    Loss,
    Delay,
    Partition,
    OneWayCut,
    Pause,
    Hiccups,
    SlowDisk,
    ClockStep,
    HaltedChain,
    Reorganisation,
    PowerLoss,
    Blackout,
    StaleDisk,
    ClonedDisk,
    UnreachableChain,
    MoveLeader,
    CleanRestart,
    CleanBlackout,
    Join,
    Removal,
    Leave,
}

use Fault::*;

/// One of these can overlap with one of [`RESTARTS`].
pub const DISTURBANCES: [Fault; 12] = [
    UnreachableChain,
    MoveLeader,
    Loss,
    Delay,
    Partition,
    OneWayCut,
    Pause,
    Hiccups,
    SlowDisk,
    ClockStep,
    HaltedChain,
    Reorganisation,
];
/// These start or stop processes, one fault at a time.
pub const RESTARTS: [Fault; 9] = [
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
        let any = || pick(&world.tokens());
        let (victim, ms) = (
            if chance(50) { world.leader() } else { any() },
            random(200..=12_000),
        );
        let (network, process) = (&world.network, world.process(victim));
        tracing::info!("{self:?} for {ms} ms, at node {victim}");
        match self {
            Loss => set_for(&network.loss_percent, random(1..=30), ms).await,
            Delay => set_for(&network.delay_ms, random(10..=200), ms).await,
            SlowDisk => set_for(&process.disk_latency_ms, random(20..=1_000), ms).await,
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
            MoveLeader => world
                .replica(world.leader())
                .iter()
                .for_each(|it| it.move_leader(any())),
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
            Reorganisation => world.chain.reorganise(),
            PowerLoss => power_cycle(world, &[victim], ms).await,
            Blackout => power_cycle(world, &world.tokens(), ms / 4).await,
            StaleDisk | ClonedDisk => self.start_from_old_disk(world, victim, ms).await,
        }
    }

    /// Keeps three to five voters, and returns when the change is complete.
    async fn change_voters(self, world: &World, victim: Token) {
        let voters = world.tokens().len();
        if voters == 3 || self == Join && voters == 4 {
            let new = world.join();
            let has_caught_up = async || world.has_caught_up(new);
            world
                .until("the new node has caught up", has_caught_up)
                .await;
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
        // A second stale disk would exceed the rollback tolerance.
        let patient_until = now_ms() + 60_000;
        let has_caught_up = async || {
            let is_overdue = now_ms() > patient_until;
            if lacks_snapshot_witnesses(world) || is_overdue && needs_an_owner(world, victim) {
                stop();
            }
            world.has_caught_up(victim)
        };
        world
            .until("the stale node has caught up", has_caught_up)
            .await;
    }
}

/// Whether a majority has restarted, and a node reports that the cold start lacks the vote of a disk that it knows to be
/// stale. docs/how-it-works.md lists that among the faults that need an owner. A random run ends there.
fn needs_an_owner(world: &World, victim: Token) -> bool {
    world
        .replicas()
        .iter()
        .any(|replica| match &replica.status().stall {
            Some(synod_cluster::Stall::ColdStart {
                stale, restarted, ..
            }) => *stale == [victim] && 2 * restarted.len() > world.tokens().len(),
            _ => false,
        })
}

/// Whether a majority needs a snapshot that too few nodes can confirm. SECURITY.md lists that as a limit, and
/// `scenarios::limits` shows it. A random run ends there.
pub fn lacks_snapshot_witnesses(world: &World) -> bool {
    let status = |token| Some(world.replica(token)?.store.status());
    let begins = status(world.leader()).map_or(0, |it| it.begins);
    let behind = world
        .tokens()
        .into_iter()
        .filter_map(status)
        .filter(|it| it.appended + 1 < begins);
    2 * behind.count() > world.tokens().len()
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
