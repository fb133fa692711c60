//! Describes how the services will run differently than under the earlier output.

use synod_audit::compose::application::programs;
use synod_compose::settings::{Settings, Storage};
use synod_compose::{Server, Yaml, files};

/// Takes two measured files, and returns a line for each default that the second applies and the first did not, and for
/// each private file that has changed.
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
    let changed = new
        .files
        .iter()
        .filter(|it| old.files.get(it.0).is_some_and(|hash| hash != it.1));
    lines.extend(changed.map(|it| format!("{} has changed", describe(it.0))));
    lines
}

/// Names an item of the private files. The measured file has no paths, so a file is named as in the audit.
fn describe(item: &str) -> String {
    if let Some(variable) = files::describe_variable(item) {
        format!("the value of {variable}")
    } else if let Some(volume) = item.strip_prefix(files::VOLUME) {
        format!("a file for the volume {volume}")
    } else {
        format!("the mounted {item}")
    }
}
