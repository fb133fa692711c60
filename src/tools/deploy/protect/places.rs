//! Tells the places of a compose file that hold names and numbers from those that hold free text, and so can hold a
//! secret. A value of `.env` may become public only in the former, and the plan shows the owner the latter.

use synod_compose::settings::KEY;
use synod_compose::{Yaml, syntax};

/// The places for names and numbers, with all that is below them. `*` stands for a name that the user chooses.
const STRUCTURED: [(&str, &str); 9] = [
    ("", "name"),
    ("configs.*", "environment file name"),
    ("secrets.*", "environment file name"),
    (
        "networks.*",
        "attachable driver enable_ipv4 enable_ipv6 external internal ipam.config name",
    ),
    (
        "volumes.*",
        "driver driver_opts.device driver_opts.type external name",
    ),
    (
        "services.*",
        "cap_add cap_drop configs container_name cpu_shares cpus depends_on deploy.replicas deploy.resources \
         deploy.restart_policy dns domainname env_file expose group_add hostname image init mem_limit mem_reservation \
         memswap_limit network_mode platform ports pull_policy read_only restart scale secrets shm_size \
         stop_grace_period tmpfs ulimits user working_dir",
    ),
    (
        "services.*.healthcheck",
        "disable interval retries start_interval start_period timeout",
    ),
    ("services.*.networks.*", "aliases ipv4_address ipv6_address"),
    (
        "services.*.volumes",
        "bind read_only source target tmpfs type volume.nocopy volume.subpath",
    ),
];

/// Whether the scalar at this path can hold a secret. The items of a list have the list's path.
pub(super) fn is_free_text(path: &[String]) -> bool {
    let is_below = |parent: &str, key: &str| {
        let parts = Vec::from_iter(
            parent
                .split('.')
                .chain(key.split('.'))
                .filter(|it| !it.is_empty()),
        );
        path.len() >= parts.len()
            && parts
                .iter()
                .zip(path)
                .all(|(part, own)| *part == "*" || *part == own.as_str())
            && path[parts.len()..].iter().all(|it| !it.starts_with("x-"))
    };
    let is_short_form = matches!(path, [section, _, key] if section == "services" && (key == "networks" || key == "volumes"));
    !is_short_form
        && !STRUCTURED
            .iter()
            .any(|(parent, keys)| keys.split_whitespace().any(|key| is_below(parent, key)))
}

/// Returns the lines of a summary that show all free text of a file.
pub(super) fn show_free_text(file: &Yaml) -> Vec<String> {
    let mut lines = Vec::new();
    for (key, value) in file.entries().iter().filter(|it| it.0 != KEY) {
        show(value, &mut vec![key.clone()], &mut lines);
    }
    lines
}

fn show(value: &Yaml, path: &mut Vec<String>, lines: &mut Vec<String>) {
    let words = Vec::from_iter(value.items().iter().filter_map(Yaml::text));
    let is_own = |it: &&str| !syntax::is_reference(it);
    if words.iter().any(is_own) && is_free_text(path) {
        let place = path[usize::from(path[0] == "services")..].join(": ");
        let text = words.join(" ");
        let own = text.lines().filter(|it| !it.trim().is_empty());
        lines.extend(own.map(|line| format!("{:14}{place}: {line}", "public")));
    }
    for map in value.items().iter().chain([value]) {
        for (key, inner) in map.entries() {
            path.push(key.clone());
            show(inner, path, lines);
            path.pop();
        }
    }
}
