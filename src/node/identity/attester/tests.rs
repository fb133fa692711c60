//! Evidence from a real simulator over its socket.

mod clock;
mod collateral;
mod members;

use super::*;
use crate::clock::unix_seconds as now;
use crate::config::RawOptions;
use dstack_simulator::hardware::Fault;
use dstack_simulator::{InstanceConfig, Running, World, WorldSpec, serve};
use std::net::IpAddr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use synod_attest::report_data::bind;

const SEED: [u8; 32] = [7; 32];
const PURPOSE: &str = "synod-v1:31337:0x5fbdb2315678afecb367f032d93f642f64180aa3";
/// Not even the simulator's own.
const NO_SOURCE: (&str, &str) = ("collateral", "nowhere");
const LONG: Duration = Duration::from_secs(20);

/// Gone at its end: the agent with its socket.
struct Bed {
    attester: Arc<Attester>,
    _agents: Running,
    _dir: tempfile::TempDir,
}

/// One attester at one agent; `options` come on top of the simulator's root.
async fn at_an_agent(
    quote_time: Duration,
    fault: Option<&str>,
    options: &[(&'static str, &str)],
) -> Bed {
    let dir = tempfile::tempdir().unwrap();
    let mut spec = WorldSpec::new(SEED);
    spec.fault = fault.map(|name| name.parse::<Fault>().unwrap());
    let world = World::build(spec).unwrap();
    let root = hex::encode(world.root_certificate_sha256());
    let kms_root = Address(world.kms_root_address());
    let socket = dir.path().join("agent.sock");
    let mut instance = InstanceConfig::new(socket.clone(), [8; 32]);
    instance.traits.quote_time = quote_time;
    let agents = serve(world.into(), vec![instance]).await.unwrap();

    let data = dir.path().display().to_string();
    let least = [
        ("token", "2"),
        ("contract", &PURPOSE[15..]),
        ("data-dir", &data),
        ("insecure-simulator-root", &root),
    ];
    let nowhere = options.contains(&NO_SOURCE);
    let raw = least.iter().chain(options).filter(|raw| **raw != NO_SOURCE);
    let raw = RawOptions(
        raw.map(|(name, text)| (*name, (*text).to_owned()))
            .collect(),
    );
    let mut config = Config::resolve(&raw, &|_| None).unwrap();
    if nowhere {
        config.collateral = None;
    }
    let config = Arc::new(config);

    let agent = Agent::new(&socket).unwrap();
    let info = agent.info().await.unwrap();
    let instance_id =
        crate::config::instance_id(info.instance_id.unwrap(), config.node_name.as_ref()).0;
    let purpose = format!("{PURPOSE}:{}", hex::encode(instance_id));
    let derived = agent.key("synod/wallet", &purpose).await.unwrap();
    let tcb_info: serde_json::Value = serde_json::from_str(&info.tcb_info).unwrap();
    let subject = Subject {
        binding: Binding {
            chain_id: 31_337,
            contract: config.contract.0,
            token: 2,
            instance_id,
            wallet: derived.address(),
            session_public: derived.public_compressed(),
            tls_spki: [5; 32],
        },
        compose: tcb_info["app_compose"].as_str().unwrap().to_owned(),
        key_chain: KeyChain {
            purpose,
            derived_public: derived.public_compressed(),
            signatures: derived.signature_chain.clone(),
        },
        kms_root,
    };
    Bed {
        attester: Arc::new(Attester::new(agent, subject, config).unwrap()),
        _agents: agents,
        _dir: dir,
    }
}

fn block(number: u64) -> BlockRef {
    BlockRef {
        number,
        hash: Hash([6; 32]),
        time: now(),
    }
}

#[tokio::test]
async fn registered_and_challenge_evidence_pass_our_own_appraisal() {
    let bed = at_an_agent(Duration::ZERO, None, &[]).await;
    let attester = Arc::clone(&bed.attester);
    let shown = attester.fitness().await.unwrap();
    assert!(shown.starts_with("SIMULATED"), "{shown}");

    let held = attester.for_block(block(12), 86_400).await.unwrap();
    assert_eq!(held.hash.0[..], Sha256::digest(&held.bytes)[..]);
    let read = Document::parse(&held.bytes).unwrap();
    assert_eq!(read, held.document);
    assert!(read.endorsements.is_some(), "a stranger can judge offline");
    let end = now() + 86_400 - MARGIN_S;
    assert!(
        (end - 20..=end).contains(&held.expires_at),
        "{}",
        held.expires_at
    );

    let nonce = [9; 32];
    let json = attester.challenge(Asker::Owner, nonce).await.unwrap();
    let answer = Document::parse(&json).unwrap();
    assert_eq!(answer.statement.nonce, Nonce::Challenge(nonce));
    let expected = Expected {
        report_data: Some(bind(&read.statement.binding, &Nonce::Challenge(nonce))),
        nonce: Some(Nonce::Challenge(nonce)),
        nonce_time: Some(now()),
        ..Expected::default()
    };
    let verdict = attester.appraise(&answer, &expected, now()).await.unwrap();
    assert!(verdict.is_admissible(), "{verdict}");
    // the registered document answers no challenge
    let verdict = attester.appraise(&read, &expected, now()).await.unwrap();
    assert!(!verdict.is_admissible(), "{verdict}");
}

#[tokio::test]
async fn current_previous_and_pending_documents_are_kept() {
    let bed = at_an_agent(Duration::ZERO, None, &[]).await;
    let attester = Arc::clone(&bed.attester);
    attester.fitness().await.unwrap();
    assert!(attester.current().is_none());
    let mut made = Vec::new();
    for n in 0..3 {
        // later ends, as renewals have them
        made.push(attester.for_block(block(n), 1_000 + 100 * n).await.unwrap());
        let hash = made.last().unwrap().hash;
        assert!(attester.held(hash).is_some(), "mined before we heard of it");
        if n != 1 {
            assert_eq!(attester.adopt(hash).unwrap().hash, hash);
        }
        assert_eq!(
            attester.current().unwrap().hash,
            made[if n == 1 { 0 } else { n as usize }].hash
        );
    }
    let at_hand: Vec<bool> = made
        .iter()
        .map(|held| attester.held(held.hash).is_some())
        .collect();
    assert_eq!(at_hand, [true, false, true], "former, never mined, current");
    let hash = made[2].hash;
    assert!(attester.adopt(hash).is_some(), "twice is once");
    assert!(
        attester.held(made[0].hash).is_some(),
        "and the former stays"
    );
    assert!(attester.adopt(Hash([1; 32])).is_none(), "somebody else's");
}

/// Unauthenticated clients request quotes continuously, and the guest agent serves one slow quote at a time.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_challenges_do_not_starve_the_nodes_own_quote() {
    let quote_time = Duration::from_secs(1);
    let bed = at_an_agent(quote_time, None, &[]).await;
    let attester = Arc::clone(&bed.attester);
    attester.fitness().await.unwrap();
    let quotes = Arc::new(AtomicUsize::new(0));
    let mut strangers = tokio::task::JoinSet::new();
    for n in 0..40_u8 {
        let (attester, quotes) = (Arc::clone(&attester), Arc::clone(&quotes));
        strangers.spawn(async move {
            let from = IpAddr::from([192, 0, 2, n]);
            let answer = attester.challenge(Asker::Address(from), [n; 32]).await;
            quotes.fetch_add(usize::from(answer.is_ok()), Ordering::SeqCst);
            answer
        });
    }
    tokio::time::sleep(quote_time / 4).await;
    attester.for_block(block(1), 86_400).await.unwrap();
    let before = quotes.load(Ordering::SeqCst);
    assert!(
        before <= 1,
        "behind {before} strangers, of whom one was under way"
    );
    let mut served = 0;
    while let Some(outcome) = strangers.join_next().await {
        match outcome.unwrap() {
            Ok(_) => served += 1,
            Err(refused) => assert_eq!(refused.label(), "busy", "{refused}"),
        }
    }
    assert_eq!(
        served,
        challenge::QUEUED_MAX,
        "the others heard at once that it is full"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disconnected_clients_leave_no_backlog_at_the_agent() {
    let quote_time = Duration::from_secs(1);
    let bed = at_an_agent(quote_time, None, &[]).await;
    let attester = Arc::clone(&bed.attester);
    attester.fitness().await.unwrap();
    for n in 0..8_u8 {
        let from = IpAddr::from([192, 0, 2, n]);
        let asked = attester.challenge(Asker::Address(from), [n; 32]);
        // long enough to begin, never long enough to end
        assert!(tokio::time::timeout(quote_time / 8, asked).await.is_err());
    }
    let begun = Instant::now();
    attester.for_block(block(1), 86_400).await.unwrap();
    let took = begun.elapsed();
    assert!(
        took < quote_time * 6,
        "eight in the agent's queue would take longer: {took:?}"
    );
}

#[tokio::test]
async fn addresses_are_rate_limited_and_the_control_socket_is_not() {
    let bed = at_an_agent(Duration::ZERO, None, &[]).await;
    let attester = Arc::clone(&bed.attester);
    attester.fitness().await.unwrap();
    let one = Asker::Address(IpAddr::from([192, 0, 2, 1]));
    attester.challenge(one, [1; 32]).await.unwrap();
    // whoever takes a second between two questions is in no haste
    let refused = async {
        loop {
            if let Err(refused) = attester.challenge(one, [2; 32]).await {
                return refused;
            }
        }
    };
    let refused = tokio::time::timeout(LONG, refused).await.expect("a limit");
    assert_eq!(refused, ChallengeRefused::TooSoon { retry_after_s: 1 });
    let other = Asker::Address(IpAddr::from([192, 0, 2, 2]));
    attester.challenge(other, [3; 32]).await.unwrap();
    for n in 0..3 {
        attester.challenge(Asker::Owner, [n; 32]).await.unwrap();
    }
}

#[tokio::test]
async fn evidence_that_our_own_policy_refuses_is_not_registered() {
    let bed = at_an_agent(Duration::ZERO, Some("debug-td"), &[]).await;
    let attester = Arc::clone(&bed.attester);
    let refused = attester.fitness().await.unwrap_err();
    assert!(!refused.may_pass());
    let AttestError::Unfit { found, .. } = &refused else {
        panic!("{refused}");
    };
    assert!(found.starts_with("REFUSED: platform"), "{found}");
    assert!(attester.for_block(block(1), 86_400).await.is_err());
    // it was never taken for the measure of others
    assert!(attester.policy().compose_hashes.is_empty());

    let unattested = [("insecure-unattested-peers", "true")];
    let bed = at_an_agent(Duration::ZERO, Some("debug-td"), &unattested).await;
    let attester = Arc::clone(&bed.attester);
    let shown = attester.fitness().await.unwrap();
    assert!(shown.starts_with("UNATTESTED: platform"), "{shown}");
    attester.for_block(block(1), 86_400).await.unwrap();
}

#[tokio::test]
async fn node_name_exempts_only_the_instance_check() {
    let bed = at_an_agent(Duration::ZERO, None, &[("node-name", "node2")]).await;
    let attester = Arc::clone(&bed.attester);
    let shown = attester.fitness().await.unwrap();
    assert!(shown.starts_with("UNATTESTED: "), "{shown}");
    let json = attester.challenge(Asker::Owner, [9; 32]).await.unwrap();
    let document = Document::parse(&json).unwrap();
    let mut rules = attester.policy().clone();
    rules.key_providers = vec!["another".to_owned()];
    let why = attester
        .check_own(&document, &rules, now())
        .await
        .unwrap_err();
    let why = why.to_string();
    for name in ["instance id", "key provider"] {
        assert!(why.contains(&format!("{name} (expected ")), "{name}: {why}");
    }
}

#[tokio::test]
async fn untrusted_simulator_root_is_refused_with_the_remedy() {
    let other = "11".repeat(32);
    let options = [("insecure-simulator-root", other.as_str())];
    let bed = at_an_agent(Duration::ZERO, None, &options).await;
    let attester = Arc::clone(&bed.attester);
    let refused = attester.fitness().await.unwrap_err().to_string();
    assert!(
        refused.contains("simulator's root") && refused.contains("--insecure-simulator-root"),
        "{refused}"
    );
}

#[tokio::test]
async fn missing_collateral_is_a_transient_error() {
    let missing = tempfile::tempdir().unwrap();
    let file = missing.path().join("collateral.json").display().to_string();
    let options = [("collateral", file.as_str())];
    let bed = at_an_agent(Duration::ZERO, None, &options).await;
    let attester = Arc::clone(&bed.attester);
    let refused = attester.fitness().await.unwrap_err();
    assert!(refused.may_pass(), "{refused}");
    let text = refused.to_string();
    assert!(
        text.contains("ff53494d0001") && text.contains("collateral.json"),
        "{text}"
    );
    let world = World::build(WorldSpec::new(SEED)).unwrap();
    std::fs::write(&file, world.collateral(now())).unwrap();
    let came = async {
        // the source is left alone for a moment after a failure
        while let Err(why) = attester.fitness().await {
            assert!(why.may_pass(), "{why}");
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(LONG, came).await.expect("it came");
}

#[test]
fn registration_expires_within_contract_policy_and_collateral_limits() {
    let policy = Policy::default();
    let refused = Verdict::unreadable(synod_attest::DocumentRefused::TooLong(0));
    let end = |lifetime| expiry(1_000_000, lifetime, &policy, &refused);
    assert_eq!(end(30), 1_000_000 + 27, "a tenth of a short life");
    assert_eq!(end(3_600), 1_000_000 + 3_540);
    assert_eq!(end(30 * 86_400), 1_000_000 + policy.max_age_s);
}
