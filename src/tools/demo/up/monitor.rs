//! Polls the nodes of `synod up`: adopts new ones, and reports readiness, crashes and leader changes.
//!
//! The cluster is ready when a leader accepts writes, and every running node serves reads and sees the others. A
//! restarted node must catch up first, so the wait for the followers has a time limit.

use super::recovery::Recovery;
use super::supervisor::{Liveness, Supervisor};
use super::{Plan, Services, say};
use std::time::{Duration, Instant};
use synod_api::Client;
use synod_api::types::Status;
use synod_command::progress::Progress;
use synod_command::status::STATUS_TIMEOUT;
use tokio::sync::{Mutex, Notify};

/// From the first leader until it is ready without the others.
const OTHERS_WITHIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Adopts the nodes that wait for it, and then reports changes. It never returns.
pub(super) async fn monitor(
    plan: &Plan,
    services: &Services,
    supervisor: &Mutex<Supervisor>,
    started: Instant,
    ready: &Notify,
    console: &str,
    progress: Progress,
) -> anyhow::Result<()> {
    let clients = clients(plan)?;
    let mut reported = String::new();
    let mut led_since = None;
    let mut is_ready = false;
    let mut registered = 0;
    let mut recovery = Recovery::new(supervisor.lock().await.homes());
    // until there is a prompt
    let mut progress = Some(progress);
    loop {
        let (mut found, mut running) = (Vec::new(), 0);
        for (node, client) in (1..).zip(&clients) {
            match supervisor.lock().await.look(node)? {
                Liveness::Runs => running += 1,
                Liveness::Down => continue,
                Liveness::Stopped => {
                    say(&stopped(plan, node));
                    continue;
                }
                Liveness::Died(how) => {
                    let led = led_since.is_some();
                    anyhow::ensure!(led, "Node {node} exited before the first election: {how}");
                    say(&format!("node {node}      exited: {how}"));
                    continue;
                }
            }
            let Ok(status) = client.status().await else {
                continue;
            };
            if status.phase == "waiting_for_adoption" {
                services.adopt(node, &status).await?;
            }
            found.push(status);
        }
        if !is_ready {
            let up = Vec::from_iter(found.iter().filter(|node| is_registered(node)));
            say_registered(plan, progress.as_ref(), up.len(), &mut registered);
            if let Some(advice) = recovery.observe(&up, Instant::now()) {
                progress = None;
                say(&advice);
            }
        }
        if !is_ready && found.iter().any(|node| node.takes_writes) {
            let since = led_since.get_or_insert_with(Instant::now);
            // those elsewhere may not have been started
            let all = found.len() == running || plan.elsewhere;
            is_ready = since.elapsed() > OTHERS_WITHIN || all && are_well(&found, &clients).await;
            if is_ready {
                progress = None;
                say_ready(plan, console, started);
                ready.notify_one();
            }
        }
        let no_deadline = is_ready || plan.elsewhere || recovery.is_pending();
        anyhow::ensure!(
            no_deadline || started.elapsed() < plan.leader_timeout,
            "No leader accepts writes after {} s. See node*/node.log in the data directory.",
            plan.leader_timeout.as_secs()
        );
        let line = leader(&found);
        if is_ready && line != reported {
            say(&line);
            reported = line;
        }
        tokio::time::sleep(LOOK_EVERY).await;
    }
}

fn stopped(plan: &Plan, node: u64) -> String {
    // A node that was removed or replaced also exits with 0.
    let line = format!("node {node}      stopped cleanly; node{node}/node.log gives the reason.");
    match plan.prompt {
        true => format!("{line} Restart it with: start {node}"),
        false => line,
    }
}

/// One client for each node, in order.
fn clients(plan: &Plan) -> anyhow::Result<Vec<Client>> {
    let client = |node| {
        let url = format!("http://127.0.0.1:{}", plan.http_port(node));
        Ok(Client::new(url.parse()?)?.with_timeout(STATUS_TIMEOUT))
    };
    (1..=plan.nodes).map(client).collect()
}

fn is_registered(node: &Status) -> bool {
    ["serving", "joining", "waiting_for_majority", "read_only"].contains(&node.phase.as_str())
}

/// `reported` is the highest count printed so far.
fn say_registered(plan: &Plan, progress: Option<&Progress>, up: usize, reported: &mut usize) {
    if let Some(progress) = progress {
        let what = "nodes registered; waiting for a leader";
        progress.step(up as u64, plan.nodes, what);
    }
    if up > *reported {
        *reported = up;
        say(&format!("nodes       {up} of {} registered", plan.nodes));
    }
}

fn say_ready(plan: &Plan, console: &str, started: Instant) {
    say(&format!("Console: {console}"));
    for node in 1..=plan.nodes {
        say(&format!(
            "node {node}      http://127.0.0.1:{}",
            plan.http_port(node)
        ));
    }
    let endpoints = (1..=plan.nodes).map(|node| format!("127.0.0.1:{}", plan.http_port(node)));
    say(&format!(
        "etcdctl     export ETCDCTL_ENDPOINTS={}",
        Vec::from_iter(endpoints).join(",")
    ));
    say(&format!(
        "ready       after {:.1} s; stop with Ctrl-C",
        started.elapsed().as_secs_f64()
    ));
}

/// True if every node in `found` serves reads and sees all the others.
async fn are_well(found: &[Status], clients: &[Client]) -> bool {
    for (id, client) in (1..).zip(clients) {
        if let Some(node) = found.iter().find(|node| node.token_id == id)
            && (node.phase != "serving"
                || !serves_reads(client).await
                || members_heard(client).await < found.len())
        {
            return false;
        }
    }
    true
}

/// False while a cluster of an earlier release is still raising its feature level.
async fn serves_reads(client: &Client) -> bool {
    let answer = client
        .send(
            synod_api::client::Method::GET,
            "/readyz/serializable_read",
            "",
        )
        .await;
    answer.is_ok_and(|it| it.status().is_success())
}

/// Includes the node itself. Unlike `/peers`, `/members` needs no API token.
async fn members_heard(client: &Client) -> usize {
    let members = client.members().await.unwrap_or_default().members;
    members.iter().filter(|m| m.http.is_some()).count()
}

fn leader(found: &[Status]) -> String {
    // A leader that is cut off does not know of its successor at once.
    let leaders = found.iter().filter(|node| node.is_leader);
    let leader = leaders.max_by_key(|node| node.log.position.raft_term);
    leader.map_or("no leader".to_owned(), |node| {
        format!(
            "{}: node {} is the leader, counter {}",
            synod_command::status::term(node, node.token_id),
            node.token_id,
            node.counter_value
        )
    })
}
