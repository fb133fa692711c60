//! Sends Raft's requests to peers. Each request names the term that this node has claimed, and none is sent without a
//! claim. Vote requests that the node did not ask for are blocked and counted.

mod append;
mod snapshot;
mod unseated;
mod vote;
mod vote_round;

use super::Log;
use super::apply::{Applied, SnapshotData};
use super::barrier::Barrier;
use super::extra_vote::{Phase, Votes};
use super::pacing::Pacer;
use super::peers::Peers;
use super::pins::Pins;
use super::restriction::Restriction;
use super::types::{RaftVote, Types};
use crate::confidence::Confidence;
use crate::fencing::{Fence, is_about_entries};
use crate::format::entry::ENTRY_LEN_MAX;
use crate::format::level::FeatureLevel;
use crate::format::rpc::{AppendResponse, Request, Response, Rpc, decode, encode};
use crate::format::types::LogId;
use crate::snapshot::Snapshots;
use crate::storage::{LogStore, damaged};
use crate::util::{lock, read};
use append::{Pipeline, Progress};
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend};
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_wire::{Hash, Term, Token};
use tokio::time::Instant;
use vote_round::Round;

/// A peer that refused or did not answer is asked again after this.
const BACKOFF: Duration = Duration::from_millis(50);
/// The slowest link that chunk timeouts allow for: 128 kbit/s.
const BYTES_PER_MS_MIN: usize = 16;

/// A link gives up on a message after this long, so the largest entry needs 1 Mbit/s.
const TRANSFER_MAX: Duration = Duration::from_secs(20);

/// Carries requests to a member over an authenticated link.
pub trait Transport: Send + Sync + 'static {
    /// Sends a request and returns its response, or an error at the deadline.
    fn call(
        &self,
        to: Token,
        request: Vec<u8>,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Vec<u8>, TransportError>>;
}

/// A request got no response.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{why}")]
pub struct TransportError {
    why: String,
    /// The request may have arrived.
    left: bool,
}

impl TransportError {
    /// An error after which the request may or may not have arrived.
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

/// The state that all outgoing connections of a log share.
pub(super) struct Outbound {
    pub transport: Arc<dyn Transport>,
    pub fence: Arc<Fence>,
    pub store: LogStore,
    pub snapshots: Arc<Snapshots>,
    pub applied: Arc<Applied>,
    /// The term and block that this node's Raft requests name.
    pub leadership: Mutex<Option<(Term, u64)>>,
    /// Why this node has stopped taking part.
    pub fault: Mutex<Option<String>>,
    pub confidence: Mutex<Confidence>,
    /// Vote requests may be sent until this instant.
    pub asked_until: Mutex<Option<Instant>>,
    pub unasked: AtomicU64,
    pub round: Mutex<Round>,
    pub barrier: Barrier,
    pub votes: Votes,
    pub restriction: Restriction,
    /// Each snapshot transfer holds a clone while its receiver accepts it.
    pub accepted_transfers: Arc<()>,
    pub peers: Peers,
    /// As in [`crate::Settings`].
    pub heartbeat: Duration,
    pub lease: Duration,
    /// One for each [`crate::Log::readmit`] that Raft has not heard of yet.
    pub readmitting: Mutex<Vec<Token>>,
    pub pins: Pins,
    pub seated_match: unseated::SeatedMatch,
    /// The level never falls, so this spares each write the lock that apply holds.
    pub is_at_latest_level: AtomicBool,
    /// The newest entry's commit notice may wait. See [`crate::Batchable::DELAYS_COMMIT_NOTICE`].
    pub delays_notice: AtomicBool,
}

impl Outbound {
    /// As [`Log::feature_level`].
    pub(super) fn level(&self) -> FeatureLevel {
        if self.is_at_latest_level.load(Ordering::Relaxed) {
            return FeatureLevel::LATEST;
        }
        let level = read(&self.applied.state).log.level;
        if level == FeatureLevel::LATEST {
            self.is_at_latest_level.store(true, Ordering::Relaxed);
        }
        level
    }

    /// Whether a bootstrap or a campaign has asked for Raft's current election.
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
    pub(super) fn two_rounds(&self) -> Duration {
        self.lease + 2 * self.peers.longest_round_trip()
    }

    /// Deadline for a paced chunk, which the link has been seen to carry quickly.
    pub(super) fn chunk_timeout(&self, to: Token, len: usize) -> Duration {
        let transfer_ms = len.min(ENTRY_LEN_MAX) / BYTES_PER_MS_MIN;
        self.peers.timeout(to.0) + Duration::from_millis(transfer_ms as u64)
    }

    /// Deadline for a single entry, which cannot be split to suit the link.
    fn entry_timeout(&self, to: Token, len: usize) -> Duration {
        let transfer = Duration::from_millis((len / BYTES_PER_MS_MIN) as u64);
        self.peers.timeout(to.0) + transfer.min(TRANSFER_MAX)
    }

    async fn send(&self, to: Token, mut rpc: Rpc, ttl: Duration) -> Result<Response, CallError> {
        let mut prev_hash = None;
        if let Rpc::Append(append) = &mut rpc {
            // If the previous entry is compacted here, a heartbeat names none.
            if append.entries.is_empty() && append.prev_log_id < self.store.purged() {
                append.prev_log_id = None;
            }
            prev_hash = self.hash_of(append.prev_log_id, ttl).await?;
        }
        self.send_with_hash(to, prev_hash, rpc, ttl).await
    }

    /// The chain hash of an entry, if this log has it.
    async fn hash_of(&self, id: Option<LogId>, ttl: Duration) -> Result<Option<Hash>, CallError> {
        let Some(id) = id else { return Ok(None) };
        let at = tokio::time::timeout(ttl, self.store.id_at(id.index)).await;
        let at = at.map_err(std::io::Error::from).flatten();
        let at = at.map_err(|why| CallError::Refused(why.to_string()))?;
        Ok(at.filter(|(found, _)| *found == id).map(|(_, hash)| hash))
    }

    async fn send_with_hash(
        &self,
        to: Token,
        prev_hash: Option<Hash>,
        rpc: Rpc,
        ttl: Duration,
    ) -> Result<Response, CallError> {
        // A leader with a full disk goes silent, so that the others elect a new one.
        let stopped = lock(&self.fault).clone();
        if let Some(why) = stopped.or_else(|| self.store.space().full()) {
            return Err(CallError::Refused(why));
        }
        let Some(leadership) = *lock(&self.leadership) else {
            let why = "this node is not the leader, so it sends no Raft requests";
            return Err(CallError::Refused(why.to_owned()));
        };
        let writes = matches!(&rpc, Rpc::Append(append) if !append.entries.is_empty());
        let is_small = !writes && !matches!(&rpc, Rpc::Snapshot(_));
        let (raft_term, sent) = (Barrier::raft_term_of(&rpc), Instant::now());
        let origin = self.restriction.origin(&rpc, leadership.0);
        let counts = || match self.restriction.excludes(to, origin) {
            true => Err(CallError::Refused(format!(
                "token {to} is not listed in the window"
            ))),
            false if raft_term.is_some_and(|it| self.votes.has_abandoned(it)) => Err(
                CallError::Refused("a reorganisation has ended this Raft term".to_owned()),
            ),
            false => Ok(()),
        };
        counts()?;
        let answer = self.call(to, leadership, prev_hash, rpc, ttl).await?;
        // The link may have reached a new session meanwhile.
        counts()?;
        // A conflict may only mean that the peer has refused the append before this one.
        if writes && matches!(answer, Response::Append(AppendResponse::Success)) {
            self.fence.dispute(to, false);
        }
        if is_small {
            self.peers.sample(to.0, sent.elapsed(), Instant::now());
            self.store
                .timings()
                .round_trips
                .entry(to)
                .or_default()
                .record(sent.elapsed());
        }
        if let Some(raft_term) = raft_term.filter(|_| Barrier::is_acceptance(&answer))
            && !self.barrier.pass(to, leadership.0, raft_term, ttl).await
        {
            let why = "a voter that this cold start needs has not answered";
            return Err(CallError::Refused(why.to_owned()));
        }
        Ok(answer)
    }

    /// Sends a request to the leader of the highest known term.
    pub(super) async fn call_leader(&self, rpc: Rpc, ttl: Duration) -> Result<Response, CallError> {
        if let Some(why) = lock(&self.fault).clone() {
            return Err(CallError::Unsent(why));
        }
        let (term, leader, block) = self.fence.read(|s| (s.term, s.leader, s.block));
        let leader = leader.filter(|it| lock(&self.confidence).may_forward_to(*it));
        let leader = leader.ok_or_else(|| CallError::Unsent("there is no leader".to_owned()))?;
        self.call(leader, (term, block), None, rpc, ttl).await
    }

    /// Sends one request to a member.
    pub(super) async fn call(
        &self,
        to: Token,
        leadership: (Term, u64),
        prev_hash: Option<Hash>,
        rpc: Rpc,
        ttl: Duration,
    ) -> Result<Response, CallError> {
        let request = self.request(leadership, prev_hash, rpc);
        let sent = self.transport.call(to, request, ttl).await;
        if sent.is_err() {
            *self.store.timings().failures.entry(to).or_default() += 1;
        }
        let bytes = sent.map_err(|e| match e.left {
            true => CallError::Lost(e.why),
            false => CallError::Unsent(e.why),
        })?;
        let nonsense = |e| CallError::Lost(format!("token {to} sent a malformed response: {e}"));
        let answer = decode::<Response>(&bytes).map_err(nonsense)?;
        if let Response::Refused {
            reason,
            why,
            deposed,
        } = &answer
        {
            if let Some((term, _)) = deposed {
                self.fence.heard(*term);
            }
            if is_about_entries(reason) {
                self.fence.dispute(to, true);
            }
            let reported = format!("token {to} refused ({reason}): {why}");
            return Err(match reason.as_str() {
                "unknown" => CallError::Lost(reported),
                _ => CallError::Refused(reported),
            });
        }
        Ok(answer)
    }

    pub(super) fn request(
        &self,
        (term, block): (Term, u64),
        prev_hash: Option<Hash>,
        rpc: Rpc,
    ) -> Vec<u8> {
        encode(&Request {
            term,
            block,
            log_id: self.applied.log_id.get().copied(),
            prev_hash,
            rpc,
        })
    }
}

impl Log {
    /// Whether the peer responds over its link in time. A refusal is a response too.
    pub async fn reaches(&self, peer: Token, deadline: Duration) -> bool {
        let out = &self.0.out;
        let leadership = out.fence.read(|state| (state.term, state.block));
        let request = out.request(leadership, None, Rpc::SnapshotAt(0));
        out.transport.call(peer, request, deadline).await.is_ok()
    }
}

/// Why a call has no usable response.
pub(super) enum CallError {
    /// Nothing was done.
    Refused(String),
    /// Nobody knows whether it was done.
    Lost(String),
    /// There was no connection, so nothing was done.
    Unsent(String),
}

impl CallError {
    pub(super) fn into_reason(self) -> String {
        match self {
            Self::Refused(why) | Self::Lost(why) | Self::Unsent(why) => why,
        }
    }
}

/// Creates Raft's connections.
pub(super) struct Network(pub Arc<Outbound>);

impl RaftNetworkFactory<Types> for Network {
    type Network = Connection;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Connection {
        Connection {
            out: Arc::clone(&self.0),
            to: Token(target),
            retries: snapshot::Retries::default(),
            pacer: Pacer::default(),
        }
    }
}

/// Raft's connection to one peer.
pub(super) struct Connection {
    out: Arc<Outbound>,
    to: Token,
    retries: snapshot::Retries,
    pacer: Pacer,
}

fn unreachable(why: String) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

type Appended = Result<AppendResult<Types>, RPCError<Types>>;

fn appended(progress: Result<Progress, CallError>) -> Appended {
    match progress {
        Ok(Progress::Matched(last)) => Ok(Ok(last.map(Into::into))),
        Ok(Progress::Conflict(prev)) => Ok(Err(AppendError::Conflict {
            log_id: prev.into(),
            hint: None,
        })),
        Ok(Progress::HigherVote(vote)) => Ok(Err(AppendError::HigherVote(vote.into()))),
        Err(why) => Err(unreachable(why.into_reason())),
    }
}

impl RaftNetworkV2<Types> for Connection {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        _rpc: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> Appended {
        // openraft calls this only from its own `stream_append`.
        Err(unreachable("appends are sent as a stream".to_owned()))
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, Appended>, RPCError<Types>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let input = input.map(Into::into).boxed();
        let pipeline = Pipeline::new(&self.out, self.to, &mut self.pacer, input);
        let output = stream::unfold(Some(pipeline), |pipeline| async move {
            let mut pipeline = pipeline?;
            let appended = appended(pipeline.next().await?);
            let rest = matches!(appended, Ok(Ok(_))).then_some(pipeline);
            Some((appended, rest))
        });
        Box::pin(std::future::ready(Ok(output.boxed())))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        lock(&self.out.round).begin(rpc.vote.leader_id.term);
        let answer = self.ask_vote(Phase::Vote, rpc.into()).await;
        answer.map(Into::into).map_err(unreachable)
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
        let answer = self.ask_vote(Phase::PreVote, rpc.into()).await;
        let answer: VoteResponse<Types> = answer.map_err(unreachable)?.into();
        if answer.vote_granted {
            lock(&self.out.round).begin(raft_term);
        }
        Ok(answer)
    }

    async fn full_snapshot(
        &mut self,
        vote: RaftVote,
        snapshot: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        let sent = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            sent = self.send_snapshot(vote.into(), Arc::clone(&snapshot.snapshot.file)) => sent,
        };
        match sent {
            Ok(vote) => Ok(SnapshotResponse::new(vote.into())),
            Err(snapshot::Failure::Peer(why)) => Err(Unreachable::from_string(why).into()),
            Err(snapshot::Failure::Disk(why)) => {
                lock(&self.out.snapshots.signatures).release_damaged(&snapshot.snapshot.file);
                let why = damaged(self.out.snapshots.path(), why.to_string());
                self.out.store.report_damage(&why);
                tokio::time::sleep(snapshot::RETRY_MAX).await;
                Err(Unreachable::from_string(why).into())
            }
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
