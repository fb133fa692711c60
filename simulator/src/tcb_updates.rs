//! Intel's TCB updates. Intel first publishes a new TCB level as early collateral and later makes it the standard one.
//! From then on, a platform at the previous level is `OutOfDate`.

use crate::hardware::CollateralSpec;

/// The updates that have been announced, oldest first.
#[derive(Default)]
pub(crate) struct TcbUpdates(Vec<Update>);

struct Update {
    /// `tcbDate` of the new level, in Unix seconds.
    tcb_date: u64,
    /// When it becomes standard, in Unix seconds.
    standard_from: Option<u64>,
}

/// The `update` parameter of Intel's PCS.
#[derive(Clone, Copy)]
pub(crate) enum Channel {
    Standard,
    Early,
}

impl TcbUpdates {
    pub(crate) fn announce(&mut self, tcb_date: u64) {
        self.0.push(Update {
            tcb_date,
            standard_from: None,
        });
    }

    /// Makes every announced update standard at this time, unless it already is by then.
    pub(crate) fn roll_out(&mut self, at: u64) {
        for update in &mut self.0 {
            update.standard_from = Some(update.standard_from.map_or(at, |from| from.min(at)));
        }
    }

    /// Adds the levels that this channel publishes at `now`.
    pub(crate) fn apply(&self, collateral: &mut CollateralSpec, channel: Channel, now: u64) {
        let published = self.0.iter().filter(|update| match channel {
            Channel::Standard => update.standard_from.is_some_and(|from| from <= now),
            Channel::Early => true,
        });
        for update in published {
            collateral.add_tcb_level(update.tcb_date);
        }
    }
}
