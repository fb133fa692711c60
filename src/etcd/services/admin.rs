//! The Cluster and Maintenance services, as far as they apply to Synod.

use crate::call::{Call, Consistency, wait_until};
use crate::error::{Error, INTERNAL, NO_LEADER, NOT_READY, Result};
use crate::node::{Encrypted, Member};
use crate::pb::{self, AlarmAction, AlarmType};
use synod_kv::{Command, Response};
use tonic::Code;

/// The etcd release whose API this is. kube-apiserver trusts progress requests from 3.5.13 on, and the gateway's
/// error bodies are those of releases before 3.6.
pub const SERVER_VERSION: &str = "3.5.13";
/// Patroni chooses the `/v3` prefix by this.
pub const CLUSTER_VERSION: &str = "3.5.0";
/// Long enough for a hand-over through the contract.
const MOVE_LEADER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);
const MOVE_LEADER_POLL: std::time::Duration = std::time::Duration::from_millis(20);

/// It needs no leader and no log, because clients use it to find a node that works.
pub fn member_list(
    call: &Call,
    authority: Option<&str>,
    tls: Option<&Encrypted>,
) -> Result<pb::MemberListResponse> {
    // A client that followed an `http://` URL would lose its certificate, and with it its namespace.
    let keep_tls = |url: String| match tls.and(url.strip_prefix("http://")) {
        Some(address) => format!("https://{address}"),
        None => url,
    };
    let convert = |member: Member| pb::Member {
        id: member.token.0,
        name: member.name,
        peer_urls: member.peer_urls,
        client_urls: member.client_urls.into_iter().map(keep_tls).collect(),
        is_learner: member.is_learner,
    };
    let members = call.shared.node.members(authority);
    if members.is_empty() {
        // Clients replace their endpoints with the list.
        return Err(NOT_READY);
    }
    Ok(pb::MemberListResponse {
        header: call.header(0),
        members: members.into_iter().map(convert).collect(),
    })
}

pub async fn status(call: &Call, _: pb::StatusRequest) -> Result<pb::StatusResponse> {
    let log = call.read(Consistency::Serializable).await?;
    let (revision, used_bytes, has_alarm) =
        log.read_local(|kv| (kv.revision(), kv.used_bytes(), kv.alarm()));
    let (raft, leader) = (log.status(), call.shared.working_leader());
    let token = call.shared.settings.token;
    let errors = [
        leader.is_none().then(|| NO_LEADER.message.into_owned()),
        has_alarm.then(|| format!("memberID:{} alarm:NOSPACE ", token.0)),
    ];
    let db_size = i64::try_from(used_bytes).unwrap_or(i64::MAX);
    Ok(pb::StatusResponse {
        header: call.header(revision),
        version: SERVER_VERSION.to_owned(),
        db_size,
        leader: leader.map_or(0, |leader| leader.0),
        raft_index: raft.committed.max(raft.applied),
        raft_term: call.shared.term(),
        raft_applied_index: raft.applied,
        errors: errors.into_iter().flatten().collect(),
        db_size_in_use: db_size,
        is_learner: !raft.voters.contains(&token),
    })
}

/// The cluster has one NOSPACE alarm. Each node lists it under its own id, and any id disarms it.
pub async fn alarm(call: &Call, request: pb::AlarmRequest) -> Result<pb::AlarmResponse> {
    let action = AlarmAction::from_number(request.action);
    let kind = AlarmType::from_number(request.alarm);
    let (Some(action), Some(kind)) = (action, kind) else {
        return Err(Error::invalid("the alarm or the action is unknown"));
    };
    let (revision, member_id) = match (action, kind) {
        (AlarmAction::Activate | AlarmAction::Deactivate, AlarmType::NoSpace) => {
            let active = action == AlarmAction::Activate;
            let response = call.write(Command::SetAlarm { active }).await?;
            let Response::Alarm {
                revision,
                was_active,
            } = response
            else {
                return Err(INTERNAL);
            };
            (
                revision,
                (active || was_active).then_some(request.member_id),
            )
        }
        (AlarmAction::Activate, AlarmType::Corrupt) => {
            let why = "synod: there is no CORRUPT alarm; a node whose log differs stops by itself";
            return Err(Error::new(Code::Unimplemented, why));
        }
        (_, AlarmType::None | AlarmType::NoSpace | AlarmType::Corrupt) => {
            let log = call.read(Consistency::Linearizable).await?;
            let (revision, is_active) = log.read_local(|kv| (kv.revision(), kv.alarm()));
            let is_listed = is_active && action == AlarmAction::Get && kind != AlarmType::Corrupt;
            (revision, is_listed.then_some(call.shared.settings.token.0))
        }
    };
    let alarm = AlarmType::NoSpace as i32;
    let alarms = member_id.map(|member_id| pb::AlarmMember { member_id, alarm });
    Ok(pb::AlarmResponse {
        header: call.header(revision),
        alarms: alarms.into_iter().collect(),
    })
}

pub async fn hash_kv(call: &Call, request: pb::HashKvRequest) -> Result<pb::HashKvResponse> {
    // Tools compare the nodes at a revision that they have just read from one of them.
    let log = call.read(Consistency::Linearizable).await?;
    let hashing = call.scan(log, move |kv| {
        let hash = kv.hash(request.revision);
        (kv.revision(), hash, kv.compacted_revision())
    });
    let (revision, hash, compact_revision) = hashing.await?;
    Ok(pb::HashKvResponse {
        header: call.header(revision),
        hash: hash?,
        compact_revision,
    })
}

/// Enough to write a snapshot of a large store. Clients usually have a shorter deadline of their own.
const ERASURE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);

/// Frees the space of earlier compactions. From feature level 3 on, every node erases that data from its files, and
/// the call waits for this node. An application cannot cause that much work.
pub async fn defragment(call: &Call, _: pb::DefragmentRequest) -> Result<pb::DefragmentResponse> {
    let log = call.read(Consistency::Linearizable).await?;
    wait_until(log, call.shared.settings.request_timeout, |kv| {
        !kv.is_sweeping()
    })
    .await?;
    if log.is_shared() && log.feature_level() >= synod_log::FeatureLevel::V3 {
        let (applied, _) = log.root();
        call.write(Command::Defragment).await?;
        if !log.wait_erased(applied + 1, ERASURE_TIMEOUT).await {
            return Err(crate::error::TIMED_OUT);
        }
    }
    let header = call.header(log.read_local(|kv| kv.revision()));
    Ok(pb::DefragmentResponse { header })
}

/// Responds once the new leader has committed its first entry.
pub async fn move_leader(
    call: &Call,
    request: pb::MoveLeaderRequest,
) -> Result<pb::MoveLeaderResponse> {
    let (log, node) = (
        call.read(Consistency::Linearizable).await?,
        &call.shared.node,
    );
    let (me, to) = (
        call.shared.settings.token,
        synod_wire::Token(request.target_id),
    );
    let leads =
        |token| log.read_with_log(|_, log| log.term.as_ref().is_some_and(|it| it.leader == token));
    if !log.is_shared() {
        return Err(Error::new(
            Code::PermissionDenied,
            "etcdserver: permission denied",
        ));
    }
    if !leads(me) {
        return Err(Error::new(
            Code::FailedPrecondition,
            "etcdserver: not leader",
        ));
    }
    if !node
        .members(None)
        .iter()
        .any(|it| it.token == to && !it.is_learner)
    {
        return Err(Error::new(
            Code::FailedPrecondition,
            "etcdserver: bad leader transferee",
        ));
    }
    if to != me && !node.move_leader(to) {
        return Err(Error::new(
            Code::Unimplemented,
            "synod: this node cannot hand over",
        ));
    }
    let moved = async {
        while !leads(to) {
            tokio::time::sleep(MOVE_LEADER_POLL).await;
        }
    };
    let late = Error::new(
        Code::Unavailable,
        "etcdserver: request timed out, leader transfer took too long",
    );
    tokio::time::timeout(MOVE_LEADER_TIMEOUT, moved)
        .await
        .map_err(|_| late)?;
    Ok(pb::MoveLeaderResponse {
        header: call.header(log.read_local(|kv| kv.revision())),
    })
}
