//! The names of volumes, packs, versions and roots.

use serde::{Deserialize, Serialize};
use std::fmt;

/// Chosen at random when a volume is created, so that two volumes never collect each other's packs.
pub type VolumeId = [u8; 8];

/// A pack's name. It is never used for other bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PackId {
    pub volume: VolumeId,
    /// Unix time.
    pub created_s: u64,
    pub random: [u8; 16],
}

/// `VOLUME/TIME-RANDOM`, in hex.
impl fmt::Display for PackId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (volume, random) = (
            u64::from_be_bytes(self.volume),
            u128::from_be_bytes(self.random),
        );
        write!(f, "{volume:016x}/{:010x}-{random:032x}", self.created_s)
    }
}

impl PackId {
    /// Accepts only what `Display` writes.
    pub fn parse(name: &str) -> Option<Self> {
        let (volume, rest) = name.split_once('/')?;
        let (time, random) = rest.split_once('-')?;
        let id = Self {
            volume: u64::from_str_radix(volume, 16).ok()?.to_be_bytes(),
            created_s: u64::from_str_radix(time, 16).ok()?,
            random: u128::from_str_radix(random, 16).ok()?.to_be_bytes(),
        };
        (id.to_string() == name).then_some(id)
    }
}

/// Chosen at random by each start.
pub(crate) type RunId = [u8; 8];

/// The files after a number of operations, of which this run has made the last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Version {
    pub ops: u64,
    pub run: RunId,
}

impl Version {
    /// Whether the other is this version, or an earlier one of the same run.
    pub(crate) fn includes(self, other: Self) -> bool {
        self.run == other.run && self.ops >= other.ops
    }
}

/// The name of a root in the bucket. It has the digest of the contents, so it is never used for other data. Within a
/// volume, a root sorts after its ancestors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct RootId {
    pub volume: VolumeId,
    pub(crate) version: Version,
    pub checkpoint: u64,
    pub digest: [u8; 32],
}

/// `VOLUME/roots/CHECKPOINT.OPERATIONS.RUN.DIGEST`, with the first two numbers in decimal.
impl fmt::Display for RootId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}/root", u64::from_be_bytes(self.volume))?;
        if self.is_unnumbered() {
            return Ok(());
        }
        let (ops, run) = (self.version.ops, u64::from_be_bytes(self.version.run));
        write!(f, "s/{:010}.{ops}.{run:016x}.", self.checkpoint)?;
        self.digest.iter().try_for_each(|it| write!(f, "{it:02x}"))
    }
}

impl RootId {
    /// `VOLUME/root`, which release 0.4.0 overwrites at each checkpoint.
    pub fn unnumbered(volume: VolumeId) -> Self {
        Self {
            volume,
            ..Self::default()
        }
    }

    pub(crate) fn is_unnumbered(&self) -> bool {
        *self == Self::unnumbered(self.volume)
    }

    /// Accepts only what `Display` writes.
    pub fn parse(name: &str) -> Option<Self> {
        let (volume, rest) = name.split_once('/')?;
        let mut id = Self::unnumbered(from_hex(volume)?);
        if let Some(rest) = rest.strip_prefix("roots/") {
            let mut parts = rest.split('.');
            id.checkpoint = parts.next()?.parse().ok()?;
            id.version.ops = parts.next()?.parse().ok()?;
            id.version.run = from_hex(parts.next()?)?;
            id.digest = from_hex(parts.next()?)?;
        }
        (id.to_string() == name).then_some(id)
    }
}

fn from_hex<const N: usize>(text: &str) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    for (index, byte) in bytes.iter_mut().enumerate() {
        *byte = u8::from_str_radix(text.get(2 * index..2 * index + 2)?, 16).ok()?;
    }
    Some(bytes)
}

/// Something in the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ObjectId {
    Pack(PackId),
    Root(RootId),
}

impl ObjectId {
    pub fn volume(self) -> VolumeId {
        match self {
            Self::Pack(id) => id.volume,
            Self::Root(id) => id.volume,
        }
    }
}
