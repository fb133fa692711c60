//! `/counters/NAME`: the node's requests without their nonces, and answers that are already verified.

use super::failure::Failure;
use crate::lock;
use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Mutex;
use synod_client::{Client, Counter, Hash};
use synod_command::parse::{fixed, typed_hex};

/// The body of a create or an advance.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Write {
    expected: Option<u64>,
    expected_digest: Option<String>,
    digest: Option<String>,
    note: Option<String>,
}

impl Write {
    fn contents(&self) -> Result<(Hash, Vec<u8>), Failure> {
        let note = typed_hex(self.note.as_deref().unwrap_or_default());
        let note = note.map_err(|why| Failure::bad(format!("\"note\": {why}.")))?;
        Ok((
            hash("digest", self.digest.as_deref())?.unwrap_or_default(),
            note,
        ))
    }
}

fn hash(field: &str, text: Option<&str>) -> Result<Option<Hash>, Failure> {
    let hash = text.map(|text| fixed(text).map(Hash)).transpose();
    hash.map_err(|why| Failure::bad(format!("{field:?}: {why}.")))
}

pub(crate) struct Counters {
    client: Client,
    /// The highest state seen of each counter. It reveals a rollback, and saves an advance its read. The cluster limits
    /// their number.
    known: Mutex<BTreeMap<String, Counter>>,
}

impl Counters {
    pub(crate) fn new(client: Client) -> Self {
        let known = Mutex::default();
        Self { client, known }
    }

    pub(crate) async fn read(&self, name: &str) -> Result<Value, Failure> {
        Ok(self.answer(self.current(name).await?))
    }

    pub(crate) async fn create(&self, name: &str, write: Write) -> Result<Value, Failure> {
        if write.expected.is_some() || write.expected_digest.is_some() {
            return Err(Failure::bad(
                "PUT creates a counter and takes no condition. Advance with POST.",
            ));
        }
        let (digest, note) = write.contents()?;
        let is_known = lock(&self.known).contains_key(name);
        if is_known {
            // A counter that the cluster has lost must not start again at 0.
            self.current(name).await?;
        }
        Ok(self.answer(self.client.create(name, digest, &note).await?))
    }

    /// The client authenticates a write only on top of a state that it has verified, so the condition is checked here too.
    pub(crate) async fn advance(&self, name: &str, write: Write) -> Result<Value, Failure> {
        let missing = || Failure::bad("\"expected\" is missing. Send the counter's current value.");
        let (expected, (digest, note)) = (write.expected.ok_or_else(missing)?, write.contents()?);
        let expected_digest = hash("expected_digest", write.expected_digest.as_deref())?;
        let is_expected = |it: &Counter| {
            it.value == expected && expected_digest.is_none_or(|digest| digest == it.digest)
        };
        let known = lock(&self.known).get(name).cloned().filter(is_expected);
        let last = match known {
            Some(last) => last,
            None => self.current(name).await?,
        };
        if !is_expected(&last) {
            let why = format!(
                "The counter has the value {} and the digest {}.",
                last.value, last.digest
            );
            return Err(Failure::new(StatusCode::CONFLICT, "conflict", why));
        }
        Ok(self.answer(self.client.advance(&last, digest, &note).await?))
    }

    async fn current(&self, name: &str) -> Result<Counter, Failure> {
        let absent = || {
            Failure::new(
                StatusCode::NOT_FOUND,
                "no-counter",
                "The counter does not exist. Create it with PUT.",
            )
        };
        let state = |it: &Counter| (it.value, it.digest);
        let seen = lock(&self.known).get(name).map(state);
        let found = self.client.read(name).await?;
        if went_back(seen, found.as_ref().map(state)) {
            let why = "The cluster was rolled back: this counter lacks a write that the sidecar has seen.";
            return Err(Failure::new(
                StatusCode::PRECONDITION_FAILED,
                "interrupted",
                why,
            ));
        }
        found.ok_or_else(absent)
    }

    fn answer(&self, counter: Counter) -> Value {
        let (index, position) = counter.operation;
        let json = json!({
            "value": counter.value,
            "digest": counter.digest.to_string(),
            "note": format!("0x{}", hex::encode(&counter.note)),
            "receipt": format!("/receipts/operations/{index}/{position}"),
        });
        let mut known = lock(&self.known);
        if known
            .get(&counter.name)
            .is_none_or(|it| it.value <= counter.value)
        {
            known.insert(counter.name.clone(), counter);
        }
        json
    }
}

/// Compares a counter's value and digest with those that were seen before the request.
fn went_back(seen: Option<(u64, Hash)>, found: Option<(u64, Hash)>) -> bool {
    found != seen && found.map(|it| it.0) <= seen.map(|it| it.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lower_different_or_absent_counter_is_a_rollback() {
        let at = |value, byte| Some((value, Hash([byte; 32])));
        let found = [None, at(4, 1), at(5, 2), at(5, 1), at(6, 0)];
        assert_eq!(
            found.map(|it| went_back(at(5, 1), it)),
            [true, true, true, false, false]
        );
        assert_eq!(found.map(|it| went_back(None, it)), [false; 5]);
    }
}
