//! Repairs a log in place before Raft starts. The node keeps its vote and every entry, and takes no part in the cluster
//! meanwhile. It only supplies its own readable entries, because its peers may be waiting too.

use crate::fencing::{Peer, Refusal};
use crate::format::audit::{Audit, Finding};
use crate::format::repair::SourceStatus;
use crate::format::rpc::{Request, Response, Rpc, decode, encode};
use crate::machines::State;
use crate::raft::Transport;
use crate::raft::repair::{Attempts, Sources, Supplier};
use crate::runtime::run_blocking;
use crate::snapshot::Snapshots;
use crate::storage::disk::{DamagedSegment, GappedLog, purge_point};
use crate::storage::is_damage;
use crate::util::lock;
use futures_util::future::BoxFuture;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use synod_wire::{ChainView, Hash, Member, Token};
use tokio::time::{Instant, sleep};

/// What a [`PendingRepair`] waits for.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq)]
pub enum RepairObstacle {
    SilentVoters(Vec<Token>),
    /// The error with which the disk has refused the copy.
    Disk(String),
}

/// A damaged log that needs bytes from the other members before it can start.
#[doc(hidden)]
pub struct PendingRepair {
    pub(super) log: GappedLog,
    snapshots: Arc<Snapshots>,
    token: Token,
    schema: State,
    reason: String,
    /// If the snapshot is damaged, the hashes that it may have had: the stored one, and that of its bytes.
    snapshot_hashes: Mutex<Vec<Hash>>,
    /// The other members, and whether each is a voter.
    pub(crate) members: Mutex<Vec<(Peer, bool)>>,
    obstacle: Mutex<Option<RepairObstacle>>,
    is_abandoned: AtomicBool,
    supplier: Supplier,
}

impl PendingRepair {
    pub(super) fn new(
        token: Token,
        schema: State,
        log: GappedLog,
        snapshots: Snapshots,
        hashes: Vec<Hash>,
        reason: &str,
    ) -> Self {
        Self {
            log,
            snapshots: Arc::new(snapshots),
            token,
            schema,
            reason: reason.to_owned(),
            snapshot_hashes: Mutex::new(hashes),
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

    /// Stops waiting for silent voters, because the owner says that they are lost. Returns false if it waits for none.
    pub fn abandon(&self) -> bool {
        let waits = matches!(self.obstacle(), Some(RepairObstacle::SilentVoters(_)));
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
            let read = |next, _| it.log.segments().read_past_damage(next);
            let fetched = it.supplier.answer(fetch, status, &it.snapshots, read)?;
            // A closed log has no entries, and the peer must not take that for an answer.
            Ok(it.log.is_open().then_some(fetched))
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

    /// Returns true once the files are intact, and false once no peer can supply the rest.
    pub(super) async fn run(self: &Arc<Self>, transport: &dyn Transport) -> io::Result<bool> {
        let mut attempts = Attempts::default();
        loop {
            let began = Instant::now();
            let segments = self.blocking(|it| it.log.find_damage()).await?;
            if segments.is_empty() && lock(&self.snapshot_hashes).is_empty() {
                return Ok(true);
            }
            let reading = began.elapsed();
            let gaps = Vec::from_iter(
                segments
                    .iter()
                    .flat_map(|it| &it.gaps)
                    .map(|it| it.indexes()),
            );
            let members = lock(&self.members)
                .iter()
                .map(|(it, votes)| (it.token, *votes))
                .collect();
            let mut sources = Sources::new(transport, members);
            match self.replace_files(segments, &mut sources).await {
                Ok(true) => attempts = Attempts::default(),
                Ok(false) => attempts.failed(&gaps, sources.answers(self.log.vote).await),
                // A restart would cost gas, and meet the same full disk.
                Err(why) if self.blocking(|it| Ok(it.log.is_open())).await? => {
                    *lock(&self.obstacle) = Some(RepairObstacle::Disk(why.to_string()));
                    sleep(attempts.next_pause(reading)).await;
                    continue;
                }
                Err(why) => return Err(why),
            }
            let is_abandoned = attempts.keep_failing() && self.is_abandoned.load(Ordering::Relaxed);
            if (attempts.allow_purge() || is_abandoned)
                && self.blocking(move |it| it.purge(&gaps)).await?
            {
                continue;
            }
            if attempts.are_futile() || is_abandoned {
                return Ok(false);
            }
            let silent = Vec::from_iter(attempts.answers.silent.iter().copied());
            let is_waiting = attempts.keep_failing() && !silent.is_empty();
            *lock(&self.obstacle) = is_waiting.then_some(RepairObstacle::SilentVoters(silent));
            sleep(attempts.next_pause(reading)).await;
        }
    }

    /// Returns whether any file is better now.
    async fn replace_files(
        self: &Arc<Self>,
        segments: Vec<DamagedSegment>,
        sources: &mut Sources<'_>,
    ) -> io::Result<bool> {
        let mut has_progressed = false;
        for mut segment in segments {
            for gap in &mut segment.gaps {
                sources.fill(gap).await;
            }
            if segment.is_improved() {
                match self.blocking(move |it| it.log.replace(&segment)).await {
                    Ok(()) => has_progressed = true,
                    Err(why) if is_damage(&why) => {}
                    Err(why) => return Err(why),
                }
            }
        }
        let hashes = lock(&self.snapshot_hashes).clone();
        for hash in hashes {
            if sources.replace_snapshot(&self.snapshots, hash).await? {
                self.blocking(|it| it.load_snapshot()).await?;
                return Ok(true);
            }
        }
        Ok(has_progressed)
    }

    /// Lets this node supply the new file, and purge up to it.
    fn load_snapshot(&self) -> io::Result<()> {
        let loaded = self
            .snapshots
            .load(|input, hash| self.schema.decode(input, hash));
        loaded.map_err(io::Error::other)?;
        lock(&self.snapshot_hashes).clear();
        Ok(())
    }

    /// Purges the gaps that the snapshot covers. Returns whether there were any.
    fn purge(&self, gaps: &[std::ops::Range<u64>]) -> io::Result<bool> {
        let segments = self.log.segments();
        let read = |index| Ok(segments.get(index)?.map(|it| (it.id, it.hash)));
        let upto = purge_point(gaps, self.snapshots.last(), read);
        Ok(upto.map(|it| self.log.purge(it)).transpose()?.is_some())
    }
}
