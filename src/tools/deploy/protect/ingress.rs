//! Checks the services that run dstack-ingress, which gives an application a custom domain. The facts are from
//! `custom-domain/dstack-ingress/scripts` in Dstack-TEE/dstack-examples.

use super::dotenv::Values;
use super::interpolation::Interpolation;
use super::notes::Notes;
use crate::Published;
use std::collections::BTreeMap;
use synod_audit::compose::application::DEVELOPMENT_CHAIN;
use synod_compose::files::Files;
use synod_compose::settings::Storage;
use synod_compose::syntax::{self, Mount, Source};
use synod_compose::{Application, Yaml};

/// The custom domains of each published port.
pub(crate) type Domains = BTreeMap<u16, Vec<String>>;

const IMAGE: &str = "dstack-ingress";
/// The first version that serves a stored certificate before it renews anything.
const VERSION_MIN: (u32, u32) = (2, 8);
/// It has the certificates, and the account that the domain's CAA record names.
const CERTIFICATES: &str = "/etc/letsencrypt";
/// No DNS provider has a name with this ending (RFC 6761).
const RESERVED: &str = ".test";

/// Reports what would break a domain, and returns the domains. It reads private values, so the audit cannot do this.
pub(super) fn check(
    application: &Application,
    files: &Files,
    values: &Values,
    deployment: &Published,
    notes: &mut Notes,
) -> Domains {
    let is_simulated = deployment.flag("chain-id") == Some(&DEVELOPMENT_CHAIN.to_string());
    let (mut file, mut domains) = (application.file.clone(), Domains::new());
    files.add_environments(&mut file);
    let services = file.get("services").entries().iter();
    for (name, service) in services.filter(|it| is_ingress(&it.1)) {
        let value = |key| variable(service, key, values).unwrap_or_default();
        let mut refuse = |why: &str| notes.problems.push(format!("{name}: {why}"));
        if value("CHALLENGE_TYPE") == "tls-alpn-01" {
            refuse(
                "tls-alpn-01 ties the domain to one copy, so a failover would cut it off. Remove CHALLENGE_TYPE, and \
                 give it the token of your DNS provider (docs/applications/address.md)",
            );
        }
        if version(service).is_some_and(|it| it < VERSION_MIN) {
            refuse(
                "before version 2.8 it does not listen until your DNS provider answers, so an expired token would end \
                 the site at the next failover. Use version 2.9",
            );
        }
        if !keeps_certificates(application, service) {
            refuse(&format!(
                "each failover would order a new certificate, until the authority refuses. Mount a protected volume \
                 at {CERTIFICATES}"
            ));
        }
        let listed = format!("{} {}", value("DOMAIN"), value("DOMAINS")).replace(',', " ");
        let own = Vec::from_iter(listed.split_whitespace().map(str::to_owned));
        if is_simulated && own.iter().any(|it| !it.ends_with(RESERVED)) {
            refuse(
                "it would point your domain's DNS records at a simulated application. Leave it out here with \
                 `profiles`, and publish the port of the service behind it",
            );
        }
        // Its TXT record names the port on which it listens, and the gateway connects to that port of the guest.
        let port = value("PORT").parse().unwrap_or(443);
        let mut ports = application.ports.iter();
        if !ports.any(|it| it.service == *name && it.public == port && it.target == port) {
            refuse(&format!(
                "the gateway connects to port {port} for its domain. Add \"{port}:{port}\" to its `ports`"
            ));
        } else if application.settings.tls.contains(&port) {
            refuse(&format!(
                "it ends TLS itself. Remove {port} from `tls` in x-synod"
            ));
        }
        domains.extend((!own.is_empty()).then_some((port, own)));
    }
    domains
}

fn is_ingress(service: &Yaml) -> bool {
    let image = service.get("image").text().unwrap_or_default();
    let last = image.rsplit('/').next().unwrap_or_default();
    last.split([':', '@']).next() == Some(IMAGE)
}

/// `None` if the image's tag is no version.
fn version(service: &Yaml) -> Option<(u32, u32)> {
    let name = service.get("image").text()?.split('@').next()?;
    let mut numbers = name
        .rsplit_once(':')?
        .1
        .trim_start_matches('v')
        .split(['.', '-']);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

/// The value that the service gets, as far as this machine knows it.
fn variable(service: &Yaml, name: &str, values: &Values) -> Option<String> {
    let lookup = |name: &str| values.get(name).unwrap_or_default();
    let mut entries = syntax::environment(service).into_iter();
    match entries.rfind(|it| it.0 == name)?.1 {
        Some(text) => Interpolation::new(&lookup).expand(text).ok(),
        None => lookup(name),
    }
}

fn keeps_certificates(application: &Application, service: &Yaml) -> bool {
    Mount::all(service).iter().any(|mount| {
        let mut local = application.volumes_with(Storage::Local);
        mount.target == CERTIFICATES
            && matches!(&mount.source, Source::Volume(name) if !local.any(|it| it == name))
    })
}
