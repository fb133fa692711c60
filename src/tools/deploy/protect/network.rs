//! Guard's network: its way to the cluster, and the port of its health server.

use anyhow::{Result, bail, ensure};
use std::net::SocketAddr;
use synod_audit::compose::application::Yaml;

/// Fails if guard in the service `name` could not reach the cluster, or not get its port.
pub(super) fn check(file: &Yaml, name: &str, health: SocketAddr) -> Result<()> {
    let service = file.get("services").get(name);
    let mode = service.get("network_mode").text();
    let mut networks = match service.get("networks") {
        Yaml::Map(entries) => Vec::from_iter(entries.iter().map(|it| it.0.as_str())),
        list => list.scalars(),
    };
    if networks.is_empty() {
        networks.push("default");
    }
    let is_internal = |network: &str| file.get("networks").get(network).get("internal").is_true();
    ensure!(
        mode.is_some() || !networks.into_iter().all(is_internal),
        "guard must reach the cluster, but the service has only internal networks. Add one without `internal: true`"
    );
    let is_private = health.ip().is_loopback() || mode.is_some_and(|it| it.contains(':'));
    if is_private && mode != Some("host") {
        return Ok(());
    }
    let port = health.port();
    for (other, service) in file.get("services").entries() {
        ensure!(
            other == name
                || !service
                    .get("ports")
                    .items()
                    .iter()
                    .any(|it| publishes(it, port)),
            "the service {other} already publishes port {port}. Give guard another one with `-- --health 0.0.0.0:PORT`"
        );
    }
    Ok(())
}

/// Whether an item of `ports` takes this TCP port of the guest. The short form is `[IP:]PUBLISHED:TARGET[/PROTOCOL]`.
fn publishes(item: &Yaml, port: u16) -> bool {
    let (published, is_udp) = match item.text() {
        Some(text) => (text.rsplit(':').nth(1), text.ends_with("/udp")),
        None => (
            item.get("published").text(),
            item.get("protocol").text() == Some("udp"),
        ),
    };
    let published = published.unwrap_or_default();
    let (first, last) = published.split_once('-').unwrap_or((published, published));
    match (first.parse::<u16>(), last.parse::<u16>()) {
        (Ok(first), Ok(last)) => !is_udp && (first..=last).contains(&port),
        _ => false,
    }
}

/// The owner cannot put a file into a CVM, so an approval for a running guard has to arrive on this port.
pub(super) fn publish(
    service: &mut Yaml,
    name: &str,
    address: SocketAddr,
    warnings: &mut Vec<String>,
) -> Result<()> {
    let port = address.port();
    match service.get("network_mode").text() {
        Some("none") => bail!("guard must reach the cluster. Remove `network_mode: none`"),
        Some("host") => {}
        _ if address.ip().is_loopback() => {}
        Some(mode) if mode.contains(':') => {
            warnings.push(format!(
                "{name}: publish port {port} in {mode}, so that guard can receive approvals"
            ));
        }
        _ => service.entry("ports").add(format!("{port}:{port}")),
    }
    Ok(())
}
