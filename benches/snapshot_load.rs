//! Measures how snapshots of a large state delay writes, and how long a new member takes to receive one.
//!
//! Three logs run in one process, with real files and in-memory links. One client overwrites the state, so that
//! snapshots become due by the normal schedule. Another client times small writes. `benches/campaign snapshot` runs it.

use anyhow::{Context as _, Result, bail, ensure};
use app::{Blobs, Command};
use bytes::Bytes;
use std::time::{Duration, Instant};
use synod_log::{MembersStep, ProposeError};
use synod_wire::Token;
use tokio::time::sleep;

type World = synod_log::test_cluster::World<Blobs>;

const STATE_BYTES: f64 = 500e6;
const VALUE_LEN: usize = 4_000;
/// The overwriting client sends this many values at a time, about 20 MB a second.
const BATCH_LEN: u64 = 50;
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
const POLL: Duration = Duration::from_millis(2);
/// The measurement covers this many snapshot intervals.
const INTERVALS: u64 = 3;
/// Deleting the old file continues for a moment after the last visible sign of a snapshot.
const AFTERMATH: Duration = Duration::from_secs(2);
const DEADLINE: Duration = Duration::from_secs(300);
const NEW: u64 = 4;

/// The application that the cluster runs.
mod app {
    use bytes::Bytes;
    use immutable_chunkmap::map::MapM;
    use serde::{Deserialize, Serialize};
    use synod_log::test_cluster::App;
    use synod_log::{Application, Context, Handle, Log, Outcome, Proposal, StateMachine};

    #[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
    pub(crate) struct Blobs {
        pub value: u64,
        blobs: MapM<u64, Bytes>,
    }

    #[derive(Clone, Serialize, Deserialize)]
    pub(crate) enum Command {
        Increment,
        Put(Vec<(u64, Bytes)>),
    }

    impl StateMachine for Blobs {
        const NAME: &'static str = "blobs";
        const TAG: u8 = 128;
        type Command = Command;
        type Response = ();
        type Snapshot = Self;

        fn apply(&mut self, _: &mut Context, command: Command) {
            match command {
                Command::Increment => self.value += 1,
                Command::Put(values) => self.blobs = self.blobs.insert_many(values),
            }
        }

        fn size_bytes(&self) -> u64 {
            (self.blobs.len() * super::VALUE_LEN) as u64
        }

        fn snapshot(&self) -> Self {
            self.clone()
        }

        fn restore(snapshot: Self) -> Result<Self, &'static str> {
            Ok(snapshot)
        }
    }

    impl App for Blobs {
        type Machine = Self;
        type Replica = Handle<Self>;

        fn application() -> Application {
            Application::default().with::<Self>()
        }

        fn replica(log: &Log) -> Handle<Self> {
            log.handle()
        }

        fn handle(replica: &Handle<Self>) -> &Handle<Self> {
            replica
        }

        fn up(_: u64) -> Proposal<Command> {
            Proposal::Command(Command::Increment)
        }

        fn is_counted(outcome: &Outcome<()>) -> bool {
            matches!(outcome, Outcome::Applied(()))
        }

        fn value(machine: &Self) -> u64 {
            machine.value
        }
    }
}

/// Retries a refused write, as a client does.
async fn write(world: &World, command: Command) -> Result<()> {
    let started = Instant::now();
    loop {
        let proposal = synod_log::Proposal::Command(command.clone());
        match world.propose(world.leader, proposal).await {
            Ok(_) => return Ok(()),
            Err(ProposeError::Unavailable { .. }) if started.elapsed() < DEADLINE => {
                sleep(POLL).await;
            }
            Err(why) => return Err(why.into()),
        }
    }
}

/// Writes every value `rounds` times.
async fn overwrite(world: &World, batches: u64, rounds: u64, interval: Duration) -> Result<()> {
    let value = Bytes::from(vec![0x5a; VALUE_LEN]);
    for batch in 0..batches * rounds {
        let first = batch % batches * BATCH_LEN;
        let values = (first..first + BATCH_LEN).map(|key| (key, value.clone()));
        let (written, ()) = tokio::join!(
            write(world, Command::Put(values.collect())),
            sleep(interval)
        );
        written?;
    }
    Ok(())
}

/// Whether any node is writing a snapshot, and the sum of their first indexes, which compaction changes.
fn activity(world: &World) -> (bool, u64) {
    let nodes = || world.nodes.values();
    let is_writing = nodes().any(|node| node.dir.path().join("snapshot.new").exists());
    (
        is_writing,
        nodes().map(|node| node.engine.status().begins).sum(),
    )
}

/// Times small writes, and sorts them into those without a snapshot and those beside one. It returns only an error.
async fn probe(world: &World, aftermath: Duration, samples: &mut [Vec<Duration>; 2]) -> Result<()> {
    let (mut begins, mut busy_until) = (activity(world).1, Instant::now() + aftermath);
    loop {
        let started = Instant::now();
        write(world, Command::Increment).await?;
        let took = started.elapsed();
        let (is_writing, now_begins) = activity(world);
        if is_writing || std::mem::replace(&mut begins, now_begins) != now_begins {
            busy_until = Instant::now() + aftermath;
        }
        samples[usize::from(started < busy_until)].push(took);
        sleep(POLL).await;
    }
}

fn print_row(name: &str, samples: &mut [Duration]) {
    samples.sort();
    let at = |percent: usize| match samples.get(samples.len().saturating_sub(1) * percent / 100) {
        Some(took) => format!("{:.1} ms", took.as_secs_f64() * 1e3),
        None => "–".to_owned(),
    };
    let count = samples.len();
    println!(
        "| {name} | {count} | {} | {} | {} |",
        at(50),
        at(99),
        at(100)
    );
}

async fn add_member(world: &mut World) -> Result<()> {
    world.join(NEW).await;
    world.adopt(&[1, 2, 3, NEW]).await;
    let listed = Instant::now();
    while world.step().await != MembersStep::Learning(Token(NEW)) {
        ensure!(
            listed.elapsed() < DEADLINE,
            "the leader did not add the new member"
        );
        sleep(POLL).await;
    }
    let (offered, node) = (Instant::now(), &world.nodes[&NEW]);
    while node.engine.root() != world.engine(world.leader).root() {
        ensure!(
            offered.elapsed() < DEADLINE,
            "the new member did not catch up"
        );
        sleep(POLL).await;
    }
    let (transfer, total) = (offered.elapsed(), listed.elapsed());
    let has_state = world
        .engine(world.leader)
        .read_local(|leader| node.engine.read_local(|new| Blobs::eq(new, leader)));
    ensure!(has_state, "the new member has another state");
    let files = std::fs::read_dir(node.dir.path())?.flatten();
    let snapshots = files.filter(|file| file.file_name().to_string_lossy().starts_with("snapshot"));
    let bytes = snapshots
        .filter_map(|file| file.metadata().ok())
        .map(|it| it.len())
        .max();
    println!(
        "\nA new member received and installed a snapshot of {:.1} MB in {transfer:.2?}. It had caught up {total:.2?} after it was listed.",
        bytes.context("the new member has no snapshot")? as f64 / 1e6
    );
    Ok(())
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let percent: f64 = match &arguments[..] {
        [] => 100.0,
        [flag, percent] if flag == "--scale" => {
            percent.parse().context("--scale needs a number")?
        }
        _ => bail!("usage: snapshot_load [--scale PERCENT]"),
    };
    ensure!(
        percent > 0.0 && percent <= 100.0,
        "--scale must be above 0 and at most 100"
    );
    let scale = percent / 100.0;
    let batches = (STATE_BYTES * scale / (BATCH_LEN as f64 * VALUE_LEN as f64)).ceil() as u64;

    let mut world = World::bootstrapped().await;
    overwrite(&world, batches, 1, Duration::ZERO).await?;
    let mut samples = [Vec::new(), Vec::new()];
    tokio::select! {
        done = overwrite(&world, batches, INTERVALS, BATCH_INTERVAL) => done?,
        failed = probe(&world, AFTERMATH.mul_f64(scale), &mut samples) => failed?,
    }
    println!(
        "Three logs in one process hold {:.1} MB each, and the state is overwritten {INTERVALS} times at up to 20 MB/s. Goal: no small write takes more than 100 ms.\n",
        (batches * BATCH_LEN) as f64 * VALUE_LEN as f64 / 1e6
    );
    println!("| small writes | count | p50 | p99 | worst |\n|---|---|---|---|---|");
    print_row("without a snapshot", &mut samples[0]);
    print_row(
        "while any node writes a snapshot or compacts",
        &mut samples[1],
    );
    add_member(&mut world).await?;
    world.end().await;
    Ok(())
}
