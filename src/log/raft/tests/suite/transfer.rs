//! openraft's transfer test. It hands one node's snapshot straight to another, so a wrapper does the receiving.

use crate::raft::apply::{Applier, Builder, SnapshotData};
use crate::raft::log_store::RaftStore;
use crate::raft::types::{RaftLogId, Types};
use crate::snapshot::Snapshots;
use crate::tests::{app, open_store};
use futures_util::Stream;
use openraft::alias::{SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{OptionalSend, StorageError};
use std::io;
use std::sync::Arc;
use tempfile::TempDir;

struct Receiving(Applier, Arc<Snapshots>);

impl RaftStateMachine<Types> for Receiving {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Builder;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<RaftLogId>, StoredMembershipOf<Types>)> {
        self.0.applied_state().await
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        self.0.apply(entries).await
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        self.0.get_snapshot_builder().await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        self.0.try_create_snapshot_builder(force).await
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        sent: SnapshotData,
    ) -> io::Result<()> {
        let mut partial = self.1.receive(sent.file.id)?;
        partial.append(&sent.file.chunk(0, usize::MAX)?)?;
        let schema = &self.0.shared.schema;
        let decoded = schema
            .decode(&mut partial.reader(), partial.id.hash)
            .unwrap();
        let (file, state) = (
            Arc::new(partial.finish(decoded.header)?),
            Some(decoded.state),
        );
        self.0
            .install_snapshot(meta, SnapshotData { file, state })
            .await
    }

    async fn get_current_snapshot(
        &mut self,
    ) -> io::Result<Option<SnapshotOf<Types, SnapshotData>>> {
        self.0.get_current_snapshot().await
    }
}

struct Fresh;

impl StoreBuilder<Types, RaftStore, Receiving, TempDir> for Fresh {
    async fn build(&self) -> Result<(TempDir, RaftStore, Receiving), StorageError<Types>> {
        let dir = TempDir::new().unwrap();
        let (store, snapshots) = (
            open_store(dir.path()),
            Arc::new(Snapshots::open(dir.path())),
        );
        let applier = Applier::new(
            app::application().state,
            store.clone(),
            Arc::clone(&snapshots),
        );
        Ok((dir, RaftStore(store), Receiving(applier, snapshots)))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfer_snapshot() {
    Suite::<Types, RaftStore, Receiving, Fresh, TempDir>::transfer_snapshot(&Fresh)
        .await
        .unwrap();
}
