//! The steps of `--restore`. They send the requests of `synod snapshot restore` and `synod recover`, with the same
//! signatures. What the nodes report decides what is left to do, so an interrupted run can be repeated.

use super::Run;
use super::recovering::NewerBackups;
use super::survey::{Statuses, client, has_recovered, statuses};
use crate::nodes;
use crate::restore::obstacles::{Logs, NO_EMPTY_DISK, later_log};
use crate::restore::{Chosen, is_final};
use crate::wait::{Paused, until};
use anyhow::{Context, Result, bail, ensure};
use rand_core::{OsRng, RngCore};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_api::client::{self, Method};
use synod_api::types::{Acknowledgement, Position, Status};
use synod_chain::operator;
use synod_command::output::warn;
use synod_command::owner::report;
use synod_node::clock::unix_seconds;
use synod_wire::{Incarnation, Request, Token};

const SIGNATURE_LIFETIME_S: u64 = 120;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(40);

/// A recovery elects the log with the latest term, even a short one from an earlier restore or an empty start.
fn ensure_is_latest(restored: Position, all: &Statuses) -> Result<()> {
    let is_later = |it: &&Status| it.log.position.raft_term > restored.raft_term;
    let mut with_log = all.values().filter(|it| it.log.position.index > 0);
    match with_log.find(is_later) {
        Some(it) => bail!(later_log(it.token_id)),
        None => Ok(()),
    }
}

impl Run<'_> {
    pub(super) async fn check_backup(&mut self) -> Result<()> {
        let node = *self.cluster.spec.nodes.keys().next().context("no node")?;
        let mut backup = self.backup.take().context("no backup was chosen")?;
        if backup.checked.is_none() {
            let checking = until(self.timeout, async || {
                self.verify(node, &[]).await?;
                let (client, token) = (client(&self.cluster, node)?, &self.cluster.api_token);
                match backup.authenticate(client, token).await? {
                    Err(why) if why.problem().is_some_and(|it| it.status == 404) => {
                        warn("warning: this image checks the backup only during the restore");
                        Ok(Ok(()))
                    }
                    Err(why) if !is_final(&why) => Err(why.into()),
                    answer => Ok(answer),
                }
            });
            checking.await??;
        }
        let mut logs = Logs::new();
        for &node in self.cluster.spec.nodes.keys() {
            let reading = until(self.timeout, async || {
                self.verify(node, &[]).await?;
                nodes::log_end(&client(&self.cluster, node)?).await
            });
            logs.insert(node, reading.await?);
        }
        backup.check_obstacles(&self.cluster, &logs).await?;
        self.backup = Some(backup);
        Ok(())
    }

    pub(super) async fn restore(&self) -> Result<()> {
        let backup = self.backup.as_ref().context("no backup was chosen")?;
        let header = &backup.inspected.header;
        let holds_backup = |it: &Status| {
            it.log.position.index == header.index
                && it.log.log_id == Some(header.log_id.to_string())
        };
        let all = until(self.timeout, async || {
            let all = statuses(&self.cluster).await?;
            match all.values().find(|it| !nodes::waits_for_log(it)) {
                Some(it) if !has_recovered(&all) => bail!("node {}: {}", it.token_id, it.summary),
                _ => Ok(all),
            }
        })
        .await?;
        let holder = all.values().find(|it| holds_backup(it));
        ensure!(
            !has_recovered(&all),
            "the cluster has recovered from its own disks, so nothing was restored. Repeat the command without --restore"
        );
        if let Some(it) = all.values().find(|it| it.log.position.index > header.index) {
            bail!(
                "node {} has a longer log than the backup, so nothing was restored. Use `synod recover` (docs/cluster/recover.md)",
                it.token_id
            );
        }
        let owned = self.owned_nodes().await?;
        let holder = match holder {
            Some(it) => it.token_id,
            None => self.upload(backup, &all, &owned).await?,
        };
        report(&format!("        node {holder} has the backup"));
        let restored = until(self.timeout, async || {
            let status = client(&self.cluster, holder)?.status().await?;
            ensure!(
                status.log.position.index >= header.index,
                "node {holder} is restarting"
            );
            Ok(status.log.position)
        })
        .await?;
        ensure_is_latest(restored, &all)?;
        // The plan has compared the backup with the bucket and the anchor, and the nodes may have no access to the bucket.
        self.accept_loss(holder, NewerBackups::Discard).await?;
        report(
            "        Repeat any later revocation, and see \"What clients see\" in docs/cluster/recover.md.",
        );
        Ok(())
    }

    /// The nodes for which this run can sign.
    pub(super) async fn owned_nodes(&self) -> Result<BTreeSet<u64>> {
        let signer = self.payer.owner_wallet().map(|it| it.address());
        let tokens = operator::tokens(&self.cluster.chain()?).await?;
        let owned = tokens.iter().filter(|it| Some(it.owner) == signer);
        let nodes = owned.map(|it| it.token.0);
        Ok(nodes
            .filter(|it| self.cluster.spec.nodes.contains_key(it))
            .collect())
    }

    /// Returns the node that took the backup. One that was no voter at the backup's time refuses it.
    async fn upload(&self, backup: &Chosen, all: &Statuses, owned: &BTreeSet<u64>) -> Result<u64> {
        let empty = Vec::from_iter(all.values().filter(|it| it.log.position.index == 0));
        let first = empty.first().context(NO_EMPTY_DISK)?;
        let mut failure = anyhow::Error::from(Paused(format!(
            "The owner of a node must approve the restore. Sign this, and then repeat the command:\n\
             synod snapshot restore {} --discard-newer-writes {}",
            backup.path.display(),
            self.signing_flags(first.token_id)?
        )));
        let approval = backup.inspected.approval().to_string();
        for status in empty.iter().filter(|it| owned.contains(&it.token_id)) {
            let (node, file) = (
                client(&self.cluster, status.token_id)?,
                backup.file.try_clone()?,
            );
            let uploaded = match self.post_signed(status, "/restore", &approval).await? {
                Ok(_) => {
                    node.upload("/restore/file", file, backup.inspected.len)
                        .await
                }
                refused => refused,
            };
            match uploaded {
                Ok(_) => return Ok(status.token_id),
                Err(why) if is_final(&why) => failure = why.into(),
                Err(why) => return Err(why.into()),
            }
        }
        Err(failure)
    }

    /// The inner error is the node's.
    pub(super) async fn post_signed(
        &self,
        node: &Status,
        path: &str,
        body: &str,
    ) -> Result<Result<Acknowledgement, client::Error>> {
        let wallet = self.payer.owner_wallet().context("no key of the owner")?;
        let mut request = Request {
            token: Token(node.token_id),
            incarnation: Incarnation(node.incarnation),
            method: "POST",
            path,
            body: body.as_bytes(),
            deadline: unix_seconds() + SIGNATURE_LIFETIME_S,
            nonce: [0; 32],
        };
        OsRng.try_fill_bytes(&mut request.nonce)?;
        let digest = self.cluster.chain()?.domain().request_digest(&request);
        let authorization = format!(
            "Synod deadline={},nonce={},signature=0x{}",
            request.deadline,
            hex::encode(request.nonce),
            hex::encode(operator::sign(wallet, digest))
        );
        let client = client(&self.cluster, node.token_id)?.with_timeout(ANSWER_TIMEOUT);
        Ok(client
            .with_authorization(authorization)
            .call(Method::POST, path, body)
            .await)
    }

    pub(super) fn signing_flags(&self, node: u64) -> Result<String> {
        let cluster = &self.cluster;
        Ok(format!(
            "--print --token {node} --node {} --tls-ca {} --contract {} --chain-id {}",
            client(cluster, node)?.address(),
            cluster.folder.path.join(nodes::CA).display(),
            cluster.release()?.contract,
            cluster.spec.chain_id
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_log_of_a_later_term_stops_the_restore() {
        let at = |raft_term, index| Position { raft_term, index };
        for (other, passes) in [(at(0, 0), true), (at(4, 9), true), (at(5, 2), false)] {
            let mut status = Status::default();
            status.log.position = other;
            let checked = ensure_is_latest(at(4, 90), &[(1, status)].into());
            assert_eq!(checked.is_ok(), passes, "{other:?}");
        }
    }
}
