//! Limits how many clusters run at a time, because a leader that gets no CPU time is replaced.
//! `SYNOD_TEST_TURNS` sets the limit. Use 1 on a slow machine, or for a test that fails only beside others.

use std::num::NonZeroU32;
use std::sync::LazyLock;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Four unoptimised clusters keep two cores busy.
const CLUSTERS_DEFAULT: u32 = 4;

static CLUSTERS: LazyLock<u32> = LazyLock::new(|| {
    let setting = std::env::var("SYNOD_TEST_TURNS").unwrap_or_default();
    if setting.is_empty() {
        return CLUSTERS_DEFAULT;
    }
    let limit = setting.parse().map(NonZeroU32::get);
    limit.expect("SYNOD_TEST_TURNS must be a positive number")
});

/// The semaphore is fair, so a test that waits for all permits is not overtaken.
static FREE: LazyLock<Semaphore> = LazyLock::new(|| Semaphore::new(*CLUSTERS as usize));

/// Permission to run one cluster beside others.
pub async fn turn() -> SemaphorePermit<'static> {
    take(1).await
}

/// Permission to run the only cluster. All other clusters wait, so this is for soak tests and for nodes on a
/// pseudo-terminal. A terminal has its own session, and Linux's autogroups can give a whole session the CPU share of
/// one thread (sched(7)). Beside other clusters, that is too little to elect a leader.
pub async fn turn_alone() -> SemaphorePermit<'static> {
    take(*CLUSTERS).await
}

async fn take(permits: u32) -> SemaphorePermit<'static> {
    FREE.acquire_many(permits)
        .await
        .expect("it is never closed")
}
