//! Keeps a client's picture of the membership contract current, for a policy with `follow_from_block`.
//!
//! One background task reads the chain. A request waits for it only when the last snapshot refuses, so an outage of
//! the RPC endpoints stops nothing that worked before it.

mod reader;

pub(crate) use reader::Snapshot;

use super::printable;
use crate::error::Error;
use reader::{ReadError, Reader};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_attest::contract::{Appraisal, BootInfo, Candidate};
use synod_attest::policy::follow::{self, FollowRule};
use synod_attest::{Document, Expected, Policy};
use synod_chain::ChainSettings;
use synod_proof::VOTERS_MAX;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// The least time between two reads. It doubles while callers ask for reads that bring nothing new.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long an attempt waits for a read. The read goes on, and a later attempt finds its result.
/// It outlasts the longest pause, or a refusal would look like an outage.
const READ_WAIT: Duration = PAUSE_MAX.saturating_mul(2);
/// A verdict is compared with the latest snapshot this often.
const VERDICT_LIFETIME_S: u64 = 60;
/// The contract is no longer asked about a refused boot that the client has not met for this long.
const REFUSED_LIFETIME: Duration = Duration::from_secs(600);

pub(crate) struct Follower {
    policy: Policy,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Shared {
    /// Evidence that passes the policy, and when it was last met. It holds at most [`VOTERS_MAX`], oldest first.
    candidates: Mutex<Vec<(Candidate, Instant)>>,
    state: watch::Sender<State>,
    wake: Notify,
}

#[derive(Default)]
struct State {
    snapshot: Option<Arc<Snapshot>>,
    /// When the last finished read began.
    began: Option<Instant>,
    /// Why it failed, if it did.
    failure: Option<String>,
}

impl Follower {
    pub(super) fn start(mut policy: Policy, rule: FollowRule, settings: ChainSettings) -> Self {
        policy.any_age = true;
        let shared = Arc::<Shared>::default();
        Self {
            task: tokio::spawn(Arc::clone(&shared).follow(settings, rule)),
            policy,
            shared,
        }
    }

    /// The last snapshot. While the chain cannot be read, it counts for the policy's `verdict_lifetime_s`.
    pub(crate) fn latest(&self) -> Option<Arc<Snapshot>> {
        let lifetime = Duration::from_secs(self.policy.verdict_lifetime_s).max(2 * POLL_INTERVAL);
        let snapshot = self.shared.state.borrow().snapshot.clone();
        snapshot.filter(|it| it.read_at.elapsed() < lifetime)
    }

    /// Starts a read, without waiting for it.
    pub(crate) fn wake(&self) {
        self.shared.wake.notify_one();
    }

    /// A snapshot whose read began after this call.
    pub(crate) async fn read_again(&self) -> Result<Arc<Snapshot>, Error> {
        let (asked, mut state) = (Some(Instant::now()), self.shared.state.subscribe());
        self.wake();
        // During an outage, the caller's time is better spent on other signers.
        let is_done = |it: &State| it.began >= asked || it.failure.is_some();
        let is_late = timeout(READ_WAIT, state.wait_for(is_done)).await.is_err();
        let state = self.shared.state.borrow();
        match (&state.failure, &state.snapshot) {
            (None, Some(snapshot)) if !is_late => Ok(Arc::clone(snapshot)),
            (Some(why), _) => Err(unread(why)),
            (None, _) => Err(unread("the RPC endpoints have not answered yet")),
        }
    }

    /// Makes the next read ask the contract about this evidence. Returns the policy that it passes, but for its hashes.
    pub(crate) fn meet(&self, document: &Document, now: u64) -> Result<(Policy, BootInfo), Error> {
        let policy = follow::for_compose(&self.policy, &document.compose);
        let appraisal = Appraisal::new(
            &document.evidence(),
            document.endorsements.as_ref(),
            &Expected::default(),
            &policy,
            &policy.trust_roots(),
            now,
        );
        let Some(candidate) = appraisal.candidate else {
            let why = appraisal.other_fault.unwrap_or(appraisal.verdict);
            return Err(Error::Untrusted(format!(
                "the evidence of node {} fails: {}. Check the policy and this machine's clock",
                document.statement.binding.token,
                printable(&why.to_string())
            )));
        };
        let (boot, mut candidates) = (candidate.boot_info().clone(), self.shared.candidates());
        candidates.retain(|it| *it.0.boot_info() != boot);
        if candidates.len() >= VOTERS_MAX {
            candidates.remove(0);
        }
        candidates.push((candidate, Instant::now()));
        Ok((policy, boot))
    }

    /// The policy with which the caller must verify this document, if the contract allows its code and its processor.
    pub(crate) async fn policy_for(&self, document: &Document, now: u64) -> Result<Policy, Error> {
        let (mut policy, boot) = self.meet(document, now)?;
        let token = document.statement.binding.token;
        let refusal = |why| format!("the contract does not admit node {token}: {why}");
        let known = self.latest().and_then(|it| it.ruling(&boot));
        if known != Some(Ok(())) {
            let snapshot = self.read_again().await.map_err(|unread| match known {
                Some(Err(why)) => Error::Unavailable(refusal(why)),
                Some(Ok(())) | None => unread,
            })?;
            let ruling = snapshot.ruling(&boot);
            let ruling = ruling.ok_or_else(|| unread("too many nodes are new"))?;
            ruling.map_err(|why| Error::Untrusted(refusal(why)))?;
        }
        policy.compose_hashes.push(boot.software.compose_hash);
        policy.os_image_hashes.extend(boot.software.image_hash);
        policy.verdict_lifetime_s = policy.verdict_lifetime_s.min(VERDICT_LIFETIME_S);
        Ok(policy)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn unread(why: &str) -> Error {
    Error::Unavailable(format!("cannot read the membership contract: {why}"))
}

impl Shared {
    async fn follow(self: Arc<Self>, settings: ChainSettings, rule: FollowRule) {
        let (mut reader, mut pause, mut was_asked) = (None, PAUSE_MIN, false);
        loop {
            let began = Some(Instant::now());
            let previous = self.state.borrow().snapshot.clone();
            let candidates = self.still_relevant(previous.as_deref());
            let read = async {
                let reader = match &mut reader {
                    Some(reader) => reader,
                    none => none.insert(Reader::connect(&settings, rule).await?),
                };
                reader.read(&candidates, previous.as_deref()).await
            };
            let read: Result<Snapshot, ReadError> = read.await;
            let is_news = |new: &Snapshot| previous.as_ref().is_none_or(|it| new.differs_from(it));
            pause = match was_asked && !read.as_ref().is_ok_and(is_news) {
                true => PAUSE_MAX.min(2 * pause),
                false => PAUSE_MIN,
            };
            self.state.send_replace(State {
                began,
                failure: read.as_ref().err().map(ToString::to_string),
                snapshot: read.ok().map(Arc::new).or(previous),
            });
            sleep(pause).await;
            was_asked = timeout(POLL_INTERVAL, self.wake.notified()).await.is_ok();
        }
    }

    fn still_relevant(&self, snapshot: Option<&Snapshot>) -> Vec<Candidate> {
        let mut candidates = self.candidates();
        candidates.retain(|(candidate, met_at)| {
            let ruling = snapshot.and_then(|it| it.ruling(candidate.boot_info()));
            met_at.elapsed() < REFUSED_LIFETIME || !matches!(ruling, Some(Err(_)))
        });
        candidates.iter().map(|it| it.0.clone()).collect()
    }

    fn candidates(&self) -> MutexGuard<'_, Vec<(Candidate, Instant)>> {
        let candidates = self.candidates.lock();
        candidates.unwrap_or_else(PoisonError::into_inner)
    }
}
