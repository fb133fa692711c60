//! Several endpoints, one of which lies, is on another chain, or is gone.

use crate::common::{Kms, deploy, deploy_for, devchain, registered, settings, url};
use crate::liar::{LIES, Liar};
use crate::refusals::liar;
use std::time::{Duration, Instant};
use synod_chain::{Chain, ChainError, ChainSettings};
use synod_wire::Address;

async fn through(endpoints: &[&str], agree: Option<usize>, contract: Address) -> Chain {
    let settings = ChainSettings {
        agree,
        ..settings(&endpoints.join(","), contract)
    };
    Chain::connect(&settings).await.unwrap()
}

async fn refused(chain: &Chain) -> String {
    let error = chain.view().await.err().unwrap();
    assert!(matches!(error, ChainError::Unavailable { .. }), "{error}");
    error.to_string()
}

#[tokio::test]
async fn false_membership_is_outvoted_by_two_honest_endpoints() {
    let running = devchain(None).await;
    let kms = Kms::new();
    let honest = url(&running);
    let chain = deploy(&honest, &kms).await;
    let nodes = registered(&chain, &kms).await;
    let contract = chain.domain().contract;
    // the first node's instance is another one, says this endpoint
    let (instance, other) = (nodes[0].instance_id, "5".repeat(40));
    let lying = liar(honest.clone(), hex::encode(instance.0), other.clone()).await;

    let fooled = through(&[&lying], None, contract).await;
    let seen = fooled.view().await.unwrap().members[0].instance_id;
    assert_eq!(hex::encode(seen.0), other, "one endpoint is believed");

    let others = [honest.as_str(), honest.as_str()];
    let second = through(&[others[0], &lying, others[1]], None, contract).await;
    let seen = second.view().await.unwrap().members[0].instance_id;
    assert_eq!(seen, instance);
    // nobody confirms what it says, so the next one is asked first
    let first = through(&[&lying, others[0], others[1]], None, contract).await;
    let seen = first.view().await.unwrap().members[0].instance_id;
    assert_eq!(seen, instance);
    let all = through(&[others[0], &lying], Some(2), contract).await;
    assert!(refused(&all).await.contains(&lying), "who differs is named");
}

#[tokio::test]
async fn wrong_chain_and_dead_endpoints_are_outvoted_but_fail_when_alone() {
    let (running, elsewhere) = (devchain(None).await, devchain(None).await);
    let kms = Kms::new();
    let (here, fork) = (url(&running), url(&elsewhere));
    let chain = deploy(&here, &kms).await;
    let contract = chain.domain().contract;
    // the same deployment in the same second would make the same blocks
    deploy_for(&fork, &kms, 3_600).await;
    let nobody = "http://127.0.0.1:1";
    let babbling = liar(
        here.clone(),
        "\"result\"".to_owned(),
        "\"nothing\"".to_owned(),
    )
    .await;
    for first in [nobody, &babbling] {
        let passed_over = through(&[first, &here, &here], None, contract).await;
        assert_eq!(passed_over.view().await.unwrap().members.len(), 0);
    }
    for other in [fork.as_str(), nobody] {
        let outvoted = through(&[&here, other, &here], None, contract).await;
        assert_eq!(outvoted.view().await.unwrap().members.len(), 0);
        let alone = through(&[&here, other], None, contract).await;
        refused(&alone).await;
    }
}

#[tokio::test]
async fn slow_endpoint_does_not_delay_a_quorum_of_two() {
    let running = devchain(None).await;
    let honest = url(&running);
    let contract = deploy(&honest, &Kms::new()).await.domain().contract;
    let mut lies = LIES.into_iter();
    let drips = lies.find(|(name, ..)| *name == "a byte now and then");
    let slow = Liar::before(&honest, drips.unwrap().2).await;
    slow.lies(true);
    let chain = through(&[&honest, &slow.url, &honest], None, contract).await;
    let begun = Instant::now();
    assert!(chain.view().await.unwrap().members.is_empty());
    // one call may take five seconds, and this takes several
    let took = begun.elapsed();
    assert!(took < Duration::from_secs(9), "{took:?}");
}
