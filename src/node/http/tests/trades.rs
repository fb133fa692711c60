//! Routes for trades, balances and the clock: response formats, trade outcomes and invalid bodies.

use super::*;
use crate::http::request::trade::{BATCH_LEN_MAX, REQUEST_LEN_MAX};
use synod_wire::terms::OrderKey;
use synod_wire::trade::Side;
use synod_wire::{Terms, Wh};

async fn trade(api: &Api, body: &str) -> Answer {
    raw(api.address, &posting("/trades", body)).await
}

const SELL: &str = r#"{"type":"sell","with":2,"amount":2.5}"#;

#[tokio::test]
async fn a_request_in_another_nodes_name_is_refused() {
    let api = api().await;
    for (path, body) in [("/trades", SELL), ("/trades/1-1-3/cancel", "")] {
        let send =
            async |query: &str| raw(api.address, &posting(&format!("{path}{query}"), body)).await;
        assert_eq!(send("?node=2").await.json()["code"], "wrong-node");
        assert_eq!(send("?node=1").await.status, send("").await.status);
    }
}

#[tokio::test]
async fn balances_and_clock_are_shown_with_whole_watt_hours_and_tokens_as_keys() {
    let api = api().await;
    assert_eq!(
        ask(&api, "GET /balances", &[]).await.json(),
        json!({
            "balances": [
                { "token_id": 1, "name": "node1", "balance": 97.5, "balance_wh": 97_500 },
                { "token_id": 2, "name": "node2", "balance": 102.5, "balance_wh": 102_500 },
            ],
            "total": 200.0, "total_wh": 200_000, "issued_wh": 200_000, "reserved": 0.001, "reserved_wh": 1,
            "instance_id": "ab", "token_id": 1, "balance": 97.5, "balance_wh": 97_500, "applied_index": 9,
            "consistency": "linearizable"
        })
    );
    assert_eq!(
        ask(&api, "GET /clock", &[]).await.json(),
        json!({
            "clock": { "2": 5, "10": 13 },
            "entries": [
                { "token_id": 2, "incarnation": 2, "sequence": 5 },
                { "token_id": 10, "incarnation": 2, "sequence": 13 },
            ],
            "buffered": 1, "instance_id": "ab", "applied_index": 9, "consistency": "linearizable"
        })
    );
}

#[tokio::test]
async fn trades_are_paged_and_each_page_lists_open_offers() {
    let api = api().await;
    let page = ask(&api, "GET /trades", &[]).await.json();
    assert_eq!(
        page["open"],
        json!([{
            "id": "1-1-3", "type": "SELL", "proposer": 1, "with": 2, "payer": 1, "payee": 2, "amount": 2.5,
            "amount_wh": 2_500, "price": null, "note": null, "status": "open", "reason": null, "asks_you": false, "index": null, "root": null, "timestamp": null,
            "payer_balance_wh": null, "payee_balance_wh": null
        }])
    );
    assert_eq!(
        (&page["total_trades"], &page["next"]),
        (&json!(5_000), &json!(1_000))
    );
    let page = ask(&api, "GET /trades?from=7&limit=10", &[]).await.json();
    assert_eq!(
        (&page["trades"][0]["index"], &page["next"]),
        (&json!(7), &json!(17))
    );
    assert_eq!(page["trades"][0]["status"], "settled");
    for bad in ["limit=0", "limit=1001", "from=-1", "limit=x", "open=1"] {
        ask(&api, &format!("GET /trades?{bad}"), &[])
            .await
            .problem(400);
    }
}

#[tokio::test]
async fn every_trade_outcome_has_its_status() {
    let api = api().await;
    for (status, name, code) in [
        (TradeStatus::Settled, "settled", 200),
        (TradeStatus::Open, "open", 202),
        (TradeStatus::Confirmed, "confirmed", 202),
    ] {
        api.memory.trade_is(status, None);
        let answer = trade(&api, SELL).await;
        assert_eq!(answer.status, code, "{}", answer.body);
        assert_eq!(keys(&answer.json()), ["success", "trade"]);
        assert_eq!(answer.json()["success"], json!(code == 200));
        assert_eq!(answer.json()["trade"]["status"], name);
        assert_eq!(answer.json()["trade"]["id"], "1-1-3");
    }
    for (status, name, reason, error) in [
        (
            TradeStatus::Refused,
            "refused",
            Some("Insufficient credits"),
            "Insufficient credits",
        ),
        (TradeStatus::Refused, "refused", None, "refused"),
        (
            TradeStatus::Expired,
            "expired",
            Some("it was not confirmed in time"),
            "it was not confirmed in time",
        ),
        (TradeStatus::Expired, "expired", None, "expired"),
    ] {
        api.memory.trade_is(status, reason);
        let body = trade(&api, SELL).await.problem(409);
        assert_eq!(
            (&body["error"], &body["success"]),
            (&json!(error), &json!(false))
        );
        assert_eq!(body["trade"]["status"], name);
        assert!(
            body["detail"]
                .as_str()
                .unwrap()
                .contains("no credits moved")
        );
    }
}

#[tokio::test]
async fn invalid_order_is_rejected_with_the_original_error() {
    let api = api().await;
    let refused = [
        (TradeRefused::SelfTrade, 409, "Cannot trade with yourself"),
        (
            TradeRefused::UnknownNode {
                with: 9,
                active: vec![1, 2, 3],
            },
            409,
            "Node 9 is not available in the system. Active nodes: [1, 2, 3]",
        ),
        (
            TradeRefused::Insufficient {
                amount: Wh(100_500),
                available: Wh(99_999),
            },
            409,
            "Cannot sell 100.5 energy credits - insufficient balance",
        ),
        (
            TradeRefused::NotPositive,
            400,
            "the amount must be positive",
        ),
        (
            TradeRefused::Unavailable {
                why: "muted".into(),
                retry_after_s: 4,
            },
            503,
            "Not now",
        ),
        (
            TradeRefused::OutcomeUnknown {
                why: "stopping".into(),
            },
            504,
            "Outcome unknown",
        ),
    ];
    for (refusal, status, error) in refused {
        api.memory.trade_is_refused(refusal);
        assert_eq!(trade(&api, SELL).await.problem(status)["error"], error);
    }
    api.memory.trade_is_refused(TradeRefused::Unavailable {
        why: "muted".into(),
        retry_after_s: 4,
    });
    let busy = trade(&api, SELL).await;
    assert!(busy.head.contains("retry-after: 4") && busy.problem(503)["detail"] == "muted");
    let lacking = TradeRefused::Insufficient {
        amount: Wh(100_500),
        available: Wh(99_999),
    };
    api.memory.trade_is_refused(lacking);
    let told = trade(&api, SELL).await.problem(409);
    assert!(
        told["detail"]
            .as_str()
            .unwrap()
            .contains("at most 99.999 credits")
    );
}

#[tokio::test]
async fn amount_is_parsed_exactly_from_a_number_or_a_string() {
    let api = api().await;
    for (amount, wh) in [
        (r#""amount":30"#, 30_000),
        (r#""amount":30.0"#, 30_000),
        (r#""amount":2.5"#, 2_500),
        (r#""amount":"2.5""#, 2_500),
        (r#""amount":"\u0032.5""#, 2_500),
        (r#""amount":0.001"#, 1),
        (r#""amount_wh":2500"#, 2_500),
        // a double holds neither of these
        (r#""amount":18446744073709551.615"#, u64::MAX),
        (r#""amount":"9007199254740.993""#, 9_007_199_254_740_993),
        (r#""amount_wh":18446744073709551615"#, u64::MAX),
    ] {
        let body = format!(r#"{{"type":"buy","with":7,{amount}}}"#);
        assert_eq!(trade(&api, &body).await.status, 202, "{body}");
        let order = TradeOrder {
            side: Side::Buy,
            with: 7,
            amount: Wh(wh),
            terms: Terms::default(),
            wait: true,
        };
        assert_eq!(api.memory.orders().last(), Some(&order), "{body}");
    }
    let hasty = r#"{"wait":false,"amount":1,"with":2,"type":"sell"}"#;
    trade(&api, hasty).await;
    let order = api.memory.orders().pop().unwrap();
    assert!(order.side == Side::Sell && !order.wait);
}

#[tokio::test]
async fn invalid_amount_is_rejected_with_the_expected_form() {
    let api = api().await;
    for (amount, words) in [
        (r#""amount":0"#, "positive"),
        (r#""amount":"0.000""#, "positive"),
        (r#""amount_wh":0"#, "positive"),
        (r#""amount":-5"#, "three decimals"),
        (r#""amount":-0"#, "three decimals"),
        (r#""amount":"+5""#, "three decimals"),
        (r#""amount":1.2345"#, "three decimals"),
        (r#""amount":2.5000000000000000000001"#, "three decimals"),
        (r#""amount":1e-4"#, "three decimals"),
        (r#""amount":"1e3""#, "three decimals"),
        (r#""amount":"ten""#, "three decimals"),
        (r#""amount":"""#, "three decimals"),
        (r#""amount":"٣""#, "three decimals"),
        (r#""amount":true"#, "three decimals"),
        (r#""amount":[5]"#, "three decimals"),
        (r#""amount":{"wh":5}"#, "three decimals"),
        (r#""amount":18446744073709551.616"#, "three decimals"),
        (r#""amount_wh":2.5"#, "whole watt-hours"),
        (r#""amount_wh":"2,500""#, "whole watt-hours"),
        (r#""amount_wh":-1"#, "whole watt-hours"),
        (r#""amount_wh":18446744073709551616"#, "whole watt-hours"),
    ] {
        let body = format!(r#"{{"type":"sell","with":2,{amount}}}"#);
        let problem = trade(&api, &body).await.problem(400);
        assert!(
            problem["error"].as_str().unwrap().contains(words),
            "{body}: {problem}"
        );
    }
    assert_eq!(api.memory.orders(), []);
}

#[tokio::test]
async fn body_that_is_not_an_order_is_rejected() {
    let api = api().await;
    for body in [
        "",
        "sell 2 30",
        "[]",
        "[[]]",
        r#"["sell",2,1]"#,
        r#"[{"type":"sell","with":2,"amount":1},{"type":"sell","with":2}]"#,
        "null",
        r#"{"type":"sell","with":2,"amount":1,"price":0}"#,
        r#"{"type":"sell","with":2,"amount":1,"price":"4.200"}"#,
        r#"{"type":"sell","with":2,"amount":1,"price":"4.2000000005"}"#,
        r#"{"type":"sell","with":2,"amount":1,"note":5}"#,
        r#"{"type":"sell","with":2}"#,
        r#"{"type":"sell","with":2,"amount":null}"#,
        r#"{"type":"sell","with":2,"amount":1,"amount_wh":1000}"#,
        r#"{"type":"sell","with":2,"amount":1,"amount":2}"#,
        r#"{"type":"sell","with":2,"amount":1,"memo":"x"}"#,
        r#"{"type":"lend","with":2,"amount":1}"#,
        r#"{"type":"sell","TYPE":"buy","with":2,"amount":1}"#,
        r#"{"with":2,"amount":1}"#,
        r#"{"type":"sell","amount":1}"#,
        r#"{"type":"sell","with":"two","amount":1}"#,
        r#"{"type":"sell","with":-2,"amount":1}"#,
        r#"{"type":"sell","with":2.5,"amount":1}"#,
        r#"{"type":"sell","with":2,"amount":1,"wait":"maybe"}"#,
        r#"{"type":"sell","with":2,"amount":1} {}"#,
        r#"{"type":"sell","with":2,"amount":"#,
    ] {
        let problem = trade(&api, body).await.problem(400);
        assert_eq!(problem["error"], "Bad trade", "{body}");
        assert!(problem["detail"].as_str().unwrap().contains("amount_wh"));
    }
    let query = raw(api.address, &posting("/trades?wait=false", SELL)).await;
    query.problem(400);
    assert_eq!(api.memory.orders(), []);
}

#[tokio::test]
async fn order_body_size_limit_is_exact() {
    let api = api().await;
    let padded = |len: usize| format!("{SELL}{}", " ".repeat(len - SELL.len()));
    assert_eq!(trade(&api, &padded(REQUEST_LEN_MAX)).await.status, 202);
    trade(&api, &padded(REQUEST_LEN_MAX + 1)).await.problem(413);
    let deep = format!(r#"{{"type":"sell","with":2,"amount":{}"#, "[".repeat(900));
    trade(&api, &deep).await.problem(400);
    assert_eq!(api.memory.orders().len(), 1);
}

#[test]
fn trade_wait_ends_before_the_request_timeout() {
    assert!(TRADE_WAIT_MAX < guard::ANSWER_MAX);
}

#[tokio::test]
async fn trade_action_needs_a_valid_id_and_accept_reject_or_cancel() {
    let api = api().await;
    for (word, reported) in [
        ("accept", "Accept"),
        ("reject", "Reject"),
        ("cancel", "Cancel"),
    ] {
        let answer = ask(&api, &format!("POST /trades/1-1-3/{word}"), &[]).await;
        assert_eq!(answer.json()["message"], format!("{reported} 1-1-3"));
    }
    let unknown = ask(&api, "POST /trades/1-1-4/accept", &[])
        .await
        .problem(409);
    assert_eq!(unknown["success"], false);
    for path in [
        "/trades/1-1-3/keep",
        "/trades/1-1/accept",
        "/trades/1-1-+3/accept",
    ] {
        ask(&api, &format!("POST {path}"), &[]).await.problem(404);
    }
}

#[tokio::test]
async fn list_of_orders_gets_a_result_for_each() {
    let api = api().await;
    api.memory.trade_is(TradeStatus::Settled, None);
    let list = |len: usize| format!("[{}]", vec![SELL; len].join(","));
    let answer = trade(&api, &list(2)).await;
    assert_eq!(
        (answer.status, &answer.json()["success"]),
        (200, &json!(true))
    );
    let rows = answer.json()["trades"].clone();
    assert_eq!(
        (&rows[1]["status"], &rows[1]["trade"]["id"]),
        (&json!(200), &json!("1-1-3"))
    );
    api.memory.trade_is(TradeStatus::Refused, Some("Declined"));
    let answer = trade(&api, &list(BATCH_LEN_MAX)).await.json();
    assert_eq!(answer["success"], false);
    let last = &answer["trades"][BATCH_LEN_MAX - 1];
    assert_eq!(
        (&last["status"], &last["error"]),
        (&json!(409), &json!("Declined"))
    );
    assert_eq!(api.memory.orders().len(), 2 + BATCH_LEN_MAX);
    trade(&api, &list(BATCH_LEN_MAX + 1)).await.problem(400);
    assert_eq!(api.memory.orders().len(), 2 + BATCH_LEN_MAX);
}

#[tokio::test]
async fn order_carries_terms_and_idempotency_key_and_a_repeat_is_marked() {
    let api = api().await;
    let body = r#"{"type":"sell","with":2,"amount":1,"price":4.2,"note":"January, roof"}"#;
    let posted = String::from_utf8(posting("/trades", body)).unwrap();
    let keyed = posted.replacen("\r\n", "\r\nIdempotency-Key: k\r\n", 1);
    for hit in [false, true] {
        let answer = raw(api.address, keyed.as_bytes()).await;
        assert_eq!(answer.status, 202, "{}", answer.body);
        assert_eq!(answer.head.contains("idempotency-hit: true"), hit);
    }
    let terms = Terms {
        price: "4.20".parse().ok(),
        note: "January, roof".parse().unwrap(),
        name: Some(OrderKey::of("k")),
    };
    assert_eq!(api.memory.orders()[0].terms, terms);
    let id = "1-1-3".parse().unwrap();
    api.memory.trade_is_refused(TradeRefused::OtherOrder { id });
    let refused = trade(&api, SELL).await.problem(422);
    assert!(refused["detail"].as_str().unwrap().contains("1-1-3"));
}
