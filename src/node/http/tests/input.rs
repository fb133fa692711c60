//! Bodies and query parameters as people save and type them.

use super::*;
use synod_wire::terms::OrderKey;
use synod_wire::trade::Side;
use synod_wire::{Terms, Wh};

async fn post(api: &Api, path: &str, body: &str) -> Answer {
    raw(api.address, &posting(path, body)).await
}

fn assert_detail(answer: &Answer, phrase: &str) {
    let problem = answer.problem(400);
    let detail = problem["detail"].as_str().unwrap();
    assert!(detail.contains(phrase), "{detail}");
}

#[tokio::test]
async fn every_spelling_of_a_trade_is_the_same_request() {
    let api = api().await;
    api.memory.trade_is(TradeStatus::Settled, None);
    let expected = TradeOrder {
        side: Side::Sell,
        with: 2,
        amount: Wh(100),
        terms: Terms::default(),
        wait: true,
    };
    for body in [
        r#"{"type":"SELL","with":2,"amount":0.1}"#,
        "\u{feff}{\"type\":\"sell\",\r\n\"with\":2,\"amount\":0.1}\r\n",
        "\u{feff}[{\"type\":\"sell\",\"with\":2,\"amount\":0.1}]",
        r#"{"type":"sell","with":2,"amount":0.1000}"#,
        r#"{"type":" Sell ","with":"2","amount":" 0.1 ","wait":"true"}"#,
        r#"{"Type":"sell","WITH":2.0,"amount-wh":"100","wait":1}"#,
        r#"{"type":"sell","with":2e0,"amount":1e-1}"#,
        r#"{"type":"sell","with":2,"amount_wh":1E+2}"#,
        r#"{"type":"sell","with":2,"amount":null,"amount_wh":100,"price":null,"note":null,"key":null,"wait":null}"#,
    ] {
        let answer = post(&api, "/trades", body).await;
        assert_eq!(answer.status, 200, "{body}: {}", answer.body);
        assert_eq!(api.memory.orders().pop(), Some(expected), "{body}");
    }
}

#[tokio::test]
async fn a_body_may_be_utf16() {
    let api = api().await;
    let body = "\u{feff}{\"count\":7}".encode_utf16();
    let body: Vec<u8> = body.flat_map(u16::to_le_bytes).collect();
    let mut request = posting("/increment", &"x".repeat(body.len()));
    request.truncate(request.len() - body.len());
    request.extend(body);
    assert_eq!(raw(api.address, &request).await.status, 200);
    assert_eq!(api.memory.increments.lock().unwrap()[0].count, 7);
}

#[tokio::test]
async fn notes_and_idempotency_keys_are_not_normalised() {
    let api = api().await;
    let body = r#"{"type":"BUY","with":2,"amount":1,"note":"'Roof' ","key":" 'Ab_c' "}"#;
    assert_eq!(post(&api, "/trades", body).await.status, 202);
    let terms = api.memory.orders()[0].terms;
    assert_eq!(terms.note.as_str(), "'Roof' ");
    assert_eq!(terms.name, Some(OrderKey::of(" 'Ab_c' ")));
}

#[tokio::test]
async fn a_long_note_is_measured_in_characters_and_bytes() {
    let api = api().await;
    let note = "Электричество за январь".repeat(6);
    let body = format!(r#"{{"type":"sell","with":2,"amount":1,"note":"{note}"}}"#);
    let answer = post(&api, "/trades", &body).await;
    assert_detail(&answer, "138 characters");
    assert_detail(&answer, "264 bytes");
}

#[tokio::test]
async fn a_refused_note_names_its_fault_and_rejects_the_whole_array() {
    let api = api().await;
    let sell = |note: &str| format!(r#"{{"type":"sell","with":2,"amount":1,"note":"{note}"}}"#);
    for (note, phrase) in [
        ("x".repeat(257).as_str(), "limit is 256 bytes"),
        (r"a\nb", "character 2 of the note is a line break"),
        (r"\u001b[2J", "U+001B"),
    ] {
        assert_detail(&post(&api, "/trades", &sell(note)).await, phrase);
        let array = format!("[{},{}]", sell("fine"), sell(note));
        let problem = post(&api, "/trades", &array).await.problem(400);
        assert_eq!(problem["code"], "bad-trade");
        assert_eq!(problem["wish"], 2);
    }
    assert_eq!(api.memory.orders(), []);
    // The longest request that a JSON encoder makes of a valid note is read to its end.
    post(&api, "/trades", &sell(&r"\u003c".repeat(256))).await;
    assert_eq!(api.memory.orders().len(), 1);
}

#[tokio::test]
async fn misspelt_or_ambiguous_input_is_rejected_with_its_cause() {
    let api = api().await;
    for (path, body, phrase) in [
        (
            "/trades",
            r#"{"type":"sell","with":2,"ammount":1}"#,
            r#"did you mean "amount""#,
        ),
        ("/increment", r#"{"cuont":1}"#, r#"did you mean "count""#),
        ("/increment", r#"{"count":1,"Count":2}"#, "more than once"),
        ("/increment", r#"{"count":"1,000"}"#, "whole number"),
        ("/increment", r#"{"count":null}"#, "whole number"),
        ("/increment?forwrad=1", "", r#"did you mean "forward""#),
        ("/leave", r#"{"refunds":true}"#, r#"did you mean "refund""#),
        ("/leave", r#"{"refund":null}"#, "boolean"),
        (
            "/adoption",
            r#"{"sig":"0x01"}"#,
            r#"did you mean "signature""#,
        ),
    ] {
        assert_detail(&post(&api, path, body).await, phrase);
    }
    assert_detail(
        &ask(&api, "GET /log?from=1&FROM=2", &[]).await,
        "more than once",
    );
    assert_eq!(api.memory.orders(), []);
    assert_eq!(*api.memory.added.lock().unwrap(), 0);
    assert!(!*api.memory.quit.lock().unwrap());
}

#[tokio::test]
async fn other_bodies_accept_strings_letter_case_and_a_bom() {
    let api = api().await;
    let added = post(&api, "/increment?Forward=1", "\u{feff}{\"Count\":\"7\"}").await;
    assert_eq!(added.status, 200, "{}", added.body);
    let increment = api.memory.increments.lock().unwrap()[0].clone();
    assert_eq!((increment.count, increment.forward), (7, true));
    let adopted = post(&api, "/adoption", r#"{"signature":" 0X01AB\n"}"#).await;
    assert_eq!(adopted.json()["message"], "adopted");
    let left = post(&api, "/leave", r#"{"refund":"Yes"}"#).await;
    assert_eq!(left.json()["message"], "left, refund true");
}

#[tokio::test]
async fn query_parameters_accept_letter_case_dashes_and_spaces() {
    let api = api().await;
    let line = "GET /log?From=7&LIMIT=%2010&consistency=Local&min-index=4";
    let page = ask(&api, line, &[]).await.json();
    assert_eq!(
        (&page["next"], &page["consistency"]),
        (&json!(17), &json!("local"))
    );
    assert_eq!(api.memory.wanted.lock().unwrap()[0].min_index, 4);
    let line = format!("GET /attestation?nonce=0x{}", "AB".repeat(32));
    assert_eq!(ask(&api, &line, &[]).await.json()["nonce"], "ab".repeat(32));
}
