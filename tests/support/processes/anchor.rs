//! Adds an anchor contract to a world.

use super::World;
use anyhow::Result;
use synod_chain::Wallet;
use synod_devchain::DEV_KEYS;
use synod_wire::Address;

impl World {
    /// Deploys an anchor contract for this world's membership contract. It does not configure the nodes.
    pub async fn deploy_anchor(&self) -> Result<Address> {
        let deployer = Wallet::from_secret(&DEV_KEYS[0])?;
        Ok(synod_chain::anchor::deploy(&self.chain, &deployer).await?)
    }
}
