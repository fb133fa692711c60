//! Fetches a snapshot whole from one member, rebuilds it from the damaged copies of several, or finds another one.
//!
//! A copy that has the right hash goes to the caller's `adopt`, which runs on a blocking thread and may refuse it.

use super::Sources;
use crate::format::repair::{Fetch, Fetched, Inventory};
use crate::format::snapshot::SnapshotId;
use crate::format::stream::Decoder;
use crate::raft::pacing::Pacer;
use crate::runtime::run_blocking;
use crate::snapshot::Snapshots;
use crate::snapshot::damaged::DamagedSnapshot;
use crate::snapshot::file::Partial;
use std::io;
use std::sync::Arc;
use synod_wire::Hash;
use tokio::time::Instant;

impl Sources<'_> {
    /// Returns whether a peer had the snapshot with this hash, and it was adopted. If its length is known, a peer
    /// that claims another one is ignored, so that it cannot make the disk seem full.
    pub(crate) async fn fetch_snapshot(
        &mut self,
        snapshots: &Arc<Snapshots>,
        wanted: (Hash, Option<u64>),
        adopt: impl FnOnce(Partial) -> io::Result<bool> + Clone + Send + 'static,
    ) -> io::Result<bool> {
        let (mut at, mut outcome) = (0, Ok(false));
        while !matches!(outcome, Ok(true)) && self.has(at).await {
            let received = self.download(at, snapshots, wanted).await;
            // The error may be due to a length that this source has made up.
            match finish(snapshots, received, adopt.clone()).await {
                Ok(false) => {}
                other => outcome = other,
            }
            at += 1;
        }
        outcome
    }

    async fn download(
        &mut self,
        at: usize,
        snapshots: &Arc<Snapshots>,
        (hash, known_len): (Hash, Option<u64>),
    ) -> io::Result<Option<Partial>> {
        let (mut copy, mut pacer) = (None::<Partial>, Pacer::default());
        let copy = loop {
            let (sent, offset) = (Instant::now(), copy.as_ref().map_or(0, Partial::offset));
            let len = pacer.chunk_len(sent) as u64;
            let Some(Fetched::Snapshot { total_len, bytes }) = self
                .fetch(at, Fetch::Snapshot { hash, offset, len }, len)
                .await
            else {
                return Ok(None);
            };
            // A start does not know the index, and the hash covers it.
            let id = copy.as_ref().map_or(
                SnapshotId {
                    index: 0,
                    len: total_len,
                    hash,
                },
                |it| it.id,
            );
            let is_plausible = known_len.is_none_or(|it| it == id.len);
            if !is_plausible || bytes.len() as u64 != len.min(id.len - offset) {
                return Ok(None);
            }
            pacer.delivered(bytes.len(), sent, Instant::now());
            let snapshots = Arc::clone(snapshots);
            let writing = run_blocking(move || {
                let mut copy = copy.map_or_else(|| snapshots.begin_copy(id), Ok)?;
                copy.append(&bytes).map(|()| copy)
            });
            match writing.await? {
                complete if complete.offset() == id.len => break complete,
                partial => copy = Some(partial),
            }
        };
        let copy = verified(copy).await?;
        self.answered[at].status.is_intact &= copy.is_some();
        Ok(copy)
    }

    /// Returns whether the copies of all members together gave this snapshot, and it was adopted.
    pub(crate) async fn rebuild_snapshot(
        &mut self,
        snapshots: &Arc<Snapshots>,
        (damaged, id): (&Arc<DamagedSnapshot>, SnapshotId),
        adopt: impl FnOnce(Partial) -> io::Result<bool> + Send + 'static,
    ) -> io::Result<bool> {
        let rebuilt = self.combine(snapshots, damaged, id).await;
        finish(snapshots, rebuilt, adopt).await
    }

    async fn combine(
        &mut self,
        snapshots: &Arc<Snapshots>,
        damaged: &Arc<DamagedSnapshot>,
        id: SnapshotId,
    ) -> io::Result<Option<Partial>> {
        let snapshots = Arc::clone(snapshots);
        let mut copy = run_blocking(move || snapshots.begin_copy(id)).await?;
        while copy.offset() < id.len {
            let (hash, offset, damaged) = (id.hash, copy.offset(), Arc::clone(damaged));
            let (before, mut at) = (copy.digest(), 0);
            let mut part = run_blocking(move || damaged.part(id, offset, before)).await?;
            while !part.is_verified() && self.has(at).await {
                let len = part.len;
                let fetched = self.fetch(at, Fetch::AnyCopy { hash, offset, len }, len);
                if let Some(Fetched::Copy(bytes)) = fetched.await {
                    let adding = run_blocking(move || {
                        part.add(&bytes);
                        Ok(part)
                    });
                    part = adding.await?;
                }
                at += 1;
            }
            let writing = run_blocking(move || {
                let written = part.finish().map(|bytes| copy.append(&bytes));
                Ok(written.transpose()?.map(|()| copy))
            });
            match writing.await? {
                Some(longer) => copy = longer,
                None => return Ok(None),
            }
        }
        verified(copy).await
    }

    /// The best of the members' snapshots that `fits`, and whether more than half of the other voters confirm it. One
    /// member alone could forge a snapshot.
    pub(crate) async fn find_snapshot(
        &mut self,
        fits: impl Fn(&SnapshotId) -> bool,
    ) -> Option<(SnapshotId, bool)> {
        let (mut at, mut best) = (0, None);
        while !matches!(best, Some((_, true))) && self.has(at).await {
            if let Some(Fetched::Inventory(it)) = self.fetch(at, Fetch::Inventory, 0).await {
                self.answered[at].inventory = Some(it);
            }
            let ranked = self.answered.iter().filter_map(|it| {
                let id = it.inventory.as_ref()?.newest.filter(&fits)?;
                let is_confirmed = self.is_confirmed(id);
                // An owner may accept the word of one voter, but never that of another member.
                (is_confirmed || self.voters.contains(&it.token)).then_some((id, is_confirmed))
            });
            best = ranked.max_by_key(|(id, is_confirmed)| (*is_confirmed, id.index));
            at += 1;
        }
        best
    }

    fn is_confirmed(&self, id: SnapshotId) -> bool {
        let knows = |it: &Inventory| it.known.contains(&id);
        let voters = (self.answered.iter()).filter(|it| self.voters.contains(&it.token));
        let witnesses = voters.filter(|it| it.inventory.as_ref().is_some_and(knows));
        2 * witnesses.count() > self.voters.len()
    }
}

/// The copy, if it has the hash that it should have.
async fn verified(copy: Partial) -> io::Result<Option<Partial>> {
    run_blocking(move || {
        let found = Decoder::new(&mut copy.reader()).finish()?.hash;
        Ok((found == copy.id.hash).then_some(copy))
    })
    .await
}

/// Offers a complete copy to `adopt`, and removes the file if it is still there afterwards.
async fn finish(
    snapshots: &Arc<Snapshots>,
    copy: io::Result<Option<Partial>>,
    adopt: impl FnOnce(Partial) -> io::Result<bool> + Send + 'static,
) -> io::Result<bool> {
    let snapshots = Arc::clone(snapshots);
    run_blocking(move || {
        let adopted = copy.and_then(|it| it.map_or(Ok(false), adopt));
        snapshots.remove_copy();
        adopted
    })
    .await
}
