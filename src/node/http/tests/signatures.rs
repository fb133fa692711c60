//! Writes signed by the token's owner. A signature is valid once, for one request, node and boot.

use super::*;
use synod_wire::{Request, SessionKey};

const OWNER: u8 = 0x11;

fn key(seed: u8) -> SessionKey {
    SessionKey::from_bytes(&[seed; 32]).unwrap()
}

pub(super) fn account(seed: u8) -> Address {
    key(seed).public().address().unwrap()
}

fn now() -> u64 {
    crate::clock::wall_seconds() as u64
}

/// An increment, signed as it should be.
pub(super) fn increment() -> Request<'static> {
    Request {
        token: Token(1),
        incarnation: Incarnation(3),
        method: "POST",
        path: "/increment",
        body: b"",
        deadline: now() + 60,
        nonce: [7; 32],
    }
}

pub(super) fn header(request: &Request<'_>, seed: u8, domain: &Domain) -> String {
    let compact = key(seed).sign_compact(&domain.request_digest(request));
    let mut signature = [27; 65];
    signature[..64].copy_from_slice(&compact);
    signature[64] += signature[32] >> 7;
    signature[32] &= 0x7f;
    let (nonce, signature) = (hex::encode(request.nonce), hex::encode(signature));
    format!(
        "Authorization: Synod deadline={},nonce={nonce},signature=0x{signature}",
        request.deadline
    )
}

/// On a production chain, on loopback: reads are open, writes are not.
async fn guarded() -> Api {
    let access = Access {
        open: false,
        keys: [account(0x22)].into(),
        ..open_here(&[])
    };
    let api = api_for(access).await;
    *api.memory.owner.lock().unwrap() = account(OWNER);
    api
}

#[tokio::test]
async fn production_chain_allows_local_reads_and_only_owner_writes() {
    let api = guarded().await;
    assert_eq!(ask(&api, "GET /balances", &[]).await.status, 200);
    let refused = ask(&api, "POST /increment", &[]).await.problem(401);
    assert!(
        refused["detail"].as_str().unwrap().contains("Synod"),
        "{refused}"
    );
    let signed = header(&increment(), OWNER, &DOMAIN);
    assert_eq!(ask(&api, "POST /increment", &[&signed]).await.status, 200);
    // the very same bytes once more
    let again = ask(&api, "POST /increment", &[&signed]).await.problem(401);
    assert!(
        again["detail"].as_str().unwrap().contains("already used"),
        "{again}"
    );
    let listed = Request {
        nonce: [8; 32],
        ..increment()
    };
    let listed = header(&listed, 0x22, &DOMAIN);
    assert_eq!(ask(&api, "POST /increment", &[&listed]).await.status, 200);
    assert_eq!(*api.memory.added.lock().unwrap(), 2);
}

#[tokio::test]
async fn a_signed_request_cannot_name_a_session_in_its_headers() {
    let api = guarded().await;
    let signed = header(&increment(), OWNER, &DOMAIN);
    let session = format!("Synod-Session: {}", "0".repeat(32));
    let headers = [&signed, &session, "Synod-Sequence: 1"];
    let refused = ask(&api, "POST /increment", &headers).await.problem(400);
    assert_eq!(refused["code"], "bad-session");
    assert_eq!(*api.memory.added.lock().unwrap(), 0);
}

#[tokio::test]
async fn signature_is_bound_to_request_node_boot_chain_and_time() {
    let api = guarded().await;
    let good = increment();
    let other = Domain {
        chain_id: 1,
        ..DOMAIN
    };
    let mut wrong = vec![
        header(&good, 0x33, &DOMAIN),
        header(&good, OWNER, &other),
        header(
            &Request {
                deadline: now() - 1,
                ..good
            },
            OWNER,
            &DOMAIN,
        ),
        header(
            &Request {
                deadline: now() + 3_600,
                ..good
            },
            OWNER,
            &DOMAIN,
        ),
        "Authorization: Synod".to_owned(),
        "Authorization: Synod deadline=1,nonce=2,signature=3".to_owned(),
    ];
    for request in [
        Request {
            token: Token(2),
            ..good
        },
        Request {
            incarnation: Incarnation(2),
            ..good
        },
        Request {
            method: "GET",
            ..good
        },
        Request {
            path: "/increment?x=1",
            ..good
        },
        Request {
            path: "/trades",
            ..good
        },
        Request {
            body: b"{}",
            ..good
        },
    ] {
        wrong.push(header(&request, OWNER, &DOMAIN));
    }
    // what was signed is not what is said
    let reported = header(&good, OWNER, &DOMAIN);
    wrong.push(reported.replace(&hex::encode([7; 32]), &hex::encode([9; 32])));
    for header in &wrong {
        ask(&api, "POST /increment", &[header]).await.problem(401);
    }
    assert_eq!(*api.memory.added.lock().unwrap(), 0);
}

#[tokio::test]
async fn only_the_owner_accepts_a_loss() {
    let api = guarded().await;
    let recovery = Request {
        path: "/recovery",
        ..increment()
    };
    let listed = header(&recovery, 0x22, &DOMAIN);
    let refused = ask(&api, "POST /recovery", &[&listed]).await.problem(401);
    let why = refused["detail"].as_str().unwrap();
    assert!(why.contains(&account(OWNER).to_string()), "{why}");
    let signed = Request {
        nonce: [8; 32],
        ..recovery
    };
    let signed = header(&signed, OWNER, &DOMAIN);
    let answer = ask(&api, "POST /recovery", &[&signed]).await;
    assert_eq!(answer.json()["message"], "goes on");
    // an operator's token is worth everything else
    let bearer = format!("Authorization: Bearer {}", "s3cret".repeat(6));
    let api = api_for(with_token(&"s3cret".repeat(6))).await;
    assert_eq!(ask(&api, "POST /increment", &[&bearer]).await.status, 200);
    ask(&api, "POST /recovery", &[&bearer]).await.problem(401);
}

#[tokio::test]
async fn frequent_requests_get_retry_after() {
    let access = Access {
        rate: 5,
        ..with_token(&"s3cret".repeat(6))
    };
    let api = api_for(access).await;
    let again = async || loop {
        let answer = ask(&api, "GET /status", &[]).await;
        if answer.status == 429 {
            return answer;
        }
    };
    let answer = tokio::time::timeout(SOON, again()).await.expect("a limit");
    assert!(answer.head.contains("retry-after: 1"), "{}", answer.head);
    // the operator has a place of his own
    let bearer = format!("Authorization: Bearer {}", "s3cret".repeat(6));
    assert_eq!(ask(&api, "GET /balances", &[&bearer]).await.status, 200);
}

#[tokio::test]
async fn anyone_may_submit_an_adoption_but_only_the_owner_may_leave() {
    let api = guarded().await;
    let say = async |path: &str, body: &str| raw(api.address, &posting(path, body)).await;
    let adopted = say("/adoption", r#"{"signature":"0x01"}"#).await;
    assert_eq!(
        (adopted.status, &adopted.json()["success"]),
        (200, &json!(true))
    );
    say("/adoption", r#"{"signature":"0x02"}"#)
        .await
        .problem(409);
    say("/adoption", r#"{"signature":"0x03"}"#)
        .await
        .problem(403);
    for nothing in [
        "",
        "{}",
        r#"["0x01"]"#,
        r#"{"signature":""}"#,
        r#"{"signature":"x"}"#,
    ] {
        say("/adoption", nothing).await.problem(400);
    }
    say("/leave", "").await.problem(401);
    assert!(!*api.memory.quit.lock().unwrap());
    let body = r#"{"refund":true}"#;
    let farewell = Request {
        path: "/leave",
        body: body.as_bytes(),
        ..increment()
    };
    let signed = header(&farewell, OWNER, &DOMAIN);
    let len = body.len();
    let request = format!(
        "POST /leave HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{signed}\r\nContent-Length: {len}\r\n\r\n{body}"
    );
    let left = raw(api.address, request.as_bytes()).await;
    assert_eq!(left.json()["message"], "left, refund true");
}
