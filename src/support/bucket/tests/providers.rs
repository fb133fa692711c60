//! Providers' rules and stalled connections, against a scripted server.

use super::*;
use std::sync::Mutex;
use tokio::io::{AsyncBufReadExt as _, BufReader};

/// The head of each request, in lower case.
type Heads = Arc<Mutex<Vec<String>>>;

/// `script` gets a request's number and head, and returns the bytes to send. The connection then stays open.
async fn serve(path: &str, script: fn(usize, &str) -> String) -> (Bucket, Heads) {
    let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let location = format!("http://{}{path}", server.local_addr().unwrap());
    let heads = Heads::default();
    let seen = Arc::clone(&heads);
    tokio::spawn(async move {
        let mut links = Vec::new();
        for number in 0..100 {
            let (mut link, mut head) = (
                BufReader::new(server.accept().await.unwrap().0),
                String::new(),
            );
            while link.read_line(&mut head).await.unwrap() > 2 {}
            head.make_ascii_lowercase();
            let len = head
                .lines()
                .find_map(|it| it.strip_prefix("content-length: "));
            let mut body = vec![0; len.map_or(0, |it| it.parse().unwrap())];
            link.read_exact(&mut body).await.unwrap();
            let response = script(number, &head);
            seen.lock().unwrap().push(head);
            link.write_all(response.as_bytes()).await.unwrap();
            links.push(link);
        }
    });
    let credentials = "THE-ID:THE-SECRET:token=the-token==".parse().unwrap();
    let bucket = Bucket::open(
        &location.parse().unwrap(),
        Some(&credentials),
        &Roots::default(),
    );
    (bucket.unwrap(), heads)
}

fn response(status: &str, body: &str) -> String {
    let len = body.len();
    format!(
        "HTTP/1.1 {status}\r\nConnection: close\r\nETag: \"1\"\r\nContent-Length: {len}\r\n\r\n{body}"
    )
}

#[tokio::test]
async fn uploads_have_a_checksum_once_the_bucket_demands_one() {
    let object_lock =
        |_, head: &str| match head.starts_with("put") && !head.contains("x-amz-checksum-sha256:") {
            true => response(
                "400 Bad Request",
                "Content-MD5 OR x-amz-checksum- HTTP header is required",
            ),
            false => response(
                "200 OK",
                "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>",
            ),
        };
    for (len, expected) in [
        (1, "put put put"),
        (PART_LEN, "post put delete post put post put"),
    ] {
        let (bucket, heads) = serve("/b", object_lock).await;
        bucket.upload("a", chunks(&vec![0; len])).await.unwrap();
        bucket.put("b", "next".into()).await.unwrap();
        let heads = heads.lock().unwrap();
        let methods = Vec::from_iter(heads.iter().filter_map(|it| it.split(' ').next()));
        assert_eq!(methods.join(" "), expected);
    }
}

#[tokio::test]
async fn a_bucket_in_the_host_name_is_not_in_the_path() {
    for (path, expected) in [
        ("/p", ["put /p/a/b ", "get /p?list-type=2&prefix=a%2f "]),
        (
            "/p?style=host",
            ["put /p/a/b ", "get /?list-type=2&prefix=p%2fa%2f "],
        ),
    ] {
        let (bucket, heads) = serve(path, |_, _| response("200 OK", "<Result/>")).await;
        bucket.put("a/b", "x".into()).await.unwrap();
        assert_eq!(bucket.list("a").count().await, 0);
        for (head, start) in heads.lock().unwrap().iter().zip(expected) {
            assert!(head.starts_with(start), "{head}");
        }
    }
}

#[tokio::test]
async fn a_session_token_is_sent_and_hidden_in_errors() {
    let (bucket, heads) = serve("/b", |_, _| {
        response("400 Bad Request", "the-token== has expired")
    })
    .await;
    let why = bucket.delete("a").await.unwrap_err().to_string();
    assert!(
        why.contains("expired") && !why.contains("the-token"),
        "{why}"
    );
    assert!(heads.lock().unwrap()[0].contains("x-amz-security-token: the-token==\r"));
}

#[tokio::test]
async fn stalled_requests_are_repeated() {
    fn whole() -> String {
        response("206 Partial Content\r\nContent-Range: bytes 0-4/5", "whole")
    }
    let no_answer: fn(usize, &str) -> String = |number, _| whole().repeat(number.min(1));
    let half_a_body: fn(usize, &str) -> String = |number, _| match number {
        0 => whole().replace("whole", "wh"),
        _ => whole(),
    };
    let read = async |script| {
        let bytes = serve("/b", script).await.0.read("a", 0..5).await;
        assert_eq!(bytes.unwrap().unwrap(), "whole");
    };
    let put = async {
        serve("/b", no_answer)
            .await
            .0
            .put("a", "x".into())
            .await
            .unwrap()
    };
    let all = async { tokio::join!(read(no_answer), read(half_a_body), put) };
    tokio::time::timeout(Duration::from_secs(30), all)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_probe_names_the_refused_request_and_tolerates_only_a_delete() {
    const NAME: &str = "synod-test/0000000000000007";
    // The bucket's name says which request it refuses.
    let script = |_, head: &str| {
        let (verb, answer) = match head.split(' ').next() {
            Some("put") => ("write", response("200 OK", "")),
            Some("delete") => ("delete", response("200 OK", "")),
            _ if head.contains("list-type") => {
                let object = format!(
                    "<Key>{NAME}</Key><Size>27</Size><LastModified>2026-01-01T00:00:00Z</LastModified>"
                );
                (
                    "list",
                    response(
                        "200 OK",
                        &format!("<Result><Contents>{object}</Contents></Result>"),
                    ),
                )
            }
            _ => (
                "read",
                response("206 Partial Content\r\nContent-Range: bytes 0-26/27", NAME),
            ),
        };
        match head.contains(&format!(" /{verb}")) {
            true => response("403 Forbidden", ""),
            false => answer,
        }
    };
    for verb in ["write", "read", "list", "delete"] {
        let probed = serve(&format!("/{verb}"), script).await.0.probe(7).await;
        assert_eq!(probed.is_ok(), verb == "delete");
        let why = probed.unwrap_or_else(Some).unwrap().to_string();
        assert!(why.starts_with(&format!("cannot {verb} ")), "{why}");
    }
}
