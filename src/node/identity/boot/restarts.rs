//! Keeps a crash loop from emptying the wallet, because each start pays for a registration.
//!
//! The disk counts the registrations since the last clean stop or long run. The pause before the next one depends on the
//! share of the wallet that they have spent: none for a third, 6 minutes for a half, and a day for all of it.

use crate::clock::unix_seconds;
use crate::datadir::DataDir;
use crate::observe::status::Missing;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::{Chain, ChainError};
use synod_wire::Address;
use tokio::time::Instant;

const FILE: &str = "registrations.json";
const STABLE_AFTER: Duration = Duration::from_secs(3_600);
/// A shorter pause would save nothing.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(86_400);
/// The pause is [`PAUSE_MAX`] times the spent share to this power.
const STEEPNESS: i32 = 8;

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
struct Record {
    count: u32,
    /// The Unix time of the last one. A crash during a pause does not begin it again.
    last_s: u64,
}

/// The registrations of the earlier runs.
pub(super) struct Restarts {
    earlier: Record,
    /// The age of the last one at `opened`.
    age: Duration,
    opened: Instant,
}

impl Restarts {
    /// A damaged file counts as no registration.
    pub(super) fn open(disk: &DataDir) -> Self {
        let earlier: Record = disk.read_json(FILE).ok().flatten().unwrap_or_default();
        Self {
            earlier,
            age: Duration::from_secs(unix_seconds().saturating_sub(earlier.last_s)),
            opened: Instant::now(),
        }
    }

    /// The rest of the pause at the current balance and fees, and its reason.
    pub(super) async fn pause(
        &self,
        chain: &Chain,
        wallet: Address,
    ) -> Result<Option<(Duration, Missing)>, ChainError> {
        let crashes = self.earlier.count;
        if pause_after(crashes, 0).is_zero() {
            return Ok(None);
        }
        let (rates, balance_wei) = tokio::try_join!(chain.rates(), chain.balance_wei(wallet))?;
        let affordable = rates.restarts(balance_wei);
        let pause = pause_after(crashes, affordable);
        let left = pause.saturating_sub(self.age + self.opened.elapsed());
        let missing = Missing {
            what: "the next registration",
            expected: format!("a pause of {} s", pause.as_secs()),
            found: format!("{crashes} crashes in a row, and gas for {affordable} more restarts"),
            remedy: format!(
                "The node's log has the cause of the crashes. To end the pause, stop the node cleanly and start it, or \
                 add funds: synod contract fund {wallet}"
            ),
        };
        Ok((!left.is_zero()).then_some((left, missing)))
    }

    /// Call before each attempt, because a crash can come between the payment and its receipt. A run counts once.
    pub(super) fn record(&self, disk: &DataDir) {
        let record = Record {
            count: self.earlier.count.saturating_add(1),
            last_s: unix_seconds(),
        };
        if let Err(why) = disk.write_json(FILE, &record) {
            tracing::warn!("{why}");
        }
    }
}

/// Ends the count, so that the next start does not wait.
pub(crate) fn forget(disk: &DataDir) {
    if let Err(why) = disk.remove(FILE) {
        tracing::warn!("{why}");
    }
}

pub(crate) async fn forget_when_stable(disk: Arc<DataDir>) {
    tokio::time::sleep(STABLE_AFTER).await;
    forget(&disk);
}

/// A single crash never causes a pause.
fn pause_after(crashes: u32, affordable: u64) -> Duration {
    if crashes < 2 {
        return Duration::ZERO;
    }
    let affordable = f64::from(u32::try_from(affordable).unwrap_or(u32::MAX));
    let share = f64::from(crashes) / (f64::from(crashes) + affordable);
    let pause = Some(PAUSE_MAX.mul_f64(share.powi(STEEPNESS)));
    pause.filter(|it| *it >= PAUSE_MIN).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The pauses of a node that crashes until a wallet for so many restarts is empty, in seconds.
    fn pauses(restarts: u32) -> Vec<u64> {
        let pause = |crashes| pause_after(crashes, (restarts + 1 - crashes).into());
        Vec::from_iter((1..=restarts).map(|crashes| pause(crashes).as_secs()))
    }

    #[test]
    fn a_few_crashes_cost_no_time_and_a_loop_takes_hours_to_empty_a_small_wallet() {
        assert_eq!(pauses(1), [0]);
        assert_eq!(pauses(7), [0, 0, 33, 337, 2_011, 8_649, 29_687]);
        assert_eq!(pauses(15)[..5], [0; 5]);
        assert!(pauses(100).iter().sum::<u64>() > 10 * PAUSE_MAX.as_secs());
        assert_eq!(pause_after(u32::MAX, 0), PAUSE_MAX);
        assert_eq!(pause_after(1_000, u64::MAX), Duration::ZERO);
    }
}
