//! What the wallet can still pay for, in elections. A node that cannot pay needs others for its own election, so below ten it says so, once,
//! and again when there is enough. `Gauge` decides what to say; [`keep`] looks and says it.

use crate::observe::alerts::Alert;
use crate::observe::alerts::Notifier;
use crate::observe::status::{Gas, SharedStatus};
use std::sync::Arc;
use std::time::Duration;
use synod_chain::{Chain, ChainError, Wallet, in_ether};
use synod_wire::Token;

/// Elections that a wallet should be able to pay.
pub const ELECTIONS_LOW: u64 = 10;
/// Between two checks on a development chain, and on any chain until the first one succeeds.
const LOOK_EVERY: Duration = Duration::from_secs(15);
/// Between two checks where requests are scarce. A check costs each endpoint up to four.
const LOOK_FRUGALLY_EVERY: Duration = Duration::from_secs(300);

/// What was said last.
#[derive(Default)]
struct Gauge {
    low: bool,
}

impl Gauge {
    /// True: it is low now; false: it was, and is not any more; none: nothing new.
    fn read(&mut self, gas: &Gas) -> Option<bool> {
        let low = gas.elections() < ELECTIONS_LOW;
        let changed = low != std::mem::replace(&mut self.low, low);
        changed.then_some(low)
    }
}

/// What a wallet has to hold before its node registers: for that, and for [`ELECTIONS_LOW`] elections.
pub async fn first_wei(chain: &Chain) -> Result<u128, ChainError> {
    let seats = chain.view().await?.seated_count;
    let prices = chain.prices(seats.max(1)).await?;
    let elections = prices.election_wei.saturating_mul(ELECTIONS_LOW.into());
    Ok(prices.registration_wei.saturating_add(elections))
}

/// Everything that this takes.
pub struct GasMonitor {
    /// Which node.
    pub token: Token,
    /// The contract's chain.
    pub chain: Chain,
    /// Whose gas.
    pub wallet: Arc<Wallet>,
    /// Shows it.
    pub board: Arc<SharedStatus>,
    /// Hears of it.
    pub notifier: Arc<Notifier>,
}

pub(crate) fn interval(frugal: bool) -> Duration {
    if frugal {
        LOOK_FRUGALLY_EVERY
    } else {
        LOOK_EVERY
    }
}

pub(crate) async fn keep_every(keeper: GasMonitor, interval: Duration) {
    let mut gauge = Gauge::default();
    let mut pause = LOOK_EVERY;
    loop {
        match keeper.look().await {
            Ok(gas) => {
                pause = interval;
                keeper.board.update(|facts| facts.gas = Some(gas));
                if let Some(low) = gauge.read(&gas) {
                    keeper.say(&gas, low);
                }
            }
            // the watcher says that the chain is silent
            Err(why) => tracing::debug!("cannot read the wallet's balance: {why}"),
        }
        tokio::time::sleep(pause).await;
    }
}

impl GasMonitor {
    async fn look(&self) -> Result<Gas, ChainError> {
        let ballots = self
            .board
            .update(|facts| facts.view.as_ref().map(|view| view.seated_count));
        let prices = self.chain.prices(ballots.unwrap_or(1)).await?;
        Ok(Gas {
            balance_wei: self.chain.balance_wei(self.wallet.address()).await?,
            election_wei: prices.election_wei,
        })
    }

    fn say(&self, gas: &Gas, low: bool) {
        let (wallet, holds) = (self.wallet.address(), in_ether(gas.balance_wei));
        let elections = gas.elections();
        let text = if low {
            format!(
                "gas is low: wallet {wallet} holds {holds} ether, enough for {elections} elections \
                 ({ELECTIONS_LOW} are recommended). Add funds: synod contract fund {}",
                self.token
            )
        } else {
            format!("gas is sufficient again: {holds} ether, enough for {elections} elections")
        };
        let line = format!("Node {}: {text}", self.token);
        if low {
            tracing::warn!("{line}");
            self.notifier.alert(Alert::GasLow, &text);
        } else {
            tracing::info!("{line}");
        }
        self.notifier.say(line);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn low_gas_is_said_once_and_so_is_its_end() {
        let holds = |elections: u128| Gas {
            balance_wei: elections * 7 + 6,
            election_wei: 7,
        };
        let mut gauge = Gauge::default();
        assert_eq!(gauge.read(&holds(10)), None);
        assert_eq!(gauge.read(&holds(9)), Some(true));
        assert_eq!(gauge.read(&holds(0)), None);
        assert_eq!(gauge.read(&holds(10)), Some(false));
        let free = Gas {
            balance_wei: 0,
            election_wei: 0,
        };
        assert_eq!(free.elections(), u64::MAX);
    }
}
