//! Admits the applications that the file lists under `apps`.

use super::Run;
use crate::nodes;
use anyhow::Result;
use synod_api::client::Method;
use synod_api::types::{AppDecision, Apps};
use synod_chain::operator;
use synod_wire::Address;
use synod_wire::key::message_digest;

impl Run<'_> {
    /// It never overrides a decision that the owner made with `synod app`.
    pub(super) async fn admit(&mut self, app: Address) -> Result<()> {
        let leader = nodes::leader(self.cluster.folder, &self.cluster.journal).await?;
        let domain = self.cluster.chain()?.domain();
        let mut decision = AppDecision::default();
        (decision.app, decision.number, decision.admitted) = (app.to_string(), 1, true);
        if leader
            .get::<Apps>("/apps")
            .await?
            .apps
            .iter()
            .any(|it| it.app == decision.app)
        {
            return Ok(());
        }
        let Some(wallet) = self.payer.owner_wallet() else {
            self.admissions.push(format!(
                "synod app admit {app} --print --node {} --tls-ca {} --contract {} --chain-id {}",
                leader.url(),
                self.cluster.folder.path.join("ca.pem").display(),
                domain.contract,
                domain.chain_id
            ));
            return Ok(());
        };
        let signature = operator::sign(wallet, message_digest(decision.message(domain).as_bytes()));
        decision.signature = format!("0x{}", hex::encode(signature));
        leader
            .call::<AppDecision>(Method::POST, "/apps", &serde_json::to_string(&decision)?)
            .await?;
        self.cluster.journal.apps.insert(decision.app, true);
        Ok(())
    }
}
