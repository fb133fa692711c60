//! Requests with foreign host names, from other origins and from other networks.

use super::*;

#[tokio::test]
async fn only_our_own_host_names_are_served() {
    let api = api().await;
    let port = api.address.port();
    for ours in [
        "127.0.0.1".to_owned(),
        format!("localhost:{port}"),
        "LOCALHOST".into(),
        "[::1]:80".into(),
        "node1.example:8081".into(),
        "10.0.0.7".into(),
        ":8081".into(),
    ] {
        assert_eq!(
            ask(&api, "GET /counter", &[&format!("Host: {ours}")])
                .await
                .status,
            200,
            "{ours}"
        );
    }
    for foreign in [
        "evil.example",
        "127.0.0.1.evil.example",
        "localhost.evil.example:8081",
        "127.1",
        "2130706433",
        "",
        "[::1",
        "[evil]",
        "localhost:x",
        "localhost:99999",
        "::1",
        "node1.example.",
        "user@127.0.0.1",
    ] {
        let answer = ask(&api, "POST /increment", &[&format!("Host: {foreign}")]).await;
        assert!(
            answer.status == 421 || answer.status == 400,
            "{foreign}: {}",
            answer.status
        );
    }
    ask(
        &api,
        "GET /counter",
        &["Host: 127.0.0.1", "Host: evil.example"],
    )
    .await
    .problem(421);
    ask(&api, "GET /status", &["Host: evil.example"])
        .await
        .problem(421);
    let none = raw(api.address, b"GET /counter HTTP/1.0\r\n\r\n").await;
    none.problem(421);
    assert_eq!(*api.memory.added.lock().unwrap(), 0);
}

#[tokio::test]
async fn cross_origin_requests_are_rejected_for_every_method() {
    let api = api().await;
    let own = format!("Origin: http://{}", api.address);
    assert_eq!(
        ask(
            &api,
            "POST /increment",
            &[&own, "Sec-Fetch-Site: same-origin"]
        )
        .await
        .status,
        200
    );
    for header in [
        "Origin: https://evil.example",
        "Origin: null",
        "Origin: http://127.0.0.1:1",
        "Origin: https://127.0.0.1",
        "Origin:",
        "Sec-Fetch-Site: cross-site",
        "Sec-Fetch-Site: Cross-Site",
    ] {
        for line in [
            "POST /increment",
            "POST /trades",
            "GET /",
            "GET /balances",
            "GET /status",
            "OPTIONS /increment",
        ] {
            ask(&api, line, &[header]).await.problem(403);
        }
    }
    assert_eq!(*api.memory.added.lock().unwrap(), 1);
    assert!(
        !ask(&api, "GET /status", &[&own])
            .await
            .head
            .contains("access-control-allow-origin")
    );
}

/// Cross-origin sharing is closed: no answer tells a browser that a page from elsewhere may read it, and none answers its question before a write.
#[tokio::test]
async fn cross_origin_reads_are_rejected_behind_a_gateway() {
    let token = "s3cret".repeat(6);
    let api = api_for(with_token(&token)).await;
    let origin = "Origin: https://evil.example";
    let asks =
        "Access-Control-Request-Method: POST\r\nAccess-Control-Request-Headers: authorization";
    let bearer = format!("Authorization: Bearer {token}");
    for line in [
        "OPTIONS /increment",
        "OPTIONS /status",
        "GET /status",
        "GET /members",
        "GET /balances",
        "POST /increment",
    ] {
        for more in [asks, &bearer] {
            let answer = ask(&api, line, &[origin, more]).await;
            assert!(
                !answer.head.contains("access-control-"),
                "{line}: {}",
                answer.head
            );
            let promises = line.starts_with("OPTIONS") && answer.status < 300;
            assert!(!promises, "{line}: {}", answer.status);
        }
    }
}

#[tokio::test]
#[should_panic(expected = "loopback only")]
async fn open_api_is_not_served_on_a_public_address() {
    let listener = TcpListener::bind("0.0.0.0:0").await.unwrap();
    let memory = Memory::new();
    let for_ever = std::future::pending();
    let served = serve_node(
        listener,
        None,
        memory,
        Vec::new(),
        None,
        open_here(&[]),
        for_ever,
    );
    served.await.unwrap();
}

#[tokio::test]
async fn unauthenticated_clients_read_only_what_verification_needs() {
    let token = "s3cret".repeat(6);
    let api = api_for(with_token(&token)).await;
    let (foreign, bearer) = (
        "Host: node.gateway.example",
        format!("Authorization: Bearer {token}"),
    );
    for open in [
        "/",
        "/health",
        "/status",
        "/console/main.js",
        "/members",
        "/members/1/verdict",
        "/evidence",
    ] {
        let answer = ask(&api, &format!("GET {open}"), &[foreign]).await;
        assert_ne!(answer.status, 401, "{open}");
    }
    let closed = [
        "GET /balances",
        "GET /trades",
        "GET /log",
        "GET /counter",
        "GET /clock",
        "GET /metrics",
        "GET /events",
        "GET /trace",
        "GET /wallet-info",
        "POST /increment",
        "POST /trades",
        "POST /election",
        "POST /leave",
        "POST /status",
        "GET /status/",
        "GET //status",
        "GET /nothing",
    ];
    let wrong = [
        "X: y".to_owned(),
        "Authorization: Bearer".to_owned(),
        format!("Authorization: {token}"),
        format!("Authorization: Basic {token}"),
        format!("Authorization: Bearer {token}x"),
        format!("Authorization: Bearer {}", &token[1..]),
        format!("{bearer}\r\n{bearer}"),
    ];
    for line in closed {
        for header in &wrong {
            ask(&api, line, &[foreign, header]).await.problem(401);
        }
    }
    assert_eq!(*api.memory.added.lock().unwrap(), 0);
    assert_eq!(
        ask(&api, "GET /balances", &[foreign, &bearer]).await.status,
        200
    );
    assert_eq!(
        ask(&api, "POST /increment", &[foreign, &bearer])
            .await
            .status,
        200
    );
    assert_eq!(*api.memory.added.lock().unwrap(), 1);
}

/// An endpoint of the chain writes what it likes into an error.
#[tokio::test]
async fn untrusted_text_is_shown_only_to_writers() {
    let token = "s3cret".repeat(6);
    let bearer = format!("Authorization: Bearer {token}");
    let (open, closed) = (api().await, api_for(with_token(&token)).await);
    // on a real chain whoever is on this machine reads everything, and may write nothing
    let real = Access {
        open: false,
        ..open_here(&[])
    };
    let real = api_for(real).await;
    for (api, header, told) in [
        (&open, "X: y", "muted"),
        (&closed, bearer.as_str(), "muted"),
        (&closed, "X: y", "code: our words"),
        (&real, "X: y", "code: our words"),
    ] {
        *api.memory.muted.lock().unwrap() = true;
        let status = ask(api, "GET /status", &[header]).await.json();
        assert_eq!(status["chain"]["why"], told);
        let ready = ask(api, "GET /readyz", &[header]).await.problem(503);
        assert_eq!(ready["detail"], format!("log: {told}. wait"));
        let parts = ask(api, "GET /readyz?verbose", &[header]).await.json();
        assert_eq!(parts[1]["detail"], told);
    }
}

#[test]
fn weak_token_is_rejected() {
    assert!(TokenHash::of(&"a".repeat(32)).is_some());
    for weak in [
        "",
        "secret",
        &"a".repeat(31),
        &"a".repeat(513),
        &"a b".repeat(20),
        &"ä".repeat(32),
    ] {
        assert_eq!(TokenHash::of(weak), None, "{weak}");
    }
}
