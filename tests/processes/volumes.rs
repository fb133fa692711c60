//! Objects beside a named counter, through the Rust client.

use crate::guard::client::{config, connect};
use crate::support::up::Up;
use crate::support::{build, eventually, turn};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use serde_json::json;
use std::io::Write as _;
use std::time::Duration;
use synod_client::{
    Client, Credentials, Hash, Volume, VolumeAnswer, VolumeBackups, VolumeSummary, VolumeWrite,
};

const WITHIN: Duration = Duration::from_secs(60);
const MIB: usize = 1 << 20;

fn after(last: &VolumeAnswer, puts: Vec<(Bytes, Bytes)>) -> VolumeWrite {
    let counter = last.reading.counter.as_ref();
    VolumeWrite {
        last: counter.map(|it| (it.value, it.digest)),
        puts,
        ..VolumeWrite::default()
    }
}

fn object(name: &'static str, len: usize) -> Vec<(Bytes, Bytes)> {
    vec![(name.into(), vec![name.as_bytes()[0]; len].into())]
}

/// Fills the volume with more than one page of names and of values.
async fn objects_are_stored_with_the_counter(volume: &Volume) -> Result<VolumeAnswer> {
    ensure!(volume.is_supported().await? && volume.read().await?.counter.is_none());
    let create = VolumeWrite {
        digest: Hash([1; 32]),
        note: b"note".to_vec(),
        reserve_bytes: Some(8 << 20),
        ..VolumeWrite::default()
    };
    let mut last = volume.write(&create).await?;
    let entry = last.reading.counter.clone().context("a counter")?;
    ensure!(entry.is_authentic && entry.note == b"note" && last.reserved_bytes == 8 << 20);
    let small = |number: u16| (Bytes::from(format!("n{number:05}")), Bytes::new());
    let mut batches = vec![object("a", MIB + MIB / 4), object("b", MIB)];
    batches.extend((0..17).map(|batch| Vec::from_iter((batch * 1_000..).take(1_000).map(small))));
    let stale = after(&last, object("c", 1));
    for puts in &batches {
        last = volume.write(&after(&last, puts.clone())).await?;
    }
    let refused = volume.write(&stale).await?;
    ensure!(refused.reading.counter == last.reading.counter && !refused.is_full);
    let all = batches.concat();
    for _ in 0..3 {
        let listed = volume.list().await?;
        let sizes = all
            .iter()
            .map(|(name, value)| (name.clone(), value.len() as u64));
        ensure!(listed.into_iter().eq(sizes));
        let names = ["a", "missing", "b", "n00000"].map(Bytes::from);
        ensure!(volume.get(&names).await? == all[..3]);
        volume.next_node();
    }
    Ok(last)
}

async fn a_full_volume_is_shown(
    up: &Up,
    volume: &Volume,
    mut last: VolumeAnswer,
) -> Result<VolumeAnswer> {
    ensure!(up.get(1, "volumes").await? == json!({ "volumes": [] }));
    for number in 0.. {
        let puts = vec![(format!("x{number}").into(), vec![0; MIB].into())];
        let answer = volume.write(&after(&last, puts)).await?;
        ensure!(answer.is_full == (answer.reading.counter == last.reading.counter));
        if answer.is_full {
            break;
        }
        last = answer;
    }
    let summary = VolumeSummary {
        holder: "h".repeat(100),
        ..VolumeSummary::default()
    };
    let write = VolumeWrite {
        is_full: true,
        summary: Some(summary),
        ..after(&last, Vec::new())
    };
    let last = volume.write(&write).await?;
    eventually(WITHIN, "the summary and the alert", async || {
        ensure!(up.get(1, "volumes").await?["volumes"][0]["holder"] == "h".repeat(64));
        ensure!(
            up.status(1)
                .await?
                .to_string()
                .contains("kv_namespace_no_space")
        );
        Ok(())
    })
    .await?;
    Ok(last)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_application_stores_objects_beside_its_counter() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::with_flags(3, &["--apps", "2"])?;
    up.ready().await?;
    let client = connect(&up, 1).await?;
    let volume = Volume::new(&client, "data");
    let last = objects_are_stored_with_the_counter(&volume).await?;
    let other = Volume::new(&connect(&up, 2).await?, "data");
    ensure!(other.list().await?.is_empty() && other.read().await?.counter.is_none());
    let last = a_full_volume_is_shown(&up, &volume, last).await?;
    ensure!(volume.backup_ages().await? == Some(Vec::new()));
    let (now, complete_to, retained) = backup_positions(&volume).await?;
    ensure!(now.1 >= last.reading.index && complete_to == now && retained.is_empty());
    ensure!((1..=volume.read().await?.time_ms).contains(&last.reading.time_ms));

    let index = last.reading.index;
    eventually(WITHIN, "the requested anchor", async || {
        let anchor = volume.anchors(Some(index)).await?.context("anchors")?;
        ensure!(anchor.size >= index && anchor.history == last.reading.history);
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_loop_does_not_delay_the_anchor_of_another_application() -> Result<()> {
    let _turn = turn().await;
    // With a budget, the development chain has the real limit.
    let env = [("SYNOD_GAS_BUDGET", "1"), ("SYNOD_ANCHOR_INTERVAL", "1h")];
    let mut up = Up::launch(build().into(), 3, &env, &["--apps", "2"])?;
    up.ready().await?;
    let (looping, other) = (connect(&up, 1).await?, connect(&up, 2).await?);
    let write = async |client: &Client, name: u8| {
        let volume = Volume::new(client, &format!("data{name}"));
        let create = VolumeWrite {
            puts: object("a", 1),
            ..VolumeWrite::default()
        };
        anyhow::Ok(volume.write(&create).await?.reading.index)
    };
    let is_granted = async |client: &Client, index| {
        let volume = Volume::new(client, "data0");
        eventually(WITHIN, "the anchor, or the leader's refusal", async || {
            if volume.anchors(Some(index)).await?.context("anchors")?.size >= index {
                return Ok(true);
            }
            for node in 1..=3 {
                if up.status(node).await?["anchor"]["error"]
                    .to_string()
                    .contains("too frequent")
                {
                    return Ok(false);
                }
            }
            anyhow::bail!("the anchor is not mined yet")
        })
        .await
    };
    // The other application's index is always below the loop's last request.
    for name in 0..20 {
        let takeover = write(&other, name).await?;
        if !is_granted(&looping, write(&looping, name).await?).await? {
            ensure!(
                name >= 8 && is_granted(&other, takeover).await?,
                "after {name} anchors"
            );
            return Ok(());
        }
    }
    anyhow::bail!("the loop was never limited")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_outage_is_an_error() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::with_flags(3, &["--apps", "1"])?;
    up.ready().await?;
    let mut config = config(&up)?;
    config.timeout = Duration::from_secs(10);
    let agent = Credentials::Agent(up.dir.path().join("agents/app1.sock"));
    let volume = Volume::new(&Client::connect(config, agent).await?, "data");
    ensure!(volume.is_supported().await?);
    prompt(&mut up, "kill 1\nkill 2\nkill 3")?;
    eventually(WITHIN, "the nodes' end", async || {
        ensure!(up.children().is_empty());
        Ok(())
    })
    .await?;
    ensure!(
        volume
            .is_supported()
            .await
            .is_err_and(|it| it.is_transient())
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_silent_leader_is_left_and_its_successor_knows_its_backups() -> Result<()> {
    let (_turn, backups) = (turn().await, tempfile::tempdir()?);
    let env = [(
        "SYNOD_BACKUP_TO",
        backups.path().to_str().context("a path")?,
    )];
    let mut up = Up::launch(build().into(), 3, &env, &["--apps", "1"])?;
    up.ready().await?;
    let volume = Volume::new(&connect(&up, 1).await?, "data");
    let mut last = volume.write(&VolumeWrite::default()).await?;
    let has_backup = async || {
        let ages = volume.backup_ages().await?.context("a complete listing")?;
        ensure!(ages.len() == 1 && ages[0] < 600, "{ages:?}");
        Ok(())
    };
    eventually(WITHIN, "the first backup", &has_backup).await?;
    let (before, backups) = eventually(2 * WITHIN, "completeness beyond the backup", async || {
        volume.read().await?;
        let (now, complete_to, retained) = backup_positions(&volume).await?;
        ensure!(retained.len() == 1 && retained[0] < complete_to && complete_to <= now);
        Ok((now, retained))
    })
    .await?;
    let leader = async |up: &Up, node| up.status(node).await.map(|it| it["leader_token"].as_u64());
    let first = leader(&up, 1).await?.context("a leader")?;
    prompt(&mut up, &format!("pause {first}"))?;
    let (other, mut writes) = (if first == 1 { 2 } else { 1 }, 0);
    while writes < 3 || leader(&up, other).await? == Some(first) {
        last = volume.write(&after(&last, object("a", MIB))).await?;
        writes += 1;
    }
    ensure!(last.reading.counter.context("a counter")?.value == writes);
    ensure!(volume.get(&["a".into()]).await? == object("a", MIB));
    eventually(WITHIN, "the successor's listing", &has_backup).await?;
    let (now, _, retained) = backup_positions(&volume).await?;
    ensure!(now > before && retained == backups);
    Ok(())
}

type Position = (u64, u64);

async fn backup_positions(volume: &Volume) -> Result<(Position, Position, Vec<Position>)> {
    match volume.backup_positions().await? {
        VolumeBackups::Known {
            now,
            complete_to,
            retained,
        } => Ok((now, complete_to, retained)),
        other => anyhow::bail!("the backups are {other:?}"),
    }
}

fn prompt(up: &mut Up, lines: &str) -> Result<()> {
    Ok(writeln!(
        up.child.stdin.as_mut().context("a prompt")?,
        "{lines}"
    )?)
}
