//! The owner's approval of one start: an EIP-191 signature over a line of text.
//!
//! The text names the counter's value. The approved start advances the counter, so a signature works once. The
//! approval of a loss is for a copy that keeps writing, so it names no value. Its digest changes once it is used.

use crate::failure::{Exit, Failure};
use crate::options::Options;
use std::collections::BTreeSet;
use synod_client::{Address, Hash, History};
use synod_volume::PackId;

const PREFIX: &str = "Synod guard approval: start once from this directory.";
const REPLACE_PREFIX: &str = "Synod guard approval: replace the stored directory with this copy.";
const RESTORE_PREFIX: &str = "Synod guard approval: restore this snapshot.";
const DELETE_PREFIX: &str = "Synod guard approval: delete this directory.";
const LOSS_PREFIX: &str = "Synod guard approval: let reads of these lost packs fail.";
/// How many packs one line names.
pub(crate) const LOST_PACKS_MAX: usize = 64;
const FIELDS: [&str; 9] = [
    "chain",
    "contract",
    "log",
    "app",
    "counter",
    "value",
    "recovery_term",
    "cold_starts",
    "digest",
];

#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Start,
    /// The digest is that of the data that replaces the cluster's.
    Replace,
    /// The number of a snapshot.
    Restore(u64),
    Delete,
    /// Reads of lost packs may fail. [`Request::message_for_loss`] adds their names.
    Loss,
}

/// The state that the owner approves.
pub(crate) struct Request<'a> {
    pub chain_id: u64,
    pub contract: Address,
    pub app: Address,
    pub counter: &'a str,
    /// `None` if the counter does not exist.
    pub value: Option<u64>,
    pub history: History,
    pub digest: Hash,
}

impl Request<'_> {
    /// No value contains a space or a quote, so the text is unambiguous and safe in a shell's single quotes.
    pub(crate) fn message(&self) -> String {
        self.message_for(Purpose::Start)
    }

    pub(crate) fn message_for_loss(&self, packs: &BTreeSet<PackId>) -> String {
        let names = Vec::from_iter(packs.iter().map(PackId::to_string));
        format!(
            "{} packs={}",
            self.message_for(Purpose::Loss),
            names.join(",")
        )
    }

    pub(crate) fn message_for(&self, purpose: Purpose) -> String {
        let prefix = match purpose {
            Purpose::Start => PREFIX.to_owned(),
            Purpose::Replace => REPLACE_PREFIX.to_owned(),
            Purpose::Restore(number) => format!("{RESTORE_PREFIX} snapshot={number}"),
            Purpose::Delete => DELETE_PREFIX.to_owned(),
            Purpose::Loss => LOSS_PREFIX.to_owned(),
        };
        let values = [
            self.chain_id.to_string(),
            self.contract.to_string(),
            self.history.log_id.to_string(),
            self.app.to_string(),
            self.counter.to_owned(),
            self.value
                .map_or("none".to_owned(), |value| value.to_string()),
            self.history.recovery_term.to_string(),
            self.history.cold_starts.to_string(),
            self.digest.to_string(),
        ];
        let fields = FIELDS.iter().zip(values);
        fields.fold(prefix, |text, (name, value)| {
            format!("{text} {name}={value}")
        })
    }
}

/// The bytes of a signature in hex, if the owner made it over this message. The error is a sentence.
pub(crate) fn verify(signature: &str, message: &str, owner: Address) -> Result<Vec<u8>, String> {
    let signature = synod_command::parse::typed_hex(signature).unwrap_or_default();
    let digest = synod_wire::key::message_digest(message.as_bytes());
    match synod_wire::key::signer(&digest, &signature) {
        Some(signer) if signer == owner => Ok(signature),
        Some(signer) => Err(format!(
            "For this start, the given approval recovers to {signer}, not to the application owner. It is used up, is for another \
             start, or was signed with another key."
        )),
        None => Err("The given approval is not a signature, which is 65 bytes in hex.".to_owned()),
    }
}

/// The chain id of a well-formed message. The owner's key signs no other text.
#[cfg(feature = "operator")]
pub fn chain_id(message: &str) -> Option<u64> {
    let after_snapshot = || {
        let rest = message.strip_prefix(RESTORE_PREFIX)?;
        let (number, rest) = rest.strip_prefix(" snapshot=")?.split_once(' ')?;
        number.parse::<u64>().ok().map(|_| rest)
    };
    let before_packs = || {
        let (rest, packs) = message.strip_prefix(LOSS_PREFIX)?.split_once(" packs=")?;
        let are_packs = packs.split(',').all(|it| PackId::parse(it).is_some());
        rest.strip_prefix(' ').filter(|_| are_packs)
    };
    let prefixes = [PREFIX, REPLACE_PREFIX, DELETE_PREFIX].into_iter();
    let mut rests = prefixes.filter_map(|it| message.strip_prefix(it)?.strip_prefix(' '));
    let words = rests
        .next()
        .or_else(after_snapshot)
        .or_else(before_packs)?
        .split(' ');
    let pairs: Vec<_> = words
        .map(|word| word.split_once('='))
        .collect::<Option<_>>()?;
    let is_plain = |value: &str| value.bytes().all(|byte| byte.is_ascii_graphic());
    let has_fields = pairs.iter().map(|(name, _)| *name).eq(FIELDS);
    let is_valid = has_fields && pairs.iter().all(|(_, value)| is_plain(value));
    pairs.first().filter(|_| is_valid)?.1.parse().ok()
}

#[cfg(all(test, feature = "operator"))]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_approval_is_signed() {
        let fields: String = FIELDS.iter().map(|name| format!(" {name}=5")).collect();
        let restore = format!("{RESTORE_PREFIX} snapshot=7");
        for prefix in [PREFIX, REPLACE_PREFIX, DELETE_PREFIX, &restore] {
            assert_eq!(chain_id(&format!("{prefix}{fields}")), Some(5));
        }
        let pack = format!("{:016x}/{:010x}-{:032x}", 1, 2, 3);
        let loss = format!("{LOSS_PREFIX}{fields} packs={pack},{pack}");
        assert_eq!(chain_id(&loss), Some(5));
        for other in [
            format!("{LOSS_PREFIX}{fields}"),
            format!("{loss} Pay"),
            format!("Pay{fields}"),
            format!("{RESTORE_PREFIX}{fields}"),
            format!("{PREFIX} chain=5"),
            format!("{PREFIX}{fields} more=1"),
            format!("{PREFIX}{fields}\nPay"),
        ] {
            assert_eq!(chain_id(&other), None, "{other}");
        }
    }
}

/// Returns the signature of `message` that guard was given. Otherwise the error asks for one, after `reason`.
pub(crate) fn find_approval(
    options: &Options,
    reason: &str,
    message: &str,
) -> Result<Vec<u8>, Failure> {
    let Some(owner) = options.owner else {
        return Err(Exit::NeedsApproval.with(format!(
            "{reason} Only the application owner can approve this start. Add --owner ADDRESS to guard's command line."
        )));
    };
    let mut given = String::new();
    for signature in &options.approvals {
        match verify(signature, message, owner) {
            Ok(signature) => return Ok(signature),
            Err(why) => given = format!("{given} {why}"),
        }
    }
    if let Some(file) = &options.missing_approval {
        given = format!("{given} The approval file {} is missing.", file.display());
    }
    Err(Exit::NeedsApproval.with(format!(
        "{reason}{given}\nMake sure that no other copy is running. To start from this directory, the owner {owner} \
         signs this line:\n  {message}\nSign it with synod guard approve 'LINE' --keystore FILE, or with any wallet \
         (EIP-191). Then start guard with the signature in SYNOD_GUARD_APPROVAL or --approval-file."
    )))
}
