//! Caches the `Info` response. On hardware each `Info` call takes a quote, and quotes are taken one at a time.

use crate::Info;
use std::sync::{Arc, Mutex as Cell, PoisonError};
use tokio::sync::{Mutex, MutexGuard};

/// Clones share it.
#[derive(Clone, Default)]
pub(crate) struct Known(Arc<Inside>);

#[derive(Default)]
struct Inside {
    info: Cell<Option<Info>>,
    asking: Mutex<()>,
}

impl Known {
    pub(crate) fn info(&self) -> Option<Info> {
        self.0
            .info
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(crate) fn keep(&self, info: Info) {
        *self.0.info.lock().unwrap_or_else(PoisonError::into_inner) = Some(info);
    }

    /// Lets one caller fetch at a time. The others wait here, and then check the cache again.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.0.asking.lock().await
    }
}
