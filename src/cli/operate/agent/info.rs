//! `synod agent info`: prints the agent's unsigned description of itself and this instance.

use super::{hex_0x, line, lines};
use crate::args::switch;
use clap::{ArgMatches, Command};
use serde_json::{Value, json};
use std::io::Write;
use synod_agent::{Agent, Info, Version, printable};

const WORD: &str = "Reported by the agent. These values are not signed, so they are not evidence.";
const NO_INSTANCE: &str =
    "none (the compose file sets no_instance_id, so instances cannot be told apart)";
/// What `tcb_info` holds besides event log and compose text, in the agent's order.
const MEASUREMENTS: [&str; 7] = [
    "mrtd",
    "rtmr0",
    "rtmr1",
    "rtmr2",
    "rtmr3",
    "mr_aggregated",
    "os_image_hash",
];

pub(super) fn command() -> Command {
    Command::new("info")
        .about("Show the agent's version, app id, instance id and measurements (not signed)")
        .arg(switch(
            "json",
            "Print JSON, including the event log and the compose file",
        ))
}

pub(super) async fn run(
    agent: &Agent,
    args: &ArgMatches,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let (version, info) = (agent.version().await?, agent.info().await?);
    if args.get_flag("json") {
        let json = synod_command::output::json(&as_json(agent, &version, &info))?;
        return Ok(out.write_all(json.as_bytes())?);
    }
    people(agent, &version, &info, out)
}

fn people(
    agent: &Agent,
    version: &Version,
    info: &Info,
    out: &mut dyn Write,
) -> anyhow::Result<()> {
    let tcb = parsed(&info.tcb_info);
    writeln!(out, "{WORD}")?;
    let release = format!("{} (rev {})", version.version, or_none(&version.rev));
    let instance = info.instance_id.map(hex_0x);
    let fields: [(&str, &str); _] = [
        ("socket", &agent.socket().display().to_string()),
        ("server", &or_none(&version.server)),
        ("version", &release),
        ("app", &or_none(&info.app_name)),
        ("app id", &hex_0x(info.app_id)),
        ("instance id", instance.as_deref().unwrap_or(NO_INSTANCE)),
        ("compose hash", &hex::encode(info.compose_hash)),
        ("key provider", &printable(&info.key_provider_info)),
    ];
    lines(out, &fields)?;
    let mut reported =
        |name, value: Option<String>| line(out, name, value.as_deref().unwrap_or("not reported"));
    for name in MEASUREMENTS {
        let value = tcb[name].as_str();
        reported(name, value.map(|text| or_none(&printable(text))))?;
    }
    let size = |len, unit| format!("{len} {unit} (--json shows them)");
    let (events, compose) = (tcb["event_log"].as_array(), tcb["app_compose"].as_str());
    reported("event log", events.map(|all| size(all.len(), "events")))?;
    reported(
        "compose file",
        compose.map(|text| size(text.len(), "bytes")),
    )?;
    Ok(line(out, "vm config", printable(&info.vm_config))?)
}

fn as_json(agent: &Agent, version: &Version, info: &Info) -> Value {
    json!({
        "note": WORD,
        "socket": agent.socket().display().to_string(),
        "server": version.server,
        "version": version.version,
        "rev": version.rev,
        "app_name": info.app_name,
        "app_id": hex::encode(info.app_id),
        "instance_id": info.instance_id.map(hex::encode),
        "compose_hash": hex::encode(info.compose_hash),
        "key_provider_info": parsed(&info.key_provider_info),
        "vm_config": parsed(&info.vm_config),
        "tcb_info": parsed(&info.tcb_info),
    })
}

/// JSON within a text; what is none stays a text.
fn parsed(text: &str) -> Value {
    serde_json::from_str(text).unwrap_or_else(|_| Value::from(text))
}

fn or_none(text: &str) -> String {
    if text.is_empty() { "none" } else { text }.to_owned()
}
