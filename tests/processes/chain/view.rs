//! When a change of membership counts, and what waits while the RPC endpoint is silent, halted or behind.
//!
//! Outages last seconds here, or `SYNOD_OUTAGE_S`. A longer one differs only in two timeouts. The watcher's wait for a
//! shorter chain is tested below, and the end of a registration in `attested.rs`. `src/election/testdata/rpc_down.txt`
//! simulates a minute of silence.

use crate::lying_rpc::{self, Liar, lags};
use crate::support::anvil::TestChain;
use crate::support::{Shape, World, client, eventually, turn, web};
use anyhow::{Context, Result, bail, ensure};
use serde_json::json;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_chain::{Wallet, operator};
use synod_devchain::DEV_KEYS;
use synod_log::Fence;
use synod_node::contract::watcher::{SHORT_MAX, Sight, Watcher};
use synod_wire::{Address, ChainView, Hash, Term, Token};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

const SOON: Duration = Duration::from_secs(30);
/// `--confirmations`
const BLOCKS: u64 = 4;

/// Nodes 1 to 3 with these options, one of which leads.
async fn led(shape: &Shape, options: &[&str]) -> Result<World> {
    let mut world = World::shaped(TestChain::Instant, shape).await?;
    world.add_options(options);
    (1..=3).try_for_each(|id| world.start(id))?;
    for id in 1..=3 {
        world.adopt(id).await?;
    }
    world.leader(SOON).await?;
    world.all_speak(SOON).await?;
    Ok(world)
}

/// Empty ones, at once.
async fn mine(world: &World, blocks: u64) -> Result<()> {
    for _ in 0..blocks {
        world.chain_call("evm_increaseTime", json!([1])).await?;
    }
    Ok(())
}

/// Every node has the newest block, and nothing to complain of.
async fn all_read(world: &World) -> Result<()> {
    let newest = world.chain.head().await?.number;
    for node in world.running() {
        let status = world.status(node.id).await?;
        let chain = &status["chain"];
        let well = chain["reachable"] == true && chain["why"].is_null();
        let there = chain["block"].as_u64() >= Some(newest);
        ensure!(well && there, "node {}, block {newest}: {chain}", node.id);
    }
    Ok(())
}

/// The counter after one more, which the leader has to acknowledge. 503 says that nothing was written: it may lack its quorum for a moment.
async fn count(world: &World, leader: u64) -> Result<u64> {
    let (code, answer) = eventually(SOON, "the leader has its quorum", async || {
        let answer = world.increment(leader).await?;
        ensure!(answer.0 != 503, "{}", answer.1);
        Ok(answer)
    })
    .await?;
    ensure!(code == 200, "{code}: {answer}");
    answer["new_value"].as_u64().context("new_value")
}

/// Blocks come, each when all have read the one before, until the log has taken a member list that it did not have before; the newest block that its leader had
/// read by then.
async fn taken(world: &World, leader: u64, member_list: Hash) -> Result<u64> {
    let words = format!("committed membership {member_list}");
    eventually(SOON, "the log takes the roster", async || {
        if std::fs::read_to_string(&world.node(leader).log)?.contains(&words) {
            let status = world.status(leader).await?;
            return status["chain"]["block"].as_u64().context("a block");
        }
        all_read(world).await?;
        mine(world, 1).await?;
        bail!("not yet")
    })
    .await
    .with_context(|| world.logs())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_membership_change_counts_after_its_confirmations() -> Result<()> {
    let _turn = turn().await;
    let shape = Shape {
        founders: 3,
        ..Shape::of(4)
    };
    let blocks = BLOCKS.to_string();
    let options = ["--confirmations", &blocks, "--no-preempt"];
    let mut world = led(&shape, &options).await?;
    let leader = world.leader(SOON).await?;

    // it went: until the log has let it go it keeps its vote there, and does nothing else
    let sold = leader % 3 + 1;
    let owner = Wallet::from_secret(&DEV_KEYS[sold as usize - 1])?;
    let buyer = Address([0x99; 20]);
    let sale = operator::transfer(&world.chain, &owner, Token(sold), buyer).await?;
    eventually(SOON, "the seller's node sees it", async || {
        let status = world.status(sold).await?;
        ensure!(status["phase"] == "fenced", "{}", status["summary"]);
        Ok(())
    })
    .await?;
    ensure!(count(&world, leader).await? == 1);
    let left = world.chain.view_at(sale.block).await?.context("the sale")?;
    let block = taken(&world, leader, left.member_list_hash()).await?;
    ensure!(block >= sale.block + BLOCKS, "{block}, {}", sale.block);
    eventually(SOON, "the seller's node ends", async || {
        world.ended(sold)?.context("it runs")
    })
    .await?;
    world.kill(sold)?;

    // it came
    world.start(4)?;
    world.adopt(4).await?;
    let (came, member_list) = eventually(SOON, "node 4 is registered", async || {
        let view = world.chain.view().await?;
        let member = view.member(Token(4)).context("not yet")?;
        Ok((member.registered_block, view.member_list_hash()))
    })
    .await?;
    let block = taken(&world, leader, member_list).await?;
    ensure!(block >= came + BLOCKS, "{block}, {came}");
    world.all_speak(SOON).await?;
    // a seat follows a vote in the log, and the chain remembers both
    let early = world.chain.view_at(came + BLOCKS).await?;
    let early = early.context("a block")?.member(Token(4)).cloned();
    ensure!(!early.context("a member")?.seated, "too early");
    ensure!(count(&world, leader).await? == 2);
    world.all_count(2, SOON).await
}

/// An endpoint whose newest block stays the newest; about everything else it says the truth.
async fn standing_still(world: &World) -> Result<SocketAddr> {
    let newest = json!(["latest", false]);
    let newest = world.chain_call("eth_getBlockByNumber", newest).await?;
    let newest = json!({ "jsonrpc": "2.0", "id": 1, "result": newest }).to_string();
    let honest = world.direct_rpc.clone();
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    tokio::spawn(async move {
        loop {
            let answer = async |call: String| {
                if call.contains("eth_getBlockByNumber") && call.contains("latest") {
                    return ("200 OK", newest.clone());
                }
                let asked = client().post(&honest).body(call).send().await;
                let text = async { asked?.text().await }.await;
                ("200 OK", text.unwrap_or_default())
            };
            // whoever hangs up is no concern of ours
            let _ = web::asked(&listener, answer).await;
        }
    });
    Ok(address)
}

/// Every node says that it cannot go by the chain, and why.
async fn all_complain(world: &World, why: &str) -> Result<()> {
    eventually(SOON, why, async || {
        for node in world.running() {
            let status = world.status(node.id).await?;
            let chain = &status["chain"];
            let reported = chain["why"].as_str().unwrap_or_default();
            let says = chain["reachable"] == false && reported.contains(why);
            ensure!(says, "node {}: {chain}", node.id);
        }
        Ok(())
    })
    .await
    .with_context(|| world.logs())
}

/// What only the chain can do is refused, with the reason.
async fn refuses(world: &World, id: u64, path: &str, why: &str) -> Result<()> {
    let url = format!("http://127.0.0.1:{}{path}", world.node(id).http);
    let answer = client().post(url).send().await?;
    let (status, text) = (answer.status(), answer.text().await?);
    let refused = status == 409 && text.contains(why);
    ensure!(refused, "{path} at node {id}: {status} {text}");
    Ok(())
}

async fn all_miss(world: &World, dead: u64) -> Result<()> {
    eventually(SOON, "the others miss it", async || {
        for node in world.running() {
            let members = world.get(node.id, "/members").await?;
            let all = members["members"].as_array().context("members")?;
            let found = all.iter().find(|member| member["token_id"] == dead);
            let found = found.context("it is listed")?;
            // a closed port is believed as soon as silence makes a suspect
            let silent = found["last_heard_ms"].as_u64() >= Some(400);
            ensure!(
                found["state"] == "FAILED" && silent,
                "node {}: {found}",
                node.id
            );
        }
        Ok(())
    })
    .await
}

/// Nobody leads and nobody can be elected: it says so, also to whoever wants to write.
async fn is_read_only(world: &World, id: u64) -> Result<()> {
    const WHY: &str = "no leader can be elected";
    eventually(SOON, "it is read-only", async || {
        let status = world.status(id).await?;
        let summary = status["summary"].as_str().unwrap_or_default();
        let says = status["phase"] == "read_only" && summary.contains(WHY);
        ensure!(says, "{}: {summary}", status["phase"]);
        Ok(())
    })
    .await?;
    let (code, answer) = world.increment(id).await?;
    ensure!(code == 503, "{code}: {answer}");
    ensure!(answer.to_string().contains(WHY), "{answer}");
    ensure!(world.get(id, "/counter").await?["value"].is_u64());
    Ok(())
}

/// Every node serves, in the term that was, and follows whom that one names.
async fn all_follow(world: &World, leader: u64, term: Term) -> Result<()> {
    eventually(SOON, "all go on as before", async || {
        for node in world.running() {
            let status = world.status(node.id).await?;
            let led = status["leader_token"] == leader && status["term"] == term.0;
            let leads = status["is_leader"] == (node.id == leader);
            let serves = status["phase"] == "serving";
            ensure!(led && leads && serves, "node {}: {status}", node.id);
        }
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    ensure!(world.chain.view().await?.term == term, "an election");
    Ok(())
}

/// Several times what it takes to miss a leader; `SYNOD_OUTAGE_S` says how many seconds.
fn outage() -> Duration {
    let seconds = std::env::var("SYNOD_OUTAGE_S").map_or(3, |s| s.parse().expect("seconds"));
    Duration::from_secs(seconds)
}

const NO_ELECTION: &str = "an election cannot complete";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = ".ci/release soak"]
async fn writes_continue_and_elections_wait_while_the_chain_is_halted_or_unreachable() -> Result<()>
{
    let _turn = turn().await;
    let shape = Shape {
        kept: true,
        ..Shape::of(3)
    };
    let mut world = led(&shape, &["--stale-after", "3", "--no-preempt"]).await?;
    let leader = world.leader(SOON).await?;
    let follower = leader % 3 + 1;
    let chain: SocketAddr = world.direct_rpc.trim_start_matches("http://").parse()?;
    let yesterday = world.fork().await?;
    let term = world.chain.view().await?.term;

    world.rpc.aim(standing_still(&world).await?);
    all_complain(&world, "the limit is 3 s").await?;
    refuses(&world, leader, "/election", NO_ELECTION).await?;
    ensure!(count(&world, leader).await? == 1);
    world.rpc.aim(chain);
    // its clock is ahead from here on, so that it rests: the next block comes with the next transaction
    mine(&world, 50).await?;
    eventually(SOON, "all is well", async || all_read(&world).await).await?;

    world.rpc.switch(false);
    let away = Instant::now();
    all_complain(&world, "is unavailable").await?;
    refuses(&world, follower, "/leave", "cannot deactivate").await?;
    let mut counted = 1;
    while away.elapsed() < outage() {
        counted += 1;
        ensure!(count(&world, leader).await? == counted);
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    all_complain(&world, "is unavailable").await?;
    refuses(&world, leader, "/election", NO_ELECTION).await?;
    all_follow(&world, leader, term).await?;
    world.all_count(counted, SOON).await?;

    // back: nothing has happened, and nothing happens for it
    world.rpc.switch(true);
    eventually(SOON, "all is well", async || all_read(&world).await).await?;
    all_follow(&world, leader, term).await?;

    // away again, and now the leader dies
    world.rpc.switch(false);
    all_complain(&world, "is unavailable").await?;
    world.kill(leader)?;
    all_miss(&world, leader).await?;
    is_read_only(&world, follower).await?;

    // the endpoint is back before its chain is: an election by yesterday's members would be none
    world.rpc.aim(yesterday.address());
    world.rpc.switch(true);
    all_complain(&world, "until it catches up").await?;
    refuses(&world, follower, "/election", NO_ELECTION).await?;
    ensure!(world.chain.view().await?.term == term, "an election");
    world.rpc.aim(chain);
    let next = world.leader_after(term, SOON).await?;
    eventually(SOON, "all is well", async || all_read(&world).await).await?;
    ensure!(count(&world, next).await? == counted + 1);
    world.all_count(counted + 1, SOON).await
}

/// The next that is no trouble.
async fn news(sights: &mut mpsc::Receiver<Sight>) -> Result<Sight> {
    loop {
        let sight = tokio::time::timeout(SOON, sights.recv()).await?;
        match sight.context("the watcher has ended")? {
            Sight::Trouble(_) => {}
            other => return Ok(other),
        }
    }
}

/// Public endpoints are many machines behind one address: the newest block is one's, and the next question goes to another, which lags.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn backend_one_block_behind_is_not_a_reorganisation() -> Result<()> {
    let world = World::shaped(TestChain::Instant, &Shape::of(1)).await?;
    let endpoint = Liar::before(&world.direct_rpc, lags).await;
    let mut sights = watched(&world, endpoint.url.clone(), SHORT_MAX).await?;
    let Sight::View(first) = news(&mut sights).await? else {
        bail!("a view comes first");
    };
    endpoint.lies(true);
    mine(&world, 1).await?;
    let asked = endpoint.asked();
    eventually(SOON, "it looks again", async || {
        ensure!(endpoint.asked() > asked + 4);
        Ok(())
    })
    .await?;
    endpoint.lies(false);
    match news(&mut sights).await? {
        Sight::View(next) => ensure!(next.block.number > first.block.number),
        Sight::Past(_) | Sight::Ended(..) | Sight::Turned(..) | Sight::Trouble(_) => {
            bail!("nothing was taken back")
        }
    }
    Ok(())
}

/// What somebody sees who looks through this endpoint, and waits so long for a chain that became shorter.
async fn watched(world: &World, rpc: String, short_max: Duration) -> Result<mpsc::Receiver<Sight>> {
    let watcher = Watcher {
        chain: world.contract_at(rpc).await?,
        wallet: Arc::new(Wallet::from_secret(&DEV_KEYS[0])?),
        gate: Arc::new(Fence::new(Token(1))),
        driver: Arc::default(),
        confirmations: 0,
        short_max,
    };
    let (seen, sights) = mpsc::channel(1);
    tokio::spawn(watcher.follow(seen));
    Ok(sights)
}

/// Whoever waits for a shorter chain to grow must not count the time in which there was none to look at: a node would take yesterday's members for today's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_after_a_long_outage_is_not_at_once_a_reorganisation() -> Result<()> {
    const A_SECOND: Duration = Duration::from_secs(1);
    let shape = Shape {
        kept: true,
        ..Shape::of(1)
    };
    let world = World::shaped(TestChain::Instant, &shape).await?;
    let yesterday = world.fork().await?;
    mine(&world, 20).await?;
    let mut sights = watched(&world, world.rpc.url(), A_SECOND).await?;
    let Sight::View(newest) = news(&mut sights).await? else {
        bail!("a view comes first");
    };

    world.rpc.switch(false);
    let away = Instant::now();
    while away.elapsed() < 2 * A_SECOND {
        sights.recv().await.context("it looks on")?;
    }
    let back = Instant::now();
    world.rpc.aim(yesterday.address());
    world.rpc.switch(true);
    while let Sight::View(view) = news(&mut sights).await? {
        ensure!(view.block.number < newest.block.number, "{:?}", view.block);
    }
    // it has stayed like that for long enough
    ensure!(back.elapsed() >= A_SECOND, "after {:?}", back.elapsed());
    Ok(())
}

/// An endpoint that answers whoever asks for events when it is told to, and everybody else at once.
async fn slow_with_events(honest: String, told: watch::Receiver<bool>) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let (honest, mut told) = (honest.clone(), told.clone());
            tokio::spawn(async move {
                let call = lying_rpc::body(&mut stream).await;
                if call.contains("eth_getLogs") {
                    // a test that has ended tells nobody
                    let _ = told.wait_for(|told| *told).await;
                }
                let answer = lying_rpc::ask(&honest, call).await;
                let answer = lying_rpc::http(&answer).unwrap_or_default();
                // whoever hangs up is no concern of ours
                let _ = stream.write_all(&answer).await;
            });
        }
    });
    Ok(url)
}

/// The next view of which this holds; its block.
async fn seen(
    sights: &mut mpsc::Receiver<Sight>,
    holds: impl Fn(&ChainView) -> bool,
) -> Result<u64> {
    loop {
        match news(sights).await? {
            Sight::View(view) if holds(&view) => return Ok(view.block.number),
            Sight::View(_) => {}
            Sight::Past(_) | Sight::Ended(..) | Sight::Turned(..) | Sight::Trouble(_) => {
                bail!("a view comes first")
            }
        }
    }
}

/// Whoever went may have led: the next election is seen, whether or not somebody says by which transaction he went.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_event_queries_do_not_block_chain_polling() -> Result<()> {
    let _turn = turn().await;
    let world = led(&Shape::of(3), &["--no-preempt"]).await?;
    let (tell, told) = watch::channel(false);
    let endpoint = slow_with_events(world.direct_rpc.clone(), told).await?;
    let mut sights = watched(&world, endpoint, SHORT_MAX).await?;
    let sold = world.leader(SOON).await?;
    let token = Token(sold);
    seen(&mut sights, |view| view.member(token).is_some()).await?;
    let owner = Wallet::from_secret(&DEV_KEYS[sold as usize - 1])?;
    let sale = operator::transfer(&world.chain, &owner, token, Address([0x94; 20])).await?;
    let gone = seen(&mut sights, |view| view.member(token).is_none()).await?;
    mine(&world, 1).await?;
    seen(&mut sights, |view| view.block.number > gone).await?;
    // its question still waits: one that was given up would find nothing
    tell.send_replace(true);
    let told_at = Instant::now();
    loop {
        ensure!(told_at.elapsed() < SOON, "the transaction was not reported");
        match news(&mut sights).await? {
            Sight::Ended(who, ending) => {
                let tx = ending.context("a transaction")?.tx;
                ensure!((who, tx) == (token, sale.tx), "{who}: {tx}");
                return Ok(());
            }
            Sight::View(_) => {}
            Sight::Past(_) | Sight::Turned(..) | Sight::Trouble(_) => bail!("nothing else happens"),
        }
    }
}
