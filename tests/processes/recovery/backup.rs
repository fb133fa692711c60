//! A cluster loses all its disks, and its owners restore it from a backup.

use super::*;
use crate::support::quotas;
use std::os::unix::fs::PermissionsExt;

/// Runs `synod snapshot` on a node's control socket.
async fn snapshot(world: &World, id: u64, words: &[&str]) -> Result<(bool, String)> {
    let mut command = Command::new(build());
    command.arg("snapshot").args(words).arg("--data-dir");
    let run = command.arg(home_of(world, id)).output().await?;
    let seen = String::from_utf8_lossy(&[run.stdout, run.stderr].concat()).into_owned();
    Ok((run.status.success(), seen))
}

async fn kv(world: &World, id: u64, method: &str, body: Value) -> Result<Value> {
    let url = format!("http://127.0.0.1:{}/v3/{method}", world.node(id).http);
    eventually(SOON, method, async || {
        let response = client().post(&url).json(&body).send().await?;
        Ok(response.error_for_status()?.json().await?)
    })
    .await
}

async fn users_are_restored(world: &World) -> Result<()> {
    kv(world, 1, "auth/enable", json!({})).await?;
    kv(
        world,
        3,
        "auth/authenticate",
        json!({ "name": "root", "password": "saved" }),
    )
    .await?;
    // These nodes ask for no API token, so their own routes must now hide the keys.
    let url = format!("http://127.0.0.1:{}/reads", world.node(2).http);
    let read = client()
        .post(url)
        .json(&json!({ "key": "0x6b6579" }))
        .send();
    assert_eq!(read.await?.status(), 401);
    Ok(())
}

async fn add_root(world: &World) -> Result<Value> {
    kv(
        world,
        1,
        "auth/user/add",
        json!({ "name": "root", "password": "saved" }),
    )
    .await?;
    kv(
        world,
        1,
        "auth/user/grant",
        json!({ "user": "root", "role": "root" }),
    )
    .await
}

async fn all_have_recovered(world: &World, value: &str) -> Result<()> {
    for id in 1..=3 {
        let range = kv(world, id, "kv/range", json!({ "key": "a2V5" })).await?;
        assert!(range["kvs"][0]["value"] == value);
        assert_eq!(world.status(id).await?["recoveries"], 1);
    }
    Ok(())
}

/// Returns the file that `etcdctl` has saved, or `fallback` if it is not installed.
async fn save_with_etcdctl(world: &World, fallback: &str) -> Result<String> {
    let Some(etcdctl) = crate::etcd::installed("etcdctl", "etcd-client") else {
        return Ok(fallback.to_owned());
    };
    let (file, node) = (
        format!("{fallback}.db"),
        format!("--endpoints=127.0.0.1:{}", world.node(3).http),
    );
    eventually(SOON, "etcdctl saves a backup", async || {
        let run = Command::new(&etcdctl)
            .args([&node, "snapshot", "save", &file])
            .output()
            .await?;
        ensure!(run.status.success(), "{run:?}");
        Ok(file.clone())
    })
    .await
}

/// The restore has taken the number back, so that `lost` would be the next request.
async fn quotas_are_restored(world: &World, lost: &Value) -> Result<()> {
    assert_eq!(quotas::send(world, 2, lost).await?, "not-the-owner");
    assert_eq!(quotas::get(world, 3).await?.kv_quota_bytes, 300 << 20);
    assert_eq!(world.status(3).await?["usage"]["quota_bytes"], 300 << 20);
    Ok(())
}

async fn lose_all_disks(world: &mut World) -> Result<()> {
    restart_all(world, |world| {
        (1..=3).try_for_each(|id| Ok(std::fs::remove_dir_all(home_of(world, id))?))
    })
    .await?;
    for id in 1..=3 {
        world.adopt(id).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_restores_a_cluster_that_lost_all_disks() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(3).await?;
    let path = |name| world.dir.path().join(name).display().to_string();
    let (file, edited) = (path("saved"), path("edited"));
    // It is larger than a chunk of the file, and than an ordinary request body.
    let value = "QUJD".repeat(50_000);
    let saved = count(&world, world.leader(SOON).await?, 3).await?;
    sells(&world, 1, 2, 10, 200).await?;
    let put = |value: &str| json!({ "key": "a2V5", "value": value });
    kv(&world, 1, "kv/put", put(&value)).await?;
    add_root(&world).await?;
    assert_eq!(quotas::set(&world, 2, 300).await?, "ok");
    let lost = quotas::sign(&world, 2, 200).await?;
    eventually(SOON, "a backup is saved", async || {
        let (works, seen) = snapshot(&world, 2, &["save", &file]).await?;
        ensure!(works && seen.contains("index"), "{seen}");
        Ok(())
    })
    .await?;
    let db = save_with_etcdctl(&world, &file).await?;
    let mut bytes = std::fs::read(&file)?;
    let mode = std::fs::metadata(&file)?.permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert!(!bytes.windows(9).any(|window| window == b"ABCABCABC"));
    count(&world, world.leader(SOON).await?, 2).await?;
    sells(&world, 1, 2, 20, 200).await?;
    kv(&world, 1, "kv/put", put("bmV3")).await?;
    let (works, seen) = snapshot(&world, 1, &["restore", "--yes", &file]).await?;
    ensure!(!works && seen.contains("has a log"), "{seen}");

    let term = world.chain.view().await?.term;
    lose_all_disks(&mut world).await?;
    waits_for_its_owner(&world, 1, "lost its log").await?;
    let (works, seen) = snapshot(&world, 1, &["save", &file]).await?;
    ensure!(!works && std::fs::read(&file)? == bytes, "{seen}");
    *bytes.last_mut().context("empty")? ^= 1;
    std::fs::write(&edited, bytes)?;
    let (works, seen) = snapshot(&world, 1, &["restore", "--yes", &edited]).await?;
    ensure!(!works && seen.contains("changed or damaged"), "{seen}");
    let url = format!("http://127.0.0.1:{}", world.node(1).http);
    let words = ["snapshot", "restore", &db, "--node", &url, "--token", "1"];
    let (works, seen) = by_cold_wallet(&world, 0, &words).await?;
    ensure!(works && seen.contains("synod recover"), "{seen}");

    eventually(SOON, "node 1 has the backup", async || {
        let status = world.status(1).await?;
        ensure!(status["log"]["begins"].as_u64() > Some(1), "{status}");
        Ok(())
    })
    .await
    .with_context(|| world.logs())?;
    for (id, why) in [(1, "holds a backup"), (2, "Node 1 has one")] {
        waits_for_its_owner(&world, id, why).await?;
        let status = world.status(id).await?.to_string();
        ensure!(!status.contains("snapshot restore"), "{status}");
        let url = format!("http://127.0.0.1:{}", world.node(id).http);
        let read = client().get(url + "/counter?consistency=local").send();
        assert_eq!(read.await?.status(), 503);
        let (works, seen) = recover(&world, id).await?;
        ensure!(works, "{seen}");
    }
    let leader = world.leader_after(term, SOON).await?;
    world.all_speak(SOON).await?;
    world.all_count(saved, SOON).await?;
    all_have_sold(&world, 1, 2, 1, 90_000).await?;
    all_have_recovered(&world, &value).await?;
    assert!(!log_of(&world, 1).join("leaves.missing").exists());
    assert!(count(&world, leader, 1).await? > saved);
    sells(&world, 1, 2, 30, 200).await?;
    quotas_are_restored(&world, &lost).await?;
    users_are_restored(&world).await?;
    all_have_sold(&world, 1, 2, 2, 60_000).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lone_survivor_gives_a_marked_backup_only_on_request() -> Result<()> {
    let (_turn, folder) = (turn().await, tempfile::tempdir()?);
    let to = folder.path().display().to_string();
    let mut world = World::led_with(&["--backup-to", &to, "--backup-interval", "1s"]).await?;
    let file = world.dir.path().join("saved").display().to_string();
    let last = world.leader(SOON).await?;
    let saved = count(&world, last, 3).await?;
    let (works, seen) = snapshot(&world, last, &["save", "--allow-stale", &file]).await?;
    ensure!(works && !seen.contains("STALE"), "{seen}");
    (1..=3)
        .filter(|id| *id != last)
        .try_for_each(|id| world.kill(id))?;
    for is_restarted in [false, true] {
        if is_restarted {
            world.kill(last)?;
            world.start(last)?;
        }
        eventually(SOON, "only the option gives a backup", async || {
            let (works, seen) = snapshot(&world, last, &["save", &file]).await?;
            ensure!(!works && seen.contains("--allow-stale"), "{seen}");
            let (works, seen) = snapshot(&world, last, &["save", "--allow-stale", &file]).await?;
            ensure!(works && seen.contains("STALE"), "{seen}");
            Ok(())
        })
        .await?;
        if let Some(etcdctl) = crate::etcd::installed("etcdctl", "etcd-client") {
            let node = format!("--endpoints=127.0.0.1:{}", world.node(last).http);
            let mut command = Command::new(etcdctl);
            command.args([&node, "snapshot", "save", &format!("{file}.db")]);
            let run = tokio::time::timeout(SOON, command.kill_on_drop(true).output()).await??;
            let seen = String::from_utf8_lossy(&run.stderr);
            ensure!(
                !run.status.success() && seen.contains("--allow-stale"),
                "{seen}"
            );
        }
    }
    let (works, seen) = snapshot(&world, last, &["verify", &file]).await?;
    ensure!(works && seen.contains("STALE"), "{seen}");
    let scheduled = world.get(last, "/backups").await?;
    for it in scheduled["recent"].as_array().context("no list")? {
        let mut file =
            std::fs::File::open(folder.path().join(it["name"].as_str().context("no name")?))?;
        assert!(!synod_node::backup::Header::read(&mut file)?.may_be_stale());
    }

    world.kill(last)?;
    for id in 1..=3 {
        std::fs::remove_dir_all(log_of(&world, id))?;
        world.start(id)?;
    }
    waits_for_its_owner(&world, 1, "lost its log").await?;
    let (works, seen) = snapshot(&world, 1, &["restore", "--yes", &file]).await?;
    ensure!(
        works && seen.contains("STALE") && seen.contains("may be stale"),
        "{seen}"
    );
    eventually(SOON, "node 1 has the backup", async || {
        let status = world.status(1).await?;
        ensure!(
            status["log"]["begins"].as_u64() > Some(1) && status["counter_value"] == saved,
            "{status}"
        );
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn neither_a_recovery_nor_a_later_save_discards_a_newer_backup_unasked() -> Result<()> {
    let (_turn, folder) = (turn().await, tempfile::tempdir()?);
    let to = folder.path().display().to_string();
    let mut world = World::led_with(&["--backup-to", &to, "--backup-interval", "1s"]).await?;
    let file = world.dir.path().join("saved").display().to_string();
    let leader = world.leader(SOON).await?;
    count(&world, leader, 3).await?;
    eventually(SOON, "there are backups", async || {
        let (works, seen) = snapshot(&world, leader, &["save", &file]).await?;
        ensure!(
            works && world.get(leader, "/backups").await?["last"].is_object(),
            "{seen}"
        );
        Ok(())
    })
    .await?;
    let saved = std::fs::read(&file)?;
    lose_all_disks(&mut world).await?;
    waits_for_its_owner(&world, 1, "lost its log").await?;
    let (works, seen) = recover(&world, 1).await?;
    ensure!(!works && seen.contains("--discard-newer-writes"), "{seen}");

    eventually(SOON, "an empty log starts", async || {
        for id in 1..=3 {
            let mut command = Command::new(build());
            command.args(["recover", "--yes", "--discard-newer-writes", "--data-dir"]);
            command.arg(home_of(&world, id)).output().await?;
        }
        let (works, seen) = snapshot(&world, 1, &["save", &format!("{file}.new")]).await?;
        ensure!(works, "{seen}");
        Ok(())
    })
    .await?;
    let (works, seen) = snapshot(&world, 1, &["save", &file]).await?;
    ensure!(!works && seen.contains("Move it away"), "{seen}");
    ensure!(std::fs::read(&file)? == saved);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_leader_continues_the_schedule_and_every_node_notices_when_it_stops() -> Result<()> {
    let (_turn, root) = (turn().await, tempfile::tempdir()?);
    let to = root.path().join("backups");
    let options = [
        "--backup-to",
        &to.display().to_string(),
        "--backup-interval",
        "4s",
    ];
    let mut world = World::led_with(&options).await?;
    let times = async |world: &World, id, at_least: usize| {
        eventually(SOON, "backups are stored", async || {
            let schedule = world.get(id, "/backups").await?;
            let recent = schedule["recent"].as_array().context("no list")?;
            ensure!(recent.len() >= at_least, "{schedule}");
            Ok(Vec::from_iter(
                recent.iter().filter_map(|it| it["time"].as_u64()),
            ))
        })
        .await
    };
    let (first, term) = (world.leader(SOON).await?, world.chain.view().await?.term);
    let before = times(&world, first, 2).await?.len();
    world.kill(first)?;
    let second = world.leader_after(term, SOON).await?;
    let all = times(&world, second, before + 2).await?;
    assert!(all.windows(2).all(|it| it[0] >= it[1] + 4), "{all:?}");

    std::fs::rename(&to, root.path().join("moved"))?;
    std::fs::write(&to, "not a folder")?;
    for is_broken in [true, false] {
        for id in [second, 6 - first - second] {
            eventually(SOON, "the conditions follow the folder", async || {
                let conditions = world.status(id).await?["conditions"].to_string();
                let listed = ["backup_overdue", "backup_failed"].map(|it| conditions.contains(it));
                ensure!(listed == [is_broken; 2], "{conditions}");
                Ok(())
            })
            .await?;
        }
        if is_broken {
            std::fs::remove_file(&to)?;
        }
    }
    Ok(())
}
