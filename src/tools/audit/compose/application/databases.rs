//! Audits the databases of a file in which guard protects single services.

use super::client::{Client, Kind};
use super::review::Review;
use synod_compose::databases::{self, Findings};
use synod_compose::logins::{self, View};
use synod_compose::settings::{KEY, Settings};
use synod_compose::{Risk, Server, Yaml, ports, syntax};

/// Returns the services of a measured file as they run: a whole application's inner file, or else the file with each
/// guard replaced by its program.
pub fn programs(file: &Yaml) -> Yaml {
    let mut programs = file.clone();
    for (name, client) in guards(file) {
        if let Some(inner) = client.value("compose") {
            return Yaml::parse(inner).unwrap_or_default();
        }
        let service = programs.entry("services").entry(name);
        service.remove("entrypoint");
        service.set("command", Yaml::list(client.own_program().to_vec()));
    }
    programs
}

fn guards(file: &Yaml) -> impl Iterator<Item = (&str, Client)> {
    let services = file.get("services").entries().iter();
    services
        .filter(|it| Kind::of(&it.1) == Some(Kind::Guard))
        .filter_map(|(name, it)| Some((name.as_str(), Client::read(Kind::Guard, it).ok()?)))
}

/// Reports a password in a server's options, which are public.
pub(super) fn check_passwords(file: &Yaml, settings: &Settings, review: &mut Review) {
    for server in Server::every(&programs(file), settings) {
        if let Some(option) = logins::public_password(&server) {
            let why = format!(
                "this file is public, and so is the password in its option {option}. Write ${{PASSWORD:?}} there, and make \
                 the value a variable"
            );
            review.risk(Risk::PublicSecrets, server.name, why);
        }
    }
}

pub(super) fn check(file: &Yaml, settings: &Settings, review: &mut Review) {
    let (programs, mut findings) = (programs(file), Findings::default());
    let (servers, mut health_ports) = (Server::all(&programs, settings), Vec::new());
    for (name, client) in guards(file) {
        let health = client.value("health").and_then(|it| it.rsplit(':').next());
        health_ports.extend(health.and_then(|it| it.parse::<u16>().ok()));
        databases::check_without_preset(&programs, name, settings, &mut findings);
        let Some(server) = servers.iter().find(|it| it.name == name) else {
            continue;
        };
        findings
            .faults
            .extend(databases::unsynced(server, settings));
        let dir = syntax::clean_path(client.value("dir").unwrap_or_default());
        let folders = server.data_folders().unwrap_or_default();
        if !folders.iter().any(|it| syntax::is_within(it, &dir)) && !settings.caches.contains(name)
        {
            let why = format!(
                "its data folder may be outside {dir}. Name that folder in the service and as --dir"
            );
            review.risk(Risk::UnprotectedData, name, why);
        }
    }
    findings.faults.extend(logins::check(
        &programs,
        settings,
        &health_ports,
        View::Measured,
    ));
    // Guard ends no TLS for a single service, and its own port is not the database's.
    let exempt = Settings {
        tls: health_ports.into_iter().collect(),
        ..settings.clone()
    };
    for (name, port) in ports::without_tls(&programs, &exempt) {
        findings.faults.push(format!(
            "{name}: the gateway and the host could read port {port}. Protect the whole application, or add \
             `own-tls: [{port}]` to {KEY} if the service ends TLS itself"
        ));
    }
    review.extend(&findings);
}
