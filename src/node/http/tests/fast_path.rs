//! An increment takes either the fast path or the router. Both must give the same response.

use super::*;
use axum::body::Body;
use axum::http::Request;

const LINE: &str = "POST /increment";
/// It says nothing, but in words that the short way does not know.
const MORE: &str = "X: y";

fn is_bare(line: &str, headers: &[&str], body: &'static str) -> bool {
    let (method, uri) = line.split_once(' ').unwrap();
    let mut request = Request::builder().method(method).uri(uri);
    for header in headers {
        let (name, value) = header.split_once(": ").unwrap();
        request = request.header(name, value);
    }
    server::fast_path::is_eligible(&request.body(Body::from(body)).unwrap())
}

/// Without the order of its lines, and without the time.
fn told(answer: &Answer) -> (BTreeSet<&str>, &str) {
    let lines = answer.head.lines();
    let lines = lines.filter(|line| !line.starts_with("date: "));
    (lines.collect(), answer.body.as_str())
}

/// Asks both ways; the status of both answers.
async fn same(api: &Api, headers: &[&str]) -> u16 {
    let more = [headers, &[MORE]].concat();
    assert!(is_bare(LINE, headers, "") && !is_bare(LINE, &more, ""));
    let ask_from_zero = async |headers: &[&str]| {
        *api.memory.added.lock().unwrap() = 0;
        ask(api, LINE, headers).await
    };
    let short = ask_from_zero(headers).await;
    let long = ask_from_zero(more.as_slice()).await;
    assert_eq!(told(&short), told(&long), "{headers:?}");
    let orders = std::mem::take(&mut *api.memory.increments.lock().unwrap());
    let (first, second) = orders.split_at(orders.len() / 2);
    assert_eq!(first, second, "{headers:?}");
    short.status
}

#[tokio::test]
async fn fast_path_and_router_give_the_same_responses() {
    let api = api().await;
    assert_eq!(same(&api, &[]).await, 200);
    let client = ["User-Agent: curl/8", "Accept: */*", "Content-Length: 0"];
    assert_eq!(same(&api, &client).await, 200);
    assert_eq!(same(&api, &["Host: evil.example"]).await, 421);
    let two = ["Host: localhost", "Host: evil.example"];
    assert_eq!(same(&api, &two).await, 421);
    let leader = LeaderHint {
        token: 3,
        wallet: "0x03".into(),
        url: None,
    };
    let why = || "why".to_owned();
    for (refused, status) in [
        (IncrementRefused::NotLeader { leader: None }, 403),
        (
            IncrementRefused::NotLeader {
                leader: Some(leader),
            },
            403,
        ),
        (IncrementRefused::Unknown { why: why() }, 504),
        (
            IncrementRefused::Unavailable {
                why: why(),
                retry_after_s: 4,
            },
            503,
        ),
    ] {
        *api.memory.refuses.lock().unwrap() = Some(refused);
        assert_eq!(same(&api, &[]).await, status);
    }
}

#[tokio::test]
async fn fast_path_rejects_unauthorised_writes() {
    let token = "s3cret".repeat(6);
    let right = format!("Authorization: Bearer {token}");
    let wrong = format!("Authorization: Bearer {}", "x".repeat(36));
    let closed = Access {
        open: false,
        ..open_here(&[])
    };
    for (access, with_right) in [(with_token(&token), 200), (closed, 401)] {
        let api = api_for(access).await;
        assert_eq!(same(&api, &[&right]).await, with_right);
        assert_eq!(same(&api, &[&right, &wrong]).await, 401);
        assert_eq!(same(&api, &[&wrong]).await, 401);
        assert_eq!(same(&api, &[]).await, 401);
    }
    let seldom = Access {
        rate: 1,
        ..with_token(&token)
    };
    let api = api_for(seldom).await;
    let headers = [right.as_str()];
    let calls = (0..30).map(|_| ask(&api, LINE, &headers));
    let mut calls = futures_util::stream::FuturesUnordered::from_iter(calls);
    let mut crowd = async || loop {
        let answer = futures_util::StreamExt::next(&mut calls).await.unwrap();
        if answer.status != 200 {
            return answer;
        }
    };
    let limited = tokio::time::timeout(SOON, crowd()).await;
    limited.expect("a limit").problem(429);
}

#[test]
fn request_with_extra_input_goes_through_the_router() {
    assert!(is_bare(LINE, &["Host: localhost"], ""));
    assert!(!is_bare(LINE, &["Host: localhost"], "{}"));
    for line in [
        "GET /increment",
        "POST /increment?",
        "POST /increment?forward=true",
        "POST /increment/",
        "POST /election",
    ] {
        assert!(!is_bare(line, &[], ""), "{line}");
    }
    for header in [
        "Idempotency-Key: a",
        "traceparent: 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
        "Authorization: Synod x",
        "authorization: synod x",
        "Origin: null",
        "Sec-Fetch-Site: cross-site",
        "Transfer-Encoding: chunked",
    ] {
        assert!(!is_bare(LINE, &[header], ""), "{header}");
    }
}

#[tokio::test]
async fn connection_stays_usable_after_a_fast_path_increment() {
    let api = api().await;
    let one = "POST /increment HTTP/1.1\r\nHost: localhost\r\n";
    let three = format!("{one}\r\n{one}Idempotency-Key: a\r\n\r\n{one}Connection: close\r\n\r\n");
    let answers = raw(api.address, three.as_bytes()).await;
    assert_eq!(answers.status, 200);
    assert_eq!(answers.body.matches("HTTP/1.1 200 OK").count(), 2);
    assert_eq!(*api.memory.added.lock().unwrap(), 3);
}
