//! Reads the etcd cluster. It connects and logs in again when it has to, and never writes.

use super::grpc::{Channel, Endpoint, Responses};
use super::report::Backoff;
use anyhow::{Context, Result, anyhow, bail, ensure};
use bytes::Bytes;
use prost::Message;
use std::collections::BTreeSet;
use synod_etcd::pb;
use tokio::sync::Mutex;
use tonic::{Code, Status};

/// The first possible key. As the end of a range, it means that there is no end.
const ZERO: Bytes = Bytes::from_static(&[0]);

#[derive(Debug, thiserror::Error)]
#[error("etcd has compacted that revision")]
pub(super) struct Compacted;

pub(super) struct Source {
    endpoint: Endpoint,
    login: Option<pb::AuthenticateRequest>,
    channel: Mutex<Option<Channel>>,
    pub cluster_id: u64,
}

impl Source {
    /// Makes one attempt to read the whole range of keys, so that a wrong address or credential is reported at once.
    pub(crate) async fn connect(
        endpoint: Endpoint,
        login: Option<pb::AuthenticateRequest>,
    ) -> Result<Self> {
        let mut source = Self {
            endpoint,
            login,
            channel: Mutex::default(),
            cluster_id: 0,
        };
        let request = pb::RangeRequest {
            key: ZERO,
            range_end: ZERO,
            count_only: true,
            ..Default::default()
        };
        let response = async { source.channel().await?.call("KV/Range", &request).await }.await;
        let response: pb::RangeResponse = response.map_err(|why| {
            let advice = match why.code() {
                Code::Unavailable => {
                    "Check the address and its scheme, --from-ca, --from-cert and --from-key"
                }
                _ => "Give a user with the role root in --from-user and --from-password",
            };
            anyhow!(
                "cannot read etcd at {}: {}. {advice}",
                source.endpoint.url,
                why.message()
            )
        })?;
        source.cluster_id = response
            .header
            .context("the server in --from is not etcd")?
            .cluster_id;
        Ok(source)
    }

    async fn channel(&self) -> Result<Channel, Status> {
        let mut known = self.channel.lock().await;
        if let Some(channel) = &*known {
            return Ok(channel.clone());
        }
        let mut channel = self.endpoint.connect().await?;
        if let Some(login) = &self.login {
            match channel
                .call::<pb::AuthenticateResponse>("Auth/Authenticate", login)
                .await
            {
                Err(why) if why.message().ends_with("authentication is not enabled") => {}
                response => channel.token = Some(response?.token),
            }
        }
        Ok(known.insert(channel).clone())
    }

    /// Prepares another attempt, unless that cannot help.
    async fn recover(&self, why: Status, backoff: &mut Backoff) -> Result<()> {
        let text = format!("etcd: {}", why.message());
        match why.code() {
            Code::OutOfRange if text.ends_with("compacted") => bail!(Compacted),
            Code::OutOfRange => bail!(
                "etcd is at an earlier revision than the copy, so it was restored or replaced. \
                 `synod kv import --abort` discards an unfinished copy"
            ),
            Code::Unavailable
            | Code::Unauthenticated
            | Code::DeadlineExceeded
            | Code::Cancelled => {}
            _ if text.ends_with("auth store is old") || text.ends_with("too many requests") => {}
            // Authentication has been enabled meanwhile.
            _ if text.ends_with("user name is empty") && self.login.is_some() => {}
            _ => bail!(text),
        }
        *self.channel.lock().await = None;
        backoff.wait(&text).await;
        Ok(())
    }

    pub(crate) fn login(&self) -> Option<&pb::AuthenticateRequest> {
        self.login.as_ref()
    }

    pub(crate) async fn call<T: Message + Default>(
        &self,
        method: &str,
        request: &impl Message,
    ) -> Result<T> {
        let mut backoff = Backoff::default();
        loop {
            match async { self.channel().await?.call(method, request).await }.await {
                Ok(response) => return Ok(response),
                Err(why) => self.recover(why, &mut backoff).await?,
            }
        }
    }

    /// Whether etcd enforces its roles. Release 3.4 has no `AuthStatus`, but its refusal of a login tells.
    pub(crate) async fn has_auth(&self) -> Result<bool> {
        let status: Result<pb::AuthStatusResponse> = self
            .call("Auth/AuthStatus", &pb::AuthStatusRequest {})
            .await;
        match status {
            Err(why) if why.to_string().contains("unknown method") => {}
            status => return Ok(status?.enabled),
        }
        let login = self.login.clone().unwrap_or_default();
        let session: Result<pb::AuthenticateResponse> =
            self.call("Auth/Authenticate", &login).await;
        match session {
            Err(why) if why.to_string().ends_with("authentication is not enabled") => Ok(false),
            Err(why) if !why.to_string().contains("authentication failed") => Err(why),
            _ => Ok(true),
        }
    }

    async fn range(&self, request: pb::RangeRequest) -> Result<pb::RangeResponse> {
        let response: pb::RangeResponse = self.call("KV/Range", &request).await?;
        let is_same = response
            .header
            .as_ref()
            .is_some_and(|it| it.cluster_id == self.cluster_id);
        ensure!(
            is_same,
            "another etcd cluster now answers at {}",
            self.endpoint.url
        );
        Ok(response)
    }

    pub(crate) async fn revision(&self) -> Result<i64> {
        self.revision_since(0).await
    }

    /// The current revision. It fails with [`Compacted`] unless etcd has every change after `revision`. A watch alone
    /// cannot tell: at the compacted revision, some releases leave out the deletes.
    pub(crate) async fn revision_since(&self, revision: i64) -> Result<i64> {
        let request = pb::RangeRequest {
            key: ZERO,
            revision,
            count_only: true,
            ..Default::default()
        };
        Ok(self
            .range(request)
            .await?
            .header
            .unwrap_or_default()
            .revision)
    }

    pub(crate) async fn page(
        &self,
        revision: i64,
        after: &[u8],
        limit: i64,
    ) -> Result<pb::RangeResponse> {
        let key = [after, &[0]].concat().into();
        self.range(pb::RangeRequest {
            key,
            range_end: ZERO,
            revision,
            limit,
            ..Default::default()
        })
        .await
    }

    pub(crate) async fn lease_ids(&self) -> Result<impl Iterator<Item = i64>> {
        let response: pb::LeaseLeasesResponse = self
            .call("Lease/LeaseLeases", &pb::LeaseLeasesRequest {})
            .await?;
        Ok(response.leases.into_iter().map(|it| it.id))
    }

    /// The granted time to live, or `None` if the lease has ended.
    pub(crate) async fn lease_ttl(&self, id: i64) -> Result<Option<i64>> {
        let request = pb::LeaseTimeToLiveRequest { id, keys: false };
        let response: pb::LeaseTimeToLiveResponse =
            self.call("Lease/LeaseTimeToLive", &request).await?;
        Ok(Some(response.granted_ttl).filter(|it| *it > 0))
    }

    /// The changes after `revision`, at least up to the current one.
    pub(crate) async fn changes_after(&self, revision: i64) -> Result<Changes<'_>> {
        let until = self.revision_since(revision).await?;
        Ok(Changes {
            source: self,
            watch: None,
            revision,
            until,
            prev_kv: false,
        })
    }

    /// Whether anything but the end of a lease has changed a key. Leases go on ending after all clients have stopped.
    pub(crate) async fn is_written_after(&self, revision: i64) -> Result<bool> {
        let mut changes = Changes {
            prev_kv: true,
            ..self.changes_after(revision).await?
        };
        while let Some(events) = changes.next().await? {
            let lease_of = |event: pb::Event| match event.kind == pb::EventType::Delete as i32 {
                true => event.prev_kv.map_or(0, |it| it.lease),
                false => 0,
            };
            for lease in BTreeSet::from_iter(events.into_iter().map(lease_of)) {
                if lease == 0 || self.lease_ttl(lease).await?.is_some() {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

pub(super) struct Changes<'a> {
    source: &'a Source,
    watch: Option<Responses>,
    /// The last revision that has been returned.
    pub revision: i64,
    pub until: i64,
    prev_kv: bool,
}

impl Changes<'_> {
    /// The events of some whole revisions.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<pb::Event>>> {
        let mut backoff = Backoff::default();
        while self.revision < self.until {
            let events = match self.receive().await {
                Ok(events) => events,
                Err(why) => self
                    .source
                    .recover(why, &mut backoff)
                    .await
                    .map(|()| Vec::new())?,
            };
            // A compaction may have removed some of these events before the watch read them.
            self.source.revision_since(self.revision).await?;
            if let Some(last) = events.last().and_then(|it| it.kv.as_ref()) {
                self.revision = last.mod_revision;
                return Ok(Some(events));
            }
        }
        Ok(None)
    }

    async fn receive(&mut self) -> Result<Vec<pb::Event>, Status> {
        let mut watch = match self.watch.take() {
            Some(watch) => watch,
            None => {
                let create_request = Some(pb::WatchCreateRequest {
                    key: ZERO,
                    range_end: ZERO,
                    start_revision: self.revision + 1,
                    prev_kv: self.prev_kv,
                    ..Default::default()
                });
                let request = pb::WatchRequest {
                    create_request,
                    ..Default::default()
                };
                self.source
                    .channel()
                    .await?
                    .open("Watch/Watch", &request)
                    .await?
            }
        };
        let response: pb::WatchResponse = watch.next().await?;
        if response.compact_revision > 0 {
            return Err(Status::out_of_range("compacted"));
        }
        if response.canceled {
            return Err(Status::cancelled(response.cancel_reason));
        }
        self.watch = Some(watch);
        Ok(response.events)
    }
}
