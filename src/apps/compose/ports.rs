//! The ports that an application publishes. Guard listens on them, and forwards to ports of its own loopback.

use crate::servers::Server;
use crate::settings::{KEY, Settings};
use crate::yaml::Yaml;
use anyhow::{Context, Result, bail, ensure};
use std::ops::RangeInclusive;

const PORTS_MAX: usize = 256;
/// Below the range from which Linux takes the ports of outgoing connections.
const FIRST_PRIVATE: u16 = 20_000;
/// The usual ports of MySQL, PostgreSQL, Redis and MongoDB.
const DATABASE_PORTS: [u16; 4] = [3306, 5432, 6379, 27017];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Port {
    pub service: String,
    /// Where guard listens.
    pub public: u16,
    /// Where the private engine publishes it, on guard's loopback.
    pub private: u16,
    /// Where the service listens.
    pub target: u16,
}

pub(crate) fn read(file: &Yaml, warnings: &mut Vec<String>) -> Result<Vec<Port>> {
    let mut ports: Vec<Port> = Vec::new();
    for (name, service) in file.get("services").entries() {
        for item in service.get("ports").items() {
            let place = || format!("{name}: port {}", describe(item));
            let pairs = pairs(item).with_context(place)?;
            if pairs.is_empty() {
                warnings.push(format!(
                    "{} stays private. To publish it, write PUBLISHED:TARGET",
                    place()
                ));
            }
            for (public, target) in pairs {
                match ports.iter().find(|it| it.public == public) {
                    // IPv4 and IPv6 can have an item each.
                    Some(same) if same.service == *name && same.target == target => continue,
                    Some(other) => bail!(
                        "{name}: {} already publishes port {public}. Choose another",
                        other.service
                    ),
                    None => ports.push(Port {
                        service: name.clone(),
                        public,
                        private: 0,
                        target,
                    }),
                }
                ensure!(
                    ports.len() <= PORTS_MAX,
                    "the file publishes more than {PORTS_MAX} ports. Publish fewer"
                );
            }
        }
    }
    let taken = Vec::from_iter(ports.iter().map(|it| it.public));
    let free = (FIRST_PRIVATE..).filter(|it| !taken.contains(it));
    for (port, private) in ports.iter_mut().zip(free) {
        port.private = private;
    }
    Ok(ports)
}

/// Checks the ports on which guard is to end TLS. A gateway routes only connections that begin with it.
pub(crate) fn check_tls(ports: &[Port], settings: &Settings) -> Result<()> {
    let (tls, own) = (&settings.tls, &settings.own_tls);
    for (key, listed) in [("tls", tls), ("own-tls", own)] {
        if let Some(port) = listed
            .iter()
            .find(|port| ports.iter().all(|it| it.public != **port))
        {
            bail!(
                "{KEY}: {key}: no service publishes port {port}. Write the number before the colon in `ports`"
            );
        }
    }
    if let Some(port) = tls.intersection(own).next() {
        bail!("{KEY}: port {port} is in both `tls` and `own-tls`. Remove it from one");
    }
    for Port {
        service, public, ..
    } in ports.iter().filter(|it| !tls.contains(&it.public))
    {
        let is_twin = |it: &Port| {
            tls.contains(&it.public)
                && ports.iter().any(|own| {
                    own.public == *public && own.service == it.service && own.target == it.target
                })
        };
        ensure!(
            !ports.iter().any(is_twin),
            "{service}: port {public} would offer the same service without TLS. Remove it, or add it to `tls` in {KEY}"
        );
    }
    Ok(())
}

/// The published ports of databases that are in neither `tls` nor `own-tls`, each with its service.
/// A service without a preset counts as a database on each of the usual ports that it listens on.
pub fn without_tls(file: &Yaml, settings: &Settings) -> Vec<(String, u16)> {
    let (servers, mut found) = (Server::all(file, settings), Vec::new());
    for (name, service) in file.get("services").entries() {
        let has_preset = servers.iter().any(|it| it.name == name);
        let items = service.get("ports").items().iter();
        let published = items
            .flat_map(|it| pairs(it).unwrap_or_default())
            .filter(|(_, target)| has_preset || DATABASE_PORTS.contains(target))
            .map(|(public, _)| public);
        let plain =
            published.filter(|it| !settings.tls.contains(it) && !settings.own_tls.contains(it));
        found.extend(plain.map(|it| (name.clone(), it)));
    }
    found.dedup();
    found
}

/// The published and the target ports of an item, whose short form is `[[IP:]PUBLISHED:]TARGET[/PROTOCOL]`. There are
/// none if it names a loopback address or leaves the port to chance, because no client of the gateway could use it.
pub fn pairs(item: &Yaml) -> Result<Vec<(u16, u16)>> {
    ensure!(
        item.scalars().iter().all(|it| !it.contains('$')),
        "it uses a variable, which the host can set. Write a literal value"
    );
    let field = |name| item.get(name).text().unwrap_or_default();
    let (address, published, target, protocol) = match item.text() {
        Some(text) => {
            let (ports, protocol) = text.split_once('/').unwrap_or((text, ""));
            let mut parts = ports.rsplitn(3, ':');
            let mut next = || parts.next().unwrap_or_default();
            let (target, published) = (next(), next());
            (next(), published, target, protocol)
        }
        None => (
            field("host_ip"),
            field("published"),
            field("target"),
            field("protocol"),
        ),
    };
    let (address, targets) = (address.trim_matches(['[', ']']), range(target)?);
    if ["", "0"].contains(&published) || address.starts_with("127.") || address == "::1" {
        return Ok(Vec::new());
    }
    ensure!(
        protocol.is_empty() || protocol.eq_ignore_ascii_case("tcp"),
        "guard and dstack's gateway forward only TCP. Remove this port"
    );
    ensure!(
        ["", "0.0.0.0", "::"].contains(&address),
        "guard listens on all addresses. Remove {address}"
    );
    let published = range(published)?;
    ensure!(
        published.len() == targets.len(),
        "the two ranges differ in length. Publish one port for each target"
    );
    Ok(published.zip(targets).collect())
}

/// An item of `ports` in the short form.
pub fn describe(item: &Yaml) -> String {
    let fields = ["host_ip", "published", "target"].map(|it| item.get(it).text());
    let ports =
        Vec::from_iter(item.text().into_iter().chain(fields.into_iter().flatten())).join(":");
    match item.get("protocol").text() {
        Some(protocol) => format!("{ports}/{protocol}"),
        None => ports,
    }
}

fn range(text: &str) -> Result<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    match (first.parse(), last.parse()) {
        (Ok(first @ 1..), Ok(last)) if first <= last => Ok(first..=last),
        _ => bail!(
            "{text:?} is not a port. Write a number from 1 to 65535, or a range such as 8000-8010"
        ),
    }
}
