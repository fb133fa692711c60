//! Members with a round trip of 200 ms and the timing of `app-compose.yaml`. `SYNOD_ONE_WAY_MS` sets another delay.

use crate::network::partitions::{check_agreement, count, led_with, led_without};
use crate::support::class::Class;
use crate::support::lan::Lan;
use crate::support::switch::NetworkFaults;
use crate::support::{eventually, turn_alone};
use anyhow::{Context, Result, bail, ensure};
use std::time::Duration;

const LONG: Duration = Duration::from_secs(30);
/// Host 1 has the chain: the nodes are 2, 3 and 4.
const HIGHEST: u64 = 4;
/// There and back takes 200 ms, and up to a tenth more or less.
const FAR: NetworkFaults = NetworkFaults {
    delay_ms: 100,
    jitter_ms: 10,
    loss: 0,
    duplicate: 0,
    late: 0,
};

/// As options of a node.
fn as_deployed() -> Result<Vec<String>> {
    let compose = include_str!("../../../app-compose.yaml");
    let mut options = vec!["--no-preempt".to_owned(), "--fast-elections".to_owned()];
    for name in [
        "heartbeat-interval",
        "heartbeat-timeout",
        "election-timeout",
        "transport",
    ] {
        let set = format!("{name} = ");
        let mut lines = compose.lines().map(str::trim);
        let value = lines.find_map(|line| line.strip_prefix(&set));
        options.extend([
            format!("--{name}"),
            value.context(name)?.trim_matches('"').to_owned(),
        ]);
    }
    Ok(options)
}

/// A majority has to answer a heartbeat for it, and no entry does that in its place.
async fn all_read(class: &Class, value: u64) -> Result<()> {
    for node in class.nodes.keys() {
        eventually(LONG, "a fresh read", async || {
            let read = class.get(*node, "/counter?consistency=linearizable").await;
            ensure!(read?["value"] == value, "node {node} has not {value}");
            Ok(())
        })
        .await
        .with_context(|| class.logs())?;
    }
    Ok(())
}

/// People ask for an election until the highest id has won one: a leader hands over to it if it keeps up.
async fn handed_over(class: &Class) -> Result<()> {
    eventually(LONG, "the highest id leads", async || {
        let leader = class.led().await?;
        if leader == HIGHEST {
            return Ok(());
        }
        let (_, answer) = class.ask(leader, "POST", "/election", None).await?;
        bail!("node {leader} leads, and says {answer}")
    })
    .await
    .with_context(|| class.logs())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn distant_members_write_read_and_replace_their_leader() -> Result<()> {
    let _turn = turn_alone().await;
    let options = as_deployed()?;
    let Some((mut class, _)) = led_with(3, 0, &options).await? else {
        return Ok(());
    };
    handed_over(&class).await?;
    let delay_ms = std::env::var("SYNOD_ONE_WAY_MS").map_or(Ok(FAR.delay_ms), |ms| ms.parse())?;
    class
        .lan
        .network_faults(1, &NetworkFaults { delay_ms, ..FAR })?;
    assert_eq!(count(&class, HIGHEST).await?, 1);
    all_read(&class, 1).await?;
    class.kill(HIGHEST).await?;
    let next = led_without(&class, HIGHEST).await?;
    assert_eq!(count(&class, next).await?, 2);
    class.join(HIGHEST, &options)?;
    check_agreement(&class, 2).await?;
    all_read(&class, 2).await?;
    handed_over(&class).await?;
    assert_eq!(count(&class, HIGHEST).await?, 3);
    all_read(&class, 3).await
}

/// The contract's term, which counts every paid election.
async fn term(class: &Class, node: u64) -> Result<u64> {
    let status = class.get(node, "/status").await?;
    status["log_term"]["term"].as_u64().context("log_term")
}

/// The default options, and 200 ms each way between all hosts, the chain's included.
#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn distant_members_bootstrap_write_read_and_fail_over_in_one_election() -> Result<()> {
    let _turn = turn_alone().await;
    let Some(lan) = Lan::on_switch(4)? else {
        return Ok(());
    };
    lan.network_faults(
        1,
        &NetworkFaults {
            delay_ms: 200,
            ..FAR
        },
    )?;
    let mut class = Class::start(lan)?;
    // Host 1 has the chain. Preemption would add an election on purpose.
    for node in 2..=4 {
        class.join(node, &["--no-preempt".to_owned()])?;
    }
    let leader = eventually(2 * LONG, "a first leader", async || class.led().await).await?;
    let first = term(&class, leader).await?;
    for value in 1..=3 {
        assert_eq!(count(&class, leader).await?, value);
    }
    all_read(&class, 3).await?;
    ensure!(
        check_agreement(&class, 3).await? == leader,
        "{}",
        class.logs()
    );
    class.kill(leader).await?;
    let next = led_without(&class, leader).await?;
    assert_eq!(count(&class, next).await?, 4);
    all_read(&class, 4).await?;
    let terms = [first, term(&class, next).await?];
    ensure!(terms == [1, 2], "terms {terms:?}\n{}", class.logs());
    Ok(())
}

/// The shipped transport is TCP, which stalls for much longer than the shipped timeout under such loss.
#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn packet_loss_between_distant_members_causes_no_election() -> Result<()> {
    let _turn = turn_alone().await;
    let options = as_deployed()?;
    let Some((class, leader)) = crate::faults::cluster_on_switch(3, &options).await? else {
        return Ok(());
    };
    count(&class, leader).await?;
    let before = class.get(leader, "/status").await?["log_term"].clone();
    class.lan.network_faults(
        1,
        &NetworkFaults {
            delay_ms: 50,
            loss: 20,
            ..NetworkFaults::default()
        },
    )?;
    let began = std::time::Instant::now();
    while began.elapsed().as_secs() < 120 {
        count(&class, leader).await?;
    }
    assert!(class.lan.tally()?.lost > 500);
    assert_eq!(
        class.get(leader, "/status").await?["log_term"],
        before,
        "{}",
        class.logs()
    );
    Ok(())
}
