//! What a volume remembers beside its files. A record carries it when it has changed, and with every root.

use crate::id::{PackId, VolumeId};
use crate::lineage::Lineage;
use crate::settings::{ClusterId, RetentionOptions};
use crate::upgrades::Author;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Metadata {
    /// The cluster that has committed it. `None` for the data of release 0.4.0.
    pub cluster: Option<ClusterId>,
    pub lineage: Lineage,
    pub retention: RetentionOptions,
    /// How often the owner has given data up. Each time, the collector holds all objects for 30 days.
    pub decisions: u64,
    /// The packs whose reads fail instead of waiting.
    pub accepted_losses: BTreeSet<PackId>,
    /// A record stores it after its trailer. Release 0.6.0 ignores it there, and drops it with its first commit.
    #[serde(skip)]
    pub author: Author,
}

impl Metadata {
    /// Stands in for the metadata that records of version 2 lack. All their operations count as one run.
    pub(crate) fn of_version_2(volume: VolumeId) -> Self {
        let mut metadata = Self::default();
        metadata.lineage.begin_run(volume, 0);
        metadata
    }
}
