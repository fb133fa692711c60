//! Describes how the services will run differently than under the earlier output.

use synod_audit::compose::application::programs;
use synod_compose::settings::{Settings, Storage};
use synod_compose::{Server, Yaml};

/// Takes two measured files, and returns a line for each default that the second applies and the first did not.
pub(super) fn between(previous: &Yaml, file: &Yaml) -> Vec<String> {
    let (before, now, mut lines) = (programs(previous), programs(file), Vec::new());
    let [old, new] = [&before, &now].map(|it| Settings::read(it).unwrap_or_default());
    let existed = |name: &str| !before.get("services").get(name).is_null();
    for (name, service) in now.get("services").entries() {
        let earlier = before.get("services").get(name).get("hostname");
        if let Some(host) = service
            .get("hostname")
            .text()
            .filter(|it| existed(name) && earlier.text() != Some(it))
        {
            lines.push(format!(
                "{name}: its host name changes to {host}, and then stays the same at each start"
            ));
        }
    }
    for server in Server::all(&now, &new) {
        let name = server.name;
        if existed(name) && server.syncs() && !Server::new(&before, name, server.preset).syncs() {
            lines.push(format!("{name}: it keeps its data, and now syncs each write before it answers, which is slower"));
        }
    }
    for port in new.tls.difference(&old.tls).filter(|_| !previous.is_null()) {
        lines.push(format!(
            "port {port}: guard now ends TLS there, so clients need `synod connect`. If the service ends TLS itself, add \
             `own-tls: [{port}]` to x-synod"
        ));
    }
    for (name, storage) in &new.volumes {
        let existed = before
            .get("volumes")
            .entries()
            .iter()
            .any(|it| it.0 == *name);
        if existed && *storage == Storage::Write && old.volumes.get(name) != Some(storage) {
            lines.push(format!(
                "volume {name}: it commits on every write, which is slower than on fsync"
            ));
        }
    }
    lines
}
