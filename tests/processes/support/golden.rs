//! Checks `--json` output against `tests/golden/<command>.json`, which lists the fields that programs rely on
//! (docs/reference/cli.md). New fields must be added there. No field may be removed or change its type.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

const FILES: [(&str, &str); 8] = [
    ("check", include_str!("../../golden/check.json")),
    ("doctor", include_str!("../../golden/doctor.json")),
    ("explain", include_str!("../../golden/explain.json")),
    ("health", include_str!("../../golden/health.json")),
    ("members", include_str!("../../golden/members.json")),
    ("statement", include_str!("../../golden/statement.json")),
    ("status", include_str!("../../golden/status.json")),
    ("verify", include_str!("../../golden/verify.json")),
];

/// The fields of the command's golden file are those that it printed.
pub fn keeps_shape(command: &str, printed: &str) -> Result<Value> {
    let file = FILES.iter().find(|(name, _)| *name == command);
    let (_, golden) = file.with_context(|| format!("no golden file for {command}"))?;
    let found: Value = serde_json::from_str(printed).with_context(|| printed.to_owned())?;
    ensure!(printed.is_ascii(), "{printed}");
    keeps(&serde_json::from_str(golden)?, &found, command)?;
    Ok(found)
}

/// An array has elements of one shape; null stands where there is nothing to tell.
fn keeps(golden: &Value, found: &Value, place: &str) -> Result<()> {
    match (golden, found) {
        (Value::Object(golden), Value::Object(found)) => {
            for (name, value) in golden {
                let place = format!("{place}.{name}");
                let found = found
                    .get(name)
                    .with_context(|| format!("{place} is gone"))?;
                if !found.is_null() {
                    keeps(value, found, &place)?;
                }
            }
            // names in an empty one are data, such as reasons; elsewhere a field that nobody wrote down could go again unnoticed
            let unknown = |name: &&String| !golden.is_empty() && !golden.contains_key(*name);
            if let Some(name) = found.keys().find(unknown) {
                bail!("{place}.{name} is new: write it into tests/golden, and it stays");
            }
        }
        (Value::Array(golden), Value::Array(found)) => {
            for (value, found) in golden.iter().cycle().zip(found) {
                keeps(value, found, &format!("{place}[]"))?;
            }
        }
        (Value::String(_), Value::String(_))
        | (Value::Number(_), Value::Number(_))
        | (Value::Bool(_), Value::Bool(_)) => {}
        _ => bail!("{place}: expected something like {golden}, found {found}"),
    }
    Ok(())
}

#[test]
fn removed_added_or_retyped_field_is_detected() {
    let golden = serde_json::json!({"a": 1, "b": [{"c": "x"}], "d": {}});
    let against = |text: &str| {
        let found = serde_json::from_str(text).unwrap();
        keeps(&golden, &found, "it").map_err(|why| why.to_string())
    };
    assert_eq!(against(r#"{"a":2,"b":[],"d":{"e":1}}"#), Ok(()));
    assert_eq!(against(r#"{"a":null,"b":[{"c":"y"}],"d":{}}"#), Ok(()));
    for (wrong, place) in [
        (r#"{"a":1,"b":[]}"#, "it.d is gone"),
        (r#"{"a":1,"b":[],"d":{},"e":0}"#, "it.e is new"),
        (r#"{"a":"1","b":[],"d":{}}"#, "it.a: expected"),
        (
            r#"{"a":1,"b":[{"c":"x"},{"C":"x"}],"d":{}}"#,
            "it.b[].c is gone",
        ),
        ("[]", "it: expected"),
    ] {
        let why = against(wrong).expect_err(wrong);
        assert!(why.starts_with(place), "{why}");
    }
}
