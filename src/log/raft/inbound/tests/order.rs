//! Appends that arrive while earlier ones are still on their way to the log.

use super::*;
use futures_util::future::join_all;

/// Appends of one entry each, in order.
async fn chain(len: u64) -> Vec<Request> {
    let (engine, _fence, _dir) = follower().await;
    let mut requests = Vec::new();
    let (mut prev, mut hash) = (None, None);
    for index in 0..len {
        let entry = match index {
            0 => first(&[1, 2, 3]),
            _ => up(1, index, 7),
        };
        let request = append(1, prev, hash, vec![entry], None);
        assert_eq!(say(&engine, &request).await, "Success");
        requests.push(request);
        (prev, hash) = engine.0.out.store.id_at(index).await.unwrap().unzip();
    }
    engine.close().await;
    requests
}

/// Raft shares the test's thread, so it has stored nothing when the last append arrives.
#[tokio::test]
async fn concurrent_appends_keep_their_order_and_each_chain_hash_is_checked() {
    let mut requests = chain(20).await;
    requests[19].prev_hash = Some(Hash([9; 32]));
    let (engine, _fence, _dir) = follower().await;
    let reported = requests.iter().map(|request| say(&engine, request));
    let mut answers = tokio::task::unconstrained(join_all(reported)).await;
    assert_eq!(answers.pop().unwrap(), "diverged");
    assert_eq!(answers, ["Success"; 19]);
    engine.close().await;
}
