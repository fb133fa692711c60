//! The settings that authenticate the nodes' variables.

use super::section::Section;
use synod_attest::variables::{self, Hashes};

#[derive(Clone, Default)]
pub(crate) struct Variables {
    /// `None` turns the check on for a new cluster, and for an existing one at its next upgrade.
    pub is_wanted: Option<bool>,
    /// The hashes of the secrets of operators who start their own nodes.
    pub operator_hashes: Vec<String>,
    /// This deployment's secret, once it is loaded. `None` if the nodes do not check their variables.
    pub secret: Option<String>,
}

impl Variables {
    pub(super) fn read(top: &mut Section<'_>) -> Self {
        let hashes = |text: &str| match text {
            "" => Ok(Vec::new()),
            _ => text.parse().map(Hashes::into_vec),
        };
        Self {
            is_wanted: top.optional("authenticate-variables", synod_input::boolean),
            operator_hashes: top.optional("operator-hashes", hashes).unwrap_or_default(),
            secret: None,
        }
    }

    pub(crate) fn own_hash(&self) -> Option<String> {
        self.secret.as_deref().map(variables::hash)
    }

    /// The value of the nodes' option. It is sorted, so that another order in the file is no upgrade.
    pub(crate) fn hashes(&self) -> Option<serde_json::Value> {
        let mut all = std::collections::BTreeSet::from([self.own_hash()?]);
        all.extend(self.operator_hashes.iter().cloned());
        Some(all.into_iter().collect())
    }
}
