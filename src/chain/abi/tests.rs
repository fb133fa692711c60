//! Compares the interfaces with the artifacts, including names, which appear in events and error messages.

use serde_json::Value;
use std::collections::BTreeSet;

fn text<'a>(item: &'a Value, field: &str) -> &'a str {
    item[field].as_str().unwrap_or_default()
}

/// A list of parameters in Solidity. Adds the structs that they use to `structs`.
fn parameters(list: &Value, structs: &mut BTreeSet<String>) -> Vec<String> {
    let mut declared = Vec::new();
    for parameter in list.as_array().into_iter().flatten() {
        let mut kind = text(parameter, "type");
        if let Some(fields) = parameter.get("components") {
            kind = text(parameter, "internalType").rsplit('.').next().unwrap();
            let (name, fields) = (kind.trim_end_matches("[]"), parameters(fields, structs));
            structs.insert(format!("struct {name} {{ {}; }}", fields.join("; ")));
        }
        let indexed = if parameter["indexed"] == true {
            "indexed"
        } else {
            ""
        };
        declared.push(format!("{kind} {indexed} {}", text(parameter, "name")));
    }
    declared
}

fn check(source: &str, artifact: &str) {
    let artifact: Value = serde_json::from_str(artifact).unwrap();
    let mut declarations = BTreeSet::new();
    for item in artifact["abi"].as_array().unwrap() {
        let (kind, name) = (text(item, "type"), text(item, "name"));
        let inputs = parameters(&item["inputs"], &mut declarations).join(", ");
        let outputs = parameters(&item["outputs"], &mut declarations).join(", ");
        declarations.insert(match outputs.is_empty() {
            true => format!("{kind} {name}({inputs});"),
            false => format!("{kind} {name}({inputs}) returns ({outputs});"),
        });
    }
    let compact = |text: &str| text.replace(char::is_whitespace, "");
    let mut rest = compact(
        source
            .split_once("sol! {")
            .unwrap()
            .1
            .split_once("\n}")
            .unwrap()
            .0,
    );
    for declaration in declarations {
        let is_required = declaration.starts_with("event") || declaration.starts_with("error");
        let is_declared = rest.contains(&compact(&declaration));
        assert!(
            is_declared || !is_required,
            "the interface lacks {declaration}"
        );
        rest = rest.replace(&compact(&declaration), "");
    }
    assert!(
        !rest.contains(';'),
        "the artifact lacks the declarations in {rest}"
    );
}

#[test]
fn interfaces_match_the_artifacts() {
    check(include_str!("membership.rs"), super::ARTIFACT);
    check(include_str!("anchor.rs"), super::anchor::ARTIFACT);
}
