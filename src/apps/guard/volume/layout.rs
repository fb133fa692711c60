//! The names of a counter's objects in a bucket, under `APP/COUNTER/VOLUME/`.

use futures_util::{StreamExt, TryStreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::ops::Range;
use synod_bucket::Bucket;
use synod_client::Address;
use synod_volume::{PackId, RootId, VolumeId};

/// Most roots have less than a kilobyte. That of data which was given up also has its log.
pub(super) const ROOT_RANGE: Range<u64> = 0..1 << 30;
/// Bounds what a wrong listing can make guard hold.
const LISTING_LEN_MAX: usize = 1 << 20;

#[derive(Clone)]
pub(super) struct Layout {
    prefix: String,
}

impl Layout {
    pub(super) fn new(app: Address, counter: &str) -> Self {
        Self {
            prefix: format!("{}/{counter}", hex::encode(app.0)),
        }
    }

    pub(super) fn name(&self, id: impl Display) -> String {
        format!("{}/{id}", self.prefix)
    }

    pub(super) fn folder(&self, volume: VolumeId) -> String {
        self.name(hex::encode(volume))
    }

    /// The object with which a standby tests its access.
    pub(super) fn probe(&self, volume: VolumeId) -> String {
        format!("{}/probe", self.folder(volume))
    }

    pub(super) async fn packs(
        &self,
        bucket: &Bucket,
        volume: VolumeId,
    ) -> io::Result<BTreeMap<PackId, u64>> {
        let parse = |name: &str| PackId::parse(name).filter(|it| it.volume == volume);
        self.list(bucket, &self.folder(volume), parse).await
    }

    pub(super) async fn roots(
        &self,
        bucket: &Bucket,
        volume: Option<VolumeId>,
    ) -> io::Result<BTreeSet<RootId>> {
        let folder = volume.map_or(self.prefix.clone(), |it| self.folder(it));
        let parse =
            |name: &str| RootId::parse(name).filter(|id| volume.is_none_or(|it| it == id.volume));
        Ok(self
            .list(bucket, &folder, parse)
            .await?
            .into_keys()
            .collect())
    }

    pub(super) async fn volumes(&self, bucket: &Bucket) -> io::Result<Vec<VolumeId>> {
        let parse = |name: &str| {
            let of_pack = PackId::parse(name).map(|it| it.volume);
            of_pack.or_else(|| RootId::parse(name).map(|it| it.volume))
        };
        Ok(self
            .list(bucket, &self.prefix, parse)
            .await?
            .into_keys()
            .collect())
    }

    async fn list<T: Ord>(
        &self,
        bucket: &Bucket,
        folder: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> io::Result<BTreeMap<T, u64>> {
        let (mut objects, mut found) = (bucket.list(folder).take(LISTING_LEN_MAX), BTreeMap::new());
        while let Some(object) = objects.try_next().await? {
            let name = object.name.strip_prefix(&self.prefix);
            let id = name.and_then(|it| parse(it.strip_prefix('/')?));
            found.extend(id.map(|id| (id, object.size_bytes)));
        }
        Ok(found)
    }
}
