//! Validation and rate limits of the attestation routes.

use super::*;

const NONCE: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

#[tokio::test]
async fn challenge_accepts_only_a_32_byte_nonce() {
    let api = api().await;
    let good = ask(&api, &format!("GET /attestation?nonce={NONCE}"), &[]).await;
    assert_eq!(good.status, 200, "{}", good.body);
    assert!(good.head.contains("content-type: application/json"));
    assert_eq!(good.json()["nonce"], NONCE);
    assert_eq!(good.json()["from"], "127.0.0.1", "whoever pauses is known");
    let upper = NONCE.to_uppercase();
    let same = ask(&api, &format!("GET /attestation?nonce={upper}"), &[]).await;
    assert_eq!(same.json()["nonce"], NONCE);

    let long = format!("nonce={NONCE}00");
    let twice = format!("nonce={NONCE}&nonce={NONCE}");
    let more = format!("nonce={NONCE}&from=0");
    let prefixed = format!("nonce=0x{}", &NONCE[2..]);
    for bad in [
        "",
        "?",
        "?nonce",
        "?nonce=",
        "?nonce=00",
        "?nonce=zz",
        "?Nonce=00",
        "?from=0",
        &format!("?{long}"),
        &format!("?{twice}"),
        &format!("?{more}"),
        &format!("?{prefixed}"),
    ] {
        let problem = ask(&api, &format!("GET /attestation{bad}"), &[]).await;
        let problem = problem.problem(400);
        let detail = problem["detail"].as_str().unwrap();
        assert!(
            detail.contains("64 hex digits") || *bad == format!("?{twice}"),
            "{bad}: {detail}"
        );
    }
    ask(&api, &format!("POST /attestation?nonce={NONCE}"), &[])
        .await
        .problem(405);
}

#[tokio::test]
async fn frequent_challenges_get_retry_after() {
    let api = api().await;
    let refused = [
        (ChallengeRefused::TooSoon { retry_after_s: 1 }, 429),
        (
            ChallengeRefused::Busy {
                kind: "strangers",
                retry_after_s: 2,
            },
            429,
        ),
        (ChallengeRefused::HasOne { retry_after_s: 2 }, 429),
        (ChallengeRefused::Late { retry_after_s: 3 }, 503),
        (ChallengeRefused::not_yet(), 503),
    ];
    for (refusal, status) in refused {
        *api.memory.challenge.lock().unwrap() = Some(refusal.clone());
        let answer = ask(&api, &format!("GET /attestation?nonce={NONCE}"), &[]).await;
        let problem = answer.problem(status);
        assert!(problem["detail"].as_str().unwrap().len() > 20, "{problem}");
        let after = format!("retry-after: {}", refusal.retry_after_s());
        assert!(answer.head.contains(&after), "{}", answer.head);
    }
}

#[tokio::test]
async fn registered_document_is_served_exactly_and_only_after_registration() {
    let api = api().await;
    let early = ask(&api, "GET /evidence", &[]).await;
    early.problem(503);
    assert!(early.head.contains("retry-after: 1"));
    // spaces and order are part of what was hashed
    let json = "{\"version\" : 2,\n \"b\":1,\"a\":2 }";
    *api.memory.document.lock().unwrap() = Some(EvidenceDocument {
        hash: "ab".repeat(32),
        json: json.into(),
    });
    let answer = ask(&api, "GET /evidence", &[]).await;
    assert_eq!((answer.status, answer.body.as_str()), (200, json));
    let tag = format!("etag: \"{}\"", "ab".repeat(32));
    assert!(answer.head.contains(&tag) && answer.head.contains("content-type: application/json"));
    ask(&api, "GET /evidence?nonce=00", &[]).await.problem(400);
}
