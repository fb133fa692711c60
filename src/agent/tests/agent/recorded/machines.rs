//! Quotes from real machines, both unchanged and with one field corrupted.

use super::vectors::{self, text};
use super::{always, ok, replay};
use serde_json::{Value, json};
use synod_agent::{AgentError, fuzz};

/// Each machine's file, and whether its agent stripped the digests of runtime events.
const MACHINES: [(&str, bool); 2] = [
    ("dstack-f-getquote", false),
    ("dstack-g-lite-getquote", true),
];

#[tokio::test]
async fn real_quotes_are_accepted_with_unchanged_event_logs() {
    let test = "real_quotes_are_accepted_with_unchanged_event_logs";
    for (file, stripped) in MACHINES {
        let Some(answer) = vectors::json(test, &format!("tdx/{file}.json")) else {
            return;
        };
        let asked: [u8; 64] = vectors::hex(&answer, "report_data");
        let expected = hex::encode(asked);
        let (whole, path_asked) = (answer.clone(), expected.clone());
        let replay = replay(move |path, body| {
            assert_eq!(
                (path, text(body, "report_data")),
                ("/GetQuote", &*path_asked)
            );
            ok(&whole)
        });
        let quote = replay.agent.quote(&asked).await.unwrap();
        assert_eq!(hex::encode(&quote.bytes), answer["quote"], "{file}");
        assert_eq!(quote.event_log, answer["event_log"], "{file}");
        assert_eq!(quote.vm_config, answer["vm_config"], "{file}");
        let log: Vec<Value> = serde_json::from_str(&quote.event_log).unwrap();
        let mut runtime = log.iter().filter(|event| event["imr"] == 3);
        assert_eq!(
            runtime.all(|event| event["digest"] == ""),
            stripped,
            "{file}"
        );
    }
}

/// A name, a change to a valid response, and the expected error.
type Lie = (&'static str, fn(&mut Value), &'static str);

const LIES: [Lie; 17] = [
    (
        "echo of other data",
        |a| edit(a, "report_data", |t| flip(t, 127)),
        "other echo",
    ),
    (
        "a quote over other data",
        |a| edit(a, "quote", |t| flip(t, 2 * 568)),
        "other quote",
    ),
    (
        "the same, last byte",
        |a| edit(a, "quote", |t| flip(t, 2 * 632 - 1)),
        "other quote",
    ),
    (
        "echo too short",
        |a| edit(a, "report_data", |t| t.truncate(126)),
        "malformed",
    ),
    (
        "echo in capitals",
        |a| edit(a, "report_data", |t| *t = format!("AB{}", &t[2..])),
        "malformed",
    ),
    (
        "echo with 0x",
        |a| edit(a, "report_data", |t| t.insert_str(0, "0x")),
        "malformed",
    ),
    (
        "no echo",
        |a| drop(a.as_object_mut().unwrap().remove("report_data")),
        "malformed",
    ),
    ("no quote", |a| a["quote"] = json!(""), "malformed"),
    (
        "a quote cut inside its report data",
        |a| edit(a, "quote", |t| t.truncate(2 * 631)),
        "malformed",
    ),
    (
        "half a byte",
        |a| edit(a, "quote", |t| t.truncate(t.len() - 1)),
        "malformed",
    ),
    (
        "a quote with 0x",
        |a| edit(a, "quote", |t| t.insert_str(0, "0x")),
        "malformed",
    ),
    (
        "a version 4 body under a version 5 header",
        |a| edit(a, "quote", |t| t.replace_range(..2, "05")),
        "malformed",
    ),
    (
        "a quote that says version 260",
        |a| edit(a, "quote", |t| t.replace_range(2..4, "01")),
        "malformed",
    ),
    (
        "a log that is no text",
        |a| a["event_log"] = json!([]),
        "malformed",
    ),
    (
        "no log",
        |a| drop(a.as_object_mut().unwrap().remove("event_log")),
        "malformed",
    ),
    ("no machine", |a| a["vm_config"] = Value::Null, "malformed"),
    ("a list", |a| *a = json!([]), "malformed"),
];

fn edit(answer: &mut Value, field: &str, change: impl FnOnce(&mut String)) {
    let mut text = answer[field].as_str().unwrap().to_owned();
    change(&mut text);
    answer[field] = json!(text);
}

/// Changes the digit at this position.
fn flip(text: &mut String, at: usize) {
    let other = if &text[at..=at] == "0" { "1" } else { "0" };
    text.replace_range(at..=at, other);
}

#[tokio::test]
async fn real_response_with_one_altered_field_is_refused() {
    let test = "real_response_with_one_altered_field_is_refused";
    let mut refused = 0;
    for (file, _) in MACHINES {
        let Some(good) = vectors::json(test, &format!("tdx/{file}.json")) else {
            return;
        };
        let asked: [u8; 64] = vectors::hex(&good, "report_data");
        for (name, lie, expected) in LIES {
            let mut answer = good.clone();
            lie(&mut answer);
            let found = match always(&ok(&answer)).agent.quote(&asked).await {
                Err(AgentError::OtherReportData { place: "echo", .. }) => "other echo",
                Err(AgentError::OtherReportData { place: "quote", .. }) => "other quote",
                Err(AgentError::Malformed { .. }) => "malformed",
                Err(other) => panic!("{file}, {name}: {other}"),
                Ok(_) => "accepted",
            };
            assert_eq!(found, expected, "{file}, {name}");
            refused += 1;
        }
    }
    assert_eq!(refused, 2 * LIES.len());
}

#[test]
fn report_data_is_checked_in_real_version_5_quotes() {
    let test = "report_data_is_checked_in_real_version_5_quotes";
    for file in ["tdx/quote-b-v5-td15.bin", "tdx/quote-c-v5-td15ex.bin"] {
        if let Some(real) = vectors::bytes(test, file) {
            check_version_5(&real);
        }
    }
}

fn check_version_5(real: &[u8]) {
    let asked = synod_attest::quote::parse(real).unwrap().report_data;
    let read = |change: fn(&mut Vec<u8>)| {
        let mut quote = real.to_vec();
        change(&mut quote);
        let answer = json!({
            "quote": hex::encode(quote), "report_data": hex::encode(asked), "event_log": "[]", "vm_config": "{}",
        });
        fuzz::quote(answer.to_string().as_bytes(), &asked)
    };
    assert_eq!(read(|_| ()).unwrap().bytes, real);
    for other in [read(|quote| quote[574] ^= 1), read(|quote| quote[637] ^= 1)] {
        assert!(matches!(
            other,
            Err(AgentError::OtherReportData { place: "quote", .. })
        ));
    }
    for (malformed, parts) in [
        (read(|quote| quote[0] = 6), ["version 4 or 5", "version 6"]),
        (read(|quote| quote[48] = 1), ["2, 3 or 4", "body type 1"]),
        (read(|quote| quote.truncate(637)), ["complete", "637 bytes"]),
    ] {
        let error = malformed.unwrap_err().to_string();
        assert!(error.contains("field quote"), "{error}");
        assert!(parts.iter().all(|part| error.contains(part)), "{error}");
    }
}
