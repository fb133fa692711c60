//! Finds the cause of a stalled election outside the cluster: the chain, the gas or an expired registration. The election
//! core sees only that no leader appears.

use crate::contract::gas::spent_budget;
use crate::driver::context::Context;
use crate::identity::boot::place;
use crate::observe::status::Missing;
use synod_chain::in_ether;
use synod_wire::{BlockRef, ChainView};

/// More than two of Ethereum's slots, because one may be missed.
const HALTED_AFTER_S: u64 = 30;

#[derive(Default)]
pub(super) struct Causes {
    /// A block that was old when a poll found it to be the newest.
    halted_at: Option<BlockRef>,
}

impl Causes {
    pub(super) fn find(&mut self, cx: &Context, view: &ChainView, now_s: u64) -> Option<Missing> {
        // Without `--stale-after` the chain mines on demand.
        let is_old = cx.config.stale_after.is_some()
            && now_s.saturating_sub(view.block.time) > HALTED_AFTER_S;
        if is_old && !cx.polls.is_outdated(view.block.hash) {
            self.halted_at = Some(view.block);
        }
        let halted = (self.halted_at == Some(view.block)).then(|| Missing {
            what: Missing::BLOCKS,
            expected: "a block that records the election".to_owned(),
            found: format!("none after block {}", view.block.number),
            remedy: "The chain has stopped, or the RPC endpoint lags. Elections resume with the next block.".to_owned(),
        });
        halted
            .or_else(|| gas(cx))
            .or_else(|| registration(cx, view))
    }
}

fn gas(cx: &Context) -> Option<Missing> {
    let (gas, wallet, instance) = cx
        .status
        .look(|it| Some((it.gas?, it.wallet?, it.instance_id?)))?;
    let left_wei = cx.status.gas_budget_wei();
    let mut missing = if gas.elections() == 0 {
        Missing {
            what: Missing::GAS,
            expected: format!(
                "{} ether for an election, in any voter's wallet",
                in_ether(gas.election_wei)
            ),
            found: format!("{} ether in this node's", in_ether(gas.balance_wei)),
            remedy: format!("Fund the wallet: synod contract fund {wallet} --value ETHER"),
        }
    } else if left_wei < gas.election_wei {
        spent_budget(
            cx.config.token,
            (wallet, instance),
            gas.election_wei,
            left_wei,
        )
    } else {
        return None;
    };
    missing.remedy = format!("{} {}", missing.remedy, place(&cx.config));
    Some(missing)
}

fn registration(cx: &Context, view: &ChainView) -> Option<Missing> {
    let own = view.member(cx.config.token)?;
    (own.expires_at < view.block.time).then(|| Missing {
        what: Missing::REGISTRATION,
        expected: "a valid registration, without which this node cannot be elected".to_owned(),
        found: "one that has expired".to_owned(),
        remedy: "The node registers again by itself. If this lasts, its log says why.".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Config;
    use crate::driver::testing::{Fixture, view};
    use crate::observe::status::Gas;
    use std::time::Duration;
    use synod_wire::Address;

    #[test]
    fn the_cause_that_must_be_fixed_first_is_named() {
        let (node, mut view) = (Fixture::new(), view());
        let mut config = Config::clone(&node.cx.config);
        config.stale_after = Some(Duration::from_secs(300));
        let cx = Context {
            config: config.into(),
            ..Context::clone(&node.cx)
        };
        let mut causes = Causes::default();
        let mut cause = |view: &ChainView, balance_wei, age_s| {
            cx.status.update(|status| {
                (status.wallet, status.instance_id) = (Some(Address::ZERO), Some(Address::ZERO));
                status.gas = Some(Gas {
                    balance_wei,
                    election_wei: 10,
                });
            });
            causes
                .find(&cx, view, view.block.time + age_s)
                .map(|it| it.what)
        };
        assert_eq!(cause(&view, 10, 0), None);
        view.block.time = view.members[1].expires_at + 1;
        assert_eq!(cause(&view, 10, 0), Some(Missing::REGISTRATION));
        cx.status.show_gas_budget(Some(9));
        assert_eq!(cause(&view, 10, 0), Some(Missing::GAS_BUDGET));
        assert_eq!(cause(&view, 9, 31), Some("new blocks"));
        view.block.number += 1;
        assert_eq!(cause(&view, 9, 0), Some(Missing::GAS));
    }
}
