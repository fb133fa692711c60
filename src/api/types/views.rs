//! The responses of `/info`, `/peers` and `/wallet-info`. `/status` and `/members` contain the same data.

use serde::{Deserialize, Serialize};

/// `GET /peers`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Peers {
    /// API addresses that the other members have advertised.
    pub peers: Vec<String>,
    /// Number of items in the list.
    pub count: u64,
    /// Unix time.
    pub timestamp: f64,
    /// dstack instance id, hex.
    pub instance_id: String,
}

/// `GET /info`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Info {
    /// dstack instance id, hex.
    pub instance_id: String,
    /// Where clients reach this node's API. Behind a gateway it is empty until the instance id is known.
    pub connection_url: String,
    /// Membership contract.
    pub contract_address: String,
    /// RPC endpoint, without secrets.
    pub rpc_url: String,
    /// True if the contract lists this incarnation as a member.
    pub registered: bool,
    /// Unix time.
    pub timestamp: f64,
}

/// `GET /wallet-info`. No secret is in it: the salt of the key's path is not shown.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WalletInfo {
    /// Always `dstack`: the key comes from the guest agent.
    #[serde(rename = "type")]
    pub kind: String,
    /// Address of the node's wallet; empty until the agent has answered.
    pub address: String,
    /// `synod/wallet/<instance id>/<salt>`, with the salt left as a placeholder.
    pub key_path: String,
    /// `synod-v1:<chain id>:<contract>:<instance id>`.
    pub key_purpose: String,
    /// The guest agent's socket.
    pub socket: String,
    /// Alias of `address`.
    pub host_key_address: String,
    /// dstack instance id, hex.
    pub instance_id: String,
}

/// `GET /evidence`: these bytes are the answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EvidenceDocument {
    /// SHA-256 of the bytes, hex.
    pub hash: String,
    /// The document.
    pub json: Vec<u8>,
}
