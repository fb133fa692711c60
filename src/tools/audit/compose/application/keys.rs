//! The keys of a Docker Compose file that the audit knows. It refuses all others, because a new release of Docker Compose
//! can give a new key any power. `pre_start`, for example, runs a container with an image and privileges of its own.
//!
//! The list is a part of `schema/compose-spec.json` in compose-spec/compose-go at commit 24017bb. Other modules check the
//! values, and refuse some of these keys with their own advice.

use super::review::Review;
use synod_compose::Yaml;

/// Stands for any name that the user chooses.
const ANY: &str = "*";
/// The path of each map, and its keys. The items of a list have the list's path.
#[rustfmt::skip]
const KNOWN: &[(&str, &str)] = &[
    ("", "configs name networks secrets services version volumes"),
    ("configs", ANY),
    ("configs.*", "content environment external file labels name"),
    ("configs.*.labels", ANY),
    ("secrets", ANY),
    ("secrets.*", "environment external file labels name"),
    ("secrets.*.labels", ANY),
    ("networks", ANY),
    ("networks.*", "attachable driver driver_opts enable_ipv4 enable_ipv6 external internal ipam labels name"),
    ("networks.*.driver_opts", ANY),
    ("networks.*.external", "name"),
    ("networks.*.ipam", "config driver"),
    ("networks.*.ipam.config", "aux_addresses gateway ip_range subnet"),
    ("networks.*.ipam.config.aux_addresses", ANY),
    ("networks.*.labels", ANY),
    ("volumes", ANY),
    ("volumes.*", "driver driver_opts external labels name"),
    ("volumes.*.driver_opts", ANY),
    ("volumes.*.external", "name"),
    ("volumes.*.labels", ANY),
    ("services", ANY),
    ("services.*", "attach blkio_config build cap_add cap_drop cgroup cgroup_parent command configs container_name \
        cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime cpu_shares cpus cpuset depends_on deploy \
        device_cgroup_rules devices dns dns_opt dns_search domainname entrypoint env_file environment expose extends \
        external_links extra_hosts gpus group_add healthcheck hostname image init ipc label_file labels links logging \
        mac_address mem_limit mem_reservation mem_swappiness memswap_limit network_mode networks oom_kill_disable \
        oom_score_adj pid pids_limit platform ports post_start pre_stop privileged profiles pull_policy \
        pull_refresh_after read_only restart runtime scale secrets security_opt shm_size stdin_open stop_grace_period \
        stop_signal storage_opt sysctls tmpfs tty ulimits umask use_api_socket user userns_mode uts volumes volumes_from \
        working_dir"),
    ("services.*.blkio_config", "weight"),
    ("services.*.configs", "gid mode source target uid"),
    ("services.*.depends_on", ANY),
    ("services.*.depends_on.*", "condition required restart"),
    ("services.*.deploy", "endpoint_mode labels mode placement replicas resources restart_policy rollback_config update_config"),
    ("services.*.deploy.labels", ANY),
    ("services.*.deploy.placement", "constraints max_replicas_per_node preferences"),
    ("services.*.deploy.placement.preferences", "spread"),
    ("services.*.deploy.resources", "limits reservations"),
    ("services.*.deploy.resources.limits", "cpus memory pids"),
    ("services.*.deploy.resources.reservations", "cpus devices memory"),
    ("services.*.deploy.resources.reservations.devices", "capabilities count device_ids driver"),
    ("services.*.deploy.restart_policy", "condition delay max_attempts window"),
    ("services.*.deploy.rollback_config", "delay failure_action max_failure_ratio monitor order parallelism"),
    ("services.*.deploy.update_config", "delay failure_action max_failure_ratio monitor order parallelism"),
    ("services.*.devices", "permissions source target"),
    ("services.*.environment", ANY),
    ("services.*.extra_hosts", ANY),
    ("services.*.gpus", "capabilities count device_ids driver"),
    ("services.*.healthcheck", "disable interval retries start_interval start_period test timeout"),
    ("services.*.labels", ANY),
    ("services.*.logging", "driver options"),
    ("services.*.logging.options", ANY),
    ("services.*.networks", ANY),
    ("services.*.networks.*", "aliases driver_opts gw_priority interface_name ipv4_address ipv6_address link_local_ips \
        mac_address priority use_service_name_alias"),
    ("services.*.networks.*.driver_opts", ANY),
    ("services.*.ports", "app_protocol host_ip mode name protocol published target"),
    ("services.*.post_start", "command environment privileged user working_dir"),
    ("services.*.post_start.environment", ANY),
    ("services.*.pre_stop", "command environment privileged user working_dir"),
    ("services.*.pre_stop.environment", ANY),
    ("services.*.secrets", "gid mode source target uid"),
    ("services.*.storage_opt", "size"),
    ("services.*.sysctls", ANY),
    ("services.*.ulimits", ANY),
    ("services.*.ulimits.*", "hard soft"),
    ("services.*.volumes", "bind consistency read_only source target tmpfs type volume"),
    ("services.*.volumes.bind", "create_host_path propagation selinux"),
    ("services.*.volumes.tmpfs", "mode size"),
    ("services.*.volumes.volume", "labels nocopy subpath"),
    ("services.*.volumes.volume.labels", ANY),
];
/// Another module refuses these, whatever they contain.
const REFUSED: [&str; 3] = [
    "services.*.build",
    "services.*.env_file",
    "services.*.extends",
];
/// A mount of the type `image`, for example, has code that no digest pins.
const MOUNT_TYPES: [&str; 3] = ["bind", "tmpfs", "volume"];

pub(super) fn check(file: &Yaml, review: &mut Review) {
    walk(file, "", "", review);
}

/// `path` is as in [`KNOWN`], and `place` has the user's names. The parser limits the depth.
fn walk(value: &Yaml, path: &str, place: &str, review: &mut Review) {
    if let Yaml::List(items) = value {
        items.iter().for_each(|it| walk(it, path, place, review));
    }
    if path == "services.*.volumes.type"
        && !value.text().is_some_and(|it| MOUNT_TYPES.contains(&it))
    {
        review.error(
            place,
            "the audit does not know this type of mount. Write bind, tmpfs or volume",
        );
    }
    let known = KNOWN.iter().find(|it| it.0 == path).map_or("", |it| it.1);
    for (key, inner) in value.entries().iter().filter(|_| !REFUSED.contains(&path)) {
        let join = |outer: &str, separator: &str, key: &str| match outer {
            "" => key.to_owned(),
            _ => format!("{outer}{separator}{key}"),
        };
        let place = join(place, ": ", key);
        if known == ANY {
            walk(inner, &join(path, ".", ANY), &place, review);
        } else if known.split_whitespace().any(|it| it == key) {
            walk(inner, &join(path, ".", key), &place, review);
        } else if !key.starts_with("x-") {
            let advice = match synod_input::suggest(key, known.split_whitespace()) {
                Some(name) => format!("Remove it, or write {name}"),
                None if key == "pre_start" => {
                    "Make the hook a service, and wait for it with `depends_on`".to_owned()
                }
                None => "Remove it".to_owned(),
            };
            review.error(
                &place,
                format!("the audit does not know what this key can do. {advice}"),
            );
        }
    }
}
