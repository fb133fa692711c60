//! The engine's requests on their way out. They name the office that the node claims; without a claim none leaves.
//! Counts votes that nobody asked for: the contract decides who is elected, so there must be none.

use crate::gate::{Gate, is_about_entries, lock};
use crate::install::{PIECE_LEN, Piece};
use crate::propose::{ProposeError, unavailable, unknown};
use crate::raft::{Types, Vote, outside};
use crate::request::{Answer, Ask, Request, decode, encode};
use crate::snapshot::{About, Snapshots, Text};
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
/// Entries have so long for their way and the other's disk. The engine proposes a part of its heartbeat, whatever their size, and sends the same ones again
/// when that is over: for ever, where a megabyte takes longer.
const ENTRIES_WITHIN: Duration = Duration::from_secs(2);
/// Whoever does not take a snapshot is offered it again: a newcomer, whom the others let in at this moment, soon; then each time after twice as long.
const STATE_AGAIN_MIN: Duration = Duration::from_millis(25);
const STATE_AGAIN_MAX: Duration = Duration::from_secs(1);
/// So long one snapshot is announced before the engine is asked again what the member needs.
const ANNOUNCED_MAX: Duration = Duration::from_secs(30);
/// A piece of a snapshot is there within this; the last one is installed then, too.
const PIECE_WITHIN: Duration = Duration::from_secs(30);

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
    /// Votes sent before this instant were asked for.
    pub asked_until: Mutex<Option<Instant>>,
    pub unasked: AtomicU64,
    pub round: Mutex<Round>,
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
        (self.raft_term, self.since) = (raft_term, Some(Instant::now()));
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

    async fn send(&self, to: Token, mut ask: Ask, ttl: Duration) -> Result<Answer, String> {
        // without room nobody leads: the others elect when they hear nothing
        let stopped = lock(&self.fault).clone();
        if let Some(why) = stopped.or_else(|| self.store.room().full()) {
            return Err(why);
        }
        let Some(office) = *lock(&self.office) else {
            return Err("this node is not the leader, so it sends no Raft requests".to_owned());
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
                let at = self.store.at(prev.index).map_err(|e| e.to_string())?;
                at.filter(|(id, _)| id == prev).map(|(_, hash)| hash)
            }
            _ => None,
        };
        let writes = matches!(&ask, Ask::Append(append) if !append.entries.is_empty());
        let answer = self.call(to, office, prev_hash, ask, ttl).await;
        if writes && answer.is_ok() {
            self.gate.dispute(to, false);
        }
        answer.map_err(|why| match why {
            Unanswered::Refused(why) | Unanswered::Lost(why) => why,
        })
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
            Unanswered::Refused(why) => unavailable(&why),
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
                false => Unanswered::Refused(e.why),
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
}

/// Makes links for the engine.
pub struct Wires(pub Arc<Outbound>);

impl RaftNetworkFactory<Types> for Wires {
    type Network = Wire;

    async fn new_client(&mut self, target: u64, _node: &EmptyNode) -> Wire {
        Wire {
            out: Arc::clone(&self.0),
            to: Token(target),
            state_again: STATE_AGAIN_MIN,
        }
    }
}

/// To one peer.
pub struct Wire {
    out: Arc<Outbound>,
    to: Token,
    /// After a snapshot that was not taken.
    state_again: Duration,
}

fn unreachable(why: String) -> RPCError<Types> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

impl Wire {
    async fn ask_vote(
        &self,
        ask: Ask,
        option: &RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        if !self.out.asked() {
            return Err(unreachable("this election was not requested".to_owned()));
        }
        match self.out.send(self.to, ask, option.soft_ttl()).await {
            Ok(Answer::Vote(answer)) => Ok(answer),
            Ok(_) => Err(unreachable(format!(
                "token {} sent an unexpected response to a vote request",
                self.to
            ))),
            Err(why) => Err(unreachable(why)),
        }
    }
}

impl Wire {
    /// The receiver's vote once the snapshot is installed. First it is told what comes, without any of it; then piece by piece.
    async fn send_state(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, Text>,
    ) -> Result<Vote, String> {
        let (last, text) = (snapshot.meta.last_log_id, snapshot.snapshot);
        let about = text.about(last);
        if let Err(why) = self.announce(vote, about).await {
            drop(text);
            self.wait_until_wanted(vote, about).await;
            return Err(why);
        }
        let sent = self.send_pieces(vote, about, text).await;
        if let Err(why) = &sent {
            self.rest(why).await;
        }
        sent
    }

    /// Upon an error the engine tries again at once. It reads the whole snapshot for that, and applies nothing meanwhile: a member that is dead would stop all
    /// clients again and again. So the engine hears of it when the member is ready, when there is a newer snapshot, or after [`ANNOUNCED_MAX`].
    async fn wait_until_wanted(&mut self, vote: Vote, about: About) {
        let since = Instant::now();
        loop {
            let newest = self.out.snapshots.last().map(|(last, _)| last);
            let is_over = outside(newest) != about.index || since.elapsed() >= ANNOUNCED_MAX;
            if is_over || self.announce(vote, about).await.is_ok() {
                return;
            }
        }
    }

    /// A refusal takes its time.
    async fn announce(&mut self, vote: Vote, about: About) -> Result<(), String> {
        let announced = self.send_piece(vote, about, 0, &[]).await;
        if let Err(why) = &announced {
            self.rest(why).await;
        }
        announced.map(drop)
    }

    async fn rest(&mut self, why: &str) {
        tracing::info!(to = %self.to, %why, "a member that needs a snapshot has not accepted it yet");
        tokio::time::sleep(self.state_again).await;
        self.state_again = STATE_AGAIN_MAX.min(self.state_again * 2);
    }

    async fn send_pieces(&self, vote: Vote, about: About, text: Text) -> Result<Vote, String> {
        let offsets = (0..).step_by(PIECE_LEN);
        for (offset, bytes) in offsets.zip(text.bytes.chunks(PIECE_LEN)) {
            if let Some(vote) = self.send_piece(vote, about, offset, bytes).await? {
                return Ok(vote);
            }
        }
        Err("the peer received every chunk but did not install the snapshot".to_owned())
    }

    /// The receiver's vote, if it has installed the snapshot.
    async fn send_piece(
        &self,
        vote: Vote,
        about: About,
        offset: u64,
        bytes: &[u8],
    ) -> Result<Option<Vote>, String> {
        let piece = Ask::Snapshot(Piece {
            vote,
            about,
            offset,
            bytes: bytes.to_vec(),
        });
        match self.out.send(self.to, piece, PIECE_WITHIN).await? {
            Answer::Installed(vote) => Ok(Some(vote)),
            Answer::Piece => Ok(None),
            _ => Err("the peer sent an unexpected response to a snapshot chunk".to_owned()),
        }
    }
}

impl RaftNetworkV2<Types> for Wire {
    type SnapshotData = Text;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let ttl = match rpc.entries.is_empty() {
            true => option.soft_ttl(),
            false => ENTRIES_WITHIN,
        };
        match self.out.send(self.to, Ask::Append(rpc), ttl).await {
            // the engine looks at a conflict once: one that comes before the readmission would never be repaired
            Ok(Answer::Append(_)) if lock(&self.out.readmitting).contains(&self.to) => Err(
                unreachable(format!("token {} is being readmitted", self.to)),
            ),
            Ok(Answer::Append(answer)) => Ok(answer),
            Ok(_) => Err(unreachable(format!(
                "token {} sent an unexpected response to an append request",
                self.to
            ))),
            Err(why) => Err(unreachable(why)),
        }
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        lock(&self.out.round).begin(rpc.vote.leader_id.term);
        self.ask_vote(Ask::Vote(rpc), &option).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        // a lease: from a granted pre-vote on for our own disk, and anew when the votes leave
        let (raft_term, time) = (rpc.vote.leader_id.term, option.hard_ttl());
        if lock(&self.out.round).is_spoilt_by(raft_term, time) {
            return Err(unreachable("a vote is in progress".to_owned()));
        }
        let answer = self.ask_vote(Ask::PreVote(rpc), &option).await?;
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
