//! A node's only RPC endpoint lies in each way that `lying_rpc` knows, at start-up and later. The node reports the
//! fault, believes nothing, and continues once the endpoint tells the truth.

use crate::lying_rpc::{FalseResponse, LIES, Liar, Lie};
use crate::support::{World, eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::process::ExitStatus;
use std::time::Duration;
use synod_wire::Token;

const SOON: Duration = Duration::from_secs(30);
/// Whose endpoint lies; node 3 leads, as the highest.
const DECEIVED: u64 = 1;

/// So many questions are enough to be taken in by the answers. One that never ends is given up after five seconds, which the next question shows.
fn questions(lie: Lie) -> u64 {
    let never_ends = matches!(lie(&Value::Null, &Value::Null), Some(FalseResponse::Drip));
    if never_ends { 2 } else { 4 }
}

/// Until it has heard the lie often enough, or has ended.
async fn deceived(world: &mut World, liar: &Liar, lie: Lie) -> Result<()> {
    let enough = liar.asked() + questions(lie);
    eventually(SOON, "it asks", async || {
        ensure!(liar.asked() >= enough || world.ended(DECEIVED)?.is_some());
        Ok(())
    })
    .await
}

async fn is_well(world: &World) -> Result<Value> {
    let status = world.status(DECEIVED).await?;
    let well = status["phase"] == "serving" && status["chain"]["reachable"] == true;
    ensure!(well, "{}: {}", status["summary"], status["chain"]);
    Ok(status)
}

async fn serves(world: &World) -> Result<Value> {
    eventually(SOON, "it serves", async || is_well(world).await)
        .await
        .with_context(|| world.logs())
}

/// How it ended, if it did: what it has heard last may end it a little later.
async fn ends_or_serves(world: &mut World) -> Result<Option<ExitStatus>> {
    let end = eventually(SOON, "it ends or serves", async || {
        match world.ended(DECEIVED)? {
            Some(ended) => Ok(Some(ended)),
            None => is_well(world).await.map(|_| None),
        }
    })
    .await;
    end.with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn node_rejects_the_lies_of_its_only_endpoint_and_then_recovers() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    let liar = Liar::before(&world.rpc.url(), |_, _| None).await;
    // a machine that stalls elects nobody: whoever does was deceived
    world.add_options(&["--preempt-after", "1", "--heartbeat-timeout", "10"]);
    world.set_option(DECEIVED, "--rpc", &liar.url);
    world.run().await?;
    eventually(SOON, "the highest leads", async || {
        ensure!(world.leader(SOON).await? == 3);
        Ok(())
    })
    .await?;
    let before = world.chain.view().await?;
    for (name, _, lie) in LIES {
        serves(&world).await?;
        liar.tell(lie);
        liar.lies(true);
        deceived(&mut world, &liar, lie).await?;
        let told = world.status(DECEIVED).await.with_context(|| name)?;
        ensure!(world.ended(DECEIVED)?.is_none(), "{name}: it ended");
        ensure!(told["leader_token"] == 3, "{name}: {told}");
        let why = told["chain"]["why"]
            .as_str()
            .unwrap_or("nothing that matters to it");
        // and it starts like that
        world.kill(DECEIVED)?;
        world.start(DECEIVED)?;
        deceived(&mut world, &liar, lie).await?;
        liar.lies(false);
        let ended = ends_or_serves(&mut world).await.with_context(|| name)?;
        eprintln!(
            "{name}: {why}; at its start it {}",
            ended.map_or("waits", |_| "ends")
        );
        if let Some(ended) = ended {
            ensure!(!ended.success(), "{name}: {ended}");
            // a supervisor's part
            world.kill(DECEIVED)?;
            world.start(DECEIVED)?;
        }
        serves(&world).await.with_context(|| name)?;
    }
    let after = world.chain.view().await?;
    ensure!(
        (after.term, after.leader) == (before.term, before.leader),
        "an election"
    );
    let boots = after
        .member(Token(DECEIVED))
        .context("a member")?
        .incarnation
        .0;
    // a registration may have been mined whose receipt was a lie
    let fewest = LIES.len() as u64 + 1;
    ensure!(
        (fewest..=2 * fewest).contains(&boots),
        "{boots} boots of {fewest}"
    );
    Ok(())
}
