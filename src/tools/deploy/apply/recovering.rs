//! The step of `--recover`, and the owner's consent that also ends a restore. It sends the requests of `synod recover`.

use super::Run;
use super::survey::{ALL_LOST, Statuses, client, has_recovered, statuses};
use crate::nodes;
use crate::wait::{Paused, until};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;
use synod_api::errors::NEWER_BACKUP;
use synod_api::types::Status;
use synod_command::owner::report;

/// What a node does with the owner's consent if a scheduled backup may be ahead of the logs.
#[derive(Clone, Copy)]
pub(super) enum NewerBackups {
    Refuse,
    Discard,
}

/// The node with the latest log, in Raft's order. It fails while a node is starting or repairing its log, because that
/// one may turn out to be later.
fn latest(all: &Statuses) -> Result<&Status> {
    let is_known = |it: &Status| nodes::waits_for_log(it) || !it.muted && it.log.position.index > 0;
    if let Some(it) = all.values().find(|it| !is_known(it)) {
        bail!("node {}: {}", it.token_id, it.summary);
    }
    let end = |it: &&Status| (it.log.position.raft_term, it.log.position.index);
    all.values().max_by_key(end).context("no node")
}

impl Run<'_> {
    pub(super) async fn recover(&self) -> Result<()> {
        let holder = until(self.timeout, async || {
            let all = statuses(&self.cluster).await?;
            match has_recovered(&all) {
                true => Ok(None),
                false => latest(&all).map(|it| Some((it.token_id, it.log.position.index))),
            }
        });
        let Some((holder, index)) = holder.await? else {
            report("        The cluster has a leader again.");
            return Ok(());
        };
        ensure!(index > 0, ALL_LOST);
        report(&format!(
            "        node {holder} has the latest log, which ends at index {index}"
        ));
        let newer = match self.discards_newer_writes {
            true => NewerBackups::Discard,
            false => NewerBackups::Refuse,
        };
        self.accept_loss(holder, newer).await?;
        report("        See \"What clients see\" in docs/cluster/recover.md.");
        Ok(())
    }

    /// Gives the owner's consent for each of its restarted nodes, until one leads. `holder` has the log to continue from.
    pub(super) async fn accept_loss(&self, holder: u64, newer: NewerBackups) -> Result<()> {
        let (body, flag) = match newer {
            NewerBackups::Refuse => ("", ""),
            NewerBackups::Discard => (
                r#"{"discard_newer_writes":true}"#,
                "--discard-newer-writes ",
            ),
        };
        let (owned, mut consents) = (self.owned_nodes().await?, BTreeSet::new());
        // The inner error is one that no repeat would end.
        let attempt = async || {
            let all = statuses(&self.cluster).await?;
            if has_recovered(&all) {
                return Ok(Ok(Vec::new()));
            }
            let mut restarted = Vec::from_iter(all.values().filter(|it| it.muted));
            restarted.sort_by_key(|it| it.token_id != holder);
            let (own, others): (Vec<&Status>, Vec<_>) = restarted
                .into_iter()
                .partition(|it| owned.contains(&it.token_id));
            for status in own {
                let boot = (status.token_id, status.incarnation);
                if !consents.contains(&boot) {
                    self.ensure_sees_log(status.token_id, &all[&holder]).await?;
                    match self.post_signed(status, "/recovery", body).await? {
                        Err(why)
                            if why.problem().is_some_and(|it| it.code == NEWER_BACKUP.code) =>
                        {
                            return Ok(Err(why));
                        }
                        answer => answer?,
                    };
                    consents.insert(boot);
                }
            }
            let others = Vec::from_iter(others.iter().map(|it| it.token_id));
            ensure!(
                others.contains(&holder) || 2 * others.len() >= all.len(),
                "the nodes are electing a leader"
            );
            Ok(Ok(others))
        };
        let others = until(self.timeout, attempt).await??;
        let command = |node: &u64| {
            Ok(format!(
                "synod recover {flag}{}",
                self.signing_flags(*node)?
            ))
        };
        ensure!(
            others.is_empty(),
            Paused(format!(
                "The owners must accept the loss. Sign these in order until a leader is elected, and then repeat the \
                 command without --restore or --recover:\n{}",
                others
                    .iter()
                    .map(command)
                    .collect::<Result<Vec<_>>>()?
                    .join("\n")
            ))
        );
        Ok(())
    }

    /// A node uses the consent for the latest log that it knows of, which could be a shorter or an empty one.
    async fn ensure_sees_log(&self, node: u64, holder: &Status) -> Result<()> {
        let members = client(&self.cluster, node)?.members().await?.members;
        let seen = members.iter().find(|it| it.token_id == holder.token_id);
        // A heartbeat from before a restore shows no applied entry. A restarted node may have applied none either.
        let is_seen = seen.is_some_and(|it| {
            let is_current = it.applied > 0 || holder.log.applied == 0 && it.muted;
            it.incarnation == holder.incarnation
                && (it.state == "SELF" || it.state == "ALIVE" && is_current)
        });
        ensure!(
            is_seen && holder.log.position.index > 0,
            "node {node} does not see the log of node {} yet",
            holder.token_id
        );
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_api::types::Position;

    #[test]
    fn the_latest_log_has_the_latest_term_and_is_chosen_only_once_all_are_known() {
        let node = |(token_id, raft_term, index)| {
            let mut status = Status::default();
            (status.token_id, status.log.position) = (token_id, Position { raft_term, index });
            (token_id, status)
        };
        let mut all = Statuses::from([(1, 4, 90), (2, 5, 80), (3, 5, 70)].map(node));
        assert_eq!(latest(&all).unwrap().token_id, 2);
        all.entry(3).and_modify(|it| it.muted = true);
        assert!(latest(&all).is_err());
    }
}
