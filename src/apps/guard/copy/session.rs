//! One run's connection to the cluster. Its requests are repeated until their outcome is known, or the run stops.

use super::status::Status;
use crate::failure::{Exit, Failure};
use crate::gate::Gate;
use crate::options::Options;
use crate::processes;
use bytes::Bytes;
use rand_core::{OsRng, RngCore};
use std::fs::File;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_agent::Agent;
use synod_client::{Client, Credentials, Error, Etcd, EtcdError, EtcdMethod, KeyEpoch};
use synod_etcd::pb;
use synod_volume::Error::Stopped;
use tokio::runtime::Handle;
use tokio::sync::watch;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// Long enough to connect to a node and to verify its evidence.
const HEAD_START: Duration = Duration::from_secs(2);
const REVOKE_TIMEOUT: Duration = Duration::from_secs(2);

type Outcome<T> = Result<T, synod_volume::Error>;

pub(crate) struct Session {
    pub client: Client,
    pub etcd: Etcd,
    pub counter: String,
    pub nodes: usize,
    pub status: Arc<Status>,
    /// The directory beneath all of guard's mounts. Its path may lead to a read-only cover, even before the takeover.
    pub disk: File,
    /// Set if the program runs behind an output gate.
    pub gate: Option<Arc<Gate>>,
    runtime: Handle,
    /// Refusals are unsigned, so they do not end a program that runs.
    outlasts_refusals: AtomicBool,
    failure: watch::Sender<Option<(Exit, String)>>,
}

/// An id for an etcd lease. A restored cluster might generate one again that another copy still uses.
pub(crate) fn random_lease() -> i64 {
    (OsRng.next_u64() >> 1).max(1).cast_signed()
}

impl Session {
    pub(crate) async fn connect(
        options: &Options,
        status: Arc<Status>,
        disk: File,
        gate: Option<Arc<Gate>>,
    ) -> Result<Self, Error> {
        Agent::wait(&options.socket, options.config.timeout, |line| {
            tracing::info!("{line}")
        })
        .await?;
        let mut config = options.config.clone();
        // This mode has never written a note without a MAC.
        config.min_key_epoch.get_or_insert(KeyEpoch::V0);
        crate::notices::of(&config).for_each(|line| tracing::info!("{line}"));
        let client = Client::connect(config, Credentials::Agent(options.socket.clone())).await?;
        if client.key_epoch() == Some(KeyEpoch::V0) {
            tracing::warn!(
                "this guest agent serves no earlier keys. Export the volume before the KMS rotates its keys"
            );
        }
        Ok(Self {
            // The counter protects the volume, and a copy needs its lease to ask for an approval.
            etcd: Etcd::accepting_rollbacks(&client),
            client,
            counter: options.counter.clone(),
            nodes: options.config.nodes.len(),
            status,
            disk,
            gate,
            runtime: Handle::current(),
            outlasts_refusals: AtomicBool::new(false),
            failure: watch::Sender::new(None),
        })
    }

    pub(crate) fn key(&self, name: &str) -> Bytes {
        format!("synod/directory/{}/{name}", self.counter).into()
    }

    pub(crate) fn outlast_refusals(&self) {
        self.outlasts_refusals.store(true, Ordering::Relaxed);
    }

    /// Ends the run. The program is killed before its call fails, because it might ignore the error.
    pub(crate) fn stop(&self, why: Failure) -> synod_volume::Error {
        processes::kill_all();
        self.failure
            .send_modify(|first| _ = first.get_or_insert((why.exit, why.message)));
        Stopped
    }

    /// Waits for [`Self::stop`], and returns its first reason.
    pub(crate) async fn stopped(&self) -> Failure {
        let mut failure = self.failure.subscribe();
        let found = failure
            .wait_for(Option::is_some)
            .await
            .ok()
            .and_then(|it| it.clone());
        let (exit, message) = found.expect("the session holds the sender");
        exit.with(message)
    }

    pub(crate) fn has_stopped(&self) -> bool {
        self.failure.borrow().is_some()
    }

    /// For threads outside the runtime. It counts as [`Status::waiting`].
    pub(crate) fn wait_for<T>(&self, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let _waiting = self.status.waiting();
        self.in_background(work)
    }

    /// Like [`Self::wait_for`], but it does not count as [`Status::waiting`].
    pub(crate) fn in_background<T>(&self, work: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let work = Box::pin(work);
        let unless_stopped = async {
            tokio::select! {
                biased;
                _ = self.stopped() => Err(Stopped),
                result = work => result,
            }
        };
        synod_command::runtime::erased(unless_stopped, |work| self.runtime.block_on(work))
    }

    /// Waits before a request is repeated, or gives up.
    pub(crate) async fn pause(
        &self,
        failures: &mut u32,
        why: String,
        is_transient: bool,
    ) -> Outcome<()> {
        *failures = failures.saturating_add(1);
        if !is_transient
            && *failures as usize >= self.nodes
            && !self.outlasts_refusals.load(Ordering::Relaxed)
        {
            return Err(self.stop(Exit::Failed.with(why)));
        }
        tracing::info!("{why}. Retrying; the volume waits");
        tokio::time::sleep(PAUSE_MAX.min(PAUSE_MIN * 2_u32.saturating_pow(*failures))).await;
        Ok(())
    }

    /// A request whose repetition, even a late one, is harmless.
    pub(crate) async fn call<R: prost::Message + Default>(
        &self,
        method: EtcdMethod,
        request: &impl prost::Message,
    ) -> Outcome<R> {
        let mut failures = 0;
        loop {
            match self.call_once(method, request).await {
                Ok(response) => return Ok(response),
                Err(why) => {
                    self.pause(&mut failures, why.to_string(), why.is_transient())
                        .await?
                }
            }
            self.etcd.next_node();
        }
    }

    /// Reports a full quota only if it is still full without history. The alarm would refuse even writes that fit, so
    /// it is always disarmed.
    pub(crate) async fn call_once<R: prost::Message + Default>(
        &self,
        method: EtcdMethod,
        request: &impl prost::Message,
    ) -> Result<R, EtcdError> {
        let attempt = || Box::pin(self.etcd.call_idempotent::<R>(method, request));
        let mut result = attempt().await;
        if result.as_ref().is_err_and(EtcdError::is_no_space) {
            self.compact(self.disarm().await?).await?;
            result = attempt().await;
        }
        if result.as_ref().is_err_and(EtcdError::is_no_space) {
            self.disarm().await?;
        }
        result
    }

    /// Moves to the next node that answers. No request waits for that.
    pub(crate) async fn switch_node(&self) {
        self.etcd.switch_node(HEAD_START).await;
    }

    pub(crate) async fn grant(&self, ttl: Duration) -> Result<i64, EtcdError> {
        let request = pb::LeaseGrantRequest {
            ttl: ttl.as_secs_f64().ceil() as i64,
            id: 0,
        };
        let granted: pb::LeaseGrantResponse =
            self.call_once(EtcdMethod::LeaseGrant, &request).await?;
        Ok(granted.id)
    }

    /// Returns whether the lease still exists.
    pub(crate) async fn renew(&self, id: i64) -> Result<bool, EtcdError> {
        let request = pb::LeaseKeepAliveRequest { id };
        let renewed: pb::LeaseKeepAliveResponse =
            self.call_once(EtcdMethod::LeaseKeepAlive, &request).await?;
        Ok(renewed.ttl > 0)
    }

    /// Renews or grants the lease, and writes the key unless the cluster has it. It reads the key each time, because a
    /// restore of the cluster can bring back this lease with an earlier value.
    pub(crate) async fn keep_key(
        &self,
        key: &Bytes,
        value: Bytes,
        lease: i64,
        ttl: Duration,
    ) -> Result<(), EtcdError> {
        if !self.renew(lease).await? {
            let grant = pb::LeaseGrantRequest {
                ttl: ttl.as_secs().cast_signed(),
                id: lease,
            };
            let _: pb::LeaseGrantResponse = self.call_once(EtcdMethod::LeaseGrant, &grant).await?;
        }
        let range = pb::RangeRequest {
            key: key.clone(),
            ..Default::default()
        };
        let found: pb::RangeResponse = self.call_once(EtcdMethod::Range, &range).await?;
        if found.kvs.first().is_none_or(|it| it.value != value) {
            let put = pb::PutRequest {
                key: key.clone(),
                value,
                lease,
                ..Default::default()
            };
            let _: pb::PutResponse = self.call_once(EtcdMethod::Put, &put).await?;
        }
        Ok(())
    }

    /// If this fails, the lease expires.
    pub(crate) async fn revoke(&self, id: i64) {
        let request = pb::LeaseRevokeRequest { id };
        let revoke = self.call_once::<pb::LeaseRevokeResponse>(EtcdMethod::LeaseRevoke, &request);
        let _ = tokio::time::timeout(REVOKE_TIMEOUT, revoke).await;
    }

    async fn compact(&self, revision: i64) -> Result<(), EtcdError> {
        let request = pb::CompactionRequest {
            revision,
            physical: true,
        };
        match Box::pin(self.etcd.call_idempotent(EtcdMethod::Compact, &request)).await {
            // The leader may have compacted further already.
            Ok(pb::CompactionResponse { .. }) | Err(EtcdError::Rejected { .. }) => Ok(()),
            Err(why) => Err(why),
        }
    }

    async fn disarm(&self) -> Result<i64, EtcdError> {
        let request = pb::AlarmRequest {
            action: pb::AlarmAction::Deactivate as i32,
            alarm: pb::AlarmType::NoSpace as i32,
            member_id: 0,
        };
        let response: pb::AlarmResponse =
            Box::pin(self.etcd.call_idempotent(EtcdMethod::Alarm, &request)).await?;
        Ok(response.header.unwrap_or_default().revision)
    }
}
