//! What a copy knows about the lease. The copy that may run keeps the key `holder` attached to its own.

use super::POLL_MS;
use super::messages::{Attempt, Effect, Fault, LeaseId, Look};

/// Who has the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Found {
    Unknown,
    Own,
    Other,
    /// Nobody, and the quota had no room for it at this time.
    NoRoom(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    Valid,
    /// The lease is back, but another copy may have had it. A commit has to confirm this number.
    Unconfirmed(u64),
    Lapsed,
}

#[derive(Clone, Copy)]
enum Request {
    /// The next look is due at this time.
    Due(u64),
    /// The look renews this lease.
    Looking(Option<LeaseId>),
    /// The request was sent after this time.
    Taking(u64),
}

pub(super) struct Lease {
    ttl_ms: u64,
    id: Option<LeaseId>,
    found: Found,
    request: Request,
    /// When the last look began.
    looked_ms: u64,
    until_ms: u64,
    /// How often the lease has been taken.
    taken: u64,
    /// The last of those that a commit has confirmed.
    confirmed: u64,
    has_failed: bool,
}

impl Lease {
    pub(super) fn new(ttl_ms: u64) -> Self {
        Self {
            ttl_ms,
            id: None,
            found: Found::Unknown,
            request: Request::Due(0),
            looked_ms: 0,
            until_ms: 0,
            taken: 0,
            confirmed: 0,
            has_failed: false,
        }
    }

    pub(super) fn id(&self) -> Option<LeaseId> {
        self.id
    }

    pub(super) fn found(&self) -> Found {
        self.found
    }

    pub(super) fn until_ms(&self) -> u64 {
        self.until_ms
    }

    pub(super) fn standing(&self, now_ms: u64) -> Standing {
        if now_ms >= self.until_ms {
            Standing::Lapsed
        } else if self.confirmed != self.taken {
            Standing::Unconfirmed(self.taken)
        } else {
            Standing::Valid
        }
    }

    pub(super) fn poll(&mut self, now_ms: u64) -> Option<Effect> {
        matches!(self.request, Request::Due(at_ms) if now_ms >= at_ms).then(|| {
            (self.request, self.looked_ms) = (Request::Looking(self.id), now_ms);
            Effect::Look(self.id)
        })
    }

    pub(super) fn pause_until(&mut self, at_ms: u64) {
        self.request = Request::Due(at_ms);
    }

    /// Schedules the next renewal after one that was answered.
    pub(super) fn resume(&mut self) {
        self.has_failed = false;
        self.pause_until(self.looked_ms + POLL_MS);
    }

    /// Schedules the next renewal after one that has failed. Returns whether the one before it succeeded.
    pub(super) fn fail(&mut self) -> bool {
        self.pause_until(self.looked_ms + POLL_MS);
        !std::mem::replace(&mut self.has_failed, true)
    }

    /// Returns who has the lease, or else the request that takes it.
    pub(super) fn looked(
        &mut self,
        now_ms: u64,
        look: Look,
        replaces: bool,
    ) -> Result<Found, Effect> {
        let Request::Looking(asked) = self.request else {
            unreachable!("an answer follows its request");
        };
        // A standby may have adopted another lease meanwhile, which this look has not renewed.
        if asked != self.id {
            return Ok(Found::Unknown);
        }
        self.id = self.id.filter(|_| look.is_renewed);
        if self.id.is_some() && look.key.lease == self.id {
            // The cluster may have been restored during a gap, with this lease in it.
            let has_gap = self.found != Found::Own || now_ms >= self.until_ms;
            self.taken += u64::from(has_gap);
            (self.found, self.until_ms) = (Found::Own, look.sent_ms + self.ttl_ms);
            return Ok(Found::Own);
        }
        // No copy writes the key without a lease, so such a key counts as free.
        let is_free = look.key.lease.is_none();
        if !is_free || !matches!(self.found, Found::NoRoom(_)) {
            (self.found, self.until_ms) = (Found::Unknown, 0);
        }
        if !is_free && !replaces {
            self.found = Found::Other;
            return Ok(Found::Other);
        }
        self.request = Request::Taking(now_ms);
        Err(Effect::Take {
            revision: look.key.revision,
            evicts: replaces,
        })
    }

    pub(super) fn took(
        &mut self,
        granted: Option<LeaseId>,
        result: Result<Attempt, Fault>,
    ) -> Result<Found, Fault> {
        let Request::Taking(sent_ms) = self.request else {
            unreachable!("an answer follows its request");
        };
        self.id = granted.or(self.id);
        self.found = match result? {
            Attempt::Won => {
                (self.taken, self.until_ms) = (self.taken + 1, sent_ms + self.ttl_ms);
                Found::Own
            }
            Attempt::Lost => Found::Unknown,
            Attempt::NoRoom => Found::NoRoom(sent_ms),
        };
        Ok(self.found)
    }

    /// Returns the lease to which the holder can pass its key: this one, unless the copy already has another.
    pub(super) fn adopt(&mut self, granted: LeaseId) -> LeaseId {
        *self.id.get_or_insert(granted)
    }

    /// A claim or a commit has succeeded that began after [`Standing::Unconfirmed`] gave this number.
    pub(super) fn confirm(&mut self, number: u64) {
        self.confirmed = number;
    }

    /// A commit has succeeded that began after this time, at which nobody had the lease.
    pub(super) fn stand_in(&mut self, sent_ms: u64) {
        self.taken += 1;
        (self.confirmed, self.until_ms) = (self.taken, sent_ms + self.ttl_ms);
    }

    pub(super) fn counts_from(&self, sent_ms: u64) -> bool {
        self.until_ms == sent_ms + self.ttl_ms
    }

    /// Gives the lease up, and returns it if it is worth revoking. After a lapse the cluster does not answer, or has
    /// given the key to another copy.
    pub(super) fn release(&mut self, now_ms: u64) -> Option<LeaseId> {
        let has_lapsed = now_ms >= self.until_ms;
        (self.found, self.until_ms) = (Found::Unknown, 0);
        self.id.take().filter(|_| !has_lapsed)
    }
}
