//! Options that exist for development on simulators, and are refused where something is at stake.

use super::resolver::{Resolver, Value};
use crate::config::simulator::{DEVELOPMENT_CHAIN, NodeName};

impl Resolver<'_> {
    pub(super) fn node_name(&mut self, chain_id: Option<u64>) -> Option<NodeName> {
        let value = self.optional("node-name")?;
        let name = value.text.parse().ok();
        if name.is_none() {
            let expected = "1 to 32 letters, digits or dashes";
            self.fault(&value, expected, "use a name such as node2");
        }
        self.development_only(&value, chain_id);
        name
    }

    pub(super) fn insecure(&mut self, chain_id: Option<u64>) -> bool {
        let said = self.flag("insecure-unattested-peers");
        if let Some(value) = &said {
            self.development_only(value, chain_id);
        }
        said.is_some()
    }

    /// The value and its origin, if it is true.
    pub(super) fn flag(&mut self, name: &'static str) -> Option<Value> {
        let value = self.value(name)?;
        if value.text.is_empty() {
            self.fault(&value, "true or false", "set a value, or remove it");
        }
        Some(value).filter(|value| value.text == "true")
    }

    pub(super) fn development_only(&mut self, value: &Value, chain_id: Option<u64>) {
        if let Some(id) = chain_id.filter(|id| *id != DEVELOPMENT_CHAIN) {
            let problem = format!(
                "this development setting is allowed only on chain {DEVELOPMENT_CHAIN}, and the chain id is {id}"
            );
            self.reject(&value.origin, &problem, "remove it");
        }
    }
}
