//! The progress of the trade orders of one request. Its client is woken once, when every order has a result.

use crate::lock;
use std::sync::Mutex;
use synod_ledger::{Declined, TradeRecord};
use synod_wire::Offer;
use tokio::sync::Notify;

/// The progress of a trade order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// It is on its way.
    Offered(Offer),
    /// It had been offered before, under the same name.
    AskedBefore(Offer),
    /// It was refused before it left.
    Declined(Declined),
    /// The log has decided.
    Decided(TradeRecord),
}

pub(crate) struct Orders {
    results: Mutex<Results>,
    complete: Notify,
}

struct Results {
    latest: Vec<Option<Progress>>,
    /// Orders without a final result.
    missing: usize,
}

impl Orders {
    pub(super) fn new(count: usize) -> Self {
        let results = Results {
            latest: vec![None; count],
            missing: count,
        };
        Self {
            results: Mutex::new(results),
            complete: Notify::new(),
        }
    }

    /// Returns true if this was the last missing result. An order gets nothing after its final result.
    pub(super) fn record(&self, position: usize, progress: Progress, is_final: bool) -> bool {
        let mut results = lock(&self.results);
        // Empty once the client has stopped waiting.
        if let Some(latest) = results.latest.get_mut(position) {
            *latest = Some(progress);
        }
        results.missing -= usize::from(is_final);
        results.missing == 0
    }

    pub(super) fn is_complete(&self) -> bool {
        lock(&self.results).missing == 0
    }

    /// Whether the response will show a trade that is still open.
    pub(crate) fn has_open(&self) -> bool {
        let is_open = |latest: &_| {
            matches!(
                latest,
                Some(Progress::Offered(_) | Progress::AskedBefore(_))
            )
        };
        lock(&self.results).latest.iter().any(is_open)
    }

    pub(crate) fn wake(&self) {
        self.complete.notify_one();
    }

    /// Waits for [`Self::wake`]. It is safe to cancel.
    pub(crate) async fn woken(&self) {
        self.complete.notified().await;
    }

    /// The latest progress of each order. `None` means that the driver has not confirmed it.
    pub(crate) fn take(&self) -> Vec<Option<Progress>> {
        std::mem::take(&mut lock(&self.results).latest)
    }
}
