//! Keeps the collector from deleting what an export reads. Each export holds a leased key, which ends with it.

use crate::copy::session::{Session, random_lease};
use bytes::Bytes;
use std::time::Duration;
use synod_client::EtcdMethod;
use synod_etcd::pb;
use tokio::time::{sleep, timeout};

const PREFIX: &str = "exports/";
/// The first name after all that have the prefix.
const PREFIX_END: &str = "exports0";
const TTL: Duration = Duration::from_secs(60);
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Stores the key, and then runs the export. A full quota must not prevent one, so it also runs without the key.
pub(super) async fn announced<T>(session: &Session, export: impl Future<Output = T>) -> T {
    let lease = random_lease();
    let key = session.key(&format!("{PREFIX}{lease:016x}"));
    let keep = async || {
        timeout(
            REQUEST_TIMEOUT,
            session.keep_key(&key, Bytes::new(), lease, TTL),
        )
        .await
    };
    if !matches!(keep().await, Ok(Ok(()))) {
        tracing::warn!(
            "cannot announce the export. If it outlasts --keep-garbage beside a running copy, it may fail"
        );
    }
    let renewals = async {
        loop {
            sleep(RENEW_INTERVAL).await;
            if !matches!(keep().await, Ok(Ok(()))) {
                drop(timeout(REQUEST_TIMEOUT, session.switch_node()).await);
            }
        }
    };
    let result = tokio::select! {
        result = export => result,
        never = Box::pin(renewals) => never,
    };
    session.revoke(lease).await;
    result
}

/// Whether an export is running, or the cluster does not say.
pub(super) async fn may_be_running(session: &Session) -> bool {
    let request = pb::RangeRequest {
        key: session.key(PREFIX),
        range_end: session.key(PREFIX_END),
        count_only: true,
        ..Default::default()
    };
    let found = timeout(
        REQUEST_TIMEOUT,
        session.call_once(EtcdMethod::Range, &request),
    )
    .await;
    !matches!(found, Ok(Ok(pb::RangeResponse { count: 0, .. })))
}
