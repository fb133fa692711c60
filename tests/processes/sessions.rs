//! Client sessions through the API of real nodes.

use crate::support::{World, client, eventually, turn};
use anyhow::{Context, Result, ensure};
use reqwest::RequestBuilder;
use serde_json::{Value, json};
use std::time::Duration;
use synod_api::Client;

const SOON: Duration = Duration::from_secs(60);

/// Repeats a request until its outcome is certain. Returns the body, and whether it was a duplicate.
async fn settled(request: RequestBuilder) -> Result<(Value, bool)> {
    eventually(SOON, "a certain outcome", async || {
        let response = request.try_clone().context("a body")?.send().await?;
        let status = response.status();
        let is_hit = response.headers().contains_key("idempotency-hit");
        let body: Value = response.json().await?;
        ensure!(!status.is_server_error(), "{body}");
        Ok((body, is_hit))
    })
    .await
}

fn url(world: &World, node: u64, path: &str) -> String {
    format!("http://127.0.0.1:{}{path}", world.node(node).http)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_write_counts_once_at_any_node() -> Result<()> {
    let _turn = turn().await;
    let world = World::led(3).await?;
    let api = Client::new(url(&world, 1, "").parse()?)?;
    let session = eventually(SOON, "a session", async || Ok(api.open_session().await?)).await?;
    let write = |node, path, sequence: u64| {
        let request = client().post(url(&world, node, path));
        let request = request.header("Synod-Session", &session.session);
        request.header("Synod-Sequence", sequence)
    };
    let forwarded = |node, sequence| write(node, "/increment?forward=true", sequence);
    let typed = async || Ok(api.increment_in(&session, 1, 1).await?);
    let first = json!(eventually(SOON, "a write", typed).await?);
    for node in 1..=3 {
        assert_eq!(settled(forwarded(node, 1)).await?, (first.clone(), true));
        // This takes the fast path, which does not forward.
        let (body, is_hit) = settled(write(node, "/increment", 1)).await?;
        ensure!(
            body == first && is_hit || body["code"] == "not-leader",
            "{body}"
        );
    }
    let code = async |request| anyhow::Ok(settled(request).await?.0["code"].clone());
    let other_count = forwarded(2, 1).body(r#"{"count":2}"#);
    assert_eq!(code(other_count).await?, "sequence-used-before");
    let with_key = forwarded(2, 2).header("Idempotency-Key", "k");
    assert_eq!(code(with_key).await?, "bad-session");
    let (far, _) = settled(forwarded(3, 1 + session.window)).await?;
    assert_eq!(far["new_value"], 2);
    assert_eq!(code(forwarded(2, 1)).await?, "sequence-too-old");
    eventually(SOON, "a close", async || {
        Ok(api.close_session(&session).await?)
    })
    .await?;
    assert_eq!(code(forwarded(3, 100)).await?, "no-such-session");
    let read = client().get(url(&world, 2, "/log?consistency=linearizable"));
    let (log, _) = settled(read).await?;
    assert_eq!(log["total_operations"], 2);
    assert_eq!(log["operations"][1]["index"], far["index"]);
    Ok(())
}
