//! Named counters through the API of real nodes, with client certificates from the simulator's KMS.

use crate::support::app::{App, kms_root_hash};
use crate::support::{World, client, eventually, turn};
use anyhow::{Result, bail, ensure};
use std::time::Duration;
use synod_proof::{CounterAction, CounterOutcome, CounterRequest, Operation, ProvenOperation};
use synod_wire::Hash;

const SOON: Duration = Duration::from_secs(60);
const NAME: &str = "payroll-disk";

/// Repeats a request until it has a signed answer, and verifies that. Returns the status, the outcome and the value.
async fn send(
    http: &reqwest::Client,
    base: &str,
    request: &CounterRequest,
) -> Result<(u16, CounterOutcome, u64)> {
    let url = format!("{base}/counters/{}", request.name);
    let response = eventually(SOON, "a certain outcome", async || {
        let sending = match request.action {
            CounterAction::Create => http.put(&url).json(&request.body()),
            CounterAction::Advance => http.post(&url).json(&request.body()),
            _ => http.get(format!("{url}?nonce={}", request.nonce)),
        };
        // A traced request is logged. An operator's is logged with its path.
        let trace = format!("00-{}-{}-01", "ab".repeat(16), "cd".repeat(8));
        let response = match request.app {
            Some(_) => sending.header("traceparent", trace).send().await?,
            None => sending.send().await?,
        };
        let is_certain = !response.status().is_server_error();
        ensure!(is_certain, "{}", response.text().await?);
        Ok(response)
    })
    .await?;
    let status = response.status().as_u16();
    let proven: ProvenOperation = response.json().await?;
    ensure!(proven.verify()?.len() >= 2);
    match proven.operation {
        Operation::Counter(it) if it.answers(request) => Ok((status, it.outcome, it.state.value)),
        other => bail!("{other:?} does not answer {request:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn app_gets_signed_responses_from_any_node_and_its_counter_is_private() -> Result<()> {
    let _turn = turn().await;
    let root = kms_root_hash()?;
    let options = ["--http-tls", "self", "--app-kms-roots", &root];
    let world = World::led_with(&options).await?;
    let at = |scheme, node| format!("{scheme}://127.0.0.1:{}", world.node(node).http);
    let owner = App::start(world.dir.path(), 0xa1).await?;
    let other = App::start(world.dir.path(), 0xa2).await?;
    let (own, theirs) = (owner.https().await?, other.https().await?);
    let request = |action, nonce| CounterRequest {
        action,
        ..CounterRequest::read(Some(owner.id), NAME, Hash([nonce; 32]))
    };
    let (create, advance) = (
        request(CounterAction::Create, 1),
        request(CounterAction::Advance, 2),
    );
    let created = send(&own, &at("https", 1), &create).await?;
    assert_eq!(created, (200, CounterOutcome::Ok, 0));
    for node in 1..=3 {
        let advanced = send(&own, &at("https", node), &advance).await?;
        assert_eq!(advanced, (200, CounterOutcome::Ok, 1));
    }
    let clone = send(&own, &at("https", 2), &request(CounterAction::Advance, 3)).await?;
    assert_eq!(clone, (409, CounterOutcome::Conflict, 1));
    for (http, scheme, app) in [(theirs, "https", Some(other.id)), (client(), "http", None)] {
        for action in [CounterAction::Read, CounterAction::Advance] {
            let request = CounterRequest {
                app,
                ..request(action, 4)
            };
            let answer = send(&http, &at(scheme, 3), &request).await?;
            assert_eq!(answer, (404, CounterOutcome::NotFound, 0));
        }
    }
    let read = send(&own, &at("https", 3), &request(CounterAction::Read, 5)).await?;
    assert_eq!(read, (200, CounterOutcome::Ok, 1));
    for node in 1..=3 {
        let mut shown = std::fs::read_to_string(&world.node(node).log)?;
        for path in ["/status", "/metrics", "/log", "/proofs"] {
            let response = client().get(at("http", node) + path).send().await?;
            shown += &response.text().await?;
        }
        ensure!(!shown.contains(NAME) && !shown.contains(&hex::encode(owner.id.0)));
    }
    Ok(())
}
