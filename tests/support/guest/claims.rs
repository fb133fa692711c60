//! Extracts a document's claims, to tell a real change from a harmless one (whitespace, case of hex, padding, the
//! host's remarks). The claims cover everything that a verdict depends on, so a mutated document may pass only if its
//! claims are unchanged.

use serde_json::Value;
use synod_attest::{Document, Endorsements, KeyChain, Statement};

/// All that counts of one document.
#[derive(Debug, PartialEq)]
pub struct Claims {
    statement: Statement,
    quote: Vec<u8>,
    compose: String,
    key_chain: KeyChain,
    log: Option<Log>,
    collateral: Option<Vec<Vec<u8>>>,
}

/// An event log, as far as registers are made of it; what stands between two events of one register is a remark.
#[derive(Debug, Default, PartialEq)]
struct Log {
    /// Digests of registers 0 to 2.
    boot: [Vec<Vec<u8>>; 3],
    /// Type, name and payload of register 3.
    runtime: Vec<(u64, String, Vec<u8>)>,
}

impl Claims {
    /// Whether this says what `original` says. A log may leave out all events of a register whose value is pinned.
    pub fn says(&self, original: &Self) -> bool {
        let (Some(mine), Some(others)) = (&self.log, &original.log) else {
            return false;
        };
        let left_out = |(mine, other): (&Vec<_>, _)| mine.is_empty() || mine == other;
        mine.runtime == others.runtime
            && mine.boot.iter().zip(&others.boot).all(left_out)
            && self.statement == original.statement
            && self.quote == original.quote
            && self.compose == original.compose
            && self.key_chain == original.key_chain
            && self.collateral == original.collateral
    }
}

/// Of a document that was parsed.
pub fn of(document: &Document) -> Claims {
    let zeros = document.quote.iter().rev().take_while(|byte| **byte == 0);
    let end = document.quote.len() - zeros.count();
    Claims {
        statement: document.statement,
        quote: document.quote[..end].to_vec(),
        compose: document.compose.clone(),
        key_chain: document.key_chain.clone(),
        log: log(&document.event_log),
        collateral: document.endorsements.as_ref().map(signed),
    }
}

fn log(text: &str) -> Option<Log> {
    let lines: Vec<Value> = serde_json::from_str(text).ok()?;
    let mut log = Log::default();
    for line in &lines {
        let bytes = |name: &str| hex::decode(line[name].as_str()?).ok();
        match line["imr"].as_u64()? {
            3 => log.runtime.push((
                line["event_type"].as_u64()?,
                line["event"].as_str()?.to_owned(),
                bytes("event_payload")?,
            )),
            register => log
                .boot
                .get_mut(usize::try_from(register).ok()?)?
                .push(bytes("digest")?),
        }
    }
    Some(log)
}

/// The signed parts. The issuers' chains are not among them: whoever changes one has another signer or none.
fn signed(from: &Endorsements) -> Vec<Vec<u8>> {
    let hex = |text: &str| hex::decode(text).unwrap_or_else(|_| text.as_bytes().to_vec());
    vec![
        hex(&from.root_ca_crl),
        hex(&from.pck_crl),
        from.tcb_info.clone().into_bytes(),
        hex(&from.tcb_info_signature),
        from.qe_identity.clone().into_bytes(),
        hex(&from.qe_identity_signature),
    ]
}
