//! Monitors the wallet's balance. It reports once when the balance falls below the reserve, which is a month of renewals
//! and ten restarts, and once when it recovers. A node without gas needs another member to pay for its election.

use crate::observe::alerts::{Alert, Notifier};
use crate::observe::messages::Severity;
use crate::observe::metrics::Metrics;
use crate::observe::status::{Gas, Missing, SharedStatus};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::{Chain, ChainError, Rates, Wallet, in_ether};
use synod_wire::{Address, Token};
use tokio::sync::OnceCell;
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
    fn update(&mut self, low: bool) -> Option<bool> {
        let changed = low != std::mem::replace(&mut self.low, low);
        changed.then_some(low)
    }
}

/// The balance below which gas is low. It also covers [`ELECTIONS_LOW`] elections, which cost more in a large cluster.
fn reserve_wei(rates: &Rates, lifetime_s: u64, seats: u64) -> u128 {
    let election_wei = rates.prices(seats).election_wei;
    let elections_wei = election_wei.saturating_mul(ELECTIONS_LOW.into());
    rates.reserve_wei(lifetime_s).max(elections_wei)
}

/// The balance that is recommended for a new node: for the registration and the reserve.
pub async fn first_wei(chain: &Chain) -> Result<u128, ChainError> {
    let seats = chain.view().await?.seated_count.max(1);
    let (rates, lifetime_s) = tokio::try_join!(chain.rates(), chain.max_lifetime_s())?;
    let registration_wei = rates.prices(seats).registration_wei;
    Ok(registration_wei.saturating_add(reserve_wei(&rates, lifetime_s, seats)))
}

pub(crate) struct GasMonitor {
    pub token: Token,
    pub chain: Chain,
    pub wallet: Arc<Wallet>,
    pub shared_status: Arc<SharedStatus>,
    pub notifier: Arc<Notifier>,
    pub metrics: Arc<Metrics>,
    /// The policy's limit on a registration's lifetime.
    pub max_age_s: u64,
    /// The contract's limit, once it is read.
    pub max_lifetime_s: OnceCell<u64>,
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
        monitor.shared_status.update(|status| status.gas = gas);
        monitor
            .shared_status
            .show_gas_budget(monitor.wallet.left_today());
        let is_low = gas.is_some_and(|gas| monitor.shared_status.is_gas_low(&gas));
        if let Some(gas) = &gas
            && let Some(low) = alarm.update(is_low)
        {
            monitor.metrics.gas_low(low);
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
            if self
                .shared_status
                .look(|status| status.chain_trouble.is_some())
            {
                self.shared_status.update(|status| status.gas = None);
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
            .shared_status
            .look(|status| status.view.as_ref().map(|view| view.seated_count));
        let (rates, ballots) = (self.chain.rates().await?, ballots.unwrap_or(1));
        let lifetime_s = self
            .max_lifetime_s
            .get_or_try_init(|| self.chain.max_lifetime_s());
        let lifetime_s = self.max_age_s.min(*lifetime_s.await?);
        self.shared_status
            .show_gas_reserve(reserve_wei(&rates, lifetime_s, ballots));
        let prices = rates.prices(ballots);
        if self.lacks_budget(prices.election_wei)
            && let Some(instance) = self.shared_status.look(|status| status.instance_id)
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
            "gas is low: wallet {wallet} holds {holds} ether, and a month of renewals and ten restarts take {}. Add \
             funds: synod deploy --top-up, or synod contract fund {}",
            in_ether(self.shared_status.gas_reserve_wei()),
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
        let mut alarm = LowBalance::default();
        let reports = [false, true, true, false].map(|low| alarm.update(low));
        assert_eq!(reports, [None, Some(true), None, Some(false)]);
        let free = Gas {
            balance_wei: 0,
            election_wei: 0,
        };
        assert_eq!(free.elections(), u64::MAX);
    }
}
