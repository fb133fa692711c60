//! Change notifications, so that the node does not have to poll the log.

use super::Log;
use super::types::Types;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::RaftServerMetrics;
use tokio::sync::watch;

/// A subscription to the changes that a node reacts to.
pub struct Changes {
    /// Applied entries, installed snapshots and faults.
    events: watch::Receiver<()>,
    disk_full: watch::Receiver<Option<String>>,
    /// Role, vote, leader and voters. `None` once Raft has stopped.
    server: Option<WatchReceiverOf<Types, RaftServerMetrics<Types>>>,
    seen: RaftServerMetrics<Types>,
}

/// The newest metrics, without the time that every append changes.
fn read(server: &mut WatchReceiverOf<Types, RaftServerMetrics<Types>>) -> RaftServerMetrics<Types> {
    let mut metrics = server.borrow_and_update().clone();
    metrics.last_leader_contact = None;
    metrics
}

impl Log {
    /// Subscribes to changes after this call.
    pub fn subscribe(&self) -> Changes {
        let mut server = self.0.raft.server_metrics();
        Changes {
            seen: read(&mut server),
            events: self.0.out.applied.events.subscribe(),
            disk_full: self.0.out.store.space().subscribe(),
            server: Some(server),
        }
    }
}

impl Changes {
    /// Waits for an applied entry, an installed snapshot, a fault, a disk that becomes full or free, or a change of
    /// Raft's role, vote, leader or voters. Commands count only if they call [`crate::Context::notify`]. Several
    /// changes may share one wake-up.
    ///
    /// It is cancel-safe. It returns once when Raft stops, and then stays pending.
    pub async fn changed(&mut self) {
        let server = async {
            let Some(server) = &mut self.server else {
                return std::future::pending().await;
            };
            while server.changed().await.is_ok() {
                if std::mem::replace(&mut self.seen, read(server)) != self.seen {
                    return;
                }
            }
            self.server = None;
        };
        tokio::select! {
            biased;
            Ok(()) = self.events.changed() => {}
            Ok(()) = self.disk_full.changed() => {}
            () = server => {}
        }
    }
}
