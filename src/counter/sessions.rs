//! Client sessions (section 6.3 of the Raft dissertation). A session remembers the results of its newest sequence
//! numbers, so its size does not depend on the number of its writes.
//!
//! Only the log creates a session, and it never gives out an id twice. A write whose result is forgotten is therefore
//! refused, and never taken for a new one.

use crate::increment::Written;
use crate::quota::{ClientId, Quota};
use immutable_chunkmap::map::Map;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::VecDeque;
use std::fmt;

/// Sessions that one client can hold. The table has twice as many places.
pub const SESSIONS_LEN_MAX: usize = 8_192;
/// A session accepts a sequence number that is less than this far below its highest.
pub const SESSION_WINDOW: u64 = 64;
/// A session expires after this much log time without a request.
pub const SESSION_TTL_MS: u64 = 60 * 60 * 1_000;
/// Log time between two searches for expired sessions.
const SWEEP_INTERVAL_MS: u64 = 60 * 1_000;
/// The usual size of a session with a full window in a snapshot.
const SESSION_BYTES: u64 = 1_024;

/// The id of a session. Its text is 32 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SessionId {
    /// Makes the id unique within a log.
    serial: u64,
    /// Keeps other clients from guessing the id, and keeps it unique after a recovery has discarded entries.
    nonce: [u8; 8],
}

impl SessionId {
    /// Reads the text of an id.
    pub fn parse(text: &str) -> Option<Self> {
        if text.len() != 32 || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return None;
        }
        let number = |digits| u64::from_str_radix(digits, 16).ok();
        Some(Self {
            serial: number(&text[..16])?,
            nonce: number(&text[16..])?.to_be_bytes(),
        })
    }

    /// What a receipt shows instead of the id, which would let its reader use the session.
    pub(crate) fn hash(&self) -> [u8; 16] {
        let digest = Sha256::new_with_prefix(b"synod/session/v1\0")
            .chain_update(self.serial.to_be_bytes())
            .chain_update(self.nonce);
        let digest: [u8; 32] = digest.finalize().into();
        *digest.first_chunk().expect("32 is more than 16")
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nonce = u64::from_be_bytes(self.nonce);
        write!(f, "{:016x}{nonce:016x}", self.serial)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Session {
    client: ClientId,
    used_ms: u64,
    /// The results within the window, in the order of their sequence numbers.
    results: VecDeque<(u64, Written)>,
}

impl Session {
    /// The lowest sequence number that is still accepted.
    pub(crate) fn lowest(&self) -> u64 {
        let highest = self.results.back().map_or(0, |(sequence, _)| *sequence);
        highest.saturating_sub(SESSION_WINDOW - 1)
    }

    pub(crate) fn find(&self, sequence: u64) -> Option<Written> {
        let at = self.results.binary_search_by_key(&sequence, |it| it.0);
        Some(self.results[at.ok()?].1)
    }

    /// Records the result of a new sequence number that is not below [`Self::lowest`].
    pub(crate) fn remember(&mut self, sequence: u64, written: Written) {
        // Removing first keeps the queue from growing beyond the window.
        let lowest = sequence.saturating_sub(SESSION_WINDOW - 1);
        while self.results.pop_front_if(|it| it.0 < lowest).is_some() {}
        let at = self.results.partition_point(|it| it.0 < sequence);
        self.results.insert(at, (sequence, written));
    }
}

/// The open sessions. A clone shares them, so it is cheap.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Sessions {
    open: Map<SessionId, Session, 32>,
    quota: Quota<{ 2 * SESSIONS_LEN_MAX }>,
    opened_total: u64,
    next_sweep_ms: u64,
}

impl Sessions {
    /// Drops expired sessions, at most one sweep interval late.
    pub(crate) fn advance(&mut self, time_ms: u64) {
        if time_ms < self.next_sweep_ms || self.open.len() == 0 {
            return;
        }
        self.next_sweep_ms = time_ms.saturating_add(SWEEP_INTERVAL_MS);
        let open = self.open.into_iter();
        let expired = open.filter(|(_, it)| it.used_ms.saturating_add(SESSION_TTL_MS) <= time_ms);
        let expired: Vec<SessionId> = expired.map(|(id, _)| *id).collect();
        expired.into_iter().for_each(|id| self.close(id));
    }

    /// `None` if the client has used up its quota.
    pub(crate) fn open(
        &mut self,
        client: ClientId,
        nonce: [u8; 8],
        time_ms: u64,
    ) -> Option<SessionId> {
        if !self.quota.has_room(client) {
            return None;
        }
        self.quota.take(client);
        self.opened_total += 1;
        let serial = self.opened_total;
        let id = SessionId { serial, nonce };
        let session = Session {
            client,
            used_ms: time_ms,
            results: VecDeque::new(),
        };
        self.open.insert_cow(id, session);
        Some(id)
    }

    pub(crate) fn close(&mut self, id: SessionId) {
        if let Some(session) = self.open.remove_cow(&id) {
            self.quota.release(session.client);
        }
    }

    /// Finds a session and postpones its expiry.
    pub(crate) fn touch(&mut self, id: SessionId, time_ms: u64) -> Option<&mut Session> {
        let session = self.open.get_mut_cow(&id)?;
        session.used_ms = time_ms;
        Some(session)
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.open.len() as u64 * SESSION_BYTES
    }
}
