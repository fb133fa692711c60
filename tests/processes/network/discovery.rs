//! Nodes on several machines: discovery, the paths of frames, a node without the class code, and one token on two
//! machines.

use crate::support::class::Class;
use crate::support::gateway::{DOMAIN, Gateway};
use crate::support::lan::Lan;
use crate::support::{eventually, turn};
use anyhow::{Context, Result, ensure};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(60);
const SOON: Duration = Duration::from_secs(20);

/// One class for all of them; each story says which one failed, and begins with what the one before has left.
#[tokio::test(flavor = "multi_thread")]
async fn three_machines_trade_through_faults() -> Result<()> {
    let _turn = turn().await;
    let Some(lan) = Lan::new(4)? else {
        return Ok(());
    };
    for host in 1..=4 {
        // whoever joined the group by its routes would hear itself alone: a node names its interface
        let to_itself = ["ip", "route", "replace", "224.0.0.0/4", "dev", "lo"];
        lan.run(host, &to_itself)?;
    }
    let mut class = Class::start(lan)?;
    // else whoever has the highest id would take over after a while, in the middle of a story
    let stays = ["--no-preempt".to_owned()];
    for node in 1..=3 {
        class.join(node, &stays)?;
    }
    let done = three_machines_find_each_other_elect_trade_and_count(&class).await;
    done.context("three machines find each other")?;
    let done = without_any_datagram_frames_go_over_the_link(&class).await;
    done.context("without any datagram")?;
    let done = one_number_on_two_machines_the_newer_wins_and_both_say_so(&mut class).await;
    done.context("one number on two machines")
}

async fn three_machines_find_each_other_elect_trade_and_count(class: &Class) -> Result<()> {
    let leader = class.led().await?;
    class.sell(1, 3, 30).await?;
    class.all_have(&[70_000, 100_000, 130_000]).await?;
    class.increment(leader).await?;
    let [multicast, _, _] = class.ways(3, "TRADE_REQUEST").await?;
    ensure!(
        multicast > 0,
        "discovery and trade are multicast on a LAN that carries it"
    );

    // a fourth machine: without the code, and with a code of another class
    let nobody = class.command(4, 4, "node4", &[]).output()?;
    let why = String::from_utf8_lossy(&nobody.stderr).into_owned();
    ensure!(
        nobody.status.code() == Some(1) && why.contains("class code"),
        "{:?} {why}",
        nobody.status
    );
    let other = [
        "--class".to_owned(),
        "babab-babab-babab-babab-babab".to_owned(),
    ];
    let stranger = class.command(4, 4, "node4", &other).output()?;
    let why = String::from_utf8_lossy(&stranger.stderr).into_owned();
    ensure!(
        stranger.status.code() == Some(1) && why.contains("class"),
        "{:?} {why}",
        stranger.status
    );
    ensure!(
        class.get(1, "/members").await?["total_active"] == 3,
        "nobody else came in"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_multicast_named_peers_find_each_other() -> Result<()> {
    let _turn = turn().await;
    let Some(lan) = Lan::new(3)? else {
        return Ok(());
    };
    for host in 1..=3 {
        lan.drop_multicast(host)?;
    }
    let mut class = Class::start(lan)?;
    for node in 1..=3_u64 {
        let peers: Vec<String> = (1..=3)
            .filter(|n| *n != node)
            .map(|n| format!("{n}:10.77.0.{n}"))
            .collect();
        let options = [
            "--peers".to_owned(),
            peers.join(","),
            "--nodes".to_owned(),
            "1,2,3".to_owned(),
        ];
        class.join(node, &options)?;
    }
    let leader = class.led().await?;
    class.sell(1, 3, 30).await?;
    class.all_have(&[70_000, 100_000, 130_000]).await?;
    class.increment(leader).await?;
    let [multicast, unicast, _] = class.ways(3, "TRADE_REQUEST").await?;
    ensure!(
        multicast == 0 && unicast > 0,
        "{multicast} by multicast, {unicast} by unicast"
    );
    Ok(())
}

/// As behind dstack's gateway, which forwards TLS and nothing else: from the first moment on no datagram passes.
#[tokio::test(flavor = "multi_thread")]
async fn members_discover_elect_and_trade_without_udp() -> Result<()> {
    let _turn = turn().await;
    let Some(lan) = Lan::new(3)? else {
        return Ok(());
    };
    for host in 1..=3 {
        lan.drop_udp(host)?;
    }
    let mut class = Class::start(lan)?;
    for (node, transport) in [(1, "link"), (2, "auto"), (3, "link")] {
        class.join(node, &["--transport".to_owned(), transport.to_owned()])?;
    }
    let leader = class.led().await?;
    class.sell(1, 3, 30).await?;
    class.all_have(&[70_000, 100_000, 130_000]).await?;
    class.increment(leader).await?;
    for node in 1..=3 {
        let [multicast, unicast, link] = class.ways(node, "HEARTBEAT").await?;
        ensure!(
            multicast + unicast == 0 && link > 0,
            "node {node}: {multicast} by multicast, {unicast} by unicast, {link} by link"
        );
    }
    Ok(())
}

/// Three guests behind one gateway: one address and one port for all, told apart by the name in the TLS handshake. Names are
/// resolved over TCP, so that really no datagram passes.
#[tokio::test(flavor = "multi_thread")]
async fn members_behind_a_gateway_connect_by_host_name() -> Result<()> {
    let _turn = turn().await;
    let Some(lan) = Lan::new(4)? else {
        return Ok(());
    };
    for host in 1..=4 {
        lan.drop_udp(host)?;
    }
    let gateway = Gateway::start(&lan, 4)?;
    let mut class = Class::start(lan)?;
    class.resolver = Some(gateway.resolver(class.dir.path())?);
    for node in 1..=3 {
        let options = ["--transport", "link", "--gateway", DOMAIN].map(str::to_owned);
        class.join(node, &options)?;
    }
    let leader = class.led().await?;
    class.sell(1, 3, 30).await?;
    class.all_have(&[70_000, 100_000, 130_000]).await?;
    class.increment(leader).await?;
    for node in 1..=3 {
        let instance = class.get(node, "/status").await?["instance_id"].clone();
        let instance = instance.as_str().context("an instance")?;
        let name = format!("{}-{}s.{DOMAIN}", instance, 6_000 + node);
        let members = class.get(leader, "/members").await?;
        let members = members["members"].as_array().context("members")?;
        let published = members
            .iter()
            .any(|m| m["endpoint"] == format!("{name}:443"));
        ensure!(published, "{name} is not in {members:?}");
        ensure!(
            gateway.asked(&name) > 0,
            "nobody reached {name} through the gateway"
        );
    }
    Ok(())
}

/// How many frames of this kind came to a node, as datagrams and over links.
async fn arrived(class: &Class, node: u64, kind: &str) -> Result<(u64, u64)> {
    let [multicast, unicast, link] = class.ways(node, kind).await?;
    Ok((multicast + unicast, link))
}

async fn without_any_datagram_frames_go_over_the_link(class: &Class) -> Result<()> {
    let have = class.balances(1).await?;
    class.sell(1, 2, 1).await?;
    class
        .all_have(&[have[0] - 1_000, have[1] + 1_000, have[2]])
        .await?;
    for host in 1..=3 {
        class.lan.drop_udp(host)?;
    }
    // only now: until then one may come that was said twice
    let mut requests = Vec::new();
    for node in [2, 3] {
        requests.push(arrived(class, node, "TRADE_REQUEST").await?);
    }
    let (_, confirms) = arrived(class, 2, "TRADE_CONFIRM").await?;
    class.sell(1, 3, 30).await?;
    class
        .all_have(&[have[0] - 31_000, have[1] + 1_000, have[2] + 30_000])
        .await?;
    for (node, (datagrams, link)) in (2..).zip(&requests) {
        // the log may be faster than what is said to everybody
        eventually(SOON, "requests come over the link", async || {
            let now = arrived(class, node, "TRADE_REQUEST").await?;
            ensure!(now.1 > *link, "node {node}: no request over the link");
            Ok(())
        })
        .await?;
        let (now, _) = arrived(class, node, "TRADE_REQUEST").await?;
        ensure!(now == *datagrams, "node {node}: a datagram came through");
    }
    eventually(SOON, "so does the answer", async || {
        // Node 3 may have answered before it changed to the link, and it does not repeat a settled trade's answer.
        class.sell(1, 3, 1).await?;
        let (_, now) = arrived(class, 2, "TRADE_CONFIRM").await?;
        ensure!(now > confirms, "node 2: no answer over the link");
        Ok(())
    })
    .await?;
    // and back
    for host in 1..=3 {
        class.lan.allow_udp(host)?;
    }
    eventually(SOON, "datagrams are used again", async || {
        class.sell(2, 1, 1).await?;
        let (now, _) = arrived(class, 3, "TRADE_REQUEST").await?;
        ensure!(now > requests[1].0, "still by link only");
        Ok(())
    })
    .await
}

async fn one_number_on_two_machines_the_newer_wins_and_both_say_so(
    class: &mut Class,
) -> Result<()> {
    let mut older = class.nodes.remove(&2).context("node 2")?;
    class.join_on(2, 4, "node2b", &[])?;
    let status = eventually(LONG, "the older one stops", async || {
        older.child.try_wait()?.context("it still runs")
    })
    .await
    .with_context(|| class.logs())?;
    ensure!(status.code() == Some(1), "{status}");
    let node_log = |home: &str| -> Result<String> {
        let own = class.dir.path().join(home).join("node.log");
        let outer = std::fs::read_to_string(class.log(home)).unwrap_or_default();
        Ok(outer + &std::fs::read_to_string(own).unwrap_or_default())
    };
    let told = node_log("node2")?;
    ensure!(
        told.contains("incarnation 2 of token 2 has registered from 10.77.0.4"),
        "{told}"
    );
    class.led().await?;
    let told = node_log("node2b")?;
    ensure!(
        told.contains("an older process of node 2 (incarnation 1) via"),
        "{told}"
    );
    let have = class.balances(1).await?;
    class.sell(1, 2, 1).await?;
    class
        .all_have(&[have[0] - 1_000, have[1] + 1_000, have[2]])
        .await
}
