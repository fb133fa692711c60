//! The Lock and Election services. Both are a queue of keys `NAME/LEASE`, with the lease in hexadecimal. The key with
//! the lowest create revision holds the lock or leads. Go's `concurrency` package uses the same keys, so the two
//! exclude each other.

mod queue;

use super::kv::{read_txn, write_txn};
use super::{convert, kv};
use crate::call::{Call, Consistency};
use crate::error::{Error, Result};
use crate::pb;
use crate::transport::{Reader, Sender};
use crate::watchers::Batch;
use bytes::Bytes;
use queue::{created_at, first_in, found, prefix_of, subscribe};
use synod_kv::{Action, DeleteRequest, KeyRange, KeyValue, Op, PutRequest, Txn};
use tonic::Code;

const NOT_LEADER: Error = Error::new(Code::Unknown, "election: not leader");
const NO_LEADER: Error = Error::new(Code::Unknown, "election: no leader");
const NO_LEADER_KEY: Error = Error::new(Code::Unknown, "\"leader\" field must be provided");

pub(crate) async fn lock(call: &Call, request: pb::LockRequest) -> Result<pb::LockResponse> {
    let (own, revision) = queue::acquire(call, &request.name, request.lease, Bytes::new()).await?;
    let (header, key) = (call.header(revision), own.key);
    Ok(pb::LockResponse { header, key })
}

pub(crate) async fn unlock(call: &Call, request: pb::UnlockRequest) -> Result<pb::UnlockResponse> {
    let delete = pb::DeleteRangeRequest {
        key: request.key,
        ..Default::default()
    };
    let header = kv::delete(call, delete).await?.header;
    Ok(pb::UnlockResponse { header })
}

pub(crate) async fn campaign(
    call: &Call,
    request: pb::CampaignRequest,
) -> Result<pb::CampaignResponse> {
    let pb::CampaignRequest { name, lease, value } = request;
    let (own, revision) = queue::acquire(call, &name, lease, value).await?;
    Ok(pb::CampaignResponse {
        header: call.header(revision),
        leader: Some(pb::LeaderKey {
            name,
            key: own.key,
            rev: own.create_revision,
            lease: own.lease,
        }),
    })
}

pub(crate) async fn proclaim(
    call: &Call,
    request: pb::ProclaimRequest,
) -> Result<pb::ProclaimResponse> {
    let leader = request.leader.ok_or(NO_LEADER_KEY)?;
    // Revision 0 would match a key that does not exist.
    if leader.rev == 0 {
        return Err(NOT_LEADER);
    }
    let mut put = PutRequest::new(leader.key.clone(), request.value);
    put.lease = leader.lease;
    let exists = created_at(leader.key, leader.rev);
    let response = write_txn(call, Txn::new(vec![exists], vec![Op::Put(put)], vec![])).await?;
    let header = call.header(response.revision);
    match response.succeeded {
        true => Ok(pb::ProclaimResponse { header }),
        false => Err(NOT_LEADER),
    }
}

pub(crate) async fn resign(call: &Call, request: pb::ResignRequest) -> Result<pb::ResignResponse> {
    let leader = request.leader.ok_or(NO_LEADER_KEY)?;
    let delete = DeleteRequest::new(KeyRange::single(leader.key.clone()), false);
    let exists = created_at(leader.key, leader.rev);
    let response = write_txn(
        call,
        Txn::new(vec![exists], vec![Op::Delete(delete)], vec![]),
    )
    .await?;
    let header = call.header(response.revision);
    Ok(pb::ResignResponse { header })
}

pub(crate) async fn leader(call: &Call, request: pb::LeaderRequest) -> Result<pb::LeaderResponse> {
    let (leader, revision) = current_leader(call, &prefix_of(&request.name)).await?;
    Ok(leader_response(call, leader.ok_or(NO_LEADER)?, revision))
}

async fn current_leader(call: &Call, prefix: &KeyRange) -> Result<(Option<KeyValue>, i64)> {
    let txn = Txn::new(vec![], vec![first_in(prefix)], vec![]);
    let response = read_txn(call, Consistency::Linearizable, txn).await?;
    Ok((found(&response, 0), response.revision))
}

fn leader_response(call: &Call, leader: KeyValue, revision: i64) -> pb::LeaderResponse {
    pb::LeaderResponse {
        header: call.header(revision),
        kv: Some(convert::key_value(leader)),
    }
}

/// Sends each leader, and each value that it proclaims.
pub(crate) async fn observe(call: &Call, mut input: Reader, mut output: Sender) -> Result<()> {
    let request: pb::LeaderRequest = input.only().await?;
    // The stream keeps its request.
    call.ticket.admit_stream()?;
    let prefix = prefix_of(&request.name);
    let mut sent_revision = 0;
    loop {
        let (leader, revision) = queue::persist(|| current_leader(call, &prefix)).await?;
        let Some(leader) = leader else {
            queue::changed(call, [prefix.clone()], revision).await?;
            continue;
        };
        let key = KeyRange::single(leader.key.clone());
        let mut subscription = subscribe(call, [key], revision).await?;
        if std::mem::replace(&mut sent_revision, leader.mod_revision) != leader.mod_revision {
            output.send(leader_response(call, leader, revision)).await?;
        }
        'term: loop {
            subscription.next_active().await;
            let Batch::Events { events, memory, .. } = subscription.read(0, i64::MAX).await else {
                break;
            };
            call.check(call.log().await?, Action::Read(&prefix))?;
            for event in events {
                if event.deleted {
                    break 'term;
                }
                sent_revision = event.kv.mod_revision;
                output.ready(memory.as_ref()).await?;
                output
                    .send(leader_response(call, event.kv, sent_revision))
                    .await?;
            }
        }
    }
}
