//! Audits an application's containers: their images, their mounts, and where guard's binary comes from.

use super::client::{Client, Kind};
use super::layout::{self, FOLDER, INSTALLED, INSTALLER, SOCKET};
use super::review::Review;
use synod_compose::paths;
use synod_compose::settings::Settings;
use synod_compose::syntax::{Mount, Source, clean_path, is_within};
use synod_compose::{Risk, Yaml};

const REGENERATE: &str = "Write the file again with `synod compose protect`";
const UNMEASURED: [(&str, &str); 4] = [
    ("build", "Push the image, and name it by its digest"),
    ("env_file", "Move its variables to `environment`"),
    ("extends", "Copy those settings here"),
    ("label_file", "Move its labels to `labels`"),
];

/// The rules for every service.
pub(super) fn check_all(file: &Yaml, review: &mut Review) {
    super::keys::check(file, review);
    for (name, service) in file.get("services").entries() {
        let image = service.get("image").text().unwrap_or_default();
        if layout::digest(image).is_none() {
            review.error(
                name,
                format!("image {image:?} is not pinned. Name it by digest: name@sha256:…"),
            );
        }
        for (key, advice) in UNMEASURED
            .into_iter()
            .filter(|it| !service.get(it.0).is_null())
        {
            review.error(
                name,
                format!("the input of `{key}` is not measured. {advice}"),
            );
        }
        if !service.get("volumes_from").is_null() {
            review.error(
                name,
                "volumes_from hides what is mounted. List each mount in `volumes`",
            );
        }
        if service.get("privileged").is_true() || service.get("pid").text() == Some("host") {
            review.warn(
                name,
                "it can control the whole guest, including Synod. Remove `privileged` and `pid`",
            );
        } else if !service.get("pid").is_null() {
            review.warn(name, "it shares processes with another container, which lets one reach beneath guard's mount. Remove `pid`");
        }
        let is_guard = Kind::of(service) == Some(Kind::Guard);
        for mount in Mount::all(service) {
            match &mount.source {
                Source::Bind(path) if !is_socket(path) => {
                    review.warn(name, format!("the content of {path} is not measured. Prefer a named volume, or `configs`"));
                }
                Source::Volume(volume)
                    if volume == INSTALLER
                        && name != INSTALLER
                        && !(is_guard && mount.is_read_only) =>
                {
                    review.error(
                        name,
                        format!("it must not have guard's binary in this way. {REGENERATE}"),
                    );
                }
                _ => {}
            }
        }
    }
    volumes(file, review);
}

fn volumes(file: &Yaml, review: &mut Review) {
    for (name, volume) in file.get("volumes").entries() {
        let is_alias = volume.scalars().iter().any(|it| it.contains(INSTALLER));
        if is_alias || name == INSTALLER && !volume.entries().is_empty() {
            review.error(
                name,
                format!("this volume could replace guard's binary. {REGENERATE}"),
            );
        } else if !volume.get("driver_opts").is_null() {
            review.warn(
                name,
                "the content of a volume with driver_opts is not measured",
            );
        }
    }
}

pub(super) fn is_socket(path: &str) -> bool {
    paths::is_agent_socket(path) || path == paths::TAPPD_SOCKET
}

/// The rules for a service that runs guard or the sidecar.
pub(super) fn check_client(file: &Yaml, name: &str, client: &Client, review: &mut Review) {
    let service = file.get("services").get(name);
    let mounts = Mount::all(service);
    let is_agent = |it: &Mount| {
        it.target == SOCKET
            && matches!(&it.source, Source::Bind(path) if path.ends_with("/dstack.sock") && is_socket(path))
    };
    let covers_socket = |it: &Mount| [SOCKET, "/run/dstack.sock"].contains(&it.target.as_str());
    if !mounts.iter().any(is_agent) || mounts.iter().filter(|it| covers_socket(it)).count() > 1 {
        review.error(
            name,
            format!("the keys must come from dstack. Mount {SOCKET}:{SOCKET}, and nothing over it"),
        );
    }
    if !service.get("profiles").is_null() {
        review.error(
            name,
            "dstack does not start a service with `profiles`. Remove them",
        );
    }
    match client.kind {
        Kind::Guard => {
            binary(file, name, client, review);
            data(file, name, client, review);
            runtime(name, service, review);
            if client.holds_output() {
                held_output(name, service, client, review);
            }
        }
        Kind::Sidecar if client.binary != "/synod" || mounts.len() > 1 => {
            review.error(
                name,
                format!(
                    "the sidecar must be the image's /synod, with no other mount. {REGENERATE}"
                ),
            );
        }
        Kind::Sidecar => {}
    }
    let image = |service: &Yaml| service.get("image").text().unwrap_or_default().to_owned();
    if client.kind == Kind::Guard {
        review.say("image", image(service));
        review.say("synod", image(file.get("services").get(INSTALLER)));
    } else {
        review.say("synod", image(service));
    }
}

fn binary(file: &Yaml, name: &str, client: &Client, review: &mut Review) {
    let (service, installer) = (
        file.get("services").get(name),
        file.get("services").get(INSTALLER),
    );
    let image = installer.get("image").text().unwrap_or_default();
    let mut mounts = Mount::all(service);
    mounts.retain(|it| is_within(&it.target, FOLDER) || it.target == "/");
    let is_mounted = matches!(&mounts[..], [it] if it.target == FOLDER && it.source == Source::Volume(INSTALLER.to_owned()));
    if *installer != layout::installer(image)
        || client.binary != layout::binary(image)
        || !is_mounted
    {
        review.error(
            name,
            format!(
                "guard is not the binary that {INSTALLER} copies from Synod's image. {REGENERATE}"
            ),
        );
    }
    // With `required: false`, the service would start although the copy has failed.
    if *service.get("depends_on").get(INSTALLER) != Yaml::map([("condition", INSTALLED.into())]) {
        review.error(name, format!("it does not wait for {INSTALLER}, so a binary from an old disk could run. {REGENERATE}"));
    }
}

fn data(file: &Yaml, name: &str, client: &Client, review: &mut Review) {
    let Some(dir) = client.value("dir") else {
        return;
    };
    if !dir.starts_with('/') {
        return review.error(name, "--dir is relative. Write an absolute path");
    }
    let dir = clean_path(dir);
    let mounts = Mount::all(file.get("services").get(name));
    for mount in &mounts {
        let target = &mount.target;
        let is_beneath = is_within(&dir, target);
        if is_beneath && mount.propagates {
            review.error(name, format!("the mount at {target} propagates, so others could write beneath guard's. Remove that option"));
        } else if is_beneath && mount.is_read_only {
            review.error(name, format!("the mount at {target} is read-only, but guard keeps its cache there. Remove that option"));
        } else if !is_beneath && is_within(target, &dir) {
            review.error(
                name,
                format!("guard would hide the mount at {target}. Move it out of {dir}"),
            );
        } else if !is_beneath && !mount.is_read_only && is_on_disk(&mount.source) {
            review.risk(
                Risk::UnprotectedData,
                name,
                format!("the host can roll back {target}, which is outside {dir}. Protect the whole application, or add :ro"),
            );
        }
    }
    let beneath = mounts
        .iter()
        .filter(|it| is_within(&dir, &it.target))
        .max_by_key(|it| it.target.len());
    let Some(source) = beneath
        .map(|it| &it.source)
        .filter(|it| **it != Source::Other)
    else {
        return review.warn(name, format!("guard cannot keep data on the disk while the cluster is behind. Mount a named volume at {dir}"));
    };
    for (other, service) in file.get("services").entries() {
        let uses = Mount::all(service)
            .iter()
            .filter(|it| resolve(file, &it.source) == resolve(file, source))
            .count();
        if uses > usize::from(other == name) {
            review.error(other, format!("it mounts the disk beneath {dir} of {name}, which does not have the protected files. Remove that mount"));
        }
    }
}

/// Reports the folders that the services beside a guard write to. A service that uses the sidecar checks its own data.
pub(super) fn check_neighbours(file: &Yaml, settings: &Settings, review: &mut Review) {
    let services = file.get("services");
    let runs = |name: &str, kind| Kind::of(services.get(name)) == Some(kind);
    if !services.entries().iter().any(|it| runs(&it.0, Kind::Guard)) {
        return;
    }
    for (name, service) in services.entries() {
        let needs = service.get("depends_on").entries();
        let uses_sidecar = needs.iter().any(|it| runs(&it.0, Kind::Sidecar));
        let is_own = name == INSTALLER || Kind::of(service).is_some();
        if is_own || uses_sidecar || settings.caches.contains(name) {
            continue;
        }
        let mounts = Mount::all(service).into_iter();
        for Mount { target, .. } in mounts.filter(|it| !it.is_read_only && is_on_disk(&it.source)) {
            review.risk(
                Risk::UnprotectedData,
                name,
                format!("no guard protects {target}, so the host can roll it back. Protect the whole application, or add :ro"),
            );
        }
    }
}

fn is_on_disk(source: &Source) -> bool {
    match source {
        Source::Volume(_) => true,
        Source::Bind(path) => !is_socket(path),
        Source::Other => false,
    }
}

/// Replaces a volume's key with its name in Docker. Two keys with the same name are one volume.
fn resolve(file: &Yaml, source: &Source) -> Source {
    let Source::Volume(key) = source else {
        return source.clone();
    };
    let volume = file.get("volumes").get(key);
    let external = volume.get("external");
    // A project is named after its folder by default, and dstack's is /dstack.
    let project = file.get("name").text().unwrap_or("dstack");
    Source::Volume(
        match volume.get("name").text().or(external.get("name").text()) {
            Some(name) => name.to_owned(),
            None if external.is_true() => key.clone(),
            None => format!("{project}_{key}"),
        },
    )
}

fn runtime(name: &str, service: &Yaml, review: &mut Review) {
    let has = |key, wanted: &str| {
        service
            .get(key)
            .scalars()
            .iter()
            .any(|it| it.to_ascii_uppercase().contains(wanted))
    };
    let can_mount = has("devices", "/DEV/FUSE") && has("cap_add", "SYS_ADMIN");
    let is_root = service
        .get("user")
        .text()
        .is_none_or(|it| matches!(it.split(':').next(), Some("0" | "root")));
    if !is_root || !can_mount && !service.get("privileged").is_true() {
        review.error(
            name,
            format!("guard needs root, /dev/fuse and SYS_ADMIN to mount. {REGENERATE}"),
        );
    }
    if service.get("stop_grace_period").is_null() {
        review.warn(
            name,
            "Docker kills guard 10 s after a stop. Set stop_grace_period",
        );
    }
    if !matches!(
        service.get("restart").text(),
        Some("always" | "unless-stopped")
    ) {
        review.warn(name, "guard exits after a takeover or a long outage, and may stay down. Set `restart: always`");
    }
}

/// With `--commit-on reply`, the program must have no way out but guard's output gate.
fn held_output(name: &str, service: &Yaml, client: &Client, review: &mut Review) {
    let dir = clean_path(client.value("dir").unwrap_or_default());
    let mut refuse = |what: &str| {
        let why = format!(
            "--commit-on reply cannot hold output through {what}. Remove it, or that option"
        );
        review.error(name, why);
    };
    for mount in Mount::all(service) {
        let is_guards = [SOCKET, FOLDER, &dir].contains(&mount.target.as_str());
        if !is_guards && mount.source != Source::Other {
            refuse(&format!("the mount at {}", mount.target));
        }
    }
    for key in ["ipc", "pid"]
        .into_iter()
        .filter(|it| !service.get(it).is_null())
    {
        refuse(&format!("`{key}`"));
    }
    if service.get("tty").is_true() {
        refuse("`tty`");
    }
    if service.get("devices").items().len() > 1 {
        refuse("a device other than /dev/fuse");
    }
    if service
        .get("ports")
        .scalars()
        .iter()
        .any(|it| it.ends_with("udp"))
    {
        refuse("a published UDP port");
    }
    let capabilities = service.get("cap_add").scalars();
    let can_route = capabilities
        .iter()
        .any(|it| it.to_ascii_uppercase().contains("NET_ADMIN"));
    if !can_route && !service.get("privileged").is_true() {
        review.error(
            name,
            format!("--commit-on reply needs the capability NET_ADMIN. {REGENERATE}"),
        );
    }
}
