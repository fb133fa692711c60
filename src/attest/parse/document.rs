//! The evidence document: one JSON file with everything needed to verify a node. The contract stores its SHA-256.
//!
//! Parsing is bounded, and rejects unknown and missing fields. Only [`crate::appraise`] verifies the content.

use crate::parse::endorsements::Endorsements;
use crate::parse::report_data::{Binding, Nonce};
use crate::parse::{Evidence, KeyChain, Statement};
use crate::text::printable;
use serde::{Deserialize, Serialize};

/// Longest document, as JSON.
pub const DOCUMENT_MAX: usize = 256 * 1024;
/// Version of this form.
pub const VERSION: u32 = 2;

/// One node's evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Document {
    /// The claimed content of the report data.
    pub statement: Statement,
    /// The quote.
    pub quote: Vec<u8>,
    /// JSON array of events, as the agent gave it.
    pub event_log: String,
    /// The exact bytes of the compose file.
    pub compose: String,
    /// The host's description of the virtual machine, as JSON.
    pub vm_config: String,
    /// The signature chain of the wallet's key.
    pub key_chain: KeyChain,
    /// Collateral, if the node holds any.
    pub endorsements: Option<Endorsements>,
}

/// Why a document was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DocumentRefused {
    /// Too long.
    #[error("evidence document: larger than the limit of {DOCUMENT_MAX} bytes ({0} bytes read)")]
    TooLong(usize),
    /// Malformed.
    #[error("evidence document: {0}")]
    Json(String),
    /// Not the one that was asked for.
    #[error(
        "evidence document: expected SHA-256 {}, found {}",
        hex::encode(expected),
        hex::encode(found)
    )]
    Hash {
        /// As the contract names it.
        expected: [u8; 32],
        /// Of the bytes.
        found: [u8; 32],
    },
}

impl Document {
    /// The input of an appraisal.
    pub fn evidence(&self) -> Evidence<'_> {
        Evidence {
            quote: &self.quote,
            event_log: &self.event_log,
            compose: Some(&self.compose),
            vm_config: Some(&self.vm_config),
            statement: Some(&self.statement),
            key_chain: Some(&self.key_chain),
        }
    }

    /// Parses untrusted bytes.
    pub fn parse(bytes: &[u8]) -> Result<Self, DocumentRefused> {
        if bytes.len() > DOCUMENT_MAX {
            return Err(DocumentRefused::TooLong(bytes.len()));
        }
        let malformed = |found: &str| {
            DocumentRefused::Json(format!("not a version {VERSION} document: {found}"))
        };
        let form: Json =
            serde_json::from_slice(bytes).map_err(|why| malformed(&kind(bytes, &why)))?;
        form.document().map_err(malformed)
    }

    /// The bytes whose SHA-256 is the evidence hash.
    pub fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(&Json::of(self)).expect("a tree of strings and numbers has a JSON form")
    }
}

/// Describes input that is not a document, for a user who passed the wrong file.
fn kind(bytes: &[u8], why: &serde_json::Error) -> String {
    const START: usize = 24;
    let bytes = bytes.trim_ascii();
    let digits = bytes.strip_prefix(b"0x").unwrap_or(bytes);
    let start = digits.get(..10).unwrap_or_default();
    let is_quote = |start: &[u8]| matches!(start, [4 | 5, 0, 2, 0, 0x81, ..]);
    if is_quote(bytes) || hex::decode(start).is_ok_and(|start| is_quote(&start)) {
        return "it is a bare quote, without event log and statement".to_owned();
    }
    match bytes.first() {
        None => "it is empty".to_owned(),
        Some(b'{') => format!("invalid JSON: {}", printable(&why.to_string())),
        Some(b'[') => "it is a JSON array".to_owned(),
        Some(_) => {
            let start = bytes.get(..START).unwrap_or(bytes);
            let start = printable(&String::from_utf8_lossy(start));
            format!("it begins with {start:?}")
        }
    }
}

/// The JSON, field by field.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Json {
    version: u32,
    chain_id: u64,
    contract: String,
    token: u64,
    instance_id: String,
    wallet: String,
    session_public: String,
    tls_spki: String,
    nonce: NonceJson,
    quote: String,
    event_log: String,
    app_compose: String,
    vm_config: String,
    key_chain: KeyChainJson,
    collateral: Option<Endorsements>,
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase", deny_unknown_fields)]
enum NonceJson {
    Block { number: u64, hash: String },
    Challenge { value: String },
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct KeyChainJson {
    purpose: String,
    derived_public: String,
    signatures: Vec<String>,
}

impl Json {
    fn of(document: &Document) -> Self {
        let Binding {
            chain_id,
            contract,
            token,
            instance_id,
            wallet,
            session_public,
            tls_spki,
        } = document.statement.binding;
        Self {
            version: VERSION,
            chain_id,
            contract: hex::encode(contract),
            token,
            instance_id: hex::encode(instance_id),
            wallet: hex::encode(wallet),
            session_public: hex::encode(session_public),
            tls_spki: hex::encode(tls_spki),
            nonce: match document.statement.nonce {
                Nonce::Block { number, hash } => NonceJson::Block {
                    number,
                    hash: hex::encode(hash),
                },
                Nonce::Challenge(value) => NonceJson::Challenge {
                    value: hex::encode(value),
                },
            },
            quote: hex::encode(&document.quote),
            event_log: document.event_log.clone(),
            app_compose: document.compose.clone(),
            vm_config: document.vm_config.clone(),
            key_chain: KeyChainJson {
                purpose: document.key_chain.purpose.clone(),
                derived_public: hex::encode(document.key_chain.derived_public),
                signatures: document
                    .key_chain
                    .signatures
                    .iter()
                    .map(hex::encode)
                    .collect(),
            },
            collateral: document.endorsements.clone(),
        }
    }

    fn document(self) -> Result<Document, &'static str> {
        if self.version != VERSION {
            return Err("it has another version");
        }
        let nonce = match &self.nonce {
            NonceJson::Block { number, hash } => Nonce::Block {
                number: *number,
                hash: fixed(hash).ok_or("nonce.hash is not 32 bytes of hex")?,
            },
            NonceJson::Challenge { value } => {
                Nonce::Challenge(fixed(value).ok_or("nonce.value is not 32 bytes of hex")?)
            }
        };
        let binding = Binding {
            chain_id: self.chain_id,
            contract: fixed(&self.contract).ok_or("contract is not 20 bytes of hex")?,
            token: self.token,
            instance_id: fixed(&self.instance_id).ok_or("instance_id is not 20 bytes of hex")?,
            wallet: fixed(&self.wallet).ok_or("wallet is not 20 bytes of hex")?,
            session_public: fixed(&self.session_public)
                .ok_or("session_public is not 33 bytes of hex")?,
            tls_spki: fixed(&self.tls_spki).ok_or("tls_spki is not 32 bytes of hex")?,
        };
        let signatures: Option<Vec<Vec<u8>>> = self
            .key_chain
            .signatures
            .iter()
            .map(|link| hex::decode(link).ok())
            .collect();
        Ok(Document {
            statement: Statement { binding, nonce },
            quote: hex::decode(&self.quote).map_err(|_| "quote is not hex")?,
            event_log: self.event_log,
            compose: self.app_compose,
            vm_config: self.vm_config,
            key_chain: KeyChain {
                purpose: self.key_chain.purpose,
                derived_public: fixed(&self.key_chain.derived_public)
                    .ok_or("key_chain.derived_public is not 33 bytes of hex")?,
                signatures: signatures.ok_or("key_chain.signatures are not hex")?,
            },
            endorsements: self.collateral,
        })
    }
}

fn fixed<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_document_error_describes_the_input() {
        let quote = |version| [&[version, 0, 2, 0, 0x81, 0, 0, 0][..], &[0xff; 600]].concat();
        let in_hex = hex::encode(quote(4)).into_bytes();
        for (bytes, words) in [
            (b"".to_vec(), "it is empty"),
            (b" \n".to_vec(), "it is empty"),
            (quote(4), "a bare quote"),
            (quote(5), "a bare quote"),
            ([&b"0x"[..], &in_hex].concat(), "a bare quote"),
            (in_hex, "a bare quote"),
            (b"[]".to_vec(), "a JSON array"),
            (b"<html>".to_vec(), "begins with \"<html>\""),
            (b"\xff\x1b[2J".to_vec(), "begins with \""),
            (b"{}".to_vec(), "missing field"),
            (b"{\"version\":2,\"a\":1}".to_vec(), "unknown field"),
        ] {
            let text = Document::parse(&bytes).unwrap_err().to_string();
            assert!(text.contains(words), "{text}");
            assert!(text.contains("not a version 2 document"), "{text}");
            assert!(!text.chars().any(char::is_control), "{text}");
        }
    }
}
