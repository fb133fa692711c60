//! `/counters/NAME`: the node's requests without their nonces, and answers that are already verified.

use super::failure::Failure;
use crate::args::{fixed, typed_hex};
use axum::http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use synod_client::{Client, Counter, Hash};

/// The body of a create or an advance.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Write {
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

pub struct Counters {
    client: Client,
    /// The last answer about each counter, which saves an advance its read. The cluster limits their number.
    known: Mutex<BTreeMap<String, Counter>>,
}

impl Counters {
    pub fn new(client: Client) -> Self {
        let known = Mutex::default();
        Self { client, known }
    }

    pub async fn read(&self, name: &str) -> Result<Value, Failure> {
        Ok(self.answer(self.current(name).await?))
    }

    pub async fn create(&self, name: &str, write: Write) -> Result<Value, Failure> {
        if write.expected.is_some() || write.expected_digest.is_some() {
            return Err(Failure::bad(
                "PUT creates a counter and takes no condition. Advance with POST.",
            ));
        }
        let (digest, note) = write.contents()?;
        Ok(self.answer(self.client.create(name, digest, &note).await?))
    }

    /// The client authenticates a write only on top of a state that it has verified, so the condition is checked here too.
    pub async fn advance(&self, name: &str, write: Write) -> Result<Value, Failure> {
        let missing = || Failure::bad("\"expected\" is missing. Send the counter's current value.");
        let (expected, (digest, note)) = (write.expected.ok_or_else(missing)?, write.contents()?);
        let expected_digest = hash("expected_digest", write.expected_digest.as_deref())?;
        let is_expected = |it: &Counter| {
            it.value == expected && expected_digest.is_none_or(|digest| digest == it.digest)
        };
        let known = self.lock().remove(name).filter(is_expected);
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
        self.client.read(name).await?.ok_or_else(absent)
    }

    fn answer(&self, counter: Counter) -> Value {
        let (index, position) = counter.operation;
        let json = json!({
            "value": counter.value,
            "digest": counter.digest.to_string(),
            "note": format!("0x{}", hex::encode(&counter.note)),
            "receipt": format!("/receipts/operations/{index}/{position}"),
        });
        self.lock().insert(counter.name.clone(), counter);
        json
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Counter>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
