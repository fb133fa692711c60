//! Authenticated data from which a volume could go on.

use super::host::{Facts, Origin};
use crate::error::Error;
use crate::id::{RootId, Version};
use crate::lineage::Ancestry;
use crate::ports::{Keys, Store};
use crate::record::Summary;
use crate::saved::Saved;
use crate::settings::Settings;
use crate::volume::{Contents, Volume};

#[derive(Clone)]
pub(super) struct Candidate {
    pub origin: Origin,
    pub id: RootId,
    pub saved: Saved,
    pub summary: Summary,
    /// No later root in its folder continues it, so no collector has given up its packs.
    pub is_last: bool,
}

impl Candidate {
    fn new(origin: Origin, saved: Saved, summary: Summary) -> Self {
        Self {
            origin,
            id: saved.root_id(&summary),
            saved,
            summary,
            is_last: false,
        }
    }

    /// `None` unless the data is authentic.
    pub(super) fn of(origin: Origin, saved: Saved, keys: &dyn Keys) -> Result<Option<Self>, Error> {
        Ok(saved
            .summary(keys)?
            .map(|summary| Self::new(origin, saved, summary)))
    }

    pub(super) fn read(id: RootId, store: Store) -> Result<Option<Self>, Error> {
        Ok(Saved::read_root(id, store)?
            .map(|(saved, summary)| Self::new(Origin::Bucket, saved, summary)))
    }

    pub(super) fn ancestry(&self) -> Ancestry<'_> {
        self.summary.ancestry()
    }

    pub(super) fn version(&self) -> Version {
        self.id.version
    }

    /// Whether the root is this data or an earlier state of it, in the same folder.
    pub(super) fn continues(&self, root: RootId) -> bool {
        let own = self.ancestry();
        self.id.volume == root.volume
            && (own.contains(root.version) || own.has_forgotten(root.version))
    }

    /// Whether release 0.4.0 wrote it. That release records neither its runs nor its cluster.
    pub(super) fn has_version_2(&self) -> bool {
        self.summary.metadata.cluster.is_none()
    }

    pub(super) fn is_foreign(&self, settings: &Settings) -> bool {
        self.summary
            .metadata
            .cluster
            .is_some_and(|it| it != settings.cluster)
    }

    pub(super) fn open(&self, settings: Settings, store: Store) -> Result<Volume, Error> {
        self.open_as(Contents::Recovered, settings, store)
    }

    pub(super) fn open_as(
        &self,
        contents: Contents,
        settings: Settings,
        store: Store,
    ) -> Result<Volume, Error> {
        let (head, objects) = (self.saved.note.head, self.saved.objects());
        Volume::open(self.id.volume, settings, head, &objects, contents, store)
    }

    /// The facts that need neither a pack nor a comparison.
    pub(super) fn facts(&self, settings: &Settings) -> Facts {
        Facts {
            origin: self.origin,
            volume: self.id.volume,
            checkpoint: self.id.checkpoint,
            time_s: self.summary.time_s,
            is_foreign: self.is_foreign(settings),
            ..Facts::default()
        }
    }
}

/// Turns the errors of damaged data into `None`.
pub(super) fn readable<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(Error::Missing(_) | Error::Damaged(_) | Error::Unreadable | Error::OtherBucket(_)) => {
            Ok(None)
        }
        other => other.map(Some),
    }
}
