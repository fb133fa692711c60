//! What each service of a file waits for before it starts.

use crate::yaml::Yaml;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    Started,
    Healthy,
    /// It has exited with code 0.
    Completed,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Dependency {
    pub service: String,
    pub condition: Condition,
    /// Otherwise the wait also ends when that service fails.
    pub is_required: bool,
}

/// The dependencies of every service, by its name.
pub struct Dependencies(BTreeMap<String, Vec<Dependency>>);

impl Dependencies {
    pub fn read(file: &Yaml) -> Self {
        let services = file.get("services").entries();
        let known = |(name, service): &(String, Yaml)| {
            let mut all = of(service);
            all.retain(|it| services.iter().any(|other| other.0 == it.service));
            (name.clone(), all)
        };
        Self(services.iter().map(known).collect())
    }

    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }

    pub fn of(&self, service: &str) -> &[Dependency] {
        self.0.get(service).map_or(&[], Vec::as_slice)
    }

    /// The services for whose success another one waits.
    pub fn awaited(&self) -> impl Iterator<Item = &str> {
        let all = self.0.values().flatten();
        let awaited = all.filter(|it| it.condition == Condition::Completed);
        awaited.map(|it| it.service.as_str())
    }

    /// The service, and all on which it depends directly or through others.
    pub fn closure<'a>(&'a self, service: &'a str) -> BTreeSet<&'a str> {
        let (mut found, mut open) = (BTreeSet::new(), vec![service]);
        while let Some(name) = open.pop() {
            if found.insert(name) {
                open.extend(self.of(name).iter().map(|it| it.service.as_str()));
            }
        }
        found
    }
}

/// Like Docker Compose, it also counts links, shared volumes and shared namespaces.
fn of(service: &Yaml) -> Vec<Dependency> {
    let mapped = service.get("depends_on").entries().iter();
    let mut all = Vec::from_iter(mapped.map(|(name, it)| Dependency {
        service: name.clone(),
        condition: match it.get("condition").text() {
            Some("service_healthy") => Condition::Healthy,
            Some("service_completed_successfully") => Condition::Completed,
            _ => Condition::Started,
        },
        is_required: it.get("required").is_null() || it.get("required").is_true(),
    }));
    let listed = ["depends_on", "links", "volumes_from"]
        .into_iter()
        .flat_map(|key| service.get(key).items())
        .filter_map(|it| it.text()?.split(':').next());
    let shared = ["network_mode", "ipc", "pid"]
        .into_iter()
        .filter_map(|key| service.get(key).text()?.strip_prefix("service:"));
    for name in listed.chain(shared) {
        if all.iter().all(|it| it.service != name) {
            all.push(Dependency {
                service: name.to_owned(),
                condition: Condition::Started,
                is_required: true,
            });
        }
    }
    all
}

#[test]
fn every_kind_of_reference_is_a_dependency() {
    let text = "services:
  proxy: {depends_on: [web], network_mode: 'service:vpn'}
  web: {depends_on: {db: {condition: service_healthy}, gone: {required: false}}, links: ['db:sql', 'cache:redis']}
  side: {volumes_from: ['web:ro']}
  db:
  cache:
  vpn:";
    let all = Dependencies::read(&Yaml::parse(text).unwrap());
    assert_eq!(
        Vec::from_iter(all.closure("proxy")),
        ["cache", "db", "proxy", "vpn", "web"]
    );
    assert_eq!(all.closure("side").len(), 4);
    let conditions = Vec::from_iter(all.of("web").iter().map(|it| it.condition));
    assert_eq!(conditions, [Condition::Healthy, Condition::Started]);
}
