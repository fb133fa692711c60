//! The waits for an anchor, by which a write survives a compromised node together with a cold start.

use std::time::{Duration, Instant};
use synod_volume::{Answer, Error, History, Reading, Room, Write};

const PAUSE: Duration = Duration::from_millis(200);
const REPORT_INTERVAL: Duration = Duration::from_secs(15);

/// The requests to the cluster that these waits need.
pub(super) trait Witnesses {
    fn signed_reading(&self) -> Result<Reading, Error>;
    /// Asks for an anchor of this index, and returns the present one's history and size. `None` if there are no anchors.
    fn anchored(&self, index: u64) -> Result<Option<(History, u64)>, Error>;
    fn refresh_voters(&self) -> Result<(), Error>;
    fn send(&self, write: &Write) -> Result<Answer, Error>;
}

/// Sends a write once its history is anchored. If that history ends first, the write is not sent, and the answer shows
/// the new one. `written` is the digest of this process's last successful write.
pub(super) fn write(
    nodes: &impl Witnesses,
    write: &Write,
    written: Option<[u8; 32]>,
) -> Result<Answer, Error> {
    // A node can replay the write on a fork with the same number of cold starts, unless an anchor rules that out.
    let known = write.last.map_or(History::default(), |it| it.written);
    if known != write.history {
        let now = nodes.signed_reading()?;
        let other = match now.history == write.history {
            true => await_anchor(nodes, now.index, write.history)?,
            false => Some(now),
        };
        if let Some(reading) = other {
            return Ok(Answer {
                reading,
                is_full: false,
                room: Room::default(),
            });
        }
    }
    if written.is_none() || written != write.last.map(|it| it.digest) {
        nodes.refresh_voters()?;
    }
    nodes.send(write)
}

/// Waits until this index of the `known` history is anchored. It returns a reading if that shows another history.
pub(super) fn await_anchor(
    nodes: &impl Witnesses,
    index: u64,
    known: History,
) -> Result<Option<Reading>, Error> {
    let mut reported = Instant::now();
    while let Some((history, size)) = nodes.anchored(index)? {
        if history == known && size >= index {
            break;
        }
        // Only a signed answer may end the wait early. A node that lags has another history too.
        if history != known
            && let now = nodes.signed_reading()?
            && now.history != known
        {
            return Ok(Some(now));
        }
        std::thread::sleep(PAUSE);
        if reported.elapsed() > REPORT_INTERVAL {
            tracing::info!(
                "waiting until the takeover or the cold start is anchored. Check the chain and the leader's gas"
            );
            reported = Instant::now();
        }
    }
    // A majority of five can replace the anchor, unless four of them sign the next write.
    nodes.refresh_voters()?;
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::{Cell, RefCell};
    use synod_volume::ObjectChanges;

    const INDEX: u64 = 10;

    /// Gives each answer once, in order. A history is named by its number of cold starts.
    struct Script<'a> {
        readings: RefCell<std::slice::Iter<'a, u64>>,
        anchors: RefCell<std::slice::Iter<'a, (u64, u64)>>,
        has_sent: Cell<bool>,
    }

    fn after(cold_starts: u64) -> History {
        History {
            recovery_term: 0,
            cold_starts,
        }
    }

    impl Witnesses for Script<'_> {
        fn signed_reading(&self) -> Result<Reading, Error> {
            Ok(Reading {
                counter: None,
                history: after(*self.readings.borrow_mut().next().unwrap()),
                index: INDEX,
                time_s: 0,
            })
        }

        fn anchored(&self, _: u64) -> Result<Option<(History, u64)>, Error> {
            let (cold_starts, size) = *self.anchors.borrow_mut().next().unwrap();
            Ok(Some((after(cold_starts), size)))
        }

        fn refresh_voters(&self) -> Result<(), Error> {
            Ok(())
        }

        fn send(&self, _: &Write) -> Result<Answer, Error> {
            assert_eq!(self.anchors.borrow().len(), 0, "the wait has ended early");
            self.has_sent.set(true);
            Err(Error::Stopped)
        }
    }

    /// Makes the first write after one cold start. Returns whether it was sent, and otherwise the answer's history.
    fn first_write(readings: &[u64], anchors: &[(u64, u64)]) -> (bool, Option<History>) {
        let nodes = Script {
            readings: readings.iter().into(),
            anchors: anchors.iter().into(),
            has_sent: Cell::new(false),
        };
        let first = Write {
            last: None,
            history: after(1),
            digest: [1; 32],
            note: &[],
            changes: &ObjectChanges::default(),
        };
        let answer = write(&nodes, &first, None).ok();
        (nodes.has_sent.get(), answer.map(|it| it.reading.history))
    }

    #[test]
    fn a_write_waits_for_the_anchor_of_its_own_history() {
        let anchors = [(0, INDEX), (1, INDEX - 1), (1, INDEX)];
        assert_eq!(first_write(&[1, 1], &anchors), (true, None));
    }

    #[test]
    fn a_later_cold_start_ends_the_wait_but_does_not_release_the_write() {
        assert_eq!(first_write(&[1, 2], &[(2, 0)]), (false, Some(after(2))));
        assert_eq!(first_write(&[2], &[]), (false, Some(after(2))));
    }
}
