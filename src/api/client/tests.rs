//! Tests of the client against a local server that sends fixed bytes.

use super::*;
use crate::types::Counter;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

/// Serves one request with `head` and `body`. The task returns the request's head.
async fn serve(head: &str, body: &str) -> (Client, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let response = format!("HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}");
    let server = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(response.as_bytes()).await.unwrap();
        String::from_utf8(request).unwrap()
    });
    (Client::new(url.parse().unwrap()).unwrap(), server)
}

#[tokio::test]
async fn a_read_sends_its_options_and_ignores_unknown_fields() {
    let mut body = serde_json::to_value(Counter::default()).unwrap();
    (body["value"], body["added_later"]) = (json!(41), json!(true));
    let (client, server) = serve("200 OK", &body.to_string()).await;
    let client = client.with_consistency(Consistency::Local);
    let client = client.with_min_index(7).with_token("secret").unwrap();
    assert_eq!(client.counter().await.unwrap().value, 41);
    let request = server.await.unwrap();
    assert!(
        request.starts_with("GET /counter?consistency=local&min_index=7 "),
        "{request}"
    );
    assert!(
        request.contains("authorization: Bearer secret\r\n"),
        "{request}"
    );
}

#[tokio::test]
async fn a_problem_has_its_code_and_an_escaped_message() {
    let muted = json!({"code": "muted", "title": "Not now", "detail": "muted\u{1b}[2J"});
    let old = json!({"title": "Not the leader", "error": "Only leader can increment counter"});
    for (head, body, code, rest) in [
        (
            "503 Service Unavailable",
            muted.to_string(),
            "muted",
            ": Not now: muted\\u{1b}[2J",
        ),
        (
            "403 Forbidden",
            old.to_string(),
            "",
            ": Only leader can increment counter",
        ),
        ("502 Bad Gateway", "<html>".to_owned(), "", ""),
    ] {
        let why = serve(head, &body).await.0.increment().await.unwrap_err();
        let problem = why.problem().unwrap();
        assert_eq!(problem.code, code);
        assert_eq!(problem.to_string(), format!("{head}{rest}"));
    }
}

#[tokio::test]
async fn a_redirect_is_not_followed_and_a_path_cannot_change_the_host() {
    let (client, server) = serve("307 Temporary Redirect\r\nlocation: /status", "").await;
    let why = client.get::<Counter>("//localhost/counter").await;
    assert_eq!(why.unwrap_err().problem().unwrap().status, 307);
    assert!(
        server
            .await
            .unwrap()
            .starts_with("GET //localhost/counter ")
    );
}

#[tokio::test]
async fn a_body_is_limited_and_must_have_the_expected_type() {
    let client = async |len_max| serve("200 OK", "1234567").await.0.with_body_limit(len_max);
    assert_eq!(client(7).await.get::<u64>("/").await.unwrap(), 1_234_567);
    let why = client(6).await.get::<u64>("/").await.unwrap_err();
    assert!(matches!(why.kind, ErrorKind::TooLarge(6)), "{why}");
    let cut = client(3).await.send(Method::GET, "/", "").await.unwrap();
    assert_eq!(cut.body(), b"1234");
    let why = client(7).await.status().await.unwrap_err();
    assert!(matches!(why.kind, ErrorKind::Decode), "{why}");
}

#[tokio::test]
async fn an_unanswered_write_has_an_unknown_outcome() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", silent.local_addr().unwrap());
    let client = Client::new(url.parse().unwrap()).unwrap();
    let client = client.with_timeout(Duration::from_millis(50));
    let why = client.increment().await.unwrap_err();
    assert!(
        matches!(why.kind, ErrorKind::Timeout { write: true, .. }),
        "{why}"
    );
    let (client, _) = serve("200 OK\r\ncontent-length: 9", "{").await;
    let why = client.status().await.unwrap_err();
    assert!(
        matches!(why.kind, ErrorKind::Disconnected { write: false }),
        "{why}"
    );
}

#[tokio::test]
async fn a_pinned_client_never_sends_plain_http() {
    let url = serve("200 OK", "1").await.0.url().clone();
    let sent = async { Client::pinned(url, &[Hash([7; 32])])?.get::<u64>("/").await };
    let why = sent.await.unwrap_err();
    // A build without TLS fails earlier.
    assert!(
        matches!(why.kind, ErrorKind::Request | ErrorKind::Setup),
        "{why}"
    );
}

#[test]
fn a_token_is_sent_unencrypted_only_to_loopback() {
    for (url, allowed) in [
        ("http://127.0.0.1:8081", true),
        ("http://[::1]:8081", true),
        ("http://localhost:8081/", true),
        ("https://10.0.0.1:8081", true),
        ("http://10.0.0.1:8081", false),
        ("http://localhost.example:8081", false),
    ] {
        let client = Client::new(url.parse().unwrap()).unwrap();
        assert_eq!(client.with_token("secret").is_ok(), allowed, "{url}");
    }
}

#[tokio::test]
async fn lines_span_chunks_and_are_cut_at_the_limit() {
    let chunks = [
        "one\ntw",
        "o\n",
        "xxxxxx",
        "xxxxxx",
        "\nnext\nunfinished",
        "",
    ];
    let body = chunks.map(|chunk| format!("{:x}\r\n{chunk}\r\n", chunk.len()));
    let (client, _) = serve("200 OK\r\ntransfer-encoding: chunked", &body.concat()).await;
    let mut lines = client.lines("/control/lines", 4).await.unwrap();
    for expected in [Some("one"), Some("two"), Some("xxxx"), Some("next"), None] {
        assert_eq!(lines.next().await.as_deref(), expected);
    }
}

#[tokio::test]
async fn events_skip_comments_and_a_rejected_stream_is_a_problem() {
    let body =
        "retry: 1000\n\n: idle\n\nid: 1\nevent: line\ndata: {\"text\":\"a\"}\n\nevent: state\n";
    let mut events = serve("200 OK", body).await.0.events().await.unwrap();
    let event = events.next().await.unwrap();
    assert_eq!((&*event.name, &*event.data), ("line", r#"{"text":"a"}"#));
    assert_eq!(events.next().await, None);
    let (client, _) = serve("429 Too Many Requests", r#"{"code":"busy"}"#).await;
    let why = client.events().await.map(drop).unwrap_err();
    assert_eq!(why.problem().unwrap().code, "busy");
}
