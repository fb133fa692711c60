//! The engine's requests on their way out. They name the office that the node claims; without a claim none leaves.
//! Counts votes that nobody asked for: the contract decides who is elected, so there must be none.

mod append;
mod snapshot;

use crate::barrier::Barrier;
use crate::entry::ENTRY_LEN_MAX;
use crate::gate::{Gate, is_about_entries, lock};
use crate::pacing::Pacer;
use crate::peers::Peers;
use crate::propose::{ProposeError, unavailable, unknown};
use crate::raft::{Types, Vote};
use crate::request::{Answer, Ask, Request, decode, encode};
use crate::snapshot::{Snapshots, Text};
use crate::state::State;
use crate::store::Store;
use futures_util::future::BoxFuture;
use openraft::alias::SnapshotOf;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend};
use std::future::Future;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::{Duration, Instant};
use synod_wire::{Hash, Term, Token};

/// A peer that refused or did not answer is asked again after this.
const BACKOFF: Duration = Duration::from_millis(50);
/// The slowest link that chunk timeouts allow for: 128 kbit/s.
const BYTES_PER_MS_MIN: usize = 16;

/// Carries bytes to a member over its link.
pub trait Courier: Send + Sync + 'static {
    /// One request, one answer, or an error at the deadline.
    fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, CourierError>>;
}

/// A request did not get its answer.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub struct CourierError {
    why: String,
    /// The request may have arrived.
    left: bool,
}

impl CourierError {
    /// In words. Nobody knows whether the request arrived.
    pub fn new(why: impl Into<String>) -> Self {
        let (why, left) = (why.into(), true);
        Self { why, left }
    }

    /// The request never left this machine.
    pub fn unsent(why: impl Into<String>) -> Self {
        let (why, left) = (why.into(), false);
        Self { why, left }
    }
}

/// What all outgoing links of one engine share.
pub struct Outbound {
    pub courier: Arc<dyn Courier>,
    pub gate: Arc<Gate>,
    pub store: Store,
    pub snapshots: Arc<Snapshots>,
    pub state: Arc<RwLock<State>>,
    /// Which log, once known; beside the state, which is busy while much is applied.
    pub log_id: Arc<OnceLock<Hash>>,
    /// Term and block that our requests name.
    pub office: Mutex<Option<(Term, u64)>>,
    /// Why we stopped taking part.
    pub fault: Mutex<Option<String>>,
    /// Wakes [`crate::Changes`].
    pub events: tokio::sync::watch::Sender<()>,
    /// Votes sent before this instant were asked for.
    pub asked_until: Mutex<Option<Instant>>,
    pub unasked: AtomicU64,
    pub round: Mutex<Round>,
    pub barrier: Barrier,
    pub peers: Peers,
    /// As in [`crate::Settings`].
    pub heartbeat: Duration,
    pub lease: Duration,
    /// One for each [`crate::Engine::readmit`] that the engine has not heard of yet.
    pub readmitting: Mutex<Vec<Token>>,
}

/// Our newest election in the engine. It is asked for again and again, and would begin the next one while votes are on their way; answers to a pre-vote
/// wait for no disk, so they come first, and the votes count no more. Far apart or on slow disks that may go on and on.
#[derive(Default)]
pub struct Round {
    raft_term: u64,
    since: Option<Instant>,
}

impl Round {
    /// Votes for this Raft term are asked for, or are about to be.
    fn begin(&mut self, raft_term: u64) {
        if raft_term >= self.raft_term {
            (self.raft_term, self.since) = (raft_term, Some(Instant::now()));
        }
    }

    /// Would a pre-vote for this Raft term end it before it has had so much time?
    fn is_spoilt_by(&self, raft_term: u64, time: Duration) -> bool {
        raft_term > self.raft_term && self.since.is_some_and(|since| since.elapsed() < time)
    }
}

impl Outbound {
    /// Is the engine's election one that birth or seek asked for?
    fn asked(&self) -> bool {
        let asked = lock(&self.asked_until).is_some_and(|until| Instant::now() < until);
        if !asked {
            self.unasked.fetch_add(1, Ordering::Relaxed);
            tracing::error!(
                "Raft started an election on its own; the vote request was not sent. Please report this bug"
            );
        }
        asked
    }

    /// Time for the heartbeat in flight and the next one to be answered by every live peer.
    pub fn two_rounds(&self) -> Duration {
        self.lease + 2 * self.peers.longest_round_trip()
    }

    /// Deadline for a paced chunk. Only a single entry can be larger than the link has been seen to carry quickly.
    pub fn chunk_timeout(&self, to: Token, len: usize) -> Duration {
        let transfer_ms = len.min(ENTRY_LEN_MAX) / BYTES_PER_MS_MIN;
        self.peers.timeout(to.0) + Duration::from_millis(transfer_ms as u64)
    }

    async fn send(&self, to: Token, mut ask: Ask, ttl: Duration) -> Result<Answer, Unanswered> {
        // without room nobody leads: the others elect when they hear nothing
        let stopped = lock(&self.fault).clone();
        if let Some(why) = stopped.or_else(|| self.store.room().full()) {
            return Err(Unanswered::Refused(why));
        }
        let Some(office) = *lock(&self.office) else {
            let why = "this node is not the leader, so it sends no Raft requests";
            return Err(Unanswered::Refused(why.to_owned()));
        };
        // a heartbeat to a member that lacks what is gone here names nothing: the member has what it has
        if let Ask::Append(append) = &mut ask
            && append.entries.is_empty()
            && append.prev_log_id < self.store.purged()
        {
            append.prev_log_id = None;
        }
        let prev_hash = match &ask {
            Ask::Append(AppendEntriesRequest {
                prev_log_id: Some(prev),
                ..
            }) => {
                let at = tokio::time::timeout(ttl, self.store.id_at(prev.index)).await;
                let at = at.map_err(std::io::Error::from).flatten();
                let at = at.map_err(|why| Unanswered::Refused(why.to_string()))?;
                at.filter(|(id, _)| id == prev).map(|(_, hash)| hash)
            }
            _ => None,
        };
        let writes = matches!(&ask, Ask::Append(append) if !append.entries.is_empty());
        let is_small = !writes && !matches!(&ask, Ask::Snapshot(_));
        let (raft_term, sent) = (Barrier::raft_term_of(&ask), Instant::now());
        let answer = self.call(to, office, prev_hash, ask, ttl).await?;
        if writes {
            self.gate.dispute(to, false);
        }
        if is_small {
            self.peers.sample(to.0, sent.elapsed(), Instant::now());
        }
        if let Some(raft_term) = raft_term.filter(|_| Barrier::is_acceptance(&answer))
            && !self.barrier.pass(to, office.0, raft_term, ttl).await
        {
            let why = "a voter that this cold start needs has not answered";
            return Err(Unanswered::Refused(why.to_owned()));
        }
        Ok(answer)
    }

    /// As a member, of whoever leads by the highest term known here.
    pub async fn ask_leader(&self, ask: Ask, ttl: Duration) -> Result<Answer, ProposeError> {
        if let Some(why) = lock(&self.fault).clone() {
            return Err(unavailable(&why));
        }
        let (term, leader, block) = self.gate.read(|s| (s.term, s.leader, s.block));
        let Some(leader) = leader else {
            return Err(unavailable("there is no leader"));
        };
        let writes = matches!(ask, Ask::Add(_) | Ask::AddTraced(..));
        let answer = self.call(leader, (term, block), None, ask, ttl).await;
        answer.map_err(|why| match why {
            Unanswered::Refused(why) | Unanswered::Unsent(why) => unavailable(&why),
            Unanswered::Lost(why) if writes => unknown(&why),
            Unanswered::Lost(why) => unavailable(&why),
        })
    }

    /// One request to one member, in our own name.
    pub async fn call(
        &self,
        to: Token,
        (term, block): (Term, u64),
        prev_hash: Option<Hash>,
        ask: Ask,
        ttl: Duration,
    ) -> Result<Answer, Unanswered> {
        let request = Request {
            term,
            block,
            log_id: self.log_id.get().copied(),
            prev_hash,
            ask,
        };
        let bytes = self
            .courier
            .call(to, encode(&request), ttl)
            .await
            .map_err(|e| match e.left {
                true => Unanswered::Lost(e.why),
                false => Unanswered::Unsent(e.why),
            })?;
        let nonsense = |e| Unanswered::Lost(format!("token {to} sent a malformed response: {e}"));
        let answer = decode::<Answer>(&bytes).map_err(nonsense)?;
        if let Answer::Refused {
            reason,
            why,
            deposed,
        } = &answer
        {
            if let Some((term, _)) = deposed {
                self.gate.heard(*term);
            }
            if is_about_entries(reason) {
                self.gate.dispute(to, true);
            }
            let said = format!("token {to} refused ({reason}): {why}");
            return Err(match reason.as_str() {
                "unknown" => Unanswered::Lost(said),
                _ => Unanswered::Refused(said),
            });
        }
        Ok(answer)
    }
}

/// Why there is no answer to go on with.
pub enum Unanswered {
    /// Nothing was done.
    Refused(String),
    /// Nobody knows whether it was done.
    Lost(String),
    /// There was no connection, so nothing was done.
    Unsent(String),
}

impl Unanswered {
    pub fn into_reason(self) -> String {
        match self {
            Self::Refused(why) | Self::Lost(why) | Self::Unsent(why) => why,
        }
    }
}

/// Makes links for the engine.
pub struct Wires(pub Arc<Outbound>);

impl RaftNetworkFactory<Types> for Wires {
    type Network = Wire;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Wire {
        Wire {
            out: Arc::clone(&self.0),
            to: Token(target),
            state_again: snapshot::STATE_AGAIN_MIN,
            pacer: Pacer::default(),
        }
    }
}

/// To one peer.
pub struct Wire {
    out: Arc<Outbound>,
    to: Token,
    /// After a snapshot that was not taken.
    state_again: Duration,
    pacer: Pacer,
}

fn unreachable(why: String) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

impl Wire {
    async fn ask_vote(&self, ask: Ask) -> Result<VoteResponse<Types>, RPCError<Types>> {
        if !self.out.asked() {
            return Err(unreachable("this election was not requested".to_owned()));
        }
        let timeout = self.out.peers.timeout(self.to.0);
        match self.out.send(self.to, ask, timeout).await {
            // A late pre-vote must not raise the Raft term of a node that has been replaced meanwhile.
            Ok(_) if lock(&self.out.office).is_none() => Err(unreachable(
                "this node is no longer the elected leader".to_owned(),
            )),
            Ok(Answer::Vote(answer)) => Ok(answer),
            Ok(_) => Err(unreachable(format!(
                "token {} sent an unexpected response to a vote request",
                self.to
            ))),
            Err(why) => Err(unreachable(why.into_reason())),
        }
    }
}

impl RaftNetworkV2<Types> for Wire {
    type SnapshotData = Text;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let response = match rpc.entries.is_empty() {
            true => self.send_heartbeat(rpc).await,
            false => self.send_entries(rpc).await,
        };
        response.map_err(|why| unreachable(why.into_reason()))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        lock(&self.out.round).begin(rpc.vote.leader_id.term);
        self.ask_vote(Ask::Vote(rpc)).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        // The time runs from a granted pre-vote, for this node's fsync, and again when the vote requests leave.
        let time = self.out.lease + self.out.peers.longest_round_trip();
        let raft_term = rpc.vote.leader_id.term;
        if lock(&self.out.round).is_spoilt_by(raft_term, time) {
            return Err(unreachable("a vote is in progress".to_owned()));
        }
        let answer = self.ask_vote(Ask::PreVote(rpc)).await?;
        if answer.vote_granted {
            lock(&self.out.round).begin(raft_term);
        }
        Ok(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, Text>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = self.send_state(vote, snapshot) => sent.map(SnapshotResponse::new).map_err(|why| {
                StreamingError::Unreachable(Unreachable::from_string(why))
            }),
        }
    }

    async fn transfer_leader(
        &mut self,
        _req: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        Err(unreachable(
            "Raft leadership transfer is not supported".to_owned(),
        ))
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(std::iter::repeat(BACKOFF)))
    }
}
