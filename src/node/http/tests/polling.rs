//! Features for clients that poll: ETags, readiness and pagination.

use super::*;

fn tag(answer: &Answer) -> String {
    let line = answer.head.lines().find_map(|l| l.strip_prefix("etag: "));
    line.expect("a tag").to_owned()
}

#[tokio::test]
async fn matching_etag_gets_304_until_the_value_changes() {
    let api = api().await;
    let first = ask(&api, "GET /counter", &[]).await;
    let known = format!("If-None-Match: \"0123\", {}", tag(&first));
    let again = ask(&api, "GET /counter", &[&known]).await;
    assert_eq!((again.status, again.body.as_str()), (304, ""));
    assert_eq!(tag(&again), tag(&first));
    assert!(again.head.contains("cache-control: no-store"));
    assert_eq!(ask(&api, "HEAD /counter", &[&known]).await.status, 304);
    assert_eq!(
        ask(&api, "GET /counter", &["If-None-Match: *"])
            .await
            .status,
        304
    );
    assert_eq!(ask(&api, "POST /increment", &[&known]).await.status, 200);
    let news = ask(&api, "GET /counter", &[&known]).await;
    assert_eq!((news.status, &news.json()["value"]), (200, &json!(1)));
    assert_ne!(tag(&news), tag(&first));
    // a refusal is no answer that could be known
    *api.memory.muted.lock().unwrap() = true;
    ask(&api, "GET /counter", &["If-None-Match: *"])
        .await
        .problem(503);
}

#[tokio::test]
async fn heartbeat_does_not_change_the_etag() {
    let api = api().await;
    for path in ["/members", "/status"] {
        let first = ask(&api, &format!("GET {path}"), &[]).await;
        assert!(tag(&first).starts_with("w/\""), "{}", first.head);
        *api.memory.beats.lock().unwrap() += 1;
        let then = ask(&api, &format!("GET {path}"), &[]).await;
        assert_ne!(then.body, first.body, "{path} shows the heartbeat");
        assert_eq!(tag(&then), tag(&first), "{path}");
        // heads are in lower case here
        let known = format!("If-None-Match: {}", tag(&first).replace("w/", "W/"));
        let again = ask(&api, &format!("GET {path}"), &[&known]).await;
        assert_eq!(again.status, 304, "{path}");
    }
}

#[tokio::test]
async fn readyz_is_ok_or_names_the_failing_check() {
    let api = api().await;
    for path in ["/livez", "/readyz", "/readyz?verbose=false"] {
        let answer = ask(&api, &format!("GET {path}"), &[]).await;
        assert_eq!((answer.status, answer.body.as_str()), (200, "ok"), "{path}");
    }
    let well = ask(&api, "GET /readyz?verbose", &[]).await;
    assert_eq!(
        well.json()[0],
        json!({ "name": "chain", "ok": true, "detail": "well", "remedy": "" })
    );
    *api.memory.muted.lock().unwrap() = true;
    let refused = ask(&api, "GET /readyz", &[]).await.problem(503);
    assert_eq!(
        (&refused["part"], &refused["detail"]),
        (&json!("log"), &json!("log: muted. wait"))
    );
    for all in ["verbose", "verbose=", "verbose=true", "Verbose=1"] {
        let all = ask(&api, &format!("GET /readyz?{all}"), &[]).await;
        assert_eq!(all.status, 503);
        let parts: Vec<Part> = serde_json::from_str(&all.body).unwrap();
        assert_eq!(parts.iter().filter(|part| !part.ok).count(), 1);
    }
    // the process answers all the same
    assert_eq!(ask(&api, "GET /livez", &[]).await.status, 200);
    for bad in ["verbose=maybe", "verbos", "from=1"] {
        ask(&api, &format!("GET /readyz?{bad}"), &[])
            .await
            .problem(400);
    }
}

#[tokio::test]
async fn proofs_are_read_in_pages_like_the_log() {
    let api = api().await;
    let page = ask(&api, "GET /proofs?from=8&limit=1", &[]).await.json();
    assert_eq!(
        (&page["alarms"]["8"], &page["next"]),
        (&json!("04ab"), &json!(9))
    );
    for bad in ["limit=0", "limit=1001", "from=x", "min_index=1"] {
        ask(&api, &format!("GET /proofs?{bad}"), &[])
            .await
            .problem(400);
    }
}

#[tokio::test]
async fn error_type_links_to_its_explanation() {
    let api = api_for(with_token(&"s3cret".repeat(6))).await;
    let refused = ask(&api, "GET /balances", &[]).await.problem(401);
    let kind = refused["type"].as_str().unwrap();
    let told = ask(&api, &format!("GET {kind}"), &[]).await.json();
    assert_eq!(
        (&told["code"], &told["title"]),
        (&refused["code"], &refused["title"])
    );
    let all = ask(&api, "GET /errors", &[]).await.json();
    assert_eq!(all.as_array().unwrap().len(), synod_api::errors::ALL.len());
    for unknown in ["/errors/nonsense", "/errors/%ff", "/errors/"] {
        ask(&api, &format!("GET {unknown}"), &[]).await.problem(404);
    }
}
