//! The names of volumes and packs.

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
