//! Finds the variables of an application that take effect before or outside a check of `--variables-hashes`.
//!
//! A check covers only the environment and the arguments of its own container. Docker acts on all other keys before
//! that container starts, and restarts other containers whatever their `depends_on` says.

use super::client::{Client, Kind};
use super::containers::is_socket;
use super::review::Review;
use std::collections::BTreeSet;
use synod_attest::variables::{HASHES_OPTION, Hashes, SECRET_VARIABLE};
use synod_compose::Yaml;
use synod_compose::syntax::{self, Mount, Source, variables};

/// Docker runs these with the container's environment, beside its entrypoint.
const HOOKS: [&str; 2] = ["post_start", "pre_stop"];

/// Returns the variables that no check covers.
pub(super) fn check(file: &Yaml, review: &mut Review) -> BTreeSet<String> {
    let mut unchecked = Vec::new();
    for (name, service) in file.get("services").entries() {
        let client = Kind::of(service).and_then(|kind| Client::read(kind, service).ok());
        let client = client.filter(|it| it.has(HASHES_OPTION));
        check_secret(name, service, client.as_ref(), review);
        let is_covered = client.is_some_and(|it| runs_first(service, &it));
        for (key, value) in service.entries() {
            let used = match key.as_str() {
                _ if key.starts_with("x-") => continue,
                "environment" => environment(service),
                _ => used_in(value),
            };
            let is_inside =
                ["environment", "entrypoint", "command", "healthcheck"].contains(&key.as_str());
            forbid_secret(name, &used, review);
            if !(is_covered && is_inside) {
                unchecked.extend(used);
            }
        }
    }
    for (name, item) in ["configs", "secrets"]
        .iter()
        .flat_map(|it| file.get(it).entries())
    {
        let mut used = used_in(item);
        used.extend(item.get("environment").text());
        forbid_secret(name, &used, review);
        unchecked.extend(used);
    }
    unchecked.into_iter().map(str::to_owned).collect()
}

/// Whether a container could read the guest's own copy of the variables, or another container's.
pub(super) fn reaches_the_guest(file: &Yaml) -> bool {
    let is_bound = |it: &Mount| matches!(&it.source, Source::Bind(path) if !is_socket(path));
    let reaches = |service: &Yaml| {
        ["privileged", "use_api_socket"]
            .iter()
            .any(|it| service.get(it).is_true())
            || !service.get("pid").is_null()
            || Mount::all(service).iter().any(is_bound)
    };
    file.get("services")
        .entries()
        .iter()
        .any(|it| reaches(&it.1))
        || file
            .get("volumes")
            .entries()
            .iter()
            .any(|it| !it.1.get("driver_opts").is_null())
}

fn used_in(value: &Yaml) -> Vec<&str> {
    value.scalars().into_iter().flat_map(variables).collect()
}

/// The variables that a service's environment uses, apart from the secret's own entry.
fn environment(service: &Yaml) -> Vec<&str> {
    let entries = syntax::environment(service).into_iter();
    let others = entries.filter(|it| it.0 != SECRET_VARIABLE);
    others
        .flat_map(|(name, value)| value.map_or(vec![name], variables))
        .collect()
}

fn forbid_secret(place: &str, used: &[&str], review: &mut Review) {
    if used.contains(&SECRET_VARIABLE) {
        review.error(place, format!("it could reveal {SECRET_VARIABLE}. Pass that only to guard or the sidecar, under its own name"));
    }
}

/// A service gets the secret exactly if it checks it.
fn check_secret(name: &str, service: &Yaml, client: Option<&Client>, review: &mut Review) {
    let mut entries = syntax::environment(service);
    entries.retain(|it| it.0 == SECRET_VARIABLE);
    let Some(hashes) = client.and_then(|it| it.value(HASHES_OPTION)) else {
        if !entries.is_empty() {
            review.error(
                name,
                format!(
                    "it gets {SECRET_VARIABLE}, but has no --{HASHES_OPTION}. Remove the variable"
                ),
            );
        }
        return;
    };
    if let Err(why) = hashes.parse::<Hashes>() {
        review.error(name, format!("--{HASHES_OPTION}: {why}"));
    }
    if !matches!(entries[..], [(_, value)] if value.is_none_or(syntax::is_secret_reference)) {
        review.error(name, format!("the secret must come from the encrypted variables. List {SECRET_VARIABLE} in `environment`, without a value"));
    }
    let logged = service.get("logging").get("options").entries();
    if logged
        .iter()
        .any(|it| it.0.starts_with("env") || it.0 == "tag")
    {
        review.error(name, format!("its logging could reveal {SECRET_VARIABLE}. Remove the options env, env-regex and tag"));
    }
}

/// Whether nothing else runs in the container until the check has passed. Without a `test`, the image's own runs.
fn runs_first(service: &Yaml, client: &Client) -> bool {
    let health = service.get("healthcheck");
    let is_gated = match health.get("test").scalars()[..] {
        [] => health.get("disable").is_true(),
        ["NONE"] => true,
        // It runs the program's check only while this guard serves.
        ["CMD", binary, "guard", "health", address, ..] => {
            let own = client.value("health").unwrap_or_default();
            let own = own
                .replace("0.0.0.0:", "127.0.0.1:")
                .replace("[::]:", "127.0.0.1:");
            binary == client.binary && address == own && own.starts_with("127.")
        }
        _ => false,
    };
    is_gated && HOOKS.iter().all(|it| service.get(it).is_null())
}
