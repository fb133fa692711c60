//! Reports this copy's state to the cluster's operators, for `--publish`. The report is a leased key, so it ends with the
//! copy. It does not touch the volume's counter, so a frozen or blocked copy can write it, and it changes no approval.

use super::session::{Session, random_lease};
use super::status::{Phase, Status};
use bytes::Bytes;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use synod_api::types::CopyReport;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_millis(500);
const RENEW_INTERVAL: Duration = Duration::from_secs(2);
const TTL: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after the quota has refused a report. Each attempt compacts the namespace.
const FULL_PAUSE: Duration = Duration::from_secs(60);
const NAME_BYTES_MAX: usize = 64;

/// This machine's host name.
pub(crate) fn own_name() -> String {
    plain_name(&std::fs::read("/proc/sys/kernel/hostname").unwrap_or_default())
}

pub(crate) fn plain_name(name: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"-._".contains(byte);
    let bytes = name.iter().copied().filter(is_plain);
    bytes.take(NAME_BYTES_MAX).map(char::from).collect()
}

/// Runs `work`, and reports this copy's state until that ends. A failure to report never affects `work`.
pub(super) async fn during<T>(session: &Session, work: impl Future<Output = T>) -> T {
    let lease = random_lease();
    let reporter = Reporter {
        session,
        lease,
        key: format!("{}{}/{lease:016x}", CopyReport::PREFIX, session.counter).into(),
    };
    let result = tokio::select! {
        result = work => result,
        never = Box::pin(reporter.run()) => match never {},
    };
    session.revoke(lease).await;
    result
}

fn describe(status: &Status, name: &str) -> CopyReport {
    let is_blocked_start = status.is_blocked() && !status.is_standby();
    // A frozen copy doubts its lease before the cluster ends it.
    let has_taken_over = matches!(status.phase(), Phase::Running | Phase::Stopping);
    CopyReport {
        name: name.to_owned(),
        state: status.state(),
        claims_lease: has_taken_over || is_blocked_start || status.has_lease(),
        bucket_stuck: status.warning().is_some(),
        checkpoint_overdue: status.is_checkpoint_overdue(),
        job_failed: !status.outcomes().failed_jobs.is_empty(),
    }
}

struct Reporter<'a> {
    session: &'a Session,
    lease: i64,
    key: Bytes,
}

impl Reporter<'_> {
    async fn run(&self) -> Infallible {
        let (session, name) = (self.session, own_name());
        loop {
            let (report, started) = (describe(&session.status, &name), Instant::now());
            let value = serde_json::to_vec(&report).expect("a report is plain data");
            let stored = session.keep_key(&self.key, value.into(), self.lease, TTL);
            match timeout(REQUEST_TIMEOUT, stored).await {
                Ok(Ok(())) => {}
                Ok(Err(why)) if why.is_no_space() => {
                    // No report is better than an outdated one.
                    session.revoke(self.lease).await;
                    sleep(FULL_PAUSE).await;
                }
                // In the other phases, the volume's lease moves the session to a node that answers.
                Ok(Err(_)) | Err(_) if session.status.phase() == Phase::Starting => {
                    let _ = timeout(REQUEST_TIMEOUT, session.switch_node()).await;
                }
                Ok(Err(_)) | Err(_) => {}
            }
            sleep(POLL).await;
            while started.elapsed() < RENEW_INTERVAL && describe(&session.status, &name) == report {
                sleep(POLL).await;
            }
        }
    }
}
