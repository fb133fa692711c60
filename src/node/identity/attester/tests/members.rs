//! Challenges from members. No member, admitted or not, can starve another's challenge.

use super::*;
use crate::observe::metrics::Metrics;
use crate::peers::admission::Admissions;
use crate::peers::directory::PeerDirectory;
use std::sync::atomic::{AtomicBool, Ordering};
use synod_net::endpoint::Gateways;
use synod_net::links::{LinkPeer, PeerResolver, Wanted};
use synod_wire::{Incarnation, Token};

fn peer(token: u64) -> LinkPeer {
    LinkPeer {
        token: Token(token),
        incarnation: Incarnation(1),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flooding_rejected_member_does_not_starve_other_members() {
    let quote_time = Duration::from_millis(600);
    let bed = at_an_agent(quote_time, None, &[]).await;
    let attester = Arc::clone(&bed.attester);
    attester.fitness().await.unwrap();
    let metrics = Arc::new(Metrics::default());
    attester.count_in(Arc::clone(&metrics));
    // nobody but ourselves is admitted
    let admissions = Arc::new(Admissions::new(Token(2), false));
    let book = Arc::new(PeerDirectory::new(
        admissions,
        Arc::clone(&attester),
        Gateways::default(),
    ));

    let over = Arc::new(AtomicBool::new(false));
    let mut without_end = tokio::task::JoinSet::new();
    for n in 0..8 {
        let (book, over) = (Arc::clone(&book), Arc::clone(&over));
        without_end.spawn(async move {
            while !over.load(Ordering::SeqCst) {
                let _ = book.evidence(peer(3), Wanted::Fresh([n; 32])).await;
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
    }
    tokio::time::sleep(quote_time / 4).await;
    // three who are no more admitted than it is, and one who is
    let mut others = tokio::task::JoinSet::new();
    for token in 4..7 {
        let book = Arc::clone(&book);
        others.spawn(async move {
            book.evidence(peer(token), Wanted::Fresh([7; 32]))
                .await
                .is_some()
        });
    }
    let admitted = Asker::Member {
        token: Token(9),
        admitted: true,
    };
    attester.challenge(admitted, [8; 32]).await.unwrap();
    // it waited for the one under way, and for none of those who are not admitted
    assert!(others.try_join_next().is_none(), "another came first");
    while let Some(answered) = others.join_next().await {
        assert!(answered.unwrap(), "another member gets its answer");
    }
    over.store(true, Ordering::SeqCst);
    while without_end.join_next().await.is_some() {}
    let refused = metrics.counted().attestations_refused;
    assert!(refused.get("too_soon") > Some(&0), "{refused:?}");
}
