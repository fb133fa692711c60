//! Detects that followers keep refusing this leader's entries. That happens when its RPC endpoint shows another chain,
//! or when its clock is ahead. Heartbeats still pass, so nobody else notices that the log stands still.

use super::Fence;
use crate::util::lock;
use std::time::Duration;
use synod_wire::Token;
use tokio::time::Instant;

/// Refusals that are further apart are no one dispute.
const REFUSAL_LASTS: Duration = Duration::from_secs(2);

/// Is this refusal, by its reason, about what we write, and not about who we are?
pub(crate) fn is_about_entries(reason: &str) -> bool {
    reason.starts_with("unconfirmed") || reason == "clock_ahead"
}

impl Fence {
    /// Do so many of the `voters` refuse what we write, and for so long, that the others are no majority? One broken member is not enough.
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

    /// This member took entries of ours, or refused them for their members or their time.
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
