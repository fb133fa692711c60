//! Monitors the wallet's balance, measured in elections. It reports once when the balance falls below
//! [`ELECTIONS_LOW`], and once when it recovers. A node without gas needs another member to pay for its election.

use crate::observe::alerts::{Alert, Notifier};
use crate::observe::messages::Severity;
use crate::observe::status::{Gas, Missing, SharedStatus};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::{Chain, ChainError, Wallet, in_ether};
use synod_wire::{Address, Token};
use tokio::time::Instant;

/// Elections that a wallet should be able to pay.
pub const ELECTIONS_LOW: u64 = 10;
/// Between two checks on a development chain, and on any chain after one has failed.
const INTERVAL: Duration = Duration::from_secs(15);
/// Between two checks where requests are scarce. A check costs each endpoint up to four.
const FRUGAL_INTERVAL: Duration = Duration::from_secs(300);
/// Between two such checks while the node waits for funds or for its owner.
const SHORTAGE_INTERVAL: Duration = Duration::from_secs(60);
const TICK: Duration = Duration::from_secs(1);

/// The state that was reported last.
#[derive(Default)]
struct LowBalance {
    low: bool,
}

impl LowBalance {
    /// Returns whether the balance is low, if that has changed.
    fn update(&mut self, gas: &Gas) -> Option<bool> {
        let low = gas.elections() < ELECTIONS_LOW;
        let changed = low != std::mem::replace(&mut self.low, low);
        changed.then_some(low)
    }
}

/// The balance that is recommended for a new node: for the registration and [`ELECTIONS_LOW`] elections.
pub async fn first_wei(chain: &Chain) -> Result<u128, ChainError> {
    let seats = chain.view().await?.seated_count;
    let prices = chain.prices(seats.max(1)).await?;
    let elections = prices.election_wei.saturating_mul(ELECTIONS_LOW.into());
    Ok(prices.registration_wei.saturating_add(elections))
}

pub(crate) struct GasMonitor {
    pub token: Token,
    pub chain: Chain,
    pub wallet: Arc<Wallet>,
    pub board: Arc<SharedStatus>,
    pub notifier: Arc<Notifier>,
}

pub(crate) fn interval(frugal: bool) -> Duration {
    if frugal { FRUGAL_INTERVAL } else { INTERVAL }
}

pub(crate) async fn keep_every(monitor: GasMonitor, interval: Duration) {
    let mut alarm = LowBalance::default();
    loop {
        let attempts = monitor.wallet.attempts();
        // The watcher reports an unreachable chain.
        let read = monitor.read().await;
        let gas = read
            .inspect_err(|why| tracing::debug!("cannot read the wallet's balance: {why}"))
            .ok();
        monitor.board.update(|status| status.gas = gas);
        monitor.board.show_gas_budget(monitor.wallet.left_today());
        if let Some(gas) = &gas
            && let Some(low) = alarm.update(gas)
        {
            monitor.report(gas, low);
        }
        let pause = match gas {
            None => INTERVAL,
            Some(gas) if gas.elections() == 0 || monitor.lacks_budget(gas.election_wei) => {
                interval.min(SHORTAGE_INTERVAL)
            }
            Some(_) => interval,
        };
        monitor.wait(pause, attempts).await;
    }
}

/// The status of a node whose gas budget does not cover a transaction.
pub(crate) fn spent_budget(
    token: Token,
    (wallet, instance): (Address, Address),
    needed_wei: u128,
    left_wei: u128,
) -> Missing {
    Missing {
        what: Missing::GAS_BUDGET,
        expected: format!("{} ether of --gas-budget", in_ether(needed_wei)),
        found: format!("{} ether", in_ether(left_wei)),
        remedy: format!(
            "The budget refills within a day. The token's owner can refill it now: synod contract adopt {token} \
             --wallet {wallet} --instance {instance} --fund 0"
        ),
    }
}

impl GasMonitor {
    /// Ends early once the wallet has tried another transaction. During an outage it withdraws the last reading, and
    /// waits for the chain instead.
    async fn wait(&self, pause: Duration, attempts: u64) {
        let mut due = Instant::now() + pause;
        loop {
            tokio::time::sleep(TICK).await;
            if self.board.look(|status| status.chain_trouble.is_some()) {
                self.board.update(|status| status.gas = None);
                due = due.min(Instant::now() + TICK);
            } else if Instant::now() >= due || self.wallet.attempts() != attempts {
                return;
            }
        }
    }

    fn lacks_budget(&self, election_wei: u128) -> bool {
        let reserve_wei = election_wei.saturating_mul(ELECTIONS_LOW.into());
        self.wallet
            .left_today()
            .is_some_and(|left_wei| left_wei < reserve_wei)
    }

    async fn read(&self) -> Result<Gas, ChainError> {
        let ballots = self
            .board
            .look(|status| status.view.as_ref().map(|view| view.seated_count));
        let prices = self.chain.prices(ballots.unwrap_or(1)).await?;
        if self.lacks_budget(prices.election_wei)
            && let Some(instance) = self.board.look(|status| status.instance_id)
        {
            let state = self
                .chain
                .token(self.token, self.wallet.address(), instance)
                .await?;
            self.wallet.follow_adoption(&state);
        }
        Ok(Gas {
            balance_wei: self.chain.balance_wei(self.wallet.address()).await?,
            election_wei: prices.election_wei,
        })
    }

    fn report(&self, gas: &Gas, low: bool) {
        let (wallet, holds) = (self.wallet.address(), in_ether(gas.balance_wei));
        let elections = gas.elections();
        if !low {
            let text =
                format!("gas is sufficient again: {holds} ether, enough for {elections} elections");
            return self.notifier.report(self.token, Severity::Info, &text);
        }
        let text = format!(
            "gas is low: wallet {wallet} holds {holds} ether, enough for {elections} elections \
             ({ELECTIONS_LOW} are recommended). Add funds: synod contract fund {}",
            self.token
        );
        self.notifier.report(self.token, Severity::Warn, &text);
        self.notifier.alert(Alert::GasLow, &text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_gas_and_its_end_are_reported_once() {
        let holds = |elections: u128| Gas {
            balance_wei: elections * 7 + 6,
            election_wei: 7,
        };
        let mut alarm = LowBalance::default();
        assert_eq!(alarm.update(&holds(10)), None);
        assert_eq!(alarm.update(&holds(9)), Some(true));
        assert_eq!(alarm.update(&holds(0)), None);
        assert_eq!(alarm.update(&holds(10)), Some(false));
        let free = Gas {
            balance_wei: 0,
            election_wei: 0,
        };
        assert_eq!(free.elections(), u64::MAX);
    }
}
