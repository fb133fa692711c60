//! Limits on large and slow requests, and shutdown.

use super::*;

#[tokio::test]
async fn body_limit_is_exact() {
    let api = api().await;
    let post = |len: usize| {
        [format!("POST /increment HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {len}\r\n\r\n").into_bytes(), [&b"{}"[..], &vec![b' '; len - 2]].concat()].concat()
    };
    assert_eq!(raw(api.address, &post(BODY_LEN_MAX)).await.status, 200);
    raw(api.address, &post(BODY_LEN_MAX + 1)).await.problem(413);
    assert_eq!(*api.memory.added.lock().unwrap(), 1);
}

#[tokio::test]
async fn slow_headers_and_bodies_time_out() {
    let api = api().await;
    let half = raw(api.address, b"GET /status HTTP/1.1\r\nHost: local");
    let body = raw(api.address, b"POST /increment HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 5\r\n\r\nx");
    let idle = raw(api.address, b"");
    let (half, body, idle) = tokio::join!(half, body, idle);
    assert!(half.status == 0 || half.status == 408, "{}", half.status);
    body.problem(408);
    assert_eq!(idle.status, 0);
    assert_eq!(*api.memory.added.lock().unwrap(), 0);
}

#[tokio::test]
async fn shutdown_completes_with_an_open_connection() {
    let mut api = api().await;
    let mut open = TcpStream::connect(api.address).await.unwrap();
    open.write_all(b"GET /counter HTTP/1.1\r\nHost: localhost\r\n\r\n")
        .await
        .unwrap();
    assert!(open.read_u8().await.is_ok());
    api.stop.take().unwrap().send(()).unwrap();
    tokio::time::timeout(SOON, api.serving)
        .await
        .expect("stops in time")
        .unwrap()
        .unwrap();
    assert!(TcpStream::connect(api.address).await.is_err());
}

#[tokio::test]
async fn anonymous_requests_keep_out_neither_health_checks_nor_callers_at_the_same_address() {
    let token = "s3cret".repeat(6);
    let api = api_for(Access {
        rate: 100_000,
        ..with_token(&token)
    })
    .await;
    let mut sender =
        super::http2::handshake(TcpStream::connect(api.address).await.unwrap(), 1).await;
    let mut unread = Vec::new();
    loop {
        let response = super::http2::send(&mut sender, "GET http://node/livez", &[], ()).await;
        if response.status() == 503 {
            break;
        }
        unread.push(response);
        assert!(unread.len() <= 512);
    }
    ask(&api, "GET /errors", &[]).await.problem(503);
    for line in ["GET /health", "GET /livez", "GET /readyz", "GET /status"] {
        assert_eq!(ask(&api, line, &[]).await.status, 200, "{line}");
    }
    let get =
        format!("GET /counter HTTP/1.1\r\nHost: node\r\nAuthorization: Bearer {token}\r\n\r\n");
    let mut open = Vec::new();
    for _ in 0..200 {
        let (mut stream, mut status) = (TcpStream::connect(api.address).await.unwrap(), [0; 12]);
        stream.write_all(get.as_bytes()).await.unwrap();
        stream.read_exact(&mut status).await.unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        open.push(stream);
    }
    for response in unread {
        axum::body::to_bytes(response.into_body(), usize::MAX)
            .await
            .unwrap();
    }
    assert_eq!(ask(&api, "GET /errors", &[]).await.status, 200);
}

#[tokio::test]
async fn local_clients_do_not_use_up_the_rate_limit_of_health_checks() {
    let access = Access {
        rate: 5,
        ..with_token(&"s3cret".repeat(6))
    };
    let api = api_for(access).await;
    let exhaust = async { while ask(&api, "GET /errors", &[]).await.status != 429 {} };
    tokio::time::timeout(SOON, exhaust).await.expect("a limit");
    for line in ["GET /livez", "GET /readyz", "GET /status"] {
        assert_eq!(ask(&api, line, &[]).await.status, 200, "{line}");
    }
}
