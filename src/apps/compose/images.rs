//! Writes what a database's image starts into its service. The audit sees only the file, and an image's name says
//! neither that it runs a database nor how.

use crate::presets::{self, POSTGRES, REDIS};
use crate::servers::{Server, is_launcher};
use crate::settings::Settings;
use crate::{Yaml, databases, logins, syntax};
use serde_json::Value;

/// The words of a list in an image's configuration, as text of a Docker Compose file.
pub fn words(list: &Value) -> Vec<String> {
    let words = list.as_array().into_iter().flatten();
    Vec::from_iter(words.filter_map(Value::as_str).map(syntax::escape))
}

/// If the service `name` may run a database, this gives it the image's program and settings, and its preset. `config` is
/// the key `Config` of `docker image inspect`.
pub fn spell_out(file: &mut Yaml, settings: &mut Settings, name: &str, config: &Value) {
    let mut real = file.clone();
    add_program(real.entry("services").entry(name), config);
    let started = presets::ALL
        .into_iter()
        .find(|it| Server::new(&real, name, it).is_started());
    let named = Server::by_image(file, name).map(|it| it.preset);
    let chosen = settings.presets.get(name).copied().flatten();
    let in_script = Server::unsynced_by_default(&real, name).map(|it| it.preset);
    let Some(preset) = chosen.or(started).or(named).or(in_script) else {
        return;
    };
    if started.is_some() && started != named {
        settings.presets.entry(name.to_owned()).or_insert(started);
    }
    let server = Server::new(&real, name, preset);
    // Redis keeps its data in its working directory. Bitnami's script passes a folder instead.
    let folder = config["WorkingDir"].as_str().filter(|it| !it.is_empty());
    let folder = folder.or(named.is_none().then_some("/")).filter(|it| {
        *preset == REDIS
            && started.is_some()
            && *it != REDIS.folders[0]
            && !server.mentions("bitnami")
    });
    // A client, such as a job that makes backups, has no settings.
    let serves = Server::every(&real, settings)
        .iter()
        .any(|it| it.name == name);
    let known = Vec::from_iter(server.settings().filter(|_| serves).map(|it| it.0));
    let service = real.entry("services").entry(name);
    if let Some(folder) = folder.filter(|_| service.get("working_dir").is_null()) {
        service.set("working_dir", syntax::escape(folder));
    }
    for entry in words(&config["Env"]) {
        let (variable, value) = entry.split_once('=').unwrap_or_default();
        if known.contains(&variable) && !["", POSTGRES.folders[0]].contains(&value) {
            syntax::add_variable(service, variable, value.into());
        }
    }
    *file = real;
}

/// Adds the image's ENTRYPOINT and CMD where Docker would use them. An ENTRYPOINT that only prepares the server in CMD
/// stays implicit.
fn add_program(service: &mut Yaml, config: &Value) {
    if !service.get("entrypoint").is_null() {
        return;
    }
    let (entrypoint, command) = (words(&config["Entrypoint"]), words(&config["Cmd"]));
    let is_server = |word: &String| {
        presets::ALL
            .iter()
            .any(|it| Server::new(&Yaml::Null, "", it).is_server(word))
    };
    let is_wrapper = command.first().is_some_and(is_server) && !entrypoint.iter().any(is_server);
    if !is_wrapper && !entrypoint.iter().all(|it| it.is_empty() || is_launcher(it)) {
        service.set("entrypoint", Yaml::list(entrypoint));
    }
    if service.get("command").scalars().concat().is_empty() && !command.is_empty() {
        service.set("command", Yaml::list(command));
    }
}

/// Whether the image makes the service `name` an unsafe database, although the file does not show that. The owner's
/// Docker may have lacked the image.
pub fn hides_fault(file: &Yaml, settings: &Settings, name: &str, config: &Value) -> bool {
    let faults = |file: &Yaml, settings: &Settings| {
        let mut findings = databases::Findings::default();
        databases::find(file, settings, &mut findings);
        findings.faults.len() + logins::check(file, settings, &[], logins::View::Measured).len()
    };
    let (mut real, mut own) = (file.clone(), settings.clone());
    spell_out(&mut real, &mut own, name, config);
    faults(&real, &own) > faults(file, settings)
}
