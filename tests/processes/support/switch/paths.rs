//! Decides whether a frame is delayed, dropped or duplicated. The code is pure, so a seed gives the n-th frame of a
//! path the same outcome on every machine, however the paths interleave.
//!
//! Jitter preserves the order of frames on a path, and only *late* frames are overtaken. A test can therefore set the
//! amount of reordering that TCP sees separately.

use anyhow::{Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use synod_wire::signed::MAGIC;

/// More frames than this on their way are a loop, not a test.
const WAITING_MAX: usize = 20_000;
const MAC: usize = 6;
/// Bytes before the packet.
pub(super) const ETHERNET: usize = 14;
pub(super) const UDP: u8 = 17;
const UDP_HEADER: usize = 8;

/// The same for every path until it is changed; shares are percentages of frames.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkFaults {
    pub delay_ms: u64,
    /// More or less than the delay, evenly spread.
    pub jitter_ms: u64,
    pub loss: u64,
    /// Twice there, the second one later.
    pub duplicate: u64,
    /// Late by as much again as a frame can take, overtaken by those behind it.
    pub late: u64,
}

/// What the switch did since it started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    pub forwarded: u64,
    pub lost: u64,
    pub duplicated: u64,
    pub late: u64,
    /// Refused by a partition.
    pub parted: u64,
    /// On their way.
    pub waiting: u64,
}

/// Every path between so many ports, and the frames on their way.
pub struct Paths {
    ports: u8,
    network_faults: NetworkFaults,
    seed: u64,
    paths: BTreeMap<(u8, u8), Path>,
    /// Hosts that are alone, and single directions.
    parted: BTreeSet<u8>,
    cut: BTreeSet<(u8, u8)>,
    /// Sender, kind and number of messages that leave no host; number 0 = all of the kind.
    hidden: BTreeSet<(u8, u8, u64)>,
    /// Where an address was seen last.
    homes: BTreeMap<[u8; MAC], u8>,
    waiting: BTreeMap<(Instant, u64), Frame>,
    number: u64,
    tally: Tally,
}

struct Frame {
    from: u8,
    to: u8,
    bytes: Vec<u8>,
}

/// One direction between two ports.
struct Path {
    rng: TestRng,
    /// When the last frame that was not late arrives.
    last: Instant,
}

/// Where a seed becomes chance (xorshift64*).
pub struct TestRng(u64);

impl NetworkFaults {
    /// What contradicts itself would be another weather than the one that a test names.
    pub fn check(&self) -> Result<()> {
        ensure!(
            self.jitter_ms <= self.delay_ms,
            "jitter beyond the delay: {self:?}"
        );
        let shares = [self.loss, self.duplicate, self.late];
        ensure!(
            shares.iter().all(|share| *share <= 100),
            "expected percentages: {self:?}"
        );
        ensure!(
            self.late == 0 || self.delay_ms > 0,
            "without a delay nobody is late: {self:?}"
        );
        Ok(())
    }

    /// Numbers by spaces, as [`Self::read`] takes them.
    pub fn words(&self) -> String {
        let Self {
            delay_ms,
            jitter_ms,
            loss,
            duplicate,
            late,
        } = self;
        format!("{delay_ms} {jitter_ms} {loss} {duplicate} {late}")
    }

    fn read(words: &[u64]) -> Result<Self> {
        let &[delay_ms, jitter_ms, loss, duplicate, late] = words else {
            anyhow::bail!("expected five numbers, found {words:?}");
        };
        let network_faults = Self {
            delay_ms,
            jitter_ms,
            loss,
            duplicate,
            late,
        };
        network_faults.check().map(|()| network_faults)
    }
}

impl Tally {
    fn words(&self) -> String {
        let Self {
            forwarded,
            lost,
            duplicated,
            late,
            parted,
            waiting,
        } = self;
        format!("{forwarded} {lost} {duplicated} {late} {parted} {waiting}")
    }

    pub fn read(words: &str) -> Result<Self> {
        let numbers: Result<Vec<u64>, _> = words.split(' ').map(str::parse).collect();
        let Ok(&[forwarded, lost, duplicated, late, parted, waiting]) = numbers.as_deref() else {
            anyhow::bail!("expected six numbers, found {words:?}");
        };
        Ok(Self {
            forwarded,
            lost,
            duplicated,
            late,
            parted,
            waiting,
        })
    }
}

impl Paths {
    /// Good weather everywhere.
    pub fn new(ports: u8) -> Self {
        Self {
            ports,
            network_faults: NetworkFaults::default(),
            seed: 0,
            paths: BTreeMap::new(),
            parted: BTreeSet::new(),
            cut: BTreeSet::new(),
            hidden: BTreeSet::new(),
            homes: BTreeMap::new(),
            waiting: BTreeMap::new(),
            number: 0,
            tally: Tally::default(),
        }
    }

    /// One line of whoever runs the test; answers with the tally.
    pub fn obey(&mut self, line: &str) -> Result<String> {
        let mut words = line.split_whitespace();
        let verb = words.next().unwrap_or_default();
        let numbers: Vec<u64> = words.map(str::parse).collect::<Result<_, _>>()?;
        match (verb, &numbers[..]) {
            ("weather", [seed, network_faults @ ..]) => {
                self.network_faults = NetworkFaults::read(network_faults)?;
                self.seed = *seed;
                for ((from, to), path) in &mut self.paths {
                    path.rng = TestRng::of(self.seed, *from, *to);
                }
            }
            ("cut", &[from, to]) => {
                self.cut.insert((u8::try_from(from)?, u8::try_from(to)?));
            }
            ("hide", &[from, kind, number]) => {
                let (from, kind) = (u8::try_from(from)?, u8::try_from(kind)?);
                self.hidden.insert((from, kind, number));
            }
            ("part", &[host]) => {
                self.parted.insert(u8::try_from(host)?);
            }
            ("heal", &[host]) => {
                let host = u8::try_from(host)?;
                self.parted.remove(&host);
                self.cut.retain(|(from, to)| *from != host && *to != host);
                self.hidden.retain(|(from, ..)| *from != host);
            }
            ("tally", []) => {}
            _ => anyhow::bail!("not understood: {line}"),
        }
        let waiting = u64::try_from(self.waiting.len())?;
        Ok(Tally {
            waiting,
            ..self.tally
        }
        .words())
    }

    /// A frame came in at a port: to the port of its address, or to all others.
    pub fn arrive(&mut self, now: Instant, from: u8, frame: &[u8]) -> Result<()> {
        let mac = |at: usize| frame.get(at..at + MAC).and_then(|m| m.try_into().ok());
        let (Some(target), Some(source)) = (mac(0), mac(MAC)) else {
            return Ok(()); // no Ethernet frame
        };
        self.homes.insert(source, from);
        if !self.hidden.is_empty() && self.is_hidden(from, frame) {
            self.tally.parted += 1;
            return Ok(());
        }
        let home: Option<u8> = self.homes.get::<[u8; MAC]>(&target).copied();
        for to in (1..=self.ports).filter(|to| *to != from && home.is_none_or(|home| home == *to)) {
            if self.is_cut(from, to) {
                self.tally.parted += 1;
                continue;
            }
            for due in self.fate(now, from, to) {
                self.number += 1;
                let bytes = frame.to_vec();
                self.waiting
                    .insert((due, self.number), Frame { from, to, bytes });
            }
        }
        ensure!(
            self.waiting.len() <= WAITING_MAX,
            "more than {WAITING_MAX} frames on their way"
        );
        Ok(())
    }

    /// The next frame that has to leave by now, and its port. What a partition meets on its way is lost too.
    pub fn leave(&mut self, now: Instant) -> Option<(u8, Vec<u8>)> {
        loop {
            let next = self.waiting.first_entry()?;
            if next.key().0 > now {
                return None;
            }
            let Frame { from, to, bytes } = next.remove();
            if !self.is_cut(from, to) {
                self.tally.forwarded += 1;
                return Some((to, bytes));
            }
            self.tally.parted += 1;
        }
    }

    fn is_cut(&self, from: u8, to: u8) -> bool {
        let alone = |host| self.parted.contains(host);
        [from, to].iter().any(alone) || self.cut.contains(&(from, to))
    }

    fn is_hidden(&self, from: u8, frame: &[u8]) -> bool {
        let told = message(frame);
        told.is_some_and(|(kind, number)| {
            [0, number]
                .iter()
                .any(|number| self.hidden.contains(&(from, kind, *number)))
        })
    }

    /// When the next one has to leave.
    pub fn next(&self) -> Option<Instant> {
        self.waiting.first_key_value().map(|((due, _), _)| *due)
    }

    /// When this frame arrives: never, once or twice. Always as many throws, so that one setting does not change another's.
    fn fate(&mut self, now: Instant, from: u8, to: u8) -> Vec<Instant> {
        let (network_faults, seed) = (self.network_faults, self.seed);
        let path = self.paths.entry((from, to)).or_insert_with(|| Path {
            rng: TestRng::of(seed, from, to),
            last: now,
        });
        let longest = Duration::from_millis(network_faults.delay_ms + network_faults.jitter_ms);
        let shortest = Duration::from_millis(network_faults.delay_ms - network_faults.jitter_ms);
        let mut takes = || shortest + (longest - shortest) * path.rng.below(1_001) / 1_000;
        let (first, second) = (now + takes(), takes());
        let mut happens = |share: u64| u64::from(path.rng.below(100)) < share;
        let (lost, twice, late) = (
            happens(network_faults.loss),
            happens(network_faults.duplicate),
            happens(network_faults.late),
        );
        if lost {
            self.tally.lost += 1;
            return Vec::new();
        }
        let due = if late {
            self.tally.late += 1;
            first + longest
        } else {
            path.last = path.last.max(first);
            path.last
        };
        if !twice {
            return vec![due];
        }
        self.tally.duplicated += 1;
        vec![due, due + second]
    }
}

/// Kind and number of the message in a node's datagram, which anybody can read (`src/support/wire/signed.rs`).
fn message(frame: &[u8]) -> Option<(u8, u64)> {
    let packet = frame.get(ETHERNET..)?;
    let header = usize::from(packet.first()? & 15) * 4;
    let datagram = packet.get(header + UDP_HEADER..)?;
    let number = datagram.get(64..72)?.try_into().ok()?;
    let is_ours = packet[9] == UDP && datagram.starts_with(&MAGIC);
    is_ours.then(|| (datagram[6], u64::from_be_bytes(number)))
}

impl TestRng {
    /// One direction has chances of its own.
    fn of(seed: u64, from: u8, to: u8) -> Self {
        Self::new(seed ^ (u64::from(from) << 56) ^ (u64::from(to) << 48))
    }

    pub fn new(seed: u64) -> Self {
        let mut rng = Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1);
        for _ in 0..8 {
            rng.below(1);
        }
        rng
    }

    pub fn below(&mut self, limit: u32) -> u32 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        let roll = self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33;
        u32::try_from(roll).expect("31 bits") % limit
    }
}
