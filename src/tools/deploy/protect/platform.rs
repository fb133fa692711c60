//! Finds what Docker Compose, the private engine or dstack's guest would first refuse in a CVM.

use super::notes::Notes;
use super::{image, source};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use std::process::Command;
use synod_compose::{Application, Yaml, engine_file, ports, variables};

/// dstack's guest agent listens here.
const AGENT_PORT: u16 = 8090;
/// The last release of Docker whose dind image has Compose 2.29. Earlier outputs keep it as their engine.
const OLD_ENGINE: u32 = 26;
/// The keys of a service, or of its networks, that Compose 2.29 does not know.
const NEWER_KEYS: [&str; 4] = ["gw_priority", "interface_name", "post_start", "pre_stop"];

/// Removes each port that cannot be published, and reports it.
pub(super) fn check_ports(file: &mut Yaml, notes: &mut Notes) {
    for (name, service) in file.entry("services").entries_mut() {
        let mut items = service.get("ports").items().to_vec();
        let count = items.len();
        items.retain(|item| {
            let checked = ports::pairs(item).and_then(|pairs| {
                ensure!(
                    pairs.iter().all(|it| it.0 != AGENT_PORT),
                    "dstack's guest agent has port {AGENT_PORT}. Publish another one"
                );
                Ok(())
            });
            notes
                .check(&format!("{name}: port {}", ports::describe(item)), checked)
                .is_some()
        });
        if items.len() < count {
            service.set("ports", Yaml::List(items));
        }
    }
}

/// The private engine has only this application, so it creates the networks that the file expects to find.
pub(super) fn own_networks(file: &mut Yaml, notes: &mut Notes) {
    for (name, network) in file.get("networks").entries().to_vec() {
        let external = network.get("external");
        let docker_name = network
            .get("name")
            .text()
            .or(external.get("name").text())
            .unwrap_or(&name);
        if (external.is_true() || !external.entries().is_empty()) && docker_name != "host" {
            // Labels such as Traefik's refer to the network by this name.
            let own = ["bridge", "default"]
                .contains(&docker_name)
                .then_some(Yaml::Null);
            file.entry("networks").set(
                &name,
                own.unwrap_or(Yaml::map([("name", docker_name.into())])),
            );
            notes.warnings.push(format!(
                "{name}: the private engine creates this network, so no other project is on it"
            ));
        }
    }
}

/// Checks the names of the project, and of the services and networks that each service needs.
pub(super) fn check_references(file: &Yaml, notes: &mut Notes) {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
    if file
        .get("name")
        .text()
        .is_some_and(|it| !it.chars().all(is_plain))
    {
        notes.problems.push(
            "`name` takes only lower-case letters, digits, dashes and underscores".to_owned(),
        );
    }
    for (name, service) in file.get("services").entries() {
        for (key, section) in [("depends_on", "services"), ("networks", "networks")] {
            let is_required = |it: &&(String, Yaml)| {
                it.1.get("required").is_null() || it.1.get("required").is_true()
            };
            let mapped = service
                .get(key)
                .entries()
                .iter()
                .filter(is_required)
                .map(|it| it.0.as_str());
            for other in mapped.chain(service.get(key).items().iter().filter_map(Yaml::text)) {
                if other != "default" && file.get(section).entries().iter().all(|it| it.0 != other)
                {
                    notes.problems.push(format!(
                        "{name}: `{key}` names {other}, which is not among the `{section}`, or has a profile. Add it, or remove the name"
                    ));
                }
            }
        }
    }
}

/// Reports the keys that an old engine would refuse. This needs no Docker.
pub(super) fn check_keys(file: &Yaml, engine: &str, notes: &mut Notes) {
    let tag = engine
        .split('@')
        .next()
        .and_then(|it| it.rsplit_once(':'))
        .map(|it| it.1);
    let release = tag.and_then(|it| it.split(['.', '-']).next()?.parse::<u32>().ok());
    for (name, service) in file
        .get("services")
        .entries()
        .iter()
        .filter(|_| release.is_some_and(|it| it <= OLD_ENGINE))
    {
        let networks = service
            .get("networks")
            .entries()
            .iter()
            .flat_map(|it| it.1.entries());
        for (key, _) in service
            .entries()
            .iter()
            .chain(networks)
            .filter(|it| NEWER_KEYS.contains(&it.0.as_str()))
        {
            notes.problems.push(format!("{name}: the private engine is too old for `{key}`. Name a newer dind image as `engine` in x-synod"));
        }
    }
}

/// Lets the Docker Compose in the engine's own image check the file at `place`. Returns a warning if Docker does not have
/// that image.
pub(super) fn check_with_engine(application: &Application, place: &str) -> Result<Option<String>> {
    let engine = application.settings.engine.as_deref().unwrap_or_default();
    if image::docker(engine).is_none() {
        return Ok(Some(format!(
            "Docker does not have the private engine, so its Compose has not checked the file. Run `docker pull {engine}`"
        )));
    }
    let mut file = engine_file(application, &BTreeSet::new(), std::net::Ipv4Addr::LOCALHOST);
    // The variables get a dummy value, which is no duration.
    for (_, service) in file.entry("services").entries_mut() {
        for (key, value) in service.get("healthcheck").entries().to_vec() {
            if key != "test" && value.text().is_some_and(|it| it.contains('$')) {
                service.entry("healthcheck").remove(&key);
            }
        }
    }
    let mut command = Command::new("docker");
    command.args([
        "run",
        "--rm",
        "--interactive",
        "--network=none",
        "--pull=never",
        "--entrypoint=docker",
    ]);
    command.args(
        variables::used(&file)
            .iter()
            .map(|it| format!("--env={it}=1")),
    );
    command.args(["--", engine, "compose", "--file=-", "config", "--quiet"]);
    let output = source::run_on(command, &file.to_string())?;
    ensure!(
        output.status.success(),
        "the private engine's Docker Compose does not accept {place}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(None)
}
