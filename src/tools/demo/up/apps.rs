//! `synod up --apps`: guest agents for the user's own applications, under the KMS that the nodes accept, and the policy
//! with which those applications can verify the nodes.

use super::Plan;
use anyhow::Context;
use dstack_simulator::{Epoch, Guest, InstanceConfig, Running, Traits, World, WorldSpec};
use sha2::{Digest, Sha256};
use std::path::Path;
use std::sync::Arc;
use synod_agent::KeyEpoch;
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
        plan: &Plan,
        seed: &[u8; 32],
        nodes: &Arc<World>,
        dir: &Path,
    ) -> anyhow::Result<Self> {
        let epoch = match plan.app_key_epoch {
            Some(KeyEpoch::V1 { root, app }) => Epoch::new(root, app),
            _ => Epoch::default(),
        };
        let (mut agents, mut kms_root) = (Vec::new(), None);
        for number in 1..=u8::try_from(plan.apps)? {
            let spec = WorldSpec {
                app_id: Some([number; 20]),
                ..WorldSpec::new(*seed)
            };
            let mut world = World::build_in(nodes.host_version(), spec, epoch)?;
            if plan.app_key_epoch == Some(KeyEpoch::V0) {
                world = world.without_api_v1();
            }
            kms_root = world.kms_root_public_key_info().map(Sha256::digest);
            let socket = dir.join(format!("agents/app{number}.sock"));
            let instance = InstanceConfig::new(socket, [number; 32]);
            agents.push(dstack_simulator::serve(Arc::new(world), vec![instance]).await?);
        }
        let policy = policy(nodes)?;
        let pinned = pins(plan.nodes.try_into()?, seed, nodes) + &policy;
        for (name, text) in [("policy.toml", policy), ("pinned-policy.toml", pinned)] {
            std::fs::write(dir.join(name), text).with_context(|| format!("cannot write {name}"))?;
        }
        Ok(Self {
            kms_root: hex::encode(kms_root.context("the simulator has no KMS")?),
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
    // Each restart of `synod up` is a cold start, and a simulated cluster protects nothing anyway.
    let flags = format!(
        "--node {urls} --chain-id {chain_id} --contract {contract} --policy {} --max-cold-starts any{alone}\n",
        policy.display()
    );
    std::fs::write(&file, flags).context("cannot write guard.flags")?;
    Ok(format!(
        "apps        {} (guest agents for your applications)\nguard       {} (options for synod guard)",
        dir.join("agents/appN.sock").display(),
        file.display()
    ))
}

/// The lines of a policy that count signers by processor.
fn pins(count: u32, seed: &[u8; 32], nodes: &World) -> String {
    let processor =
        |node| hex::encode(nodes.ppid_hash(&dstack_simulator::instance_seed(seed, node)));
    let (processors, quorum) = (Vec::from_iter((1..=count).map(processor)), count / 2 + 1);
    format!("ppid_hashes = {processors:?}\nsigner_quorum = {quorum}\n")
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
