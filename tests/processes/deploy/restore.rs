//! Scheduled backups, and `synod deploy --restore` after all disks are lost.

use super::*;
use crate::support::eventually;
use serde_json::Value;
use std::path::PathBuf;
use synod_api::client::Client;

const SOON: Duration = Duration::from_secs(90);

impl Project {
    pub(super) async fn with_backups(table: &str) -> Result<Self> {
        let project = Self::new()?;
        project.init("synod deploy --init simulator").await?;
        project.edit("[node.1]", &format!("[backup]\n{table}\n\n[node.1]"))?;
        Ok(project)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value> {
        Ok(self.client()?.get(path).await?)
    }

    /// A client of the first node, with the API token.
    pub(super) fn client(&self) -> Result<Client> {
        let endpoints = self.read("deploy/endpoints")?;
        let url = endpoints
            .split(',')
            .next()
            .context("no endpoint")?
            .parse()?;
        let roots = synod_chain::Roots::from_pem(&self.read("deploy/ca.pem")?).unwrap();
        let node = Client::with_transport(url, roots.client().unwrap())?;
        Ok(node.with_token(self.read("deploy/api-token")?.trim())?)
    }

    /// Writes a key, and waits until a backup has it and retention has caught up. Returns `GET /backups`.
    pub(super) async fn put_and_back_up(&self, value: &str) -> Result<Value> {
        self.run(&format!("synod kv put colour {value} {KV}"), 0)
            .await?;
        self.run(&format!("synod kv get colour {KV}"), 0).await?;
        let index = self.get("/status").await?["log"]["applied"].as_u64();
        eventually(SOON, "a backup has the write", async || {
            let schedule = self.get("/backups").await?;
            let recent = schedule["recent"].as_array().context("no list")?;
            let current = Vec::from_iter(recent.iter().filter(|it| it["current"] == true));
            let has_write = current
                .iter()
                .filter(|it| it["index"].as_u64() >= index)
                .count();
            // The day may have changed, and its last backup stays.
            ensure!(has_write == 2 && current.len() <= 3, "{schedule}");
            Ok(schedule)
        })
        .await
    }

    pub(super) async fn lose_all_disks(&self) -> Result<()> {
        self.run("synod deploy --stop", 0).await?;
        for vm in std::fs::read_dir(self.dir.path().join("deploy/simulator/vms"))? {
            std::fs::remove_dir_all(vm?.path().join("data"))?;
        }
        Ok(())
    }

    fn replace_all_hosts(&self) -> Result<()> {
        let line = |host| format!("host = \"{host}\"");
        (1..=3).try_for_each(|host| self.edit(&line(host), &line(host + 3)))
    }

    pub(super) async fn restores(&self, value: &str) -> Result<()> {
        let reported = self.run(&format!("{DEPLOY} --restore"), 0).await?;
        let (before_steps, _) = reported.split_once("\n1/").context("no step")?;
        ensure!(
            before_steps.contains(" old (") && before_steps.contains("\nanchor "),
            "{reported}"
        );
        let found = self.run(&format!("synod kv get colour {KV}"), 0).await?;
        ensure!(found.contains(value), "{found}");
        self.has_paid_for(FIRST_TRANSACTIONS + 3, 3).await
    }
}

fn stored(project: &Project) -> Result<Vec<PathBuf>> {
    let cluster = std::fs::read_dir(project.dir.path().join("backups"))?.next();
    let files = std::fs::read_dir(cluster.context("no folder")??.path())?;
    let mut all = Vec::from_iter(files.flatten().map(|it| it.path()));
    all.retain(|it| it.extension().is_some_and(|it| it == "backup"));
    all.sort();
    Ok(all)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_restores_the_latest_scheduled_backup() -> Result<()> {
    let _turn = turn().await;
    let project = Project::with_backups("to = \"backups\"\ninterval = \"1s\"\nkeep = 2").await?;
    project.run(DEPLOY, 0).await?;
    project.put_and_back_up("mauve").await?;
    project.run(&format!("{DEPLOY} --restore"), 1).await?;
    project.lose_all_disks().await?;

    let before = stored(&project)?;
    let latest = before.last().context("no backup")?;
    let (whole, status) = (
        std::fs::read(latest)?,
        format!("synod snapshot status {}", latest.display()),
    );
    let mut damaged = whole.clone();
    damaged[200] ^= 1;
    // Without the trailer and its checksum, only a node can notice the change.
    let len = synod_node::backup::len_before_trailer(&mut std::io::Cursor::new(&whole))?;
    let forged = &damaged[..len.context("no trailer")?.try_into()?];
    for (bytes, offline) in [(&whole[..whole.len() / 2], 1), (&damaged, 1), (forged, 0)] {
        std::fs::write(latest, bytes)?;
        project.run(&status, offline).await?;
        let reported = project.run(&format!("{DEPLOY} --restore"), 1).await?;
        ensure!(
            reported.contains("truncated") || reported.contains("changed or damaged"),
            "{reported}"
        );
        project.has_paid_for(FIRST_TRANSACTIONS, 3).await?;
    }
    std::fs::write(latest, &whole)?;
    project.run("synod deploy --restore", 1).await?;
    for line in [
        "deploy --plan",
        &format!("check {KV}"),
        &format!("status {KV}"),
    ] {
        eventually(SOON, line, async || {
            let output = project.command(&format!("synod {line}")).output().await?;
            let reported = String::from_utf8(output.stdout)?;
            ensure!(reported.contains("deploy --restore"), "{reported}");
            Ok(())
        })
        .await?;
    }
    project.has_paid_for(FIRST_TRANSACTIONS, 3).await?;
    project.restores("mauve").await?;

    project.put_and_back_up("teal").await?;
    ensure!(stored(&project)?.starts_with(&before));
    project
        .run(
            &format!("synod snapshot verify {} {KV}", latest.display()),
            0,
        )
        .await?;
    let found = project.run(&format!("synod kv get colour {KV}"), 0).await?;
    ensure!(
        found.contains("teal") && project.get("/status").await?["recoveries"] == 1,
        "{found}"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_restore_from_a_file_continues_on_new_hosts() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    project.run(DEPLOY, 0).await?;
    project
        .run(&format!("synod kv put colour mauve {KV}"), 0)
        .await?;
    project
        .run(&format!("synod snapshot save saved {KV}"), 0)
        .await?;
    project.lose_all_disks().await?;
    let reported = project.run(DEPLOY, 1).await?;
    ensure!(
        reported.contains("--restore") && !reported.contains("gave up"),
        "{reported}"
    );
    project.replace_all_hosts()?;
    let restore = format!("{DEPLOY} --restore saved");
    let mut child = project.command(&restore).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("no output")?).lines();
    let mut reported = String::new();
    while !reported.contains("has the backup") {
        reported += &format!("{}\n", lines.next_line().await?.context(reported.clone())?);
    }
    child.kill().await?;
    project.run(&restore, 0).await?;
    let found = project.run(&format!("synod kv get colour {KV}"), 0).await?;
    ensure!(found.contains("mauve"), "{found}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_that_is_newer_than_every_disk_is_restored_on_new_hosts() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    // The later elections move the term mark past the copies, so the nodes notice the rollback without an anchor.
    for line in [
        DEPLOY,
        "synod deploy --stop",
        "cp -a deploy/simulator/vms old",
        DEPLOY,
        &format!("synod kv put colour mauve {KV}"),
        "synod deploy --stop",
        DEPLOY,
        &format!("synod snapshot save saved {KV}"),
    ] {
        project.run(line, 0).await?;
    }
    project.lose_all_disks().await?;
    let vms = project.dir.path().join("deploy/simulator/vms");
    for old in std::fs::read_dir(project.dir.path().join("old"))? {
        let old = old?;
        std::fs::rename(
            old.path().join("data"),
            vms.join(old.file_name()).join("data"),
        )?;
    }
    let reported = project.run(&format!("{DEPLOY} --restore typo"), 1).await?;
    ensure!(reported.contains("no backup file typo"), "{reported}");
    let restore = format!("{DEPLOY} --restore saved");
    let reported = project.run(&restore, 1).await?;
    ensure!(
        reported.contains("empty disks") && !reported.contains("\n1/"),
        "{reported}"
    );

    project.replace_all_hosts()?;
    project.run(&restore, 0).await?;
    let found = project.run(&format!("synod kv get colour {KV}"), 0).await?;
    ensure!(found.contains("mauve"), "{found}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_onto_new_hosts_is_refused_before_it_pays_while_the_old_ones_serve() -> Result<()>
{
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    for line in [DEPLOY, &format!("synod snapshot save saved {KV}")] {
        project.run(line, 0).await?;
    }
    project.replace_all_hosts()?;
    let reported = project.run(&format!("{DEPLOY} --restore saved"), 1).await?;
    ensure!(reported.contains("still has its data"), "{reported}");
    project.has_paid_for(FIRST_TRANSACTIONS, 3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_in_a_newer_backup_are_given_up_only_by_name() -> Result<()> {
    let _turn = turn().await;
    let project = Project::with_backups("to = \"backups\"\ninterval = \"1s\"\nkeep = 2").await?;
    project.run(DEPLOY, 0).await?;
    project
        .run(&format!("synod snapshot save older {KV}"), 0)
        .await?;
    project.put_and_back_up("mauve").await?;
    project.lose_all_disks().await?;
    let reported = project.run(&format!("{DEPLOY} --restore older"), 1).await?;
    ensure!(
        reported.contains("newer backup") && !reported.contains("\n1/"),
        "{reported}"
    );
    project.has_paid_for(FIRST_TRANSACTIONS, 3).await?;

    let discard = format!("{DEPLOY} --restore older --discard-newer-writes");
    project.run(&discard, 0).await?;
    project.run(&format!("synod kv get colour {KV}"), 3).await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_bucket_stops_a_deployment_only_if_it_is_new() -> Result<()> {
    let _turn = turn().await;
    let project =
        Project::with_backups("to = \"file/backups\"\ninterval = \"1s\"\nkeep = 2").await?;
    project.run("touch file", 0).await?;
    ensure!(project.run(DEPLOY, 1).await?.contains("the bucket"));
    ensure!(Account::new(project.port, 0).nonce().await? == 0);
    project.edit("file/backups", "backups")?;
    project.run(DEPLOY, 0).await?;
    project.put_and_back_up("mauve").await?;
    project.edit("\"backups", "\"file/backups")?;
    ensure!(project.run(DEPLOY, 1).await?.contains("the bucket"));
    project.edit("file/backups", "backups")?;

    project.run("synod deploy --stop", 0).await?;
    let listed = project
        .run(&format!("synod snapshot list --json {KV}"), 0)
        .await?;
    let newest = &serde_json::from_str::<Value>(&listed)?[0]["url"];
    let fetch = format!("synod snapshot fetch {newest} saved");
    project.run(&fetch, 0).await?;
    ensure!(project.run(&fetch, 1).await?.contains("exists"));
    let latest = stored(&project)?.pop().context("no backup")?;
    ensure!(std::fs::read(latest)? == std::fs::read(project.dir.path().join("saved"))?);

    project.run("mv backups moved", 0).await?;
    project.run("touch backups", 0).await?;
    ensure!(project.run(DEPLOY, 0).await?.contains("takes no backups"));
    eventually(SOON, "the check fails", async || {
        let reported = project.run(&format!("synod check {KV}"), 1).await?;
        ensure!(reported.contains("cannot store the backup"), "{reported}");
        Ok(())
    })
    .await?;

    project.lose_all_disks().await?;
    let restore = format!("{DEPLOY} --restore saved");
    let reported = project.run(&restore, 1).await?;
    ensure!(
        reported.contains("cannot be listed") && !reported.contains("\n1/"),
        "{reported}"
    );
    project
        .run(&format!("{restore} --discard-newer-writes"), 0)
        .await?;
    ensure!(
        project
            .run(&format!("synod kv get colour {KV}"), 0)
            .await?
            .contains("mauve")
    );
    Ok(())
}
