//! The Lease service. Keep-alives go to the [`Lessor`].

use crate::call::{Call, Consistency, permitted};
use crate::error::{INTERNAL, Result, STOPPED, TIMED_OUT};
use crate::leases::{Lessor, Query, Status};
use crate::pb;
use crate::shared::now_ms;
use crate::transport::{Reader, Sender};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use std::sync::Arc;
use synod_kv::{Action, Command, Kv, Response};

/// Keep-alives of one stream that are in progress at one time, so that they can share a batch.
const KEEP_ALIVES_MAX: usize = 128;

pub(crate) async fn grant(
    call: &Call,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse> {
    let pb::LeaseGrantRequest { ttl, id } = request;
    let Response::Lease { revision, id, ttl } = call.write(Command::Grant { id, ttl }).await?
    else {
        return Err(INTERNAL);
    };
    Ok(pb::LeaseGrantResponse {
        header: call.header(revision),
        id,
        ttl,
        error: String::new(),
    })
}

pub(crate) async fn revoke(
    call: &Call,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse> {
    let Response::Done { revision } = call.write(Command::Revoke { id: request.id }).await? else {
        return Err(INTERNAL);
    };
    let header = call.header(revision);
    Ok(pb::LeaseRevokeResponse { header })
}

pub(crate) async fn keep_alive(call: &Call, mut input: Reader, mut output: Sender) -> Result<()> {
    let (mut renewals, mut has_input) = (FuturesOrdered::new(), true);
    loop {
        tokio::select! {
            biased;
            request = input.next(), if has_input && renewals.len() < KEEP_ALIVES_MAX => match request? {
                Some(request) => renewals.push_back(renew(call, request)),
                None => has_input = false,
            },
            Some(response) = renewals.next() => output.send(response?).await?,
            else => return Ok(()),
        }
    }
}

async fn renew(
    call: &Call,
    request: pb::LeaseKeepAliveRequest,
) -> Result<pb::LeaseKeepAliveResponse> {
    let (id, lessor) = (request.id, lessor(call).await?);
    call.require(Action::Command(&Command::KeepAlive { id }))
        .await?;
    let Status { revision, ttl } =
        ask(call, lessor, Query::KeepAlive((call.scope().app, id))).await?;
    let header = call.header(revision);
    Ok(pb::LeaseKeepAliveResponse { header, id, ttl })
}

async fn lessor(call: &Call) -> Result<&Lessor> {
    call.log().await?.read_local(Kv::check_not_importing)?;
    Ok(call.shared.lessor.get().ok_or(INTERNAL)?)
}

async fn ask(call: &Call, lessor: &Lessor, query: Query) -> Result<Status> {
    let answer =
        tokio::time::timeout(call.shared.settings.request_timeout, lessor.ask(query)).await;
    answer
        .map_err(|_| call.leader_error().unwrap_or(TIMED_OUT))?
        .ok_or(STOPPED)
}

pub(crate) async fn time_to_live(
    call: &Call,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse> {
    let log = call.read(Consistency::Linearizable).await?;
    let now_ms = log.read_with_log(|_, log| now_ms(log));
    let (pb::LeaseTimeToLiveRequest { id, keys }, lessor) = (request, lessor(call).await?);
    let left = ask(call, lessor, Query::TimeToLive((call.scope().app, id))).await?;
    let (access, action) = (
        Arc::clone(&call.access),
        if keys {
            Action::ReadLease(id)
        } else {
            Action::AsUser
        },
    );
    let read = move |kv: &Kv| {
        permitted(&*access, kv, action).map(|kv| (kv.revision(), kv.lease(id, now_ms, keys)))
    };
    let (revision, lease) = match keys {
        true => call.scan(log, read).await??,
        false => log.read_local(read)?,
    };
    let missing = (-1, 0, Vec::new());
    let (ttl, granted_ttl, keys) = lease.map_or(missing, |it| (left.ttl, it.granted_ttl, it.keys));
    Ok(pb::LeaseTimeToLiveResponse {
        header: call.header(revision),
        id,
        ttl,
        granted_ttl,
        keys,
    })
}

/// A user sees the leases whose keys it may read.
pub(crate) async fn leases(
    call: &Call,
    _: pb::LeaseLeasesRequest,
) -> Result<pb::LeaseLeasesResponse> {
    let log = call.read(Consistency::Linearizable).await?;
    log.read_local(Kv::check_not_importing)?;
    let access = Arc::clone(&call.access);
    let listing = call.scan(log, move |kv| {
        let mut ids = kv.leases();
        ids.retain(|id| permitted(&*access, kv, Action::ReadLease(*id)).is_ok());
        (kv.revision(), ids)
    });
    let (revision, ids) = listing.await?;
    Ok(pb::LeaseLeasesResponse {
        header: call.header(revision),
        leases: ids.into_iter().map(|id| pb::LeaseStatus { id }).collect(),
    })
}
