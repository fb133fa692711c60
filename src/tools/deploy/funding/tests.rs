//! The amounts that a plan sends, and the wallets that get them.

use super::*;
use crate::file;
use crate::plan::NodeFacts;

const GWEI: u128 = 1_000_000_000;
const MILLIETHER: u128 = 1_000_000 * GWEI;
const OWNER: Address = Address([9; 20]);

/// The simulator's three nodes, with these lines before and after them.
fn at_fee(gas_wei: u128, keys: &str, tables: &str) -> (Spec, Upkeep) {
    let text = format!("{keys}\n{}\n{tables}", file::three_simulated_nodes());
    let spec = file::parse(text.as_bytes()).unwrap();
    let rates = Rates {
        gas_wei,
        ..Rates::default()
    };
    let upkeep = Upkeep::new(&spec, &rates);
    (spec, upkeep)
}

fn holding(balances: [Option<u128>; 3]) -> Facts {
    let node = |(id, wei): (u8, Option<u128>)| {
        let wallet = wei.map(|wei| (Address([id; 20]), wei));
        let facts = NodeFacts {
            wallet,
            ..NodeFacts::default()
        };
        (u64::from(id), facts)
    };
    Facts {
        nodes: (1..).zip(balances).map(node).collect(),
        ..Facts::default()
    }
}

#[test]
fn only_days_or_a_top_up_make_the_amount_follow_the_fees() {
    for (gas_wei, keys, tables, tops_up, milliether) in [
        (GWEI, "", "", false, 10),
        (GWEI, "fund = 0", "", false, 0),
        (GWEI, "fund = 90", "", false, 90_000),
        (GWEI, "fund = 2", "", true, 2_000),
        (GWEI, "", "", true, 290),
        (GWEI, "fund = '90d'", "", false, 290),
        (GWEI, "fund = ' 90 Days'", "", false, 290),
        (
            GWEI,
            "fund = '90d'",
            "[options]\nanchor-interval = '24h'",
            false,
            28,
        ),
        (0, "fund = '90d'", "", false, 10),
    ] {
        let (spec, upkeep) = at_fee(gas_wei, keys, tables);
        let found = adoption_wei(&spec, &upkeep, tops_up);
        assert_eq!(found, milliether * MILLIETHER, "{keys} {tables}");
    }
}

#[test]
fn a_top_up_skips_wallets_that_are_full_unknown_foreign_or_about_to_change() {
    let (mut spec, upkeep) = at_fee(GWEI, "", "");
    let facts = holding([Some(10 * MILLIETHER), Some(285 * MILLIETHER), None]);
    let payment = Step::TopUp {
        node: 1,
        wallet: Address([1; 20]),
        wei: 280 * MILLIETHER,
    };
    assert_eq!(top_ups(&spec, &facts, &[], &upkeep, OWNER), [payment]);
    assert_eq!(
        top_ups(&spec, &facts, &[Step::Adopt(1)], &upkeep, OWNER),
        []
    );
    spec.nodes.get_mut(&1).unwrap().owner = Some(Address([8; 20]));
    assert_eq!(top_ups(&spec, &facts, &[], &upkeep, OWNER), []);
}

#[test]
fn a_top_up_pays_a_node_whose_adoption_is_mined_unless_the_keys_change() {
    let (spec, upkeep) = at_fee(GWEI, "", "");
    let mut facts = holding([Some(10 * MILLIETHER), None, None]);
    facts.nodes.get_mut(&1).unwrap().is_funded = true;
    let payments = |steps: &[Step]| top_ups(&spec, &facts, steps, &upkeep, OWNER).len();
    assert_eq!(payments(&[Step::Adopt(1)]), 1);
    assert_eq!(payments(&[Step::AwaitRefunds, Step::Adopt(1)]), 0);
}

#[test]
fn writes_depend_on_anchors_only_once_each_wallet_can_pay_for_a_month() {
    let (mut spec, upkeep) = at_fee(GWEI, "", "");
    (spec.chain_id, spec.fund_wei) = (8_453, adoption_wei(&spec, &upkeep, false));
    let (new, adoptions) = (holding([None; 3]), [1, 2, 3].map(Step::Adopt));
    assert!(check_pause(&spec, &new, &adoptions, &upkeep).is_err());
    spec.fund_wei = upkeep.wei_for(PAUSE_DAYS_MIN);
    check_pause(&spec, &new, &adoptions, &upkeep).unwrap();

    let mut running = holding([Some(spec.fund_wei), Some(MILLIETHER), None]);
    assert!(check_pause(&spec, &running, &[], &upkeep).is_err());
    let steps = top_ups(&spec, &running, &[], &upkeep, OWNER);
    check_pause(&spec, &running, &steps, &upkeep).unwrap();
    running.nodes.get_mut(&1).unwrap().is_current = true;
    check_pause(&spec, &running, &[], &upkeep).unwrap();
}

#[test]
fn the_anchors_must_fit_into_half_of_the_budget() {
    for (options, passes) in [
        ("", false),
        ("gas-budget = 0.2", true),
        ("anchor-interval = '2h'", true),
    ] {
        let (spec, upkeep) = at_fee(20 * GWEI, "", &format!("[options]\n{options}"));
        let checked = check_pause(&spec, &holding([Some(u128::MAX); 3]), &[], &upkeep);
        assert_eq!(checked.is_ok(), passes, "{options}");
    }
}

#[test]
fn yes_does_not_confirm_a_large_amount_that_the_fees_decide() {
    let (mut spec, upkeep) = at_fee(10 * GWEI, "fund = '90d'", "");
    spec.fund_wei = adoption_wei(&spec, &upkeep, false);
    assert!(check_unattended(&spec, &[Step::Adopt(1)]).is_err());
    check_unattended(&spec, &[Step::Publish]).unwrap();
    spec.fund = Fund::Wei(spec.fund_wei);
    check_unattended(&spec, &[Step::Adopt(1)]).unwrap();
    let steps = top_ups(&spec, &holding([Some(0); 3]), &[], &upkeep, OWNER);
    assert!(check_unattended(&spec, &steps).is_err());
}
