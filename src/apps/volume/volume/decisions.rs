//! What a start and the owner's decisions change in a volume, apart from its files.

use super::Volume;
use crate::catalog::Catalog;
use crate::id::{RootId, RunId, Version, VolumeId};
use crate::image::Snapshot;
use crate::lineage::Ancestry;
use crate::metadata::Metadata;
use crate::pack::Place;
use crate::upgrades::Author;

impl Volume {
    /// Makes this copy the author of the next operations, and applies its options.
    pub(crate) fn begin_run(&mut self, run: RunId) {
        let (metadata, defaults) = (&mut self.metadata, self.settings.retention);
        let mut options = self.settings.options.or(metadata.retention);
        // Release 0.4.0 did not store its options, so only the snapshots show that it kept more.
        let snapshots = self.image.manifest.snapshots.len();
        if metadata.cluster.is_none() && snapshots > defaults.recent + options.over(defaults).daily
        {
            options.recent.get_or_insert(snapshots);
        }
        metadata.cluster = Some(self.settings.cluster);
        metadata.lineage.begin_run(run, self.log.last().0);
        self.settings.retention = options.over(defaults);
        self.is_metadata_changed = true;
        if std::mem::replace(&mut metadata.retention, options) != options {
            self.commit_metadata();
        }
    }

    /// Sets the number of approvals for a checkpoint that precedes this run's first commit.
    pub(crate) fn expect_approvals(&mut self, approvals: u64) {
        self.checkpoints.approvals = approvals;
    }

    pub(crate) fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// The ancestry of the committed operations.
    pub(crate) fn ancestry(&self) -> Ancestry<'_> {
        self.metadata.lineage.at(self.log.committed().0)
    }

    /// Has the next commit store the metadata. An empty operation makes the result a version of its own.
    pub(crate) fn commit_metadata(&mut self) {
        self.is_metadata_changed = true;
        self.requested = self.log.push(Vec::new());
        self.note_files_of(self.requested.0 - 1);
    }

    /// Records that the last operation has left the files as they were after `ops` operations.
    pub(crate) fn note_files_of(&mut self, ops: u64) {
        let last = self.log.last().0;
        self.metadata.lineage.note_same_files(last, ops);
    }

    /// Records a decision of the owner, which may also give up data that this copy has not seen.
    pub(crate) fn give_up(&mut self, versions: impl IntoIterator<Item = Version>) {
        versions
            .into_iter()
            .for_each(|it| self.metadata.lineage.give_up(it));
        self.metadata.decisions += 1;
        // The next checkpoint finds these objects as orphans, and holds them.
        self.checkpoints.deletable.clear();
        self.commit_metadata();
    }

    /// Records that the owner goes on without these roots. [`Self::give_up`] must follow.
    pub(crate) fn give_up_unreadable(&mut self, roots: &[RootId]) {
        for root in roots {
            self.metadata.lineage.give_up_unreadable(*root);
        }
    }

    /// Keeps the files of the newest checkpoint restorable, before a restore or an accepted loss changes them.
    pub(crate) fn leave_checkpoint(&mut self) {
        self.give_up([self.metadata.lineage.at(self.image.root.ops).version()]);
    }

    /// Records that the files are those of a restored snapshot, which any version may have written.
    pub(crate) fn note_restore(&mut self, snapshot_ops: u64) {
        self.metadata.author = Author::Restore;
        self.note_files_of(snapshot_ops);
    }

    /// Names all needed packs as those of another volume, and forgets the rest. A checkpoint must precede any commit.
    pub(crate) fn move_to(&mut self, id: VolumeId, snapshots: Vec<Snapshot>) {
        let image = &mut self.image;
        image.root.packs.clear();
        image.manifest.packs.retain(|_, pack| {
            pack.id.volume = id;
            pack.retired.is_none()
                || pack.place == Place::Cluster
                || snapshots.iter().any(|it| it.needs(pack))
        });
        // The new catalog's clock starts at zero.
        let elapsed_s = image.catalog.clock.elapsed_s;
        for upgrade in image.upgrades.values_mut() {
            upgrade.until_s = upgrade.until_s.saturating_sub(elapsed_s);
        }
        (image.manifest.snapshots, image.catalog, image.published) =
            (snapshots, Catalog::default(), None);
        self.metadata.accepted_losses.clear();
        self.id = id;
    }
}
