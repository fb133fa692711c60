//! What a simulated node needs to know about its cluster, and how it learns that from a `synod devnet`.

use super::endpoint::Endpoint;
use crate::class::ClassCode;
use crate::simulation::description::Description;
use crate::simulation::{self, Simulated, datadir};
use dstack_simulator::{InstanceConfig, Running, SharedSecret};
use std::path::PathBuf;
use synod_chain::Chain;
use synod_devchain::DEV_CHAIN_ID;
use synod_node::RawOptions;
use synod_wire::{Address, ClusterId};
use tokio::task::JoinSet;

/// The file in the data directory that makes the instance unique to this machine.
pub(super) const SALT: &str = "instance.salt";
/// Digits of the cluster id that name its folder: a whole id makes paths too long for sockets, and the node checks
/// the whole id in its directory.
const CLUSTER_DIGITS: usize = 16;

pub(super) struct Cluster {
    pub seed: [u8; 32],
    pub simulated: Simulated,
    pub chain: Chain,
    /// The node's flags that depend on the kind of cluster.
    pub flags: Vec<(&'static str, String)>,
    /// The node's data directory.
    pub dir: PathBuf,
    /// The first lines for the user.
    pub banner: String,
    /// This process's part in serving the chain.
    pub tasks: JoinSet<()>,
}

impl Cluster {
    /// Starts the node's guest agent, and adds the flags that the cluster decides. The directory holds the agent's socket.
    pub(super) async fn serve(
        &self,
        node: u64,
        salt: &[u8; 32],
        flags: &mut RawOptions,
    ) -> anyhow::Result<(Running, tempfile::TempDir)> {
        // A data directory's path may be too long for a socket.
        let sockets = tempfile::Builder::new().prefix("synod-").tempdir()?;
        let socket = sockets.path().join("agent.sock");
        let agent = InstanceConfig::new(socket.clone(), instance_seed(&self.seed, node, salt));
        let agent = self.simulated.serve(vec![agent]).await?;
        flags.0.extend(self.flags.clone());
        flags.0.extend([
            ("data-dir", self.dir.display().to_string()),
            ("contract", self.chain.domain().contract.to_string()),
            ("chain-id", DEV_CHAIN_ID.to_string()),
            ("dstack-socket", socket.display().to_string()),
            ("insecure-simulator-root", self.simulated.root()),
        ]);
        Ok((agent, sockets))
    }

    pub(super) async fn of_devnet(
        endpoint: &Endpoint,
        class: &ClassCode,
        node: u64,
        data_dir: Option<PathBuf>,
    ) -> anyhow::Result<Self> {
        let info = endpoint.info(&class.door_key()).await?;
        let (seed, simulated) = (class.world_seed(), simulator(&info, class)?);
        let rpc = endpoint.rpc(&class.door_key());
        Ok(Self {
            seed,
            simulated,
            chain: simulation::connect(&rpc, info.contract).await?,
            flags: vec![("rpc", rpc)],
            dir: data_dir
                .map_or_else(|| default_data_dir(node, info.contract, info.kms_root), Ok)?,
            banner: format!(
                "devnet      joined the synod devnet at {} (development chain, id {DEV_CHAIN_ID}, no consensus)\n\
                 contract    {} (the first election needs {} node(s))",
                endpoint.address, info.contract, info.founders
            ),
            tasks: JoinSet::new(),
        })
    }
}

/// The simulator of a class, which must have the KMS that the chain's contract trusts.
pub(super) fn simulator(description: &Description, class: &ClassCode) -> anyhow::Result<Simulated> {
    let simulated = Simulated::new(&class.world_seed(), description.host)?;
    anyhow::ensure!(
        description.kms_root == simulated.authority.kms_root,
        "This class code gives KMS root {}, but the devnet uses {}. Use the devnet's class code and the same \
         version of synod.",
        simulated.authority.kms_root,
        description.kms_root
    );
    Ok(simulated)
}

/// One directory per class, cluster and node, so that a restart finds its data. The contract has the same address on
/// every new development chain, so the KMS root, which depends on the class code, tells devnets apart.
fn default_data_dir(node: u64, contract: Address, kms_root: Address) -> anyhow::Result<PathBuf> {
    let digits = |id: String| -> String {
        let digits = id.trim_start_matches("0x").chars();
        digits.take(CLUSTER_DIGITS).collect()
    };
    let cluster = digits(ClusterId::of(DEV_CHAIN_ID, contract).to_string());
    let class = digits(kms_root.to_string());
    Ok(datadir::data_home()?
        .join(format!("{cluster}-{class}"))
        .join(format!("node{node}")))
}

/// This machine's own: the plain seed of the number, and a salt that only this directory has.
fn instance_seed(world_seed: &[u8; 32], node: u64, salt: &[u8; 32]) -> [u8; 32] {
    let number = u32::try_from(node).unwrap_or(u32::MAX);
    let plain = dstack_simulator::instance_seed(world_seed, number);
    let mut both = [0; 64];
    let (left, right) = both.split_at_mut(32);
    left.copy_from_slice(&plain);
    right.copy_from_slice(salt);
    *SharedSecret::new(both).derive("synod/join/v1/instance")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_machines_with_one_node_number_are_different_instances() {
        let seed = |node, salt| instance_seed(&[1; 32], node, &[salt; 32]);
        assert_eq!(seed(2, 1), seed(2, 1));
        assert_ne!(seed(2, 1), seed(2, 2));
        assert_ne!(seed(2, 1), seed(3, 1));
        assert_ne!(seed(2, 1), dstack_simulator::instance_seed(&[1; 32], 2));
    }
}
