//! A request to a named counter, with the counter's state after it.

use super::fields::{read_app, read_bytes, read_text, unknown, write_app, write_bytes};
use crate::json;
use serde::{Deserialize, Serialize};
use synod_wire::bytes::{BadBytes, Reader, Writer};
use synod_wire::{Address, Hash, Term};

/// What the caller asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CounterAction {
    /// Creates the counter with the value 0.
    Create = 1,
    /// Adds 1 if the counter has the expected value.
    Advance = 2,
    /// Changes nothing.
    Read = 3,
}

/// Whether the request succeeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CounterOutcome {
    /// It succeeded, now or in an earlier attempt with the same nonce.
    Ok = 1,
    /// The counter exists already, or has another value or digest than the expected one.
    Conflict = 2,
    /// The counter does not exist.
    NotFound = 3,
    /// The namespace has no room for another counter.
    QuotaExceeded = 4,
    /// The cluster may have lost writes in a recovery or a cold start that the request does not accept.
    Recovered = 5,
}

/// What a counter stores.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CounterState {
    /// It starts at 0 and only rises.
    pub value: u64,
    /// The caller's digest of its state.
    #[serde(with = "json::one")]
    pub digest: Hash,
    /// The cluster's cold starts at the last write.
    pub cold_starts: u64,
    /// The cluster's recovery term at the last write. A caller's own disk cannot be trusted to remember it.
    pub recovery_term: Term,
    /// Bytes that the caller stored with the last write.
    #[serde(with = "json::one")]
    pub note: Vec<u8>,
}

/// A request to a named counter, with its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CounterOperation {
    /// The attested caller's app id. `None` is the namespace that operators share.
    #[serde(with = "json::optional")]
    pub app: Option<Address>,
    /// What the caller asked for.
    pub action: CounterAction,
    /// The caller's nonce.
    #[serde(with = "json::one")]
    pub nonce: Hash,
    /// Whether the request succeeded.
    pub outcome: CounterOutcome,
    /// The counter after the request. It is all zeros if the counter does not exist.
    pub state: CounterState,
    /// The hash of the whole request, which [`Self::answers`] compares.
    #[serde(with = "json::one")]
    pub request_hash: Hash,
    /// The counter's name.
    pub name: String,
}

impl CounterOperation {
    pub(super) fn write(&self, out: Writer) -> Writer {
        let out = write_app(out, self.app).u8(self.action as u8);
        let out = out.fixed(&self.nonce.0).u8(self.outcome as u8);
        let out = out.u64(self.state.value).fixed(&self.state.digest.0);
        let out = out
            .u64(self.state.cold_starts)
            .u64(self.state.recovery_term.0)
            .fixed(&self.request_hash.0);
        write_bytes(write_bytes(out, &self.state.note), self.name.as_bytes())
    }

    pub(super) fn read(input: &mut Reader) -> Result<Self, BadBytes> {
        let app = read_app(input)?;
        let action = match input.u8("action")? {
            1 => CounterAction::Create,
            2 => CounterAction::Advance,
            3 => CounterAction::Read,
            other => return Err(unknown("action", other)),
        };
        let nonce = input.hash("nonce")?;
        let outcome = match input.u8("outcome")? {
            1 => CounterOutcome::Ok,
            2 => CounterOutcome::Conflict,
            3 => CounterOutcome::NotFound,
            4 => CounterOutcome::QuotaExceeded,
            5 => CounterOutcome::Recovered,
            other => return Err(unknown("outcome", other)),
        };
        let (value, digest) = (input.u64("value")?, input.hash("digest")?);
        let cold_starts = input.u64("cold starts")?;
        let recovery_term = Term(input.u64("recovery term")?);
        let request_hash = input.hash("request hash")?;
        let state = CounterState {
            value,
            digest,
            cold_starts,
            recovery_term,
            note: read_bytes(input, "note")?,
        };
        Ok(Self {
            app,
            action,
            nonce,
            outcome,
            state,
            request_hash,
            name: read_text(input, "name")?,
        })
    }
}
