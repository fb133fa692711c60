//! Keeps a copy of the chain on each of several machines, so that it survives the loss of a minority of them.
//!
//! One replica, the primary, executes all requests, and the others forward theirs to it. The primary responds only when
//! a majority has its newest block, so no client sees a block that could be lost. There are no timers: a replica that
//! has a request and finds no primary asks the replica with the newest copy to become it. The election and the commit
//! rule are those of Viewstamped Replication (Liskov and Cowling, 2012). Members change one at a time, as in Raft.
//!
//! Replicas trust everyone who has the access key.

mod messages;
mod store;

use crate::{client, ledger, rpc};
use hyper::body::Bytes;
use messages::{Ballot, BlockId, Member, Outcome, Request, State, Work};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use store::Store;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, timeout, timeout_at};

/// Where a replica receives the others' messages, after the access key.
pub(crate) const PATH: &str = "/replica";
/// Maximum size of a message, in bytes. A whole chain of about 500,000 blocks fits.
pub(crate) const MESSAGE_LEN_MAX: usize = 64 << 20;

/// How long the search for a primary waits for a silent replica.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(500);
const MAJORITY_TIMEOUT: Duration = Duration::from_secs(2);
const FORWARD_TIMEOUT: Duration = Duration::from_secs(4);
/// A transfer to a slow replica continues for this long after a majority has replied.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a primary is assumed to stay one. Only a read can rely on this, and it is then at most this stale.
const CONFIRMED_FOR: Duration = Duration::from_secs(1);
/// A newcomer may know only one member, which forwards again.
const HOPS: u8 = 2;

/// Configuration of one replica.
pub struct ReplicaSettings {
    /// An existing directory for the replica's files.
    pub dir: PathBuf,
    /// The node number. The chain has at most one member for each.
    pub node: u64,
    /// The LAN address at which the others reach this replica.
    pub address: SocketAddr,
    /// The URL path that has the access key.
    pub key_path: String,
}

/// Why a replica has not become a member.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// A later attempt may succeed.
    #[error("the chain is unavailable: {0}")]
    Unavailable(#[from] io::Error),
    /// The member at this address is running, and has the same node number.
    #[error("the replica at {0} has the same node number")]
    NumberInUse(SocketAddr),
}

/// One machine's part of a replicated chain.
pub struct Replica {
    /// `None` once it is closed.
    store: Mutex<Option<Store>>,
    key_path: String,
    /// Addresses from discovery. They are asked too, because a member's address can change.
    discovered: Mutex<Vec<SocketAddr>>,
    /// The primary that the last search found, and when.
    primary: Mutex<Option<(SocketAddr, Instant)>>,
    /// The state that a majority last confirmed, and when. Its lock makes the primary do one thing at a time.
    committed: tokio::sync::Mutex<Committed>,
}

type Committed = Option<(State, Instant)>;

impl Replica {
    /// Opens or creates the replica's files. It blocks while it replays the journal.
    pub(crate) fn open(settings: ReplicaSettings) -> io::Result<Self> {
        let store = Store::open(
            &settings.dir,
            settings.node,
            settings.address,
            ledger::now(),
        )?;
        Ok(Self {
            store: Mutex::new(Some(store)),
            key_path: settings.key_path,
            discovered: Mutex::default(),
            primary: Mutex::default(),
            committed: tokio::sync::Mutex::default(),
        })
    }

    /// Releases the replica's files, after the change in progress.
    pub(crate) fn close(&self) {
        *lock(&self.store) = None;
    }

    /// Starts a new chain, with this replica as its only member. The replica's directory must be new.
    pub async fn bootstrap(self: &Arc<Self>) -> io::Result<()> {
        self.change(Store::bootstrap).await.map(drop)
    }

    /// Sets the addresses at which discovery currently sees other replicas of this chain.
    pub fn set_discovered(&self, addresses: Vec<SocketAddr>) {
        *lock(&self.discovered) = addresses;
    }

    /// Makes this replica a member, or updates its address. It replaces a member of the same node number that is down.
    pub async fn join(self: &Arc<Self>) -> Result<(), JoinError> {
        let me = self.state().await?.me;
        match self.route(Work::Join(me), HOPS).await? {
            Outcome::Joined => Ok(()),
            Outcome::NumberInUse(address) => Err(JoinError::NumberInUse(address)),
            Outcome::Rpc(_) => Err(io::Error::from(io::ErrorKind::InvalidData).into()),
        }
    }

    /// Has the primary execute a JSON-RPC request. After an error, a transaction may still be mined.
    pub(crate) async fn rpc(self: &Arc<Self>, body: &[u8]) -> io::Result<String> {
        let work = Work::Rpc(String::from_utf8_lossy(body).into_owned());
        match self.route(work, HOPS).await? {
            Outcome::Rpc(response) => Ok(response),
            Outcome::Joined | Outcome::NumberInUse(_) => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    /// Handles another replica's message, and returns the reply.
    pub(crate) async fn receive(self: &Arc<Self>, body: &[u8]) -> io::Result<String> {
        let state = match serde_json::from_slice(body)? {
            Request::State => self.state().await?,
            Request::Promise(ballot, position) => {
                self.change(move |it| it.promise(ballot, position)).await?
            }
            Request::Append(append) => self.change(move |it| it.append(&append)).await?,
            Request::Work { work, hops } => {
                return Ok(serde_json::to_string(
                    &self.route(work, hops.min(HOPS)).await?,
                )?);
            }
        };
        Ok(serde_json::to_string(&state)?)
    }

    /// Does the work here, or forwards it to the primary or to the replica that should become it.
    async fn route(self: &Arc<Self>, work: Work, hops: u8) -> io::Result<Outcome> {
        let own = self.state().await?;
        if own.is_primary {
            return self.execute(work, &[]).await;
        }
        // Forwarded work gets a new search, because the sender may know that the primary is gone.
        let recent =
            lock(&self.primary).filter(|(_, at)| hops == HOPS && at.elapsed() < CONFIRMED_FOR);
        if let Some((address, _)) = recent {
            match self.forward(address, work.clone(), hops).await {
                // That replica has stopped, and did not get the work.
                Err(why) if why.kind() == io::ErrorKind::ConnectionRefused => {}
                outcome => return outcome,
            }
        }
        let asks = self.addresses(&own).map(|it| self.ask(it, Request::State));
        let has_primary = |states: &[State]| states.iter().any(|it| it.is_primary);
        let states = gather(&own, asks, SEARCH_TIMEOUT, has_primary).await;
        let members = states.iter().filter(|it| it.is_member());
        let best = members.max_by_key(|it| (it.is_primary, it.position(), it.me.id));
        let best = best.ok_or_else(no_majority)?;
        *lock(&self.primary) = best.is_primary.then(|| (best.me.address, Instant::now()));
        match best.me.id == own.me.id {
            true => self.execute(work, &states).await,
            false => self.forward(best.me.address, work, hops).await,
        }
    }

    async fn forward(&self, to: SocketAddr, work: Work, hops: u8) -> io::Result<Outcome> {
        let hops = hops.checked_sub(1).ok_or_else(no_majority)?;
        timeout(FORWARD_TIMEOUT, self.ask(to, Request::Work { work, hops })).await?
    }

    /// Does the work as the primary. `states` are the replies of the search that chose this replica, if there was one.
    async fn execute(self: &Arc<Self>, work: Work, states: &[State]) -> io::Result<Outcome> {
        let mut committed = timeout(FORWARD_TIMEOUT, self.committed.lock()).await?;
        let own = self.state().await?;
        if !own.is_primary {
            self.elect(own, states).await?;
        }
        let outcome = match work {
            Work::Join(member) => self.admit(member, &mut committed).await?,
            Work::Rpc(body) => {
                let answer = move |store: &mut Store| {
                    let response =
                        store.extend(|it| rpc::answer(it, ledger::now(), body.as_bytes()))?;
                    Ok(response.map(|it| it.to_string()).unwrap_or_default())
                };
                Outcome::Rpc(self.with_store(answer).await?)
            }
        };
        self.commit(&mut committed).await?;
        Ok(outcome)
    }

    async fn elect(self: &Arc<Self>, own: State, states: &[State]) -> io::Result<()> {
        // A replica that is cut off must not raise its ballot, or it would depose the primary when it returns.
        if !own.has_majority(states, |_| true) {
            return Err(no_majority());
        }
        let ballot = Ballot {
            round: own.highest_promise(states).round + 1,
            id: own.me.id,
        };
        let position = own.position();
        let own = self.change(move |it| it.promise(ballot, position)).await?;
        let asks = self
            .addresses(&own)
            .map(|it| self.ask(it, Request::Promise(ballot, position)));
        let has_won = |states: &[State]| own.has_majority(states, |it| it.promised == ballot);
        if own.promised != ballot || !has_won(&gather(&own, asks, MAJORITY_TIMEOUT, has_won).await)
        {
            return Err(no_majority());
        }
        self.change(move |it| it.lead(ballot)).await.map(drop)
    }

    /// Waits until a majority has this replica's blocks and members. The primary resigns if that fails.
    async fn commit(self: &Arc<Self>, committed: &mut Committed) -> io::Result<()> {
        let own = self.state().await?;
        if !own.is_primary {
            return Err(no_majority());
        }
        let is_current = |(state, at): &(State, Instant)| {
            state.position() == own.position() && at.elapsed() < CONFIRMED_FOR
        };
        if committed.as_ref().is_some_and(is_current) {
            return Ok(());
        }
        let parent = committed.as_ref().map_or(own.head, |(state, _)| state.head);
        let pushes = self
            .addresses(&own)
            .map(|it| Arc::clone(self).push(it, parent));
        let is_stored = |states: &[State]| own.has_majority(states, |it| has_copied(it, &own));
        let started = Instant::now();
        if !is_stored(&gather(&own, pushes, MAJORITY_TIMEOUT, is_stored).await) {
            self.with_store(|it| {
                it.resign();
                Ok(())
            })
            .await?;
            return Err(no_majority());
        }
        *committed = Some((own, started));
        Ok(())
    }

    /// Adds a member once it has the chain. Each change is committed before the next, so that majorities overlap.
    async fn admit(
        self: &Arc<Self>,
        member: Member,
        committed: &mut Committed,
    ) -> io::Result<Outcome> {
        self.commit(committed).await?;
        let own = self.state().await?;
        let old = own.members.list.iter().find(|it| it.node == member.node);
        if old == Some(&member) {
            return Ok(Outcome::Joined);
        }
        let replaced = old.filter(|old| old.id != member.id);
        if let Some(old) = replaced {
            let ask = [self.ask(old.address, Request::State)];
            let is_running = |states: &[State]| states.iter().any(|it| it.me.id == old.id);
            if is_running(&gather(&own, ask, MAJORITY_TIMEOUT, is_running).await) {
                return Ok(Outcome::NumberInUse(old.address));
            }
        }
        let push = [Arc::clone(self).push(member.address, own.head)];
        let is_ready = |states: &[State]| {
            states
                .iter()
                .any(|it| it.me == member && has_copied(it, &own))
        };
        let states = gather(&own, push, MAJORITY_TIMEOUT, is_ready).await;
        if !is_ready(&states) {
            // A newcomer that has promised a failed candidate's higher ballot ignores this primary. Adopting that ballot
            // makes the next attempt elect a primary with a higher one.
            let highest = own.highest_promise(&states);
            self.change(move |it| it.promise(highest, own.position()))
                .await?;
            return Err(io::Error::other("the new replica has not copied the chain"));
        }
        if replaced.is_some() {
            self.change(move |it| it.set_member(member.node, None))
                .await?;
            self.commit(committed).await?;
        }
        self.change(move |it| it.set_member(member.node, Some(member)))
            .await?;
        Ok(Outcome::Joined)
    }

    /// Sends the blocks after `parent`. If the replica is elsewhere in the chain, its reply says what to send instead.
    async fn push(self: Arc<Self>, address: SocketAddr, parent: BlockId) -> io::Result<State> {
        let send = async |parent| {
            let append = self
                .with_store(move |it| it.append_after(parent).ok_or_else(no_majority))
                .await?;
            let (ballot, last) = (
                append.ballot,
                append.parent.number + append.records.len() as u64,
            );
            let reply: State = self.ask(address, Request::Append(append)).await?;
            let is_done =
                reply.promised > ballot || reply.accepted == ballot && reply.head.number >= last;
            io::Result::Ok((reply, is_done))
        };
        match send(parent).await? {
            (reply, true) => Ok(reply),
            (reply, false) => Ok(send(reply.head).await?.0),
        }
    }

    fn addresses(&self, own: &State) -> impl Iterator<Item = SocketAddr> + use<> {
        let members = own.members.list.iter().map(|it| it.address);
        let mut all: BTreeSet<_> = members.chain(lock(&self.discovered).clone()).collect();
        all.remove(&own.me.address);
        all.into_iter()
    }

    fn ask<T: DeserializeOwned>(
        &self,
        to: SocketAddr,
        request: Request,
    ) -> impl Future<Output = io::Result<T>> + use<T> {
        let path = format!("{}{PATH}", self.key_path);
        async move {
            let body = Bytes::from(serde_json::to_vec(&request)?);
            Ok(serde_json::from_slice(
                &client::post(to, &path, body).await?,
            )?)
        }
    }

    async fn state(self: &Arc<Self>) -> io::Result<State> {
        self.change(|_| Ok(())).await
    }

    /// Applies a change, and returns the state after it.
    async fn change(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Store) -> io::Result<()> + Send + 'static,
    ) -> io::Result<State> {
        self.with_store(|store| change(store).map(|()| store.state()))
            .await
    }

    /// Runs on a blocking thread, because the store syncs files and executes transactions.
    async fn with_store<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&mut Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let replica = Arc::clone(self);
        let run = move || {
            let mut store = replica.store.lock().ok();
            let store = store.as_mut().and_then(|it| it.as_mut());
            work(store.ok_or_else(|| io::Error::other("this replica has stopped"))?)
        };
        spawn_blocking(run).await?
    }
}

fn has_copied(replica: &State, primary: &State) -> bool {
    replica.promised == primary.accepted && replica.position() >= primary.position()
}

/// Returns `own` and the replies that arrive until there are enough, or `wait` is over. Late requests continue.
async fn gather(
    own: &State,
    requests: impl IntoIterator<Item: Future<Output = io::Result<State>> + Send + 'static>,
    wait: Duration,
    is_enough: impl Fn(&[State]) -> bool,
) -> Vec<State> {
    let deadline = Instant::now() + wait;
    let mut pending: JoinSet<_> = requests
        .into_iter()
        .map(|it| timeout(TRANSFER_TIMEOUT, it))
        .collect();
    let mut states = vec![own.clone()];
    while !is_enough(&states)
        && let Ok(Some(reply)) = timeout_at(deadline, pending.join_next()).await
    {
        if let Ok(Ok(Ok(state))) = reply {
            states.push(state);
        }
    }
    pending.detach_all();
    states
}

fn no_majority() -> io::Error {
    io::Error::other("no majority of its machines is reachable")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
