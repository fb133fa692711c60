//! Handshakes under way: few in all, and fewer with each address. Rule: whoever comes when the places are taken gets that of the
//! oldest handshake. Somebody honest is done within milliseconds, so the oldest is most likely one that stalls; turned away
//! would be the next member instead, wherever many come from one address, as through a gateway.

use super::lock;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

/// See the head of this file.
pub(super) struct Greetings {
    all: usize,
    under_way: Mutex<UnderWay>,
}

#[derive(Default)]
struct UnderWay {
    next: u64,
    /// By age: whose it is, and what ends it when it is dropped.
    begun: BTreeMap<u64, (IpAddr, watch::Sender<()>)>,
}

/// One handshake's place; free again when this is dropped.
pub(super) struct Greeting {
    of: Arc<Greetings>,
    number: u64,
    holds: watch::Receiver<()>,
}

impl Greetings {
    pub(super) fn new(all: usize) -> Arc<Self> {
        let under_way = Mutex::default();
        Arc::new(Self { all, under_way })
    }

    /// A place for whoever is at this address, which has at most `each`.
    pub(super) fn begin(self: &Arc<Self>, from: IpAddr, each: usize) -> Greeting {
        let mut under_way = lock(&self.under_way);
        let UnderWay { next, begun } = &mut *under_way;
        let his = begun.iter().filter(|(_, (whose, _))| *whose == from);
        let his: Vec<u64> = his.map(|(number, _)| *number).collect();
        let oldest = if his.len() >= each {
            his.first().copied()
        } else if begun.len() >= self.all {
            begun.keys().next().copied()
        } else {
            None
        };
        if let Some(oldest) = oldest {
            begun.remove(&oldest);
        }
        let (ends, holds) = watch::channel(());
        let number = *next;
        *next += 1;
        begun.insert(number, (from, ends));
        Greeting {
            of: Arc::clone(self),
            number,
            holds,
        }
    }

    #[cfg(test)]
    pub(super) fn count(&self) -> usize {
        lock(&self.under_way).begun.len()
    }
}

impl Greeting {
    /// Ends when somebody newer has taken this place.
    pub(super) async fn is_taken(&mut self) {
        // nothing is ever sent: the other half goes with the place
        let _ = self.holds.changed().await;
    }
}

impl Drop for Greeting {
    fn drop(&mut self) {
        lock(&self.of.under_way).begun.remove(&self.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(last: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, last])
    }

    /// Which of these places somebody newer has.
    fn taken(greetings: &[Greeting]) -> Vec<usize> {
        let all = greetings.iter().enumerate();
        let taken = all.filter(|(_, one)| one.holds.has_changed().is_err());
        taken.map(|(n, _)| n).collect()
    }

    #[test]
    fn the_newest_takes_the_place_of_its_addresses_oldest_and_of_nobody_elses() {
        let greetings = Greetings::new(5);
        let mut one: Vec<_> = [at(1), at(2), at(1), at(1)]
            .map(|from| greetings.begin(from, 2))
            .into();
        assert_eq!(taken(&one), [0], "the first of address 1, not of 2");
        one.push(greetings.begin(at(3), 2));
        one.push(greetings.begin(at(3), 2));
        assert_eq!(greetings.count(), 5);
        one.push(greetings.begin(at(4), 2));
        assert_eq!(taken(&one), [0, 1], "all are taken: the oldest of all");
        drop(one);
        assert_eq!(greetings.count(), 0, "nothing is kept of who left");
    }
}
