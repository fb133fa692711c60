//! Checks the guest agent: its socket, its version, and the identity that it gives this instance.

use crate::operate::findings::Finding;
use std::time::Duration;
use synod_agent::{Agent, AgentError, Family, Info};
use synod_node::Config;

const SOCKET: &str = "agent socket";
const VERSION: &str = "agent version";
const INSTANCE: &str = "instance";
/// Shorter than a node's timeout, because a person is waiting at the terminal.
const WAIT_MAX: Duration = Duration::from_secs(3);

pub(super) async fn look(config: &Config) -> ([Finding; 3], Option<(Agent, Info)>) {
    let (socket, agent) = match find(config).await {
        Ok(agent) => (Finding::good(SOCKET, agent.socket().display()), agent),
        Err(why) => return (unanswered(&why), None),
    };
    let version = match agent.version().await {
        Ok(found) => Finding::good(VERSION, format!("{} {}", found.server, found.version)),
        Err(why) => Finding::bad(VERSION, why, OTHER_AGENT),
    };
    let info = agent.info().await;
    let instance = match &info {
        Ok(Info {
            instance_id: Some(id),
            ..
        }) => Finding::good(INSTANCE, format!("0x{}", hex::encode(id))),
        Ok(_) => {
            let remedy = "Remove no_instance_id from app-compose.json. With it, all instances share one identity.";
            Finding::bad(INSTANCE, "the guest agent reports no instance id", remedy)
        }
        Err(why) => Finding::bad(
            INSTANCE,
            why,
            "Check the log of the guest agent, then restart it.",
        ),
    };
    (
        [socket, version, instance],
        info.ok().map(|info| (agent, info)),
    )
}

async fn find(config: &Config) -> Result<Agent, AgentError> {
    let socket = Agent::find(config.dstack_socket.clone(), &synod_command::variable)?;
    Agent::wait(&socket, config.agent_wait.min(WAIT_MAX), |_| ()).await
}

const OTHER_AGENT: &str = "Run dstack guest agent 0.5.7 or later. Without TDX, run dstack's simulator or Synod's \
                           (simulator/README.md).";

/// Somebody who refuses is there all the same: then the socket is right, and the agent is not.
fn unanswered(why: &AgentError) -> [Finding; 3] {
    let hidden = |name| Finding::unseen(name, "skipped: the guest agent is unavailable");
    let unusable = |remedy| (Finding::bad(SOCKET, why, remedy), hidden(VERSION));
    let (socket, version) = match why.family() {
        Family::Refused => (
            Finding::good(SOCKET, "a server responds on the socket"),
            Finding::bad(VERSION, why, OTHER_AGENT),
        ),
        Family::Misconfigured => {
            unusable("Set --dstack-socket PATH or DSTACK_SOCKET. In a container, mount the socket.")
        }
        Family::Unavailable => unusable(
            "Start the guest agent. Without TDX, start a simulator; `synod up` includes one.",
        ),
    };
    [socket, version, hidden(INSTANCE)]
}
