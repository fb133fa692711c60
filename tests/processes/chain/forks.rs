//! Endpoints on another fork, and reorganisations. Each fork is a real chain that shares the original's history.

use crate::lying_rpc;
use crate::support::anvil::TestChain;
use crate::support::proxy::Proxy;
use crate::support::{Shape, World, eventually, turn};
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_chain::{Wallet, operator};
use synod_devchain::DEV_KEYS;
use synod_log::Fence;
use synod_node::contract::watcher::{SHORT_MAX, Sight, Watcher};
use synod_wire::{Address, Token};
use tokio::net::TcpListener;

const SOON: Duration = Duration::from_secs(30);

/// Three nodes with one leader on a chain that can be forked.
async fn kept() -> Result<World> {
    let shape = Shape {
        kept: true,
        ..Shape::of(3)
    };
    let mut world = World::shaped(TestChain::Instant, &shape).await?;
    world.run().await?;
    Ok(world)
}

/// So many empty blocks, a second apart.
async fn mine(chain: &synod_devchain::Running, blocks: u64) -> Result<()> {
    let call = serde_json::json!({ "jsonrpc": "2.0", "id": 1, "method": "evm_increaseTime", "params": [1] });
    let url = url(chain);
    for _ in 0..blocks {
        crate::support::client()
            .post(&url)
            .json(&call)
            .send()
            .await?;
    }
    Ok(())
}

/// So many increments that somebody acknowledged.
pub async fn count(world: &World, times: u64) -> Result<()> {
    for _ in 0..times {
        eventually(SOON, "an increment", async || {
            for node in world.running() {
                if let Ok((200, _)) = world.increment(node.id).await {
                    return Ok(());
                }
            }
            anyhow::bail!("nobody leads")
        })
        .await
        .with_context(|| world.logs())?;
    }
    Ok(())
}

/// One leader in each term, on every node, whatever the chain says today.
async fn one_leader_per_term(world: &World) -> Result<()> {
    let mut leaders = BTreeMap::new();
    for node in world.running() {
        let status = world.status(node.id).await?;
        for term in status["log_terms"].as_array().context("log_terms")? {
            let (number, leader) = (term["term"].as_u64(), term["leader"].as_u64());
            let known = *leaders.entry(number).or_insert(leader);
            ensure!(
                known == leader,
                "term {number:?} of node {}: {leader:?}, elsewhere {known:?}",
                node.id
            );
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_lying_rpc_endpoint_cannot_remove_the_other_members() -> Result<()> {
    let _turn = turn().await;
    let mut world = kept().await?;
    // Only the highest id is sure to win again after its restart.
    let leader = make_lead(&world, 3).await?;
    count(&world, 3).await?;
    // the leader alone gets an endpoint of its own
    let honest = world.rpc.url().trim_start_matches("http://").parse()?;
    let own = Proxy::start(honest).await?;
    world.set_option(leader, "--rpc", &own.url());
    let term = world.chain.view().await?.term;
    world.kill(leader)?;
    world.start(leader)?;
    world.leader_after(term, SOON).await?;
    world.all_speak(SOON).await?;
    let leader = make_lead(&world, leader).await?;

    let others: Vec<u64> = (1..=3).filter(|id| *id != leader).collect();
    let before = world.chain.view().await?;
    let refused = refused_rosters(&world, &others).await?;
    let fork = world.fork().await?;
    let lie = world.contract_on(&fork).await?;
    for gone in &others {
        let owner = Wallet::from_secret(&DEV_KEYS[*gone as usize - 1])?;
        lie.deactivate(&owner, Token(*gone)).await?;
    }
    let shown = lie.view().await?;
    ensure!(shown.members.len() == 1);
    own.aim(fork.address());
    mine(&fork, 5).await?;

    // it believes its endpoint, and can do nothing with that: the log takes no member list that the others' views do not bear out
    eventually(SOON, "the lie is believed", async || {
        let status = world.status(leader).await?;
        ensure!(
            status["total_active_nodes"] == 1,
            "{}",
            status["total_active_nodes"]
        );
        Ok(())
    })
    .await?;
    eventually(SOON, "the others refuse its roster", async || {
        let now = refused_rosters(&world, &others).await?;
        ensure!(now > refused, "{now} refused, as before");
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    // whoever leads in the end, nobody lost a seat or a session, and what was acknowledged is there
    count(&world, 5).await?;
    let view = world.chain.view().await?;
    ensure!(view.members == before.members, "{:?}", view.members);
    // it was tried, and no log has it
    let log = std::fs::read_to_string(&world.node(leader).log)?;
    let taken = log.contains(&format!(
        "committed membership {}",
        shown.member_list_hash()
    ));
    ensure!(!taken, "the log took the lie");
    for id in &others {
        goes_on_without(&world, *id, leader).await?;
    }
    one_leader_per_term(&world).await?;
    // the truth again: it takes part as before
    own.aim(honest);
    count(&world, 1).await?;
    let now = world.leader(SOON).await?;
    world.all_speak(SOON).await?;
    // an increment whose end nobody knew may still be added
    eventually(SOON, "one counter everywhere", async || {
        let counter = world.get(now, "/counter").await?;
        let value = counter["value"].as_u64().context("value")?;
        world.all_count(value, Duration::ZERO).await
    })
    .await
}

/// This node sees all members, another leader than that one, and what was acknowledged.
async fn goes_on_without(world: &World, id: u64, deceived: u64) -> Result<()> {
    eventually(SOON, "the others go on without it", async || {
        let status = world.status(id).await?;
        ensure!(status["total_active_nodes"] == 3, "node {id}: {status}");
        ensure!(status["leader_token"] != deceived, "node {id}: {status}");
        let counter = world.get(id, "/counter").await?;
        ensure!(counter["value"].as_u64() >= Some(8), "node {id}: {counter}");
        Ok(())
    })
    .await
}

/// How often these nodes refused members that their own view of the chain does not show.
async fn refused_rosters(world: &World, ids: &[u64]) -> Result<u64> {
    let mut all = 0;
    for id in ids {
        let status = world.status(*id).await?;
        let refused = &status["gate_refusals"]["unconfirmed"];
        all += refused.as_u64().unwrap_or_default();
    }
    Ok(all)
}

/// The node whose endpoint will lie has to lead: whoever leads hands over until it does.
async fn make_lead(world: &World, wanted: u64) -> Result<u64> {
    // the term first: if another one is elected in between, that was the hand-over
    let term = world.chain.view().await?.term;
    let now = world.leader(SOON).await?;
    if now == wanted {
        return Ok(now);
    }
    for id in (1..=3).filter(|id| *id != wanted) {
        // the owners of the others have no confidence in anybody else
        let owner = Wallet::from_secret(&DEV_KEYS[id as usize - 1])?;
        let vote = synod_chain::governance::Decision::Vote {
            token: Token(id),
            target: Token(now),
            no_confidence: true,
        };
        synod_chain::governance::decide(&world.chain, &owner, &vote).await?;
    }
    let next = world.leader_after(term, SOON).await?;
    ensure!(next == wanted, "expected {wanted}, found {next}");
    Ok(next)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn election_undone_by_a_reorganisation_is_repaired_by_the_next() -> Result<()> {
    let _turn = turn().await;
    let mut world = kept().await?;
    count(&world, 3).await?;
    let fork = world.fork().await?;
    // as the fork has it, which may have seen more than one election
    let forked = world.contract_on(&fork).await?.view().await?;
    let (term, first) = (forked.term, forked.leader.context("somebody leads")?);
    world.kill(first.0)?;
    let second = world.leader_after(term, SOON).await?;
    count(&world, 3).await?;
    let before = world.chain.view().await?;

    // the fork becomes the longer one, a minute later than the ballots of term 2 lasted
    let ahead = before.block.number + 70;
    mine(
        &fork,
        ahead.saturating_sub(world.contract_on(&fork).await?.head().await?.number),
    )
    .await?;
    world.rpc.aim(fork.address());
    world.chain = world.contract_on(&fork).await?;
    ensure!(
        world.chain.view().await?.term == term,
        "the election is gone"
    );

    let later = world.leader_after(term, SOON).await?;
    count(&world, 3).await?;
    one_leader_per_term(&world).await?;
    let log = std::fs::read_to_string(&world.node(second).log)?;
    ensure!(
        log.contains("the chain was reorganised"),
        "it says what it saw"
    );
    for node in world.running() {
        eventually(SOON, "everything acknowledged is there", async || {
            let counter = world.get(node.id, "/counter").await?;
            ensure!(
                counter["value"].as_u64() >= Some(9),
                "node {}, leader {later}: {counter}",
                node.id
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_undone_by_a_reorganisation_is_repeated_without_a_restart() -> Result<()> {
    let _turn = turn().await;
    let shape = Shape {
        kept: true,
        founders: 2,
        ..Shape::of(3)
    };
    let mut world = World::shaped(TestChain::Instant, &shape).await?;
    for id in 1..=2 {
        world.start(id)?;
        world.adopt(id).await?;
    }
    world.leader(SOON).await?;
    // the third one is adopted before the fork, and registers after it
    world.start(3)?;
    let fork = adopted_before_the_fork(&world, 3).await?;
    world.all_speak(SOON).await?;
    let before = world.chain.view().await?;
    mine(
        &fork,
        8 + before
            .block
            .number
            .saturating_sub(world.contract_on(&fork).await?.head().await?.number),
    )
    .await?;
    world.rpc.aim(fork.address());
    world.chain = world.contract_on(&fork).await?;
    eventually(SOON, "node 3 is registered on the other fork", async || {
        let view = world.chain.view().await?;
        let member = view.member(Token(3)).context("not there")?;
        ensure!(
            Some(member.session) == before.member(Token(3)).map(|m| m.session),
            "another boot"
        );
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    ensure!(world.ended(3)?.is_none(), "it runs");
    count(&world, 2).await?;
    world.all_speak(SOON).await?;
    Ok(())
}

/// No node sees the chain between the adoption and the copy, so the fork has the one and not the registration.
async fn adopted_before_the_fork(world: &World, id: u64) -> Result<synod_devchain::Running> {
    let status = eventually(SOON, "it asks for adoption", async || {
        let status = world.status(id).await?;
        ensure!(
            status["phase"] == "waiting_for_adoption",
            "{}",
            status["phase"]
        );
        Ok(status)
    })
    .await?;
    let named =
        |name: &str| -> Result<Address> { Ok(status[name].as_str().context("named")?.parse()?) };
    let (wallet, instance) = (named("wallet_address")?, named("instance_id")?);
    world.rpc.switch(false);
    let owner = Wallet::from_secret(&DEV_KEYS[id as usize - 1])?;
    let gas_wei = 1_000_000_000_000_000_000;
    operator::adopt(&world.chain, &owner, Token(id), wallet, instance, gas_wei).await?;
    let fork = world.fork().await?;
    world.rpc.switch(true);
    Ok(fork)
}

fn url(chain: &synod_devchain::Running) -> String {
    format!("http://{}", chain.address())
}

/// An endpoint that forwards each call, one at a time, to the chain that `route` picks. It may rewrite the call.
async fn routed(mut route: impl FnMut(&mut String) -> String + Send + 'static) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(async move {
        loop {
            let forward = |mut call: String| {
                let chain = route(&mut call);
                async move { ("200 OK", lying_rpc::ask(&chain, call).await) }
            };
            // A client may hang up.
            let _ = crate::support::web::asked(&listener, forward).await;
        }
    });
    Ok(url)
}

/// One poll of the watcher takes several calls. The chain may be reorganised between any two of them, and a load
/// balancer may send any later call to a server that still has the old chain.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_watcher_reports_a_reorganisation_between_any_two_calls() -> Result<()> {
    const CALLS: usize = 6;
    let _turn = turn().await;
    let shape = Shape {
        kept: true,
        ..Shape::of(1)
    };
    let world = World::shaped(TestChain::Instant, &shape).await?;
    let fork = world.fork().await?;
    let owner = Wallet::from_secret(&DEV_KEYS[0])?;
    operator::mint(&world.chain, &owner, Address([9; 20]), "orphaned").await?;
    let orphaned = world.chain.head().await?.number;
    operator::mint(&world.chain, &owner, Address([9; 20]), "next").await?;
    let fork_chain = world.contract_on(&fork).await?;
    let behind = orphaned.saturating_sub(fork_chain.head().await?.number);
    mine(&fork, behind + 1).await?;

    let watch = async |switch_at: usize, straggler: Option<usize>| {
        let (old, fork) = (world.direct_rpc.clone(), url(&fork));
        let begun = Arc::new(AtomicBool::new(false));
        let (has_begun, mut calls) = (Arc::clone(&begun), 0..);
        let endpoint = routed(move |call| {
            let number = has_begun.load(Ordering::SeqCst).then(|| calls.next());
            match number.flatten() {
                // The chain stands still until the first view, so every poll is one call and call 0 starts a poll.
                None => {
                    *call = call.replace("latest", &format!("{orphaned:#x}"));
                    old.clone()
                }
                Some(n) if n < switch_at || Some(n) == straggler => old.clone(),
                Some(_) => fork.clone(),
            }
        });
        let watcher = Watcher {
            chain: world.contract_at(endpoint.await?).await?,
            wallet: Arc::new(Wallet::from_secret(&DEV_KEYS[0])?),
            gate: Arc::new(Fence::new(Token(1))),
            driver: Arc::default(),
            confirmations: 0,
            short_max: SHORT_MAX,
        };
        let (sender, mut sights) = tokio::sync::mpsc::channel(1);
        let watching = tokio::spawn(watcher.follow(sender));
        let reported = async {
            loop {
                match sights.recv().await.context("the watcher has ended")? {
                    Sight::Turned(..) => return anyhow::Ok(true),
                    Sight::View(view) => {
                        if fork_chain.block(view.block.number).await? == Some(view.block) {
                            return Ok(false);
                        }
                        begun.store(true, Ordering::SeqCst);
                    }
                    Sight::Past(_) | Sight::Ended(..) | Sight::Trouble(_) => {}
                }
            }
        };
        let reported = tokio::time::timeout(SOON, reported).await??;
        watching.abort();
        anyhow::Ok((!reported).then_some((switch_at, straggler)))
    };
    let mut missed = Vec::new();
    for switch_at in 0..CALLS {
        let stragglers = (switch_at + 1..CALLS).map(Some).chain([None]);
        let watchers = stragglers.map(|straggler| watch(switch_at, straggler));
        let watched = futures_util::future::try_join_all(watchers).await?;
        missed.extend(watched.into_iter().flatten());
    }
    ensure!(missed.is_empty(), "missed (switch, straggler): {missed:?}");
    Ok(())
}

/// The chain is reorganised right after the node has read its new registration, before its watcher has polled once.
/// The first query for the registration's receipt then reaches a server that still has the old chain.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_registration_that_is_orphaned_during_boot_is_sent_again() -> Result<()> {
    let _turn = turn().await;
    let shape = Shape {
        kept: true,
        ..Shape::of(1)
    };
    let mut world = World::shaped(TestChain::Instant, &shape).await?;
    let old = world.direct_rpc.clone();
    let (forked, fork_url) = tokio::sync::watch::channel(None::<String>);
    let (mut sent, mut reads, mut receipts) = (false, 0, 0);
    // The node must not see its adoption, and register, before the fork is made.
    let frozen = world.fork().await?;
    let before_adoption = url(&frozen);
    let endpoint = routed(move |call| {
        let Some(new) = fork_url.borrow().clone() else {
            return before_adoption.clone();
        };
        sent |= call.contains("eth_sendRawTransaction");
        // A view is two calls that name a block hash.
        let reorganised = reads == 2;
        reads += u32::from(sent && !reorganised && call.contains("blockHash"));
        let receipt = reorganised && call.contains("eth_getTransactionReceipt");
        receipts += u32::from(receipt);
        let straggler = receipt && receipts == 1;
        if reorganised && !straggler {
            new
        } else {
            old.clone()
        }
    });
    world.set_option(1, "--rpc", &endpoint.await?);
    world.start(1)?;
    world.adopt(1).await?;
    let fork = world.fork().await?;
    mine(&fork, 3).await?;
    forked.send_replace(Some(url(&fork)));

    let orphaned = world.chain.clone();
    world.chain = world.contract_on(&fork).await?;
    world.leader(SOON).await?;
    let session = |view: synod_wire::ChainView| view.member(Token(1)).map(|m| m.session);
    let (first, second) = (orphaned.view().await?, world.chain.view().await?);
    ensure!(session(first) == session(second), "another boot");
    count(&world, 1).await
}

/// The leader has appended a membership entry that names a new seat, and the reorganisation removes that seat before
/// a follower has seen it. The followers refuse the entry until the seat is back. Only this leader can give the seat,
/// and nobody else can be elected: there are two seats, and the leader has the longer log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_resume_after_a_reorganisation_orphans_an_uncommitted_voter() -> Result<()> {
    let _turn = turn().await;
    let shape = Shape {
        kept: true,
        founders: 2,
        ..Shape::of(3)
    };
    let mut world = World::shaped(TestChain::Instant, &shape).await?;
    let no_transactions: lying_rpc::Lie = |call, _| {
        let estimates = call["method"] == "eth_estimateGas";
        estimates.then(|| lying_rpc::FalseResponse::Bytes(String::new()))
    };
    let mut endpoints = BTreeMap::new();
    for id in 1..=2 {
        let endpoint = lying_rpc::Liar::before(&world.direct_rpc, no_transactions).await;
        world.set_option(id, "--rpc", &endpoint.url);
        endpoints.insert(id, endpoint);
        world.start(id)?;
        world.adopt(id).await?;
    }
    let leader = world.leader(SOON).await?;
    let (follower, leaders_endpoint) = (3 - leader, &endpoints[&leader]);
    leaders_endpoint.lies(true);
    world.start(3)?;
    let unregistered = adopted_before_the_fork(&world, 3).await?;
    world.admitted(&[1, 2], 3, SOON).await?;

    // The leader seats node 3 on a chain that only the leader sees.
    let seated = world.fork().await?;
    let seated_chain = world.contract_on(&seated).await?;
    *leaders_endpoint.truth.lock().unwrap() = url(&seated);
    leaders_endpoint.lies(false);
    eventually(SOON, "the leader pauses writes", async || {
        ensure!(seated_chain.view().await?.seated_count == 3, "no seat");
        ensure!(refused_rosters(&world, &[follower]).await? > 0);
        ensure!(world.status(leader).await?["takes_writes"] == false);
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;

    // Node 3 sees the reorganisation last, so the leader's resent transaction reverts.
    let shorter = world.contract_on(&unregistered).await?.head().await?.number;
    let behind = seated_chain.head().await?.number.saturating_sub(shorter);
    mine(&unregistered, behind + 2).await?;
    for endpoint in endpoints.values() {
        *endpoint.truth.lock().unwrap() = url(&unregistered);
    }
    eventually(SOON, "the leader sees the reorganisation", async || {
        ensure!(world.status(leader).await?["total_active_nodes"] == 2);
        Ok(())
    })
    .await?;
    world.rpc.aim(unregistered.address());
    count(&world, 1).await
}

/// An endpoint that wants a price beyond reason, has an empty contract and loses every receipt; else it says the truth.
async fn liar(honest: String) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(async move {
        loop {
            let lie = async |call: String| {
                let answer =
                    |result: &str| format!("{{\"jsonrpc\":\"2.0\",\"id\":1,\"result\":{result}}}");
                let reported = |method: &str| call.contains(&format!("\"{method}\""));
                if reported("eth_maxPriorityFeePerGas") {
                    return ("200 OK", answer("\"0xffffffffffffffff\""));
                } else if reported("eth_call") {
                    return ("200 OK", answer("\"0x\""));
                } else if reported("eth_getTransactionReceipt") {
                    return ("200 OK", answer("null"));
                }
                let asked = crate::support::client()
                    .post(&honest)
                    .body(call)
                    .send()
                    .await;
                let text = async { asked?.text().await }.await;
                ("200 OK", text.unwrap_or_default())
            };
            // whoever hangs up is no concern of ours
            let _ = crate::support::web::asked(&listener, lie).await;
        }
    });
    Ok(url)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_works_although_one_of_three_endpoints_lies() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    let honest = world.rpc.url();
    let another = Proxy::start(honest.trim_start_matches("http://").parse()?).await?;
    for id in 1..=3 {
        let urls = format!("{},{honest},{}", liar(honest.clone()).await?, another.url());
        world.set_option(id, "--rpc", &urls);
        world.start(id)?;
    }
    for id in 1..=3 {
        world.adopt(id).await?;
    }
    world.leader(SOON).await?;
    count(&world, 5).await?;
    Ok(())
}
