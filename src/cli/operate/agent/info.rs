//! `synod agent info`: prints the agent's unsigned description of itself and this instance.

use super::line;
use crate::args::switch;
use clap::{ArgMatches, Command};
use serde_json::{Value, json};
use std::io::Write;
use synod_agent::{Agent, Info, Version, printable};

const WORD: &str = "Reported by the agent. These values are not signed, so they are not evidence.";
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
        write!(
            out,
            "{}",
            crate::output::json(&as_json(agent, &version, &info))?
        )?;
        return Ok(());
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
    line(out, "socket", agent.socket().display())?;
    line(out, "server", or_none(&version.server))?;
    line(
        out,
        "version",
        format!("{} (rev {})", version.version, or_none(&version.rev)),
    )?;
    line(out, "app", or_none(&info.app_name))?;
    line(out, "app id", format!("0x{}", hex::encode(info.app_id)))?;
    line(
        out,
        "instance id",
        match info.instance_id {
            Some(id) => format!("0x{}", hex::encode(id)),
            None => {
                "none (the compose file sets no_instance_id, so instances cannot be told apart)"
                    .to_owned()
            }
        },
    )?;
    line(out, "compose hash", hex::encode(info.compose_hash))?;
    line(out, "key provider", printable(&info.key_provider_info))?;
    for name in MEASUREMENTS {
        let value = tcb.get(name).and_then(Value::as_str);
        line(
            out,
            name,
            value.map_or_else(
                || "not reported".to_owned(),
                |text| or_none(&printable(text)),
            ),
        )?;
    }
    line(
        out,
        "event log",
        match tcb.get("event_log").and_then(Value::as_array) {
            Some(events) => format!("{} events (--json shows them)", events.len()),
            None => "not reported".to_owned(),
        },
    )?;
    line(
        out,
        "compose file",
        match tcb.get("app_compose").and_then(Value::as_str) {
            Some(text) => format!("{} bytes (--json shows them)", text.len()),
            None => "not reported".to_owned(),
        },
    )?;
    line(out, "vm config", printable(&info.vm_config))?;
    Ok(())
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
