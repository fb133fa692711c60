//! Estimates what a node's transactions cost over time, from today's fees. It decides on warnings, funding and pauses,
//! and never on what is signed. The amounts of gas are those of `contracts/snapshots/`, rounded up.

use crate::ChainError;
use crate::rpc::Network;
use crate::write::price::{ROLLUP_MARGIN, market, rollup_reserve_per_byte};

const DAY_S: u128 = 86_400;
const RENEWAL_GAS: u128 = 41_000;
const RENEWAL_LEN: u128 = 250;
/// A node renews after a third of its registration's lifetime.
const RENEWALS_PER_LIFETIME: u128 = 3;
const RESTART_GAS: u128 = 110_000;
const RESTART_LEN: u128 = 1_000;
/// An anchor without signatures, and each signature.
const ANCHOR_GAS: u128 = 64_000;
const ANCHOR_LEN: u128 = 500;
const SIGNATURE_GAS: u128 = 30_000;
const SIGNATURE_LEN: u128 = 96;
const RESERVE_DAYS: u64 = 30;
const RESERVE_RESTARTS: u128 = 10;

/// The current fees.
#[derive(Clone, Copy, Debug, Default)]
pub struct Rates {
    /// What a transaction pays for each gas: the base fee and the tip.
    pub gas_wei: u128,
    /// What it offers for each gas.
    pub gas_max_wei: u128,
    /// What is reserved for each of its bytes on a rollup.
    pub byte_max_wei: u128,
}

impl Rates {
    pub(crate) async fn read(network: Network<'_>) -> Result<Self, ChainError> {
        let (fees, byte_max_wei) = tokio::join!(
            market(network, "register"),
            rollup_reserve_per_byte(network)
        );
        let fees = fees?;
        Ok(Self {
            // The offer is twice the base fee, plus the tip.
            gas_wei: fees.max.midpoint(fees.tip),
            gas_max_wei: fees.max,
            byte_max_wei,
        })
    }

    /// What a wallet must hold to send such a transaction.
    pub(crate) fn most_wei(&self, gas: u128, len: u128) -> u128 {
        let execution = self.gas_max_wei.saturating_mul(gas);
        execution.saturating_add(self.byte_max_wei.saturating_mul(len))
    }

    fn cost_wei(&self, gas: u128, len: u128) -> u128 {
        let data = self.byte_max_wei.saturating_mul(len) / ROLLUP_MARGIN;
        self.gas_wei.saturating_mul(gas).saturating_add(data)
    }

    /// The renewals of so many days.
    pub fn renewals_wei(&self, days: u64, lifetime_s: u64) -> u128 {
        let each = self.cost_wei(RENEWAL_GAS, RENEWAL_LEN);
        over_days(each.saturating_mul(RENEWALS_PER_LIFETIME), lifetime_s, days)
    }

    /// The anchors of so many days, if the log always grows.
    pub fn anchors_wei(&self, days: u64, interval_s: u64, voters: u64) -> u128 {
        let signatures = u128::from(voters / 2 + 1);
        let gas = ANCHOR_GAS + SIGNATURE_GAS * signatures;
        let each = self.cost_wei(gas, ANCHOR_LEN + SIGNATURE_LEN * signatures);
        over_days(each, interval_s, days)
    }

    /// A month of renewals and ten restarts.
    pub fn reserve_wei(&self, lifetime_s: u64) -> u128 {
        let restart = self.cost_wei(RESTART_GAS, RESTART_LEN);
        let renewals = self.renewals_wei(RESERVE_DAYS, lifetime_s);
        renewals.saturating_add(restart.saturating_mul(RESERVE_RESTARTS))
    }

    /// How many restarts this balance pays for. The last one needs its whole offer, with a quarter more gas.
    pub fn restarts(&self, balance_wei: u128) -> u64 {
        let offer = self.most_wei(RESTART_GAS + RESTART_GAS / 4, RESTART_LEN);
        let Some(spare) = balance_wei.checked_sub(offer) else {
            return 0;
        };
        // Gas can be free.
        let others = spare.checked_div(self.cost_wei(RESTART_GAS, RESTART_LEN));
        let others = others.and_then(|it| u64::try_from(it).ok());
        others.unwrap_or(u64::MAX).saturating_add(1)
    }
}

fn over_days(each_wei: u128, every_s: u64, days: u64) -> u128 {
    each_wei.saturating_mul(DAY_S * u128::from(days)) / u128::from(every_s.max(1))
}
