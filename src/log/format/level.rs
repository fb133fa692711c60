//! Feature levels, and the entry that raises a cluster's level. See `docs/design/feature-levels.md`.

use super::extend;
use super::salt::SaltSecret;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::num::NonZeroU8;
use synod_wire::Token;

/// The tag of the log's own entries from level 2 on. The next byte is the kind of entry.
pub const LOG_TAG: u8 = 7;
const RAISE_LEVEL: u8 = 0;

/// The entry kinds, apply rules and file formats that a cluster uses. It can hold a level that this build does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FeatureLevel(NonZeroU8);

impl FeatureLevel {
    /// The formats of release 0.1.0. Every log begins at this level.
    pub const V1: Self = Self(NonZeroU8::MIN);
    /// Further state machines, large entries and streamed snapshots.
    pub const V2: Self = Self(NonZeroU8::MIN.saturating_add(1));
    /// Keep-alives outside the log, compaction on demand, and revisions that never repeat.
    pub const V3: Self = Self(NonZeroU8::MIN.saturating_add(2));
    /// Quotas that the owner changes in the log, and objects beside named counters.
    pub const V4: Self = Self(NonZeroU8::MIN.saturating_add(3));
    /// The entries and rules of release 0.5.0.
    pub const V5: Self = Self(NonZeroU8::MIN.saturating_add(4));
    /// Three voters wait for an election's confirmations, and revisions jump at a cold start.
    pub const V6: Self = Self(NonZeroU8::MIN.saturating_add(5));
    /// The lowest level at which a node serves clients. A cluster below it raises itself.
    pub const REQUIRED: Self = Self::V5;
    /// The highest level that this build supports.
    pub const LATEST: Self = Self::V6;

    /// `None` for 0.
    pub fn new(number: u8) -> Option<Self> {
        NonZeroU8::new(number).map(Self)
    }

    /// The level's number.
    pub fn get(self) -> u8 {
        self.0.get()
    }

    /// The message of a node that has met this level, but supports only `highest`.
    pub(crate) fn too_high_for(self, highest: Self) -> String {
        let remedy = match self <= Self::LATEST {
            true => "Start it without --max-feature-level",
            false => "Start a newer version of Synod on the same data directory",
        };
        format!(
            "the cluster uses feature level {self}, but this node supports only feature level {highest}. {remedy}"
        )
    }
}

impl Default for FeatureLevel {
    fn default() -> Self {
        Self::V1
    }
}

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The entry that raises the level. Its encoding never changes, so that a node can tell that it is too old.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RaiseLevel {
    /// The level from the next entry on.
    pub level: FeatureLevel,
    /// The member whose owner confirmed it. `None` if the leader has raised the level by itself.
    pub confirmed_by: Option<Token>,
    /// It becomes the log's secret if this entry ends level 1.
    pub(crate) salt_secret: SaltSecret,
}

impl RaiseLevel {
    /// Draws the secret from the operating system.
    pub(crate) fn new(level: FeatureLevel, confirmed_by: Option<Token>) -> Self {
        Self {
            level,
            confirmed_by,
            salt_secret: SaltSecret::random(),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        extend(vec![LOG_TAG, RAISE_LEVEL], self)
    }

    /// `None` unless `body` is the canonical encoding of such an entry.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        let fields = body.strip_prefix(&[LOG_TAG, RAISE_LEVEL])?;
        let raise: Self = postcard::from_bytes(fields).ok()?;
        (raise.encode() == body).then_some(raise)
    }
}

/// What a node reports about its program. The encoding never changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Features {
    pub version: String,
    pub highest: FeatureLevel,
    /// As [`crate::State::layout`].
    pub layout: String,
}
