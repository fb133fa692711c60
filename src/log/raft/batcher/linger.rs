//! Clients that ask again as soon as they are answered. An entry that leaves without them splits all clients into two groups that wait for each other, and every
//! disk syncs twice as often. So the next entry waits a moment for as many as there were. Clients that come at times of their own would only lose by that, so after
//! each wait in vain twice as many entries go without one. It decides how large entries are, and nothing else.

use crate::entry::ADDS_LEN_MAX;
use std::time::Duration;

/// Whoever is not back so long after the answers is not waited for.
pub const BACK_WITHIN: Duration = Duration::from_millis(3);
/// Entries that wait for nobody after a wait in vain, at the most.
const PAUSE_MAX: u32 = 1_024;
/// So many waits in a row that were worth it, and those in vain are forgotten.
const STREAK: u32 = 8;

/// What the last entries say of the next one.
#[derive(Default)]
pub struct Regulars {
    awaited: usize,
    /// Of the newest pause, in entries.
    pause: u32,
    pause_left: u32,
    streak: u32,
}

impl Regulars {
    /// For how many increments the next entry waits.
    pub fn awaited(&self) -> usize {
        self.awaited
    }

    /// An entry of so many increments has ended, and so many others have come meanwhile.
    pub fn served(&mut self, answered: usize, queued: usize) {
        if self.pause_left > 0 {
            self.pause_left -= 1;
        } else if answered < self.awaited {
            self.pause = (2 * self.pause).clamp(1, PAUSE_MAX);
            (self.pause_left, self.streak) = (self.pause, 0);
        } else if self.awaited > 1 {
            self.streak += 1;
            if self.streak == STREAK {
                (self.pause, self.streak) = (0, 0);
            }
        }
        self.awaited = match self.pause_left {
            0 => (answered + queued).min(ADDS_LEN_MAX),
            _ => 0,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of so many entries wait for more than come, if each has `answered` increments and `queued` others come meanwhile.
    fn in_vain(regulars: &mut Regulars, entries: u32, answered: usize, queued: usize) -> usize {
        let is_in_vain = |_: &u32| {
            let awaited = regulars.awaited();
            regulars.served(answered, queued);
            awaited > answered
        };
        (0..entries).filter(is_in_vain).count()
    }

    #[test]
    fn two_groups_become_one_that_fits_an_entry_and_one_client_waits_for_nobody() {
        for (answered, queued, awaited) in [(40, 24, 64), (1, 0, 1), (1_000, 900, ADDS_LEN_MAX)] {
            let mut regulars = Regulars::default();
            regulars.served(answered, queued);
            assert_eq!(regulars.awaited(), awaited);
        }
    }

    #[test]
    fn whoever_does_not_come_back_is_seldom_waited_for_and_whoever_does_is_again() {
        let mut regulars = Regulars::default();
        assert_eq!(in_vain(&mut regulars, 10_000, 7, 7), 19);
        in_vain(&mut regulars, PAUSE_MAX + STREAK, 64, 0);
        assert_eq!(regulars.awaited(), 64);
        // one is late, once
        regulars.served(63, 1);
        regulars.served(1, 63);
        assert_eq!(regulars.awaited(), 64);
    }
}
