//! Mutual attestation. A node that runs other software is rejected, with the failed check and both values, while the
//! others continue. Renewing evidence does not disrupt the cluster.

use crate::support::anvil::TestChain;
use crate::support::web::Receiver;
use crate::support::{Shape, World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use dstack_simulator::DEVELOPMENT_COMPOSE;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::time::{Duration, UNIX_EPOCH};

const SOON: Duration = Duration::from_secs(25);

/// What `asked` says of the evidence of `member`.
async fn standing(world: &World, asked: u64, member: u64) -> Result<Value> {
    let members = world.get(asked, "/members").await?;
    let all = members["members"].as_array().context("members")?;
    let found = all.iter().find(|m| m["token_id"] == member);
    Ok(found.with_context(|| format!("no member {member}: {members}"))?["evidence"].clone())
}

fn log(world: &World, id: u64) -> Result<String> {
    Ok(std::fs::read_to_string(&world.node(id).log)?)
}

/// `/members` and the log of `asked` say why `member` is kept out, with expected and found.
async fn kept_out(world: &World, asked: u64, member: u64, hashes: [&String; 2]) -> Result<()> {
    let words = format!("node {member} is NOT admitted");
    let (refused, line) = eventually(SOON, "it is judged, and that is said", async || {
        let refused = standing(world, asked, member).await?;
        ensure!(refused["standing"] == "refused", "{refused}");
        let log = log(world, asked)?;
        let line = log.lines().find(|line| line.contains(&words));
        let line = line.with_context(|| format!("node {asked} does not say it:\n{log}"))?;
        Ok((refused, line.to_owned()))
    })
    .await?;
    let reported = refused["verdict"].as_str().context("a verdict")?;
    for text in [reported, &line] {
        let both = hashes.iter().all(|hash| text.contains(*hash));
        ensure!(
            both && text.contains("compose hash"),
            "node {asked}: {text}"
        );
    }
    the_verdict_opens(world, asked, member, hashes).await
}

/// To the comparison that decided it; and its own to those that passed.
async fn the_verdict_opens(
    world: &World,
    asked: u64,
    member: u64,
    [ours, theirs]: [&String; 2],
) -> Result<()> {
    let checks = async |of: u64| {
        let verdict = world.get(asked, &format!("/members/{of}/verdict")).await?;
        let checks = verdict["checks"].as_array().cloned();
        checks.with_context(|| format!("no checks: {verdict}"))
    };
    let opened = checks(member).await?;
    let failed = opened.iter().find(|check| check["outcome"] == "failed");
    let failed = failed.context("a failed check")?;
    let has = |side: &str, hash: &str| failed[side].as_str().is_some_and(|it| it.contains(hash));
    let both = has("expected", ours) && has("found", theirs);
    ensure!(failed["name"] == "compose hash" && both, "{failed}");
    let own = checks(asked).await?;
    let passed = own.iter().filter(|check| check["outcome"] == "passed");
    ensure!(passed.count() > 10, "{own:?}");
    ensure!(own.iter().all(|check| check["outcome"] != "failed"));
    Ok(())
}

/// The rejected node names both peers and the failed check. Its own rejection of them does not hold them up.
async fn knows_why_it_is_rejected(world: &World, node: u64, hashes: [&String; 2]) -> Result<()> {
    let status = eventually(SOON, "both rejections arrive", async || {
        let status = world.status(node).await?;
        ensure!(status["rejected_by"][1].is_object(), "{status}");
        Ok(status)
    })
    .await?;
    for (at, peer) in [(0, 1), (1, 2)] {
        let rejection = &status["rejected_by"][at];
        assert_eq!(rejection["token_id"], peer);
        assert_eq!(rejection["check"], "compose hash");
        assert!(rejection["expected"].to_string().contains(hashes[0]));
        assert_eq!(rejection["found"], *hashes[1]);
        assert_eq!(world.status(peer).await?["missing"], json!([]));
    }
    for shown in [&status["summary"], &status["missing"][0]["found"]] {
        ensure!(shown.to_string().contains("compose hash"), "{status}");
    }
    Ok(())
}

/// By its name, so that it counts once however often it is asked for.
async fn the_first_increment(world: &World, asked: u64) -> Result<()> {
    let port = world.node(asked).http;
    let url = format!("http://127.0.0.1:{port}/increment?forward=true");
    let body = eventually(SOON, "an increment", async || {
        let wish = client().post(&url).header("idempotency-key", "first");
        let answer = wish.send().await?;
        let (code, body) = (answer.status().as_u16(), answer.json::<Value>().await?);
        ensure!(code == 200, "{code} {body}");
        Ok(body)
    })
    .await?;
    ensure!(body["new_value"] == 1, "{body}");
    Ok(())
}

/// An offer to whoever is kept out is refused, with the reason.
async fn no_trade(world: &World, asked: u64, with: u64) -> Result<()> {
    let wish = json!({"type": "sell", "with": with, "amount": 1});
    let url = format!("http://127.0.0.1:{}/trades", world.node(asked).http);
    let answer = client().post(url).json(&wish).send().await?;
    let (code, body) = (answer.status().as_u16(), answer.text().await?);
    ensure!(
        code >= 400 && body.contains("not admitted"),
        "{code} {body}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn node_with_another_compose_file_is_rejected_and_the_others_continue() -> Result<()> {
    let _turn = turn().await;
    let other = DEVELOPMENT_COMPOSE.replacen('{', "{\"features\":[],", 1);
    ensure!(other != DEVELOPMENT_COMPOSE);
    let hash = |text: &str| hex::encode(Sha256::digest(text));
    let (ours, theirs) = (hash(DEVELOPMENT_COMPOSE), hash(&other));
    let shape = Shape {
        composes: vec![(3, other)],
        ..Shape::of(3)
    };
    let mut world = World::shaped(TestChain::chosen()?, &shape).await?;
    for id in 1..=3 {
        world.start(id)?;
    }
    for id in 1..=3 {
        world.adopt(id).await?;
    }
    // the first two make a majority of the three seats, and the cluster goes on
    let world = world;
    let leader = eventually(SOON, "one of the first two leads", async || {
        for id in [1, 2] {
            let status = world.status(id).await?;
            if status["is_leader"] == true {
                return Ok(id);
            }
        }
        anyhow::bail!("nobody yet")
    })
    .await?;
    the_first_increment(&world, leader).await?;
    let follower = 3 - leader;
    eventually(SOON, "the follower applies it", async || {
        let counter = world.get(follower, "/counter").await?;
        ensure!(counter["value"] == 1, "{counter}");
        Ok(())
    })
    .await?;

    for (asked, peer) in [(1, 2), (2, 1)] {
        let fine = standing(&world, asked, peer).await?;
        let verdict = fine["verdict"].as_str().unwrap_or_default();
        ensure!(fine["standing"] == "admitted", "{fine}");
        ensure!(verdict.starts_with("SIMULATED"), "{fine}");
        kept_out(&world, asked, 3, [&ours, &theirs]).await?;
    }
    no_trade(&world, leader, 3).await?;
    // its frames go on arriving, and go on being refused; it leads nobody
    let refused = |status: &Value| status["frames"]["refused"]["unattested"].as_u64();
    let before = refused(&world.status(leader).await?).unwrap_or(0);
    eventually(SOON, "its frames are refused", async || {
        let status = world.status(leader).await?;
        let more = refused(&status).is_some_and(|count| count > before + 2);
        ensure!(more, "{before}: {}", status["frames"]["refused"]);
        Ok(())
    })
    .await?;
    let third = world.status(3).await?;
    ensure!(
        third["counter_value"] == 0 && third["is_leader"] == false,
        "{third}"
    );
    knows_why_it_is_rejected(&world, 3, [&ours, &theirs]).await?;
    // it keeps the others out for the same reason, the other way round
    eventually(SOON, "it judges them, too", async || {
        let mutual = standing(&world, 3, 1).await?;
        ensure!(mutual["standing"] == "refused", "{mutual}");
        Ok(())
    })
    .await
}

/// Members of different apps do not share the secret that seals datagrams.
#[tokio::test(flavor = "multi_thread")]
async fn members_of_different_apps_communicate_only_over_links() -> Result<()> {
    let _turn = turn().await;
    let other = DEVELOPMENT_COMPOSE.replacen('{', "{\"features\":[],", 1);
    let shape = Shape {
        composes: vec![(3, other.clone())],
        apps_apart: true,
        ..Shape::of(3)
    };
    let mut world = World::shaped(TestChain::chosen()?, &shape).await?;
    let texts = [DEVELOPMENT_COMPOSE, &other].map(|text| hex::encode(Sha256::digest(text)));
    // an app is named after its first text
    let policy = format!(
        "same_as_own = true\ncompose_hashes = {texts:?}\napp_ids = {:?}\n",
        texts.clone().map(|hash| hash[..40].to_owned())
    );
    let file = world.dir.path().join("policy.toml");
    std::fs::write(&file, policy)?;
    world.add_options(&["--policy", &file.display().to_string()]);
    world.run().await?;
    let leader = world.leader(SOON).await?;
    let (code, body) = world.increment(leader).await?;
    ensure!(code == 200, "{code} {body}");
    world.all_count(1, SOON).await?;
    let wish = json!({"type": "sell", "with": 3, "amount": 1});
    let url = format!("http://127.0.0.1:{}/trades", world.node(1).http);
    let answer = client().post(url).json(&wish).send().await?;
    let (code, body) = (answer.status(), answer.text().await?);
    ensure!(code == 200, "{code} {body}\n{}", world.logs());
    let frames = eventually(SOON, "frames of both kinds", async || {
        let frames = world.status(3).await?["frames"].clone();
        ensure!(frames["refused"]["seal"].as_u64() > Some(0), "{frames}");
        ensure!(
            frames["by_way"]["link"]["HEARTBEAT"].as_u64() > Some(0),
            "{frames}"
        );
        Ok(frames)
    })
    .await?;
    ensure!(
        frames["by_way"]["multicast"]["HEARTBEAT"]
            .as_u64()
            .unwrap_or(0)
            == 0,
        "{frames}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_joiner_with_rejected_evidence_does_not_become_a_voter() -> Result<()> {
    let _turn = turn().await;
    let other = DEVELOPMENT_COMPOSE.replacen('{', "{\"features\":[],", 1);
    let shape = Shape {
        founders: 2,
        composes: vec![(3, other)],
        ..Shape::of(4)
    };
    let mut world = World::shaped(TestChain::chosen()?, &shape).await?;
    for id in [1, 2] {
        world.start(id)?;
        world.adopt(id).await?;
    }
    world.leader(SOON).await?;
    // the third comes first, the fourth is honest: it is seated, so there was time for both
    for id in [3, 4] {
        world.start(id)?;
        world.adopt(id).await?;
    }
    let seats = eventually(
        Duration::from_secs(30),
        "the fourth is seated",
        async || {
            let view = world.chain.view().await?;
            let seated = |id| view.member(synod_wire::Token(id)).is_some_and(|m| m.seated);
            ensure!(seated(4), "{} seats", view.seated_count);
            Ok((view.seated_count, seated(3)))
        },
    )
    .await
    .with_context(|| world.logs())?;
    ensure!(seats == (3, false), "seats: {seats:?}");
    eventually(SOON, "it is judged", async || {
        let refused = standing(&world, 1, 3).await?;
        ensure!(refused["standing"] == "refused", "{refused}");
        Ok(())
    })
    .await
}

/// (evidence hash, incarnation, end of the registration) of every member, as the contract has them.
async fn registered(world: &World) -> Result<Vec<(String, u64, u64)>> {
    let view = world.chain.view().await?;
    let of = |m: &synod_wire::Member| (m.evidence_hash.to_string(), m.incarnation.0, m.expires_at);
    Ok(view.members.iter().map(of).collect())
}

/// The document that everybody can fetch is the one on the contract, and the peer admits it.
async fn admitted_as_registered(world: &World, id: u64, peer: u64) -> Result<()> {
    let url = format!("http://127.0.0.1:{}/evidence", world.node(id).http);
    eventually(SOON, "the renewed document is admitted", async || {
        // the next renewal may come while the peer still judges this one
        let document = client().get(&url).send().await?.bytes().await?;
        let hash = hex::encode(Sha256::digest(&document));
        let shown = standing(world, peer, id).await?;
        let registered = shown["hash"].as_str().context("a hash")?;
        ensure!(shown["standing"] == "admitted", "{shown}");
        ensure!(registered.ends_with(&hash), "{hash}: {shown}");
        Ok(())
    })
    .await
}

async fn increments(world: &World, leader: u64) -> Result<()> {
    eventually(SOON, "the leader commits a write", async || {
        let (code, body) = world.increment(leader).await?;
        ensure!(code == 200, "{code} {body}");
        Ok(())
    })
    .await
}

/// How often somebody was not heard whom all had admitted: a machine that stalls elects.
fn silences(world: &World) -> Result<usize> {
    let logs = (1..=3).map(|id| log(world, id));
    let logs = logs.collect::<Result<Vec<_>>>()?.concat();
    let dropped = logs.contains("no longer admitted");
    Ok(if dropped {
        0
    } else {
        logs.matches("SUSPECTED").count()
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn evidence_renews_without_disruption_and_failure_warns_before_expiry() -> Result<()> {
    let _turn = turn().await;
    const LIFETIME_S: u64 = 20;
    let shape = Shape {
        lifetime_s: LIFETIME_S,
        ..Shape::of(3)
    };
    let mut world = World::shaped(TestChain::chosen()?, &shape).await?;
    let receiver = Receiver::start(world.dir.path()).await?;
    world.nodes[0].args.extend(receiver.options());
    (1..=3).try_for_each(|id| world.start(id))?;
    for id in 1..=3 {
        world.adopt(id).await?;
    }
    world.leader(SOON).await?;
    let before = silences(&world)?;
    let (first, term) = (registered(&world).await?, world.chain.view().await?.term);
    eventually(SOON, "everybody has renewed", async || {
        let now = registered(&world).await?;
        for ((was, now), id) in first.iter().zip(&now).zip(1..) {
            ensure!(was.0 != now.0 && now.2 > was.2, "node {id} is at {now:?}");
            ensure!(was.1 == now.1, "node {id}: another incarnation: {now:?}");
        }
        Ok(())
    })
    .await?;
    for id in 1..=3 {
        admitted_as_registered(&world, id, id % 3 + 1).await?;
    }
    let view = world.chain.view().await?;
    ensure!(
        view.term == term || silences(&world)? > before,
        "nobody was elected anew: {}",
        view.term
    );
    let leader = world.leader(SOON).await?;
    increments(&world, leader).await?;

    // without the chain nobody renews: said beforehand, and again when it has happened; nobody else is stopped by it
    world.rpc.switch(false);
    let patience = Duration::from_secs(LIFETIME_S + 15);
    for (words, what) in [
        ("this node loses its vote at", "it is said beforehand"),
        ("this node has NO VOTE since", "the end is said"),
    ] {
        eventually(patience, what, async || {
            for id in 1..=3 {
                ensure!(
                    log(&world, id)?.contains(words),
                    "node {id} does not say it"
                );
            }
            Ok(())
        })
        .await?;
    }
    let told = receiver.hears(&world, 1, "attestation_expires").await?;
    ensure!(told["about"] == 1, "{told}");
    increments(&world, leader).await?;

    // The contract accepts a renewal through the last second, and may have mined one whose receipt node 1 never saw.
    eventually(patience, "the registrations have expired", async || {
        let expires_at = registered(&world)
            .await?
            .iter()
            .fold(0, |last, it| it.2.max(last));
        ensure!(UNIX_EPOCH.elapsed()?.as_secs() > expires_at, "{expires_at}");
        Ok(())
    })
    .await?;
    two_register_again_while_the_third_is_dead(&mut world, leader)
        .await
        .with_context(|| world.logs())
}

async fn two_register_again_while_the_third_is_dead(world: &mut World, leader: u64) -> Result<()> {
    let (follower, dead) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    world.kill(dead)?;
    world.rpc.switch(true);
    for id in [leader, follower] {
        eventually(
            SOON,
            "the node serves under a new registration",
            async || {
                let status = world.status(id).await?;
                ensure!(
                    status["incarnation"] == 2
                        && status["phase"] == "serving"
                        && status["cold_starts"] == 0,
                    "{status}"
                );
                Ok(())
            },
        )
        .await?;
    }
    increments(world, world.leader(SOON).await?).await?;
    // A trade and its receipt need the new keys in the ledger, the log and the evidence of both nodes.
    for (id, with) in [(leader, follower), (follower, leader)] {
        let url = format!("http://127.0.0.1:{}/trades", world.node(id).http);
        let order = json!({ "type": "sell", "with": with, "amount": 1 });
        let trade: Value = client().post(url).json(&order).send().await?.json().await?;
        ensure!(trade["trade"]["status"] == "settled", "{trade}");
        let path = format!(
            "/receipts/trades/{}",
            trade["trade"]["id"].as_str().context("id")?
        );
        // The follower's link to the leader may still wait for its next attempt, and the node then answers 503.
        let receipt = eventually(SOON, "a receipt", async || world.get(id, &path).await).await?;
        ensure!(
            receipt["evidence"].as_array().map(Vec::len) == Some(2),
            "{receipt}"
        );
    }
    Ok(())
}
