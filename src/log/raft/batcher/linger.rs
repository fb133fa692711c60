//! Decides how long the batcher lingers. Many clients send their next write as soon as they get a response. An entry
//! that leaves without them splits the clients into two groups, and doubles the number of fsyncs. So the next entry
//! waits briefly for as many writes as there were.
//!
//! Independent clients only lose by waiting, so each wait in vain doubles the number of entries that do not wait.

use crate::format::entry::BATCH_LEN_MAX;
use std::time::Duration;

/// The time that a busy node needs to send one response and to read the client's next write.
const WAIT_PER_WRITE: Duration = Duration::from_micros(40);
const WAIT_MIN: Duration = Duration::from_millis(3);
const WAIT_MAX: Duration = Duration::from_millis(12);
/// Entries that wait for nobody after a wait in vain, at the most.
const PAUSE_MAX: u32 = 1_024;
/// So many waits in a row that were worth it, and those in vain are forgotten.
const STREAK: u32 = 8;

/// What the last entries say of the next one.
#[derive(Default)]
pub(super) struct Linger {
    awaited: usize,
    /// Of the newest pause, in entries.
    pause: u32,
    pause_left: u32,
    streak: u32,
}

impl Linger {
    /// For how many writes the next entry waits.
    pub(super) fn awaited(&self) -> usize {
        self.awaited
    }

    /// How long after the responses the next entry waits for them at most.
    pub(super) fn wait_max(&self) -> Duration {
        let awaited = u32::try_from(self.awaited).unwrap_or(u32::MAX);
        (WAIT_PER_WRITE * awaited).clamp(WAIT_MIN, WAIT_MAX)
    }

    /// An entry of so many writes has ended, and so many others have come meanwhile.
    pub(super) fn served(&mut self, answered: usize, queued: usize) {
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
            0 => (answered + queued).min(BATCH_LEN_MAX),
            _ => 0,
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many of so many entries wait for more than come, if each has `answered` writes and `queued` others come meanwhile.
    fn in_vain(linger: &mut Linger, entries: u32, answered: usize, queued: usize) -> usize {
        let is_in_vain = |_: &u32| {
            let awaited = linger.awaited();
            linger.served(answered, queued);
            awaited > answered
        };
        (0..entries).filter(is_in_vain).count()
    }

    #[test]
    fn linger_merges_groups_up_to_one_entry_and_never_delays_a_single_client() {
        for (answered, queued, awaited) in [(40, 24, 64), (1, 0, 1), (1_000, 900, BATCH_LEN_MAX)] {
            let mut linger = Linger::default();
            linger.served(answered, queued);
            assert_eq!(linger.awaited(), awaited);
        }
    }

    #[test]
    fn linger_backs_off_while_clients_do_not_return_and_resumes_when_they_do() {
        let mut linger = Linger::default();
        assert_eq!(in_vain(&mut linger, 10_000, 7, 7), 19);
        in_vain(&mut linger, PAUSE_MAX + STREAK, 64, 0);
        assert_eq!(linger.awaited(), 64);
        // one is late, once
        linger.served(63, 1);
        linger.served(1, 63);
        assert_eq!(linger.awaited(), 64);
    }
}
