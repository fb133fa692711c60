//! The receipt and its JSON form.
//!
//! Evidence has parts that no hardware signature covers, such as `vm_config` and unused certificates. The issuing node
//! signs all of it, so that nobody can edit a receipt. That signature adds no trust: each signer is still verified.

use crate::numbers;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use sha2::{Digest, Sha256};
use synod_attest::Document;
use synod_proof::{
    Inclusion, Operation, ProvenOperation, ReadEntry, Signature, SignedCheckpoint, VOTERS_MAX,
    Voter, json,
};
use synod_wire::{Address, SessionKey, SessionPublic, Token};

/// The largest receipt file, in bytes.
pub const RECEIPT_MAX: usize = 32 * 1024 * 1024;
/// Characters of a parser's message that an error repeats.
const MESSAGE_MAX: usize = 300;

/// The JSON form of a receipt. The signatures are the same in each, so anybody can convert a receipt.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Format {
    /// A lease id or a revision is a JSON number, which JavaScript and jq may round.
    #[default]
    V1 = 1,
    /// Every number of the operation is a string.
    V2 = 2,
}

impl TryFrom<u64> for Format {
    type Error = &'static str;

    fn try_from(version: u64) -> Result<Self, Self::Error> {
        match version {
            1 => Ok(Self::V1),
            2 => Ok(Self::V2),
            _ => Err("the format is 1 or 2"),
        }
    }
}

/// Everything that is needed to verify one operation offline. Nothing in it is trusted before a
/// [`Verifier`](crate::Verifier) has checked it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt {
    /// The chain of the membership contract.
    pub chain_id: u64,
    /// The membership contract.
    pub contract: Address,
    /// The operation, its Merkle paths and the signed checkpoint.
    pub proof: ProvenOperation,
    /// One for each signature, in the same order. The issuer's follows if it is not a signer.
    pub evidence: Vec<Evidence>,
    /// The node that assembled the receipt.
    pub issuer: Issuer,
    /// The result of a signed read. Other operations have none.
    pub kvs: Option<Vec<ReadEntry>>,
    /// The form in which it was read, and in which it is written.
    pub format: Format,
}

/// One node's evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Evidence {
    /// When the issuer verified it, in Unix seconds.
    pub verified_at: u64,
    /// The document, with the collateral that the issuer used.
    pub document: Document,
}

impl Evidence {
    /// A document that passed verification at this time.
    pub fn new(verified_at: u64, document: Document) -> Self {
        Self {
            verified_at,
            document,
        }
    }
}

/// The signature of the node that assembled a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Issuer {
    /// Its session key.
    #[serde(with = "json::one")]
    pub session: SessionPublic,
    /// In the compact form of EIP-2098.
    #[serde(with = "json::one")]
    pub signature: [u8; 64],
}

/// Why a node cannot make a receipt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IssueError {
    /// The signers with evidence are not a majority. This is the first one without.
    #[error("this node has no verified evidence of node {0}, which signed the checkpoint")]
    Signer(Token),
    /// The node is unattested.
    #[error("this node has no verified evidence of its own")]
    Issuer,
}

/// Why a text is not a receipt. The messages can repeat the text, so escape them for a terminal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ParseError {
    /// It exceeds [`RECEIPT_MAX`].
    #[error("the receipt is larger than the limit of {RECEIPT_MAX} bytes")]
    TooLong,
    /// A later release may have written it.
    #[error(
        "the receipt has version {0}, but this release reads versions 1 and 2. Use a newer release"
    )]
    Version(u64),
    /// A field is missing, unknown or invalid.
    #[error("the receipt is malformed: {0}. Fetch it again, and do not edit it")]
    Malformed(String),
}

fn malformed(why: impl ToString) -> ParseError {
    ParseError::Malformed(why.to_string().chars().take(MESSAGE_MAX).collect())
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ReceiptJson<O> {
    receipt_version: u64,
    chain_id: u64,
    #[serde(with = "json::one")]
    contract: Address,
    #[serde(skip_serializing_if = "Option::is_none")]
    kvs: Option<Vec<ReadEntry>>,
    proof: ProofJson<O>,
    evidence: Vec<EvidenceJson>,
    issuer: Issuer,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct ProofJson<O> {
    operation: O,
    inclusion: Inclusion,
    signed: SignedCheckpoint,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct EvidenceJson {
    verified_at: u64,
    document: Box<RawValue>,
}

#[derive(Deserialize)]
struct VersionJson {
    receipt_version: u64,
}

impl Receipt {
    /// Adds the evidence to a proof, and signs the result with this node's key. A signature without evidence is left
    /// out, as long as a majority remains.
    pub fn issue(
        chain_id: u64,
        contract: Address,
        mut proof: ProvenOperation,
        key: &SessionKey,
        evidence_of: impl Fn(&SessionPublic) -> Option<Evidence>,
    ) -> Result<Self, IssueError> {
        let signed = &mut proof.signed;
        let (mut evidence, mut missing) = (Vec::new(), None);
        signed.signatures.retain(|signature| {
            let voter = voter_of(&signed.voters, signature);
            let found = voter.and_then(|voter| evidence_of(&voter.session));
            let is_found = found.is_some();
            missing = missing.or((!is_found).then_some(signature.token));
            evidence.extend(found);
            is_found
        });
        if let Some(token) = missing.filter(|_| 2 * evidence.len() <= signed.voters.len()) {
            return Err(IssueError::Signer(token));
        }
        let session = key.public();
        let is_own = |it: &Evidence| it.document.statement.binding.session_public == session.0;
        if !evidence.iter().any(is_own) {
            evidence.push(evidence_of(&session).ok_or(IssueError::Issuer)?);
        }
        let signature = [0; 64];
        let mut receipt = Self {
            chain_id,
            contract,
            proof,
            evidence,
            issuer: Issuer { session, signature },
            kvs: None,
            format: Format::V1,
        };
        receipt.issuer.signature = key.sign_compact(&receipt.digest());
        Ok(receipt)
    }

    /// What the issuer signs. The checkpoint covers the operation, its paths and the voters.
    pub(crate) fn digest(&self) -> [u8; 32] {
        let signed = &self.proof.signed;
        let mut digest = Sha256::new_with_prefix("synod/receipt/v1\0")
            .chain_update(self.chain_id.to_be_bytes())
            .chain_update(self.contract.0)
            .chain_update(signed.checkpoint.digest())
            .chain_update((signed.signatures.len() as u64).to_be_bytes());
        for signature in &signed.signatures {
            digest.update(signature.token.0.to_be_bytes());
            digest.update(signature.signature);
        }
        for evidence in &self.evidence {
            digest.update(evidence.verified_at.to_be_bytes());
            digest.update(Sha256::digest(evidence.document.to_json()));
        }
        digest.finalize().into()
    }

    /// Whether the text is meant to be a receipt, even if it is damaged or truncated.
    pub fn is_receipt(text: &str) -> bool {
        let names = ["\"receipt_version\"", "\"inclusion\""];
        text.trim_start().starts_with('{') && names.iter().any(|name| text.contains(name))
    }

    /// Reads a receipt. White space, the order of keys and JSON's escapes are free. Every value has one spelling.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        if text.len() > RECEIPT_MAX {
            return Err(ParseError::TooLong);
        }
        let version: VersionJson = serde_json::from_str(text).map_err(malformed)?;
        let version = version.receipt_version;
        let format = Format::try_from(version).map_err(|_| ParseError::Version(version))?;
        let json: ReceiptJson<numbers::Unambiguous> =
            serde_json::from_str(text).map_err(malformed)?;
        if json.evidence.len().max(json.proof.signed.signatures.len()) > VOTERS_MAX {
            return Err(malformed(format!("more than {VOTERS_MAX} signers")));
        }
        let evidence = json.evidence.iter().map(|it| {
            let document = Document::parse(it.document.get().as_bytes()).map_err(malformed)?;
            Ok(Evidence::new(it.verified_at, document))
        });
        let mut operation = json.proof.operation.0;
        numbers::unquote(&mut operation);
        let proof = ProvenOperation {
            operation: Operation::deserialize(operation).map_err(malformed)?,
            inclusion: json.proof.inclusion,
            signed: json.proof.signed,
        };
        let receipt = Self {
            chain_id: json.chain_id,
            contract: json.contract,
            evidence: evidence.collect::<Result<_, ParseError>>()?,
            proof,
            kvs: json.kvs,
            format,
            issuer: json.issuer,
        };
        // The parsers of the parts accept upper-case hex, and ignore some unknown or missing fields.
        let value = |text: &str| serde_json::from_str::<Value>(text).map_err(malformed);
        match value(text)? == value(&receipt.to_json())? {
            true => Ok(receipt),
            false => Err(malformed("a field was added, removed or respelled")),
        }
    }

    /// The operation as the receipt file has it.
    pub fn operation_json(&self) -> Value {
        let mut operation = serde_json::json!(self.proof.operation);
        if self.format == Format::V2 {
            numbers::quote(&mut operation);
        }
        operation
    }

    /// The receipt file.
    pub fn to_json(&self) -> String {
        match self.format {
            Format::V1 => self.json_with(&self.proof.operation),
            Format::V2 => self.json_with(self.operation_json()),
        }
    }

    fn json_with(&self, operation: impl Serialize) -> String {
        let evidence = self.evidence.iter().map(|it| EvidenceJson {
            verified_at: it.verified_at,
            document: serde_json::from_slice(&it.document.to_json()).expect("a document is JSON"),
        });
        let json = ReceiptJson {
            receipt_version: self.format as u64,
            chain_id: self.chain_id,
            contract: self.contract,
            kvs: self.kvs.clone(),
            proof: ProofJson {
                operation,
                inclusion: self.proof.inclusion.clone(),
                signed: self.proof.signed.clone(),
            },
            evidence: evidence.collect(),
            issuer: self.issuer,
        };
        serde_json::to_string_pretty(&json).expect("all keys are strings") + "\n"
    }
}

pub(crate) fn voter_of<'a>(voters: &'a [Voter], signature: &Signature) -> Option<&'a Voter> {
    voters.iter().find(|voter| voter.token == signature.token)
}
