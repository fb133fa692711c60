//! Checks the docs against the exported metrics. `docs/reference/metrics.md` has a row for each metric, and the Grafana dashboard
//! and the alert rules use only names and labels that exist. A wrong name would show "no data" without any error.

use super::*;
use serde::Deserialize;
use serde_json::Value;
use std::collections::BTreeSet;

const TABLE: &str = include_str!("../../../../docs/reference/metrics.md");
const DASHBOARD: &str = include_str!("../../../../docs/grafana.json");
const ALERTS: &str = include_str!("../../../../docs/alerts.yaml");

/// Names and labels that Prometheus adds.
const BUILTIN_METRICS: [&str; 1] = ["up"];
const BUILTIN_LABELS: [&str; 3] = ["instance", "job", "le"];
/// PromQL keywords that are followed by labels.
const GROUPING: [&str; 6] = [
    "by",
    "without",
    "on",
    "ignoring",
    "group_left",
    "group_right",
];
/// PromQL keywords that need no parenthesis.
const WORDS: [&str; 10] = [
    "and", "avg", "bool", "count", "max", "min", "offset", "or", "sum", "unless",
];

/// Every metric as a row of the table: name, type, labels, meaning.
fn exported() -> BTreeSet<String> {
    let metrics = Metrics::default();
    // These are absent until they are known.
    metrics.show_tcb(Tcb {
        state: synod_api::types::TcbState::UpdatePending,
        deadline: Some(1),
        detail: String::new(),
    });
    metrics.evidence_until(1);
    metrics.follow_disk(Path::new("."));
    let mut kv = synod_etcd::Metrics::default();
    kv.quota_bytes = 1;
    metrics.show_kv(kv);
    metrics.show_anchor(AnchorStatus::default());
    metrics.show_backups(BackupSchedule::default(), 0);
    metrics.show(|shown| shown.gas = Some(Gas::default()));
    metrics.frame_sent(Kind::Heartbeat);
    metrics.frame_received(Kind::Heartbeat, PeerPath::Link);
    metrics.frame_refused("x");
    metrics.attestation_refused("x");
    metrics.renewal(true);
    let tally = Tally::from([("x", 1)]);
    metrics.show_alarms(&tally);
    metrics.show_gate(tally.clone());
    let links = export::links_refused(&LinkStats {
        refused: tally,
        ..LinkStats::default()
    });
    assert!(links.get(&vec![("reason", "x".to_owned())]).is_some());
    rows(&metrics.render())
}

fn rows(text: &str) -> BTreeSet<String> {
    let labels = |name: &str| match name.trim_start_matches("synod_") {
        // These have no series without a chain, links, volumes and the etcd API.
        "kv_requests" | "kv_requests_failed" => "`method`".to_owned(),
        "rpc_requests" => "`endpoint`, `method`, `outcome`".to_owned(),
        "grpc_server_handling_seconds" => "`grpc_method`, `grpc_service`, `grpc_type`".to_owned(),
        "grpc_server_handled" => {
            "`grpc_code`, `grpc_method`, `grpc_service`, `grpc_type`".to_owned()
        }
        _ if name.starts_with("etcd_network_peer_") => "`To`".to_owned(),
        "volume_state" => "`app`, `volume`, `state`".to_owned(),
        "volume_condition" => "`app`, `volume`, `code`".to_owned(),
        "links_refused" => "`reason`".to_owned(),
        _ => match text.split_once(&format!("\n{name}_total{{")) {
            Some((_, series)) => {
                let pairs = series.split_once('}').expect("the end of the labels").0;
                let pairs = pairs.split(',').filter_map(|pair| pair.split_once('='));
                Vec::from_iter(pairs.map(|(label, _)| format!("`{label}`"))).join(", ")
            }
            None => "–".to_owned(),
        },
    };
    let mut lines = text.lines();
    let mut rows = BTreeSet::new();
    while let Some(line) = lines.next() {
        let Some(described) = line.strip_prefix("# HELP ") else {
            continue;
        };
        let (name, help) = described.split_once(' ').expect("a name and its help");
        let typed = lines.next().expect("its type");
        let kind = typed.rsplit(' ').next().expect("a word");
        let total = if kind == "counter" { "_total" } else { "" };
        let labels = labels(name);
        rows.insert(format!("| `{name}{total}` | {kind} | {labels} | {help} |"));
    }
    assert!(rows.len() > 30, "{text}");
    rows
}

/// Names and labels in a query (PromQL); functions, numbers and durations are neither.
fn words(query: &str) -> [BTreeSet<String>; 2] {
    let [mut names, mut labels] = [BTreeSet::new(), BTreeSet::new()];
    let mut among_labels = false;
    let mut rest = query;
    while let Some(first) = rest.chars().next() {
        let is_word = |c: char| c.is_ascii_alphanumeric() || "_:$.".contains(c);
        let len = rest.find(|c: char| !is_word(c)).unwrap_or(rest.len());
        let (word, behind) = rest.split_at(len.max(first.len_utf8()));
        rest = behind;
        match first {
            '"' => rest = rest.split_once('"').expect("a quote's end").1,
            '[' => rest = rest.split_once(']').expect("a range's end").1,
            '{' => among_labels = true,
            '}' | ')' => among_labels = false,
            _ if len == 0 || first.is_ascii_digit() => {}
            _ if among_labels => drop(labels.insert(word.to_owned())),
            _ if GROUPING.contains(&word) => among_labels = true,
            _ if rest.trim_start().starts_with('(') || WORDS.contains(&word) => {}
            _ => drop(names.insert(word.to_owned())),
        }
    }
    [names, labels]
}

/// The names and labels in a query that no node exports.
fn unknown(query: &str) -> Vec<String> {
    let rows = exported();
    let quoted = |column: usize| {
        let cells = rows
            .iter()
            .filter_map(move |row| row.split('|').nth(column));
        cells.flat_map(|cell| cell.split('`').skip(1).step_by(2))
    };
    let known: [BTreeSet<&str>; 2] = [
        quoted(1).chain(BUILTIN_METRICS).collect(),
        quoted(3).chain(BUILTIN_LABELS).collect(),
    ];
    let [names, labels] = words(query);
    assert!(!names.is_empty(), "{query} asks for nothing");
    let is_histogram = |name: &str| {
        rows.iter()
            .any(|row| row.starts_with(&format!("| `{name}` | histogram")))
    };
    let names = names.into_iter().filter(|name| {
        !name
            .strip_suffix("_bucket")
            .map_or(known[0].contains(&**name), is_histogram)
    });
    let labels = labels
        .into_iter()
        .filter(|label| !known[1].contains(&**label));
    names.chain(labels).collect()
}

#[test]
fn documented_metrics_match_the_exported_ones() {
    let written = TABLE.lines().filter(|line| line.starts_with("| `"));
    let written: BTreeSet<String> = written.map(str::to_owned).collect();
    let exported = exported();
    let missing: Vec<_> = exported.difference(&written).collect();
    let stale: Vec<_> = written.difference(&exported).collect();
    assert!(
        missing.is_empty() && stale.is_empty(),
        "docs/reference/metrics.md lacks {missing:#?} and has without reason {stale:#?}"
    );
}

#[test]
fn each_condition_of_a_volume_has_an_alert_a_panel_and_bounded_series() {
    use crate::observe::volumes::Problem;
    let metrics = Metrics::default();
    let volume = |number: u8| {
        let mut volume = Published::default();
        volume.name = number.to_string();
        volume
    };
    metrics.show_volumes((0..200).map(volume).collect());
    let text = metrics.render();
    for code in Problem::ALL.map(Problem::code) {
        let label = format!("code=\"{code}\"");
        assert_eq!(text.matches(&label).count(), 100);
        assert!(
            ALERTS.contains(&label) && DASHBOARD.contains(code),
            "{code}"
        );
    }
}

#[test]
fn unknown_metric_name_in_a_query_is_detected() {
    let query = r#"sum by (kind) (rate(synod_frames_sent_total{way="x y", job=~"s"}[5m])) / 2e3 > bool 1
        or synod_terms unless on (kin) up offset 5m"#;
    let [names, labels] = words(query);
    let set = |words: &[&str]| -> BTreeSet<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    };
    assert_eq!(
        names,
        set(&["synod_frames_sent_total", "synod_terms", "up"])
    );
    assert_eq!(labels, set(&["job", "kin", "kind", "way"]));
    assert_eq!(unknown(query), ["synod_terms", "kin"]);
    // a counter has another name in its answer than in its description
    assert_eq!(unknown("synod_frames_sent"), ["synod_frames_sent"]);
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Alerts {
    groups: Vec<Group>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Group {
    name: String,
    rules: Vec<Rule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    alert: String,
    expr: String,
    #[serde(rename = "for")]
    lasting: String,
    labels: BTreeMap<String, String>,
    annotations: BTreeMap<String, String>,
}

#[test]
fn alerts_use_exported_metrics_and_give_a_remedy() {
    let alerts: Alerts = serde_saphyr::from_str(ALERTS).expect("rules of Prometheus");
    let mut named = BTreeSet::new();
    for group in &alerts.groups {
        assert!(!group.name.is_empty() && !group.rules.is_empty());
        for rule in &group.rules {
            let name = &rule.alert;
            assert!(named.insert(name), "{name} twice");
            assert_eq!(unknown(&rule.expr), [""; 0], "{name}");
            let minutes = rule.lasting.strip_suffix('m').map(str::parse::<u32>);
            assert!(matches!(minutes, Some(Ok(1..))), "{name}: {}", rule.lasting);
            let severity = rule.labels.get("severity").map(String::as_str);
            assert!(matches!(severity, Some("critical" | "warning")), "{name}");
            for part in ["summary", "description"] {
                assert!(rule.annotations.contains_key(part), "{name}: {part}");
            }
            let runbook = format!("docs/cluster/alerts.md#{}", name.to_lowercase());
            assert_eq!(rule.annotations["runbook"], runbook);
            let page = include_str!("../../../../docs/cluster/alerts.md");
            assert!(page.contains(&format!("\n### {name}\n")), "{name}");
        }
    }
}

#[test]
fn dashboard_panels_use_exported_metrics() {
    let dashboard: Value = serde_json::from_str(DASHBOARD).expect("a board of Grafana");
    let panels = dashboard["panels"].as_array().expect("panels");
    let mut ids = BTreeSet::new();
    for panel in panels {
        let title = panel["title"].as_str().expect("a title");
        assert!(ids.insert(panel["id"].as_u64()), "{title}: an id twice");
        let targets = panel["targets"].as_array().expect("queries");
        assert!(!targets.is_empty(), "{title} asks nothing");
        for target in targets {
            let query = target["expr"].as_str().expect("a query");
            assert_eq!(unknown(query), [""; 0], "{title}");
        }
    }
}
