//! What a simulated node needs to know about a development chain. The chain serves it at `GET /world`.

use anyhow::{Context, ensure};
use dstack_simulator::HostVersion;
use serde_json::{Value, json};
use synod_devchain::DEV_CHAIN_ID;
use synod_wire::Address;

/// Characters of another machine's text that an error repeats.
const EXCERPT_LEN_MAX: usize = 300;

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Description {
    pub contract: Address,
    /// Older devnets have none.
    pub anchor_contract: Option<Address>,
    pub kms_root: Address,
    pub founders: u64,
    /// All nodes simulate the same host, or they would reject each other's measurements.
    pub host: HostVersion,
}

impl Description {
    pub(crate) fn to_json(&self) -> String {
        let object = json!({
            "chain_id": DEV_CHAIN_ID,
            "contract": self.contract.to_string(),
            "anchor_contract": self.anchor_contract.map(|it| it.to_string()),
            "kms_root": self.kms_root.to_string(),
            "founders": self.founders,
            "simulated": true,
            "dstack_version": self.host.to_string(),
        });
        object.to_string()
    }

    pub(crate) fn from_json(object: &Value) -> anyhow::Result<Self> {
        ensure!(
            object["chain_id"] == DEV_CHAIN_ID && object["simulated"] == true,
            "It reports chain id {} and simulated: {}. --join works only with a simulated devnet on chain id \
             {DEV_CHAIN_ID}. For a real chain, pass --rpc and --contract instead.",
            object["chain_id"],
            object["simulated"]
        );
        let address = |name: &str| -> anyhow::Result<Address> {
            let text = object[name].as_str().unwrap_or_default();
            text.parse()
                .ok()
                .with_context(|| format!("Its {name} is not an address: {:?}", excerpt(text)))
        };
        let host = match &object["dstack_version"] {
            // A devnet that does not name a version is of a release that simulated only 0.5.
            Value::Null => HostVersion::V0_5,
            named => named.as_str().unwrap_or_default().parse().context(
                "cannot simulate the devnet's dstack_version; run the same release of synod as the devnet",
            )?,
        };
        Ok(Self {
            host,
            contract: address("contract")?,
            anchor_contract: address("anchor_contract").ok(),
            kms_root: address("kms_root")?,
            founders: object["founders"]
                .as_u64()
                .context("Its response has no valid number of founders.")?,
        })
    }
}

/// Shortens another machine's text to one line that is safe to print.
pub(crate) fn excerpt(text: &str) -> String {
    let text: String = text.chars().take(EXCERPT_LEN_MAX).collect();
    text.replace(char::is_control, " ")
}
