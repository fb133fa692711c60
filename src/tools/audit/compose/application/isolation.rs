//! Audits what the services of a whole application can reach. Guard's container is privileged, so a service that left
//! its own could write beneath the mount, outlive a freeze, or accept clients on a standby.

use super::client::Kind;
use super::containers;
use super::review::Review;
use synod_compose::Yaml;
use synod_compose::syntax::{Mount, Source, is_within};

const CAPABILITIES: [&str; 7] = [
    "ALL",
    "BPF",
    "DAC_READ_SEARCH",
    "SYS_ADMIN",
    "SYS_BOOT",
    "SYS_MODULE",
    "SYS_RAWIO",
];
const DEVICES: [&str; 4] = [
    "/dev/net/tun",
    "/dev/random",
    "/dev/tdx_guest",
    "/dev/urandom",
];
const NAMESPACES: [&str; 6] = ["cgroup", "ipc", "network_mode", "pid", "userns_mode", "uts"];
const UNSUPPORTED: [&str; 6] = [
    "cgroup_parent",
    "device_cgroup_rules",
    "gpus",
    "profiles",
    "runtime",
    "use_api_socket",
];
/// These control the guest or its engine. dstack keeps Docker's folder in `persistent`, and `/tapp` links to `/dstack`.
const GUEST_CONTROLS: [&str; 10] = [
    "/dev",
    "/proc",
    "/sys",
    "/run",
    "/var/lib/containerd",
    "/var/lib/docker",
    "/var/run",
    "/dstack/persistent",
    "/tapp/persistent",
    "/var/volatile/dstack/persistent",
];

pub(super) fn check(file: &Yaml, review: &mut Review) {
    for (name, service) in file.get("services").entries() {
        for fault in privileges(service).into_iter().chain(mounts(service)) {
            review.error(name, fault);
        }
        if Kind::of(service).is_some() {
            review.error(
                name,
                "it already runs Synod. Pass the file that starts the program itself",
            );
        }
    }
    for (name, network) in file.get("networks").entries() {
        let is_bridge = network.get("driver").text().is_none_or(|it| it == "bridge");
        let is_external =
            network.get("external").is_true() || !network.get("external").entries().is_empty();
        if !is_bridge || is_external || network.get("name").text() == Some("host") {
            review.error(name, "the private engine has only its own bridges. Remove `driver`, `external` and `name`");
        }
    }
}

fn privileges(service: &Yaml) -> Vec<String> {
    let mut found = Vec::new();
    if service.get("privileged").is_true() {
        found.push("`privileged`".to_owned());
    }
    for key in ["post_start", "pre_stop"] {
        let mut hooks = service.get(key).items().iter();
        if hooks.any(|it| it.get("privileged").is_true()) {
            found.push(format!("`privileged` in `{key}`"));
        }
    }
    let is_unsafe =
        |it: &&str| CAPABILITIES.contains(&it.to_ascii_uppercase().trim_start_matches("CAP_"));
    let capabilities = service
        .get("cap_add")
        .scalars()
        .into_iter()
        .filter(is_unsafe);
    found.extend(capabilities.map(|it| format!("the capability {it}")));
    for item in service.get("devices").items() {
        let source = item
            .text()
            .or(item.get("source").text())
            .unwrap_or_default();
        if !DEVICES.contains(&source.split(':').next().unwrap_or_default()) {
            found.push(format!("the device {source}"));
        }
    }
    let options = service.get("security_opt").scalars().into_iter();
    found.extend(
        options
            .filter(|it| it.starts_with("systempaths"))
            .map(str::to_owned),
    );
    let mut faults = Vec::from_iter(
        found
            .iter()
            .map(|it| format!("{it} would let it bypass guard. Remove it")),
    );
    for key in NAMESPACES {
        if let Some(mode) = service
            .get(key)
            .text()
            .filter(|it| *it == "host" || it.starts_with("container:"))
        {
            let more = if key == "network_mode" {
                ", and list its ports in `ports`"
            } else {
                ""
            };
            faults.push(format!(
                "`{key}: {mode}` would let it bypass guard. Remove it{more}"
            ));
        }
    }
    let gpus = service
        .get("deploy")
        .get("resources")
        .get("reservations")
        .get("devices");
    let keys = UNSUPPORTED
        .into_iter()
        .filter(|it| !service.get(it).is_null());
    let keys = keys.chain((!gpus.is_null()).then_some("deploy.resources.reservations.devices"));
    faults.extend(keys.map(|key| format!("the private engine does not support `{key}`. Remove it, or protect one service with --dir")));
    faults
}

fn mounts(service: &Yaml) -> Vec<String> {
    let fault = |mount: Mount| {
        let Source::Bind(path) = &mount.source else {
            return None;
        };
        let overlaps = |it: &&str| is_within(path, it) || is_within(it, path);
        if GUEST_CONTROLS.iter().any(overlaps) && !containers::is_socket(path) {
            return Some(format!(
                "{path} would let it control the guest and bypass guard. Remove that mount"
            ));
        }
        mount.propagates.then(|| {
            format!(
                "the mount at {} propagates. Remove that option",
                mount.target
            )
        })
    };
    Mount::all(service).into_iter().filter_map(fault).collect()
}
