//! The request layer against providers that limit the rate, lag, lack methods or number blocks differently.

use crate::common::{
    Kms, Node, certificate, client, deploy, dev, devchain, registered, settings, url,
};
use futures_util::future::join_all;
use serde_json::json;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use synod_chain::governance::Decision;
use synod_chain::transaction::Prepared;
use synod_chain::{
    Bookmark, Chain, ChainError, ChainSettings, ContractChanges, Sent, operator, probe, urgent,
    waiting_out_outages,
};
use synod_devchain::Running;
use synod_testing::rpc::provider::{Provider, Refusal, quantity};
use synod_wire::{Address, Term, Token};

const LOGS: &str = "eth_getLogs";
const BLOCK: &str = "eth_getBlockByNumber";
const SEND: &str = "eth_sendRawTransaction";
const L2_OFFSET: u64 = 475_000_000;

struct Fixture {
    _running: Running,
    url: String,
    kms: Kms,
    direct: Chain,
}

impl Fixture {
    async fn new() -> Self {
        let (running, kms) = (devchain(None).await, Kms::new());
        let url = url(&running);
        Self {
            direct: deploy(&url, &kms).await,
            _running: running,
            url,
            kms,
        }
    }

    fn settings(&self, urls: &[&str]) -> ChainSettings {
        settings(&urls.join(","), self.direct.domain().contract)
    }

    async fn through(&self, urls: &[&str]) -> Chain {
        Chain::connect(&self.settings(urls)).await.unwrap()
    }

    async fn elect(&self) -> Sent {
        let nodes = registered(&self.direct, &self.kms).await;
        let voters: Vec<&Node> = nodes.iter().collect();
        let certificate = certificate(&self.direct, 1, Token(3), &voters).await;
        let sent = self.direct.elect(&nodes[2].wallet, &certificate, &[]);
        sent.await.unwrap()
    }

    async fn mine(&self, blocks: u64) {
        let call = json!({ "id": 1, "method": "evm_increaseTime", "params": [1] });
        let client = client();
        for _ in 0..blocks {
            client.post(&self.url).json(&call).send().await.unwrap();
        }
    }
}

fn counted(chain: &Chain, endpoint: usize, outcome: &str) -> u64 {
    let requests = chain.requests().into_iter();
    let matching = requests.filter(|one| one.endpoint == endpoint && one.outcome == outcome);
    matching.map(|one| one.count).sum()
}

#[tokio::test]
async fn a_transient_error_repeats_one_request_and_not_the_sequence() {
    let fixture = Fixture::new().await;
    let provider = Provider::start(&fixture.url).await;
    for (refusal, outcome) in [
        (Refusal::Status(429), "rate_limited"),
        (Refusal::Error(-32_016, "over rate limit"), "rate_limited"),
        (Refusal::Error(-32_000, "header not found"), "lagging"),
        (Refusal::Status(502), "server_error"),
    ] {
        let chain = fixture.through(&[&provider.url]).await;
        provider.refuse_method("eth_call", 2, refusal);
        chain.view().await.unwrap();
        assert_eq!((provider.count(BLOCK), provider.count("eth_call")), (1, 4));
        assert_eq!(counted(&chain, 1, outcome), 2);
    }
}

#[tokio::test]
async fn a_request_that_is_never_answered_is_sent_again() {
    let fixture = Fixture::new().await;
    let provider = Provider::start(&fixture.url).await;
    let chain = fixture.through(&[&provider.url]).await;
    provider.refuse_method(BLOCK, 1, Refusal::Silence);
    chain.head().await.unwrap();
    assert_eq!(provider.count(BLOCK), 2);
}

#[tokio::test]
async fn a_command_waits_out_an_outage_that_a_node_reports() {
    static NOTICES: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let fixture = Fixture::new().await;
    let outages = [
        (Refusal::Status(502), 8),
        (Refusal::HangUp, 3),
        (Refusal::Silence, 2),
        (Refusal::RetryAfter(7), 1),
    ];
    let outages = outages.map(async |(refusal, times)| {
        let provider = Provider::start(&fixture.url).await;
        let settings = ChainSettings {
            timeout: Duration::from_secs(2),
            ..fixture.settings(&[&format!("{}/secret", provider.url)])
        };
        let connect = || Chain::connect(&settings);
        let (node, command) = (connect().await.unwrap(), connect().await.unwrap());
        provider.refuse_method(BLOCK, times, refusal);
        node.head().await.unwrap_err();
        provider.refuse_method(BLOCK, times, refusal);
        let on_wait = |line: &str| NOTICES.lock().unwrap().push(line.to_owned());
        waiting_out_outages(on_wait, command.head()).await.unwrap();
    });
    join_all(outages).await;
    let notices = NOTICES.lock().unwrap().concat();
    assert!(
        notices.contains("502") && notices.contains("429"),
        "{notices}"
    );
    assert!(!notices.contains("secret"), "{notices}");
}

#[tokio::test]
async fn a_command_does_not_wait_for_an_endpoint_that_never_accepted_a_connection() {
    // Bound but not listening, so connections are refused.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let settings = settings(&url, Address::ZERO);
    let connected = waiting_out_outages(|line| panic!("{line}"), Chain::connect(&settings));
    assert!(matches!(
        connected.await,
        Err(ChainError::Unavailable { .. })
    ));
}

#[tokio::test]
async fn a_fast_liar_decides_nothing_while_an_honest_endpoint_is_slow() {
    let fixture = Fixture::new().await;
    let (liar, slow) = (
        Provider::start(&fixture.url).await,
        Provider::start(&fixture.url).await,
    );
    let chain = fixture.through(&[&liar.url, &slow.url, &fixture.url]).await;
    liar.refuse_method(
        "eth_estimateGas",
        usize::MAX,
        Refusal::Quantity(500_000_000),
    );
    slow.refuse_method("eth_estimateGas", usize::MAX, Refusal::Delay(1_000));
    let pay = Decision::Pay {
        to: dev(1).address(),
        wei: 1,
    };
    let prepared = Prepared::decision(&chain, dev(0).address(), &pay, None).await;
    let gas = prepared.unwrap().gas();
    assert!(gas < 50_000, "{gas}");

    // One endpoint's answer does not decide who owns the contract or what a token costs.
    for provider in [&liar, &slow] {
        provider.refuse_method("eth_call", usize::MAX, Refusal::Error(-32_000, "no"));
    }
    assert!(operator::rules(&chain).await.is_err());
}

#[tokio::test]
async fn no_event_is_skipped_when_a_lagging_backend_cuts_a_range_short() {
    let fixture = Fixture::new().await;
    let (provider, before) = (
        Provider::start(&fixture.url).await,
        fixture.direct.head().await,
    );
    let chain = fixture.through(&[&provider.url]).await;
    let mut mark = Bookmark::before(before.unwrap().number + 1);
    operator::mint(&fixture.direct, &dev(0), dev(1).address(), "node")
        .await
        .unwrap();
    let expected = fixture.direct.news(&mut mark.clone(), 0).await.unwrap();
    assert!(matches!(&expected, ContractChanges::Events(events) if !events.is_empty()));
    let mut lagging = true;
    provider.refuse(move |call| {
        (call["method"] == LOGS && std::mem::take(&mut lagging)).then(|| {
            match call["params"][0].get("blockHash") {
                Some(_) => Refusal::Error(-32_000, "unknown block"),
                None => Refusal::Empty,
            }
        })
    });
    assert_eq!(chain.news(&mut mark, 0).await.unwrap(), expected);
}

#[tokio::test]
async fn no_request_is_sent_during_retry_after() {
    let fixture = Fixture::new().await;
    let provider = Provider::start(&fixture.url).await;
    let chain = fixture.through(&[&provider.url]).await;
    provider.refuse_method(BLOCK, 1, Refusal::RetryAfter(1));
    let start = Instant::now();
    chain.head().await.unwrap();
    assert!(start.elapsed() >= Duration::from_secs(1));

    provider.refuse(|_| Some(Refusal::RetryAfter(3_600)));
    for _ in 0..20 {
        let why = chain.head().await.unwrap_err();
        assert!(matches!(why, ChainError::Unavailable { .. }), "{why}");
    }
    assert_eq!(provider.methods(), [BLOCK]);
}

#[tokio::test]
async fn an_urgent_request_overtakes_waiting_reads() {
    let fixture = Fixture::new().await;
    let provider = Provider::start(&fixture.url).await;
    let chain = fixture.through(&[&provider.url]).await;
    provider.refuse_method(BLOCK, 1, Refusal::Status(429));
    chain.head().await.unwrap();
    provider.refuse(|_| None);
    let reads = join_all((0..5).map(|_| chain.head()));
    let (reads, balance) = tokio::join!(reads, urgent(chain.balance_wei(Address::ZERO)));
    assert!(reads.iter().all(Result::is_ok) && balance.is_ok());
    let methods = provider.methods();
    // One read may have been due already.
    assert!(methods[..2].iter().any(|name| name != BLOCK), "{methods:?}");
}

#[tokio::test]
async fn other_endpoints_serve_while_the_first_is_limited_or_silent() {
    let fixture = Fixture::new().await;
    for refusal in [Refusal::RetryAfter(10), Refusal::Silence] {
        for agree in [Some(1), None] {
            let first = Provider::start(&fixture.url).await;
            let settings = ChainSettings {
                agree,
                // Waiting for the first endpoint would never end.
                timeout: Duration::from_secs(3_600),
                ..fixture.settings(&[&first.url, &fixture.url, &fixture.url])
            };
            let chain = Chain::connect(&settings).await.unwrap();
            first.refuse(move |_| Some(refusal));
            let reads = async {
                chain.view().await?;
                chain.kms_root().await?;
                chain.balance_wei(Address::ZERO).await?;
                operator::rules(&chain).await
            };
            let reads = tokio::time::timeout(Duration::from_secs(60), reads).await;
            reads.unwrap().unwrap();
        }
    }
}

#[tokio::test]
async fn one_endpoint_does_not_replace_a_quorum_that_is_rate_limited() {
    let fixture = Fixture::new().await;
    let limited = Provider::start(&fixture.url).await;
    let urls = [fixture.url.as_str(), &limited.url, &limited.url];
    let chain = fixture.through(&urls).await;
    limited.refuse(|_| Some(Refusal::RetryAfter(60)));
    let why = chain.view().await.unwrap_err();
    assert!(matches!(why, ChainError::Unavailable { .. }), "{why}");
}

#[tokio::test]
async fn a_view_takes_three_requests_to_each_endpoint() {
    let fixture = Fixture::new().await;
    let (one, two) = (
        Provider::start(&fixture.url).await,
        Provider::start(&fixture.url).await,
    );
    let chain = fixture.through(&[&one.url, &two.url]).await;
    let mut counts = Vec::new();
    // The chain may add a block between the two heads, which costs one more request.
    for _ in 0..3 {
        one.refuse(|_| None);
        two.refuse(|_| None);
        chain.view().await.unwrap();
        counts.push((one.methods().len(), two.methods().len()));
    }
    assert!(counts.contains(&(3, 3)), "{counts:?}");
}

#[tokio::test]
async fn a_transaction_that_was_forwarded_despite_an_error_is_mined_once() {
    let fixture = Fixture::new().await;
    let provider = Provider::start(&fixture.url).await;
    for (minted, status, sends) in [(1, 502, 1), (2, 429, 2)] {
        let chain = fixture.through(&[&provider.url]).await;
        provider.refuse_method(SEND, 1, Refusal::Forwarded(status));
        let sent = operator::mint(&chain, &dev(0), dev(1).address(), "node").await;
        assert!(!matches!(sent, Err(ChainError::Refused { .. })), "{sent:?}");
        assert_eq!(provider.count(SEND), sends);
        assert_eq!(operator::tokens(&chain).await.unwrap().len(), minted);
    }
}

#[tokio::test]
async fn an_election_is_found_when_one_endpoint_or_all_lack_logs() {
    let fixture = Fixture::new().await;
    let sent = fixture.elect().await;
    let provider = Provider::start(&fixture.url).await;
    let alone = [provider.url.as_str()];
    let first = [provider.url.as_str(), &fixture.url, &fixture.url];
    for refusal in [
        Refusal::Error(-32_005, "limit exceeded"),
        Refusal::Error(-32_601, "method not found"),
    ] {
        for urls in [&alone[..], &first[..]] {
            let chain = fixture.through(urls).await;
            chain.head().await.unwrap();
            provider.refuse_method(LOGS, usize::MAX, refusal);
            for _ in 0..3 {
                let record = chain.election(Term(1), sent.block).await.unwrap();
                assert_eq!(record.unwrap().tx, sent.tx);
            }
            // Among others, its refusal may arrive after the next lookup has started.
            assert!(urls.len() > 1 || provider.count(LOGS) == 1);
        }
    }
}

#[tokio::test]
async fn log_ranges_shrink_and_no_event_is_lost() {
    let fixture = Fixture::new().await;
    fixture.elect().await;
    fixture.mine(20).await;
    let provider = Provider::start(&fixture.url).await;
    provider.limit_log_range(5);
    let chain = fixture.through(&[&provider.url]).await;
    let all = fixture.direct.news(&mut Bookmark::before(1), 0).await;
    let all = all.unwrap();
    assert!(matches!(&all, ContractChanges::Events(events) if events.len() > 10));
    assert_eq!(chain.news(&mut Bookmark::before(1), 0).await.unwrap(), all);
    let refused = counted(&chain, 1, "range_too_large");
    assert_eq!(chain.news(&mut Bookmark::before(1), 0).await.unwrap(), all);
    assert!(refused > 0 && counted(&chain, 1, "range_too_large") == refused);
}

#[tokio::test]
async fn an_election_and_the_deployment_are_found_under_l2_block_numbers() {
    let fixture = Fixture::new().await;
    let sent = fixture.elect().await;
    fixture.mine(20).await;
    let provider = Provider::with_offset(&fixture.url, L2_OFFSET).await;
    let find = async || {
        let chain = fixture.through(&[&provider.url]).await;
        let view = chain.view().await.unwrap();
        assert_eq!(view.elected_block, sent.block);
        let before = provider.methods().len();
        let record = chain.election(Term(1), sent.block).await.unwrap().unwrap();
        assert_eq!((record.tx, record.block), (sent.tx, sent.block + L2_OFFSET));
        (provider.methods().len() - before, chain)
    };
    let (requests, chain) = find().await;
    assert_eq!(requests, 3);
    assert_eq!(chain.election(Term(2), sent.block).await.unwrap(), None);
    let deployed = operator::rules(&chain).await.unwrap().deploy_block;
    let found = chain.deployment_block(deployed).await.unwrap();
    assert_eq!(found, deployed + L2_OFFSET);
    let found = fixture.direct.deployment_block(deployed).await.unwrap();
    assert_eq!(found, deployed);

    provider.limit_log_range(1);
    find().await;
    provider.refuse_method(LOGS, usize::MAX, Refusal::Error(-32_601, "no such method"));
    find().await;
}

#[tokio::test]
async fn the_probe_reports_each_endpoints_limits() {
    let fixture = Fixture::new().await;
    fixture.mine(20).await;
    let head = fixture.direct.head().await.unwrap().number;
    let providers = join_all((0..5).map(|_| Provider::start(&fixture.url))).await;
    providers[1].limit_log_range(10);
    providers[2].refuse_method(BLOCK, 1, Refusal::Status(429));
    providers[3].refuse_method(SEND, 1, Refusal::Error(-32_601, "no such method"));
    providers[4].refuse(move |call| {
        let pruned = quantity(&call["params"][1])? < head;
        pruned.then_some(Refusal::Error(-32_000, "missing trie node"))
    });
    let urls: Vec<&str> = providers.iter().map(|one| one.url.as_str()).collect();
    let reports = probe::endpoints(&fixture.settings(&urls), 12)
        .await
        .unwrap();
    let expected = [
        ("", ""),
        ("", "10 blocks"),
        ("", "rate limited"),
        (SEND, ""),
        ("--confirmations", ""),
    ];
    for (report, (failure, limit)) in reports.iter().zip(expected) {
        for (found, part) in [(&report.failures, failure), (&report.limits, limit)] {
            let fits = found.concat().contains(part) && found.is_empty() == part.is_empty();
            assert!(fits, "{report:?}");
        }
    }
}
