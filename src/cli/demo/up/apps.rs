//! `synod up --apps`: guest agents for the user's own applications, under the KMS that the nodes accept, and the policy
//! with which those applications can verify the nodes.

use super::Plan;
use anyhow::Context;
use dstack_simulator::{Guest, InstanceConfig, Running, Traits, World, WorldSpec};
use sha2::{Digest, Sha256};
use std::path::Path;
use std::sync::Arc;
use synod_attest::{Evidence, Own};
use synod_wire::Address;

pub(crate) struct Apps {
    /// The value of the nodes' `--app-kms-roots`.
    pub kms_root: String,
    _agents: Vec<Running>,
}

impl Apps {
    /// Application N has the socket `agents/appN.sock`, and an app id that repeats the byte N.
    pub(super) async fn start(
        count: u64,
        seed: &[u8; 32],
        nodes: &Arc<World>,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let mut agents = Vec::new();
        for number in 1..=u8::try_from(count)? {
            let spec = WorldSpec {
                app_id: Some([number; 20]),
                ..WorldSpec::new(*seed)
            };
            let world = Arc::new(World::build_on(nodes.host_version(), spec)?);
            let socket = dir.join(format!("agents/app{number}.sock"));
            let instance = InstanceConfig::new(socket, [number; 32]);
            agents.push(dstack_simulator::serve(world, vec![instance]).await?);
        }
        std::fs::write(dir.join("policy.toml"), policy(nodes)?)
            .context("cannot write policy.toml")?;
        let key = nodes
            .kms_root_public_key_info()
            .context("the simulator has no KMS")?;
        Ok(Self {
            kms_root: hex::encode(Sha256::digest(key)),
            _agents: agents,
        })
    }
}

/// Writes the options of `synod guard` that name this cluster, and returns the lines that tell the user.
pub(super) fn announce(plan: &Plan, dir: &Path, contract: Address) -> anyhow::Result<String> {
    let urls = (1..=plan.nodes).map(|node| format!("https://127.0.0.1:{}", plan.http_port(node)));
    let (urls, file) = (urls.collect::<Vec<_>>().join(","), dir.join("guard.flags"));
    let (chain_id, policy) = (synod_devchain::DEV_CHAIN_ID, dir.join("policy.toml"));
    let alone = if plan.nodes == 1 {
        " --min-signers 1"
    } else {
        ""
    };
    let flags = format!(
        "--node {urls} --chain-id {chain_id} --contract {contract} --policy {}{alone}\n",
        policy.display()
    );
    std::fs::write(&file, flags).context("cannot write guard.flags")?;
    Ok(format!(
        "apps        {} (guest agents for your applications)\nguard       {} (options for synod guard)",
        dir.join("agents/appN.sock").display(),
        file.display()
    ))
}

fn policy(nodes: &Arc<World>) -> anyhow::Result<String> {
    let guest = Guest::boot(Arc::clone(nodes), &[0; 32], Traits::default()).evidence(&[0; 64]);
    let own = Own::of(&Evidence {
        quote: &guest.quote,
        event_log: &guest.event_log,
        compose: None,
        vm_config: None,
        statement: None,
        key_chain: None,
    })?;
    Ok(format!(
        "insecure_simulator_root = \"{}\"\ncompose_hashes = [\"{}\"]\napp_ids = [\"{}\"]\nkey_providers = ['{}']\n\
         kms_root = \"{}\"\n\n[[measurements]]\nmrtd = \"{}\"\nrtmr1 = \"{}\"\nrtmr2 = \"{}\"\n",
        hex::encode(nodes.root_certificate_sha256()),
        hex::encode(own.compose_hash),
        hex::encode(own.app_id),
        own.key_provider,
        hex::encode(nodes.kms_root_address()),
        hex::encode(own.measured.mrtd),
        hex::encode(own.measured.rtmr1),
        hex::encode(own.measured.rtmr2),
    ))
}
