//! Polls the contract: the newest block every 250 ms or on request, and the whole view when that block has changed.
//! An endpoint that does not answer is reported.
//!
//! Each view that moves the node forward descends from the one before it, starting with the view that showed its
//! registration. Otherwise `Sight::Turned` is sent first.

use crate::facts::Trouble;
use crate::partings::gone;
use std::sync::Arc;
use std::time::{Duration, Instant};
use synod_chain::{Chain, ChainError, Ending, Wallet};
use synod_counter::Gate;
use synod_wire::{BlockRef, ChainView, Incarnation, Token};
use tokio::sync::{Notify, mpsc};

const LOOK_EVERY: Duration = Duration::from_millis(250);
/// However often we are asked: not more than this.
const LOOK_AT_MOST_EVERY: Duration = Duration::from_millis(15);
/// And at a block that we have passed by: a broken leader may name any.
const LOOK_BACK_AT_MOST_EVERY: Duration = Duration::from_millis(100);

/// Between two attempts to get an orphaned registration into a block again.
const RESEND_EVERY: Duration = Duration::from_secs(3);

/// Members that go at once, and whose ends are looked for.
const ENDINGS_MAX: usize = 8;
/// Views without somebody who was there, whose end is not looked for yet.
const PARTINGS_MAX: usize = 16;

/// See [`Watcher::short_max`]: on chains whose blocks may have any age, and at least.
pub const SHORT_MAX: Duration = Duration::from_secs(30);

/// See [`Watcher::short_max`]. An endpoint that only lags shows blocks that are at most `stale_after` old, since nothing else that it says counts. So it reaches
/// what we read within that time; whoever does not is on another chain.
pub fn short_max(stale_after: Option<Duration>) -> Duration {
    stale_after.unwrap_or_default().max(SHORT_MAX)
}

/// What was seen.
pub enum Sight {
    /// The contract at a newer block.
    View(Box<ChainView>),
    /// The contract at a block that we had passed by, or had not been there for.
    Past(Box<ChainView>),
    /// A member that the view before this lists no longer, and the transaction that ended it, if there is one.
    Ended(Token, Option<Ending>),
    /// The chain was reorganised: the block that we read last is gone, and so many of our transactions are sent again.
    Turned(BlockRef, usize),
    /// The endpoint does not answer, or with nothing that counts; told at each look, since the reason may change.
    Trouble(Trouble),
}

/// Whoever looks.
pub struct Watcher {
    /// At this.
    pub chain: Chain,
    /// Sends again what a reorganisation took back.
    pub wallet: Arc<Wallet>,
    /// Names blocks that we have passed by.
    pub gate: Arc<Gate>,
    /// The driver wants a look now.
    pub driver: Arc<Notify>,
    /// Blocks that have to follow before a token that came or went counts, and some more.
    pub confirmations: u64,
    /// A chain that stays shorter than what we read for so long has never had the rest.
    pub short_max: Duration,
}

/// This boot's registration.
#[derive(Clone, Copy)]
pub(crate) struct Registration {
    pub token: Token,
    pub incarnation: Incarnation,
    /// The block of the view that showed it. The driver starts from that view.
    pub block: BlockRef,
}

impl Registration {
    /// A token that was sold or has expired is still among the former members.
    fn is_orphaned(&self, view: &ChainView) -> bool {
        let mut known = view.members.iter().chain(&view.former);
        !known.any(|m| m.token == self.token && m.incarnation >= self.incarnation)
    }
}

impl Watcher {
    /// Runs until the receiver is gone.
    pub async fn follow(self, sights: mpsc::Sender<Sight>) {
        self.follow_from(None, sights).await;
    }

    /// As [`Watcher::follow`], for a node that has read the chain before.
    pub(crate) async fn follow_from(self, own: Option<Registration>, sights: mpsc::Sender<Sight>) {
        // the newest that was read; a shorter chain is no news until it is the longer one
        let mut seen: Option<BlockRef> = own.map(|own| own.block);
        let mut short_since: Option<Instant> = None;
        let mut troubled = false;
        let mut resent: Option<Instant> = None;
        let mut looked_back: Option<Instant> = None;
        let mut listed: Option<Box<ChainView>> = None;
        let (parted, partings) = mpsc::channel(PARTINGS_MAX);
        tokio::spawn(tell_endings(self.chain.clone(), partings, sights.clone()));
        loop {
            if let Some(number) = self.gate.passed_by()
                && looked_back.is_none_or(|at| at.elapsed() >= LOOK_BACK_AT_MOST_EVERY)
            {
                looked_back = Some(Instant::now());
                if let Some(past) = self.look_back(number).await
                    && sights.send(past).await.is_err()
                {
                    return;
                }
            }
            let first = listed.is_none();
            let mut news = match self.look(seen, troubled || first, &mut short_since).await {
                Ok(news) => {
                    // who lags says nothing that counts
                    troubled &= short_since.is_some();
                    news
                }
                Err(why) => {
                    // silence takes nothing back, and whoever comes back from it may lag
                    (troubled, short_since) = (true, None);
                    vec![Sight::Trouble(Trouble::from(&why))]
                }
            };
            if first {
                self.add_history(&mut news).await;
            }
            let mut newest = None;
            for sight in news {
                match &sight {
                    Sight::Turned(..) => {
                        (seen, short_since, resent) = (None, None, Some(Instant::now()));
                    }
                    Sight::View(view)
                        if seen.is_none_or(|seen| view.block.number >= seen.number) =>
                    {
                        seen = Some(view.block);
                        newest = Some(view.clone());
                    }
                    Sight::View(_) | Sight::Past(_) | Sight::Trouble(_) | Sight::Ended(..) => {}
                }
                if sights.send(sight).await.is_err() {
                    return;
                }
            }
            if let Some(view) = newest {
                resent = resent.filter(|_| own.is_some_and(|own| own.is_orphaned(&view)));
                let before = listed.replace(view.clone());
                if let Some(before) = before.filter(|before| gone(before, &view).next().is_some()) {
                    // without a place people read that the transaction is not known
                    let _ = parted.try_send((before, view));
                }
            }
            if resent.is_some_and(|at| at.elapsed() >= RESEND_EVERY) {
                resent = Some(Instant::now());
                self.resend().await;
            }
            self.wait_for_next_poll().await;
        }
    }

    async fn wait_for_next_poll(&self) {
        let behind = self.gate.behind();
        tokio::time::sleep(LOOK_AT_MOST_EVERY).await;
        tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY) => {}
            () = self.driver.notified() => {}
            () = behind.notified() => {}
        }
    }

    async fn look_back(&self, number: u64) -> Option<Sight> {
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
            if let Some(past) = self.look_back(number).await {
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

    /// One poll. `force` asks for a view even if the newest block is still `seen`. `short_since` is the start of the
    /// period in which the endpoint could not show whether `seen` is on its chain.
    async fn look(
        &self,
        seen: Option<BlockRef>,
        force: bool,
        short_since: &mut Option<Instant>,
    ) -> Result<Vec<Sight>, ChainError> {
        let newest = self.chain.head().await?;
        if !force && seen.is_some_and(|seen| seen.hash == newest.hash) {
            *short_since = None;
            return Ok(Vec::new());
        }
        // The chain may have changed since `newest`, so everything below is about the view's own block.
        let view = Box::new(self.chain.view().await?);
        let Some(seen) = seen else {
            return Ok(vec![Sight::View(view)]);
        };
        let ancestor = self.chain.ancestor(view.block, seen.number).await?;
        let turned = match ancestor {
            Some(hash) => {
                *short_since = None;
                hash != seen.hash
            }
            // The endpoint may only lag.
            None => short_since.get_or_insert_with(Instant::now).elapsed() > self.short_max,
        };
        if turned {
            let again = self.chain.send_again(&self.wallet).await?;
            return Ok(vec![Sight::Turned(seen, again), Sight::View(view)]);
        }
        // The driver takes an older view as a sign of lag, and does not act on it.
        let is_older = view.block.number < seen.number;
        let deliver = ancestor.is_some() || is_older;
        Ok(Vec::from_iter(deliver.then_some(Sight::View(view))))
    }
}

/// By which transactions members went, from one view to the next. An endpoint that is slow with events, or never answers, keeps nobody from looking at the chain:
/// whoever went may have led. Ends with the watcher.
async fn tell_endings(
    chain: Chain,
    mut partings: mpsc::Receiver<(Box<ChainView>, Box<ChainView>)>,
    sights: mpsc::Sender<Sight>,
) {
    while let Some((before, now)) = partings.recv().await {
        for token in gone(&before, &now).take(ENDINGS_MAX) {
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
    fn whoever_lags_as_far_as_he_may_has_caught_up_before_that_is_a_reorganisation() {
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
