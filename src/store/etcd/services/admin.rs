//! The Cluster and Maintenance services, as far as they apply to Synod.

use crate::call::{Call, Consistency, wait_until};
use crate::error::{Error, INTERNAL, NO_LEADER, NOT_READY, Result};
use crate::node::{Encrypted, Member};
use crate::pb::maintenance::{
    DowngradeInfo, HashKvResponse, HashRequest, HashResponse, StatusResponse,
};
use crate::pb::{self, AlarmAction, AlarmType};
use crate::store::Store;
use std::collections::BTreeSet;
use synod_kv::{Command, Response};
use tonic::Code;

/// The etcd release whose API this is. kube-apiserver trusts progress requests from 3.5.13 on, and the gateway's
/// error bodies are those of releases before 3.6.
pub(crate) const SERVER_VERSION: &str = "3.5.13";
/// Patroni chooses the `/v3` prefix by this.
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";
/// Long enough for a hand-over through the contract.
const MOVE_LEADER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(15);
const MOVE_LEADER_POLL: std::time::Duration = std::time::Duration::from_millis(20);

/// It needs no leader and no log, because clients use it to find a node that works.
pub(crate) fn member_list(
    call: &Call,
    authority: Option<&str>,
    tls: Option<&Encrypted>,
) -> Result<pb::MemberListResponse> {
    let tls = tls.or(call.ticket.is_encrypted().then_some(&Encrypted));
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

pub(crate) async fn status(call: &Call, _: pb::StatusRequest) -> Result<StatusResponse> {
    let log = call.read(Consistency::Serializable).await?;
    let (revision, used_bytes, quota_bytes) =
        log.read_local(|kv| (kv.revision(), kv.used_bytes(), kv.quota_bytes()));
    let (raft, leader) = (log.status(), call.shared.working_leader());
    let token = call.shared.settings.token;
    let no_leader = leader.is_none().then(|| NO_LEADER.message.into_owned());
    let alarms = alarmed_members(call, log)
        .into_iter()
        .map(|id| format!("memberID:{id} alarm:NOSPACE "));
    let db_size = i64::try_from(used_bytes).unwrap_or(i64::MAX);
    Ok(StatusResponse {
        header: call.header(revision),
        version: SERVER_VERSION.to_owned(),
        db_size,
        leader: leader.map_or(0, |leader| leader.0),
        raft_index: raft.committed.max(raft.applied),
        raft_term: call.shared.term(),
        raft_applied_index: raft.applied,
        errors: no_leader.into_iter().chain(alarms).collect(),
        db_size_in_use: db_size,
        is_learner: !raft.voters.contains(&token),
        storage_version: CLUSTER_VERSION.to_owned(),
        db_size_quota: i64::try_from(quota_bytes).unwrap_or(i64::MAX),
        downgrade_info: Some(DowngradeInfo::default()),
    })
}

/// The members that have the NOSPACE alarm. All hold the same data, so a full store is an alarm of each.
fn alarmed_members(call: &Call, log: Store<'_>) -> BTreeSet<u64> {
    let (is_raised, named) = log.read_local(|kv| (kv.alarm(), kv.alarm_members().to_vec()));
    if !is_raised || !named.is_empty() {
        return named.into_iter().collect();
    }
    let members = call
        .shared
        .node
        .members(None)
        .into_iter()
        .map(|it| it.token.0);
    members.chain([call.shared.settings.token.0]).collect()
}

/// Member 0 stands for all. So does any other in a namespace.
pub(crate) async fn alarm(call: &Call, request: pb::AlarmRequest) -> Result<pb::AlarmResponse> {
    let action = AlarmAction::from_number(request.action);
    let kind = AlarmType::from_number(request.alarm);
    let (Some(action), Some(kind)) = (action, kind) else {
        return Err(Error::invalid("the alarm or the action is unknown"));
    };
    let log = call.read(Consistency::Linearizable).await?;
    let members = match (action, kind) {
        (AlarmAction::Activate | AlarmAction::Deactivate, AlarmType::NoSpace) => {
            let (member, active) = (request.member_id, action == AlarmAction::Activate);
            let command = match member != 0 && log.is_shared() {
                true => Command::SetMemberAlarm { member, active },
                false => Command::SetAlarm { active },
            };
            let Response::Alarm { was_active, .. } = call.write(command).await? else {
                return Err(INTERNAL);
            };
            BTreeSet::from_iter((active || was_active).then_some(member))
        }
        (AlarmAction::Activate, AlarmType::Corrupt) => {
            let why = "synod: there is no CORRUPT alarm; a node whose log differs stops by itself";
            return Err(Error::new(Code::Unimplemented, why));
        }
        (AlarmAction::Get, AlarmType::None | AlarmType::NoSpace) => alarmed_members(call, log),
        (_, AlarmType::None | AlarmType::Corrupt) => BTreeSet::new(),
    };
    let alarm = AlarmType::NoSpace as i32;
    Ok(pb::AlarmResponse {
        header: call.header(log.read_local(|kv| kv.revision())),
        alarms: members
            .into_iter()
            .map(|member_id| pb::AlarmMember { member_id, alarm })
            .collect(),
    })
}

/// There is no database file, so this is the hash of the whole history.
pub(crate) async fn hash(call: &Call, _: HashRequest) -> Result<HashResponse> {
    let HashKvResponse { header, hash, .. } = hash_kv(call, pb::HashKvRequest::default()).await?;
    Ok(HashResponse { header, hash })
}

pub(crate) async fn hash_kv(call: &Call, request: pb::HashKvRequest) -> Result<HashKvResponse> {
    // Tools compare the nodes at a revision that they have just read from one of them.
    let log = call.read(Consistency::Linearizable).await?;
    let hashing = call.scan(log, move |kv| {
        let hash = kv.hash(request.revision);
        (kv.revision(), hash, kv.compacted_revision())
    });
    let (revision, hash, compact_revision) = hashing.await?;
    Ok(HashKvResponse {
        header: call.header(revision),
        hash: hash?,
        hash_revision: if request.revision > 0 {
            request.revision
        } else {
            revision
        },
        compact_revision,
    })
}

/// Enough to write a snapshot of a large store. Clients usually have a shorter deadline of their own.
const ERASURE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(300);

/// Frees the space of earlier compactions. Every node erases that data from its files, and
/// the call waits for this node. An application cannot cause that much work.
pub(crate) async fn defragment(
    call: &Call,
    _: pb::DefragmentRequest,
) -> Result<pb::DefragmentResponse> {
    let log = call.read(Consistency::Linearizable).await?;
    wait_until(log, call.shared.settings.request_timeout, |kv| {
        !kv.is_sweeping()
    })
    .await?;
    if log.is_shared() {
        let (applied, _) = log.root();
        call.write(Command::Defragment).await?;
        if !log.wait_erased(applied + 1, ERASURE_TIMEOUT).await {
            return Err(crate::error::TIMED_OUT);
        }
    }
    // Only the node that is asked deletes these, because an entry could be replayed after a later recovery.
    if log.is_shared()
        && let Err(why) = log.discard_damaged_files().await
    {
        tracing::warn!(%why, "cannot delete the damaged files that were set aside");
        return Err(crate::error::INTERNAL);
    }
    let header = call.header(log.read_local(|kv| kv.revision()));
    Ok(pb::DefragmentResponse { header })
}

/// Responds once the new leader has committed its first entry.
pub(crate) async fn move_leader(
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
