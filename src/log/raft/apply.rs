//! Applies committed entries to the state, and takes and installs snapshots. The state is kept in memory. A restart
//! loads the newest snapshot and replays the log up to the saved commit index.

use super::types::{RaftLogId, Reply, Types};
use crate::checkpoints::Recent;
use crate::format::entry::BadEntry;
use crate::format::level::{FeatureLevel, LOG_TAG};
use crate::format::snapshot::{Decoded, SnapshotHeader, SnapshotId};
use crate::format::types::{LogEntry, Payload, log_index};
use crate::machines::{Responses, State, View};
use crate::merkle::roots::Roots;
use crate::merkle::tree::Tree;
use crate::runtime::spawn_blocking;
use crate::snapshot::Snapshots;
use crate::snapshot::file::{Draft, SnapshotFile};
use crate::snapshot::queue::Job;
use crate::state::Outcome;
use crate::storage::LogStore;
use crate::util::{lock, read, write};
use futures_util::{Stream, TryStreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StoredMembership};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use synod_wire::Hash;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;

/// What the applier shares with the rest of the log.
pub(super) struct Applied {
    /// Only the applier writes it.
    pub state: RwLock<State>,
    /// The same state machines without entries. It validates entries and decodes snapshots without the lock.
    pub schema: State,
    pub roots: Mutex<Roots>,
    /// The tree of the snapshot that was loaded last. This process has computed all later leaves.
    pub loaded_tree: Mutex<Tree>,
    pub checkpoints: Mutex<Recent>,
    /// The applier owns the sender, so that waiting tasks notice when Raft stops.
    pub index: watch::Receiver<u64>,
    /// Wakes [`crate::Changes`].
    pub events: watch::Sender<()>,
    /// A copy of the state's log id, which can be read while entries are applied.
    pub log_id: OnceLock<Hash>,
    /// The same for the contract's term.
    pub term: AtomicU64,
}

impl Applied {
    fn copy_term(&self, state: &State) {
        let term = state.log.term.as_ref().map_or(0, |it| it.term.0);
        self.term.store(term, Ordering::Release);
    }
}

/// openraft's state machine.
pub(super) struct Applier {
    pub shared: Arc<Applied>,
    index: watch::Sender<u64>,
    /// The last applied entry and the voters. The chain hash is filled in for each snapshot.
    header: SnapshotHeader,
    store: LogStore,
    snapshots: Arc<Snapshots>,
    /// The index at which the last snapshot was due.
    last_due: u64,
    /// The last snapshot had version 2. Its draft is committed outside the queue.
    was_interleaved: bool,
}

/// What openraft passes around as a snapshot.
pub(super) struct SnapshotData {
    pub file: Arc<SnapshotFile>,
    /// The content of a file that has just been received, so that it is decoded only once.
    pub state: Option<State>,
}

impl Applier {
    pub(super) fn new(schema: State, store: LogStore, snapshots: Arc<Snapshots>) -> Self {
        let index = watch::Sender::default();
        let shared = Arc::new(Applied {
            state: RwLock::new(schema.empty()),
            schema,
            roots: Mutex::default(),
            loaded_tree: Mutex::default(),
            checkpoints: Mutex::default(),
            index: index.subscribe(),
            events: watch::Sender::default(),
            log_id: OnceLock::new(),
            term: AtomicU64::new(0),
        });
        Self {
            shared,
            index,
            header: SnapshotHeader::default(),
            store,
            snapshots,
            last_due: 0,
            was_interleaved: false,
        }
    }

    fn publish(&self, index: u64, log_id: Option<Hash>, notify: bool) {
        if let Some(log_id) = log_id {
            self.shared.log_id.get_or_init(|| log_id);
        }
        self.index.send_replace(index);
        if notify {
            self.shared.events.send_replace(());
        }
    }

    fn apply_one(&mut self, entry: LogEntry) -> Result<Outcome<Responses>, BadEntry> {
        let id = Some(entry.log_id);
        let index = log_index(id);
        let mut state = write(&self.shared.state);
        let (outcome, notify) = state.apply(index, &entry.payload)?;
        // The leaf has to be there before anybody sees the new root.
        self.snapshots.leaves.push(index, state.log.tree.last());
        if let Some(recorded) = state.recorder.take() {
            self.snapshots.operations.push(recorded);
        }
        self.snapshots.archive.follow(&mut state.log.archive);
        let (root, log_id) = (state.log.tree.root(), state.log.log_id);
        let is_control = matches!(&entry.payload, Payload::Normal(it) if it.control().is_some() || it.tag() == LOG_TAG);
        lock(&self.shared.checkpoints).applied(&state.log, root, is_control);
        self.shared.copy_term(&state);
        drop(state);
        lock(&self.shared.roots).applied(index, root);
        self.header.last = id;
        if let Payload::Membership(voters) = entry.payload {
            (self.header.voters_id, self.header.voters) = (id, voters);
        }
        self.store.commit_timer().applied(index);
        self.publish(index, log_id, notify);
        if let Outcome::Rejected(violation, _) = &outcome {
            tracing::warn!(
                index,
                ?violation,
                "a committed entry was invalid; check the node that proposed it"
            );
        }
        Ok(outcome)
    }

    /// Replaces the state with that of the newest snapshot, at start-up and after a transfer.
    pub(super) fn adopt(&mut self, Decoded { id, header, state }: Decoded<State>) {
        let log_id = state.log.log_id;
        if let Some(last) = header.last {
            self.store.continue_at(last, header.chain);
        }
        lock(&self.shared.roots).installed(id.index, state.log.tree.root());
        lock(&self.shared.loaded_tree).clone_from(&state.log.tree);
        let mut live = write(&self.shared.state);
        let old = std::mem::replace(&mut *live, state);
        self.snapshots.archive.follow(&mut live.log.archive);
        lock(&self.shared.checkpoints).installed(&live.log);
        self.shared.copy_term(&live);
        drop(live);
        self.snapshots.operations.flush();
        spawn_blocking(move || drop(old));
        (self.header, self.last_due) = (header, id.index);
        self.publish(id.index, log_id, true);
    }

    /// The header of a snapshot at the last applied entry.
    async fn full_header(&self) -> io::Result<SnapshotHeader> {
        let mut header = self.header.clone();
        let held = match header.last {
            Some(last) => self.store.id_at(last.index).await?,
            None => None,
        };
        // Only openraft's test suite applies entries that are not in the log.
        let held = held.filter(|(id, _)| Some(*id) == header.last);
        header.chain = held.map_or(Hash::ZERO, |(_, hash)| hash);
        Ok(header)
    }

    /// Captures the current state, and leaves the schedule as it is.
    pub(super) async fn view(&self) -> io::Result<View> {
        let header = self.full_header().await?;
        Ok(read(&self.shared.state).view(header))
    }

    /// Captures the state, and queues it for the background thread.
    async fn take_snapshot(&mut self) -> io::Result<()> {
        let header = self.full_header().await?;
        let index = log_index(header.last);
        self.snapshots.operations.flush();
        let previous = std::mem::replace(&mut self.last_due, index);
        let is_interleaved = read(&self.shared.state).is_interleaved();
        let was_interleaved = std::mem::replace(&mut self.was_interleaved, is_interleaved);
        if is_interleaved {
            return self.take_interleaved_snapshot(header, previous).await;
        }
        if was_interleaved {
            // All drafts share one file, so the last one of level 1 must be renamed before the next begins.
            self.snapshots.idle().await;
        }
        let snapshots = Arc::clone(&self.snapshots);
        // The ticket comes first, so that a task which sees that no snapshot is due can wait for this one.
        let ticket = snapshots.queue.ticket();
        let view = {
            let mut state = write(&self.shared.state);
            let size_bytes = state.size_bytes();
            if state.log.schedule.is_erasure_due() {
                snapshots.request_erasure(index);
            }
            state.log.schedule.restart();
            state.log.schedule.wrote(size_bytes);
            state.view(header)
        };
        self.snapshots
            .queue
            .push(Job::new(previous, index, move || {
                let mut draft = snapshots.draft();
                let (encoded, header) = (view.write_hashed(&mut draft), view.header.clone());
                if let Ok(id) = &encoded
                    && view.log.level >= FeatureLevel::V2
                {
                    lock(&snapshots.signatures).computed(*id);
                }
                drop(view);
                commit(&snapshots, draft, encoded, header, previous);
                drop(ticket);
            }));
        Ok(())
    }

    /// Queues a snapshot of the current state, and leaves the schedule as it is.
    pub(super) async fn save_unscheduled(&mut self, compacts: bool) -> io::Result<()> {
        let view = self.view().await?;
        // All drafts share one file.
        self.snapshots.idle().await;
        let (snapshots, index) = (Arc::clone(&self.snapshots), log_index(view.header.last));
        let ticket = snapshots.queue.ticket();
        let previous = match compacts {
            true => index,
            false => snapshots.subscribe().borrow().previous,
        };
        self.snapshots.queue.push(Job::new(index, index, move || {
            let mut draft = snapshots.draft();
            let encoded = view.write_hashed(&mut draft);
            commit(&snapshots, draft, encoded, view.header.clone(), previous);
            drop(ticket);
        }));
        Ok(())
    }

    /// At feature level 1 the next snapshot is due according to this one's length, so apply waits for the encoding. The
    /// last sync and the rename continue in the background.
    async fn take_interleaved_snapshot(
        &mut self,
        header: SnapshotHeader,
        previous: u64,
    ) -> io::Result<()> {
        self.snapshots.idle().await;
        let ticket = self.snapshots.queue.ticket();
        write(&self.shared.state).log.schedule.restart();
        let (shared, snapshots) = (Arc::clone(&self.shared), Arc::clone(&self.snapshots));
        let encoding = spawn_blocking(move || -> io::Result<()> {
            let mut draft = snapshots.draft();
            let id = read(&shared.state).encode(&header, &mut draft)?;
            write(&shared.state).log.schedule.wrote(id.len);
            spawn_blocking(move || {
                commit(&snapshots, draft, Ok(id), header, previous);
                drop(ticket);
            });
            Ok(())
        });
        encoding.await.map_err(io::Error::other)?
    }
}

fn commit(
    snapshots: &Snapshots,
    draft: Draft,
    encoded: io::Result<SnapshotId>,
    header: SnapshotHeader,
    previous: u64,
) {
    let encoded = encoded.inspect_err(|_| snapshots.remove_draft());
    if let Err(why) = encoded.and_then(|id| snapshots.commit(draft, id, header, previous)) {
        tracing::warn!(path = %snapshots.path().display(), %why, "cannot write a snapshot; the log grows until one is written");
    }
}

/// Moves Merkle leaves to the disk between snapshots, so that memory stays bounded.
async fn put_leaves_away(snapshots: Arc<Snapshots>) {
    let putting = spawn_blocking(move || snapshots.leaves.put_away());
    if let Err(why) = putting.await.map_err(io::Error::other).flatten() {
        tracing::debug!(%why, "cannot store the newest Merkle leaves; keeping them in memory");
    }
}

pub(super) fn meta(header: SnapshotHeader) -> SnapshotMetaOf<Types> {
    let voters_id = header.voters_id.map(Into::into);
    SnapshotMeta {
        last_log_id: header.last.map(Into::into),
        last_membership: StoredMembership::new(voters_id, header.voters.into()),
    }
}

/// Gives openraft the snapshot that is already on disk.
pub(super) struct Builder(Arc<Snapshots>);

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotData>> {
        self.0
            .newest()
            .map(for_raft)
            .ok_or_else(|| io::Error::other("there is no snapshot"))
    }
}

fn for_raft(file: Arc<SnapshotFile>) -> SnapshotOf<Types, SnapshotData> {
    let meta = meta(file.header.clone());
    let snapshot = SnapshotData { file, state: None };
    Snapshot { meta, snapshot }
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<RaftLogId>, StoredMembershipOf<Types>)> {
        let meta = meta(self.header.clone());
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let index = log_index(Some(entry.log_id));
            // A broken invariant stops Raft before any client gets a response.
            let applied = catch_unwind(AssertUnwindSafe(|| self.apply_one(entry.into())));
            let outcome = match applied {
                Ok(applied) => applied.map_err(|why| format!("cannot apply entry {index}: {why}")),
                Err(_) => Err(format!(
                    "applying entry {index} violated an invariant; see the node's log output"
                )),
            };
            let outcome = Some(outcome.map_err(io::Error::other)?);
            if let Some(responder) = responder {
                responder.send(Reply { outcome });
            }
            let is_due = read(&self.shared.state).log.schedule.is_due();
            if is_due {
                self.take_snapshot().await?;
            } else if self.snapshots.leaves.has_a_piece() {
                put_leaves_away(Arc::clone(&self.snapshots)).await;
            }
            // Thousands of entries may arrive at once, and links and clients share this thread.
            consume_budget().await;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(Arc::clone(&self.snapshots))
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if force {
            // The builder reports a missing snapshot.
            let _ = self.take_snapshot().await;
            self.snapshots.idle().await;
        }
        let any = force || self.snapshots.last().is_some();
        any.then(|| Builder(Arc::clone(&self.snapshots)))
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        SnapshotData { file, state }: SnapshotData,
    ) -> io::Result<()> {
        let state = state.ok_or_else(|| io::Error::other("the snapshot was not received"))?;
        // An older snapshot must not take the name afterwards.
        self.snapshots.queue.clear();
        self.snapshots.idle().await;
        let (id, header) = (file.id, file.header.clone());
        let (snapshots, space) = (Arc::clone(&self.snapshots), Arc::clone(self.store.space()));
        let turn = snapshots.turn().await;
        let installing = spawn_blocking(move || {
            let _turn = turn;
            snapshots.install(file, &space)
        });
        installing.await.map_err(io::Error::other)??;
        if state.log.level >= FeatureLevel::V3 {
            // One of the skipped entries may have asked for it.
            self.snapshots.request_erasure(id.index);
        }
        self.adopt(Decoded { id, header, state });
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        let fallback = std::mem::take(&mut *lock(&self.snapshots.fallback)).upgrade();
        Ok(fallback.or_else(|| self.snapshots.newest()).map(for_raft))
    }
}
