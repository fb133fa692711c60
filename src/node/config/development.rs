//! Options that exist for development on simulators, and are refused where something is at stake.

use super::resolver::{Resolver, Value};
use sha2::{Digest, Sha256};
use synod_wire::Address;

/// The only chain on which development options are allowed.
pub(crate) const DEVELOPMENT_CHAIN: u64 = 31_337;
const NAME_MAX: usize = 32;

/// Tells nodes apart that share one guest agent: 1 to 32 of `a-z`, `0-9` and `-`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeName(String);

impl std::str::FromStr for NodeName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-');
        let good = (1..=NAME_MAX).contains(&text.len()) && text.bytes().all(allowed);
        good.then(|| Self(text.to_owned())).ok_or(())
    }
}

/// The instance id in the key path, the quote and the contract: the agent's own, or with a node name the first 20 bytes
/// of SHA-256(instance id ‖ 0 ‖ name).
pub(crate) fn instance_id(of_agent: [u8; 20], name: Option<&NodeName>) -> Address {
    let Some(NodeName(name)) = name else {
        return Address(of_agent);
    };
    let hash = Sha256::new()
        .chain_update(of_agent)
        .chain_update([0])
        .chain_update(name)
        .finalize();
    let mut id = [0; 20];
    id.copy_from_slice(hash.split_at(20).0);
    Address(id)
}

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
        let raw = self.flag("insecure-unattested-peers");
        if let Some(value) = &raw {
            self.development_only(value, chain_id);
        }
        raw.is_some()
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_name_derives_a_new_instance_id_and_no_name_keeps_the_agents() {
        let agent = [7; 20];
        let named = |name: &str| instance_id(agent, Some(&name.parse().expect("a name")));
        assert_eq!(instance_id(agent, None), Address(agent));
        assert_ne!(named("node1"), named("node2"));
        // python3: hashlib.sha256(bytes([7])*20 + b"\0" + b"node1").hexdigest()[:40]
        assert_eq!(named("node1").to_string(), NODE1);
    }

    const NODE1: &str = "0x1160c16d2e3d109d12923f17c03dfca8ad35e203";

    #[test]
    fn names_are_short_and_plain() {
        for name in ["node1", "a", "0-9", &"x".repeat(32)] {
            assert!(name.parse::<NodeName>().is_ok(), "{name}");
        }
        for name in ["", "Node1", "a b", "a/b", "ä", "a\0b", &"x".repeat(33)] {
            assert!(name.parse::<NodeName>().is_err(), "{name:?}");
        }
    }
}
