//! Watches the leader in the background, and sends complaints and proofs to the other voters.

use super::error::ProposeError;
use super::proof_file::ProofFile;
use super::{Inner, Log};
use crate::confidence::starvation::Starvation;
use crate::confidence::{Distrust, Leader};
use crate::fencing::Refusal;
use crate::format::audit::{Audit, Health};
use crate::util::lock;
use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use synod_wire::{SessionPublic, Token};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until};

const INTERVAL: Duration = Duration::from_secs(1);
/// Rounds overlap, so that a silent voter delays none.
const ROUNDS_MAX: usize = 8;
/// A false view of the chain can cause or end a conviction, so convictions are checked and sent again this often.
const RECHECK_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Default)]
pub(super) struct Oversight {
    pub wake: Arc<Notify>,
    pub health: Mutex<Option<Health>>,
    expects_service: AtomicBool,
    /// The leader that the failures count against.
    leader: Mutex<Option<Leader>>,
    starvation: Mutex<Starvation>,
    pub file: tokio::sync::Mutex<Option<ProofFile>>,
    /// When each witness last made this node read a past block.
    pub reads: Mutex<BTreeMap<Token, Instant>>,
    /// For each accused and each recipient of a proof: the keys of the proof, the sender and the recipient at delivery.
    delivered: Mutex<BTreeMap<[Token; 2], [SessionPublic; 3]>>,
}

impl Log {
    /// The members that this node refuses as its leader. It may be one of them.
    pub fn distrusted(&self) -> BTreeMap<Token, Distrust> {
        lock(&self.0.out.confidence).distrusted(Instant::now())
    }

    /// Says whether the leader claims to work, with no election under way. Only then do failed writes count against it.
    pub fn expect_service(&self, expects: bool) {
        self.0
            .oversight
            .expects_service
            .store(expects, Ordering::Relaxed);
    }
}

/// Runs until the log is closed or dropped.
pub(super) async fn run(weak: Weak<Inner>) {
    let Some(log) = weak.upgrade() else { return };
    let (wake, mut closed) = (Arc::clone(&log.oversight.wake), log.closed.subscribe());
    drop(log);
    let mut rounds = FuturesUnordered::<BoxFuture<'static, ()>>::new();
    let (mut due, mut is_starved) = (Instant::now() + INTERVAL, false);
    let (mut recheck_due, mut rechecks) = (Instant::now() + RECHECK_INTERVAL, 0);
    loop {
        tokio::select! {
            biased;
            _ = closed.wait_for(|closed| *closed) => return,
            Some(()) = rounds.next() => continue,
            () = sleep_until(due) => {}
            () = wake.notified() => {}
        }
        let Some(log) = weak.upgrade() else { return };
        let leader = log
            .out
            .fence
            .read(|it| it.leader.map(|leader| (it.term, leader)));
        if std::mem::replace(&mut *lock(&log.oversight.leader), leader) != leader {
            lock(&log.oversight.starvation).reset();
            is_starved = false;
        }
        if Instant::now() >= due {
            (due, is_starved) = (Instant::now() + INTERVAL, log.is_starved());
        }
        if Instant::now() >= recheck_due && log.recheck_conviction(rechecks) {
            (recheck_due, rechecks) = (Instant::now() + RECHECK_INTERVAL, rechecks + 1);
        }
        let complaint = log.review(leader, is_starved);
        if rounds.len() < ROUNDS_MAX {
            rounds.push(Box::pin(async move { log.inform_voters(complaint).await }));
        }
    }
}

impl Inner {
    pub(super) fn ensure_trusted(&self, token: Token) -> Result<(), Refusal> {
        match lock(&self.out.confidence).distrust(token, Instant::now()) {
            None => Ok(()),
            Some(why) => Err(Refusal::NotDone(format!(
                "this node has no confidence in node {token} ({})",
                why.name()
            ))),
        }
    }

    /// Records the outcome of a forwarded write. `is_owed` says that a working leader could not have refused it.
    pub(super) fn forwarded(&self, failure: Option<&ProposeError>, is_owed: bool) {
        let mut starvation = lock(&self.oversight.starvation);
        match failure {
            Some(why) if is_owed && why.pause_reason().is_none() => {
                starvation.failed(Instant::now())
            }
            Some(_) | None => starvation.reset(),
        }
    }

    fn is_starved(self: &Arc<Self>) -> bool {
        let status = Log(Arc::clone(self)).status();
        let mut starvation = lock(&self.oversight.starvation);
        if !self.oversight.expects_service.load(Ordering::Relaxed) || status.fault.is_some() {
            starvation.reset();
        }
        starvation.tick(status.appended, status.applied, Instant::now())
    }

    /// Returns the leader if this node complains about it.
    fn review(&self, leader: Option<Leader>, is_starved: bool) -> Option<Leader> {
        let (fence, now) = (&self.out.fence, Instant::now());
        let ready: BTreeSet<Token> =
            fence.read(|it| it.committed.keys().copied().chain([self.token]).collect());
        let is_backed = lock(&self.divergence).is_backed;
        let (voters, mut confidence) = (fence.voter_keys(), lock(&self.out.confidence));
        let complaint = leader.filter(|(_, token)| match confidence.distrust(*token, now) {
            // A proof needs no vote.
            Some(Distrust::Contradiction) => false,
            // An earlier leader may have forked this node's own log.
            Some(Distrust::Mismatch) => is_backed,
            Some(Distrust::Complaints) => true,
            None => is_starved,
        });
        if let Some(leader) = complaint {
            confidence.complain(self.token, leader, now);
        }
        confidence.review(leader, &voters, &ready, now);
        complaint
    }

    /// Has the block of one conviction read again, each in its turn. Returns false if the chain's reader is busy.
    fn recheck_conviction(&self, turn: usize) -> bool {
        lock(&self.oversight.delivered).clear();
        let conviction = {
            let convictions = &lock(&self.out.confidence).convictions;
            let bound = convictions.bound();
            let accused = bound.iter().nth(turn % bound.len().max(1));
            accused.and_then(|it| convictions.of(*it))
        };
        conviction.is_none_or(|it| self.out.fence.ask_for_block(it.registration.block))
    }

    /// Sends nothing in a healthy cluster.
    async fn inform_voters(&self, complaint: Option<Leader>) {
        let fork = self.suspected_fork();
        let complain = async {
            if let Some((term, leader)) = complaint {
                self.audit(self.chain_voters(), &Audit::Complain(term, leader))
                    .await;
            }
        };
        let resolve = async {
            if let Some(index) = fork {
                self.resolve_fork(index).await;
            }
        };
        let accuse = async {
            let convicted = lock(&self.out.confidence).convictions.bound();
            if let Some(size) = fork.filter(|_| convicted.is_empty()) {
                self.show_signatures(size).await;
            }
            for token in convicted {
                self.spread_proof(token).await;
            }
        };
        tokio::join!(self.save_proofs(), complain, resolve, accuse);
    }

    /// Each session of each voter gets the proof, so a lost disk does not lose it.
    async fn spread_proof(&self, accused: Token) {
        let (voters, delivered) = (self.out.fence.voter_keys(), &self.oversight.delivered);
        let conviction = lock(&self.out.confidence).convictions.of(accused);
        let Some((conviction, &own)) = conviction.zip(voters.get(&self.token)) else {
            return;
        };
        let proof = conviction.proof;
        // Older releases know only the first request.
        let audit = &match voters.get(&accused) == Some(&proof.session) {
            true => Audit::Accuse(Box::new(proof)),
            false => Audit::Testify(Box::new(proof), conviction.registration.block),
        };
        let deliver = |(&to, &key): (&Token, &SessionPublic)| async move {
            let (keys, deadline) = ([proof.session, own, key], self.out.peers.timeout(to.0));
            let is_due = to != self.token && lock(delivered).get(&[accused, to]) != Some(&keys);
            if is_due && self.audit_one(to, audit.clone(), deadline).await.is_some() {
                lock(delivered).insert([accused, to], keys);
            }
        };
        join_all(voters.iter().map(deliver)).await;
    }
}
