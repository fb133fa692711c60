//! Batches of forwarded writes, and the pages of their results.

use super::{cluster, sink};
use crate::format::rpc::{REQUEST_LEN_MAX, Request, Rpc, decode};
use crate::tests::world::World;
use crate::{FeatureLevel, ProposeError};
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

const MIB: usize = 1 << 20;

async fn at_level(level: FeatureLevel) -> World {
    let world = cluster([level; 3]).await;
    world.raise().await;
    world
}

/// Submits a write of one byte for each length of a response, all at once at a follower.
async fn forward(world: &World, lens: &[usize]) -> Vec<Result<usize, ProposeError>> {
    let log = sink(world, 2);
    join_all(
        lens.iter()
            .map(async |len| Ok(log.submit(("w".to_owned(), *len)).await?.1.len())),
    )
    .await
}

#[tokio::test]
async fn concurrent_writes_share_a_request() {
    let (world, requests) = (
        at_level(FeatureLevel::V3).await,
        Arc::new(AtomicUsize::new(0)),
    );
    let counted = Arc::clone(&requests);
    world.tap(move |_, _, request, response| {
        let is_write = matches!(
            decode::<Request>(request).unwrap().rpc,
            Rpc::Write { .. } | Rpc::Writes { .. }
        );
        counted.fetch_add(usize::from(is_write && response.is_none()), SeqCst);
        true
    });
    let results = forward(&world, &Vec::from_iter(0..20)).await;
    assert_eq!(results, Vec::from_iter((0..20).map(Ok)));
    assert_eq!(requests.load(SeqCst), 1);
    world.end().await;
}

#[tokio::test]
async fn a_large_response_costs_the_other_writes_of_its_batch_nothing() {
    let world = at_level(FeatureLevel::V3).await;
    let mut lens = vec![1, 3 * MIB, REQUEST_LEN_MAX, 3 * MIB + 1, 2];
    let mut results = forward(&world, &lens).await;
    lens.remove(2);
    assert!(matches!(
        results.remove(2),
        Err(ProposeError::Unknown { .. })
    ));
    assert_eq!(results, Vec::from_iter(lens.into_iter().map(Ok)));
    world.end().await;
}

#[tokio::test]
async fn writes_whose_results_cannot_be_fetched_have_an_unknown_outcome() {
    let world = at_level(FeatureLevel::V3).await;
    let fence = Arc::clone(&world.nodes[&2].fence);
    world.tap(move |_, _, request, response| {
        if response.is_some()
            && matches!(decode::<Request>(request).unwrap().rpc, Rpc::Writes { .. })
        {
            // The next request is never sent, which would otherwise mean "not written".
            fence.update(|state| state.leader = None);
        }
        true
    });
    let results = forward(&world, &[1, 3 * MIB, 2]).await;
    assert!(
        matches!(
            results[..],
            [Ok(1), Err(ProposeError::Unknown { .. }), Ok(2)]
        ),
        "{results:?}"
    );
    assert_eq!(sink(&world, 1).read_local(|state| state.bytes), 3);
    world.end().await;
}
