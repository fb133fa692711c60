//! The names of scheduled backups, and their listing.
//!
//! A name is `CLUSTER/DATE-TIME-log-LOG-term-TERM-index-INDEX.backup`. It repeats the file's header, so that a listing
//! is enough to schedule and to prune. The bucket can forge it, so a restore relies only on the header.

use futures_util::TryStreamExt as _;
use std::collections::BTreeSet;
use std::io;
use std::time::Duration;
use synod_attest::date;
use synod_bucket::Bucket;
use synod_wire::{ClusterId, Hash};

/// A listing keeps the newest so many backups, and ignores the others.
pub(crate) const LISTED_MAX: usize = 10_000;
const LISTING_TIMEOUT: Duration = Duration::from_secs(120);

/// A scheduled backup. Terms rise through all logs of a cluster, so the order needs no clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stored {
    /// The term of its last entry.
    pub term: u64,
    /// The index of its last entry.
    pub index: u64,
    /// Unix seconds.
    pub time_s: u64,
    /// See [`short_id`].
    pub log: u64,
    /// The size of its file.
    pub size_bytes: u64,
}

/// The start of a log's id.
pub fn short_id(log_id: Hash) -> u64 {
    u64::from_be_bytes(*log_id.0.first_chunk().expect("a hash has 32 bytes"))
}

/// The folder of a cluster's backups.
pub(crate) fn folder(cluster: ClusterId) -> String {
    hex::encode(&cluster.0.0[..16])
}

impl Stored {
    /// Its path below the destination.
    pub fn name(&self, cluster: ClusterId) -> String {
        let time = date::utc(self.time_s).replace(" UTC", "Z");
        format!(
            "{}/{}-log-{:016x}-term-{}-index-{}.backup",
            folder(cluster),
            time.replace(' ', "T").replace(':', ""),
            self.log,
            self.term,
            self.index
        )
    }

    /// `None` unless [`Self::name`] gives exactly this name.
    fn parse(cluster: ClusterId, name: &str, size_bytes: u64) -> Option<Self> {
        let (time, rest) = name.split_once('/')?.1.split_once("-log-")?;
        let (log, rest) = rest.split_once("-term-")?;
        let (term, index) = rest.strip_suffix(".backup")?.split_once("-index-")?;
        let time = [time.get(..13)?, time.get(13..15)?, time.get(15..)?].join(":");
        let stored = Self {
            term: term.parse().ok()?,
            index: index.parse().ok()?,
            time_s: date::parse(&time)?,
            log: u64::from_str_radix(log, 16).ok()?,
            size_bytes,
        };
        (stored.name(cluster) == name).then_some(stored)
    }
}

/// The cluster's backups, newest first.
pub async fn list(bucket: &Bucket, cluster: ClusterId) -> io::Result<Vec<Stored>> {
    let all = search(bucket, Some(cluster)).await?.into_iter();
    Ok(all.map(|it| it.0).collect())
}

/// The backups of one cluster or of all, each with its path, newest first. Only the clock orders different clusters.
pub async fn search(
    bucket: &Bucket,
    cluster: Option<ClusterId>,
) -> io::Result<Vec<(Stored, String)>> {
    let any = ClusterId(Hash::ZERO);
    let listing = async {
        let (mut objects, mut all) = (
            bucket.list(&cluster.map(folder).unwrap_or_default()),
            BTreeSet::new(),
        );
        while let Some(object) = objects.try_next().await? {
            let (_, file) = object.name.rsplit_once('/').unwrap_or(("", &object.name));
            let stored = match cluster {
                Some(cluster) => Stored::parse(cluster, &object.name, object.size_bytes),
                None => Stored::parse(any, &format!("{}/{file}", folder(any)), object.size_bytes),
            };
            all.extend(stored.map(|it| {
                (
                    cluster.is_none().then_some(it.time_s),
                    it,
                    object.name.clone(),
                )
            }));
            if all.len() > LISTED_MAX {
                all.pop_first();
            }
        }
        Ok(Vec::from_iter(
            all.into_iter().rev().map(|(_, it, name)| (it, name)),
        ))
    };
    tokio::time::timeout(LISTING_TIMEOUT, listing).await?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_clusters_exact_names_are_backups() {
        let cluster = ClusterId(Hash([1; 32]));
        let stored = Stored {
            term: 3,
            index: 77,
            time_s: 1_747_221_600,
            log: 0xab,
            size_bytes: 9,
        };
        let name = stored.name(cluster);
        assert!(name.ends_with("/2025-05-14T112000Z-log-00000000000000ab-term-3-index-77.backup"));
        assert_eq!(Stored::parse(cluster, &name, 9), Some(stored));
        for other in [
            stored.name(ClusterId(Hash([2; 32]))),
            format!("{name}#1"),
            name.replace('/', "/kept/"),
            name.replace("-77", "-077"),
            name.replace("T11", "T\u{e9}"),
        ] {
            assert_eq!(Stored::parse(cluster, &other, 9), None, "{other}");
        }
    }
}
