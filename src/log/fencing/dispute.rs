//! Detects that followers keep refusing this leader's entries. That happens when its RPC endpoint shows another chain,
//! or when its clock is ahead. Heartbeats still pass, so nobody else notices that the log stands still.

use super::Fence;
use crate::util::lock;
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;

/// A refusal after a longer gap than this starts a new dispute.
const REFUSAL_LASTS: Duration = Duration::from_secs(2);

/// Whether a refusal with this reason concerns the entries, and not their sender.
pub(crate) fn is_about_entries(reason: &str) -> bool {
    reason.starts_with("unconfirmed") || reason == "clock_ahead"
}

impl Fence {
    /// Whether so many `voters` have refused this leader's entries for `patience` that the others are no majority.
    pub fn is_disputed(&self, voters: &[Token], patience: Duration) -> bool {
        let disputed = lock(&self.disputed);
        let lasts = |token: &&Token| {
            let found = disputed.get(*token);
            found.is_some_and(|(since, last)| {
                since.elapsed() >= patience && last.elapsed() < REFUSAL_LASTS
            })
        };
        let against = voters.iter().filter(lasts).count();
        against > 0 && 2 * (voters.len() - against) <= voters.len()
    }

    /// Records that a member has accepted this leader's entries, or refused them for their membership or time.
    pub fn dispute(&self, from: Token, refuses: bool) {
        let (mut disputed, now) = (lock(&self.disputed), Instant::now());
        if !refuses {
            disputed.remove(&from);
            return;
        }
        let (since, last) = disputed.entry(from).or_insert((now, now));
        if last.elapsed() >= REFUSAL_LASTS {
            *since = now;
        }
        *last = now;
    }
}
