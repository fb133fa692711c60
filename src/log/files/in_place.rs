//! Fetches what a damaged log lacks before Raft starts. The node takes no part in the cluster meanwhile. It only
//! supplies what is readable of its own files, because its peers may be waiting too.

use super::entries::Entries;
use super::snapshot::{Origin, SnapshotRepair};
use crate::fencing::{Peer, Refusal};
use crate::format::audit::{Audit, Finding};
use crate::format::repair::SourceStatus;
use crate::format::rpc::{Request, Response, Rpc, decode, encode};
use crate::machines::State;
use crate::raft::Transport;
use crate::raft::repair::{Attempts, Sources, Supplier};
use crate::runtime::run_blocking;
use crate::snapshot::Snapshots;
use crate::storage::disk::DamagedSegment;
use crate::storage::is_damage;
use crate::util::lock;
use futures_util::future::BoxFuture;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use synod_wire::{ChainView, Member, Token};
use tokio::time::{Instant, sleep};

/// What a [`PendingRepair`] waits for.
#[derive(Clone, PartialEq, Eq)]
pub enum RepairObstacle {
    /// The voters that have not answered.
    SilentVoters(Vec<Token>),
    /// A peer has a snapshot that this node needs, and too few voters can confirm it.
    UnconfirmedSnapshot,
    /// The error with which the disk has refused the copy.
    Disk(String),
}

/// A damaged log that needs bytes from the other members before it can start.
pub struct PendingRepair {
    pub(super) entries: Arc<Entries>,
    snapshots: Arc<Snapshots>,
    snapshot: Arc<SnapshotRepair>,
    token: Token,
    reason: String,
    /// The other members, and whether each is a voter.
    pub(crate) members: Mutex<Vec<(Peer, bool)>>,
    obstacle: Mutex<Option<RepairObstacle>>,
    is_abandoned: AtomicBool,
    supplier: Supplier,
}

/// The result of one attempt.
enum Outcome {
    /// Some file is better now.
    Progress,
    /// Only a snapshot that too few voters confirm would help.
    Unconfirmed,
    Nothing,
}

impl PendingRepair {
    pub(super) fn new(
        token: Token,
        schema: State,
        entries: Entries,
        snapshots: Snapshots,
        reason: &str,
    ) -> Self {
        let (entries, snapshots) = (Arc::new(entries), Arc::new(snapshots));
        let snapshot = SnapshotRepair::new(Arc::clone(&snapshots), Arc::clone(&entries), schema);
        Self {
            entries,
            snapshots,
            snapshot: Arc::new(snapshot),
            token,
            reason: reason.to_owned(),
            members: Mutex::default(),
            obstacle: Mutex::default(),
            is_abandoned: AtomicBool::default(),
            supplier: Supplier::default(),
        }
    }

    /// The first damage that the start has found.
    pub fn damage(&self) -> &str {
        &self.reason
    }

    /// Why the repair does not advance, once that has lasted.
    pub fn obstacle(&self) -> Option<RepairObstacle> {
        lock(&self.obstacle).clone()
    }

    /// Sets the members that are asked and answered. Call it before [`super::Files::repair`], and for each new view.
    pub fn follow(&self, view: &ChainView) {
        // A key rotation ends all registrations, so the voters that have not come back yet are former members.
        let awaited = view.former.iter().filter(|_| view.founding);
        let others = view
            .members
            .iter()
            .chain(awaited)
            .filter(|it| it.token != self.token);
        let listed = |it: &Member| {
            let (token, incarnation) = (it.token, it.incarnation);
            (Peer { token, incarnation }, it.seated || view.founding)
        };
        *lock(&self.members) = others.map(listed).collect();
    }

    /// Stops waiting for other voters, because the owner says that they are lost. The node then sets its files aside,
    /// or takes an unconfirmed snapshot if the cluster needs its entries. Returns false if it waits for none.
    pub fn abandon(&self) -> bool {
        let waits = match self.obstacle() {
            Some(RepairObstacle::SilentVoters(_) | RepairObstacle::UnconfirmedSnapshot) => true,
            Some(RepairObstacle::Disk(_)) | None => false,
        };
        self.is_abandoned.fetch_or(waits, Ordering::Relaxed);
        waits
    }

    /// As [`crate::Log::serve`]. It refuses everything except the requests of a repair.
    pub fn serve(self: Arc<Self>, peer: Peer, request: Vec<u8>) -> BoxFuture<'static, Vec<u8>> {
        Box::pin(async move {
            let served = self.answer(peer, &request).await;
            encode(&served.map_or_else(|refusal| Response::from(&refusal), Response::Audit))
        })
    }

    async fn answer(self: Arc<Self>, peer: Peer, request: &[u8]) -> Result<Finding, Refusal> {
        let known = lock(&self.members)
            .iter()
            .find(|(it, _)| it.token == peer.token)
            .map(|(it, _)| it.incarnation);
        if known != Some(peer.incarnation) {
            return Err(Refusal::StaleIncarnation { peer, known });
        }
        let busy = || Refusal::Stopped("this node is repairing its log".to_owned());
        let Rpc::Audit(Audit::Fetch(fetch)) =
            decode::<Request>(request).map_err(Refusal::Malformed)?.rpc
        else {
            return Err(busy());
        };
        let turn = Arc::clone(&self.supplier.turn).acquire_owned().await;
        let answering = self.blocking(move |it| {
            let (_turn, status) = (
                turn,
                SourceStatus {
                    is_intact: false,
                    leads: None,
                },
            );
            let read = |next, _| it.entries.supply(next);
            let fetched = it
                .supplier
                .answer(fetch, (status, None), &it.snapshots, read)?;
            // A closed log has no entries, and the peer must not take that for an answer.
            Ok(it.entries.is_open().then_some(fetched))
        });
        answering
            .await
            .ok()
            .flatten()
            .map(Finding::Fetched)
            .ok_or_else(busy)
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let repair = Arc::clone(self);
        run_blocking(move || work(&repair)).await
    }

    /// The damaged segments. `None` if nothing is missing. It blocks.
    pub(super) fn find_damage(&self) -> io::Result<Option<Vec<DamagedSegment>>> {
        let segments = self.entries.find_damage(self.snapshots.last())?;
        Ok((!segments.is_empty() || self.snapshot.is_needed()).then_some(segments))
    }

    /// Returns true once nothing is missing, and false once no peer can supply the rest.
    pub(super) async fn run(self: &Arc<Self>, transport: &dyn Transport) -> io::Result<bool> {
        let mut attempts = Attempts::default();
        loop {
            let began = Instant::now();
            let Some(segments) = self.blocking(Self::find_damage).await? else {
                return Ok(true);
            };
            let reading = began.elapsed();
            let gaps = segments.iter().flat_map(|it| &it.gaps);
            let gaps = Vec::from_iter(gaps.map(|it| it.indexes()));
            let members = lock(&self.members)
                .iter()
                .map(|(it, votes)| (it.token, *votes))
                .collect();
            let mut sources = Sources::new(transport, members);
            let is_abandoned = attempts.keep_failing() && self.is_abandoned.load(Ordering::Relaxed);
            let needs = match is_abandoned && !self.is_dispensable(&attempts) {
                true => Origin::OneVoter,
                false => Origin::Confirmed,
            };
            let replacing = self.replace_files(segments, &gaps, &mut sources, needs);
            let is_unconfirmed = match replacing.await {
                Ok(Outcome::Progress) => {
                    (attempts, *lock(&self.obstacle)) = (Attempts::default(), None);
                    sleep(attempts.next_pause(reading)).await;
                    continue;
                }
                Ok(Outcome::Unconfirmed) => true,
                Ok(Outcome::Nothing) => false,
                // A restart would cost gas, and meet the same full disk.
                Err(why) if self.blocking(|it| Ok(it.entries.is_open())).await? => {
                    *lock(&self.obstacle) = Some(RepairObstacle::Disk(why.to_string()));
                    sleep(attempts.next_pause(reading)).await;
                    continue;
                }
                Err(why) => return Err(why),
            };
            attempts.failed(&gaps, sources.answers(self.entries.vote()).await);
            if (attempts.allow_purge() || attempts.end_start() || is_abandoned)
                && self.purge(gaps).await?
            {
                continue;
            }
            // With that snapshot, this node's entries would count, and they may be the last copy of a write.
            let waits_for_owner = is_unconfirmed && !self.is_dispensable(&attempts);
            if attempts.end_start() && !waits_for_owner || is_abandoned {
                return Ok(false);
            }
            let obstacle = match Vec::from_iter(attempts.answers.silent.iter().copied()) {
                silent if !silent.is_empty() => Some(RepairObstacle::SilentVoters(silent)),
                _ => waits_for_owner.then_some(RepairObstacle::UnconfirmedSnapshot),
            };
            *lock(&self.obstacle) = obstacle.filter(|_| attempts.keep_failing());
            sleep(attempts.next_pause(reading)).await;
        }
    }

    /// Whether the intact voters have every committed write, and none that this node knows of is missing there.
    fn is_dispensable(&self, Attempts { answers, .. }: &Attempts) -> bool {
        answers.has_leader
            || answers.meets_every_majority && answers.longest >= self.entries.committed()
    }

    /// `needs` says who must vouch for another snapshot than this node's own.
    async fn replace_files(
        self: &Arc<Self>,
        segments: Vec<DamagedSegment>,
        gaps: &[Range<u64>],
        sources: &mut Sources<'_>,
        needs: Origin,
    ) -> io::Result<Outcome> {
        let mut has_progressed = self.snapshot.restore(sources).await?;
        for mut segment in segments {
            for gap in &mut segment.gaps {
                sources.fill(gap).await;
            }
            if segment.is_improved() {
                match self.blocking(move |it| it.entries.replace(&segment)).await {
                    Ok(()) => has_progressed = true,
                    Err(why) if is_damage(&why) => {}
                    Err(why) => return Err(why),
                }
            }
        }
        if has_progressed {
            return Ok(Outcome::Progress);
        }
        match self.snapshot.find_other(sources, gaps).await {
            Some((_, origin)) if origin < needs => Ok(Outcome::Unconfirmed),
            Some((id, origin)) if self.snapshot.take_other(sources, id, origin).await? => {
                self.purge(gaps.to_vec()).await.map(|_| Outcome::Progress)
            }
            Some(_) | None => Ok(Outcome::Nothing),
        }
    }

    /// Purges the gaps that the snapshot covers. Returns whether there were any.
    async fn purge(self: &Arc<Self>, gaps: Vec<Range<u64>>) -> io::Result<bool> {
        self.blocking(move |it| it.entries.purge(&gaps, it.snapshots.last()))
            .await
    }
}
