//! A replica's side of the anchor contract. Every node compares its log with the anchor and watches the anchor's age.
//! The leader also sends anchors. `synod_election` has the rule for cold starts.

mod horizon;
mod requests;
mod schedule;
mod sender;
mod verifier;

use crate::host::{AnchorState, Anchored, Contracts, Host};
use crate::settings::AnchorSettings;
use futures_util::FutureExt;
use horizon::{Horizon, Sighting};
use requests::{Demand, Requests};
use schedule::{Attempt, Facts, Position, Schedule};
use sender::Sender;
use std::sync::Arc;
use std::time::Duration;
use synod_election::{AnchorCheck, Cluster};
use synod_log::{ChainAnchor, Fence, Log, Status, runtime};
use synod_wire::{ChainView, Hash, Token};
use tokio::task::{JoinHandle, coop};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use verifier::{Question, Verifier};

const SIGN_TIMEOUT: Duration = Duration::from_secs(5);
/// At a shutdown, the leader collects signatures for this long at most, and a follower offers its own for this long.
const LAST_SIGN_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest time by which the last anchor delays a shutdown.
pub const LAST_ANCHOR_TIMEOUT: Duration = Duration::from_secs(5);
const SAVES_GAS: &str =
    "the leader keeps its last ether for renewals and restarts (--anchor-reserve). Fund its wallet";
const REQUEST_WAITS: &str = "an application waits for an anchor, but requested anchors are too frequent, or gas is low. \
    Check the leader's wallet and --gas-budget";
/// Why writes are paused by a conflict. Clients read this.
pub const CONFLICT: &str = "the log does not contain the anchor that is on chain. See /status";
const OVERDUE: &str = "the anchor is overdue. They resume when an anchor is mined; retry later";

/// A background task that is aborted when this is dropped.
struct Task<T>(JoinHandle<T>);

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

pub(crate) struct Anchors {
    token: Token,
    fence: Arc<Fence>,
    options: AnchorSettings,
    sender: Sender,
    /// The last block at which the driver had both the view and the anchor.
    read: Option<(Hash, Option<Anchored>)>,
    verifier: Verifier,
    horizon: Horizon,
    schedule: Schedule,
    requests: Requests,
    /// Set if only requests have caused the last attempt.
    demand: Option<Demand>,
    /// At most one attempt, with its error.
    sending: Option<Task<(Attempt, Option<String>)>>,
    /// Why this node's last attempt failed.
    error: Option<String>,
    facts: Facts,
    /// The log's cold starts, and the applied index at which this process first saw them rise to that number.
    counted: Option<(u64, u64)>,
}

/// What remains of a shutdown after [`Anchors::stop`].
#[derive(Default)]
pub(crate) struct Stopping {
    signs_until: Option<Instant>,
    sending: Option<Task<()>>,
}

impl Anchors {
    /// `None` without an anchor contract. No anchor limits the pruning of Merkle leaves then.
    pub(crate) fn new(
        token: Token,
        options: Option<AnchorSettings>,
        log: &Log,
        fence: &Arc<Fence>,
        contracts: &Arc<dyn Contracts>,
    ) -> Option<Self> {
        if options.is_none() {
            log.allow_pruning(u64::MAX);
        }
        let options = options?;
        // Until the anchor is read, it can have any size.
        log.require_root_at(Some(0));
        fence.set_anchor(0, None);
        let (log, contracts) = (log.clone(), Arc::clone(contracts));
        Some(Self {
            token,
            fence: Arc::clone(fence),
            options,
            sender: Sender { log, contracts },
            read: None,
            verifier: Verifier::default(),
            horizon: Horizon::new(options.final_after_s),
            schedule: Schedule::new(options.interval_ms, options.overdue_ms),
            requests: Requests::new(options.request_interval_ms),
            demand: None,
            sending: None,
            error: None,
            facts: Facts::default(),
            counted: None,
        })
    }

    /// Call with each view, before the election core gets another event, and before each of its ticks.
    pub(crate) fn update(
        &mut self,
        now: u64,
        view: &ChainView,
        raft: &Status,
        cluster: &mut Cluster,
        host: &mut dyn Host,
    ) {
        if !cluster.is_leading() {
            // This aborts the attempt, whose nonce an election may need.
            self.sending = None;
        }
        let Some(anchor) = self.read_anchor(view, host) else {
            return cluster.set_anchor_check(AnchorCheck::Unread);
        };
        let for_log = anchor.map(|it| ChainAnchor {
            size: it.size,
            root: it.root,
            mined_in: it.term,
        });
        self.fence.set_anchor(view.block.number, for_log);
        self.observe(now, view, anchor, !cluster.mute().may_speak());
        let asked = anchor.map(|anchor| self.question(anchor, cluster));
        let needed = asked.and_then(Question::needed_root);
        self.sender.log.require_root_at(needed);
        let check = asked.map_or(AnchorCheck::Passed, |asked| {
            self.verifier
                .check(now, asked, raft, |size| self.sender.log.root_at(size))
        });
        cluster.set_anchor_check(check);
        if may_replace(check) {
            self.allow_pruning(now, anchor);
        }
        let conflict = match check {
            AnchorCheck::Forked(_) => true,
            // Any other node may only lag.
            AnchorCheck::Short(_) => cluster.is_leading() || cluster.missing_anchor().is_some(),
            _ => false,
        };
        self.send_if_due(now, view, cluster.is_leading(), check, host);
        host.show_anchor(now, self.publish(now, anchor, check, conflict));
    }

    fn allow_pruning(&mut self, now: u64, anchor: Option<Anchored>) {
        let Facts {
            applied, block_s, ..
        } = self.facts;
        let seen = anchor.map(|anchor| Sighting {
            recovery_term: anchor.recovery_term,
            size: anchor.size,
            local_ms: now,
            block_s,
        });
        let limit = self
            .horizon
            .observe(seen, (applied.recovery_term, applied.size));
        self.sender.log.allow_pruning(limit);
    }

    /// The contract's anchor, if any, at the view's block. `None` if it has not been read there.
    fn read_anchor(&mut self, view: &ChainView, host: &dyn Host) -> Option<Option<Anchored>> {
        let known = self.read.filter(|(block, _)| *block == view.block.hash);
        let read = known.or_else(|| Some((view.block.hash, host.anchor_at(view.block.hash)?)))?;
        self.read = Some(read);
        Some(read.1)
    }

    fn question(&self, anchor: Anchored, cluster: &Cluster) -> Question {
        let (recovery_term, lacks_recovery) = self.sender.log.with_state(|state| {
            let differs = state
                .log
                .contradicts_recovery(anchor.size, anchor.recovery_term);
            (state.log.recovery_term(), differs)
        });
        Question {
            size: anchor.size,
            root: anchor.root,
            mined_in: anchor.term,
            recovery_term,
            lacks_recovery,
            may_replay: cluster.needs_anchor_check(),
        }
    }

    fn observe(
        &mut self,
        now: u64,
        view: &ChainView,
        anchor: Option<Anchored>,
        is_recovering: bool,
    ) {
        let (applied, began_ms, cold_start_index) = self.sender.log.with_state(|state| {
            let first = state.log.terms.first().or(state.log.term.as_ref());
            let applied = Position {
                recovery_term: state.log.recovery_term(),
                size: state.log.applied_index,
            };
            let mut terms = state.log.term.iter().chain(state.log.terms.iter().rev());
            let cold_start = terms.find(|term| !term.voted_muted.is_empty());
            // Strict signing counts cold starts within a term too.
            let counted = self.counted.get_or_insert((state.log.cold_starts, 0));
            if counted.0 != state.log.cold_starts {
                *counted = (state.log.cold_starts, applied.size);
            }
            (
                applied,
                first.map(|term| term.time_ms),
                cold_start.map_or(0, |term| term.index).max(counted.1),
            )
        });
        let position = |Anchored {
                            recovery_term,
                            size,
                            ..
                        }| Position {
            recovery_term,
            size,
        };
        let began_s = began_ms.map_or(view.block.time, |ms| ms / 1_000);
        self.facts = Facts {
            block_s: view.block.time,
            anchored: anchor.map(position).unwrap_or_default(),
            anchored_s: anchor.map_or(began_s, |anchor| anchor.block_time),
            applied,
            cold_start_index,
            is_recovering,
        };
        self.schedule.observe(now, self.facts);
    }

    fn collect_attempt(&mut self, now: u64, host: &mut dyn Host) {
        let finished = |task: &mut Task<_>| coop::unconstrained(&mut task.0).now_or_never();
        let Some(ended) = self.sending.as_mut().and_then(finished) else {
            return;
        };
        self.sending = None;
        let (attempt, error) = ended.unwrap_or_else(|why| (Attempt::Failed, Some(why.to_string())));
        match (attempt, &error) {
            (Attempt::Unsigned, Some(why)) => tracing::debug!("cannot anchor the log yet: {why}"),
            (_, Some(why)) => tracing::warn!("cannot anchor the log: {why}"),
            (_, None) => {}
        }
        if attempt != Attempt::Unsigned {
            host.read_chain();
        }
        if let Some(demand) = self.demand.take().filter(|_| attempt == Attempt::Mined) {
            self.requests
                .charge(now, &demand, host.request_gas_percent());
        }
        self.schedule.attempted(now, attempt);
        self.error = error;
    }

    fn send_if_due(
        &mut self,
        now: u64,
        view: &ChainView,
        leads: bool,
        check: AnchorCheck,
        host: &mut dyn Host,
    ) {
        self.collect_attempt(now, host);
        self.error
            .take_if(|why| why == SAVES_GAS || why == REQUEST_WAITS);
        let Facts {
            anchored, applied, ..
        } = self.facts;
        let requested = Position {
            size: host.anchor_request().min(applied.size),
            ..applied
        };
        let is_wanted = requested.size > 0 && requested > anchored;
        if is_wanted && !leads && self.requests.should_read(now, anchored.size) {
            host.read_chain();
        }
        if !leads || applied <= anchored {
            self.error = None;
        } else if !self.schedule.is_urgent() && host.saves_gas() {
            self.error = Some(SAVES_GAS.to_owned());
        } else if may_replace(check) && self.sending.is_none() {
            if self.schedule.is_due(now) {
                self.send(view, None);
            } else if is_wanted && self.schedule.is_ready(now) {
                let demand = Demand::new(
                    &host.anchor_requests(),
                    anchored.size,
                    host.request_gas_percent(),
                );
                match self.requests.allows(now, &demand) {
                    true => self.send(view, Some(demand)),
                    false => _ = self.error.get_or_insert_with(|| REQUEST_WAITS.to_owned()),
                }
            }
        }
    }

    fn send(&mut self, view: &ChainView, demand: Option<Demand>) {
        self.demand = demand;
        self.schedule.begin();
        let (sender, view, size) = (self.sender.clone(), view.clone(), self.facts.applied.size);
        self.sending = Some(Task(runtime::spawn(async move {
            match sender.sign(&view, size, SIGN_TIMEOUT).await {
                Err(why) => (Attempt::Unsigned, Some(why)),
                Ok(signed) => match sender.send(signed).await {
                    Ok(()) => (Attempt::Mined, None),
                    Err(why) => (Attempt::Failed, Some(why)),
                },
            }
        })));
    }

    /// Every node sets the pause, so that a new leader has it from its first write on.
    fn publish(
        &self,
        now: u64,
        anchor: Option<Anchored>,
        check: AnchorCheck,
        conflict: bool,
    ) -> AnchorState {
        let overdue = self.schedule.is_overdue(now);
        let pause = (overdue && self.options.pause).then_some(OVERDUE);
        let pause = conflict.then_some(CONFLICT).or(pause);
        self.fence.pause_writes(pause);
        self.fence.set_anchor_conflict(conflict);
        AnchorState {
            anchor,
            check,
            unanchored_ms: self.schedule.waited_ms(now).unwrap_or_default(),
            overdue,
            conflict,
            writes_paused: pause.is_some(),
            error: self.error.clone(),
        }
    }

    /// Begins a clean shutdown. The leader stops writing and collects a last checkpoint, before it announces that it
    /// leaves: after that, its followers would reject the commit index that they need to sign. It does so after a
    /// hand-over too, because its successor may be stopping as well.
    pub(crate) async fn stop(
        mut self,
        now: u64,
        view: &ChainView,
        cluster: &Cluster,
        has_led: bool,
        host: &dyn Host,
    ) -> Stopping {
        let (sender, facts) = (self.sender.clone(), self.facts);
        self.sending = None;
        self.fence.update(|fence| fence.pen_down = true);
        let (began, mut stopping) = (Instant::now(), Stopping::default());
        let last = Position {
            size: sender.log.status().appended,
            ..facts.applied
        };
        let is_seated = view.member(self.token).is_some_and(|me| me.seated);
        let votes = is_seated && cluster.mute().may_speak();
        if !votes || last <= facts.anchored {
            return stopping;
        }
        stopping.signs_until = (!cluster.is_leading()).then_some(began + LAST_SIGN_TIMEOUT);
        if !has_led {
            return stopping;
        }
        // Followers stay only briefly to sign, so the signatures cannot wait for the check.
        let (checked, signed) = tokio::join!(
            self.last_check(now, view, cluster, host),
            sender.sign(view, last.size, LAST_SIGN_TIMEOUT)
        );
        stopping.sending = Some(Task(runtime::spawn(async move {
            let sent = timeout_at(began + LAST_ANCHOR_TIMEOUT, async {
                checked?;
                sender.send(signed?).await
            });
            match sent.await {
                Ok(Ok(())) => {}
                Ok(Err(why)) => tracing::warn!("cannot anchor the log before the shutdown: {why}"),
                Err(_) => tracing::warn!(
                    "the last anchor is not mined yet; shutting down without waiting for it"
                ),
            }
        })));
        stopping
    }

    /// Waits for the comparison with the current anchor. An error says why that anchor must stay.
    async fn last_check(
        &mut self,
        now: u64,
        view: &ChainView,
        cluster: &Cluster,
        host: &dyn Host,
    ) -> Result<(), &'static str> {
        let read = self.read_anchor(view, host);
        let Some(anchor) = read.ok_or("the current anchor could not be read from the chain")?
        else {
            return Ok(());
        };
        let (asked, log) = (self.question(anchor, cluster), &self.sender.log);
        let check = self
            .verifier
            .wait(now, asked, || log.status(), |size| log.root_at(size));
        match timeout(LAST_SIGN_TIMEOUT, check).await {
            Ok(check) if may_replace(check) => Ok(()),
            Ok(AnchorCheck::Pending) | Err(_) => {
                Err("the comparison with the current anchor did not finish")
            }
            Ok(_) => Err("this node's log does not contain the current anchor"),
        }
    }
}

/// Whether the anchor may be replaced. The contract would let a fork overwrite the evidence against it.
fn may_replace(check: AnchorCheck) -> bool {
    matches!(check, AnchorCheck::Passed | AnchorCheck::Unproven(_))
}

impl Stopping {
    /// Closes the log once a leader that stops too has had time to ask for a signature, and waits for the last anchor.
    pub(crate) async fn close(mut self, log: &Log) {
        if let Some(until) = self.signs_until {
            sleep_until(until).await;
        }
        log.close().await;
        if let Some(task) = &mut self.sending {
            // The task logs its own result.
            let _ = (&mut task.0).await;
        }
    }
}
