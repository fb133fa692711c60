//! `synod snapshot undo` on a cluster that serves.

use super::*;
use crate::support::pty::Pty;
use synod_api::client::Method;
use synod_api::types::{UndoPlan, UndoTicket};
use synod_chain::operator;
use synod_node::backup::Inspected;
use synod_wire::key::message_digest;

const SOON: Duration = Duration::from_secs(60);
const UNDO: &str = "snapshot undo saved --prefix /orders/";
const UNSIGNED: &str = "used up, or is not the contract owner's";

impl Project {
    async fn admin(&self, line: &str, code: i32) -> Result<String> {
        self.run(&format!("synod {line} {KV}"), code).await
    }

    async fn change(&self, commands: &str) -> Result<()> {
        for command in commands.split(", ") {
            self.admin(&format!("kv {command}"), 0).await?;
        }
        Ok(())
    }

    /// Checks every key and value.
    async fn holds(&self, expected: &str) -> Result<()> {
        let all = self.admin("kv get / --prefix", 0).await?;
        ensure!(all.split_whitespace().eq(expected.split(' ')), "{all}");
        Ok(())
    }

    async fn refuses(&self, line: &str, reason: &str) -> Result<()> {
        let reported = self.admin(line, 1).await?;
        ensure!(reported.contains(reason), "{line}: {reported}");
        Ok(())
    }

    /// Sends requests with a valid signature that the command never sends: without the token, and with another file.
    async fn refuses_raw_requests(&self, signed: &str) -> Result<()> {
        let open = |name| std::fs::File::open(self.dir.path().join(name));
        let (saved, second) = (
            Inspected::read(&mut open("saved")?)?,
            Inspected::read(&mut open("second")?)?,
        );
        let body = serde_json::json!({
            "header": hex::encode(second.header.to_bytes()),
            "sha256": hex::encode(saved.sha256),
            "prefix": hex::encode("/orders/"),
            "overwrite": false,
            "signature": signed.rsplit(' ').next(),
        });
        self.refuses(
            &format!("request POST /undo '{body}' --token 1"),
            "needs the API token",
        )
        .await?;
        let node = self.client()?;
        let UndoTicket { ticket } = node.call(Method::POST, "/undo", &body.to_string()).await?;
        for (ticket, reason) in [("other", "no undo"), (&ticket, "SHA-256")] {
            let path = format!("/undo/{ticket}/file");
            let answer = node
                .upload::<UndoPlan>(&path, open("second")?, second.len)
                .await;
            let why = answer.err().context("the upload was accepted")?;
            ensure!(why.to_string().contains(reason), "{why}");
        }
        Ok(())
    }

    /// The command line of an undo that this account has signed as a cold wallet.
    async fn signed_undo(&self, account: usize) -> Result<String> {
        let line = self.admin(&format!("{UNDO} --print"), 0).await?;
        let wallet = Account::new(self.port, account).wallet;
        let signature = operator::sign(&wallet, message_digest(line.trim().as_bytes()));
        Ok(format!(
            "{UNDO} --yes --signature {}",
            hex::encode(signature)
        ))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_undoes_a_mistake_once_for_each_signature() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    project.run(DEPLOY, 0).await?;
    project
        .change("put /orders/1 old, put /orders/2 old, put /other old")
        .await?;
    project.admin("snapshot save saved", 0).await?;
    project.admin("snapshot save second", 0).await?;
    project
        .change("del / --prefix, put /orders/2 new, put /orders/3 new")
        .await?;
    project.admin(&format!("{UNDO} --dry-run"), 0).await?;

    let signed = project.signed_undo(0).await?;
    let wrong_token = format!("{signed} --http-token {}", "x".repeat(64));
    project.refuses(&wrong_token, "API token").await?;
    for other in [
        project.signed_undo(1).await?,
        format!("{signed} --overwrite"),
        signed.replace("/orders/", "/"),
        signed.replace("saved", "second"),
    ] {
        project.refuses(&other, UNSIGNED).await?;
    }
    project.refuses_raw_requests(&signed).await?;
    let mut damaged = std::fs::read(project.dir.path().join("saved"))?;
    *damaged.last_mut().context("empty")? ^= 1;
    std::fs::write(project.dir.path().join("damaged"), damaged)?;
    project
        .refuses(
            "snapshot undo damaged --prefix / --yes",
            "changed or damaged",
        )
        .await?;
    project.holds("/orders/2 new /orders/3 new").await?;
    project.admin(&signed, 0).await?;
    project
        .holds("/orders/1 old /orders/2 new /orders/3 new")
        .await?;

    project.change("del /orders/1").await?;
    project.run("synod deploy --stop", 0).await?;
    project.run(DEPLOY, 0).await?;
    for node in project.read("deploy/endpoints")?.trim().split(',') {
        project
            .refuses(&format!("{signed} --node {node}"), UNSIGNED)
            .await?;
    }

    let overwrite = project.command(&format!("synod {UNDO} --overwrite {KV}"));
    let mut terminal = Pty::spawn(overwrite.into_std())?;
    terminal.expect("/orders/2 (revision 6)", SOON)?;
    terminal.expect("[y/N]", SOON)?;
    project.change("put /orders/1 meanwhile").await?;
    terminal.type_line("y")?;
    terminal.expect("skipped    1", SOON)?;
    ensure!(terminal.wait(SOON)?.success(), "{}", terminal.transcript());
    project
        .holds("/orders/1 meanwhile /orders/2 old /orders/3 new")
        .await
}
