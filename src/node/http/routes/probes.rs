//! etcd's health checks. Anybody may call them, so they read the node's status and send nothing to its peers.

use super::prelude::*;
use std::convert::Infallible;
use synod_api::errors::NOT_READY;

/// `GET /health`.
#[derive(serde::Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub(super) struct Health {
    #[serde(flatten)]
    liveness: types::Health,
    /// `true` or `false`, as in etcd.
    health: String,
    /// Why `health` is `false`, or empty.
    reason: String,
}

pub(super) fn excludes(uri: &Uri, name: &str) -> Result<bool, Problem> {
    let matches = Parameters::of(uri)?.all("exclude", |it| Ok::<_, Infallible>(it == name))?;
    Ok(matches.contains(&true))
}

/// Without etcd's parameters this is a liveness check, so its status is always 200.
pub(super) async fn health(
    State(backend): State<Shared>,
    uri: Uri,
) -> Result<(StatusCode, Json<Health>), Problem> {
    let parameters = Parameters::of(&uri)?;
    let serializable = parameters.single("serializable", synod_input::boolean)?;
    let excluded = parameters.all("exclude", str::parse::<String>)?;
    let node = Node::of(&backend).ok().map(|Node(node)| node);
    let etcd = node.as_ref().and_then(|node| node.etcd.get());
    let reason = if backend.readable().is_err() {
        "NOT CAUGHT UP"
    } else if !excludes(&uri, "NOSPACE")? && etcd.is_some_and(|it| it.metrics().no_space) {
        "ALARM NOSPACE"
    } else if serializable != Some(true) && node.is_some_and(|it| !it.status.sees_commits()) {
        "RAFT NO LEADER"
    } else {
        ""
    };
    let status = match reason.is_empty() || serializable.is_none() && excluded.is_empty() {
        true => StatusCode::OK,
        false => StatusCode::SERVICE_UNAVAILABLE,
    };
    let liveness = types::Health {
        status: if reason.is_empty() {
            "healthy"
        } else {
            "unhealthy"
        }
        .to_owned(),
        instance_id: backend.counter().instance_id,
        timestamp: wall_seconds(),
    };
    let (health, reason) = (reason.is_empty().to_string(), reason.to_owned());
    Ok((
        status,
        Json(Health {
            liveness,
            health,
            reason,
        }),
    ))
}

type Checked = Result<&'static str, Problem>;

fn check(holds: bool, otherwise: &str) -> Checked {
    let failure = || {
        Problem::of(&NOT_READY)
            .detail(format!("{otherwise} See /readyz?verbose."))
            .retry_after(RETRY_AFTER_S)
    };
    holds.then_some("ok").ok_or_else(failure)
}

pub(super) async fn data_corruption(Node(node): Node) -> Checked {
    let is_intact = node.replica().is_none_or(|it| it.status().fault.is_none());
    check(is_intact, "This node's log has failed or diverged.")
}

pub(super) async fn serializable_read(Node(node): Node) -> Checked {
    check(node.readable().is_ok(), "This node has not caught up.")
}

pub(super) async fn linearizable_read(Node(node): Node) -> Checked {
    let is_current = node.readable().is_ok() && node.status.sees_commits();
    check(is_current, "This node does not see the cluster commit.")
}

pub(super) async fn non_learner(Node(node): Node) -> Checked {
    let is_seated = |it: &StatusSnapshot| Some(it.view.as_ref()?.member(node.config.token)?.seated);
    check(
        node.status.look(is_seated) == Some(true),
        "This node is not a voter.",
    )
}
