//! When a store accepts an import, and how the finished copy replaces it.

use super::Kv;
use crate::error::Error;
use crate::import::{Import, ImportPhase, ImportStatus};
use crate::moment::Moment;
use crate::request::{Command, ImportStep, KeyRange};
use crate::response::KeyValue;
use std::mem::take;
use std::sync::Arc;

impl Kv {
    /// The latest import, unless it was aborted.
    pub fn import_status(&self) -> Option<ImportStatus> {
        self.0.import.as_ref().map(|it| it.status)
    }

    /// The keys of an unfinished import, in order.
    pub fn imported(&self, range: &KeyRange) -> impl Iterator<Item = KeyValue> {
        let copy = self.unfinished_import().into_iter().map(|it| &it.keyspace);
        copy.flat_map(|it| it.walk(range, it.revision()))
            .flatten()
            .map(|it| it.to_key_value())
    }

    /// Fails during an import. A client that has moved too early must not conclude that its keys and leases are gone.
    pub fn check_not_importing(&self) -> Result<(), Error> {
        self.unfinished_import()
            .map_or(Ok(()), |_| Err(Error::Importing))
    }

    /// The oldest revision at which a watch can start.
    pub fn oldest_watchable_revision(&self) -> i64 {
        self.0.keyspace.oldest_watchable()
    }

    pub(super) fn unfinished_import(&self) -> Option<&Import> {
        self.0
            .import
            .as_deref()
            .filter(|it| it.status.phase != ImportPhase::Finished)
    }

    pub(super) fn check_import_allows(&self, command: &Command) -> Result<(), Error> {
        use Command::{Delete, Grant, KeepAlive, Put, Revoke, Txn};
        match command {
            Put(_) | Delete(_) | Txn(_) | Grant { .. } | Revoke { .. } | KeepAlive { .. } => {
                self.check_not_importing()
            }
            _ => Ok(()),
        }
    }

    pub(super) fn import(
        &mut self,
        at: Moment,
        session: u64,
        number: u64,
        step: &ImportStep,
    ) -> Result<(), Error> {
        let last = self
            .import_status()
            .filter(|it| it.session == session)
            .map(|it| it.number);
        let mut import = match (step, self.unfinished_import()) {
            (ImportStep::Abort, Some(_)) => {
                self.0.import = None;
                return Ok(());
            }
            (ImportStep::Abort, None) => return Ok(()),
            // The step was sent again because its response was lost.
            _ if last >= Some(number) => return Ok(()),
            (ImportStep::Open { source, revision }, known) => {
                self.check_replaceable(*revision)?;
                known.cloned().unwrap_or_else(|| Import::new(*source))
            }
            (_, Some(known)) if last.is_some_and(|last| last + 1 == number) => known.clone(),
            _ => return Err(Error::ImportTakenOver),
        };
        import.take(at, step, self.0.quota_bytes)?;
        (import.status.session, import.status.number) = (session, number);
        if import.status.phase == ImportPhase::Finished {
            // A recovery may have moved the store's revision since the import began.
            self.check_replaceable(import.keyspace.compacted())?;
            import.leases.last_generated_id = self.0.leases.last_generated_id;
            import.leases.renew_all(at);
            (self.0.keyspace, self.0.leases) =
                (take(&mut import.keyspace), take(&mut import.leases));
        }
        self.0.import = Some(Arc::new(import));
        Ok(())
    }

    /// Receipts and fencing tokens rely on a revision having one meaning.
    fn check_replaceable(&self, oldest_revision: i64) -> Result<(), Error> {
        if self.key_count() > 0 || self.lease_count() > 0 {
            return Err(Error::ImportNotEmpty);
        }
        match self.revision() == 1 || self.revision() < oldest_revision {
            true => Ok(()),
            false => Err(Error::ImportBehind),
        }
    }
}
