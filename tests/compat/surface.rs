//! Every command, flag, variable, route, JSON field, error code and metric of the last release still exists. The
//! program itself is asked: its command line parser, and a new cluster.

use crate::support::up::Up;
use crate::support::{SYNOD, client, eventually, turn};
use anyhow::{Context, Result, bail, ensure};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

const COMMAND_LINE_KINDS: [&str; 3] = ["command", "flag", "variable"];
/// What has gone since the last release. The changelog has the upgrade step for each.
const REMOVED: [&str; 1] = ["flag synod deploy --no-snapshot"];

/// The lines of the last release's surface, each split into its kind and the rest.
fn surface() -> Vec<(String, String)> {
    let (_, commit) = crate::releases().pop().unwrap();
    let file = format!("surface-{commit}.txt");
    let text = std::fs::read_to_string(crate::recorded(&file)).expect(&file);
    assert!(!text.is_empty(), "{file} is empty");
    let kept = text.lines().filter(|line| !REMOVED.contains(line));
    let lines = kept.map(|line| line.split_once(' ').unwrap());
    Vec::from_iter(lines.map(|(kind, rest)| (kind.to_owned(), rest.to_owned())))
}

/// Standard output and standard error of `command --help`, where `command` begins with `synod`.
fn help(command: &str) -> String {
    let words = command.split(' ').skip(1).chain(["--help"]);
    let output = Command::new(SYNOD).args(words).env_clear().output();
    let output = output.unwrap();
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn released_commands_flags_and_variables_exist() {
    let mut missing = surface();
    let mut helps = BTreeMap::new();
    missing.retain(|(kind, _)| COMMAND_LINE_KINDS.contains(&kind.as_str()));
    missing.retain(|(kind, line)| {
        let (command, name) = match kind.as_str() {
            "command" => (line.as_str(), ""),
            _ => line.rsplit_once(' ').unwrap(),
        };
        let entry = helps.entry(command.to_owned());
        let text: &String = entry.or_insert_with(|| help(command));
        let exists = match kind.as_str() {
            "command" => {
                let usage = text.lines().find_map(|line| line.strip_prefix("Usage: "));
                usage.is_some_and(|usage| format!("{usage} ").starts_with(&format!("{line} ")))
            }
            // The parser also knows flags that the help hides.
            "flag" => lists_flag(text, name) || !help(line).contains("unexpected argument"),
            _ => text
                .split(|c: char| !c.is_ascii_uppercase() && c != '_')
                .any(|word| word == name),
        };
        !exists
    });
    assert!(missing.is_empty(), "no longer offered: {missing:#?}");
}

/// Looks at the column of flags only, because descriptions mention other flags.
fn lists_flag(help: &str, flag: &str) -> bool {
    let mut names = help.lines().filter_map(|line| line.get(6..));
    names.any(|name| name.split([' ', '[', '=']).next() == Some(flag))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn released_routes_fields_errors_and_metrics_exist() -> Result<()> {
    let mut missing = surface();
    missing.retain(|(kind, _)| !COMMAND_LINE_KINDS.contains(&kind.as_str()));
    let _turn = turn().await;
    let mut up = Up::start(3)?;
    up.ready().await?;
    // These also put an item into the lists of /log and /trades.
    let sale = json!({ "type": "sell", "with": 2, "amount": 1 });
    let created = eventually(Duration::from_secs(30), "a named counter", async || {
        let request = client().put(up.url(1, "counters/disk"));
        let request = request.json(&json!({ "nonce": "01".repeat(32) }));
        Ok(request
            .send()
            .await?
            .error_for_status()?
            .json::<Value>()
            .await?)
    });
    let posted = json!({
        "/counters/{}": created.await?,
        "/increment": up.post(1, "increment?forward=true", "add", &json!({})).await?,
        "/trades": up.post(1, "trades", "sale", &sale).await?,
    });
    // Some fields appear only after the node has read its gas balance and verified its peers.
    eventually(Duration::from_secs(30), "all are offered", async || {
        let mut still = Vec::new();
        let mut node = Node {
            up: &up,
            posted: &posted,
            bodies: BTreeMap::new(),
        };
        for (kind, line) in &missing {
            if !node.offers(kind, line).await? {
                still.push((kind.clone(), line.clone()));
            }
        }
        missing = still;
        ensure!(missing.is_empty(), "no longer offered: {missing:#?}");
        Ok(())
    })
    .await
}

/// Node 1 of a cluster.
struct Node<'a> {
    up: &'a Up,
    /// Answers to POST and PUT requests, by path.
    posted: &'a Value,
    /// Answers to GET requests, by path.
    bodies: BTreeMap<String, String>,
}

impl Node<'_> {
    async fn offers(&mut self, kind: &str, line: &str) -> Result<bool> {
        let words: Vec<&str> = line.split(' ').collect();
        Ok(match (kind, words.as_slice()) {
            ("route", [method, path]) => self.allows(method, path).await?,
            ("field", ["POST" | "PUT", path, field]) => has_field(&self.posted[path], field),
            ("field", ["GET", path, field]) => {
                has_field(&serde_json::from_str(self.get(path).await?)?, field)
            }
            ("error", [code]) => {
                let errors: Vec<Value> = serde_json::from_str(self.get("/errors").await?)?;
                errors.iter().any(|error| error["code"] == *code)
            }
            ("metric", [name]) => {
                let metrics = self.get("/metrics").await?;
                metrics.contains(&format!("# TYPE {name} "))
            }
            _ => bail!("This test cannot check the line \"{kind} {line}\". Add its kind."),
        })
    }

    /// The router answers a method that no route has with the methods that this path has. Calling the routes
    /// themselves would make the node leave the cluster.
    async fn allows(&self, method: &str, path: &str) -> Result<bool> {
        let url = self.up.url(1, &path[1..].replace("{}", "1"));
        let answer = client().patch(url).send().await?;
        let Some(allowed) = answer.headers().get("allow") else {
            return Ok(false);
        };
        Ok(allowed.to_str()?.split(',').any(|m| m.trim() == method))
    }

    async fn get(&mut self, path: &str) -> Result<&String> {
        if !self.bodies.contains_key(path) {
            let answer = client().get(self.up.url(1, &path[1..])).send().await?;
            let body = answer.error_for_status()?.text().await?;
            self.bodies.insert(path.to_owned(), body);
        }
        self.bodies.get(path).context("it was just inserted")
    }
}

/// `field` is a path such as `.members[].evidence.hash`. A field that is null exists.
fn has_field(value: &Value, field: &str) -> bool {
    if let Some(rest) = field.strip_prefix("[]") {
        let mut items = value.as_array().into_iter().flatten();
        return items.any(|item| has_field(item, rest));
    }
    let Some(path) = field.strip_prefix('.') else {
        return field.is_empty();
    };
    let (name, rest) = path.split_at(path.find(['.', '[']).unwrap_or(path.len()));
    value.get(name).is_some_and(|inner| has_field(inner, rest))
}
