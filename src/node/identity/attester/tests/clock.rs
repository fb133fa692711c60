//! A wall clock that is behind the chain extends no verdict. Here the chain is ahead, which a node cannot tell apart.

use super::*;
use crate::peers::admission::Admissions;
use crate::peers::directory::PeerDirectory;
use crate::sample;
use synod_net::endpoint::Gateways;
use synod_net::links::{LinkPeer, PeerResolver};
use synod_wire::{Incarnation, Token};

/// The configuration accepts a simulator's root only on the development chain, so the chain id is changed afterwards.
async fn on_chain(bed: &Bed, chain_id: u64) -> Arc<Attester> {
    let mut config = Config::clone(&bed.attester.config);
    config.chain_id = chain_id;
    let (agent, subject) = (bed.attester.agent.clone(), bed.attester.subject.clone());
    let attester = Attester::new(agent, subject, Arc::new(config)).unwrap();
    attester.fitness().await.unwrap();
    Arc::new(attester)
}

#[tokio::test]
async fn a_verdict_ends_by_block_time_except_on_the_development_chain() {
    let bed = at_an_agent(Duration::ZERO, None, &[]).await;
    for (chain_id, still_admitted) in [(8_453, false), (31_337, true)] {
        let attester = on_chain(&bed, chain_id).await;
        let verdict = &attester.for_block(block(1), 86_400).await.unwrap().verdict;
        let admissions = Arc::new(Admissions::new(Token(1), false));
        let book = PeerDirectory::new(Arc::clone(&admissions), attester, Gateways::default());
        let mut view = sample::view(vec![sample::member(Token(2), 1)]);
        book.follow(&view, &[]);
        admissions.judged(&admissions.due(0, now())[0], verdict, 0, now());
        let peer = LinkPeer {
            token: Token(2),
            incarnation: Incarnation(1),
        };
        assert!(PeerResolver::admitted(&book, peer));
        view.block.time = verdict.valid_until();
        book.follow(&view, &[]);
        assert_eq!(
            PeerResolver::admitted(&book, peer),
            still_admitted,
            "{chain_id}"
        );
    }
}

#[tokio::test]
async fn own_evidence_is_judged_at_the_time_of_the_block_that_it_registers_with() {
    let bed = at_an_agent(Duration::ZERO, None, &[]).await;
    let attester = on_chain(&bed, 8_453).await;
    let after_all_collateral = BlockRef {
        time: now() + 60 * 86_400,
        ..block(1)
    };
    let refused = attester.for_block(after_all_collateral, 86_400).await;
    assert!(matches!(refused, Err(AttestError::NoCollateral { .. })));
}
