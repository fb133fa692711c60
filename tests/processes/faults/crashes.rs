//! Kills random nodes under reads and writes, also while another is recovering. Every acknowledged write must count once
//! and in order, and all disks must agree. `SYNOD_DEATHS` sets the number of kills.

use crate::faults::load::{Load, SOON, Seen, check_agreement};
use crate::support::{World, eventually, turn_alone};
use anyhow::{Context, Result, bail, ensure};
use futures_util::future::{BoxFuture, ready};
use rustix::process::Signal;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use synod_counter::{Counter, Replica};
use synod_devchain::DEV_CHAIN_ID;
use synod_log::{Fence, Files, LogState, Settings, Transport, TransportError};
use synod_wire::{Address, ClusterId, Token};

const READERS: usize = 2;
/// Between the moment when all are well and the next death, and between a death and the restart.
const LONGEST_MS: u64 = 400;
/// So many deaths meet everything that can be on its way.
const MANY: u64 = 100;

/// Other moments in each run. Processes keep their own time, so a seed would repeat nothing.
struct TestRng(u64);

impl TestRng {
    fn below(&mut self, end: u64) -> u64 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        self.0 % end
    }

    async fn sleep(&mut self) {
        let ms = self.below(LONGEST_MS);
        tokio::time::sleep(Duration::from_millis(ms)).await;
    }
}

struct Death {
    at: Instant,
    victim: u64,
    led: bool,
    /// Who had just come back, and was muted.
    muted: Option<u64>,
    /// Entries that only the dead node's disk held.
    alone: u64,
}

/// What was on its way when somebody died; one death may count for several.
fn on_the_way(deaths: &[Death], seen: &Seen) -> BTreeMap<&'static str, u64> {
    let mut found = BTreeMap::new();
    for death in deaths {
        let open: Vec<bool> = seen
            .writes
            .iter()
            .filter(|one| one.wished < death.at && one.told > death.at)
            // what a leader answered with its last breath was not on its way any more
            .filter(|one| !death.led || one.asked > death.at)
            .map(|one| one.hit)
            .collect();
        let other = death.muted.filter(|muted| *muted != death.victim);
        let cases = [
            ("a follower's part", !death.led && !open.is_empty()),
            (
                "not committed, counted when asked for again",
                death.led && open.contains(&false),
            ),
            ("on the leader's disk alone", death.led && death.alone > 0),
            (
                "committed, the answer not sent",
                death.led && open.contains(&true),
            ),
            (
                "what the dead node had to catch up with",
                death.muted == Some(death.victim),
            ),
            ("what another one had to catch up with", other.is_some()),
        ];
        for (what, is) in cases {
            *found.entry(what).or_default() += u64::from(is);
        }
    }
    found
}

/// Leaders die more often: more of them can be lost.
async fn somebody(world: &World, rng: &mut TestRng) -> Result<u64> {
    let leader = world.chain.view().await?.leader;
    Ok(match (rng.below(2), leader) {
        (0, Some(leader)) => leader.0,
        _ => 1 + rng.below(3),
    })
}

/// And is started again.
async fn dies(
    world: &mut World,
    rng: &mut TestRng,
    victim: u64,
    muted: Option<u64>,
) -> Result<Death> {
    let leader = world.chain.view().await?.leader;
    let at = Instant::now();
    world.kill(victim)?;
    rng.sleep().await;
    world.start(victim)?;
    Ok(Death {
        at,
        victim,
        led: leader == Some(Token(victim)),
        muted,
        alone: 0,
    })
}

/// False: it was too quick for us.
async fn is_caught_muted(world: &World, id: u64) -> Result<bool> {
    eventually(SOON, "it is back", async || {
        let status = world.status(id).await?;
        match (status["muted"].as_bool(), status["phase"].as_str()) {
            (Some(true), _) => Ok(true),
            (_, Some("serving")) => Ok(false),
            _ => bail!("{status}"),
        }
    })
    .await
    .with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn acknowledged_writes_survive_random_crashes() -> Result<()> {
    let _turn = turn_alone().await;
    let times = std::env::var("SYNOD_DEATHS").map_or(5, |n| n.parse().expect("a number"));
    let since = SystemTime::now().duration_since(UNIX_EPOCH)?;
    let mut rng = TestRng(u64::from(since.subsec_nanos()) | 1);
    // Even a slow machine writes snapshots at this interval, so that crashes and the final comparison include them.
    let mut world = World::led_with(&["--http-rate", "100000", "--snapshot-after", "8"]).await?;
    let (load, mut deaths) = (Load::start(&world, READERS), Vec::new());
    while (deaths.len() as u64) < times {
        rng.sleep().await;
        let before = deaths.len();
        let victim = somebody(&world, &mut rng).await?;
        deaths.push(dies(&mut world, &mut rng, victim, None).await?);
        // whoever comes back is spared nothing, and neither are those whom it comes back to
        let again = before == 0 || rng.below(4) == 0;
        if again && is_caught_muted(&world, victim).await? {
            let next = match rng.below(2) {
                0 => victim,
                _ => somebody(&world, &mut rng).await?,
            };
            deaths.push(dies(&mut world, &mut rng, next, Some(victim)).await?);
        }
        world.leader(SOON).await?;
        world.all_speak(SOON).await?;
        for death in &mut deaths[before..] {
            let cut = &world.status(death.victim).await?["log"]["cut"];
            death.alone = cut.as_u64().context("cut")?;
        }
    }
    let seen = load.end().await?;
    ensure!(!seen.reads.is_empty(), "no fresh read was answered");
    let counted = check_agreement(&world, &seen).await?;
    one_state(&mut world).await?;
    let led = deaths.iter().filter(|death| death.led).count();
    let on_the_way = on_the_way(&deaths, &seen);
    let told = json!({
        "deaths": deaths.len(), "led": led, "writes": seen.writes.len(), "reads": seen.reads.len(), "counted": counted,
        "on_the_way": on_the_way,
    });
    eprintln!("deaths figures {told}");
    let all_met = on_the_way.values().all(|times| *times > 0);
    ensure!(times < MANY || all_met, "something was never met: {told}");
    Ok(())
}

/// Equal roots say that the logs are equal. What each disk makes of its log has to be equal too, in every part of the state.
async fn one_state(world: &mut World) -> Result<()> {
    // all at once: whoever is left would elect, and write that down
    (1..=3).try_for_each(|id| world.signal(id, Signal::TERM))?;
    let mut first = None;
    for id in 1..=3 {
        let ended = eventually(SOON, "it ends", async || {
            world.ended(id)?.context("it still runs")
        });
        ended.await?;
        let state = state_on(world, id).await?;
        let expected = first.get_or_insert_with(|| state.clone());
        ensure!(
            state == *expected,
            "node {id} has applied {} entries to another state than node 1 its {}",
            state.0.applied_index,
            expected.0.applied_index
        );
    }
    Ok(())
}

/// Of a node that does not run.
async fn state_on(world: &World, id: u64) -> Result<(LogState, Counter)> {
    let settings = Settings {
        token: Token(id),
        cluster: ClusterId::of(DEV_CHAIN_ID, world.contract),
        wallet: Address::ZERO,
        dir: world.dir.path().join(format!("node{id}/log")),
        heartbeat: Duration::from_millis(50),
        lease: Duration::from_millis(300),
    };
    let (dir, application) = (settings.dir.clone(), synod_node::run::built_in());
    let files = Files::open(dir, settings.cluster, settings.token, application).await?;
    let fence = Arc::new(Fence::new(Token(id)));
    let log = files.start(settings, fence, Arc::new(Nobody)).await?;
    let state = Replica::new(&log).read_local(|it| (it.log.clone(), Counter::clone(it)));
    log.close().await;
    Ok(state)
}

struct Nobody;

impl Transport for Nobody {
    fn call(
        &self,
        _: Token,
        _: Vec<u8>,
        _: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>> {
        Box::pin(ready(Err(TransportError::new("nobody is there"))))
    }
}
