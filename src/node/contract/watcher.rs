//! Polls the contract and reports an endpoint that does not answer. A development chain is polled every 250 ms. On any
//! other chain, `schedule` decides when.
//!
//! Each view that moves the node forward descends from the one before it, starting with the view that showed its
//! registration. Otherwise `Sight::Turned` is sent first.

mod anchors;
mod control;
mod schedule;

pub(crate) use anchors::AnchorReads;
pub(crate) use control::PollControl;
pub(crate) use schedule::Reason;

use crate::clock::Clock;
use crate::contract::removals::removed;
use crate::observe::status::Trouble;
use schedule::{Poll, Schedule, needs_newest_block};
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_chain::follow::ancestry_requests;
use synod_chain::{Chain, ChainError, Ending, Wallet, urgent};
use synod_log::{Fence, runtime};
use synod_wire::{BlockRef, ChainView, Incarnation, Token};
use tokio::sync::{Notify, mpsc};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Shortest interval between polls, however many hints arrive.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(15);
/// Shortest interval between reads of a past block, because a compromised leader may name any.
const HISTORY_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Requests for the newest block, to an endpoint that confirms another's answer.
const PROBE_REQUESTS: u64 = 2;
/// Requests for a view of fewer than 100 tokens, including its block.
const VIEW_REQUESTS: u64 = PROBE_REQUESTS + 2;
/// The longest ancestry walk that a routine poll makes for a contract that has not changed.
const ROUTINE_WALK_MAX: u64 = 3;
/// Polls in a row that may postpone a longer walk. A chain that pauses would otherwise postpone it for ever.
const DEFERRALS_MAX: u32 = 5;

/// Between two attempts to get an orphaned registration into a block again.
const RESEND_EVERY: Duration = Duration::from_secs(3);

/// Transactions that are searched for one pair of views.
const ENDINGS_MAX: usize = 8;
/// Pairs of views that wait for that search.
const REMOVALS_QUEUE_MAX: usize = 16;

/// The minimum of [`Watcher::short_max`], and its value on chains without a limit on block age.
pub const SHORT_MAX: Duration = Duration::from_secs(30);

/// Computes [`Watcher::short_max`]. An endpoint's blocks may be at most `stale_after` old, so one that only lags
/// catches up within that time. One that does not is on another chain.
pub fn short_max(stale_after: Option<Duration>) -> Duration {
    stale_after.unwrap_or_default().max(SHORT_MAX)
}

/// An event from the watcher to the driver.
pub enum Sight {
    /// The contract at a newer block.
    View(Box<ChainView>),
    /// The contract at a block that this node skipped, or that predates its start.
    Past(Box<ChainView>),
    /// A member was removed, by this transaction if one was found.
    Ended(Token, Option<Ending>),
    /// A reorganisation removed the block that was read last. This many transactions were sent again.
    Turned(BlockRef, usize),
    /// The poll failed. It is sent for each poll, because the reason may change.
    Trouble(Trouble),
}

/// The task that polls the contract.
pub struct Watcher {
    /// The contract's chain.
    pub chain: Chain,
    /// Resends the transactions that a reorganisation orphaned.
    pub wallet: Arc<Wallet>,
    /// Names the past blocks that fencing needs.
    pub gate: Arc<Fence>,
    /// Asks for a poll now.
    pub driver: Arc<Notify>,
    /// At least the number of blocks that must follow a membership change.
    pub confirmations: u64,
    /// A chain that stays shorter than the last view for this long counts as reorganised.
    pub short_max: Duration,
}

#[derive(Clone, Copy)]
pub(crate) struct Registration {
    pub token: Token,
    pub incarnation: Incarnation,
    /// The block of the view that showed it. The driver starts from that view.
    pub block: BlockRef,
}

impl Registration {
    /// A later incarnation is this process's own, or else the process is about to stop.
    fn follow(&mut self, view: &ChainView) {
        if let Some(listed) = view.member(self.token) {
            self.incarnation = self.incarnation.max(listed.incarnation);
        }
    }

    /// A token that was sold or has expired is still among the former members.
    fn is_orphaned(&self, view: &ChainView) -> bool {
        let mut known = view.members.iter().chain(&view.former);
        !known.any(|m| m.token == self.token && m.incarnation >= self.incarnation)
    }
}

/// Whether a routine poll may drop an unchanged view that is `distance` blocks ahead of the last one. Checking its
/// ancestry would take many requests now, and takes one when the last view is deep enough. The node never acts on a
/// dropped view, so the check is only postponed.
fn may_defer(distance: u64, deferrals: u32) -> bool {
    ancestry_requests(distance) > ROUTINE_WALK_MAX && deferrals < DEFERRALS_MAX
}

#[derive(Default)]
struct Position {
    /// The newest block that was delivered. A shorter chain is ignored until it is the longer one.
    seen: Option<BlockRef>,
    /// The newest view that was delivered.
    listed: Option<Box<ChainView>>,
    /// Start of the period in which the endpoint could not show whether `seen` is on its chain.
    short_since: Option<Instant>,
    /// The driver was told of a failure and has had no current view since.
    failed: bool,
    /// When orphaned transactions were last sent, while the registration is among them.
    resent: Option<Instant>,
    past_read_at: Option<Instant>,
    /// Views dropped since the last ancestry check.
    deferrals: u32,
    /// Estimated requests of the current poll, to each endpoint.
    requests: u64,
}

impl Position {
    fn concern(&self) -> Option<Reason> {
        if self.failed || self.short_since.is_some() {
            return Some(Reason::Endpoint);
        }
        self.resent.map(|_| Reason::Membership)
    }

    /// Takes note of a sight. Returns its view if that moves the node forward.
    fn advance(&mut self, sight: &Sight) -> Option<Box<ChainView>> {
        match sight {
            Sight::Turned(..) => {
                (self.seen, self.short_since, self.resent) = (None, None, Some(Instant::now()));
                None
            }
            Sight::View(view)
                if self
                    .seen
                    .is_none_or(|seen| view.block.number >= seen.number) =>
            {
                self.seen = Some(view.block);
                Some(view.clone())
            }
            Sight::View(_) | Sight::Past(_) | Sight::Trouble(_) | Sight::Ended(..) => None,
        }
    }

    fn is_unchanged(&self, view: &ChainView) -> bool {
        self.listed.as_deref().is_some_and(|listed| {
            let moved = ChainView {
                block: view.block,
                ..listed.clone()
            };
            moved == *view
        })
    }
}

/// Mean time between the blocks of two views.
fn block_ms(before: BlockRef, now: BlockRef) -> Option<u64> {
    let elapsed_ms = now.time.saturating_sub(before.time).saturating_mul(1_000);
    elapsed_ms.checked_div(now.number.saturating_sub(before.number))
}

impl Watcher {
    /// Polls at the default rate and without a registration of its own, until the receiver is dropped.
    pub async fn follow(self, sights: mpsc::Sender<Sight>) {
        self.follow_from(None, Arc::default(), sights).await;
    }

    /// Polls at the rate that `control` sets, until the receiver is dropped.
    pub(crate) async fn follow_from(
        self,
        mut own: Option<Registration>,
        control: Arc<PollControl>,
        sights: mpsc::Sender<Sight>,
    ) {
        let mut at = Position {
            seen: own.map(|own| own.block),
            ..Position::default()
        };
        let (removal_sender, removals) = mpsc::channel(REMOVALS_QUEUE_MAX);
        runtime::spawn(find_removal_transactions(
            self.chain.clone(),
            removals,
            sights.clone(),
        ));
        let clock = Clock::start();
        let mut schedule = control.idle_ms.map(Schedule::new);
        let mut reason = Some(Reason::Member);
        loop {
            let started = clock.now_ms();
            let electing = *control.concern.borrow() == Some(Reason::Election);
            let polling = self.poll(&mut at, reason, &control);
            let news = if electing {
                urgent(polling).await
            } else {
                polling.await
            };
            let mut newest = None;
            for sight in news {
                newest = at.advance(&sight).or(newest);
                if sights.send(sight).await.is_err() {
                    return;
                }
            }
            let mut progress = false;
            if let Some(view) = newest {
                control.confirm(view.block);
                own.iter_mut().for_each(|own| own.follow(&view));
                at.resent = at
                    .resent
                    .filter(|_| own.is_some_and(|own| own.is_orphaned(&view)));
                if let Some(before) = at.listed.replace(view.clone()) {
                    progress = (before.term, before.member_list_hash())
                        != (view.term, view.member_list_hash());
                    if let Some((schedule, ms)) =
                        schedule.as_mut().zip(block_ms(before.block, view.block))
                    {
                        schedule.observe_block_time(ms);
                    }
                    if removed(&before, &view).next().is_some() {
                        // If the queue is full, the log says that the transaction is not known.
                        let _ = removal_sender.try_send((before, view));
                    }
                }
            }
            if at.resent.is_some_and(|sent| sent.elapsed() >= RESEND_EVERY) {
                at.resent = Some(Instant::now());
                self.resend().await;
            }
            let requests = std::mem::take(&mut at.requests);
            let Some(schedule) = &mut schedule else {
                self.wait_briefly(&control).await;
                continue;
            };
            let ended = clock.now_ms();
            schedule.record(Poll {
                reason,
                started,
                ended,
                requests,
                progress,
            });
            reason = self.wait(schedule, clock, &control, at.concern()).await;
        }
    }

    async fn wait_briefly(&self, control: &PollControl) {
        let behind = self.gate.behind();
        tokio::time::sleep(POLL_INTERVAL_MIN).await;
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = self.driver.notified() => {}
            () = behind.notified() => {}
            () = control.unknown_peers.notified() => {}
        }
    }

    /// Waits until the next poll is due, and returns its reason. `own` is the watcher's own concern.
    async fn wait(
        &self,
        schedule: &mut Schedule,
        clock: Clock,
        control: &PollControl,
        own: Option<Reason>,
    ) -> Option<Reason> {
        let (behind, mut concern) = (self.gate.behind(), control.concern.subscribe());
        tokio::time::sleep(POLL_INTERVAL_MIN).await;
        loop {
            let now = clock.now_ms();
            schedule.set_concern(now, own.max(*concern.borrow_and_update()));
            let (due, reason) = schedule.next(now);
            if due <= now {
                return reason;
            }
            let hint = tokio::select! {
                () = tokio::time::sleep(Duration::from_millis(due - now)) => continue,
                _ = concern.changed() => continue,
                () = self.driver.notified() => Reason::Member,
                () = behind.notified() => Reason::Member,
                () = control.unknown_peers.notified() => Reason::UnknownPeer,
            };
            schedule.hint(clock.now_ms(), hint);
        }
    }

    async fn poll(
        &self,
        at: &mut Position,
        reason: Option<Reason>,
        control: &PollControl,
    ) -> Vec<Sight> {
        let mut past = Vec::new();
        if needs_newest_block(reason) {
            past = self.read_rejected_membership(at, control).await;
        }
        let mut news = match self.read_newest(at, reason, control).await {
            Ok(news) => {
                // An endpoint that lags has not recovered.
                at.failed &= at.short_since.is_some();
                news
            }
            Err(why) => {
                // An outage is no reorganisation, and the endpoint may lag when it returns.
                (at.failed, at.short_since) = (true, None);
                vec![Sight::Trouble(Trouble::from(&why))]
            }
        };
        if at.listed.is_none() {
            self.add_history(&mut news).await;
        }
        past.extend(news);
        past
    }

    /// Reads the block of a membership that this node refused. A frugal node may have seen the change later than the
    /// leader did, so it also reads the block from which the confirmations count.
    async fn read_rejected_membership(
        &self,
        at: &mut Position,
        control: &PollControl,
    ) -> Vec<Sight> {
        let allowed = at
            .past_read_at
            .is_none_or(|last| last.elapsed() >= HISTORY_INTERVAL_MIN);
        // For a later block, the newest view is usually enough. If it is not, the leader is refused again.
        let passed = |number: &u64| at.seen.is_none_or(|seen| *number <= seen.number);
        let Some(number) = self.gate.passed_by().filter(passed).filter(|_| allowed) else {
            return Vec::new();
        };
        at.past_read_at = Some(Instant::now());
        let depth = Some(control.confirmations).filter(|depth| *depth > 0 && control.is_frugal());
        let mut past = Vec::new();
        for number in depth
            .map(|depth| number.saturating_sub(depth))
            .into_iter()
            .chain([number])
        {
            at.requests += VIEW_REQUESTS;
            past.extend(self.read_past(number).await);
        }
        past
    }

    async fn read_past(&self, number: u64) -> Option<Sight> {
        match self.chain.view_at(number).await {
            Ok(past) => past.map(|past| Sight::Past(Box::new(past))),
            Err(why) => {
                tracing::debug!("cannot read the contract at block {number}: {why}");
                None
            }
        }
    }

    /// Puts the view of `confirmations` blocks ago before the first one, so that a restart does not count the
    /// confirmations of the current members again.
    async fn add_history(&self, news: &mut Vec<Sight>) {
        if let Some(Sight::View(view)) = news.last()
            && self.confirmations > 0
        {
            let number = view.block.number.saturating_sub(self.confirmations);
            if let Some(past) = self.read_past(number).await {
                news.insert(news.len() - 1, past);
            }
        }
    }

    /// The attempt before may have reached a server that still had the old chain, or that dropped the transaction.
    async fn resend(&self) {
        match self.chain.send_again(&self.wallet).await {
            Ok(count) => tracing::debug!("resent {count} orphaned transaction(s)"),
            Err(why) => tracing::debug!("resending orphaned transactions failed: {why}"),
        }
    }

    /// Reads the contract at the newest block, and checks that this block descends from the last one.
    async fn read_newest(
        &self,
        at: &mut Position,
        reason: Option<Reason>,
        control: &PollControl,
    ) -> Result<Vec<Sight>, ChainError> {
        let force = at.failed || at.listed.is_none();
        // A routine poll almost always finds a new block, so it does not ask first.
        if reason.is_some() {
            at.requests += PROBE_REQUESTS;
            let newest = self.chain.head().await?;
            if !force && at.seen.is_some_and(|seen| seen.hash == newest.hash) {
                at.short_since = None;
                control.confirm(newest);
                return Ok(Vec::new());
            }
        }
        // The chain may have changed since the probe, so everything below is about the view's own block.
        let anchors = &control.anchors;
        at.requests += VIEW_REQUESTS + u64::from(anchors.contract.is_some());
        let (view, anchor) = anchors.read(&self.chain).await?;
        let Some(seen) = at.seen else {
            anchors.record(view.block.hash, anchor);
            return Ok(vec![Sight::View(view)]);
        };
        let distance = view.block.number.saturating_sub(seen.number);
        let routine = !needs_newest_block(reason) && !force && at.short_since.is_none();
        let is_unchanged = || at.is_unchanged(&view) && anchors.is_unchanged(anchor);
        if routine && may_defer(distance, at.deferrals) && is_unchanged() {
            at.deferrals += 1;
            return Ok(Vec::new());
        }
        at.deferrals = 0;
        at.requests += ancestry_requests(distance);
        let ancestor = self.chain.ancestor(view.block, seen.number).await?;
        anchors.record(view.block.hash, anchor);
        let reorganised = match ancestor {
            Some(hash) => {
                at.short_since = None;
                hash != seen.hash
            }
            // The endpoint may only lag.
            None => at.short_since.get_or_insert_with(Instant::now).elapsed() > self.short_max,
        };
        if reorganised {
            let again = self.chain.send_again(&self.wallet).await?;
            return Ok(vec![Sight::Turned(seen, again), Sight::View(view)]);
        }
        // The driver takes an older view as a sign of lag, and does not act on it.
        let is_older = view.block.number < seen.number;
        let deliver = ancestor.is_some() || is_older;
        Ok(Vec::from_iter(deliver.then_some(Sight::View(view))))
    }
}

/// Finds the transactions that removed members. It is a separate task, so that a slow event query cannot delay the
/// polls of an election. It ends with the watcher.
async fn find_removal_transactions(
    chain: Chain,
    mut removals: mpsc::Receiver<(Box<ChainView>, Box<ChainView>)>,
    sights: mpsc::Sender<Sight>,
) {
    while let Some((before, now)) = removals.recv().await {
        for token in removed(&before, &now).take(ENDINGS_MAX) {
            let (after, upto) = (before.block.number, now.block.number);
            match chain.ending(token, after, upto).await {
                Ok(ending) => {
                    if sights.send(Sight::Ended(token, ending)).await.is_err() {
                        return;
                    }
                }
                Err(why) => {
                    tracing::debug!(
                        "cannot find the transaction that ended the registration of token {token}: {why}"
                    );
                    break;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_within_the_allowed_lag_is_not_a_reorganisation() {
        const BLOCK_S: u64 = 12;
        let read_at = 1_000_000;
        for stale_after in [3, 300, 3_600] {
            let waited = short_max(Some(Duration::from_secs(stale_after))).as_secs();
            let newest_there = (read_at + waited - stale_after) / BLOCK_S;
            assert!(newest_there >= read_at / BLOCK_S, "{stale_after} s");
        }
        assert_eq!(short_max(None), SHORT_MAX, "a development chain");
    }
}
