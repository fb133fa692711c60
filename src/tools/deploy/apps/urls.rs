//! The URLs of an application's ports, and the rule that one URL reaches every copy.
//!
//! For an app id, a dstack gateway connects to some of the app's CVMs behind it, and keeps the first that accepts
//! (`select_top_n_hosts` in dstack-gateway). Only the serving copy accepts. A gateway of another domain does not know
//! that CVM.

use super::state::Application;
use crate::address::AppAddress;
use crate::file::Kind;
use anyhow::{Result, bail};
use std::collections::BTreeMap;
use synod_command::output::warn;
use synod_compose::Port;

/// The default of the gateway's `connect_top_n`.
const COPIES_PER_GATEWAY_MAX: usize = 3;
const HTTPS_PORT: u16 = 443;
const ADVICE: &str = "Choose at most three hosts with the same `gateway`. If your clients try one URL after another, \
                      write several-urls = true (docs/applications/address.md)";

/// Says why one URL cannot reach all copies, given the gateway of each.
fn obstacle<'a>(gateways: impl Iterator<Item = &'a String>) -> Option<String> {
    let mut names = Vec::from_iter(gateways.map(String::as_str));
    let copies = names.len();
    names.sort_unstable();
    names.dedup();
    if names.len() > 1 {
        return Some(format!(
            "its copies are behind different gateways ({})",
            names.join(", ")
        ));
    }
    (copies > COPIES_PER_GATEWAY_MAX)
        .then(|| format!("it has {copies} copies, and a gateway tries only three"))
}

/// Refuses hosts that one URL cannot reach. Copies that are placed so already get only a warning, because a refusal
/// would block their repair.
pub(super) fn check_placement(application: &Application<'_>) -> Result<()> {
    let (app, compose) = (application.app, &application.draft.application);
    // `synod connect` asks every gateway.
    let mut ports = compose.ports.iter().map(|it| it.public);
    let port = ports.find(|it| !compose.settings.tls.contains(it));
    let why = obstacle(app.hosts.values().map(|it| &it.gateway));
    let Some((port, why)) = port.zip(why).filter(|_| !app.has_several_urls) else {
        return Ok(());
    };
    let fault =
        format!("the URL of port {port} would stop working after a failover, because {why}");
    let deployed = AppAddress::read(&application.folder.path).unwrap_or_default();
    let copies = deployed.unwrap_or_default().copies;
    if obstacle(copies.values().map(|it| &it.gateway)).is_none() {
        bail!("{fault}. {ADVICE}");
    }
    warn(&format!("warning: [app.{}]: {fault}. {ADVICE}", app.name));
    Ok(())
}

/// The URLs of a port on which guard does not end TLS.
pub(super) fn of_port(
    application: &Application<'_>,
    address: &AppAddress,
    port: &Port,
) -> Vec<String> {
    let draft = &application.draft;
    if let Some(domains) = draft.domains.get(&port.public) {
        return Vec::from_iter(domains.iter().map(|it| format!("https://{it}")));
    }
    // With an `s` after the port, the gateway passes TLS through.
    let (scheme, suffix) = if draft.application.settings.own_tls.contains(&port.public) {
        ("tls", "s")
    } else if port.target == HTTPS_PORT {
        ("https", "s")
    } else if application.spec.provider == Kind::Simulator {
        ("http", "")
    } else {
        ("https", "")
    };
    let url = |(id, gateway)| format!("{scheme}://{id}-{}{suffix}.{gateway}", port.public);
    Vec::from_iter(routes(address).into_iter().map(url))
}

/// The ids and gateways that together reach every copy.
fn routes(address: &AppAddress) -> Vec<(&str, &str)> {
    let mut instances = BTreeMap::<&str, Vec<&str>>::new();
    for copy in address.copies.values() {
        let ids = instances.entry(&copy.gateway).or_default();
        ids.extend(copy.instance_id.as_deref());
    }
    let mut routes = Vec::new();
    for (gateway, mut ids) in instances {
        if ids.len() <= COPIES_PER_GATEWAY_MAX {
            ids = vec![&address.app_id];
        }
        routes.extend(ids.iter().map(|it| (it.trim_start_matches("0x"), gateway)));
    }
    routes
}

#[test]
fn one_url_reaches_up_to_three_copies_behind_one_gateway() {
    for (gateways, expected) in [
        ("a", "app.a"),
        ("a a a", "app.a"),
        ("a b a", "app.a app.b"),
        ("a a a a", "0.a 1.a 2.a 3.a"),
    ] {
        let copy = |(number, gateway): (usize, &str)| {
            let copy = crate::address::CopyAddress {
                gateway: gateway.to_owned(),
                instance_id: Some(format!("0x{number}")),
            };
            (number.to_string(), copy)
        };
        let address = AppAddress {
            app_id: "0xapp".to_owned(),
            copies: gateways.split(' ').enumerate().map(copy).collect(),
            ..AppAddress::default()
        };
        let names = Vec::from_iter(routes(&address).iter().map(|it| [it.0, it.1].join(".")));
        assert_eq!(names.join(" "), expected);
        let why = obstacle(address.copies.values().map(|it| &it.gateway));
        assert_eq!(why.is_some(), names.len() > 1, "{gateways}");
    }
}
