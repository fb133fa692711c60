//! Rolling upgrades under load, in the order that `synod upgrade` gives.

use crate::support::anvil::TestChain;
use crate::support::upgrades::other_compose;
use crate::support::{SYNOD, World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::io::Write as _;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_devchain::DEV_KEYS;
use synod_log::FeatureLevel;
use tokio::task::JoinHandle;

const WITHIN: Duration = Duration::from_secs(90);
/// A node cannot start while the chain is more than a minute ahead of its clock.
const DELAY_S: u64 = 50;
const OLD: &str = "--max-feature-level=5";

/// A client that increments without pause, and retries each key at the next node until it is acknowledged.
struct Load {
    acknowledged: Arc<Mutex<Vec<(u64, Instant)>>>,
    task: JoinHandle<()>,
}

impl Load {
    fn start(world: &World) -> Self {
        let acknowledged = Arc::<Mutex<Vec<_>>>::default();
        let ports: Vec<u16> = world.nodes.iter().map(|node| node.http).collect();
        let (client, list) = (client(), Arc::clone(&acknowledged));
        let task = tokio::spawn(async move {
            for port in ports.iter().cycle() {
                let key = format!("load {}", list.lock().unwrap().len());
                let url = format!("http://127.0.0.1:{port}/increment?forward=true");
                if let Ok(response) = client.post(url).header("idempotency-key", key).send().await
                    && let Ok(body) = response.json::<Value>().await
                    && let Some(value) = body["new_value"].as_u64()
                {
                    list.lock().unwrap().push((value, Instant::now()));
                }
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        Self { acknowledged, task }
    }

    async fn progresses(&self, world: &World) -> Result<()> {
        let count = || self.acknowledged.lock().unwrap().len();
        let wanted = count() + 10;
        let more = async || (count() >= wanted).then_some(()).context("too few");
        let progress = eventually(WITHIN, "writes are acknowledged", more).await;
        progress.with_context(|| world.logs())
    }

    /// A lost write would repeat a value, and a repeated write would skip one.
    async fn finish(self, world: &World) -> Result<()> {
        self.progresses(world).await?;
        self.task.abort();
        let acknowledged = self.acknowledged.lock().unwrap().clone();
        for (expected, (value, _)) in (1..).zip(&acknowledged) {
            ensure!(*value == expected, "write {expected} returned {value}");
        }
        let writes = acknowledged.len() as u64;
        for node in world.running() {
            let has_all = async || {
                let counter = world.get(node.id, "/counter").await?;
                ensure!(counter["value"].as_u64() >= Some(writes), "{counter}");
                Ok(())
            };
            eventually(WITHIN, "every node has every write", has_all).await?;
            let status = world.status(node.id).await?;
            let (level, cold_starts) = (&status["feature_level"], &status["cold_starts"]);
            ensure!(
                level == FeatureLevel::LATEST.get() && cold_starts == 0,
                "{status}"
            );
        }
        let gaps = acknowledged.windows(2).map(|pair| pair[1].1 - pair[0].1);
        let gap = gaps.max().unwrap_or_default();
        writeln!(
            std::io::stderr(),
            "rolling upgrade: {writes} writes, longest gap {gap:.2?}"
        )?;
        Ok(())
    }
}

async fn upgrade(world: &World, id: u64, words: &[&str]) -> Result<String> {
    let mut command = tokio::process::Command::new(SYNOD);
    command.env_clear().arg("upgrade").args(words);
    command.args(["--node", &format!("127.0.0.1:{}", world.node(id).http)]);
    command.env("SYNOD_KEY", hex::encode(DEV_KEYS[id as usize - 1]));
    command.env("SYNOD_CONTRACT", world.contract.to_string());
    let output = command.output().await?;
    ensure!(output.status.success(), "{output:?}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Waits until `synod upgrade` names one of these steps.
async fn next(world: &World, id: u64, steps: &[&str]) -> Result<Value> {
    let named = eventually(WITHIN, "the next step", async || {
        let plan: Value = serde_json::from_str(&upgrade(world, id, &["--json"]).await?)?;
        ensure!(steps.iter().any(|it| plan["next"]["step"] == *it), "{plan}");
        Ok(plan["next"].clone())
    });
    named.await.with_context(|| world.logs())
}

async fn raise(world: &World, id: u64) -> Result<()> {
    let latest = FeatureLevel::LATEST.get();
    ensure!(next(world, id, &["raise"]).await?["level"] == latest);
    let (level, token) = (latest.to_string(), id.to_string());
    let words = ["--raise", &level, "--yes", "--token", &token];
    let raised = async || upgrade(world, id, &words).await;
    eventually(WITHIN, "the level rises", raised).await?;
    next(world, id, &["none"]).await.map(drop)
}

/// Stops a node, and waits until the others accept writes without it.
async fn take_down(world: &mut World, load: &Load, id: u64) -> Result<()> {
    world.all_speak(WITHIN).await?;
    world.stop(id, WITHIN).await?;
    load.progresses(world).await
}

/// `.ci/release upgrade` names the last release's binary in `SYNOD_RELEASED`. Otherwise this build imitates an old one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_roll_forward_under_load() -> Result<()> {
    let _turn = turn().await;
    match std::env::var("SYNOD_RELEASED") {
        Ok(released) => roll_from_release(released).await,
        Err(_) => roll_to_another_compose_hash().await,
    }
}

async fn roll_to_another_compose_hash() -> Result<()> {
    let mut world = World::on(TestChain::Instant, 3).await?;
    world.follow_contract(DELAY_S)?;
    world.add_options(&[OLD]);
    world.allow_development_guests().await?;
    world.run().await?;
    let (load, text) = (Load::start(&world), other_compose());
    world.pass_block_time(1).await?;
    world.allow_compose(&text).await?;
    next(&world, 1, &["wait_for_delay"]).await?;
    world.pass_block_time(DELAY_S).await?;

    let mut asked = 1;
    for _ in 0..3 {
        let step = next(&world, asked, &["restart"]).await?;
        ensure!(step["stops_writes"] == false, "{step}");
        asked = step["node"].as_u64().context("node")?;
        take_down(&mut world, &load, asked).await?;
        world.change_compose(asked, &text).await?;
        world.nodes[asked as usize - 1]
            .args
            .retain(|arg| arg != OLD);
        world.start(asked)?;
        world.all_speak(WITHIN).await?;
    }
    raise(&world, asked).await?;
    let shown = upgrade(&world, asked, &[]).await?;
    let headline = format!("Feature level {}.", FeatureLevel::LATEST);
    ensure!(shown.starts_with(&headline), "{shown}");
    load.finish(&world).await
}

fn start_program(world: &mut World, id: u64, program: &str) -> Result<()> {
    let mut command = Command::new(program);
    command.args(&world.node(id).args).env_clear();
    // This is the timing of a deployment's compose file.
    command.args([
        "--heartbeat-interval=0.1",
        "--heartbeat-timeout=0.4",
        "--election-timeout=0.5",
        "--fast-elections",
    ]);
    world.start_as(id, command)
}

async fn trade(world: &World, id: u64, key: &str) -> Result<Value> {
    let url = format!("http://127.0.0.1:{}/trades", world.node(id).http);
    let order = json!({ "type": "sell", "with": id % 3 + 1, "amount": 1 });
    let settled = eventually(WITHIN, "a trade settles", async || {
        let request = client().post(&url).header("idempotency-key", key);
        let body: Value = request.json(&order).send().await?.json().await?;
        ensure!(body["trade"]["status"] == "settled", "{body}");
        Ok(body["trade"]["id"].clone())
    });
    settled.await.with_context(|| world.logs())
}

/// Writes one more key through node `id`, and checks that every node has it and the `earlier` ones.
async fn add_key(world: &World, id: u64, earlier: usize) -> Result<()> {
    let kv = async |id, method: &str, body: Value| -> Result<Value> {
        let url = format!("http://127.0.0.1:{}/v3/kv/{method}", world.node(id).http);
        let response = client().post(url).json(&body).send().await?;
        Ok(response.error_for_status()?.json().await?)
    };
    let stored = eventually(WITHIN, "every node has every key", async || {
        // Any four digits are valid base64.
        kv(id, "put", json!({ "key": format!("{earlier:04}") })).await?;
        for node in world.running() {
            let all = json!({ "key": "AA==", "range_end": "AA==" });
            let found = kv(node.id, "range", all).await?;
            let count = found["kvs"].as_array().map(Vec::len);
            ensure!(count == Some(earlier + 1), "{found}");
        }
        Ok(())
    });
    stored.await.with_context(|| world.logs())
}

/// Starts a node and waits until it has caught up. Damage is to the last entries of each segment.
async fn start_damaged_if(
    is_damaged: bool,
    world: &mut World,
    id: u64,
    program: &str,
) -> Result<()> {
    let files = std::fs::read_dir(crate::recovery::log_of(world, id))
        .into_iter()
        .flatten()
        .flatten();
    for file in
        files.filter(|it| is_damaged && it.file_name().to_string_lossy().starts_with("segment."))
    {
        let mut bytes = std::fs::read(file.path())?;
        let used = bytes.iter_mut().rev().skip_while(|it| **it == 0);
        used.take(300).for_each(|it| *it ^= 1);
        std::fs::write(file.path(), bytes)?;
    }
    start_program(world, id, program)?;
    world.all_speak(WITHIN).await?;
    let status = world.status(id).await?;
    ensure!(
        status["conditions"].to_string().contains("log_damaged") == is_damaged,
        "{status}"
    );
    Ok(())
}

async fn roll_from_release(released: String) -> Result<()> {
    let mut world = World::new(3).await?;
    for id in 1..=3 {
        world.nodes[id as usize - 1]
            .args
            .push("--snapshot-after=4".to_owned());
        start_program(&mut world, id, &released)?;
        world.adopt(id).await?;
    }
    world.all_speak(WITHIN).await?;
    let load = Load::start(&world);
    let first = trade(&world, 1, "first").await?;

    // Node 3 leads whenever it runs. It goes forward and back, and snapshots cross the releases in both directions.
    let rolls = [
        (3, SYNOD),
        (1, &released),
        (3, &released),
        (1, SYNOD),
        (2, SYNOD),
        (3, SYNOD),
    ];
    for (step, (id, program)) in rolls.into_iter().enumerate() {
        take_down(&mut world, &load, id).await?;
        if id == 1 {
            std::fs::remove_dir_all(crate::recovery::log_of(&world, id))?;
        }
        // Each program starts damaged beside peers of the other release.
        start_damaged_if(id != 1, &mut world, id, program).await?;
        trade(&world, id, &format!("step {step}")).await?;
        add_key(&world, id, step).await?;
    }
    ensure!(trade(&world, 1, "first").await? == first);
    ensure!(world.get(1, "/trades").await?["total_trades"] == rolls.len() + 1);
    add_key(&world, 1, rolls.len()).await?;
    load.finish(&world).await
}
