//! Nodes that follow the contract's allowed hashes, and an owner who changes them.

use super::{SEED, World};
use anyhow::Result;
use dstack_simulator::{DEVELOPMENT_COMPOSE, InstanceConfig, WorldSpec};
use serde_json::json;
use sha2::{Digest, Sha256};
use std::sync::Arc;
use synod_chain::Wallet;
use synod_chain::governance::{Action, Decision};
use synod_devchain::DEV_KEYS;
use synod_wire::Hash;

/// A compose file with another hash than the development one.
pub fn other_compose() -> String {
    DEVELOPMENT_COMPOSE.replacen('{', "{\"features\":[],", 1)
}

pub fn compose_hash(text: &str) -> Hash {
    Hash(Sha256::digest(text).into())
}

impl World {
    /// Gives every node a policy with this `contract_delay_s`, from its next start.
    pub fn follow_contract(&mut self, delay_s: u64) -> Result<()> {
        let file = self.dir.path().join("policy.toml");
        std::fs::write(
            &file,
            format!("same_as_own = true\ncontract_delay_s = {delay_s}\n"),
        )?;
        self.add_options(&["--policy", &file.display().to_string()]);
        Ok(())
    }

    /// From its next start the node runs this compose file, as the same instance of the same app.
    pub async fn change_compose(&mut self, id: u64, text: &str) -> Result<()> {
        let app_id = dstack_simulator::World::build(WorldSpec::new(SEED))?.app_id();
        let guests = dstack_simulator::World::new(&SEED, text.to_owned(), Some(app_id))?;
        let socket = self
            .dir
            .path()
            .join(format!("{id}-{}.sock", self._agents.len()));
        let seed = dstack_simulator::instance_seed(&SEED, id as u32);
        let instance = vec![InstanceConfig::new(socket.clone(), seed)];
        self._agents
            .push(dstack_simulator::serve(Arc::new(guests), instance).await?);
        self.set_option(id, "--dstack-socket", &socket.display().to_string());
        Ok(())
    }

    /// Allows the development compose file, the simulated image and any device.
    pub async fn allow_development_guests(&self) -> Result<()> {
        let image = dstack_simulator::World::build(WorldSpec::new(SEED))?.os_image_hash();
        self.govern(&Decision::AllowImage(Hash(image))).await?;
        let platform = Decision::Platform {
            any_device: true,
            tcb_up_to_date: true,
        };
        self.govern(&platform).await?;
        self.allow_compose(DEVELOPMENT_COMPOSE).await
    }

    pub async fn allow_compose(&self, text: &str) -> Result<()> {
        self.govern(&Decision::AllowCompose(compose_hash(text)))
            .await
    }

    /// Mines a block that is this much later. A node cannot join while the chain is over a minute ahead of its clock.
    pub async fn pass_block_time(&self, seconds: u64) -> Result<()> {
        self.chain_call("evm_increaseTime", json!([seconds]))
            .await?;
        Ok(())
    }

    async fn govern(&self, action: impl Into<Action>) -> Result<()> {
        let owner = Wallet::from_secret(&DEV_KEYS[0])?;
        action.into().send(&self.chain, &owner).await?;
        Ok(())
    }
}
