//! The snapshots that precede each change of an application's version, and that stay for a week.

use crate::catalog::Lifetime;
use crate::image::Image;
use serde::{Deserialize, Serialize};

/// How long the snapshot from before an upgrade is kept, whatever the retention options say.
pub const UPGRADE_KEEP_S: u64 = 7 * 86_400;

/// Who has last written an application's files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Author {
    /// A guard that records no version, such as that of release 0.6.0, or one that runs a single program.
    #[default]
    Unknown,
    /// The files are those of a restored snapshot.
    Restore,
    /// The version with this compose hash.
    Version([u8; 32]),
}

/// A snapshot that was taken because another version was about to start.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(crate) struct UpgradeSnapshot {
    pub author: Author,
    /// On the catalog's clock.
    pub until_s: u64,
}

impl Image {
    /// Ends the protection of the snapshots whose week has passed.
    pub(crate) fn expire_upgrades(&mut self) {
        let elapsed_s = self.catalog.clock.elapsed_s;
        self.upgrades.retain(|_, it| elapsed_s < it.until_s);
    }

    /// Holds the packs and the root of each such snapshot in the bucket. After a revert to release 0.6.0, guard knows
    /// only these holds. It may then drop the snapshot from its list, but can still restore it from the bucket.
    pub(crate) fn hold_upgrades(&mut self) {
        for snapshot in &self.manifest.snapshots {
            let Some(upgrade) = self.upgrades.get(&snapshot.number) else {
                continue;
            };
            let hold = |it: &mut Lifetime| it.held_until_s = it.held_until_s.max(upgrade.until_s);
            for (number, lifetime) in &mut self.catalog.packs {
                let pack = self.manifest.packs.get(number);
                if pack.is_some_and(|it| snapshot.needs(it)) {
                    hold(lifetime);
                }
            }
            let roots = self.catalog.roots.iter_mut();
            let own = roots.filter(|(id, _)| id.checkpoint == snapshot.number);
            own.for_each(|(_, it)| hold(it));
        }
    }
}
