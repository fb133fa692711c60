//! `synod bench` terminates, counts the requests that it skips, and sends its token only to the given node.

use super::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;

#[test]
fn urls_are_read_in_common_forms() {
    for url in ["localhost:8082", " HTTP://localhost:8082/ "] {
        assert_eq!(host(url).unwrap(), "localhost:8082");
    }
    assert!(host("https://localhost:8082").is_err());
}

/// Each answer takes a hundred times as long as `--rate` leaves between two requests.
#[test]
fn benchmark_ends_even_if_the_cluster_is_slower_than_the_rate() {
    let load = Load::new(Plan {
        what: What::Read,
        host: String::new(),
        token: None,
        clients: 1,
        lasts: Duration::from_secs(10),
        rate: Some(1_000),
        requests: u64::MAX,
    })
    .unwrap();
    let (mut made, mut now) = (0, load.started);
    while let Some((number, _)) = load.next(now) {
        assert_eq!(number, made);
        made += 1;
        now += Duration::from_millis(100);
    }
    assert_eq!((made, load.left_out()), (200, 9_800));
}

#[tokio::test]
async fn the_figures_survive_the_leaders_death() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let plan = Plan {
        what: What::Read,
        host: listener.local_addr().unwrap().to_string(),
        token: None,
        clients: 1,
        lasts: Duration::from_secs(600),
        rate: None,
        requests: u64::MAX,
    };
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        drop(listener);
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        let answer = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
        stream.write_all(answer).await.unwrap();
    });
    let figures = drive(plan, &Progress::hidden()).await.unwrap();
    assert_eq!(figures["answers"], 1);
    assert_eq!(figures["refused"], json!({ LEADER_GONE: 1 }));
}

#[tokio::test]
async fn token_is_sent_only_to_the_given_node() {
    let named = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let other = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", named.local_addr().unwrap());
    // the leader says in its heartbeats where it is: a hostile one says whatever it likes
    let elsewhere = format!("http://{}", other.local_addr().unwrap());
    let mut body = json!(synod_api::types::Status::default());
    body["leader"] = json!({ "url": elsewhere });
    let body = body.to_string();
    let answer = format!(
        "HTTP/1.1 200 OK\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{body}",
        body.len()
    );
    let follower = async {
        loop {
            let (mut stream, _) = named.accept().await.unwrap();
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                request.push(stream.read_u8().await.unwrap());
            }
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
    };
    let token = "0123456789abcdef".repeat(4);
    let found = tokio::select! {
        () = follower => unreachable!("it answers for ever"),
        _ = other.accept() => panic!("somebody is asked whom the user has not named"),
        found = leader(&url, Some(&token)) => found,
    };
    let why = found.expect_err("it does not lead").to_string();
    assert!(why.contains(&elsewhere), "{why}");
}
