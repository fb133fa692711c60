//! `GET /upgrade` shows what each member supports and whether it can restart, and `POST /upgrade` raises the cluster's feature level.

use super::prelude::*;
use crate::http::node::leader;
use crate::observe::conditions::restart::Reports;
use std::collections::BTreeSet;
use synod_api::errors::{BAD_UPGRADE, OUTCOME_UNKNOWN, UPGRADE_REFUSED};
use synod_api::types::{MemberVersion, UpgradeStatus};
use synod_election::Health;
use synod_log::{FeatureLevel, Log, ProposeError, RaiseError, Status, Support};

/// A member that does not report within this time is shown without a version.
const REPORT_WITHIN: Duration = Duration::from_secs(1);
const RAISE_WITHIN: Duration = Duration::from_secs(10);
/// A heartbeat of a busy cluster is some entries old when it is read.
const LAG_MAX: u64 = 1_024;

fn log(node: &NodeBackend) -> Result<&Log, Problem> {
    let replica = node.replica();
    Ok(replica.ok_or_else(|| not_now("this node is starting", RETRY_AFTER_S))?)
}

pub(super) async fn show(Node(node): Node) -> Result<Json<UpgradeStatus>, Problem> {
    let (log, snapshot) = (log(&node)?, node.status.read());
    let raft = log.status();
    let registered = snapshot.view.iter().flat_map(|view| &view.members);
    let mut tokens: BTreeSet<Token> = registered.filter(|m| m.active).map(|m| m.token).collect();
    tokens.extend(&raft.needed);
    let asked = Vec::from_iter(raft.needed.iter().copied());
    let (reports, health) = tokio::join!(
        log.support(tokens, REPORT_WITHIN),
        log.ask_health(asked, REPORT_WITHIN)
    );

    let shared = |token| Some(reports.get(token)?.as_ref()?.shared_level().get());
    let describe = |(token, support): (&Token, &Option<Support>)| {
        let is_me = *token == node.config.token;
        member(&snapshot, &raft, *token, is_me, support.as_ref())
    };
    let mut status = UpgradeStatus::default();
    status.feature_level = log.feature_level().get();
    // `None` is lower than any level.
    status.supported_level = raft.needed.iter().map(shared).min().flatten();
    status.members = reports.iter().map(describe).collect();
    let silent = raft.needed.iter().filter(|it| !health.contains_key(it));
    let reported = Reports {
        silent: silent.map(|it| it.0).collect(),
        health: health
            .into_iter()
            .filter_map(|(token, it)| Some((token.0, it?)))
            .collect(),
        strict_signing: log.signs_strictly(),
    };
    let members = status.members.clone();
    for member in &mut status.members {
        member.restart = Some(reported.judge(&members, member));
    }
    Ok(Json(status))
}

fn member(
    snapshot: &StatusSnapshot,
    raft: &Status,
    token: Token,
    is_me: bool,
    support: Option<&Support>,
) -> MemberVersion {
    let alive = || (snapshot.peers.iter()).filter(|(_, peer)| peer.health == Health::Alive);
    let beats = || alive().filter_map(|(token, peer)| Some((*token, peer.beat.as_ref()?)));
    let committed = beats().fold(raft.committed, |most, (_, beat)| most.max(beat.committed));
    let progress = match is_me {
        true => Some((snapshot.muted, raft.applied)),
        false => (beats().find(|(from, _)| *from == token))
            .map(|(_, beat)| (beat.muted, beat.applied.index)),
    };
    let mut member = MemberVersion::default();
    member.token_id = token.0;
    member.version = support.and_then(|it| it.version.clone());
    member.max_feature_level = support.map(|it| it.highest.get());
    member.same_state_machines = support.map(|it| it.other_layout.is_none());
    member.reachable = progress.is_some();
    member.voter = raft.voters.contains(&token);
    member.leader = leader(snapshot) == Some(token);
    member.caught_up = progress.is_some_and(|(is_recovering, applied)| {
        !is_recovering && applied > 0 && committed.saturating_sub(applied) <= LAG_MAX
    });
    member
}

pub(super) async fn raise(
    node: Result<Node, Problem>,
    body: Bytes,
) -> Result<Json<Value>, Problem> {
    let level = read_level(&body).map_err(|why| {
        let latest = FeatureLevel::LATEST;
        Problem::of(&BAD_UPGRADE).detail(format!(r#"{why}. Send {{"level": {latest}}}."#))
    })?;
    let Node(node) = node?;
    let rose = log(&node)?.raise_level(level, RAISE_WITHIN).await;
    let when = if rose.map_err(problem)? {
        "now"
    } else {
        "already"
    };
    Ok(success(&format!(
        "the cluster is {when} at feature level {level}"
    )))
}

pub(in crate::http) fn problem(why: RaiseError) -> Problem {
    match why {
        RaiseError::Refused(why) => Problem::of(&UPGRADE_REFUSED).detail(why),
        RaiseError::Failed(ProposeError::Unknown { why }) => Problem::of(&OUTCOME_UNKNOWN).detail(
            format!("{why}. The level may still rise. It is safe to repeat the request."),
        ),
        why => not_now(why.to_string(), RETRY_AFTER_S),
    }
}

fn read_level(body: &[u8]) -> Result<FeatureLevel, String> {
    let body = decode(body)?;
    let field = Object::parse(&body, &["level"])?.required("level")?;
    let number = u8::try_from(field.integer()?).ok();
    let level = number.and_then(FeatureLevel::new);
    level.ok_or_else(|| field.invalid("not a feature level"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_body_must_name_a_level() {
        for body in [r#"{"level":2}"#, r#"{"Level":" 2"}"#] {
            assert_eq!(read_level(body.as_bytes()), Ok(FeatureLevel::V2));
        }
        for body in ["", "{}", "[2]", r#"{"level":0}"#, r#"{"level":258}"#] {
            assert!(read_level(body.as_bytes()).is_err(), "{body}");
        }
    }
}
