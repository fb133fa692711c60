//! Checks that `docs/openapi.json` matches the API's types, the error catalogue and the router. After a change, run
//! `OPENAPI=write cargo test -p synod-node openapi` and review the diff.

pub(crate) mod operations;
pub(crate) mod parts;

use super::*;
use crate::http::routes::reference::OPENAPI as DOCUMENT;
use operations::{EVERYWHERE, NOWHERE};
use std::path::Path;
use synod_api::errors::ALL;

/// `components/schemas/Status/properties`, and what is in it has a line.
const DEPTH: usize = 5;

fn method(route: &Route) -> String {
    route.method.as_ref().unwrap().as_str().to_lowercase()
}

/// The document as the code has it now.
fn document() -> Value {
    let (mut paths, mut schemas) = (json!({}), json!({}));
    for (route, operation) in operations::all() {
        paths[route.path][method(&route)] = operation.described(&route);
        for (name, schema) in operation.definitions {
            let known = &mut schemas[&name];
            assert!(
                known.is_null() || *known == schema,
                "two types are named {name}"
            );
            *known = schema;
        }
    }
    schemas["Problem"] = parts::problem();
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Synod node",
            "summary": "HTTP API of a Synod node: a Raft cluster member that runs in an Intel TDX VM and is \
                registered on chain",
            "description": parts::ABOUT,
            "version": env!("CARGO_PKG_VERSION"),
            "license": { "name": "MIT OR Apache-2.0", "identifier": "MIT OR Apache-2.0" },
        },
        // on a development chain nobody is asked; elsewhere it depends on who asks for what
        "security": [{}, { "operator": [] }, { "signature": [] }, { "user": [] }],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "parameters": parts::parameters(),
            "responses": parts::refusals(),
            "securitySchemes": parts::security(),
        },
    })
}

#[test]
fn openapi_document_matches_the_code() {
    let mut made = document();
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("http/openapi.json");
    if std::env::var_os("OPENAPI").is_some_and(|word| word == "write") {
        // features of other crates decide whether objects keep their order
        made.sort_all_objects();
        std::fs::write(&file, spread(&made, 0) + "\n").unwrap();
        return;
    }
    let kept: Value = serde_json::from_str(DOCUMENT).unwrap();
    let mut different = Vec::new();
    differences(&kept, &made, "", &mut different);
    assert!(
        different.is_empty(),
        "docs/openapi.json differs from the code; regenerate it with OPENAPI=write cargo test -p synod-node \
         openapi:\n{}",
        different.join("\n")
    );
}

/// A line for each field, answer and parameter: small enough for the image, and differences can be read.
fn spread(value: &Value, depth: usize) -> String {
    let Some(fields) = value.as_object().filter(|_| depth < DEPTH) else {
        return value.to_string();
    };
    let line = |(name, value): (&String, &Value)| {
        let (name, value) = (json!(name), spread(value, depth + 1));
        format!("{}{name}:{value}", " ".repeat(depth + 1))
    };
    let lines: Vec<String> = fields.iter().map(line).collect();
    format!("{{\n{}\n{}}}", lines.join(",\n"), " ".repeat(depth))
}

/// Where they differ, for people.
fn differences(kept: &Value, made: &Value, place: &str, found: &mut Vec<String>) {
    match (kept, made) {
        (Value::Object(a), Value::Object(b)) => {
            let names: BTreeSet<&String> = a.keys().chain(b.keys()).collect();
            for name in names {
                let (a, b) = (&kept[name.as_str()], &made[name.as_str()]);
                differences(a, b, &format!("{place}/{name}"), found);
            }
        }
        (a, b) if a == b => {}
        (a, b) => found.push(format!("{place}: kept {a}, made {b}")),
    }
}

/// `get /status` for each operation that the document describes.
fn described() -> BTreeSet<String> {
    let document: Value = serde_json::from_str(DOCUMENT).unwrap();
    let paths = document["paths"].as_object().unwrap().iter();
    let lines = paths.flat_map(|(path, methods)| {
        let methods = methods.as_object().unwrap().keys();
        methods.map(move |method| format!("{method} {path}"))
    });
    lines.collect()
}

fn paths() -> BTreeSet<&'static str> {
    let all = routes::all().into_iter();
    let tcp = all.filter(|route| route.permission != table::Permission::ControlSocket);
    tcp.map(|route| route.path).collect()
}

#[tokio::test]
async fn documented_routes_match_the_router() {
    let api = api().await;
    let mut found = BTreeSet::new();
    for path in paths() {
        let asked = path.replace(['{', '}'], "");
        let answer = ask(&api, &format!("OPTIONS {asked}"), &[]).await;
        if answer.status == 410 {
            continue;
        }
        assert_eq!(answer.status, 405, "{path}");
        let allowed = answer.head.lines().find_map(|l| l.strip_prefix("allow: "));
        let methods = allowed.expect("a 405 says what is allowed").split(',');
        let methods = methods.map(str::trim).filter(|method| *method != "head");
        found.extend(methods.map(|method| format!("{method} {path}")));
    }
    assert!(found.len() > 20, "{found:?}");
    assert_eq!(
        described(),
        found,
        "docs/openapi.json (left), router (right)"
    );
    // people who take a wrong turn are shown the same routes
    let unknown = ask(&api, "GET /nothing", &[]).await.problem(404);
    let list = unknown["detail"].as_str().unwrap();
    for line in &found {
        let (_, path) = line.split_once(' ').unwrap();
        let path = path.replace('{', "<").replace('}', ">");
        let path = path.replace("<word>", "accept|reject|cancel");
        assert!(list.contains(&format!(" {path}")), "{path}: {list}");
    }
}

#[tokio::test]
async fn documented_examples_get_documented_responses() {
    let api = api().await;
    let document: Value = serde_json::from_str(DOCUMENT).unwrap();
    *api.memory.document.lock().unwrap() = Some(EvidenceDocument {
        hash: "ab".repeat(32),
        json: b"{}".into(),
    });
    let endless = |operation: &operations::Operation| {
        let mut answers = operation.answers.iter();
        answers.any(|answer| answer.media == "text/event-stream")
    };
    for (route, operation) in operations::all() {
        if endless(&operation) {
            continue;
        }
        let (mut path, mut query) = (route.path.to_owned(), Vec::new());
        for name in operation.parameters(&route) {
            let parameter = &document["components"]["parameters"][name];
            let example = &parameter["example"];
            let text = example.as_str().map_or(example.to_string(), str::to_owned);
            match parameter["in"].as_str() {
                Some("path") => path = path.replace(&format!("{{{name}}}"), &text),
                Some("query") => query.push(format!("{name}={text}")),
                _ => {}
            }
        }
        let path = format!("{path}?{}", query.join("&"));
        let answer = match method(&route).as_str() {
            "get" => ask(&api, &format!("GET {path}"), &[]).await,
            "delete" => ask(&api, &format!("DELETE {path}"), &[]).await,
            other => {
                let body = operation.body.as_ref().map(|body| &body["example"]);
                let body = body.map_or(String::new(), Value::to_string);
                let mut request = posting(&path, &body);
                request.splice(.."POST".len(), other.to_uppercase().into_bytes());
                raw(api.address, &request).await
            }
        };
        // The test's backend has no node behind it.
        if answer.status == 404 && answer.body.contains("built-in backend") {
            continue;
        }
        let line = format!(
            "{} {path}: {} {}",
            method(&route),
            answer.status,
            answer.body
        );
        let known = operation
            .answers
            .iter()
            .filter(|a| a.status == answer.status);
        let kinds: Vec<String> = known
            .map(|a| format!("content-type: {}", a.media))
            .collect();
        assert!(
            kinds.iter().any(|kind| answer.head.contains(kind)),
            "{line}"
        );
        assert_eq!(operation.tagged, answer.head.contains("\netag: "), "{line}");
    }
}

#[test]
fn every_error_code_is_assigned_to_a_route_or_a_general_list() {
    let all = operations::all();
    let ours = all.iter().flat_map(|(_, operation)| operation.refuses);
    let told = ours.chain(EVERYWHERE).chain(NOWHERE);
    let told: BTreeSet<&str> = told.map(|fault| fault.code).collect();
    let known: BTreeSet<&str> = ALL.iter().map(|fault| fault.code).collect();
    assert_eq!(told, known, "route table (left), catalogue (right)");
}
