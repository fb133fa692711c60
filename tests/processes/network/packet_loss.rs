//! The leader stays while a fifth of all frames is lost. `SYNOD_LOSS_S` sets the minimum duration in seconds.
//! With `SYNOD_AS_DEPLOYED=1`, the nodes use the timing and transport of `app-compose.yaml`.

use crate::network::partitions::{check_agreement, count, led_with};
use crate::support::class::Class;
use crate::support::switch::NetworkFaults;
use crate::support::turn_alone;
use anyhow::{Context, Result, ensure};
use std::time::Instant;

async fn term(class: &Class, node: u64) -> Result<u64> {
    let status = class.get(node, "/status").await?;
    status["log_term"]["term"].as_u64().context("log_term")
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = ".ci/release soak"]
async fn a_leader_stays_while_a_fifth_of_all_frames_is_lost() -> Result<()> {
    let _turn = turn_alone().await;
    // else whoever has the highest id would take over after a while
    let stays = match std::env::var_os("SYNOD_AS_DEPLOYED") {
        Some(_) => crate::network::latency::as_deployed()?,
        None => vec!["--no-preempt".to_owned()],
    };
    let Some((class, leader)) = led_with(3, 0, &stays).await? else {
        return Ok(());
    };
    let before = term(&class, leader).await?;
    let network_faults = NetworkFaults {
        delay_ms: 4,
        jitter_ms: 3,
        loss: 20,
        duplicate: 5,
        late: 5,
    };
    class.lan.network_faults(20, &network_faults)?;
    let started = Instant::now();
    let at_least = std::env::var("SYNOD_LOSS_S").map_or(0, |s| s.parse().expect("seconds"));
    let (mut value, mut trades) = (0, 0);
    // everybody sells as often as he buys, but for one last sale of node 2 to node 3
    while trades % 3 != 1 || trades < 10 || started.elapsed().as_secs() < at_least {
        for _ in 0..5 {
            value = count(&class, leader).await?;
        }
        let (at, with) = [(2, 3), (3, 4), (4, 2)][trades % 3];
        class.sell(at, with, 1).await?;
        trades += 1;
        ensure!(
            term(&class, leader).await? == before,
            "the leader changed\n{}",
            class.logs()
        );
    }
    let told = format!(
        "patience: {value} increments and {trades} trades in {:.1?}, 0 elections: {:?}",
        started.elapsed(),
        class.lan.tally()?
    );
    eprintln!("{told}");
    class.lan.network_faults(20, &NetworkFaults::default())?;
    ensure!(check_agreement(&class, value).await? == leader);
    class.all_have(&[99_000, 101_000, 100_000]).await
}
