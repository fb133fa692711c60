//! A copy of another store, which grows beside the empty one and replaces it in a single command. So clients never see
//! a part of it, its leases do not expire, and discarding it takes no revision back.

use crate::error::Error;
use crate::keyspace::Keyspace;
use crate::leases::{LEASE_BYTES, Leases};
use crate::moment::Moment;
use crate::request::ImportStep;
use serde::{Deserialize, Serialize};

/// A rebase frees the whole history in one command, so the history is bounded.
const HISTORY_BYTES_MAX: u64 = 64 << 20;

/// How far an import has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ImportPhase {
    /// The keys may differ from those of the source.
    Loading,
    /// The keys are those of the source at the import's revision.
    Following,
    /// Some changes of the import's revision are still to come.
    WithinRevision,
    /// The copy has replaced the store.
    Finished,
}

/// The state of the latest import.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImportStatus {
    /// The source's cluster id.
    pub source: u64,
    /// The source's revision that the copy stands for.
    pub revision: i64,
    /// The phase.
    pub phase: ImportPhase,
    pub(crate) session: u64,
    /// The number of the session's last step.
    pub(crate) number: u64,
}

#[derive(Clone)]
pub(crate) struct Import {
    pub status: ImportStatus,
    pub keyspace: Keyspace,
    pub leases: Leases,
}

impl Import {
    pub(crate) fn new(source: u64) -> Self {
        Self {
            status: ImportStatus {
                source,
                revision: 1,
                phase: ImportPhase::Loading,
                session: 0,
                number: 0,
            },
            keyspace: Keyspace::default(),
            leases: Leases::default(),
        }
    }

    /// After an error the import must be discarded, so call it on a clone.
    pub(crate) fn take(
        &mut self,
        at: Moment,
        step: &ImportStep,
        quota_bytes: u64,
    ) -> Result<(), Error> {
        use ImportPhase::{Finished, Following, Loading, WithinRevision};
        if !matches!(step, ImportStep::Leases(_) | ImportStep::Finish) {
            // Leases come last. Those of an earlier attempt may have ended since.
            self.leases = Leases::default();
        }
        self.status.phase = match (step, self.status.phase) {
            (ImportStep::Open { source, .. }, _) if *source != self.status.source => {
                return Err(Error::ImportOfOtherSource);
            }
            (ImportStep::Open { .. }, phase) => phase,
            (ImportStep::Rebase { revision }, _) => {
                self.keyspace.rebase(*revision).map(|()| Loading)?
            }
            (ImportStep::Load { kvs, more }, Loading) => {
                kvs.iter().try_for_each(|kv| self.keyspace.load(kv))?;
                if *more { Loading } else { Following }
            }
            (ImportStep::Replay { kvs, more }, Following | WithinRevision) => {
                kvs.iter().try_for_each(|kv| self.keyspace.replay(kv))?;
                if *more { WithinRevision } else { Following }
            }
            (ImportStep::Leases(leases), Following) if leases.iter().all(|(id, _)| *id != 0) => {
                for (id, ttl_s) in leases {
                    self.leases.grant(at, *id, *ttl_s)?;
                }
                Following
            }
            (ImportStep::Finish, Following) => {
                if self
                    .keyspace
                    .leases_in_use()
                    .any(|id| self.leases.get(id).is_none())
                {
                    return Err(Error::LeaseNotFound);
                }
                Finished
            }
            _ => return Err(Error::ImportInconsistent),
        };
        self.status.revision = self.keyspace.revision();
        let needed_bytes = self.keyspace.live_bytes() + self.leases.len() as u64 * LEASE_BYTES;
        let free_bytes = quota_bytes
            .checked_sub(needed_bytes)
            .ok_or(Error::ImportTooLarge)?;
        self.keyspace
            .trim_history(HISTORY_BYTES_MAX.min(free_bytes / 2));
        Ok(())
    }
}
