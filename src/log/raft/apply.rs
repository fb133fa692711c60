//! Applies committed entries to the state, which is kept in memory: at a start it is the newest snapshot, and then the log behind it up to the saved commit
//! index. Every so many bytes of entries it is written down (`snapshot`).

use crate::gate::lock;
use crate::raft::{LogId, RaftEntry, Types, outside};
use crate::roots::Roots;
use crate::snapshot::{Head, Snapshots, Text};
use crate::state::{Added, Outcome, State};
use crate::store::Store;
use crate::tree::Leaf;
use futures_util::{Stream, TryStreamExt};
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::entry::RaftEntry as _;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{
    EntryPayload, OptionalSend, RaftSnapshotBuilder, Snapshot, SnapshotMeta, StoredMembership,
};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use synod_wire::Hash;
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::task::{JoinHandle, spawn_blocking};

/// What the engine drives.
pub struct Machine {
    state: Arc<RwLock<State>>,
    roots: Arc<Mutex<Roots>>,
    applied: watch::Sender<u64>,
    events: watch::Sender<()>,
    last: Option<LogId>,
    membership: StoredMembershipOf<Types>,
    store: Store,
    snapshots: Arc<Snapshots>,
    log_id: Arc<OnceLock<Hash>>,
    writing: Option<JoinHandle<()>>,
}

/// What others see of it.
#[derive(Default)]
pub struct Shown {
    pub state: Arc<RwLock<State>>,
    pub roots: Arc<Mutex<Roots>>,
    pub applied: watch::Sender<u64>,
    pub events: watch::Sender<()>,
    pub log_id: Arc<OnceLock<Hash>>,
}

/// Look at what the log says; also while it is written down, which takes long when it is much.
pub fn read(state: &RwLock<State>) -> RwLockReadGuard<'_, State> {
    // whoever panicked while he changed it has stopped the engine
    state.read().unwrap_or_else(PoisonError::into_inner)
}

/// The machine alone changes it.
pub fn write(state: &RwLock<State>) -> RwLockWriteGuard<'_, State> {
    state.write().unwrap_or_else(PoisonError::into_inner)
}

impl Machine {
    /// Empty; `shown` says how far it is.
    pub fn new(shown: Shown, store: Store, snapshots: Arc<Snapshots>) -> Self {
        Self {
            state: shown.state,
            roots: shown.roots,
            applied: shown.applied,
            events: shown.events,
            last: None,
            membership: StoredMembership::default(),
            store,
            snapshots,
            log_id: shown.log_id,
            writing: None,
        }
    }

    fn take(&mut self, entry: &RaftEntry) -> Outcome {
        let id = entry.log_id();
        let index = outside(Some(id));
        let (outcome, root, log_id) = {
            let mut state = write(&self.state);
            let outcome = match &entry.payload {
                EntryPayload::Normal(entry) => state.apply(index, entry),
                EntryPayload::Blank => {
                    state.skip(index, Leaf::Blank);
                    Outcome::Engine
                }
                EntryPayload::Membership(members) => {
                    state.skip(index, Leaf::Voters(members));
                    self.membership = StoredMembership::new(Some(id), members.clone());
                    Outcome::Engine
                }
            };
            // whoever sees the root can have its leaves
            self.snapshots.leaves.push(index, state.tree.last());
            (outcome, state.tree.root(), state.log_id)
        };
        self.learn_log_id(log_id);
        lock(&self.roots).applied(index, root);
        self.last = Some(id);
        self.applied.send_replace(index);
        // A counter overflow raises an alarm.
        if !matches!(&outcome, Outcome::Incremented(added) if !added.contains(&Added::Full)) {
            self.events.send_replace(());
        }
        if let Outcome::Refused(alarm) = &outcome {
            tracing::warn!(%alarm, "a committed entry was invalid; check the node that proposed it");
        }
        outcome
    }

    /// The state as it is now; hashing and the disk go on beside us, one at a time.
    async fn write_down(&mut self) -> io::Result<()> {
        self.finish_writing().await;
        let last = self.last;
        let snapshots = Arc::clone(&self.snapshots);
        // first: whoever sees that the state is no longer due to be written can wait for the end of it
        let turn = snapshots.turn().await;
        write(&self.state).pace.restart();
        let (state, store) = (Arc::clone(&self.state), self.store.clone());
        let voters = self.membership.clone();
        // links, clients and the node's timers share this thread, and a large state takes long; nobody changes it until we go on
        let encoding = spawn_blocking(move || -> io::Result<_> {
            let held = last.map(|id| store.at(id.index)).transpose()?;
            let held = held.flatten().filter(|(id, _)| Some(*id) == last);
            // only the engine's own tests apply what is not in the log
            let chain = held.map_or(Hash::ZERO, |(_, hash)| hash);
            let bytes = Text::encode(last, chain, &voters, &read(&state));
            Ok((chain, bytes))
        });
        let (chain, bytes) = encoding.await.map_err(io::Error::other)??;
        write(&self.state).pace.wrote(bytes.len());
        let meta = SnapshotMeta {
            last_log_id: last,
            last_membership: self.membership.clone(),
        };
        let newest = Head { meta, chain };
        self.writing = Some(spawn_blocking(move || {
            let text = Text::new(bytes);
            snapshots.say(text.about(last));
            let written = snapshots.leaves.flush();
            let written = written.and_then(|()| snapshots.write(&text, newest));
            drop(turn);
            if let Err(why) = written {
                let path = snapshots.path();
                tracing::warn!(path = %path.display(), %why, "cannot write a snapshot; the log grows until one is written");
            }
        }));
        Ok(())
    }

    fn learn_log_id(&self, log_id: Option<Hash>) {
        if let Some(log_id) = log_id {
            // the first word counts: a log has one birth
            let _ = self.log_id.set(log_id);
        }
    }

    async fn finish_writing(&mut self) {
        if let Some(writing) = self.writing.take() {
            // it has said what went wrong
            let _ = writing.await;
        }
    }
}

/// Between two snapshots, so that memory does not grow with the way from one to the next.
async fn put_leaves_away(snapshots: Arc<Snapshots>) {
    let putting = spawn_blocking(move || snapshots.leaves.put_away());
    if let Err(why) = putting.await.map_err(io::Error::other).flatten() {
        tracing::debug!(%why, "cannot store the newest Merkle leaves; keeping them in memory");
    }
}

/// Says which snapshot there is.
pub struct Builder(Arc<Snapshots>);

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Text;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf<Types, Text>, io::Error> {
        let newest = newest(Arc::clone(&self.0)).await?;
        newest.ok_or_else(|| io::Error::other("there is no snapshot"))
    }
}

async fn newest(snapshots: Arc<Snapshots>) -> io::Result<Option<SnapshotOf<Types, Text>>> {
    // what is renamed and not yet synced may still be undone
    snapshots.idle().await;
    let read = spawn_blocking(move || -> io::Result<_> {
        let Some(text) = snapshots.read()? else {
            return Ok(None);
        };
        let meta = match snapshots.meta(&text) {
            Some(meta) => meta,
            // the next one has taken its place meanwhile
            None => text.decode().map_err(io::Error::other)?.head().meta,
        };
        Ok(Some(Snapshot {
            meta,
            snapshot: text,
        }))
    });
    read.await.map_err(io::Error::other)?
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Text;
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> Result<(Option<LogId>, StoredMembershipOf<Types>), io::Error> {
        Ok((self.last, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            // what must not be there (credits from nowhere, a bug) stops the engine before anybody is answered
            let taken = catch_unwind(AssertUnwindSafe(|| self.take(&entry)));
            let outcome = taken.map_err(|_| {
                let index = outside(Some(entry.log_id()));
                io::Error::other(format!(
                    "applying entry {index} violated an invariant; see the node's log output"
                ))
            })?;
            if let Some(responder) = responder {
                responder.send(outcome);
            }
            let is_due = read(&self.state).pace.is_due();
            if is_due {
                self.write_down().await?;
            } else if self.snapshots.leaves.has_a_piece() {
                put_leaves_away(Arc::clone(&self.snapshots)).await;
            }
            // thousands may come at once, each with signatures to check, and links and clients share this thread
            consume_budget().await;
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder(Arc::clone(&self.snapshots))
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        if force {
            // an error is one of the builder, too
            let _ = self.write_down().await;
            self.finish_writing().await;
        }
        let any = force || self.snapshots.last().is_some();
        any.then(|| Builder(Arc::clone(&self.snapshots)))
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        text: Text,
    ) -> Result<(), io::Error> {
        self.finish_writing().await;
        let (snapshots, meta) = (Arc::clone(&self.snapshots), meta.clone());
        let room = Arc::clone(self.store.room());
        let turn = snapshots.turn().await;
        let installing = spawn_blocking(move || -> io::Result<_> {
            let content = text.decode().map_err(io::Error::other)?;
            // the engine takes an error here for the end
            room.patiently(|| snapshots.leaves.flush())?;
            if snapshots.meta(&text).as_ref() != Some(&meta) {
                // others wrote it, and have the leaves before it
                room.patiently(|| snapshots.leaves.miss(outside(content.last)))?;
                room.patiently(|| snapshots.write(&text, content.head()))?;
            }
            drop(turn);
            Ok(content)
        });
        let content = installing.await.map_err(io::Error::other)??;
        let index = outside(content.last);
        let log_id = content.state.log_id;
        self.learn_log_id(log_id);
        if let Some(last) = content.last {
            self.store.continue_at(last, content.chain);
        }
        lock(&self.roots).installed(index, content.state.tree.root());
        *write(&self.state) = content.state;
        (self.last, self.membership) = (content.last, content.voters);
        self.applied.send_replace(index);
        self.events.send_replace(());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf<Types, Text>>, io::Error> {
        self.finish_writing().await;
        newest(Arc::clone(&self.snapshots)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;
    use std::pin::pin;
    use std::sync::mpsc;
    use synod_wire::{ClusterId, Token};
    use tempfile::TempDir;

    /// With one thread for tasks, and one beside it that is busy until we let it go.
    #[test]
    fn while_the_state_is_written_down_tasks_go_on_and_can_read_it() {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = runtime.max_blocking_threads(1).build().unwrap();
        runtime.block_on(async {
            let dir = TempDir::new().unwrap();
            let store = Store::open(dir.path(), ClusterId(Hash([1; 32])), Token(1)).unwrap();
            let snapshots = Arc::new(Snapshots::open(dir.path()).unwrap());
            let shown = Shown::default();
            let state = Arc::clone(&shown.state);
            let mut machine = Machine::new(shown, store, Arc::clone(&snapshots));
            let (let_go, told) = mpsc::channel();
            let busy = spawn_blocking(move || told.recv());
            {
                let mut writing = pin!(machine.write_down());
                let done = writing.as_mut().now_or_never();
                assert!(done.is_none(), "it was written down by this thread");
                assert_eq!(read(&state).applied_index, 0);
                let_go.send(()).unwrap();
                writing.await.unwrap();
            }
            busy.await.unwrap().unwrap();
            machine.finish_writing().await;
            assert!(snapshots.read().unwrap().is_some());
        });
    }
}
