//! A compromised leader logs trades that nobody has agreed to. Each node validates an entry when it applies it, so no
//! credits move, and the followers keep the evidence.

use crate::support::liar::{Inside, Turncoat};
use crate::support::{World, client, client_for, eventually, turn};
use anyhow::{Context, Result, ensure};
use futures_util::future::try_join_all;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;
use synod_counter::{Alarm, Command, Response};
use synod_ledger::Settlement;
use synod_log::{Outcome, Proposal};
use synod_net::udp::{Datagram, Udp, UdpSettings};
use synod_wire::batch::{Batch, is_batch};
use synod_wire::signed::{Opener, Sessions, Windows};
use synod_wire::trade::{Answer, Reply};
use synod_wire::{ChainView, Incarnation, Offer, SessionPublic, Token, TradeId, Wh};
use tokio::sync::mpsc;

const SOON: Duration = Duration::from_secs(60);
/// The highest leads.
const TURNCOAT: u64 = 3;
/// One trade among so many datagrams; at rest three nodes say thirty a second.
const DATAGRAMS_MAX: usize = 2_000;

/// Whose frames count, as the contract shows it.
struct Listed(ChainView);

impl Sessions for Listed {
    fn session(&self, token: Token) -> Option<(Incarnation, SessionPublic)> {
        let member = self.0.member(token)?;
        Some((member.incarnation, member.session))
    }
}

/// Nodes 1 and 2 are honest processes, and node 3 leads them.
async fn led_by_a_turncoat() -> Result<(World, Turncoat)> {
    let mut world = World::new(3).await?;
    for node in [1, 2] {
        // a machine that stalls elects nobody
        let patient = ["--heartbeat-timeout", "5"].map(str::to_owned);
        world.nodes[node as usize - 1].args.extend(patient);
        world.start(node)?;
    }
    let turncoat = Turncoat::start(&world, TURNCOAT)?;
    try_join_all((1..=3).map(|node| world.adopt(node))).await?;
    // whoever was there first may lead first; then people ask for an election
    eventually(SOON, "the turncoat is in office", async || {
        let leader = world.leader(SOON).await?;
        if leader != TURNCOAT {
            let url = format!("http://127.0.0.1:{}/election", world.node(leader).http);
            client().post(&url).send().await?;
        }
        let status = world.status(TURNCOAT).await?;
        ensure!(status["takes_writes"] == true, "{}", status["summary"]);
        Ok(())
    })
    .await?;
    world.all_speak(SOON).await?;
    Ok((world, turncoat))
}

/// The next trade that both sides sign, as whoever runs the app reads it on the network.
async fn overheard(
    heard: &mut mpsc::Receiver<Datagram>,
    turncoat: &Turncoat,
    inside: &Inside,
    listed: &Listed,
) -> Result<Batch> {
    let member = Opener {
        cluster: turncoat.config.cluster(),
        me: Token(TURNCOAT),
    };
    for _ in 0..DATAGRAMS_MAX {
        let datagram = tokio::time::timeout(SOON, heard.recv()).await?;
        let bytes = datagram.context("the socket is open")?.bytes;
        let group = &inside.identity.group;
        // what is for another member alone is not read
        let Ok(frame) = member.decrypt(&bytes, group, listed, &Windows::default()) else {
            continue;
        };
        if is_batch(&frame) {
            let opened = member.open_batch(&frame, listed)?;
            if opened.batch().answerer().is_some() {
                return Ok(opened.batch().clone());
            }
        }
    }
    anyhow::bail!("expected a TRADE_CONFIRM among {DATAGRAMS_MAX} datagrams, found none")
}

/// With both sides' own signatures, for more credits, as if it were another one.
fn altered(genuine: &Batch) -> Result<Batch> {
    let mut bytes = genuine.encode();
    // The second lowest byte of the first sequence, and the high byte of the first amount.
    bytes[22] += 1;
    bytes[44] += 1;
    let altered = Batch::decode(&bytes)?;
    let (before, after) = (genuine.offers()[0], altered.offers()[0]);
    ensure!(
        after.id != before.id && after.amount > before.amount,
        "{after:?}"
    );
    Ok(altered)
}

/// The proposer of that trade sells the turncoat half of what it has left, and knows nothing of it. The buyer's own signature is good.
fn invented(genuine: &Offer, turncoat: &Turncoat, inside: &Inside) -> Settlement {
    let (cluster, key) = (turncoat.config.cluster(), &inside.identity.session);
    let offer = Offer {
        id: TradeId {
            sequence: genuine.id.sequence + 2_000,
            ..genuine.id
        },
        with: Token(TURNCOAT),
        amount: Wh(45_000),
        ..*genuine
    };
    let yes = Answer::sign(cluster, key, &offer, Incarnation(1), Reply::Accepted);
    Settlement {
        offer,
        offered: offer.sign(cluster, key),
        answer: Some(yes),
    }
}

async fn have(world: &World, wh: [u64; 3]) -> Result<()> {
    eventually(SOON, &format!("balances {wh:?} everywhere"), async || {
        for node in 1..=3 {
            let shown = world.get(node, "/balances").await?;
            let list = shown["balances"].as_array().into_iter().flatten();
            let found: Vec<&Value> = list.map(|b| &b["balance_wh"]).collect();
            ensure!(json!(found) == json!(wh), "node {node}: {shown}");
        }
        Ok(())
    })
    .await
}

/// Node 1 sells node 2 ten credits.
async fn sell(world: &World) -> Result<()> {
    let url = format!("http://127.0.0.1:{}/trades", world.node(1).http);
    let wish = json!({"type": "sell", "with": 2, "amount": 10});
    let answer = client_for(SOON).post(url).json(&wish).send().await?;
    let (code, reported) = (answer.status(), answer.text().await?);
    ensure!(code == 200, "{code} {reported}");
    Ok(())
}

/// It names the entries, has them as proof, counts them, and says who led.
async fn raises_alarms(world: &World, node: u64, proofs: &[Alarm]) -> Result<()> {
    let page = world.get(node, "/proofs").await?;
    let status = world.status(node).await?;
    for Alarm {
        index,
        entry,
        bytes,
        ..
    } in proofs
    {
        let found = &page["alarms"][index.to_string()];
        ensure!(!bytes.is_empty() && *found == hex::encode(bytes), "{page}");
        let named = format!("entry {index} ({entry}) is a no-op");
        let mut alarms = status["alarms"].as_array().into_iter().flatten();
        let names = |alarm: &Value| alarm.as_str().is_some_and(|it| it.starts_with(&named));
        ensure!(alarms.any(names), "{}", status["alarms"]);
    }
    ensure!(
        status["log"]["skipped"] == proofs.len(),
        "{}",
        status["log"]
    );
    let url = format!("http://127.0.0.1:{}/metrics", world.node(node).http);
    let metrics = client().get(url).send().await?.text().await?;
    let counted = format!(
        "synod_alarms_total{{kind=\"wrong_trade\"}} {}",
        proofs.len()
    );
    ensure!(metrics.contains(&counted), "{metrics}");
    let told = std::fs::read_to_string(&world.node(node).log)?;
    let led = format!("Node {TURNCOAT} was the leader when");
    ensure!(told.contains(&led), "nobody was told who led");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forged_trades_of_a_leader_move_nothing_and_followers_keep_the_proof() -> Result<()> {
    let _turn = turn().await;
    let (world, mut turncoat) = led_by_a_turncoat().await?;
    let inside = turncoat.inside().await?;
    let network = Udp::bind(UdpSettings {
        group: turncoat.config.group,
        interface: turncoat.config.interface,
        unicast: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 0),
    })?;
    let mut heard = network.receive();
    let listed = Listed(world.chain.view().await?);
    sell(&world).await?;
    have(&world, [90_000, 110_000, 100_000]).await?;
    let genuine = overheard(&mut heard, &turncoat, &inside, &listed).await?;
    let mut proofs = Vec::new();
    let log = inside.replica.clone();
    for (lie, entry) in [
        (Command::SettleBatches(vec![altered(&genuine)?]), "Batch"),
        (
            Command::Settle(invented(&genuine.offers()[0], &turncoat, &inside)),
            "Settle",
        ),
    ] {
        let alarm = match log.propose(Proposal::Command(lie), SOON).await?.outcome {
            Outcome::Applied(Response::Refused(alarm)) => alarm,
            other => anyhow::bail!("it took effect: {other:?}"),
        };
        ensure!(alarm.entry == entry, "{alarm}");
        proofs.push(alarm);
    }
    for node in [1, 2] {
        eventually(SOON, &format!("node {node} raises alarms"), async || {
            raises_alarms(&world, node, &proofs).await
        })
        .await
        .with_context(|| world.logs())?;
    }
    have(&world, [90_000, 110_000, 100_000]).await?;
    // what is agreed still settles, whoever leads
    sell(&world).await?;
    have(&world, [80_000, 120_000, 100_000]).await?;
    turncoat.end().await
}
