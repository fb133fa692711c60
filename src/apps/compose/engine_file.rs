//! The Docker Compose file that the private engine runs. It differs from the user's only in volumes, ports, networks,
//! logging and pulling.

use crate::application::Application;
use crate::files;
use crate::networks;
use crate::owner_access::OwnerAccess;
use crate::paths::{self, SOCKET, SYSLOG};
use crate::settings::{KEY, Storage};
use crate::syntax::{Mount, Source};
use crate::yaml::Yaml;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// Docker copies an image's files into any empty volume. Among the protected ones, only `unfinished` get them, because
/// only there does guard notice an interrupted copy. The engine publishes the private ports at `host`.
pub fn engine_file(
    application: &Application,
    unfinished: &BTreeSet<String>,
    host: Ipv4Addr,
) -> Yaml {
    let mut file = application.file.clone();
    file.remove(KEY);
    if file.get("name").is_null() {
        // The name that dstack would give the project.
        file.set("name", "dstack");
    }
    file.remove("volumes");
    for volume in &application.volumes {
        let options = Yaml::map([
            ("type", "none".into()),
            ("o", "bind".into()),
            ("device", volume.folder().into()),
        ]);
        file.entry("volumes")
            .set(&volume.name, Yaml::map([("driver_opts", options)]));
    }
    for (name, original) in application.file.get("services").entries() {
        let service = file.entry("services").entry(name);
        let ports = application.ports.iter().filter(|it| it.service == *name);
        service.set(
            "ports",
            Yaml::list(ports.map(|it| format!("{host}:{}:{}", it.private, it.target))),
        );
        let mounts = original.get("volumes").items().iter();
        service.set(
            "volumes",
            Yaml::list(mounts.map(|it| mount(application, it, unfinished))),
        );
        // Guard has pulled each image by its digest, so a failover needs no registry.
        service.remove("pull_policy");
        let is_logged = service.get("logging").get("driver").text() != Some("none");
        if is_logged && application.settings.owner_access >= OwnerAccess::Logs {
            service.set("logging", logging(name));
        }
    }
    networks::replace_default_bridge(&mut file);
    networks::fix_all_subnets(&mut file);
    file
}

/// Sends a service's output to guard, which keeps it longer than the container.
fn logging(service: &str) -> Yaml {
    let options = Yaml::map([
        ("syslog-address", format!("unixgram://{SYSLOG}").into()),
        ("syslog-format", "rfc5424".into()),
        ("tag", service.into()),
    ]);
    Yaml::map([("driver", "syslog".into()), ("options", options)])
}

fn mount(application: &Application, item: &Yaml, unfinished: &BTreeSet<String>) -> Yaml {
    let mount = Mount::of(item);
    let mut long = mount.long_form(item);
    match &mount.source {
        Source::Volume(_) if let Some(part) = files::part(&application.settings.files, item) => {
            long.remove("volume");
            long.set("type", "bind");
            long.set("source", files::path_of_part(&part));
        }
        Source::Volume(name) => {
            let is_local = application
                .volumes_with(Storage::Local)
                .any(|it| it == name);
            if !is_local && !unfinished.contains(name) {
                long.entry("volume").set("nocopy", true);
            }
        }
        Source::Bind(path) if files::name_at(path).is_some() => {}
        Source::Bind(path) => {
            let index = application
                .guest_paths
                .iter()
                .position(|it| it.path == *path);
            long.set("source", index.map_or(SOCKET.to_owned(), paths::guest));
        }
        Source::Other => {}
    }
    long
}
