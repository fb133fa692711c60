//! Requests to servers whose certificates cannot be checked: a KMS, which has a private CA, and a guest's public log.
//! They carry no secret. An answer is either signed, or explains why a node does not answer.

use anyhow::Result;
use serde_json::Value;

/// dstack's guest agent serves this on port 8090. Its Docker Compose project is named `dstack`.
const LAST_LOG_LINE: &str = "/logs/dstack-synod-1?text&bare&tail=1";

/// Calls a method of a KMS.
pub(super) async fn call_kms(url: &str, method: &str, body: &Value) -> Result<Value> {
    let url = format!("{}/prpc/{method}?json", url.trim_end_matches('/'));
    Ok(serde_json::from_slice(&fetch(&url, Some(body)).await?)?)
}

/// Returns the error with which the node at this URL has exited, if its public log ends with one.
pub(super) async fn exit_reason(url: &str) -> Option<String> {
    let (instance, gateway) = url.split_once("-8081s.")?;
    let log = fetch(&format!("{instance}-8090.{gateway}{LAST_LOG_LINE}"), None).await;
    let log = String::from_utf8(log.ok()?).ok()?;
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

#[cfg(feature = "tls")]
async fn fetch(url: &str, body: Option<&Value>) -> Result<Vec<u8>> {
    const ANSWER_LEN_MAX: usize = 4 << 20;
    // This fails only if a provider is installed already.
    let _ = synod_tls::provider().install_default();
    let client = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .tls_danger_accept_invalid_certs(true)
        .timeout(std::time::Duration::from_secs(20))
        .build()?;
    let request = body.map_or_else(|| client.get(url), |body| client.post(url).json(body));
    let (mut response, mut answer) = (request.send().await?.error_for_status()?, Vec::new());
    while let Some(chunk) = response.chunk().await? {
        answer.extend(chunk);
        anyhow::ensure!(answer.len() <= ANSWER_LEN_MAX, "the answer is too large");
    }
    Ok(answer)
}

#[cfg(not(feature = "tls"))]
async fn fetch(_: &str, _: Option<&Value>) -> Result<Vec<u8>> {
    anyhow::bail!("this build has no TLS")
}
