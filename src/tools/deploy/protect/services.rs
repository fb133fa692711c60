//! Edits the services of a Docker Compose file.

use super::flags::{set_default, value};
use super::image::{self, Inspect, Start};
use super::network;
use super::notes::Notes;
use anyhow::{Context, Result, anyhow, bail, ensure};
use std::net::SocketAddr;
use synod_audit::compose::application::Yaml;
use synod_audit::compose::application::client::{Flags, Kind, set_variables, words};
use synod_audit::compose::application::layout::{self, FOLDER, INSTALLED, INSTALLER, SOCKET};
use synod_audit::compose::application::syntax::{self, Mount, Source};
use synod_compose::settings::Settings;

pub(super) const SIDECAR: &str = "synod-sidecar";
/// Each further guard in the file gets the next port.
const HEALTH_PORT: usize = 9_180;
/// Covers the program's own shutdown, and a failover during the last commit.
const STOP_GRACE_PERIOD: &str = "60s";
/// The longest label of a domain name (RFC 1035).
const HOSTNAME_LEN_MAX: usize = 63;

pub(super) struct Plan<'a> {
    pub service: &'a str,
    pub synod_image: String,
    pub flags: Flags,
    pub settings: Settings,
    pub inspect: Inspect<'a>,
}

/// Pins every image and host name, and removes what a measured file does not need.
pub(super) fn prepare(file: &mut Yaml, inspect: Inspect<'_>, notes: &mut Notes) {
    let keys = |map: &Yaml| Vec::from_iter(map.entries().iter().map(|it| it.0.clone()));
    for key in keys(file)
        .iter()
        .filter(|it| it.starts_with("x-") || *it == "version")
    {
        file.remove(key);
    }
    for (name, service) in file.entry("services").entries_mut() {
        let pinned = notes.check(&format!("service {name}"), pin(name, service, inspect));
        let placeholder = image::placeholder(service.get("image").text().unwrap_or_default());
        service.set("image", pinned.unwrap_or(placeholder));
        // dstack has no build context, and would try to build.
        service.remove("build");
        pin_hostname(name, service);
    }
}

fn pin(name: &str, service: &Yaml, inspect: Inspect<'_>) -> Result<String> {
    let push = format!("`docker compose build {name} && docker compose push {name}`");
    match (service.get("image").text(), service.get("build").is_null()) {
        (None, true) => bail!("it names no image. Add one as `image`"),
        (None, false) => bail!("a CVM builds nothing. Add `image: REGISTRY/{name}:1` beside `build`, and run {push}"),
        (Some(image), false) if !image.contains(['$', '@']) => image::pin(image, inspect).map_err(|_| {
            anyhow!(
                "a CVM builds nothing, and Docker knows no digest of {image}. Run {push}, or `docker pull {image}` if it \
                 is in a registry already"
            )
        }),
        (Some(image), _) => image::pin(image, inspect),
    }
}

/// Turns each command with a variable into a list, because the host may set variables beside a single service.
pub(super) fn split_commands(file: &mut Yaml, notes: &mut Notes) {
    for (name, service) in file.entry("services").entries_mut() {
        for key in ["entrypoint", "command"] {
            let has_variable = service
                .get(key)
                .text()
                .is_some_and(|it| !syntax::variables(it).is_empty());
            let words = has_variable.then(|| {
                notes.check(
                    &format!("service {name}: {key}"),
                    syntax::words(service.get(key)),
                )
            });
            if let Some(words) = words.flatten() {
                service.set(key, Yaml::list(words));
                notes.warnings.push(format!(
                    "{name}: {key} is now a list, so that a variable cannot add arguments"
                ));
            }
        }
    }
}

/// Each start creates new containers, and Docker names each one's host at random. Programs such as RabbitMQ find their
/// data by that name.
fn pin_hostname(name: &str, service: &mut Yaml) {
    let is_shared = |key| {
        service
            .get(key)
            .text()
            .is_some_and(|it| it == "host" || it.contains(':'))
    };
    // Replicas would take each other's data.
    let has_replicas = [service.get("scale"), service.get("deploy").get("replicas")]
        .iter()
        .any(|it| it.text().is_some_and(|it| it != "1"));
    let is_named =
        !service.get("hostname").is_null() || is_shared("network_mode") || is_shared("uts");
    if !is_named && !has_replicas && name != INSTALLER {
        let label = name.chars().take(HOSTNAME_LEN_MAX);
        service.set(
            "hostname",
            String::from_iter(label.map(|c| if c.is_ascii_alphanumeric() { c } else { '-' })),
        );
    }
}

pub(super) fn add_guard(
    file: &mut Yaml,
    mut plan: Plan<'_>,
    dir: &str,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let (name, services) = (plan.service, file.get("services"));
    let mut service = services.get(name).clone();
    ensure!(
        Kind::of(&service).is_none() && name != INSTALLER,
        "it already runs Synod. Pass the file that starts the program itself"
    );
    let installer = layout::installer(&plan.synod_image);
    ensure!(
        services.get(INSTALLER).is_null() || *services.get(INSTALLER) == installer,
        "the file has another service {INSTALLER}. Rename it, or pass its image as --synod-image"
    );
    ensure!(
        !plan.flags.contains_key("compose"),
        "--compose cannot be combined with --dir. Remove it"
    );
    ensure!(
        !plan.flags.contains_key("dir"),
        "--dir is given twice. Keep only one"
    );
    warn_of_neighbours(services, name, warnings);
    let health = complete(&mut plan.flags, services, name, dir)?;
    let start = Start::of(&service, plan.inspect, warnings)?;
    start.check_volumes(dir, &plan.settings)?;
    network::check(file, name, health)?;
    inherit_check(&mut service, name, &start, services, warnings);
    let binary = layout::binary(&plan.synod_image);
    let as_user = start
        .user
        .iter()
        .flat_map(|user| [binary.as_str(), "guard", "as", user, "--"]);
    let as_user = Vec::from_iter(as_user.map(str::to_owned));
    set_variables(&mut service, "SYNOD_GUARD", &mut plan.flags);
    let guard = [binary.clone(), "guard".to_owned()];
    let parts = [
        &guard[..],
        &words(&plan.flags),
        &["--".to_owned()],
        &as_user,
        &start.entrypoint,
    ];
    service.set("entrypoint", Yaml::list(parts.concat()));
    service.remove("command");
    if !start.command.scalars().is_empty() {
        service.set("command", start.command);
    }
    let new_volume = set_mounts(&mut service, name, dir, warnings)?;
    set_privileges(&mut service, name, start.user.is_some(), warnings);
    allow_output_gate(&mut service, &plan.flags);
    set_health(&mut service, &binary, health, &as_user)?;
    network::publish(&mut service, name, health, warnings)?;
    depend(&mut service, INSTALLER, INSTALLED);
    // Guard must be process 1, so that no process outlives its mount.
    service.remove("init");
    for (key, default) in [
        ("restart", "always"),
        ("stop_grace_period", STOP_GRACE_PERIOD),
    ] {
        if service.get(key).is_null() {
            service.set(key, default);
        }
    }
    file.entry("services").set(name, service);
    file.entry("services").set(INSTALLER, installer);
    for volume in new_volume.iter().map(String::as_str).chain([INSTALLER]) {
        file.entry("volumes").entry(volume);
    }
    Ok(())
}

/// The other services run on a standby too, where the protected one does not.
fn warn_of_neighbours(services: &Yaml, name: &str, warnings: &mut Vec<String>) {
    let is_affected = |service: &Yaml| {
        let needs = service.get("depends_on");
        let is_dependent = !needs.get(name).is_null() || needs.items().contains(&name.into());
        is_dependent
            || !service.get("ports").items().is_empty()
            || Kind::of(service) == Some(Kind::Guard)
    };
    let others = services
        .entries()
        .iter()
        .filter(|it| it.0 != name && is_affected(&it.1));
    let others = Vec::from_iter(others.map(|it| it.0.as_str())).join(", ");
    if !others.is_empty() {
        warnings.push(format!(
            "{others} would also run on a standby, without {name}, and could take its clients. To move all services \
             together, leave out --service and --dir"
        ));
    }
}

/// Adds the options that only guard has, and returns the address of its health server.
fn complete(flags: &mut Flags, services: &Yaml, name: &str, dir: &str) -> Result<SocketAddr> {
    let guards = services
        .entries()
        .iter()
        .filter(|it| Kind::of(&it.1) == Some(Kind::Guard));
    set_default(
        flags,
        "health",
        format!("0.0.0.0:{}", HEALTH_PORT + guards.count()),
    );
    set_default(flags, "dir", dir);
    set_default(flags, "counter", name);
    // These are the defaults, except in an image of release 0.5.0.
    flags.extend(["replicate", "resume-after-cold-start"].map(|it| (it.to_owned(), None)));
    let health = value(flags, "health").and_then(|it| it.parse::<SocketAddr>().ok());
    health.context("--health is not an address. Write IP:PORT, such as 0.0.0.0:9180")
}

pub(super) fn add_sidecar(file: &mut Yaml, mut plan: Plan<'_>) -> Result<()> {
    ensure!(
        file.get("services").get(SIDECAR).is_null(),
        "the file already has the service {SIDECAR}. Pass the file without it"
    );
    let service = file.entry("services").entry(plan.service);
    ensure!(
        service.get("network_mode").text() == Some("host"),
        "the sidecar listens only on the guest's loopback. Add `network_mode: host` to the service"
    );
    depend(service, SIDECAR, "service_started");
    let mut sidecar = Yaml::map([("image", plan.synod_image.into())]);
    set_variables(&mut sidecar, "SYNOD_SIDECAR", &mut plan.flags);
    let program = ["/synod", "sidecar"].map(str::to_owned);
    sidecar.set(
        "entrypoint",
        Yaml::list(program.into_iter().chain(words(&plan.flags))),
    );
    sidecar.set("volumes", Yaml::list([format!("{SOCKET}:{SOCKET}")]));
    sidecar.set("network_mode", "host");
    sidecar.set("read_only", true);
    sidecar.set("cap_drop", Yaml::list(["ALL"]));
    // The image's own check is for a node.
    sidecar.set("healthcheck", Yaml::map([("disable", true.into())]));
    sidecar.set("restart", "always");
    file.entry("services").set(SIDECAR, sidecar);
    Ok(())
}

/// Returns the volume that it has added beneath `dir`. One that is there stays, so that guard notices its files.
fn set_mounts(
    service: &mut Yaml,
    name: &str,
    dir: &str,
    warnings: &mut Vec<String>,
) -> Result<Option<String>> {
    let mounts = Mount::all(service);
    let has_own = mounts.iter().any(|it| it.target == dir);
    if let Some(outer) = mounts
        .iter()
        .find(|it| !has_own && syntax::is_within(dir, &it.target))
    {
        let outer = &outer.target;
        bail!(
            "{dir} is a part of the mount at {outer}. Pass --dir {outer}, or mount a volume at {dir}"
        );
    }
    let mut items = service.get("volumes").items().to_vec();
    for item in &mut items {
        let mount = Mount::of(item);
        if mount.propagates && syntax::is_within(dir, &mount.target) {
            warnings.push(format!(
                "{name}: the mount at {} no longer propagates",
                mount.target
            ));
            match item.text().and_then(|it| it.rsplit_once(':')) {
                Some((paths, options)) => {
                    let kept =
                        Vec::from_iter(options.split(',').filter(|it| !syntax::is_propagation(it)));
                    *item = format!("{paths}:{}", kept.join(","))
                        .trim_end_matches(':')
                        .into();
                }
                None => item.entry("bind").remove("propagation"),
            }
        }
    }
    // An anonymous volume would be lost with its container, at each boot.
    let is_anonymous = |item: &Yaml| {
        let mount = Mount::of(item);
        let is_volume = item.get("type").text().is_none_or(|it| it == "volume");
        is_volume && mount.source == Source::Other && mount.target == dir
    };
    let volume = (!has_own || items.iter().any(is_anonymous)).then(|| format!("{name}-guarded"));
    items.retain(|it| !is_anonymous(it));
    items.extend(volume.iter().map(|it| Yaml::from(format!("{it}:{dir}"))));
    items.push(format!("{INSTALLER}:{FOLDER}:ro").into());
    if !mounts.iter().any(|it| it.target == SOCKET) {
        items.push(format!("{SOCKET}:{SOCKET}").into());
    }
    service.set("volumes", Yaml::List(items));
    Ok(volume)
}

/// The output gate of `--commit-on reply` creates a network, and reads its packets.
fn allow_output_gate(service: &mut Yaml, flags: &Flags) {
    if flags.get("commit-on").and_then(Option::as_deref) == Some("reply") {
        for capability in ["NET_ADMIN", "NET_RAW"] {
            service.entry("cap_add").add(capability);
        }
    }
}

fn set_privileges(service: &mut Yaml, name: &str, changes_user: bool, warnings: &mut Vec<String>) {
    service.set("user", "0:0");
    let lists = |service: &Yaml, key: &str, wanted: &str| {
        let names = service
            .get(key)
            .scalars()
            .into_iter()
            .map(str::to_ascii_uppercase);
        Vec::from_iter(names)
            .iter()
            .any(|it| it.trim_start_matches("CAP_") == wanted)
    };
    // Docker grants these by default. Guard uses them for its cache, and to signal a program of another user.
    let mut needed = vec!["DAC_OVERRIDE", "KILL"];
    if changes_user {
        needed.extend(["SETGID", "SETUID"]);
    }
    needed.retain(|it| lists(service, "cap_drop", it) || lists(service, "cap_drop", "ALL"));
    needed.retain(|it| !lists(service, "cap_add", it));
    if !needed.is_empty() && !changes_user {
        warnings.push(format!(
            "{name}: guard needs {}, so the program has them too",
            needed.join(", ")
        ));
    }
    for capability in needed.into_iter().chain(["SYS_ADMIN"]) {
        service.entry("cap_add").add(capability);
    }
    if !service
        .get("devices")
        .scalars()
        .iter()
        .any(|it| it.starts_with("/dev/fuse"))
    {
        service.entry("devices").add("/dev/fuse");
    }
    // Docker's AppArmor profile forbids mounts. A profile of the user's own may allow them.
    if !service
        .get("security_opt")
        .scalars()
        .iter()
        .any(|it| it.starts_with("apparmor"))
    {
        service.entry("security_opt").add("apparmor:unconfined");
    }
}

/// Copies the image's HEALTHCHECK to a service that has none. Docker still takes the intervals from the image.
fn inherit_check(
    service: &mut Yaml,
    name: &str,
    start: &Start,
    services: &Yaml,
    warnings: &mut Vec<String>,
) {
    let own = service.get("healthcheck");
    if !own.get("test").scalars().is_empty() || own.get("disable").is_true() {
        return;
    }
    let waits = |other: &Yaml| {
        other.get("depends_on").get(name).get("condition").text() == Some("service_healthy")
    };
    match &start.check {
        // A single word is NONE.
        Some(test) if test.len() > 1 => service.entry("healthcheck").set("test", Yaml::list(test.clone())),
        None if services.entries().iter().any(|it| waits(&it.1)) => warnings.push(format!(
            "{name}: Docker does not have the image, so guard's health check replaces the image's. It also passes while \
             the program is not running. Add a `healthcheck`, because another service waits for it"
        )),
        _ => {}
    }
}

/// A service's own check stays, because others may wait for it. It would fail on a standby, where they must start too.
fn set_health(
    service: &mut Yaml,
    binary: &str,
    address: SocketAddr,
    as_user: &[String],
) -> Result<()> {
    let check = service.entry("healthcheck");
    let own = match check.get("test").scalars()[..] {
        ["NONE"] => return Ok(()),
        [] if check.get("disable").is_true() => return Ok(()),
        [] => Vec::new(),
        ["CMD", ref words @ ..] => words.iter().map(|it| (*it).to_owned()).collect(),
        [script] | ["CMD-SHELL", script] => ["/bin/sh", "-c", script].map(str::to_owned).into(),
        _ => bail!("its healthcheck has an unknown form. Start the list with CMD or CMD-SHELL"),
    };
    let address = match address.ip().is_unspecified() {
        true => format!("127.0.0.1:{}", address.port()),
        false => address.to_string(),
    };
    let mut test = Vec::from(["CMD", binary, "guard", "health", &address].map(str::to_owned));
    if !own.is_empty() {
        test.extend([&["--".to_owned()], as_user, &own].concat());
    }
    check.set("test", Yaml::list(test));
    Ok(())
}

fn depend(service: &mut Yaml, other: &str, condition: &str) {
    let until = |condition: &str| Yaml::map([("condition", condition.into())]);
    let dependencies = service.entry("depends_on");
    if let Yaml::List(names) = dependencies {
        let names = names.iter().filter_map(Yaml::text);
        *dependencies = Yaml::Map(
            names
                .map(|it| (it.to_owned(), until("service_started")))
                .collect(),
        );
    }
    dependencies.set(other, until(condition));
}
