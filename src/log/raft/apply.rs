//! Applies committed entries to the state, and takes and installs snapshots. The state is kept in memory. A restart
//! loads the newest snapshot and replays the log up to the saved commit index.

use super::types::{RaftLogId, Reply, Types};
use crate::format::entry::BadEntry;
use crate::format::snapshot::{SnapshotBytes, SnapshotHeader};
use crate::format::types::{LogEntry, Payload, log_index};
use crate::machines::{Responses, State};
use crate::merkle::roots::Roots;
use crate::snapshot::Snapshots;
use crate::state::Outcome;
use crate::storage::LogStore;
use crate::util::{lock, read, write};
use futures_util::{Stream, TryStreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StoredMembership};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use synod_wire::Hash;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::task::{JoinHandle, spawn_blocking};

/// What the applier shares with the rest of the log.
pub struct Applied {
    /// Only the applier writes it.
    pub state: RwLock<State>,
    /// The same state machines without entries. It validates entries and decodes snapshots without the lock.
    pub schema: State,
    pub roots: Mutex<Roots>,
    /// The applier owns the sender, so that waiting tasks notice when Raft stops.
    pub index: watch::Receiver<u64>,
    /// Wakes [`crate::Changes`].
    pub events: watch::Sender<()>,
    /// A copy of the state's log id, which can be read while entries are applied.
    pub log_id: OnceLock<Hash>,
}

/// openraft's state machine.
pub struct Applier {
    pub shared: Arc<Applied>,
    index: watch::Sender<u64>,
    /// The last applied entry and the voters. The chain hash is filled in for each snapshot.
    header: SnapshotHeader,
    store: LogStore,
    snapshots: Arc<Snapshots>,
    writing: Option<JoinHandle<()>>,
}

impl Applier {
    pub fn new(schema: State, store: LogStore, snapshots: Arc<Snapshots>) -> Self {
        let index = watch::Sender::default();
        let shared = Arc::new(Applied {
            state: RwLock::new(schema.empty()),
            schema,
            roots: Mutex::default(),
            index: index.subscribe(),
            events: watch::Sender::default(),
            log_id: OnceLock::new(),
        });
        Self {
            shared,
            index,
            header: SnapshotHeader::default(),
            store,
            snapshots,
            writing: None,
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
        self.snapshots.archive.follow(&mut state.log.archive);
        let (root, log_id) = (state.log.tree.root(), state.log.log_id);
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

    /// Encodes the state. Hashing and writing it continue in the background, one snapshot at a time.
    async fn take_snapshot(&mut self) -> io::Result<()> {
        self.finish_writing().await;
        let snapshots = Arc::clone(&self.snapshots);
        // The turn comes first, so that a task which sees that no snapshot is due can wait for this one.
        let turn = snapshots.turn().await;
        write(&self.shared.state).log.schedule.restart();
        let (shared, store) = (Arc::clone(&self.shared), self.store.clone());
        let mut header = self.header.clone();
        // A large state takes long to encode, and links, clients and timers share this thread.
        let encoding = spawn_blocking(move || -> io::Result<_> {
            let held = header.last.map(|id| store.at(id.index)).transpose()?;
            let held = held.flatten().filter(|(id, _)| Some(*id) == header.last);
            // Only openraft's test suite applies entries that are not in the log.
            header.chain = held.map_or(Hash::ZERO, |(_, hash)| hash);
            let bytes = read(&shared.state).encode(&header);
            Ok((header, bytes))
        });
        let (header, bytes) = encoding.await.map_err(io::Error::other)??;
        write(&self.shared.state).log.schedule.wrote(bytes.len());
        self.writing = Some(spawn_blocking(move || {
            let text = SnapshotBytes::new(bytes);
            snapshots.say(text.about(header.last));
            let written = snapshots
                .leaves
                .flush()
                .and_then(|()| snapshots.archive.flush());
            let written = written.and_then(|()| snapshots.write(&text, header));
            drop(turn);
            if let Err(why) = written {
                let path = snapshots.path();
                tracing::warn!(path = %path.display(), %why, "cannot write a snapshot; the log grows until one is written");
            }
        }));
        Ok(())
    }

    async fn finish_writing(&mut self) {
        if let Some(writing) = self.writing.take() {
            // The task has logged its own error.
            let _ = writing.await;
        }
    }
}

/// Moves Merkle leaves to the disk between snapshots, so that memory stays bounded.
async fn put_leaves_away(snapshots: Arc<Snapshots>) {
    let putting = spawn_blocking(move || snapshots.leaves.put_away());
    if let Err(why) = putting.await.map_err(io::Error::other).flatten() {
        tracing::debug!(%why, "cannot store the newest Merkle leaves; keeping them in memory");
    }
}

pub fn meta(header: SnapshotHeader) -> SnapshotMetaOf<Types> {
    let voters_id = header.voters_id.map(Into::into);
    SnapshotMeta {
        last_log_id: header.last.map(Into::into),
        last_membership: StoredMembership::new(voters_id, header.voters.into()),
    }
}

/// Gives openraft the snapshot that is already on disk.
pub struct Builder(Arc<Snapshots>);

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotBytes;

    async fn build_snapshot(&mut self) -> io::Result<SnapshotOf<Types, SnapshotBytes>> {
        let newest = newest(Arc::clone(&self.0)).await?;
        newest.ok_or_else(|| io::Error::other("there is no snapshot"))
    }
}

async fn newest(snapshots: Arc<Snapshots>) -> io::Result<Option<SnapshotOf<Types, SnapshotBytes>>> {
    // A rename that is not synced yet can still be undone.
    snapshots.idle().await;
    let reading = spawn_blocking(move || snapshots.read());
    let Some(snapshot) = reading.await.map_err(io::Error::other)?? else {
        return Ok(None);
    };
    let (_, header, _) = snapshot.split().map_err(io::Error::other)?;
    let meta = meta(header);
    Ok(Some(Snapshot { meta, snapshot }))
}

impl RaftStateMachine<Types> for Applier {
    type SnapshotData = SnapshotBytes;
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
            self.finish_writing().await;
        }
        let any = force || self.snapshots.last().is_some();
        any.then(|| Builder(Arc::clone(&self.snapshots)))
    }

    async fn install_snapshot(
        &mut self,
        _: &SnapshotMetaOf<Types>,
        text: SnapshotBytes,
    ) -> io::Result<()> {
        self.finish_writing().await;
        let (snapshots, shared) = (Arc::clone(&self.snapshots), Arc::clone(&self.shared));
        let space = Arc::clone(self.store.space());
        let turn = snapshots.turn().await;
        let installing = spawn_blocking(move || -> io::Result<_> {
            let (header, state) = shared.schema.decode(&text).map_err(io::Error::other)?;
            // An error here stops Raft, so these writes wait for disk space.
            space.patiently(|| snapshots.leaves.flush())?;
            if !snapshots.is_newest(&text) {
                // It came from the leader, so the earlier leaves are missing.
                space.patiently(|| snapshots.leaves.miss(log_index(header.last)))?;
                space.patiently(|| snapshots.write(&text, header.clone()))?;
            }
            drop(turn);
            Ok((header, state))
        });
        let (header, state) = installing.await.map_err(io::Error::other)??;
        let (index, log_id) = (log_index(header.last), state.log.log_id);
        if let Some(last) = header.last {
            self.store.continue_at(last, header.chain);
        }
        lock(&self.shared.roots).installed(index, state.log.tree.root());
        *write(&self.shared.state) = state;
        self.snapshots
            .archive
            .follow(&mut write(&self.shared.state).log.archive);
        self.header = header;
        self.publish(index, log_id, true);
        Ok(())
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, SnapshotBytes>>> {
        self.finish_writing().await;
        newest(Arc::clone(&self.snapshots)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{Tally, open_store};
    use futures_util::FutureExt as _;
    use std::pin::pin;
    use std::sync::mpsc;
    use tempfile::TempDir;

    /// With one thread for tasks, and one beside it that is busy until we let it go.
    #[test]
    fn while_the_state_is_written_down_tasks_go_on_and_can_read_it() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let dir = TempDir::new().unwrap();
            let store = open_store(dir.path());
            let snapshots = Arc::new(Snapshots::open(dir.path()).unwrap());
            let schema = State::default().with::<Tally>();
            let mut machine = Applier::new(schema, store, Arc::clone(&snapshots));
            let shared = Arc::clone(&machine.shared);
            let (let_go, told) = mpsc::channel();
            let busy = spawn_blocking(move || told.recv());
            {
                let mut writing = pin!(machine.take_snapshot());
                let done = writing.as_mut().now_or_never();
                assert!(done.is_none(), "it was written down by this thread");
                assert_eq!(read(&shared.state).log.applied_index, 0);
                let_go.send(()).unwrap();
                writing.await.unwrap();
            }
            busy.await.unwrap().unwrap();
            machine.finish_writing().await;
            assert!(snapshots.read().unwrap().is_some());
        });
    }
}
