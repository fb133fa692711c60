//! The API can return every error in the catalogue, and returns no others. `Answer::problem` checks each response.

use super::*;
use crate::http::request::trade::REQUEST_LEN_MAX;
use crate::http::server::signatures::{Signature, USED_MAX, Verifier};
use axum::response::{IntoResponse, Response};
use synod_wire::Wh;

const SELL: &str = r#"{"type":"sell","with":2,"amount":2.5}"#;

/// Codes that were answered.
#[derive(Default)]
struct Codes(BTreeSet<String>);

impl Codes {
    fn heard(&mut self, answer: &Answer) {
        let body = answer.problem(answer.status);
        self.0.insert(body["code"].as_str().unwrap().to_owned());
    }
}

#[tokio::test]
async fn every_catalogued_error_can_be_triggered() {
    let mut codes = Codes::default();
    let api = api().await;
    let half = b"POST /increment HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: 5\r\n\r\nx";
    let slow = tokio::spawn(raw(api.address, half));
    of_requests(&api, &mut codes).await;
    of_the_node(&api, &mut codes).await;
    of_trades(&api, &mut codes).await;
    of_sessions(&api, &mut codes).await;
    of_receipts(&mut codes).await;
    of_strangers(&mut codes).await;
    codes.heard(&control::one_reader_too_many().await);
    codes.heard(&read(server::connection::not_encrypted().into_response()).await);
    codes.heard(&read(server::connection::app_not_allowed().into_response()).await);
    let forbidden = synod_etcd::Denied::Forbidden(String::new());
    let forbidden = server::users::refusal(forbidden, crate::http::table::Users::Root);
    codes.heard(&read(forbidden.into_response()).await);
    let never = guard::with_timeout(Duration::ZERO, std::future::pending()).await;
    codes.heard(&read(never).await);
    codes.heard(&read(too_many_signatures().into_response()).await);
    let too_old = synod_log::RaiseError::Refused("node 3 is too old".to_owned());
    codes.heard(&read(routes::upgrade::problem(too_old).into_response()).await);
    codes.heard(&read(routes::backup::refused("This node has a log.").into_response()).await);
    codes.heard(&read(routes::apps::refused("It is out of order.").into_response()).await);
    codes.heard(&raw(api.address, &posting("/trades?node=2", SELL)).await);
    codes.heard(&raw(api.address, &posting("/apps", "7")).await);
    codes.heard(&read(routes::quotas::refused("Node 3 is too small.").into_response()).await);
    codes.heard(&raw(api.address, &posting("/quotas", "7")).await);
    codes.heard(&raw(api.address, &posting("/recovery", "7")).await);
    codes.heard(&read(routes::recovery::refused("A backup is newer").into_response()).await);
    codes.heard(&slow.await.unwrap());
    let known = synod_api::errors::ALL
        .iter()
        .map(|fault| fault.code.to_owned());
    let known: BTreeSet<String> = known.collect();
    assert_eq!(codes.0, known, "heard (left), catalogue (right)");
}

/// A list would be taken for an object's fields in their order, and an empty one would end the node.
#[tokio::test]
async fn leave_rejects_a_json_array() {
    let api = api().await;
    for list in ["[]", "[true]", " [false]"] {
        let answer = raw(api.address, &posting("/leave", list)).await;
        assert_eq!(answer.problem(400)["code"], "bad-farewell");
    }
    assert!(!*api.memory.quit.lock().unwrap());
}

/// Whatever the node is, these are wrong.
async fn of_requests(api: &Api, codes: &mut Codes) {
    let long = format!("Idempotency-Key: {}", "x".repeat(201));
    for (line, header) in [
        ("GET /log?limit=0", "X: y"),
        ("POST /increment", long.as_str()),
        ("GET /status", "Origin: null"),
        ("GET /status", "Sec-Fetch-Site: cross-site"),
        ("GET /status", "Host: evil.example"),
        ("GET /nothing", "X: y"),
        ("GET /members/77/verdict", "X: y"),
        ("DELETE /counter", "X: y"),
        ("GET /mint-nft", "X: y"),
    ] {
        codes.heard(&ask(api, line, &[header]).await);
    }
    let too_long = format!("{SELL}{}", " ".repeat(REQUEST_LEN_MAX));
    for (path, body) in [
        ("/increment", "7"),
        ("/counters/a", "7"),
        ("/reads", "7"),
        ("/upgrade", "7"),
        ("/restore", "7"),
        ("/trades", "7"),
        ("/trades", r#"{"type":"sell","with":2,"amount":0}"#),
        ("/trades", too_long.as_str()),
        ("/adoption", ""),
        ("/adoption", r#"{"signature":"0x02"}"#),
        ("/adoption", r#"{"signature":"0x03"}"#),
        ("/leave", "7"),
    ] {
        codes.heard(&raw(api.address, &posting(path, body)).await);
    }
}

async fn of_receipts(codes: &mut Codes) {
    use synod_log::OperationError::{NoSuchOperation, NotApplied, NotKept};
    for why in [NoSuchOperation, NotApplied, NotKept] {
        codes.heard(&read(routes::receipts::failure(why).into_response()).await);
    }
    codes.heard(&read(routes::attestation::no_evidence().into_response()).await);
}

async fn of_sessions(api: &Api, codes: &mut Codes) {
    use routes::counter::sessions::refusal;
    use synod_counter::{Added, Reply};
    codes.heard(&ask(api, "POST /increment", &["Synod-Sequence: 1"]).await);
    for reply in [
        Reply::Added(Added::OtherCount(2)),
        Reply::TooOld { lowest: 2 },
        Reply::NoSession,
        Reply::TooManySessions,
    ] {
        codes.heard(&read(refusal(reply).into_response()).await);
    }
}

/// What the node cannot do now, or not for this asker.
async fn of_the_node(api: &Api, codes: &mut Codes) {
    let why = || "why".to_owned();
    for refused in [
        IncrementRefused::NotLeader { leader: None },
        IncrementRefused::OtherBody { count: 7 },
        IncrementRefused::Unknown { why: why() },
        IncrementRefused::Unavailable {
            why: why(),
            retry_after_s: 1,
        },
    ] {
        *api.memory.refuses.lock().unwrap() = Some(refused);
        codes.heard(&ask(api, "POST /increment", &[]).await);
    }
    let quote = format!("GET /attestation?nonce={}", "00".repeat(32));
    for refused in [
        ChallengeRefused::TooSoon { retry_after_s: 1 },
        ChallengeRefused::not_yet(),
    ] {
        *api.memory.challenge.lock().unwrap() = Some(refused);
        codes.heard(&ask(api, &quote, &[]).await);
    }
    *api.memory.election.lock().unwrap() = Err(why());
    for line in [
        "POST /election",
        "POST /leave",
        "POST /recovery",
        "POST /trades/1-1-4/accept",
        "GET /evidence",
        "GET /balances?min_index=10",
    ] {
        codes.heard(&ask(api, line, &[]).await);
    }
    *api.memory.muted.lock().unwrap() = true;
    codes.heard(&ask(api, "GET /readyz", &[]).await);
    *api.memory.muted.lock().unwrap() = false;
}

async fn of_trades(api: &Api, codes: &mut Codes) {
    for status in [TradeStatus::Refused, TradeStatus::Expired] {
        api.memory.trade_is(status, None);
        codes.heard(&raw(api.address, &posting("/trades", SELL)).await);
    }
    for refused in [
        TradeRefused::SelfTrade,
        TradeRefused::UnknownNode {
            with: 9,
            active: vec![1],
        },
        TradeRefused::Insufficient {
            amount: Wh(2),
            available: Wh(1),
        },
        TradeRefused::Barred { why: "why".into() },
    ] {
        api.memory.trade_is_refused(refused);
        codes.heard(&raw(api.address, &posting("/trades", SELL)).await);
    }
}

/// Where not everybody may ask, or not often.
async fn of_strangers(codes: &mut Codes) {
    let access = Access {
        rate: 5,
        ..with_token(&"s3cret".repeat(6))
    };
    let api = api_for(access).await;
    codes.heard(&ask(&api, "GET /balances", &[]).await);
    codes.heard(&ask(&api, "GET /balances", &["Authorization: Synod x"]).await);
    let crowd = async || loop {
        let answer = ask(&api, "GET /status", &[]).await;
        if answer.status != 200 {
            return answer;
        }
    };
    let told = tokio::time::timeout(SOON, crowd()).await;
    codes.heard(&told.expect("a limit"));
}

/// None is forgotten before its deadline, however many there are.
fn too_many_signatures() -> Problem {
    let verifier = Verifier::new(DOMAIN, BTreeSet::new(), Memory::new());
    let claim = |number: usize| {
        let text = format!(
            "deadline=9,nonce={number:064x},signature={}",
            "00".repeat(65)
        );
        Signature::read(&text).unwrap()
    };
    for number in 0..USED_MAX {
        verifier.use_once(1, &claim(number)).unwrap();
    }
    let refused = verifier.use_once(1, &claim(USED_MAX)).unwrap_err();
    verifier.use_once(10, &claim(0)).unwrap();
    refused
}

/// An answer that went over no socket.
async fn read(response: Response) -> Answer {
    let (parts, body) = response.into_parts();
    let body = axum::body::to_bytes(body, BODY_LEN_MAX).await.unwrap();
    let lines = parts.headers.iter();
    let lines = lines.map(|(name, value)| format!("{name}: {}\r\n", value.to_str().unwrap()));
    Answer {
        status: parts.status.as_u16(),
        head: lines.collect(),
        body: String::from_utf8(body.into()).unwrap(),
    }
}
