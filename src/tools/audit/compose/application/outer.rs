//! The measured Docker Compose file of a whole application. It has the installer, and one service in which guard runs
//! the user's file, the *inner* one. `synod compose protect` writes this, and the audit writes it again and compares.

use super::client::{self, Flags};
use super::layout::{self, FOLDER, INSTALLED, INSTALLER, SOCKET};
use anyhow::{Context, Result, ensure};
use std::net::SocketAddr;
use synod_compose::variables::{GATEWAY_DOMAIN, REGISTRY_LOGIN};
use synod_compose::{Application, Yaml, files, networks, paths};

pub const SERVICE: &str = "application";
/// The volume beneath guard's mount.
pub const CACHE: &str = "synod-cache";
/// Guard's network. Docker Compose would keep the subnet of an existing `default`.
pub const NETWORK: &str = "guard";
const ENGINE: &str = "synod-engine";
/// dstack's unit for the application has systemd's default of 90 s.
const STOP_GRACE_PERIOD: &str = "80s";

/// `flags` has the text of `application` as `compose`.
pub fn file(application: &Application, synod_image: &str, flags: Flags) -> Result<Yaml> {
    networks::refuse_overlaps(&application.file)?;
    let mut file = first_layout(application, synod_image, flags)?;
    let pool = Yaml::map([("subnet", networks::GUARD_SUBNET.into())]);
    let network = file.entry("networks").entry(NETWORK);
    network.entry("ipam").set("config", Yaml::list([pool]));
    let service = file.entry("services").entry(SERVICE);
    service.set("networks", Yaml::list([NETWORK]));
    for name in REGISTRY_LOGIN {
        ensure!(
            !application.variables.contains(name),
            "no service may read {name}, with which guard pulls the images. Use a variable of another name"
        );
        service.entry("environment").entry(name);
    }
    Ok(file)
}

/// The file as release 0.5.0 wrote it, with neither a network nor a registry's login.
pub(super) fn first_layout(
    application: &Application,
    synod_image: &str,
    mut flags: Flags,
) -> Result<Yaml> {
    let engine = application
        .settings
        .engine
        .as_deref()
        .context("x-synod names no `engine`. Add Docker's dind image")?;
    let health = health_port(application, &flags)?;
    let binary = layout::binary(synod_image);
    let mut service = Yaml::map([("image", engine.into())]);
    // Without a value, a variable stays unset unless dstack has it. The application's own values are among the files.
    application
        .variables
        .iter()
        .map(String::as_str)
        .filter(|it| *it == GATEWAY_DOMAIN)
        .chain(
            files::VARIABLES
                .into_iter()
                .filter(|_| !application.settings.files.is_empty()),
        )
        .for_each(|name| _ = service.entry("environment").entry(name));
    client::set_variables(&mut service, "SYNOD_GUARD", &mut flags);
    let ports = application.ports.iter().map(|it| it.public).chain([health]);
    let mut mounts = vec![
        format!("{INSTALLER}:{FOLDER}:ro"),
        format!("{SOCKET}:{SOCKET}"),
        format!("{CACHE}:{}", paths::DIR),
        format!("{ENGINE}:{}", paths::ENGINE),
    ];
    for (index, it) in application.guest_paths.iter().enumerate() {
        let mode = if it.is_read_only { "ro" } else { "rw" };
        mounts.push(format!("{}:{}:{mode}", it.path, paths::guest(index)));
    }
    let check = [
        "CMD",
        &binary,
        "guard",
        "health",
        &format!("127.0.0.1:{health}"),
    ];
    let entrypoint = [binary.clone(), "guard".to_owned()]
        .into_iter()
        .chain(client::words(&flags));
    for (key, value) in [
        ("ports", Yaml::list(ports.map(|it| format!("{it}:{it}")))),
        ("volumes", Yaml::list(mounts)),
        // The private engine needs this. Its services do not get it.
        ("privileged", true.into()),
        ("user", "0:0".into()),
        ("healthcheck", Yaml::map([("test", Yaml::list(check))])),
        (
            "depends_on",
            Yaml::map([(INSTALLER, Yaml::map([("condition", INSTALLED.into())]))]),
        ),
        ("restart", "always".into()),
        ("stop_grace_period", STOP_GRACE_PERIOD.into()),
        ("entrypoint", Yaml::list(entrypoint)),
    ] {
        service.set(key, value);
    }
    Ok(Yaml::map([
        (
            "services",
            Yaml::map([
                (INSTALLER, layout::installer(synod_image)),
                (SERVICE, service),
            ]),
        ),
        (
            "volumes",
            Yaml::map([INSTALLER, CACHE, ENGINE].map(|it| (it, Yaml::Null))),
        ),
    ]))
}

fn health_port(application: &Application, flags: &Flags) -> Result<u16> {
    let address = flags
        .get("health")
        .and_then(|it| it.as_deref()?.parse::<SocketAddr>().ok());
    let address = address.filter(|it| it.ip().is_unspecified() && it.port() != 0);
    let port = address
        .context("--health must be reachable for approvals. Write 0.0.0.0:PORT")?
        .port();
    ensure!(
        application
            .ports
            .iter()
            .all(|it| it.public != port && it.private != port),
        "the application already uses port {port}. Give guard another one with `-- --health 0.0.0.0:PORT`"
    );
    Ok(port)
}
