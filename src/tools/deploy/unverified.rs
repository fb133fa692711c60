//! Reads a guest's public log, to explain why its node does not answer. The guest's certificate cannot be checked.

use crate::provider::rpc::Service;

/// dstack's guest agent serves this on port 8090. Its Docker Compose project is named `dstack`.
const LAST_LOG_LINE: &str = "/logs/dstack-synod-1?text&bare&tail=1";

/// Returns the error with which the node at this URL has exited, if its public log ends with one.
pub(super) async fn exit_reason(url: &str) -> Option<String> {
    let (instance, gateway) = url.split_once("-8081s.")?;
    let guest = Service::unverified(&format!("{instance}-8090.{gateway}"));
    let read = tokio::task::spawn_blocking(move || guest.get(LAST_LOG_LINE, &[]));
    let log = String::from_utf8(read.await.ok()?.ok()?).ok()?;
    let line = log.lines().last()?;
    let reason = line.strip_prefix("synod: ").or(line.strip_prefix("  - "))?;
    Some(synod_command::output::plain(reason))
}

/// Adds the [`exit_reason`] to the error of a node's verification.
pub(super) async fn explain(why: anyhow::Error, url: &str) -> anyhow::Error {
    match exit_reason(url).await {
        Some(reason) => {
            anyhow::anyhow!("{why:#}. Its public log, which is not verified, ends with: {reason}")
        }
        None => why,
    }
}
