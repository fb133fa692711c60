//! What the runner tells guard. The health port shows the reasons to everybody, so they never quote a service's output.

use crate::copy::status::Readiness;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::{fs, io};
use synod_api::types::ServiceOutcomes;

const FILE: &str = "/run/synod/report.json";
const DRAFT: &str = "/run/synod/report.new";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Report {
    pub readiness: Readiness,
    /// The public ports that may accept connections.
    pub ports: BTreeSet<u16>,
    /// What is wrong with services, apart from the reason of the readiness.
    pub conditions: Vec<String>,
    pub services: ServiceOutcomes,
}

impl Report {
    pub(super) fn starting(reason: impl Into<String>) -> Self {
        Self {
            readiness: Readiness::Starting(reason.into()),
            ports: BTreeSet::new(),
            conditions: Vec::new(),
            services: ServiceOutcomes::default(),
        }
    }

    pub(crate) fn read() -> Self {
        let found = fs::read(FILE)
            .ok()
            .and_then(|it| serde_json::from_slice(&it).ok());
        found.unwrap_or_else(|| Self::starting(""))
    }

    /// Replaces the last report, and logs a change.
    pub(super) fn publish(&self) -> io::Result<()> {
        let last = Self::read();
        if last == *self {
            return Ok(());
        }
        match &self.readiness {
            same if *same == last.readiness => {}
            Readiness::Up => tracing::info!("the application is up"),
            Readiness::Starting(reason) | Readiness::Unhealthy(reason) if !reason.is_empty() => {
                tracing::info!("{reason}")
            }
            Readiness::Starting(_) | Readiness::Unhealthy(_) => {}
        }
        let is_new = |it: &&String| !last.conditions.contains(it);
        let new = self.conditions.iter().filter(is_new);
        new.for_each(|it| tracing::warn!("{it}"));
        fs::write(DRAFT, serde_json::to_vec(self)?)?;
        fs::rename(DRAFT, FILE)
    }
}
