//! Today's client against a contract deployed from the init code of release 0.1.0.

use crate::common::{Kms, dev, devchain, settings, url};
use crate::lifecycle::life_cycle_on;
use crate::refusals::create;
use alloy::primitives::{Address, U256};
use alloy::sol_types::SolValue as _;
use synod_chain::governance::{Decision, decide};
use synod_chain::{Bookmark, Chain, ContractChanges, operator};
use synod_wire::Hash;

const INIT_CODE: &[u8] = include_bytes!("../../../../contracts/released/0.1.0.bin");

/// With the same arguments as `common::deploy`.
pub async fn deploy_released(rpc: &str) -> Chain {
    let kms = Kms::new();
    let arguments = (
        Address::from(dev(0).address().0),
        Address::from(kms.root().0),
        vec![Address::from(kms.app_id.0)],
        3_u64,
        U256::from(10),
        86_400_u64,
    );
    let init = [INIT_CODE, &arguments.abi_encode_params()].concat();
    let contract = create(rpc, &init, 12_000_000).await;
    Chain::connect(&settings(rpc, contract)).await.unwrap()
}

#[tokio::test]
async fn cluster_lifecycle_runs_on_the_released_contract() {
    let running = devchain(None).await;
    life_cycle_on(deploy_released(&url(&running)).await).await;
}

#[tokio::test]
async fn an_owner_governs_and_reads_the_released_contract() {
    let running = devchain(None).await;
    let chain = deploy_released(&url(&running)).await;
    let rules = operator::rules(&chain).await.unwrap();
    assert_eq!((rules.owner, rules.founders), (dev(0).address(), 3));
    for decision in [
        Decision::AllowCompose(Hash([1; 32])),
        Decision::AllowImage(Hash([2; 32])),
        Decision::Platform {
            any_device: true,
            tcb_up_to_date: true,
        },
    ] {
        decide(&chain, &dev(0), &decision).await.unwrap();
    }
    let news = chain.news(&mut Bookmark::default(), 0).await.unwrap();
    let ContractChanges::Events(events) = news else {
        panic!("expected events, found {news:?}")
    };
    for name in ["ComposeHashAdded", "OsImageHashAdded", "PlatformRuleSet"] {
        assert!(
            events.iter().any(|it| it.event.get(name).is_some()),
            "{name}"
        );
    }
}
