//! Raises the cluster's feature level, with the signed request of `synod upgrade --raise`.

use super::Run;
use super::survey::client;
use crate::file::Kind;
use crate::nodes;
use crate::wait::until;
use anyhow::{Context, Result};
use std::io::{IsTerminal, stdin};
use std::time::Duration;
use synod_command::output::plain;
use synod_command::owner::{confirmed, report};
use synod_node::observe::levels::shortcomings;

/// Covers a change of the leader. If a voter stays down, the next run plans again.
const RAISE_TIMEOUT: Duration = Duration::from_secs(60);

impl Run<'_> {
    /// Without the key of a voter's owner, it only prints the command. A Safe cannot always sign that request, and the
    /// upgrade must not depend on it.
    pub(super) async fn raise_level(&self, level: u8) -> Result<()> {
        let (folder, journal) = (self.cluster.folder, &self.cluster.journal);
        let (owned, voters) = (
            self.owned_nodes().await?,
            nodes::voters(folder, journal).await?,
        );
        // A node that is about to move has no address on its new host yet.
        let can_sign = |node: &u64| owned.contains(node) && client(&self.cluster, *node).is_ok();
        let Some(node) = voters.iter().map(|it| it.token_id).find(can_sign) else {
            report(&format!(
                "        This run has no key of a voter's owner. Sign: {}",
                self.raise_command(level)?
            ));
            return Ok(());
        };
        let body = serde_json::json!({ "level": level }).to_string();
        let answer = until(self.timeout.min(RAISE_TIMEOUT), async || {
            let status = client(&self.cluster, node)?.status().await?;
            Ok(self.post_signed(&status, "/upgrade", &body).await??)
        });
        report(&format!("        {}", plain(&answer.await?.message)));
        Ok(())
    }

    /// Offers the highest level that the voters support. It ends the way back to their last release, so only a person at a
    /// terminal can accept it here.
    pub(crate) async fn offer_level(&self) -> Result<()> {
        let leader = nodes::leader(self.cluster.folder, &self.cluster.journal).await;
        let levels = nodes::levels(leader.ok().as_ref()).await;
        let Some((level, supported)) = levels.filter(|(level, supported)| level < supported) else {
            return Ok(());
        };
        let lacking = shortcomings(level).map_or(String::new(), |it| format!(": {it}"));
        report(&format!(
            "level      {level}, and the nodes support {supported}{lacking}."
        ));
        let question = format!(
            "Raise the cluster to level {supported} now? No node can go back to an earlier release afterwards."
        );
        let can_ask = !self.payer.never_asks && stdin().is_terminal();
        if can_ask && confirmed(&question, false).is_ok() {
            return self.raise_level(supported).await;
        }
        report(&format!(
            "           Once you will not go back to an earlier release, run: {}",
            self.raise_command(supported)?
        ));
        Ok(())
    }

    fn raise_command(&self, level: u8) -> Result<String> {
        let cluster = &self.cluster;
        let node = cluster.spec.nodes.keys().next().context("no node")?;
        let is_ours = cluster.spec.nodes[node]
            .owner
            .is_none_or(|it| it == cluster.owner);
        let key = match (
            self.payer.owner_wallet().filter(|_| is_ours),
            cluster.spec.provider,
        ) {
            (None, _) => " --print",
            (Some(_), Kind::Simulator) => "",
            (Some(_), Kind::Dstack | Kind::Phala) => " --keystore FILE",
        };
        Ok(format!(
            "synod upgrade --raise {level} --token {node} --deployment {}{key}",
            cluster.folder.path.display()
        ))
    }
}
