//! Adapts trade messages and the accounts to the causal broadcast.

use crate::Accounts;
use crate::broadcast::{Membership, Payload};
use synod_wire::{Clock, Incarnation, Message, Token, batch::Batch};

/// For a batch, `message` is only its summary.
#[derive(Clone)]
pub(crate) struct TradeMessage {
    pub message: Message,
    pub batch: Option<Batch>,
}

impl Payload for TradeMessage {
    type Log = Accounts;

    fn clock(&self) -> Option<&Clock> {
        self.message.clock()
    }

    fn size_bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, Batch::size_bytes)
    }

    /// A batch waits for the entry that raises the feature level.
    fn is_readable(&self, accounts: &Accounts) -> bool {
        self.batch
            .as_ref()
            .is_none_or(|batch| accounts.takes(batch))
    }
}

impl Membership for Accounts {
    fn tokens(&self) -> impl Iterator<Item = Token> {
        self.sessions().map(|(token, _)| token)
    }

    fn listed(&self, token: Token) -> Option<Incarnation> {
        self.session(token).map(|session| session.incarnation)
    }

    fn was_ever_listed(&self, token: Token) -> bool {
        self.balance(token).is_some()
    }

    fn closed(&self, token: Token, incarnation: Incarnation) -> Option<u64> {
        Accounts::closed(self, token, incarnation)
    }
}

/// The highest number that an honest baseline can have for this incarnation, or `None` if it can have no entry. If no
/// second member responds, this is the only check on the leader. Every message concerns at least one trade, which the
/// log has decided or is among the `open_max` that each incarnation of each member may leave undecided.
pub(super) fn baseline_bound(
    accounts: &Accounts,
    open_max: usize,
    about: Token,
    incarnation: Incarnation,
) -> Option<u64> {
    accounts.balance(about)?;
    let listed = accounts.session(about)?.incarnation;
    if incarnation > listed {
        return None;
    }
    let decided = accounts.history.trades_of(about);
    let incarnations = accounts.sessions().map(|(_, s)| s.incarnation.0);
    let incarnations = incarnations.fold(1, u64::saturating_add);
    let undecided = incarnations.saturating_mul(open_max as u64);
    // A `Close` entry is no bound, because the current leader may have delivered more before it.
    Some(decided.saturating_add(undecided))
}
