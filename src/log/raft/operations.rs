//! Finds and proves recorded operations. The newest are served from memory, and others on a blocking thread.

use super::Log;
use crate::operations::error::OperationError;
use crate::operations::recorder::OperationId;
use crate::operations::store::{Operations, Trusted};
use crate::runtime::spawn_blocking;
use std::sync::Arc;
use std::time::Duration;
use synod_proof::{Inclusion, Operation, Series};
use tokio::time::timeout;

/// How long a reader waits for its turn and for the disk.
const READ_WITHIN: Duration = Duration::from_secs(10);

impl Log {
    /// Proves an operation in the tree of the first `size` entries, which this node must have applied.
    pub async fn prove_operation(
        &self,
        id: OperationId,
        size: u64,
    ) -> Result<(Operation, Inclusion), OperationError> {
        if let Some(proved) = self.0.out.snapshots.operations.recent.prove(id, size) {
            return proved;
        }
        if id.index == 0 || id.position == 0 {
            return Err(OperationError::NoSuchOperation);
        }
        if id.index > size || size > self.0.log_state(|state| state.applied_index) {
            return Err(OperationError::NotApplied);
        }
        let prove = move |store: &Operations, trusted: &Trusted| store.prove(id, size, trusted);
        self.read_stored(prove).await
    }

    /// Finds an operation by its serial number. It looks only at what this node has applied.
    pub async fn find_operation(
        &self,
        series: Series,
        serial: u64,
    ) -> Result<OperationId, OperationError> {
        match self.with_state(|state| state.serials(series)) {
            Some(used) if used.contains(&serial) => {}
            Some(used) if serial >= used.end => return Err(OperationError::NotApplied),
            Some(_) | None => return Err(OperationError::NoSuchOperation),
        }
        let find = move |store: &Operations, trusted: &Trusted| store.find(series, serial, trusted);
        let (id, own) = match self.0.out.snapshots.operations.recent.find(series, serial) {
            Some(found) => found,
            None => self.read_stored(find).await?,
        };
        match own == serial {
            true => Ok(id),
            false => Err(OperationError::NoSuchOperation),
        }
    }

    async fn read_stored<R: Send + 'static>(
        &self,
        read: impl FnOnce(&Operations, &Trusted) -> Result<R, OperationError> + Send + 'static,
    ) -> Result<R, OperationError> {
        let snapshots = Arc::clone(&self.0.out.snapshots);
        let (secret, size, root) =
            (self.0).log_state(|state| (state.salt_secret, state.applied_index, state.tree.root()));
        let reading = async move {
            let readers = Arc::clone(&snapshots.operations.readers);
            let permit = readers.acquire_owned().await;
            let reading = spawn_blocking(move || {
                let (_permit, leaves) = (permit, &snapshots.leaves);
                let trusted = Trusted {
                    secret,
                    size,
                    root,
                    leaves,
                };
                read(&snapshots.operations, &trusted)
            });
            reading.await
        };
        let why = match timeout(READ_WITHIN, reading).await {
            Ok(Ok(result)) => return result,
            Ok(Err(why)) => why.to_string(),
            Err(_) => format!("the disk did not respond within {READ_WITHIN:?}"),
        };
        Err(std::io::Error::other(why).into())
    }
}
