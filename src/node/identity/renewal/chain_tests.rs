//! Renews a registration against a real contract and simulator, then lets it expire while the chain is down.

use super::*;
use crate::config::{Config, RawOptions};
use crate::datadir::DataDir;
use crate::identity::adoption::Adoption;
use crate::identity::boot;
use crate::observe::alerts::Notifier;
use crate::observe::metrics::Metrics;
use crate::observe::status::SharedStatus;
use dstack_simulator::{InstanceConfig, World, WorldSpec};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use synod_chain::operator::{self, DeployParams};
use synod_chain::{Chain, ChainSettings, Pace, Roots, Wallet};
use synod_devchain::{DEV_ADDRESSES, DEV_CHAIN_ID, DEV_KEYS, Settings};
use synod_net::tls::TlsIdentity;
use synod_wire::{Address, ChainView, Token};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

const TOKEN: Token = Token(1);
const GAS_WEI: u128 = 1_000_000_000_000_000_000;
/// Longest registration: every step of the story is a second or two.
const LIFETIME_S: u64 = 9;
const LONG: Duration = Duration::from_secs(60);

async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let looking = async {
        loop {
            if let Some(found) = look().await {
                return found;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let found = tokio::time::timeout(LONG, looking).await;
    found.unwrap_or_else(|_| panic!("expected within {LONG:?}: {what}"))
}

fn wall() -> u64 {
    crate::clock::wall_seconds() as u64
}

async fn deployed(rpc: &str, kms_root: Address, app: Address) -> Chain {
    let deployer = Wallet::from_secret(&DEV_KEYS[0]).unwrap();
    let params = DeployParams {
        owner: Address(DEV_ADDRESSES[0]),
        kms_root,
        allowed_apps: vec![app],
        founders: 1,
        max_nodes: 10,
        max_lifetime_s: LIFETIME_S,
    };
    let settings = ChainSettings {
        rpc: rpc.to_owned(),
        roots: Roots::default(),
        agree: None,
        contract: operator::deploy(rpc, &deployer, &params).await.unwrap(),
        chain_id: DEV_CHAIN_ID,
        timeout: Duration::from_secs(2),
        pace: Pace::default(),
    };
    let chain = Chain::connect(&settings).await.unwrap();
    let to = Address(DEV_ADDRESSES[0]);
    operator::mint(&chain, &deployer, to, "node1")
        .await
        .unwrap();
    chain
}

/// The driver's part: it reads the chain and puts the view on the board.
async fn follow(chain: &Chain, shared_status: &SharedStatus) -> Option<ChainView> {
    let view = chain.view().await.ok()?;
    shared_status.update(|facts| facts.view = Some(view.clone()));
    Some(view)
}

#[expect(
    clippy::too_many_lines,
    reason = "one story, told from its beginning to its end"
)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn registration_renews_in_time_and_expires_with_warnings_without_the_chain() {
    let dir = tempfile::tempdir().unwrap();
    let world = World::build(WorldSpec::new([7; 32])).unwrap();
    let root = hex::encode(world.root_certificate_sha256());
    let (kms, app) = (Address(world.kms_root_address()), Address(world.app_id()));
    let socket = dir.path().join("agent.sock");
    let instance = InstanceConfig::new(socket.clone(), [8; 32]);
    let _agents = dstack_simulator::serve(world.into(), vec![instance])
        .await
        .unwrap();
    let mut settings = Settings {
        bind: "127.0.0.1:0".parse().unwrap(),
        journal: Some(dir.path().join("chain")),
        chain_id: DEV_CHAIN_ID,
    };
    let running = synod_devchain::serve(settings.clone()).await.unwrap();
    settings.bind = running.address();
    let rpc = format!("http://{}", running.address());
    let chain = deployed(&rpc, kms, app).await;

    let options = [
        ("token", "1".to_owned()),
        ("rpc", rpc),
        ("contract", chain.domain().contract.to_string()),
        ("data-dir", dir.path().join("node").display().to_string()),
        ("dstack-socket", socket.display().to_string()),
        ("insecure-simulator-root", root),
    ];
    let config = Arc::new(Config::resolve(&RawOptions(options.into()), &|_| None).unwrap());
    let disk = Arc::new(DataDir::open(&config.data_dir, config.cluster(), TOKEN).unwrap());
    let adoption = Adoption::open(Arc::clone(&disk)).unwrap();
    let shared_status = Arc::new(SharedStatus::default());
    let tls = TlsIdentity::generate().unwrap();
    let identity = boot::identify(&config, &disk, &chain, &shared_status, tls)
        .await
        .unwrap();
    let owner = Wallet::from_secret(&DEV_KEYS[0]).unwrap();
    let (wallet, of) = (identity.wallet.address(), identity.instance_id);
    operator::adopt(&chain, &owner, TOKEN, wallet, of, GAS_WEI)
        .await
        .unwrap();
    let membership = boot::register(&config, &identity, &chain, &disk, &shared_status, &adoption)
        .await
        .unwrap();
    let first = membership.view.member(TOKEN).unwrap().clone();
    let attester = Arc::clone(&identity.attester);
    assert_eq!(attester.current().unwrap().hash, first.evidence_hash);

    // a chain that replaces its newest block must not take anybody's evidence away
    let over = boot::block_for_quote(&chain).await.unwrap().number;
    assert_eq!(over + 2, chain.head().await.unwrap().number);

    let metrics = Arc::new(Metrics::default());
    let notifier = Notifier::default();
    let notifier = Arc::new(notifier);
    let keeper = Renewer {
        token: TOKEN,
        incarnation: membership.incarnation,
        attester: Arc::clone(&attester),
        chain: chain.clone(),
        wallet: Arc::clone(&identity.wallet),
        notifier: Arc::clone(&notifier),
        status: Arc::clone(&shared_status),
        metrics: Arc::clone(&metrics),
    };
    let keeping = tokio::spawn(keeper.run(first.expires_at));

    // it is renewed, and everything else stays
    let renewed = eventually("a renewal", async || {
        let view = follow(&chain, &shared_status).await?;
        let member = view.member(TOKEN)?.clone();
        (member.evidence_hash != first.evidence_hash).then_some(member)
    })
    .await;
    assert!(wall() < first.expires_at, "in time");
    assert!(renewed.expires_at > first.expires_at);
    assert_eq!(
        (renewed.incarnation, renewed.session, renewed.seated),
        (first.incarnation, first.session, first.seated)
    );
    eventually("the new one is current", async || {
        (attester.current()?.hash == renewed.evidence_hash).then_some(())
    })
    .await;
    assert!(attester.held(first.evidence_hash).is_some());
    let shown = format!(
        "synod_evidence_expires_timestamp_seconds {}",
        renewed.expires_at
    );
    assert!(metrics.render().contains(&shown), "{}", metrics.render());
    assert!(
        notifier.lines().0.is_empty(),
        "nobody was alarmed: {:?}",
        notifier.lines().0
    );

    // the chain goes away: warned, then without a vote at the second that was stated
    running.stop().await;
    let raw = eventually("the vote is lost", async || {
        let (lines, _) = notifier.lines();
        let lost = lines.iter().any(|line| line.contains("NO VOTE"));
        lost.then_some((lines, wall()))
    })
    .await;
    let (lines, lost_at) = raw;
    let end = metrics.counted().evidence_until;
    // the rule keeps the second (its own tests); here it is asked again after a call to the chain that is gone
    assert!(
        (end..=end + 4).contains(&lost_at),
        "stated {end}, lost {lost_at}"
    );
    let warned = lines
        .iter()
        .filter(|line| line.contains("loses its vote at"));
    let stated = time_of_day(end * 1_000);
    assert!(warned.clone().count() >= 2, "{lines:?}");
    assert!(
        warned.clone().all(|line| line.contains(&stated)),
        "{lines:?}"
    );
    assert!(
        warned.clone().any(|line| line.contains("unavailable")),
        "the cause is named: {lines:?}"
    );

    // The contract still accepts a renewal during the last second, and a request may be retrying.
    eventually("the last second is over", async || {
        (wall() > end).then_some(())
    })
    .await;

    // it comes back, too late: only a new boot helps, and that is said
    let _running = synod_devchain::serve(settings).await.unwrap();
    let why = tokio::time::timeout(LONG, keeping).await.unwrap().unwrap();
    assert!(
        why.contains("Expired") && why.contains("register again"),
        "{why}"
    );
}

/// Mines an empty block, `seconds` after the newest one.
async fn mine(chain: SocketAddr, seconds: u64) {
    let body = format!(r#"{{"id":1,"method":"evm_increaseTime","params":[{seconds}]}}"#);
    let request = format!(
        "POST / HTTP/1.1\r\nhost: {chain}\r\nconnection: close\r\ncontent-type: application/json\r\n\
         content-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = tokio::net::TcpStream::connect(chain).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    assert!(response.contains("\"result\""), "{response}");
}

#[tokio::test]
async fn a_quote_is_not_bound_to_a_block_from_before_a_pause_of_the_chain() {
    let settings = Settings {
        bind: "127.0.0.1:0".parse().unwrap(),
        journal: None,
        chain_id: DEV_CHAIN_ID,
    };
    let running = synod_devchain::serve(settings).await.unwrap();
    let rpc = format!("http://{}", running.address());
    let chain = deployed(&rpc, Address([1; 20]), Address([2; 20])).await;
    for (seconds, depth) in [(2 * 86_400, 0), (12, 1), (12, 2), (12, 2)] {
        mine(running.address(), seconds).await;
        let block = boot::block_for_quote(&chain).await.unwrap();
        assert_eq!(block.number + depth, chain.head().await.unwrap().number);
    }
}
