//! The variables of a whole application, and those that guard supplies.

use crate::settings::Settings;
use crate::syntax;
use crate::yaml::Yaml;
use std::collections::BTreeSet;

pub const APP_ID: &str = "DSTACK_APP_ID";
/// The app id, a dot, and the gateway's domain.
pub const APP_DOMAIN: &str = "DSTACK_APP_DOMAIN";
pub const GATEWAY_DOMAIN: &str = "DSTACK_GATEWAY_DOMAIN";
/// Guard supplies these.
pub const SUPPLIED: [&str; 3] = [APP_ID, APP_DOMAIN, GATEWAY_DOMAIN];
/// The user name, the password and the address of a private registry, as on Phala Cloud. Only guard gets them.
pub const REGISTRY_LOGIN: [&str; 3] = [
    "DSTACK_DOCKER_USERNAME",
    "DSTACK_DOCKER_PASSWORD",
    "DSTACK_DOCKER_REGISTRY",
];

/// Every variable that Docker Compose reads for this file.
pub fn used(file: &Yaml) -> BTreeSet<String> {
    let mut names = Vec::from_iter(file.scalars().into_iter().flat_map(syntax::variables));
    for (_, service) in file.get("services").entries() {
        let passed_on = syntax::environment(service)
            .into_iter()
            .filter(|it| it.1.is_none());
        names.extend(passed_on.map(|it| it.0));
    }
    for section in ["configs", "secrets"] {
        names.extend(
            file.get(section)
                .entries()
                .iter()
                .filter_map(|it| it.1.get("environment").text()),
        );
    }
    names.into_iter().map(str::to_owned).collect()
}

/// The variables that guard cannot supply. They include the gateway's domain if the file needs it, but does not fix it.
pub(crate) fn needed(file: &Yaml, settings: &Settings) -> BTreeSet<String> {
    let mut names = used(file);
    names.remove(APP_ID);
    let uses_domain = names.remove(APP_DOMAIN) | names.remove(GATEWAY_DOMAIN);
    if (uses_domain || settings.needs_gateway_domain) && settings.gateway_domain.is_none() {
        names.insert(GATEWAY_DOMAIN.to_owned());
    }
    names
}

/// The values that Phala Cloud's pre-launch script would export. `app_id` is hex without `0x`.
pub fn supplied(app_id: &str, gateway_domain: Option<&str>) -> Vec<(&'static str, String)> {
    let mut values = vec![(APP_ID, app_id.to_owned())];
    if let Some(domain) = gateway_domain {
        values.extend([
            (GATEWAY_DOMAIN, domain.to_owned()),
            (APP_DOMAIN, format!("{app_id}.{domain}")),
        ]);
    }
    values
}
