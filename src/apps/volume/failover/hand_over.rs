//! Finds a successor for a holder whose bucket is stuck.
//!
//! The holder writes a challenge: a unique number, and the packs that it cannot read. A standby tests its own bucket,
//! and then writes the challenge back under its own lease. The holder stops, and attaches the key `holder` to that lease,
//! so no other standby can get in between. A request that fails only delays this.

use super::messages::{Effect, LeaseId, Notice, Response};
use crate::id::PackId;
use bytes::Bytes;

const POLL_MS: u64 = 2_000;
/// How long a challenge is valid, and so how old a standby's test can be.
const ROUND_MS: u64 = 40_000;
/// When an outage ends for all copies, the holder's own next attempt gets this time to succeed.
const GRACE_MS: u64 = 8_000;
/// A standby's pause after a failed test.
const RETRY_PAUSE_MS: u64 = 5_000;

struct Challenge {
    value: Bytes,
    until_ms: u64,
    has_response: bool,
}

/// The holder's side.
pub(super) struct Search {
    number: u64,
    challenge: Option<Challenge>,
    /// When the next step is due, or `None` while a request is open.
    due_ms: Option<u64>,
}

impl Search {
    pub(super) fn new(nonce: u64) -> Self {
        Self {
            number: nonce,
            challenge: None,
            due_ms: None,
        }
    }

    pub(super) fn reset(&mut self, now_ms: u64) {
        (self.challenge, self.due_ms) = (None, Some(now_ms + POLL_MS));
    }

    /// Makes the current challenge invalid.
    pub(super) fn expire(&mut self) {
        if let Some(challenge) = &mut self.challenge {
            challenge.until_ms = 0;
        }
    }

    /// `wanted` has the packs that a successor must read, if the holder wants one.
    pub(super) fn poll(
        &mut self,
        now_ms: u64,
        wanted: Option<Vec<PackId>>,
        lease: Option<LeaseId>,
    ) -> Option<Effect> {
        self.due_ms.take_if(|at_ms| now_ms >= *at_ms)?;
        match (&self.challenge, wanted, lease) {
            (Some(challenge), Some(_), _) if now_ms < challenge.until_ms => {
                Some(Effect::ReadResponse)
            }
            (Some(_), _, _) => Some(Effect::DeleteChallenge),
            (None, Some(packs), Some(lease)) => {
                self.number = self.number.wrapping_add(1);
                let packs = String::from_iter(packs.iter().map(|it| format!(" {it}")));
                let value = Bytes::from(format!("{:016x}{packs}", self.number));
                self.challenge = Some(Challenge {
                    value: value.clone(),
                    until_ms: now_ms + ROUND_MS,
                    has_response: false,
                });
                Some(Effect::WriteChallenge(value, lease))
            }
            (None, _, _) => {
                self.reset(now_ms);
                None
            }
        }
    }

    pub(super) fn written(&self, is_stored: bool) -> Effect {
        match is_stored {
            true => Effect::ReadResponse,
            false => Effect::DeleteChallenge,
        }
    }

    /// Returns the lease of a standby that should take over now, or else the next request.
    pub(super) fn read(
        &mut self,
        now_ms: u64,
        response: Option<Response>,
        is_wanted: bool,
    ) -> Result<LeaseId, Option<Effect>> {
        let challenge = self.challenge.as_mut();
        let challenge = challenge.expect("an answer follows its request");
        let response = response.filter(|it| it.challenge == challenge.value);
        let is_valid = is_wanted && now_ms < challenge.until_ms;
        let pause_ms = match (response, challenge.has_response) {
            (Some(response), true) if is_valid => return Ok(response.lease),
            // The response is gone if the standby has ended meanwhile.
            (_, true) => return Err(Some(Effect::DeleteChallenge)),
            (Some(_), false) => {
                challenge.has_response = true;
                GRACE_MS
            }
            (None, false) => POLL_MS,
        };
        self.due_ms = Some(now_ms + pause_ms);
        Err(None)
    }
}

/// The side of a standby, or of a frozen copy that has lost the lease. It answers each challenge once it has shown that it could serve.
#[derive(Default)]
pub(super) struct Volunteer {
    due_ms: u64,
    is_busy: bool,
    challenge: Bytes,
    answered: Bytes,
    /// The last challenge whose failed test was reported.
    reported: Bytes,
}

impl Volunteer {
    pub(super) fn reset(&mut self, now_ms: u64) {
        (self.due_ms, self.is_busy) = (now_ms + POLL_MS, false);
    }

    pub(super) fn poll(&mut self, now_ms: u64) -> Option<Effect> {
        (!self.is_busy && now_ms >= self.due_ms).then(|| {
            self.is_busy = true;
            Effect::ReadChallenge
        })
    }

    pub(super) fn read(&mut self, now_ms: u64, value: Option<Bytes>) -> Option<Effect> {
        let Some(value) = value.filter(|it| *it != self.answered) else {
            self.reset(now_ms);
            return None;
        };
        let text = String::from_utf8_lossy(&value);
        let packs = text.split(' ').filter_map(PackId::parse).collect();
        self.challenge = value;
        Some(Effect::CheckReadiness(packs))
    }

    pub(super) fn checked(
        &mut self,
        now_ms: u64,
        result: Result<(), String>,
        lease: Option<LeaseId>,
    ) -> Option<Effect> {
        match (result, lease) {
            (Ok(()), None) => Some(Effect::Grant),
            (Ok(()), Some(_)) => self.respond(now_ms, lease),
            (Err(why), _) => {
                self.reset(now_ms + RETRY_PAUSE_MS);
                let last = std::mem::replace(&mut self.reported, self.challenge.clone());
                (last != self.challenge).then_some(Effect::Notify(Notice::Unfit(why)))
            }
        }
    }

    pub(super) fn respond(&mut self, now_ms: u64, lease: Option<LeaseId>) -> Option<Effect> {
        if lease.is_none() {
            self.reset(now_ms);
        }
        Some(Effect::WriteResponse(self.challenge.clone(), lease?))
    }

    pub(super) fn written(&mut self, now_ms: u64, is_stored: bool) {
        if is_stored {
            self.answered = self.challenge.clone();
        }
        self.reset(now_ms);
    }
}
