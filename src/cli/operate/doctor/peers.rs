//! Checks that the other members are reachable. It asks the running node, or else connects to their registered ports.

use super::Running;
use crate::operate::findings::Finding;
use std::time::Duration;
use synod_net::endpoint::Endpoint;
use synod_node::Config;
use synod_wire::ChainView;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const PEERS: &str = "peers";
/// As many as trade with each other.
const PEERS_MAX: usize = 32;
const KNOCK_MAX: Duration = Duration::from_secs(2);

pub(super) async fn look(
    config: &Config,
    running: Option<&Running>,
    view: Option<&ChainView>,
) -> Finding {
    let (many, wrong) = match (running, view) {
        (Some(running), _) => heard(running),
        (None, Some(view)) => knocked(config, view).await,
        (None, None) => {
            return Finding::unseen(
                PEERS,
                "skipped: the member list could not be read from the contract",
            );
        }
    };
    if many == 0 {
        return Finding::unseen(PEERS, "skipped: no other member is registered");
    }
    if wrong.is_empty() {
        return Finding::good(PEERS, format!("{many} of {many} reachable"));
    }
    let detail = format!(
        "{} of {many} unavailable: {}",
        wrong.len(),
        wrong.join("; ")
    );
    let remedy = "Start the missing nodes, or run `synod doctor` on their machines. Each node needs open ports and a \
                  --host that the others can reach.";
    Finding::bad(PEERS, detail, remedy)
}

/// The number of peers, and a description of each problem.
fn heard(running: &Running) -> (usize, Vec<String>) {
    let others = running
        .members
        .members
        .iter()
        .filter(|it| it.state != "SELF");
    let listed = running.conditions.iter();
    let wrong = listed.filter(|it| matches!(it.code.as_str(), "member_down" | "member_rejected"));
    (others.count(), wrong.map(|it| it.cause.clone()).collect())
}

async fn knocked(config: &Config, view: &ChainView) -> (usize, Vec<String>) {
    let others = view
        .members
        .iter()
        .filter(|member| member.token != config.token);
    let mut knocks = JoinSet::new();
    for member in others.take(PEERS_MAX) {
        let (token, reported) = (member.token, member.endpoint.clone());
        let endpoint = config.gateways.allow(&reported);
        knocks.spawn(async move {
            let why = knock(endpoint).await.err()?;
            Some((token, format!("node {token} at {reported}: {why}")))
        });
    }
    let many = knocks.len();
    let mut wrong: Vec<_> = knocks.join_all().await.into_iter().flatten().collect();
    wrong.sort();
    (many, wrong.into_iter().map(|(_, told)| told).collect())
}

/// Opens a connection, and sends nothing.
async fn knock(endpoint: Option<Endpoint>) -> Result<(), String> {
    let endpoint =
        endpoint.ok_or("this node is not allowed to dial the address; check --gateway")?;
    let dialled = async {
        match endpoint {
            Endpoint::At(address) => TcpStream::connect(address).await,
            Endpoint::Named { host, port } => TcpStream::connect((host, port)).await,
        }
    };
    match tokio::time::timeout(KNOCK_MAX, dialled).await {
        Ok(Ok(_)) => Ok(()),
        Ok(Err(why)) => Err(why.to_string()),
        Err(_) => Err(format!("timed out after {KNOCK_MAX:?}")),
    }
}
