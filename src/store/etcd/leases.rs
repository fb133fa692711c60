//! Keeps the deadlines of leases in the voters' memory. The log has only grants and expiries.
//!
//! One invariant makes that safe: for each acknowledged keep-alive, a quorum of the voters either has a deadline that
//! is late enough, or knows that it may have missed one. `docs/design/leases.md` gives the argument.

mod clock;
mod handover;
mod messages;
mod renewal;
mod table;

pub(crate) use messages::{Query, Status};

use crate::capacity::Capacity;
use crate::node::Node;
use crate::store::Stores;
use messages::Request;
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_log::{FeatureLevel, Log, decode_exact};
use synod_wire::{Address, Token};
use table::Table;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, sleep};

/// The limit for one exchange between nodes.
const TIMEOUT: Duration = Duration::from_secs(3);
/// How often a waiting task looks for a new leader.
const LEADER_POLL: Duration = Duration::from_millis(25);
/// How often the lease clock learns whether the cluster works.
const CLOCK_POLL: Duration = Duration::from_millis(200);

pub(crate) struct Lessor {
    token: Token,
    node: Arc<dyn Node>,
    stores: Stores,
    /// The log has one handler for messages, so the lessor also carries those about memory.
    capacity: Arc<Capacity>,
    table: Mutex<Table>,
    queue: mpsc::Sender<renewal::Waiting>,
    /// A client, or a change of the voters, waits for this leader to collect the deadlines.
    wanted: Notify,
}

/// The arguments of `Command::ExpireLeases`, for each keyspace.
pub(crate) struct Expiry {
    pub term: u64,
    pub as_of: u64,
    pub ids: BTreeMap<Option<Address>, Vec<i64>>,
}

impl Lessor {
    /// The future does the work, and never ends.
    pub(crate) fn start(
        token: Token,
        node: Arc<dyn Node>,
        stores: Stores,
        capacity: Arc<Capacity>,
    ) -> (Arc<Self>, impl Future<Output = ()>) {
        let (queue, waiting) = mpsc::channel(renewal::BATCH_LEN_MAX);
        let table = Mutex::new(Table::new(Instant::now()));
        let lessor = Arc::new(Self {
            token,
            node,
            stores,
            capacity,
            table,
            queue,
            wanted: Notify::new(),
        });
        let weak = Arc::downgrade(&lessor);
        lessor.log().on_message_from(Box::new(move |from, request| {
            let lessor = weak.upgrade();
            Box::pin(async move { lessor?.serve(from, decode_exact(&request).ok()?).await })
        }));
        let weak = Arc::downgrade(&lessor);
        lessor.log().before_membership_step(Box::new(move || {
            let lessor = weak.upgrade();
            Box::pin(async move {
                if let Some(lessor) = lessor {
                    lessor.until_collected().await;
                }
            })
        }));
        (Arc::clone(&lessor), async move {
            let keep_time = async {
                loop {
                    drop(lessor.table());
                    sleep(CLOCK_POLL).await;
                }
            };
            tokio::join!(
                keep_time,
                lessor.keep_informed(),
                lessor.send_batches(waiting)
            );
        })
    }

    fn log(&self) -> &Log {
        &self.stores.shared
    }

    /// False while the feature level is too low for nodes to serve clients.
    fn is_active(&self) -> bool {
        self.log().feature_level() >= FeatureLevel::REQUIRED
    }

    /// The table, brought up to date with the time and the applied state.
    fn table(&self) -> MutexGuard<'_, Table> {
        // No client can renew a lease until the level has risen, so that time counts as an outage.
        let leader = self.node.leader().filter(|_| self.is_active());
        let mut table = self.table.lock().unwrap_or_else(PoisonError::into_inner);
        let raft = self.log().status();
        let contact_age_ms = leader.and_then(|it| {
            if it == self.token {
                raft.quorum_ack_age_ms
            } else {
                raft.append_age_ms
            }
        });
        table
            .clock
            .advance(Instant::now(), contact_age_ms.map(Duration::from_millis));
        self.log()
            .with_state(|state| table.follow(state, raft.electorate));
        table
    }

    pub(crate) fn lacks_deadlines(&self) -> bool {
        self.table().lacks_deadlines()
    }

    /// The current term, if this node leads it. Here each leader has its own, numbered by the index of its first entry.
    fn own_term(&self) -> Option<u64> {
        let (term, leader) = self
            .log()
            .with_state(|state| state.log.term.as_ref().map(|it| (it.index, it.leader)))?;
        (leader == self.token && self.node.leader() == Some(leader) && self.is_active())
            .then_some(term)
    }

    /// Succeeds if no later term had begun at the time of the call.
    async fn confirm(&self, term: u64) -> Option<()> {
        let began = Instant::now();
        let is_confirmed = self.log().read_barrier(None, TIMEOUT).await.is_ok();
        if !is_confirmed || began.elapsed() >= clock::SILENCE_MAX {
            // Keep-alives wait for the same confirmation.
            self.table().clock.grant_grace();
        }
        (is_confirmed && self.own_term() == Some(term)).then_some(())
    }

    /// Gives up on `work` as soon as the leader changes.
    pub(crate) async fn under_one_leader<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let leader = self.node.leader();
        let replaced = async {
            while self.node.leader().is_none_or(|it| Some(it) == leader) {
                sleep(LEADER_POLL).await;
            }
        };
        tokio::select! {
            biased;
            result = work => Some(result),
            () = replaced => None,
        }
    }

    /// Selects leases that are due, if this node leads. No keep-alive of this term renews them afterwards.
    pub(crate) async fn select_expired(&self) -> Option<Expiry> {
        let term = self.own_term().filter(|term| self.table().has_due(*term))?;
        // The holders may have been unable to renew.
        self.confirm(term).await?;
        let mut table = self.table();
        let ids = self
            .log()
            .with_state(|state| table.select_expired(term, state));
        Some(Expiry {
            term,
            as_of: table.applied,
            ids,
        })
    }

    pub(crate) async fn announce_capacity(&self, to: Token, bytes: u64) -> Option<()> {
        self.send(to, Request::Capacity(bytes)).await
    }

    pub(crate) async fn check_quotas(
        &self,
        to: Token,
        shared_bytes: u64,
        all_apps_bytes: u64,
    ) -> Option<Result<(), String>> {
        let request = Request::CheckQuotas {
            shared_bytes,
            all_apps_bytes,
        };
        self.send(to, request).await
    }

    async fn send<R: DeserializeOwned>(&self, to: Token, request: Request) -> Option<R> {
        let response = match to == self.token {
            true => self.serve(to, request).await?,
            false => {
                self.log()
                    .send_message(to, postcard::to_stdvec(&request).ok()?, TIMEOUT)
                    .await?
            }
        };
        decode_exact(&response).ok()
    }

    fn serve(
        &self,
        from: Token,
        request: Request,
    ) -> futures_util::future::BoxFuture<'_, Option<Vec<u8>>> {
        Box::pin(async move {
            match request {
                Request::Queries(queries) => postcard::to_stdvec(&self.answer(&queries).await?),
                Request::Renewed(keys) => {
                    self.table().renew(&keys);
                    Ok(Vec::new())
                }
                Request::Capacity(bytes) => {
                    self.capacity.record(from, bytes);
                    Ok(Vec::new())
                }
                Request::CheckQuotas {
                    shared_bytes,
                    all_apps_bytes,
                } => postcard::to_stdvec(&self.node.check_quotas(shared_bytes, all_apps_bytes)),
                Request::Deadlines {
                    source,
                    applied,
                    after,
                } => postcard::to_stdvec(&self.page(source, applied, after).await?),
            }
            .ok()
        })
    }
}

/// Whether `counts` holds for a majority of each set of voters.
fn is_quorum(voters: &[BTreeSet<Token>], counts: impl Fn(&Token) -> bool) -> bool {
    !voters.is_empty()
        && voters
            .iter()
            .all(|set| 2 * set.iter().filter(|it| counts(it)).count() > set.len())
}
