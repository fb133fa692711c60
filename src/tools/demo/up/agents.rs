//! The guest agents of `synod up`: one simulated agent for each node, or one external agent that all nodes share, such
//! as dstack's official simulator.
//!
//! An external agent is trusted to name its own KMS root, which is acceptable only for a development contract.

use super::Plan;
use super::apps::Apps;
use crate::simulation::{Authority, Simulated, datadir};
use anyhow::Context;
use dstack_simulator::InstanceConfig;
use std::path::{Path, PathBuf};
use std::time::Duration;
use synod_agent::{Agent, socket_path};
use synod_attest::keychain;
use synod_wire::Address;

/// An agent that was named by hand is there, or the name is wrong.
const AGENT_WAIT: Duration = Duration::from_secs(5);

pub(crate) enum Agents {
    Simulated {
        simulated: Simulated,
        running: dstack_simulator::Running,
        sockets: PathBuf,
        apps: Option<Apps>,
    },
    Shared {
        socket: PathBuf,
        authority: Authority,
    },
}

impl Agents {
    pub(crate) async fn start(plan: &Plan, dir: &Path) -> anyhow::Result<Self> {
        if let Some(socket) = &plan.dstack_socket {
            return Self::ask(socket).await;
        }
        let seed_file = dir.join("simulator.seed");
        let host = datadir::host_version(&seed_file, plan.dstack_version)?;
        let seed = datadir::secret(&seed_file)?;
        let simulated = match plan.strict_signing {
            true => Simulated::signing_strictly(&seed, host)?,
            false => Simulated::new(&seed, host)?,
        };
        let sockets = dir.join("agents");
        // Any process that can open a socket gets its keys.
        datadir::private_dir(&sockets)?;
        let instances = (1..=plan.nodes)
            .map(|node| {
                let number = u32::try_from(node).unwrap_or(u32::MAX);
                let seed = dstack_simulator::instance_seed(&seed, number);
                InstanceConfig::new(sockets.join(format!("{node}.sock")), seed)
            })
            .collect();
        let running = simulated.serve(instances).await?;
        let apps = match plan.apps {
            0 => None,
            _ => Some(Apps::start(plan, &seed, &simulated.world, dir).await?),
        };
        Ok(Self::Simulated {
            apps,
            simulated,
            running,
            sockets,
        })
    }

    /// App and KMS root, by the agent's own word.
    async fn ask(socket: &Path) -> anyhow::Result<Self> {
        const PURPOSE: &str = "synod-up";
        let context = || format!("--dstack-socket {}", socket.display());
        // the nodes run elsewhere
        let socket = std::path::absolute(socket_path("--dstack-socket", socket)?)?;
        let tell = |line: &str| crate::prompt::say(line);
        let agent = Agent::wait(&socket, AGENT_WAIT, tell)
            .await
            .with_context(context)?;
        let app_id = agent.info().await.with_context(context)?.app_id;
        let key = agent.key("synod/up", PURPOSE).await.with_context(context)?;
        let (public, chain) = (key.public_compressed(), &key.signature_chain);
        let (root, _) = keychain::signer(&public, PURPOSE, &app_id, chain).with_context(context)?;
        Ok(Self::Shared {
            socket,
            authority: Authority {
                kms_root: Address(keychain::address(&root)),
                app_id: Address(app_id),
            },
        })
    }

    pub(crate) fn authority(&self) -> Authority {
        match self {
            Self::Simulated { simulated, .. } => simulated.authority,
            Self::Shared { authority, .. } => *authority,
        }
    }

    /// The flags that connect a node to its guest agent.
    pub(crate) fn flags(&self, node: u64) -> Vec<(&'static str, String)> {
        let socket_flag = |path: &Path| ("dstack-socket", path.display().to_string());
        match self {
            Self::Simulated {
                simulated,
                sockets,
                apps,
                ..
            } => {
                let mut flags = vec![
                    socket_flag(&sockets.join(format!("{node}.sock"))),
                    ("insecure-simulator-root", simulated.root()),
                ];
                flags.extend(
                    apps.iter()
                        .map(|apps| ("app-kms-roots", apps.kms_root.clone())),
                );
                flags
            }
            Self::Shared { socket, .. } => vec![
                socket_flag(socket),
                ("node-name", format!("node{node}")),
                ("insecure-unattested-peers", "true".to_owned()),
            ],
        }
    }

    /// For people.
    pub(crate) fn shown(&self) -> String {
        match self {
            Self::Simulated {
                simulated, sockets, ..
            } => format!(
                "{}\nagents      {}",
                simulated.shown(),
                sockets.join("N.sock").display()
            ),
            Self::Shared { socket, authority } => format!(
                "agent       {}, KMS root {}, app {} (UNATTESTED: the agent's claims are not verified, and all \
                 nodes share one instance; for development only)",
                socket.display(),
                authority.kms_root,
                authority.app_id
            ),
        }
    }

    pub(crate) async fn stop(self) {
        match self {
            Self::Simulated { running, .. } => running.stop().await,
            Self::Shared { .. } => {}
        }
    }
}
