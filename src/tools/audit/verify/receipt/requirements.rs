//! What the user requires a receipt to be about: its key, value and time. The [`synod_receipt::Verifier`] checks its
//! namespace and nonce.

use super::describe::{quoted, summary};
use crate::verify::options::Options;
use crate::verify::subject;
use anyhow::ensure;
use synod_attest::date::utc;
use synod_command::files::read_option;
use synod_command::keys::Keys;
use synod_proof::{KvChange, Operation, ProvenOperation, ReadEntry};
use synod_receipt::{CLOCK_SKEW_S, Verdict};
use synod_wire::Hash;

/// The limit of a put.
const VALUE_LEN_MAX: u64 = 3 << 19;

pub(super) struct Requirements {
    keys: Option<Keys>,
    is_absent: bool,
    value_hash: Option<Hash>,
    nonce_time: Option<u64>,
    max_cold_starts: Option<u64>,
}

impl Requirements {
    pub(super) fn read(options: &Options) -> anyhow::Result<Self> {
        let receipt = &options.receipt;
        let value = receipt.value.as_ref();
        let value = value.map(|path| read_option("--value", path, VALUE_LEN_MAX));
        let (key, is_prefix) = (receipt.key.clone(), receipt.is_prefix);
        ensure!(
            is_prefix || key.as_ref().is_none_or(|key| !key.is_empty()),
            "--key is empty. Name a key, or add --prefix for all keys"
        );
        Ok(Self {
            keys: key.map(|key| Keys { key, is_prefix }),
            is_absent: receipt.is_absent,
            value_hash: value.transpose()?.map(|it| Hash(subject::hash(&it))),
            max_cold_starts: receipt.max_cold_starts,
            nonce_time: options.expected.nonce_time,
        })
    }

    /// Adds a check for each requirement, and names those that the operation could have met but were not given.
    pub(super) fn check(&self, proof: &ProvenOperation, kvs: &[ReadEntry], verdict: &mut Verdict) {
        let operation = &proof.operation;
        let has_keys = matches!(operation, Operation::Kv(_) | Operation::Read(_));
        let found = summary(operation);
        if let Some(keys) = &self.keys {
            let expected = match (keys.is_prefix, self.is_absent) {
                (false, false) => "a value at",
                (false, true) => "no value at",
                (true, false) => "all keys that start with",
                (true, true) => "no key that starts with",
            };
            let passed =
                existence(operation, kvs, keys).is_some_and(|exists| match self.is_absent {
                    true => !exists,
                    false => exists || keys.is_prefix,
                });
            verdict.check(
                "key",
                format!("{expected} {}", quoted(&keys.key)),
                found,
                passed,
            );
        } else if has_keys {
            verdict.check("key", "nothing", found, None);
        }
        self.check_value(operation, kvs, verdict);
        self.check_time(proof, verdict);
        if let Some(max) = self.max_cold_starts {
            let found = proof.signed.checkpoint.cold_starts;
            verdict.check(
                "cold starts",
                format!("at most {max}"),
                found.to_string(),
                found <= max,
            );
        }
    }

    fn check_value(&self, operation: &Operation, kvs: &[ReadEntry], verdict: &mut Verdict) {
        let mut values = values(operation, kvs);
        if let Some(keys) = &self.keys {
            values.retain(|(key, _)| *key == keys.key && !keys.is_prefix);
        }
        let matching = values
            .iter()
            .find(|(_, hash)| Some(*hash) == self.value_hash);
        let found = matching.or(values.first());
        let found = found.map(|(key, hash)| format!("SHA-256 {hash} at {}", quoted(key)));
        if let Some(hash) = self.value_hash {
            let found = found.as_deref().unwrap_or("no value");
            verdict.check(
                "value",
                format!("SHA-256 {hash}"),
                found,
                matching.is_some(),
            );
        } else if let Some(found) = found {
            verdict.check("value", "nothing", found, None);
        }
    }

    fn check_time(&self, proof: &ProvenOperation, verdict: &mut Verdict) {
        // The checkpoint's time selects the voters, so this keeps former voters from answering a new nonce.
        if let Some(earliest) = self.nonce_time.map(|it| it.saturating_sub(CLOCK_SKEW_S)) {
            let time_s = proof.signed.checkpoint.time_ms / 1_000;
            let expected = format!("after {}", utc(earliest));
            verdict.check(
                "checkpoint's time",
                expected,
                utc(time_s),
                time_s >= earliest,
            );
        }
    }
}

/// The keys whose values the operation proves, with each value's hash.
fn values<'a>(operation: &'a Operation, kvs: &'a [ReadEntry]) -> Vec<(&'a [u8], Hash)> {
    let put = |change: &'a KvChange| match change {
        KvChange::Put {
            key, value_hash, ..
        } => Some((&key[..], *value_hash)),
        _ => None,
    };
    let read = |it: &'a ReadEntry| (&it.key[..], Hash(subject::hash(&it.value)));
    match operation {
        Operation::Kv(it) => it.changes.iter().filter_map(put).collect(),
        Operation::Read(it) if !it.request.keys_only => kvs.iter().map(read).collect(),
        _ => Vec::new(),
    }
}

/// Whether etcd's range from `start` to `end` includes the key.
fn covers(start: &[u8], end: &[u8], key: &[u8]) -> bool {
    match end {
        [] => key == start,
        [0] => key >= start,
        end => (start..end).contains(&key),
    }
}

/// Whether any of the keys existed at the operation's revision. `None` if it does not prove the state of all of them.
fn existence(operation: &Operation, kvs: &[ReadEntry], keys: &Keys) -> Option<bool> {
    let wanted = &keys.key;
    match operation {
        Operation::Read(read) if keys.is_prefix => {
            let (start, end) = keys.bounds();
            let is_whole = read.request.key == start && read.request.range_end == end && !read.more;
            is_whole.then_some(!kvs.is_empty())
        }
        Operation::Read(read) => {
            let is_reached = !read.more || kvs.last().is_some_and(|last| *wanted <= last.key);
            let is_covered = covers(&read.request.key, &read.request.range_end, wanted);
            (is_covered && is_reached).then(|| kvs.iter().any(|it| it.key == *wanted))
        }
        // A transaction can put a key and then delete it.
        Operation::Kv(write) if !keys.is_prefix => {
            write.changes.iter().rev().find_map(|change| match change {
                KvChange::Put { key, .. } if key == wanted => Some(true),
                KvChange::Delete { key, end, .. } if covers(key, end, wanted) => Some(false),
                _ => None,
            })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_step_of_a_transaction_decides_whether_a_key_exists() {
        let put = |key: &str| KvChange::Put {
            value_hash: Hash::ZERO,
            lease: 0,
            key: key.into(),
        };
        let delete = KvChange::Delete {
            deleted: 1,
            key: "c".into(),
            end: vec![0],
        };
        let write = Operation::Kv(synod_proof::KvOperation {
            app: None,
            revision: 2,
            changes: vec![put("b"), put("c"), delete, put("d")],
        });
        let exists = |key: &str, is_prefix| {
            existence(
                &write,
                &[],
                &Keys {
                    key: key.into(),
                    is_prefix,
                },
            )
        };
        let found = ["a", "b", "c", "d"].map(|key| exists(key, false));
        assert_eq!(found, [None, Some(true), Some(false), Some(true)]);
        assert_eq!(exists("b", true), None);
    }
}
