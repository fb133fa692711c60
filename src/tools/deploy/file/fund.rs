//! The key `fund`: what a node gets when it is adopted.

use anyhow::{Context, Result, anyhow};
use synod_command::owner::wei;

/// 0.01 ether.
pub(crate) const FUND_DEFAULT_WEI: u128 = 10_u128.pow(16);
const DAYS_MAX: u64 = 3_650;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fund {
    Wei(u128),
    Days(u64),
}

impl Default for Fund {
    fn default() -> Self {
        Self::Wei(FUND_DEFAULT_WEI)
    }
}

impl Fund {
    /// A bare number is ether. Other units of time are refused, because "3m" could mean months.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let word = synod_input::word(text);
        let Some(days) = ["days", "day", "d"]
            .iter()
            .find_map(|it| word.strip_suffix(it))
        else {
            let advice = |why| anyhow!("{why}, or days, such as \"90d\"");
            return wei(text).map(Self::Wei).map_err(advice);
        };
        let days = days.trim_end().parse().ok();
        let days = days.filter(|it| (1..=DAYS_MAX).contains(it));
        days.map(Self::Days).with_context(|| {
            format!("write a whole number of days from 1 to {DAYS_MAX}, such as \"90d\"")
        })
    }
}
