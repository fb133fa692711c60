//! An endpoint lies while a node registers and is elected. One liar among three endpoints has no effect. A sole lying
//! endpoint is reported, its false data is rejected, and the client continues once it stops lying.

use crate::common::{
    Kms, Node, adopted, certificate, client, deploy, devchain, session, settings, url,
};
use crate::liar::{FalseResponse, LIES, Liar, lags};
use serde_json::json;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use synod_chain::{
    Bookmark, Budget, Chain, ChainError, ChainSettings, ContractChanges, Pace, Spent,
};
use synod_wire::{Address, Incarnation, Term, Token};

async fn through(endpoints: &[&str], contract: Address) -> Chain {
    let settings = ChainSettings {
        timeout: Duration::from_secs(5),
        pace: Pace {
            again: Duration::from_millis(300),
            give_up: Duration::from_secs(2),
            stale: Some(Duration::from_secs(60)),
        },
        ..settings(&endpoints.join(","), contract)
    };
    Chain::connect(&settings).await.unwrap()
}

async fn world() -> (synod_devchain::Running, Kms, Chain, Vec<Node>) {
    let running = devchain(None).await;
    let kms = Kms::new();
    let chain = deploy(&url(&running), &kms).await;
    let nodes = adopted(&chain).await;
    (running, kms, chain, nodes)
}

#[tokio::test]
async fn cluster_registers_and_elects_while_one_of_three_endpoints_lies() {
    check_one_liar_of_three(&["receipts without logs", "a nonce that is too high"]).await;
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn cluster_registers_and_elects_whichever_lie_one_of_three_endpoints_tells() {
    check_one_liar_of_three(&LIES.map(|it| it.0)).await;
}

async fn check_one_liar_of_three(names: &[&str]) {
    for name in names {
        let (_, _, lie) = LIES.into_iter().find(|it| it.0 == *name).unwrap();
        let (running, kms, truth, nodes) = world().await;
        let honest = url(&running);
        let liar = Liar::before(&honest, lie).await;
        liar.lies(true);
        let chain = through(&[&liar.url, &honest, &honest], truth.domain().contract).await;
        for node in &nodes {
            let until = truth.head().await.unwrap().time + 3_600;
            let registration = kms.registration(&truth, node, until);
            let registered = chain.register(&node.wallet, &registration).await;
            let registered = registered.unwrap_or_else(|why| panic!("{name}: {why}"));
            assert_eq!(registered.incarnation, Incarnation(1), "{name}");
        }
        let all: Vec<&Node> = nodes.iter().collect();
        let certificate = certificate(&truth, 1, Token(3), &all).await;
        let elected = chain.elect(&all[2].wallet, &certificate, &[]).await;
        let block = elected.unwrap_or_else(|why| panic!("{name}: {why}")).block;
        let record = chain.election(Term(1), block).await;
        let record = record
            .unwrap_or_else(|why| panic!("{name}: {why}"))
            .unwrap();
        assert_eq!(record.leader, Token(3), "{name}");
        let (seen, real) = (chain.view().await.unwrap(), truth.view().await.unwrap());
        assert_eq!(
            (seen.members, seen.term, seen.leader),
            (real.members, real.term, real.leader),
            "{name}"
        );
    }
}

#[tokio::test]
async fn lies_of_a_sole_endpoint_are_reported_rejected_and_recovered_from() {
    check_sole_liar(&[
        "a receipt that says reverted",
        "a price beyond reason",
        "gas beyond reason",
    ])
    .await;
}

#[tokio::test]
#[ignore = ".ci/search"]
async fn every_lie_of_a_sole_endpoint_is_reported_rejected_and_recovered_from() {
    check_sole_liar(&LIES.map(|it| it.0)).await;
}

async fn check_sole_liar(names: &[&str]) {
    for name in names {
        let (_, keeps, lie) = LIES.into_iter().find(|it| it.0 == *name).unwrap();
        let (running, kms, truth, mut nodes) = world().await;
        let liar = Liar::before(&url(&running), lie).await;
        let chain = through(&[&liar.url], truth.domain().contract).await;
        let node = &mut nodes[0];
        let until = truth.head().await.unwrap().time + 3_600;
        let first = kms.registration(&truth, node, until);
        chain.register(&node.wallet, &first).await.unwrap();
        node.session = session(0x3f);
        let registration = kms.registration(&truth, node, until);
        liar.lies(true);
        let registered = chain.register(&node.wallet, &registration).await;
        liar.lies(false);
        if !keeps {
            // it does not matter to this
            registered.unwrap_or_else(|why| panic!("{name}: {why}"));
            continue;
        }
        let why = registered.expect_err(name).to_string();
        let named = why.contains(&liar.url) || why.contains("register");
        assert!(named && why.len() < 1_000, "{name}: {why}");
        // what became of it says the contract; whoever is not in it tries again, and it counts once
        let there = chain.view().await.unwrap();
        let boot = there.member(node.token).unwrap().session;
        if boot != node.session.public() {
            let again = chain.register(&node.wallet, &registration).await;
            again.unwrap_or_else(|why| panic!("{name}, afterwards: {why}"));
        }
        let view = truth.view().await.unwrap();
        assert_eq!(
            view.member(node.token).unwrap().incarnation,
            Incarnation(2),
            "{name}"
        );
        // and the wallet goes on: no nonce is stuck
        node.session = session(0x40);
        let next = kms.registration(&truth, node, until);
        // a busy machine answers late, too
        let next = patiently(|| chain.register(&node.wallet, &next)).await;
        let next = next.unwrap_or_else(|why| panic!("{name}, the next one: {why}"));
        assert_eq!(next.incarnation, Incarnation(3), "{name}");
    }
}

async fn patiently<T, F: Future<Output = Result<T, ChainError>>>(
    ask: impl Fn() -> F,
) -> Result<T, ChainError> {
    for _ in 0..5 {
        match ask().await {
            Err(ChainError::Unavailable { .. }) => {}
            told => return told,
        }
    }
    ask().await
}

/// So many empty blocks, a second apart.
async fn mine(rpc: &str, blocks: u64) {
    for _ in 0..blocks {
        let call =
            json!({ "jsonrpc": "2.0", "id": 1, "method": "evm_increaseTime", "params": [1] });
        client().post(rpc).json(&call).send().await.unwrap();
    }
}

/// Another chain with the same past: what a reorganisation leads to.
async fn fork(journal: &Path) -> synod_devchain::Running {
    let copy = journal.with_extension("fork");
    std::fs::copy(journal, &copy).unwrap();
    devchain(Some(&copy)).await
}

#[tokio::test]
async fn transactions_undone_by_a_reorganisation_of_1_or_64_blocks_are_resent() {
    for depth in [1, 64] {
        let folder = tempfile::tempdir().unwrap();
        let journal = folder.path().join("journal");
        let running = devchain(Some(&journal)).await;
        let kms = Kms::new();
        let truth = deploy(&url(&running), &kms).await;
        let nodes = adopted(&truth).await;
        let endpoint = Liar::before(&url(&running), |_, _| None).await;
        let chain = through(&[&endpoint.url], truth.domain().contract).await;
        let until = truth.head().await.unwrap().time + 3_600;
        let other = fork(&journal).await;

        for node in &nodes {
            let registration = kms.registration(&truth, node, until);
            chain.register(&node.wallet, &registration).await.unwrap();
        }
        let all: Vec<&Node> = nodes.iter().collect();
        let certificate = certificate(&truth, 1, Token(3), &all).await;
        chain
            .elect(&all[2].wallet, &certificate, &[])
            .await
            .unwrap();
        mine(&url(&running), depth).await;
        let before = chain.view().await.unwrap();
        assert_eq!((before.members.len(), before.term), (3, Term(1)));

        *endpoint.truth.lock().unwrap() = url(&other);
        mine(&url(&other), depth + 8).await;
        let taken_back = chain.view().await.unwrap();
        assert!(taken_back.block.number > before.block.number);
        assert_eq!(
            (taken_back.members.len(), taken_back.term),
            (0, Term(0)),
            "{depth} blocks"
        );
        let mut again = 0;
        for node in &nodes {
            again += chain.send_again(&node.wallet).await.unwrap();
        }
        assert_eq!(again, 4);
        let after = chain.view().await.unwrap();
        let sessions = |view: &synod_wire::ChainView| -> Vec<_> {
            let members = view.members.iter();
            members
                .map(|m| (m.token, m.incarnation, m.session))
                .collect()
        };
        assert_eq!(sessions(&after), sessions(&before));
        // ballots last for seconds: after 64 blocks the next election decides anew
        let elected = if depth == 1 { Term(1) } else { Term(0) };
        assert_eq!(after.term, elected, "{depth} blocks");
        assert_eq!(
            chain.send_again(&nodes[0].wallet).await.unwrap(),
            0,
            "it is there"
        );
    }
}

#[tokio::test]
async fn event_reader_reports_a_reorganisation_and_misses_no_event() {
    let folder = tempfile::tempdir().unwrap();
    let journal = folder.path().join("journal");
    let running = devchain(Some(&journal)).await;
    let kms = Kms::new();
    let truth = deploy(&url(&running), &kms).await;
    let nodes = adopted(&truth).await;
    let endpoint = Liar::before(&url(&running), |_, _| None).await;
    let chain = through(&[&endpoint.url], truth.domain().contract).await;
    let deployed = synod_chain::operator::rules(&chain)
        .await
        .unwrap()
        .deploy_block;
    let mut mark = Bookmark::before(deployed);
    let names = async |mark: &mut Bookmark| {
        let mut names = Vec::new();
        loop {
            match chain.news(mark, 0).await.unwrap() {
                ContractChanges::Nothing => return names,
                ContractChanges::TakenBack(_) => names.push("taken back".to_owned()),
                ContractChanges::Events(events) => {
                    let name = |event: &synod_chain::Event| {
                        event
                            .event
                            .as_object()
                            .unwrap()
                            .keys()
                            .next()
                            .unwrap()
                            .clone()
                    };
                    names.extend(events.iter().map(name));
                }
            }
        }
    };
    let first = names(&mut mark).await;
    let count = |names: &[String], name: &str| names.iter().filter(|found| *found == name).count();
    assert_eq!(
        (count(&first, "NodeAccessMinted"), count(&first, "Adopted")),
        (3, 3),
        "{first:?}"
    );
    let other = fork(&journal).await;

    let until = truth.head().await.unwrap().time + 3_600;
    let one = kms.registration(&truth, &nodes[0], until);
    chain.register(&nodes[0].wallet, &one).await.unwrap();
    assert_eq!(names(&mut mark).await, ["Registered", "Seated"]);
    // a restart reads where it stopped
    let kept = serde_json::to_string(&mark).unwrap();
    let mut mark: Bookmark = serde_json::from_str(&kept).unwrap();
    assert!(names(&mut mark).await.is_empty());
    // whoever does not have the last block yet takes nothing back, alone or among others
    endpoint.tell(lags);
    endpoint.lies(true);
    assert!(names(&mut mark).await.is_empty());
    let honest = url(&running);
    let contract = truth.domain().contract;
    let three = through(&[&endpoint.url, &honest, &honest], contract).await;
    let known = three.block(mark.read_up_to()).await.unwrap();
    assert_eq!(known.map(|block| block.number), Some(mark.read_up_to()));
    endpoint.lies(false);

    *endpoint.truth.lock().unwrap() = url(&other);
    let two = kms.registration(&truth, &nodes[1], until);
    chain.register(&nodes[1].wallet, &two).await.unwrap();
    mine(&url(&other), 8).await;
    assert_eq!(
        names(&mut mark).await,
        ["taken back", "Registered", "Seated"]
    );
}

#[tokio::test]
async fn block_from_the_future_fails_reads_and_prevents_signing() {
    let (running, kms, truth, nodes) = world().await;
    let liar = Liar::before(&url(&running), |call, honest| {
        let mut answer = honest.clone();
        let time = answer.pointer_mut("/result/timestamp")?;
        let seconds = u64::from_str_radix(time.as_str()?.trim_start_matches("0x"), 16).ok()?;
        (call["method"] == "eth_getBlockByNumber").then_some(())?;
        *time = json!(format!("{:#x}", seconds + 86_400));
        Some(FalseResponse::Json(answer))
    })
    .await;
    let chain = through(&[&liar.url], truth.domain().contract).await;
    liar.lies(true);
    let until = truth.head().await.unwrap().time + 3_600;
    let registration = kms.registration(&truth, &nodes[0], until);
    let seen = chain.view().await.map(drop);
    let sent = chain.register(&nodes[0].wallet, &registration).await;
    for why in [seen.err().unwrap(), sent.err().unwrap()] {
        assert!(matches!(why, ChainError::Ahead { .. }), "{why}");
        assert!(why.to_string().contains(&liar.url), "{why}");
    }
    liar.lies(false);
    assert!(chain.view().await.unwrap().members.is_empty());
}

#[tokio::test]
async fn daily_gas_budget_is_enforced() {
    let (_running, kms, chain, nodes) = world().await;
    let until = chain.head().await.unwrap().time + 3_600;
    let budget = |wei_a_day| synod_chain::Budget {
        wei_a_day,
        spent: synod_chain::Spent::default(),
        keep: Box::new(|_| {}),
    };
    let registration = kms.registration(&chain, &nodes[0], until);
    nodes[0].wallet.limit(budget(1_000));
    let why = chain
        .register(&nodes[0].wallet, &registration)
        .await
        .err()
        .unwrap();
    assert!(
        matches!(why, ChainError::OverBudget { left: 1_000, .. }),
        "{why}"
    );
    assert!(why.to_string().contains("--gas-budget"), "{why}");
    nodes[0].wallet.limit(budget(10_000_000_000_000_000));
    chain
        .register(&nodes[0].wallet, &registration)
        .await
        .unwrap();
}

#[tokio::test]
async fn dropped_transactions_are_charged_only_for_the_one_that_is_mined() {
    let (running, kms, truth, nodes) = world().await;
    let mut lies = LIES.into_iter();
    let drops = lies.find(|(name, ..)| name.contains("takes and drops"));
    let liar = Liar::before(&url(&running), drops.unwrap().2).await;
    let impatient = ChainSettings {
        pace: Pace {
            give_up: Duration::from_millis(200),
            ..Pace::default()
        },
        ..settings(&liar.url, truth.domain().contract)
    };
    let chain = Chain::connect(&impatient).await.unwrap();
    let until = truth.head().await.unwrap().time + 3_600;
    let costs = async |node: &Node| {
        let holds = || truth.balance_wei(node.wallet.address());
        let before = holds().await.unwrap();
        let registration = kms.registration(&truth, node, until);
        truth.register(&node.wallet, &registration).await.unwrap();
        before - holds().await.unwrap()
    };
    // a try is charged for 2.5 times what it costs, and offers an eighth more than the last: five under one nonce fit into this, three apart do not
    let wei_a_day = 6 * costs(&nodes[1]).await;
    let wallet = &nodes[0].wallet;
    wallet.limit(synod_chain::Budget {
        wei_a_day,
        spent: synod_chain::Spent::default(),
        keep: Box::new(|_| {}),
    });
    let registration = kms.registration(&truth, &nodes[0], until);
    liar.lies(true);
    for _ in 0..4 {
        let why = chain.register(wallet, &registration).await.err().unwrap();
        assert!(matches!(why, ChainError::Unmined { .. }), "{why}");
    }
    liar.lies(false);
    let paid = costs(&nodes[0]).await;
    assert_eq!(wallet.left_today(), Some(wei_a_day - paid));
}

/// One is dropped; another one is mined, and nobody hears of it. After each the process begins anew.
#[tokio::test]
async fn budget_releases_what_an_earlier_process_reserved_for_abandoned_transactions() {
    const A_DAY_WEI: u128 = 10_000_000_000_000_000;
    let (running, kms, truth, mut nodes) = world().await;
    let lie = |words: &str| {
        let found = LIES.into_iter().find(|(name, ..)| name.contains(words));
        found.unwrap().2
    };
    let liar = Liar::before(&url(&running), lie("takes and drops")).await;
    let impatient = ChainSettings {
        pace: Pace {
            give_up: Duration::from_millis(200),
            ..Pace::default()
        },
        ..settings(&liar.url, truth.domain().contract)
    };
    let chain = Chain::connect(&impatient).await.unwrap();
    let disk = Arc::new(Mutex::new(Spent::default()));
    let boot = || {
        let wallet = Node::new(1).wallet;
        let (spent, shelf) = (disk.lock().unwrap().clone(), Arc::clone(&disk));
        wallet.limit(Budget {
            wei_a_day: A_DAY_WEI,
            spent,
            keep: Box::new(move |now| *shelf.lock().unwrap() = now),
        });
        wallet
    };
    let account = nodes[0].wallet.address();
    let before = truth.balance_wei(account).await.unwrap();
    let until = truth.head().await.unwrap().time + 3_600;
    let registration = kms.registration(&truth, &nodes[0], until);
    liar.lies(true);
    for told in ["takes and drops", "no receipt, ever"] {
        liar.tell(lie(told));
        nodes[0].wallet = boot();
        let why = chain.register(&nodes[0].wallet, &registration).await;
        let why = why.err().unwrap();
        assert!(matches!(why, ChainError::Unmined { .. }), "{told}: {why}");
    }
    let wallet = boot();
    let feared = A_DAY_WEI - wallet.left_today().unwrap();
    truth.deactivate(&wallet, nodes[0].token).await.unwrap();
    let paid = before - truth.balance_wei(account).await.unwrap();
    assert_eq!(wallet.left_today(), Some(A_DAY_WEI - paid));
    assert!(paid < feared, "{paid} of {feared}");
}
