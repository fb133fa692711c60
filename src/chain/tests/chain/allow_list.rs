//! The reader of the allowed hashes, on today's contract and the released one, and behind endpoints that hide events.

use crate::common::{Kms, deploy, dev, devchain, settings, url};
use crate::liar::{FalseResponse, Liar};
use crate::released::deploy_released;
use serde_json::{Value, json};
use synod_attest::contract::ContractRule;
use synod_attest::policy::follow::{FollowRule, check_device};
use synod_chain::Chain;
use synod_chain::allow_list::{AllowList, AllowListReader, AppQuery, List, ListChange};
use synod_chain::governance::{Action, Decision};
use synod_wire::Hash;

const COMPOSE: Hash = Hash([1; 32]);
const IMAGE: Hash = Hash([2; 32]);
const ADDED: ListChange = ListChange::Added(List::Compose, COMPOSE);

async fn send(chain: &Chain, action: impl Into<Action>) {
    action.into().send(chain, &dev(0)).await.unwrap();
}

/// Mines empty blocks, each `seconds` after the one before.
async fn mine(rpc: &str, blocks: u64, seconds: u64) {
    let call =
        json!({"jsonrpc": "2.0", "id": 1, "method": "evm_increaseTime", "params": [seconds]});
    let client = crate::client();
    for _ in 0..blocks {
        let request = client.post(rpc).header("content-type", "application/json");
        request.body(call.to_string()).send().await.unwrap();
    }
}

/// The development chain mines an empty block whenever a request finds its head older than the wall clock. With the
/// head an hour ahead, only the test adds blocks.
async fn stop_automatic_blocks(rpc: &str) {
    mine(rpc, 1, 3_600).await;
}

fn changes(list: &AllowList) -> Vec<ListChange> {
    let all = list.events.iter().map(|event| event.change);
    all.filter(|change| *change != ListChange::Other).collect()
}

async fn allow_all(chain: &Chain) {
    let platform = Decision::Platform {
        any_device: true,
        tcb_up_to_date: false,
    };
    for decision in [
        platform,
        Decision::AllowImage(IMAGE),
        Decision::AllowCompose(COMPOSE),
    ] {
        send(chain, &decision).await;
    }
}

async fn is_allowed(chain: &Chain) -> bool {
    let mut query = AppQuery::default();
    (query.app_id, query.compose_hash, query.image_hash) = (Kms::new().app_id, COMPOSE, IMAGE);
    let head = chain.head().await.unwrap();
    chain.is_app_allowed(&query, head).await.unwrap().is_ok()
}

async fn through(endpoints: &[&str], chain: &Chain) -> AllowListReader {
    let settings = settings(&endpoints.join(","), chain.domain().contract);
    AllowListReader::new(Chain::connect(&settings).await.unwrap(), 3_600)
}

fn no_logs() -> Option<FalseResponse> {
    Some(FalseResponse::Json(
        json!({"jsonrpc": "2.0", "id": 1, "result": []}),
    ))
}

#[tokio::test]
async fn additions_and_removals_are_read_with_their_block_times_on_both_contracts() {
    let running = devchain(None).await;
    let rpc = url(&running);
    stop_automatic_blocks(&rpc).await;
    for (chain, is_released) in [
        (deploy(&rpc, &Kms::new()).await, false),
        (deploy_released(&rpc).await, true),
    ] {
        let mut reader = AllowListReader::new(chain.clone(), 3_600);
        let before = reader.read().await.unwrap();
        assert_eq!(
            (changes(&before), before.delay.is_none()),
            (vec![], is_released)
        );
        assert!(!is_allowed(&chain).await);
        allow_all(&chain).await;
        let added_in = chain.head().await.unwrap();
        assert!(reader.has_changed(added_in).await.unwrap() && is_allowed(&chain).await);
        // The event is first in the tip, then below it, and a new reader finds it too.
        for blocks in [0, 20] {
            mine(&rpc, blocks, 2).await;
            let list = reader.read().await.unwrap();
            let last = list.events.last().unwrap();
            assert_eq!((last.change, last.block), (ADDED, added_in));
            assert_eq!(through(&[&rpc], &chain).await.read().await.unwrap(), list);
        }
        mine(&rpc, 1, 2).await;
        assert!(
            !reader
                .has_changed(chain.head().await.unwrap())
                .await
                .unwrap()
        );
        send(&chain, Action::RemoveCompose(COMPOSE)).await;
        send(&chain, Action::RemoveImage(IMAGE)).await;
        assert!(
            reader
                .has_changed(chain.head().await.unwrap())
                .await
                .unwrap()
        );
        let removed = [(List::Compose, COMPOSE), (List::Image, IMAGE)];
        let removed = removed.map(|(list, hash)| ListChange::Removed(list, hash));
        assert_eq!(changes(&reader.read().await.unwrap())[2..], removed);
        assert!(!is_allowed(&chain).await);
    }
}

#[tokio::test]
async fn a_restart_reads_the_window_and_no_more_than_a_page_before_it() {
    let running = devchain(None).await;
    let rpc = url(&running);
    let chain = deploy(&rpc, &Kms::new()).await;
    allow_all(&chain).await;
    mine(&rpc, 1_100, 10).await;
    let short = AllowListReader::new(chain.clone(), 3_600)
        .read()
        .await
        .unwrap();
    assert_eq!(changes(&short), []);
    assert!(short.unread_until.unwrap() + 3_600 <= short.block.time);
    let long = AllowListReader::new(chain, 11_001).read().await.unwrap();
    assert_eq!(changes(&long).last(), Some(&ADDED));
}

#[tokio::test]
async fn the_contracts_own_delay_is_read_and_applied() {
    let running = devchain(None).await;
    let rpc = url(&running);
    let chain = deploy(&rpc, &Kms::new()).await;
    stop_automatic_blocks(&rpc).await;
    send(&chain, Action::SetDelay(5_000)).await;
    allow_all(&chain).await;
    let mut reader = AllowListReader::new(chain.clone(), 60);
    let list = reader.read().await.unwrap();
    let (added, delay) = (list.events.last().unwrap(), list.delay.unwrap());
    assert_eq!(added.contract_from, added.block.time + 5_000);
    assert_eq!((delay.delay_s, delay.not_before), (5_000, None));
    assert!(!is_allowed(&chain).await);
    send(&chain, Action::SetDelay(0)).await;
    let list = reader.read().await.unwrap();
    assert_eq!(
        list.delay.unwrap().not_before,
        Some(list.block.time + 5_000)
    );
    mine(&rpc, 1, 5_000).await;
    assert!(is_allowed(&chain).await);
}

#[tokio::test]
async fn an_endpoint_that_hides_an_addition_is_outvoted_or_fails_the_read() {
    let running = devchain(None).await;
    let rpc = url(&running);
    let chain = deploy_released(&rpc).await;
    let hides = |call: &Value, _: &Value| no_logs().filter(|_| call["method"] == "eth_getLogs");
    let (liar, honest) = (
        Liar::before(&rpc, hides).await,
        Liar::before(&rpc, hides).await,
    );
    liar.lies(true);
    allow_all(&chain).await;
    for blocks in [0, 20] {
        mine(&rpc, blocks, 1).await;
        let mut three = through(&[&liar.url, &honest.url, &rpc], &chain).await;
        assert_eq!(changes(&three.read().await.unwrap()).last(), Some(&ADDED));
        let mut two = through(&[&liar.url, &rpc], &chain).await;
        assert!(two.read().await.is_err());
        // The failed read has not marked the hidden blocks as read.
        liar.lies(false);
        assert_eq!(changes(&two.read().await.unwrap()).last(), Some(&ADDED));
        liar.lies(true);
    }
}

#[tokio::test]
async fn one_endpoint_cannot_shorten_the_delay_of_a_device() {
    const DEVICE: Hash = Hash([3; 32]);
    let running = devchain(None).await;
    let rpc = url(&running);
    let chain = deploy(&rpc, &Kms::new()).await;
    // Without an event, the device would count as older than the delay.
    mine(&rpc, 1_100, 10).await;
    let rule = FollowRule {
        delay: ContractRule::new(3_600).unwrap(),
        from_block: chain.head().await.unwrap().number,
    };
    let hides = |call: &Value, _: &Value| no_logs().filter(|_| call["method"] == "eth_getLogs");
    let (liar, honest) = (
        Liar::before(&rpc, hides).await,
        Liar::before(&rpc, hides).await,
    );
    liar.lies(true);
    let counts = async |endpoints: &[&str]| {
        let list = through(endpoints, &chain).await.read().await.unwrap();
        let is_listed = chain.lists_device(DEVICE, list.block).await.unwrap();
        check_device(DEVICE.0, is_listed, &list.followed(rule)).is_ok()
    };
    let three = [liar.url.as_str(), &honest.url, &rpc];
    allow_all(&chain).await;
    assert!(!counts(&three).await);
    send(&chain, Action::AllowDevice(DEVICE)).await;
    assert!(counts(&three[..1]).await && !counts(&three).await);
    mine(&rpc, 1, 3_600).await;
    assert!(counts(&three).await);
    send(&chain, Action::RemoveDevice(DEVICE)).await;
    assert!(!counts(&three).await);
}

#[tokio::test]
async fn a_backend_that_cuts_a_range_short_hides_no_new_event() {
    let running = devchain(None).await;
    let rpc = url(&running);
    let chain = deploy(&rpc, &Kms::new()).await;
    let cuts =
        |call: &Value, _: &Value| no_logs().filter(|_| call["params"][0]["toBlock"].is_string());
    let lagging = Liar::before(&rpc, cuts).await;
    lagging.lies(true);
    allow_all(&chain).await;
    let list = through(&[&lagging.url], &chain).await.read().await.unwrap();
    assert_eq!(changes(&list).last(), Some(&ADDED));
}

#[tokio::test]
async fn a_deep_reorganisation_replaces_the_events_that_were_read() {
    let (first, second) = (devchain(None).await, devchain(None).await);
    let (first, second) = (url(&first), url(&second));
    let (before, after) = (
        deploy(&first, &Kms::new()).await,
        deploy(&second, &Kms::new()).await,
    );
    send(&before, &Decision::AllowImage(IMAGE)).await;
    send(&after, &Decision::AllowCompose(COMPOSE)).await;
    mine(&first, 20, 1).await;
    mine(&second, 25, 1).await;
    let endpoint = Liar::before(&first, |_, _| None).await;
    let mut reader = through(&[&endpoint.url], &before).await;
    let image = ListChange::Added(List::Image, IMAGE);
    assert_eq!(changes(&reader.read().await.unwrap()), [image]);
    *endpoint.truth.lock().unwrap() = second;
    assert_eq!(changes(&reader.read().await.unwrap()), [ADDED]);
}
