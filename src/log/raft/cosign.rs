//! Collects the voters' signatures of a checkpoint, on demand and outside the write path.
//!
//! One background task runs the rounds, so callers share them, and a caller that gives up does not cancel one. A round
//! asks for the newest entry that this node has applied, and ends at a majority.

use super::{Inner, Log};
use crate::format::rpc::{Cosignature, Response, Rpc};
use crate::operations::error::OperationError;
use crate::operations::recorder::OperationId;
use crate::runtime;
use crate::util::lock;
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_proof::{Checkpoint, ProvenOperation, Signature, SignedCheckpoint, SignedNote, Voter};
use synod_wire::Token;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

/// The first pause after a failed round. It doubles each time.
const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(250);
/// The result of a round for a note, good or bad, is reused for this long.
const NOTE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a round waits for more than a majority, as a note and strict signing want. A note's reader may know only some
/// of the keys.
const GRACE: Duration = Duration::from_millis(100);
/// How long the voters beyond a checkpoint's majority have to sign it, for a caller that does not count some signers.
const FURTHER_DEADLINE: Duration = Duration::from_secs(2);

/// Why there is no checkpoint or proof.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// The cluster is at feature level 1.
    #[error("checkpoints need feature level 2. Run `synod upgrade`")]
    Level,
    /// No majority has signed in time, or this node is behind or has stopped. A retry may succeed.
    #[error("no signed checkpoint: {0}")]
    Unavailable(String),
    /// There is a checkpoint, but this node cannot prove the operation.
    #[error(transparent)]
    Operation(#[from] OperationError),
}

fn unavailable(why: impl ToString) -> CheckpointError {
    CheckpointError::Unavailable(why.to_string())
}

/// Totals of the rounds that this node has run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckpointStats {
    /// The number of rounds.
    pub rounds: u64,
    /// Those that ended without a majority.
    pub failures: u64,
    /// The size of the newest signed checkpoint, or 0.
    pub size: u64,
    /// The index of the newest snapshot that this node keeps with the signatures of a majority, or 0.
    pub snapshot_index: u64,
}

type Latest = Option<Arc<SignedCheckpoint>>;
type Noted = Result<Arc<SignedNote>, CheckpointError>;

#[derive(Default)]
pub(super) struct Collector {
    /// Each waiting caller holds a receiver.
    latest: watch::Sender<Latest>,
    /// The largest size that a caller has asked for. This node has applied it.
    wanted: AtomicU64,
    wake: Arc<Notify>,
    /// One request to each voter is in flight at most, so that a slow one's link stays free for Raft.
    permits: Mutex<BTreeMap<Token, Arc<Semaphore>>>,
    rounds: AtomicU64,
    failures: AtomicU64,
    /// Why the last round failed, if it did.
    failure: Mutex<Option<String>>,
    note: Arc<tokio::sync::Mutex<Option<(Instant, Noted)>>>,
}

fn size_of(latest: &Latest) -> u64 {
    latest.as_ref().map_or(0, |it| it.checkpoint.size)
}

impl Log {
    /// A checkpoint of at least `min_size` entries that a majority of its voters has signed. Any node can collect one.
    /// An earlier one is reused while its voters, cold starts and recoveries are the current ones.
    pub fn checkpoint(
        &self,
        min_size: u64,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Arc<SignedCheckpoint>, CheckpointError>> {
        Box::pin(async move {
            let (log, collector, began) = (&self.0, &self.0.collector, Instant::now());
            let applied = self.wait_applied(min_size, deadline).await;
            applied.map_err(unavailable)?;
            let recent = &log.out.applied.checkpoints;
            let epoch = lock(recent).newest().map(|it| it.epoch.first.size);
            let min_size = min_size.max(epoch.ok_or(CheckpointError::Level)?);
            let mut latest = collector.latest.subscribe();
            if size_of(&latest.borrow()) < min_size {
                log.ensure_running().map_err(unavailable)?;
                collector.wanted.fetch_max(min_size, Ordering::SeqCst);
                collector.wake.notify_one();
                // Voters sign only what they have applied, and a heartbeat carries the commit index.
                if log.out.delays_notice.swap(false, Ordering::Relaxed) {
                    log.raft.trigger().heartbeat().await.ok();
                }
            }
            let signed = latest.wait_for(|latest| size_of(latest) >= min_size);
            let signed = timeout(deadline.saturating_sub(began.elapsed()), signed).await;
            let signed = signed.ok().and_then(|it| Latest::clone(&*it.ok()?));
            signed.ok_or_else(|| {
                let silent = || format!("no majority signed within {} ms", deadline.as_millis());
                unavailable(lock(&collector.failure).clone().unwrap_or_else(silent))
            })
        })
    }

    /// Adds signatures until a majority of the voters has signed besides `skipped`, or no other voter can. A client may
    /// not accept a voter's processor yet, and that voter may always be among the first to sign.
    pub async fn signed_besides(
        &self,
        mut signed: Arc<SignedCheckpoint>,
        skipped: &[Token],
    ) -> Arc<SignedCheckpoint> {
        let (checkpoint, wanted) = (
            signed.checkpoint,
            self.0.signatures_wanted(signed.voters.len()),
        );
        let signers = Vec::from_iter(signed.signatures.iter().map(|it| it.token));
        let mut count = signers.iter().filter(|it| !skipped.contains(it)).count();
        let mut answers = FuturesUnordered::new();
        for &voter in &signed.voters {
            if !skipped.contains(&voter.token) && !signers.contains(&voter.token) {
                answers.push(async move {
                    (voter, self.0.ask(voter.token, checkpoint.size, false).await)
                });
            }
        }
        let deadline = Instant::now() + FURTHER_DEADLINE;
        while count < wanted
            && let Ok(Some((voter, answer))) = timeout_at(deadline, answers.next()).await
        {
            if let Some(answer) = answer
                .ok()
                .filter(|it| is_valid(it, &checkpoint, &voter, false))
            {
                let (token, signature) = (voter.token, answer.signature.into());
                let signatures = &mut Arc::make_mut(&mut signed).signatures;
                let at = signatures.partition_point(|it| it.token < token);
                signatures.insert(at, Signature { token, signature });
                count += 1;
            }
        }
        signed
    }

    /// An operation with its proof under a signed checkpoint.
    pub async fn proven(
        &self,
        id: OperationId,
        deadline: Duration,
    ) -> Result<ProvenOperation, CheckpointError> {
        let signed = self.checkpoint(id.index, deadline).await?;
        let signed = self.signed_besides(signed, &[]).await;
        let (operation, inclusion) = self.prove_operation(id, signed.checkpoint.size).await?;
        Ok(ProvenOperation {
            operation,
            inclusion,
            signed: Arc::unwrap_or_clone(signed),
        })
    }

    /// A checkpoint of this node's applied entries as a C2SP note. It may be a second old, so that callers cannot force
    /// the voters to sign more often.
    pub fn checkpoint_note(
        &self,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<Arc<SignedNote>, CheckpointError>> {
        let noting = async {
            let mut cache = Arc::clone(&self.0.collector.note).lock_owned().await;
            let recent = &self.0.out.applied.checkpoints;
            let newest = lock(recent).newest().map(|it| it.checkpoint());
            let newest = newest.ok_or(CheckpointError::Level)?;
            match &*cache {
                Some((at, noted)) if at.elapsed() < NOTE_INTERVAL => return noted.clone(),
                Some((_, Ok(note))) if note.signed.checkpoint == newest => {
                    return Ok(Arc::clone(note));
                }
                Some(_) | None => {}
            }
            let log = Arc::clone(&self.0);
            // The result is cached even if the caller has left.
            let round = runtime::spawn(async move {
                let noted = log.round(true).await.map(Arc::new).map_err(unavailable);
                *cache = Some((Instant::now(), noted.clone()));
                noted
            });
            round.await.map_err(unavailable)?
        };
        Box::pin(async move {
            let late = format!("no majority signed within {} ms", deadline.as_millis());
            let noted = timeout(deadline, noting).await;
            noted.map_err(|_| unavailable(late))?
        })
    }

    /// Totals for metrics.
    pub fn checkpoint_stats(&self) -> CheckpointStats {
        let (collector, out) = (&self.0.collector, &self.0.out);
        let keys = out.fence.voter_keys();
        let snapshot_index = lock(&out.snapshots.signatures).signed_index(&keys);
        CheckpointStats {
            snapshot_index,
            rounds: collector.rounds.load(Ordering::Relaxed),
            failures: collector.failures.load(Ordering::Relaxed),
            size: size_of(&collector.latest.borrow()),
        }
    }
}

/// Runs rounds while callers wait, until the log is closed or dropped.
pub(super) async fn collect(log: Weak<Inner>) {
    let Some(inner) = log.upgrade() else { return };
    let (wake, mut closed) = (Arc::clone(&inner.collector.wake), inner.closed.subscribe());
    drop(inner);
    let serve = async {
        loop {
            wake.notified().await;
            let mut pause = RETRY_MIN;
            while let Some(log) = log.upgrade().filter(|log| log.collector.is_wanted()) {
                if log.round(false).await.is_ok() {
                    pause = RETRY_MIN;
                    continue;
                }
                // The next round asks for a later entry, which suits a voter that was too far ahead.
                sleep(pause).await;
                pause = RETRY_MAX.min(pause * 2);
            }
        }
    };
    tokio::select! {
        biased;
        _ = closed.wait_for(|closed| *closed) => {}
        () = serve => {}
    }
}

impl Collector {
    fn is_wanted(&self) -> bool {
        let size = size_of(&self.latest.borrow());
        self.latest.receiver_count() > 0 && size < self.wanted.load(Ordering::SeqCst)
    }

    fn publish(&self, signed: &SignedCheckpoint) {
        self.latest.send_if_modified(|latest| {
            let is_newer = size_of(latest) < signed.checkpoint.size;
            if is_newer {
                *latest = Some(Arc::new(signed.clone()));
            }
            is_newer
        });
    }
}

impl Inner {
    /// A client that survives a compromised node needs more than a majority of an odd number of voters.
    fn signatures_wanted(&self, voters: usize) -> usize {
        match lock(&self.strict).is_some() {
            true => synod_proof::strict::quorum(voters).min(voters),
            false => voters / 2 + 1,
        }
    }

    /// The note has no Ed25519 signatures unless `as_note` is set.
    async fn round(&self, as_note: bool) -> Result<SignedNote, String> {
        let collector = &self.collector;
        collector.rounds.fetch_add(1, Ordering::Relaxed);
        let result = self.gather(as_note).await;
        *lock(&collector.failure) = result.as_ref().err().cloned();
        match &result {
            Ok(SignedNote { signed, .. }) => {
                collector.publish(signed);
                if let Some(entry) = lock(&self.out.applied.checkpoints).at(signed.checkpoint.size)
                {
                    entry.cosignatures.clone_from(&signed.signatures);
                }
            }
            Err(why) => {
                collector.failures.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(%why, "no majority signed the checkpoint");
            }
        }
        result
    }

    async fn gather(&self, as_note: bool) -> Result<SignedNote, String> {
        self.ensure_running().map_err(|why| why.to_string())?;
        let newest = lock(&self.out.applied.checkpoints).newest().cloned();
        let newest = newest.ok_or("the cluster is below feature level 2")?;
        let (checkpoint, voters) = (newest.checkpoint(), &newest.epoch.voters);
        let is_voter = |token: &Token| voters.iter().any(|voter| voter.token == *token);
        lock(&self.collector.permits).retain(|token, _| is_voter(token));
        let checkpoint = &checkpoint;
        let ask = |voter: Voter| async move {
            let answer = self.ask(voter.token, checkpoint.size, as_note).await;
            (voter, answer)
        };
        let mut answers: FuturesUnordered<_> = voters.iter().copied().map(ask).collect();
        let (mut signed, mut failures) = (BTreeMap::new(), Vec::new());
        let majority = voters.len() / 2 + 1;
        let check = |voter: Voter, answer: Result<Cosignature, String>| match answer? {
            own if voter.token == self.token => Ok(own),
            answer if is_valid(&answer, checkpoint, &voter, as_note) => Ok(answer),
            _ => Err("its signature does not match this node's checkpoint".to_owned()),
        };
        while signed.len() < majority {
            let is_possible = signed.len() + answers.len() >= majority;
            let next = if is_possible {
                answers.next().await
            } else {
                None
            };
            let Some((voter, answer)) = next else {
                return Err(format!(
                    "entry {} needs the signatures of {majority} of {} voters. {}",
                    checkpoint.size,
                    voters.len(),
                    failures.join("; ")
                ));
            };
            match check(voter, answer) {
                Ok(answer) => _ = signed.insert(voter.token, answer),
                Err(why) => failures.push(format!("Node {}: {why}", voter.token)),
            }
        }
        let (wanted, grace) = (self.signatures_wanted(voters.len()), Instant::now() + GRACE);
        while (as_note || signed.len() < wanted)
            && let Ok(Some((voter, answer))) = timeout_at(grace, answers.next()).await
        {
            signed.extend(check(voter, answer).ok().map(|it| (voter.token, it)));
        }
        Ok(assemble(*checkpoint, voters, &signed))
    }

    pub(super) async fn ask(
        &self,
        to: Token,
        size: u64,
        as_note: bool,
    ) -> Result<Cosignature, String> {
        if to == self.token {
            // The requests to the others leave first.
            tokio::task::yield_now().await;
            return self.sign(size, as_note).map_err(|why| why.to_string());
        }
        let permits = {
            let mut all = lock(&self.collector.permits);
            Arc::clone(all.entry(to).or_insert_with(|| Arc::new(Semaphore::new(1))))
        };
        let permit = permits.acquire_owned().await;
        let out = Arc::clone(&self.out);
        // The permit lasts until the voter has answered, even if the round ends first.
        let calling = runtime::spawn(async move {
            let _permit = permit;
            let term = out.fence.read(|state| (state.term, state.block));
            let (rpc, deadline) = (Rpc::Sign { size, as_note }, out.peers.timeout(to.0));
            out.call(to, term, None, rpc, deadline).await
        });
        match calling.await.map_err(|why| why.to_string())? {
            Ok(Response::Signed(answer)) => Ok(*answer),
            Ok(_) => Err("it sent an unexpected response".to_owned()),
            Err(why) => Err(why.into_reason()),
        }
    }
}

fn is_valid(answer: &Cosignature, checkpoint: &Checkpoint, voter: &Voter, as_note: bool) -> bool {
    let session = &voter.session;
    let is_note_valid = match answer.note {
        Some(note) => as_note && note.verify(checkpoint, session),
        None => !as_note,
    };
    is_note_valid && session.verify_compact(&checkpoint.digest(), &answer.signature.into())
}

fn assemble(
    checkpoint: Checkpoint,
    voters: &[Voter],
    answers: &BTreeMap<Token, Cosignature>,
) -> SignedNote {
    let (mut signatures, mut notes) = (Vec::new(), Vec::new());
    for (&token, answer) in answers {
        let signature = answer.signature.into();
        signatures.push(Signature { token, signature });
        notes.extend(answer.note.map(|note| (token, note)));
    }
    let signed = SignedCheckpoint {
        checkpoint,
        voters: voters.to_vec(),
        signatures,
    };
    SignedNote::new(signed, notes)
}
