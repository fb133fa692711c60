//! The lifecycle of a cluster in its contract, which must be the same on every supported chain.

use crate::common::{
    FIRST_GAS, Kms, Node, adopted, certificate, client, deploy, deploy_for, dev, devchain,
    registered, session, settings, url,
};
use serde_json::json;
use synod_chain::governance::{Decision, decide};
use synod_chain::{Chain, ChainError, ElectionRecord, Ending, Fate, Sent, operator};
use synod_wire::{Address, Hash, Incarnation, Term, Token};

fn refused<T: std::fmt::Debug>(result: Result<T, ChainError>) -> String {
    match result {
        Err(ChainError::Reverted { reason, .. }) => reason,
        other => panic!("expected the contract to refuse, found {other:?}"),
    }
}

/// Moves the development chain's clock past `end`.
async fn pass_time(rpc: &str, chain: &Chain, end: u64) {
    let seconds = (end + 1).saturating_sub(chain.head().await.unwrap().time);
    let call =
        json!({ "jsonrpc": "2.0", "id": 1, "method": "evm_increaseTime", "params": [seconds] });
    client().post(rpc).json(&call).send().await.unwrap();
    assert!(chain.head().await.unwrap().time > end);
}

pub async fn life_cycle(rpc: &str) {
    life_cycle_on(deploy(rpc, &Kms::new()).await).await;
}

/// Mint, adopt, register, elect, renew, reboot, sell, leave, vote, govern.
pub async fn life_cycle_on(chain: Chain) {
    let kms = Kms::new();
    assert_eq!(chain.kms_root().await.unwrap(), kms.root());
    assert!(chain.allowed(kms.app_id).await.unwrap());
    assert!(!chain.allowed(Address([1; 20])).await.unwrap());
    assert_eq!(chain.max_lifetime_s().await.unwrap(), 86_400);
    let mut nodes = adopted(&chain).await;
    adopted_tokens_are_ready(&chain, &nodes).await;
    three_register(&chain, &kms, &nodes).await;
    one_is_elected(&chain, &nodes).await;
    each_renews_and_keeps_all_else(&chain, &nodes).await;
    blocks_are_found_by_number(&chain).await;
    a_reboot_of_the_leader_vacates_the_office(&chain, &kms, &mut nodes).await;
    a_sold_token_loses_its_vote(&chain, &nodes).await;
    the_last_one_votes_itself_out_and_is_elected_again(&chain, &nodes[2]).await;
    tokens_are_sold_and_revoked(&chain).await;
    another_root_ends_every_registration(&chain, &nodes[2]).await;
}

async fn the_last_one_votes_itself_out_and_is_elected_again(chain: &Chain, three: &Node) {
    let alone = certificate(chain, 5, three.token, &[three]).await;
    chain.elect(&three.wallet, &alone, &[]).await.unwrap();
    let vote = Decision::Vote {
        token: three.token,
        target: three.token,
        no_confidence: true,
    };
    let by_another = decide(chain, &dev(1), &vote).await;
    assert!(refused(by_another).starts_with("NotTokenOwner"));
    decide(chain, &dev(3), &vote).await.unwrap();
    let view = chain.view().await.unwrap();
    assert_eq!(
        (view.term, view.leader, view.voted_out),
        (Term(6), None, None)
    );
    let alone = certificate(chain, 7, three.token, &[three]).await;
    chain.elect(&three.wallet, &alone, &[]).await.unwrap();
}

async fn tokens_are_sold_and_revoked(chain: &Chain) {
    let (governance, buyer) = (dev(0), dev(4));
    let name = "bought";
    let closed = operator::buy(chain, &buyer, buyer.address(), name, 7).await;
    assert!(refused(closed).starts_with("MintingClosed"));
    let open = Decision::Minting {
        open: true,
        price_wei: 7,
    };
    decide(chain, &governance, &open).await.unwrap();
    let cheap = operator::buy(chain, &buyer, buyer.address(), name, 6).await;
    assert!(refused(cheap).starts_with("PriceWrong { expected: 7, found: 6 }"));
    let token = operator::buy(chain, &buyer, buyer.address(), name, 7)
        .await
        .unwrap();
    let purse = Address([0x9a; 20]);
    for decision in [
        Decision::Withdraw(purse),
        Decision::Revoke(token),
        Decision::AllowApp(Address([0xa1; 20])),
        Decision::AllowCompose(Hash([0xc0; 32])),
        Decision::AllowImage(Hash([0x05; 32])),
        Decision::Platform {
            any_device: true,
            tcb_up_to_date: true,
        },
    ] {
        let sent = decide(chain, &governance, &decision).await.unwrap();
        if decision == Decision::Revoke(token) {
            ended_by(chain, token, sent, Fate::Revoked).await;
        }
    }
    assert_eq!(chain.balance_wei(purse).await.unwrap(), 7);
    assert!(chain.allowed(Address([0xa1; 20])).await.unwrap());
    let gone = chain.token(token, purse, purse).await.unwrap();
    assert_eq!(gone.owner, None);
}

async fn another_root_ends_every_registration(chain: &Chain, three: &Node) {
    let endpoint = Decision::Endpoint {
        token: three.token,
        endpoint: "node3.example:443".to_owned(),
    };
    decide(chain, &three.wallet, &endpoint).await.unwrap();
    let view = chain.view().await.unwrap();
    assert_eq!(
        view.member(three.token).unwrap().endpoint,
        "node3.example:443"
    );
    let root = Address([0x60; 20]);
    let unsaid = decide(chain, &dev(0), &Decision::AcceptRoot(root)).await;
    assert!(refused(unsaid).starts_with("RootNotProposed"));
    for decision in [Decision::ProposeRoot(root), Decision::AcceptRoot(root)] {
        decide(chain, &dev(0), &decision).await.unwrap();
    }
    assert_eq!(chain.kms_root().await.unwrap(), root);
    let view = chain.view().await.unwrap();
    assert_eq!((view.term, view.leader), (Term(8), None));
    assert!(view.members.is_empty() && view.founding);
}

async fn adopted_tokens_are_ready(chain: &Chain, nodes: &[Node]) {
    for (index, node) in (1..).zip(nodes) {
        let state = chain
            .token(node.token, node.wallet.address(), node.instance_id)
            .await
            .unwrap();
        assert_eq!(state.owner, Some(dev(index).address()));
        assert!(state.adopted);
        let other = chain.token(node.token, node.wallet.address(), Address([9; 20]));
        assert!(!other.await.unwrap().adopted);
        assert_eq!(
            (state.adoption_number, state.incarnation),
            (1, Incarnation(0))
        );
        assert_eq!(state.balance_wei, FIRST_GAS);
        assert!(state.balance_wei > chain.prices(3).await.unwrap().registration_wei);
    }
    let absent = chain
        .token(Token(9), Address([9; 20]), Address([9; 20]))
        .await
        .unwrap();
    assert_eq!((absent.owner, absent.balance_wei), (None, 0));
}

async fn three_register(chain: &Chain, kms: &Kms, nodes: &[Node]) {
    let empty = chain.view().await.unwrap();
    assert!(empty.members.is_empty() && empty.leader.is_none());
    let expires_at = chain.head().await.unwrap().time + 3_600;
    for node in nodes {
        let registered = chain
            .register(&node.wallet, &kms.registration(chain, node, expires_at))
            .await
            .unwrap();
        assert_eq!(registered.incarnation, Incarnation(1));
        let view = chain.view().await.unwrap();
        let member = view.member(node.token).unwrap();
        assert!(view.block.number >= registered.block);
        assert_eq!(member.registered_block, registered.block);
        assert_eq!(member.session, node.session.public());
        assert_eq!(member.wallet, node.wallet.address());
        assert_eq!(member.instance_id, node.instance_id);
        assert_eq!(member.expires_at, expires_at);
        assert_eq!(member.name, format!("node{}", node.token));
        assert_eq!(
            member.endpoint,
            format!("127.0.0.1:{}", 7000 + node.token.0)
        );
        assert!(member.active && member.seated);
    }
    let view = chain.view().await.unwrap();
    assert_eq!((view.seated_count, view.founders, view.quorum()), (3, 3, 2));
    assert_eq!(
        (view.term, view.leader, view.elected_block),
        (Term(0), None, 0)
    );
}

async fn one_is_elected(chain: &Chain, nodes: &[Node]) {
    let [one, two, three] = nodes else {
        panic!("three nodes")
    };
    let few = certificate(chain, 1, three.token, &[three]).await;
    assert!(
        refused(chain.elect(&three.wallet, &few, &[]).await)
            .starts_with("BallotsTooFew { expected: 2, found: 1 }")
    );
    let mut forged = certificate(chain, 1, three.token, &[one, two]).await;
    forged.signatures[1].signature = forged.signatures[0].signature;
    assert!(
        refused(chain.elect(&three.wallet, &forged, &[]).await).starts_with("BallotSignerWrong")
    );

    let enough = certificate(chain, 1, three.token, &[one, three]).await;
    let sent = chain.elect(&three.wallet, &enough, &[]).await.unwrap();
    let view = chain.view().await.unwrap();
    assert_eq!(
        (view.term, view.leader, view.elected_block),
        (Term(1), Some(three.token), sent.block)
    );
    assert_eq!(view.leader_incarnation, Incarnation(1));
    assert_eq!(view.anchor, enough.ballot.anchor);
    let record = chain
        .election(Term(1), view.elected_block)
        .await
        .unwrap()
        .unwrap();
    let ElectionRecord {
        tx,
        block,
        leader,
        ref voters,
        ..
    } = record;
    assert_eq!((tx, block, leader), (sent.tx, sent.block, three.token));
    assert_eq!(*voters, [one.token, three.token]);
    assert_eq!(
        chain.election(Term(2), view.elected_block).await.unwrap(),
        None
    );
    assert_eq!(
        chain
            .election(Term(1), view.elected_block - 1)
            .await
            .unwrap(),
        None
    );
    assert!(
        refused(chain.elect(&two.wallet, &enough, &[]).await)
            .starts_with("TermWrong { expected: 2, found: 1 }")
    );
}

async fn each_renews_and_keeps_all_else(chain: &Chain, nodes: &[Node]) {
    for node in nodes {
        let before = chain.view().await.unwrap();
        let mut expected = before.clone();
        let evidence_hash = Hash([0xe0 + u8::try_from(node.token.0).unwrap(); 32]);
        let expires_at = before.block.time + 7_200;
        let member = expected
            .members
            .iter_mut()
            .find(|member| member.token == node.token)
            .unwrap();
        assert!(member.expires_at < expires_at && member.evidence_hash != evidence_hash);
        (member.evidence_hash, member.expires_at) = (evidence_hash, expires_at);
        let renewed = chain
            .renew(
                &node.wallet,
                node.token,
                Incarnation(1),
                evidence_hash,
                expires_at,
            )
            .await
            .unwrap();
        assert!(renewed.block > before.block.number && renewed.gas_used <= 110_000);
        let after = chain.view().await.unwrap();
        assert!(after.block.number >= renewed.block);
        expected.block = after.block;
        assert_eq!(
            after, expected,
            "session, incarnation, seat and office stay"
        );
    }
    assert_eq!(chain.view().await.unwrap().leader, Some(Token(3)));
}

async fn blocks_are_found_by_number(chain: &Chain) {
    let newest = chain.view().await.unwrap();
    // the last act's block: a question in a later second makes an empty one
    let acted = newest.members.iter().map(|m| m.registered_block).max();
    let view = chain.view_at(acted.unwrap()).await.unwrap().unwrap();
    let named = chain.block(view.block.number).await.unwrap();
    assert_eq!(named, Some(view.block));
    let then = chain.view_at(view.block.number - 1).await.unwrap().unwrap();
    assert_eq!(then.block.number, view.block.number - 1);
    assert_ne!(then.members, view.members, "as it was before the last act");
    assert_eq!(chain.view_at(u64::MAX).await.unwrap(), None);
    let first = chain.block(0).await.unwrap().unwrap();
    assert_eq!(first.number, 0);
    assert!(first.hash != view.block.hash && first.time <= view.block.time);
    for number in [view.block.number + 1_000_000, u64::MAX] {
        assert_eq!(chain.block(number).await.unwrap(), None, "block {number}");
    }
}

async fn a_reboot_of_the_leader_vacates_the_office(chain: &Chain, kms: &Kms, nodes: &mut [Node]) {
    let [one, two, three] = nodes else {
        panic!("three nodes")
    };
    let expires_at = chain.head().await.unwrap().time + 3_600;
    let again = chain
        .register(&three.wallet, &kms.registration(chain, three, expires_at))
        .await;
    assert!(refused(again).starts_with("SessionUnchanged"));
    three.session = session(0x30);
    let rebooted = chain
        .register(&three.wallet, &kms.registration(chain, three, expires_at))
        .await
        .unwrap();
    assert_eq!(rebooted.incarnation, Incarnation(2));
    the_boot_before_renews_nothing(chain, three).await;
    let view = chain.view().await.unwrap();
    assert_eq!((view.term, view.leader), (Term(2), None));
    assert_eq!(
        view.member(three.token).unwrap().session,
        three.session.public()
    );
    let next = certificate(chain, 3, two.token, &[one, two, three]).await;
    chain.elect(&one.wallet, &next, &[]).await.unwrap();
    assert_eq!(chain.view().await.unwrap().leader, Some(two.token));
}

/// A cloned disk, or a process that has not heard of its reboot: the wallet is the same one.
async fn the_boot_before_renews_nothing(chain: &Chain, node: &Node) {
    let before = chain.view().await.unwrap();
    let (newer, later) = (Hash([0x0d; 32]), before.block.time + 7_200);
    let former = chain.renew(&node.wallet, node.token, Incarnation(1), newer, later);
    let refusal = refused(former.await);
    assert!(
        refusal.starts_with("IncarnationWrong { tokenId: 3, expected: 2, found: 1 }"),
        "{refusal}"
    );
    assert_eq!(chain.view().await.unwrap().members, before.members);
    chain
        .renew(&node.wallet, node.token, Incarnation(2), newer, later)
        .await
        .unwrap();
    let after = chain.view().await.unwrap();
    assert_eq!(after.member(node.token).unwrap().evidence_hash, newer);
}

async fn a_sold_token_loses_its_vote(chain: &Chain, nodes: &[Node]) {
    let [one, two, three] = nodes else {
        panic!("three nodes")
    };
    let sold = operator::transfer(chain, &dev(1), one.token, dev(4).address())
        .await
        .unwrap();
    let buyer = Fate::Transferred(dev(4).address());
    ended_by(chain, one.token, sold, buyer).await;
    let view = chain.view().await.unwrap();
    assert!(view.member(one.token).is_none());
    assert_eq!((view.seated_count, view.leader), (2, Some(two.token)));
    assert_eq!(
        chain
            .token(one.token, one.wallet.address(), one.instance_id)
            .await
            .unwrap()
            .adoption_number,
        2
    );
    let left = chain.deactivate(&two.wallet, two.token).await.unwrap();
    ended_by(chain, two.token, left, Fate::Kept).await;
    let view = chain.view().await.unwrap();
    assert_eq!(
        (view.term, view.leader, view.seated_count),
        (Term(4), None, 1)
    );
    let [member] = view.members.as_slice() else {
        panic!("one member is left")
    };
    assert_eq!(member.token, three.token);
}

/// Whoever looks at its block finds this transaction, and nothing before it.
async fn ended_by(chain: &Chain, token: Token, sent: Sent, fate: Fate) {
    let (tx, block) = (sent.tx, sent.block);
    let found = chain.ending(token, block - 1, block).await.unwrap();
    assert_eq!(found, Some(Ending { tx, block, fate }));
    let earlier = chain.ending(token, block - 2, block - 1).await.unwrap();
    assert_eq!(earlier, None);
}

#[tokio::test]
async fn cluster_lifecycle_runs_on_the_embedded_chain() {
    let running = devchain(None).await;
    life_cycle(&url(&running)).await;
}

#[tokio::test]
async fn an_owner_adopts_by_signature_without_a_transaction() {
    let running = devchain(None).await;
    let kms = Kms::new();
    let chain = deploy(&url(&running), &kms).await;
    let token = operator::mint(&chain, &dev(0), dev(1).address(), "node1")
        .await
        .unwrap();
    let mut node = Node::new(token.0);
    node.wallet = dev(5); // has gas, but the wrong key for this node's chain
    let expires_at = chain.head().await.unwrap().time + 3_600;
    let mut registration = kms.registration(&chain, &node, expires_at);
    assert!(
        refused(chain.register(&node.wallet, &registration).await)
            .starts_with("SenderNotDerivedKey")
    );
    let node = Node::new(token.0);
    // gas comes from an adoption of another instance, which must not count
    operator::adopt(
        &chain,
        &dev(1),
        token,
        node.wallet.address(),
        Address([0x77; 20]),
        FIRST_GAS,
    )
    .await
    .unwrap();
    assert!(refused(chain.register(&node.wallet, &registration).await).starts_with("NotAdopted"));
    let domain = chain.domain();
    registration.owner_signature = operator::sign_adoption(
        &dev(2),
        &domain,
        token,
        node.wallet.address(),
        node.instance_id,
        1,
    );
    assert!(refused(chain.register(&node.wallet, &registration).await).starts_with("NotAdopted"));
    registration.owner_signature = operator::sign_adoption(
        &dev(1),
        &domain,
        token,
        node.wallet.address(),
        node.instance_id,
        1,
    );
    assert_eq!(
        chain
            .register(&node.wallet, &registration)
            .await
            .unwrap()
            .incarnation,
        Incarnation(1)
    );
}

#[tokio::test]
async fn renewed_registration_lasts_and_an_expired_one_needs_a_new_boot() {
    let running = devchain(None).await;
    let kms = Kms::new();
    let chain = deploy_for(&url(&running), &kms, 30).await;
    assert_eq!(chain.max_lifetime_s().await.unwrap(), 30);
    let mut nodes = adopted(&chain).await;
    let [lapses, renews, ..] = nodes.as_mut_slice() else {
        panic!("three nodes")
    };
    // long enough for all that has to be done before it
    let end = chain.head().await.unwrap().time + 10;
    for node in [&*lapses, &*renews] {
        let registration = kms.registration(&chain, node, end);
        chain.register(&node.wallet, &registration).await.unwrap();
    }
    let later = chain.head().await.unwrap().time + 30;
    let newer = Hash([0xef; 32]);
    let first = Incarnation(1);
    let renewed = chain.renew(&renews.wallet, renews.token, first, newer, later);
    renewed.await.unwrap();

    pass_time(&url(&running), &chain, end).await;

    let late = chain.head().await.unwrap().time + 20;
    let renewed = chain.renew(&lapses.wallet, lapses.token, first, newer, late);
    let refusal = refused(renewed.await);
    assert!(refusal.starts_with("Expired { tokenId: 1"), "{refusal}");
    assert!(refusal.contains(&end.to_string()), "{refusal}");
    lapses.session = session(0x30);
    let registration = kms.registration(&chain, lapses, late);
    let registered = chain.register(&lapses.wallet, &registration).await.unwrap();
    assert_eq!(registered.incarnation, Incarnation(2));
    let later = chain.head().await.unwrap().time + 30;
    let newest = Hash([0xf0; 32]);
    let renewed = chain.renew(&renews.wallet, renews.token, first, newest, later);
    renewed.await.unwrap();
}

/// Three founders, of whom two do not renew: an election takes their seats, and somebody ends their registrations.
pub async fn two_of_three_expire(rpc: &str) {
    let kms = Kms::new();
    let chain = deploy_for(rpc, &kms, 60).await;
    let nodes = adopted(&chain).await;
    let now = chain.head().await.unwrap().time;
    // long enough for all that has to be done before it
    let end = now + 10;
    for (node, expires_at) in nodes.iter().zip([now + 50, end, end]) {
        let registration = kms.registration(&chain, node, expires_at);
        chain.register(&node.wallet, &registration).await.unwrap();
    }
    let all: Vec<&Node> = nodes.iter().collect();
    let first = certificate(&chain, 1, Token(3), &all).await;
    chain.elect(&all[0].wallet, &first, &[]).await.unwrap();
    assert_eq!(chain.view().await.unwrap().quorum(), 2);
    pass_time(rpc, &chain, end).await;
    let view = chain.view().await.unwrap();
    let expired: Vec<Token> = view.expired().collect();
    assert_eq!((view.quorum(), view.majority()), (1, 2));
    assert_eq!(*expired, [Token(2), Token(3)]);
    let alone = certificate(&chain, 2, Token(1), &all[..1]).await;
    let refusal = refused(chain.elect(&all[0].wallet, &alone, &[]).await);
    assert!(refusal.starts_with("BallotsTooFew"), "{refusal}");
    chain.elect(&all[0].wallet, &alone, &expired).await.unwrap();
    let view = chain.view().await.unwrap();
    assert_eq!((view.leader, view.seated_count), (Some(Token(1)), 1));
    assert_eq!(
        view.members.len(),
        3,
        "the others are members without a seat"
    );
    for token in expired {
        let end = Decision::Expire(token);
        decide(&chain, &dev(7), &end).await.unwrap();
    }
    assert_eq!(chain.view().await.unwrap().members.len(), 1);
}

#[tokio::test]
async fn a_restarted_chain_shows_the_same_view_under_the_same_hashes() {
    let folder = tempfile::tempdir().unwrap();
    let journal = folder.path().join("journal");
    let running = devchain(Some(&journal)).await;
    let kms = Kms::new();
    let chain = deploy(&url(&running), &kms).await;
    let nodes = registered(&chain, &kms).await;
    let certificate = certificate(&chain, 1, Token(3), &[&nodes[0], &nodes[2]]).await;
    let sent = chain
        .elect(&nodes[2].wallet, &certificate, &[])
        .await
        .unwrap();
    let before = chain.view().await.unwrap();
    let record = chain.election(Term(1), sent.block).await.unwrap();
    running.stop().await;
    assert!(matches!(
        chain.view().await,
        Err(ChainError::Unavailable { .. })
    ));

    let running = devchain(Some(&journal)).await;
    let chain = Chain::connect(&settings(&url(&running), chain.domain().contract))
        .await
        .unwrap();
    let after = chain.view().await.unwrap();
    assert!(after.block.number >= before.block.number);
    assert_eq!(after.members, before.members);
    assert_eq!(
        (after.term, after.leader, after.elected_block),
        (before.term, before.leader, before.elected_block)
    );
    assert_eq!(chain.election(Term(1), sent.block).await.unwrap(), record);
    assert_eq!(record.unwrap().tx, sent.tx);
}

#[tokio::test]
async fn one_wallet_sends_many_transactions_at_once_and_none_is_lost() {
    let running = devchain(None).await;
    let chain = deploy(&url(&running), &Kms::new()).await;
    let owner = dev(0);
    let holder = dev(1).address();
    let (a, b, c, d) = tokio::join!(
        operator::mint(&chain, &owner, holder, "a"),
        operator::mint(&chain, &owner, holder, "b"),
        operator::mint(&chain, &owner, holder, "c"),
        operator::mint(&chain, &owner, holder, "d"),
    );
    let mut tokens = [a, b, c, d].map(|token| token.unwrap().0);
    tokens.sort_unstable();
    assert_eq!(tokens, [1, 2, 3, 4]);
}

#[tokio::test]
async fn most_expensive_registration_costs_less_than_the_bound() {
    let running = devchain(None).await;
    let kms = Kms::new();
    let chain = deploy(&url(&running), &kms).await;
    let node = &adopted(&chain).await[0];
    let expires_at = chain.head().await.unwrap().time + 3_600;
    let mut registration = kms.registration(&chain, node, expires_at);
    registration.endpoint = "e".repeat(256);
    let bound = chain.prices(3).await.unwrap().registration_wei;
    chain.register(&node.wallet, &registration).await.unwrap();
    let paid = FIRST_GAS - chain.balance_wei(node.wallet.address()).await.unwrap();
    // the wallet must hold limit x max fee: a quarter more gas at twice the base fee
    let needed = paid / 4 * 5 * 2;
    assert!(
        needed <= bound && needed * 2 > bound,
        "paid {paid}, needed {needed}, bound {bound}"
    );
}

#[tokio::test]
async fn an_election_costs_less_than_the_bound_whatever_the_number_of_ballots() {
    let running = devchain(None).await;
    let kms = Kms::new();
    let chain = deploy(&url(&running), &kms).await;
    let nodes = registered(&chain, &kms).await;
    let all: Vec<&Node> = nodes.iter().collect();
    for (term, voters) in [(1, &all[..]), (2, &all[..2]), (3, &all[1..])] {
        let wallet = &all[0].wallet;
        let before = chain.balance_wei(wallet.address()).await.unwrap();
        let ballots = voters.len() as u64;
        let bound = chain.prices(ballots).await.unwrap().election_wei;
        let certificate = certificate(&chain, term, Token(2), voters).await;
        chain.elect(wallet, &certificate, &[]).await.unwrap();
        let paid = before - chain.balance_wei(wallet.address()).await.unwrap();
        // the wallet must hold limit x max fee: a quarter more gas at twice the base fee
        let needed = paid / 4 * 5 * 2;
        assert!(
            needed <= bound && needed * 3 > bound,
            "{ballots} ballots: paid {paid}, needed {needed}, bound {bound}"
        );
    }
}

#[tokio::test]
async fn deposed_leader_cannot_be_elected_in_the_next_term() {
    let running = devchain(None).await;
    let kms = Kms::new();
    let chain = deploy(&url(&running), &kms).await;
    let nodes = registered(&chain, &kms).await;
    let all: Vec<&Node> = nodes.iter().collect();
    let (two, three) = (Token(2), Token(3));
    let first = certificate(&chain, 1, three, &all).await;
    chain.elect(&all[0].wallet, &first, &[]).await.unwrap();
    for (owner, token) in [(1, Token(1)), (2, two)] {
        assert_eq!(chain.view().await.unwrap().voted_out, None);
        let vote = Decision::Vote {
            token,
            target: three,
            no_confidence: true,
        };
        decide(&chain, &dev(owner), &vote).await.unwrap();
    }
    let view = chain.view().await.unwrap();
    assert_eq!(
        (view.term, view.leader, view.voted_out),
        (Term(2), None, Some(three))
    );
    let again = certificate(&chain, 3, three, &all).await;
    assert!(refused(chain.elect(&all[0].wallet, &again, &[]).await).starts_with("VotedOut"));
    let other = certificate(&chain, 3, two, &all).await;
    chain.elect(&all[0].wallet, &other, &[]).await.unwrap();
    assert_eq!(chain.view().await.unwrap().voted_out, None);
}
