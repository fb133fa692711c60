//! Tests the client against the simulator, and against servers that disconnect, stall, or send wrong or oversized data.

mod limits;

use dstack_simulator::{DEVELOPMENT_COMPOSE, InstanceConfig, Running, World, serve};
use std::{
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use synod_agent::{Agent, AgentError, Family};
use synod_attest::keychain::{self, ChainRefused, KmsRoot};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{UnixListener, UnixStream},
};

const PURPOSE: &str = "synod-v1:31337:aa:bb";

struct Simulated {
    world: Arc<World>,
    agent: Agent,
    _running: Running,
    _dir: tempfile::TempDir,
}

async fn simulated() -> Simulated {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("a.sock");
    let world = Arc::new(World::new(&[3; 32], DEVELOPMENT_COMPOSE.to_owned(), None).unwrap());
    let config = InstanceConfig::new(socket.clone(), [4; 32]);
    let running = serve(world.clone(), vec![config]).await.unwrap();
    let agent = Agent::wait(&socket, Duration::from_secs(5), |_| ())
        .await
        .unwrap();
    Simulated {
        world,
        agent,
        _running: running,
        _dir: dir,
    }
}

#[tokio::test]
async fn info_gives_the_ids_of_the_simulated_instance() {
    let s = simulated().await;
    let info = s.agent.info().await.unwrap();
    assert_eq!(info.app_id, s.world.app_id());
    assert_eq!(info.instance_id, s.world.instance_id(&[4; 32]));
    assert_eq!(info.compose_hash, s.world.compose_hash());
    assert!(info.app_name.contains("SIMULATED"));
    let version = s.agent.version().await.unwrap();
    assert_eq!(version.version, dstack_simulator::AGENT_VERSION);
    assert_eq!(version.server, "dstack Simulator");
}

#[tokio::test]
async fn applications_of_one_kms_get_certificates_under_one_root() {
    let first = simulated().await;
    let other = World::new(&[3; 32], DEVELOPMENT_COMPOSE.to_owned(), Some([9; 20])).unwrap();
    let socket = first.agent.socket().with_file_name("b.sock");
    let config = InstanceConfig::new(socket.clone(), [5; 32]);
    let _running = serve(Arc::new(other), vec![config]).await.unwrap();
    let second = Agent::new(&socket).unwrap();

    let ours = first.agent.client_certificate("a").await.unwrap();
    let theirs = second.client_certificate("b").await.unwrap();
    let names = |der: &[u8], id: [u8; 20]| der.windows(20).any(|window| window == id);
    assert_eq!((ours.chain.len(), theirs.chain.len()), (3, 3));
    assert!(names(&ours.chain[0], first.world.app_id()) && !names(&ours.chain[0], [9; 20]));
    assert!(names(&theirs.chain[0], [9; 20]) && names(&theirs.chain[1], [9; 20]));
    let root = first.world.kms_root_certificate().unwrap();
    let (_, root) = pem_rfc7468::decode_vec(root.as_bytes()).unwrap();
    assert_eq!((&ours.chain[2], &theirs.chain[2]), (&root, &root));
    assert_ne!(*ours.key, *theirs.key);
}

#[tokio::test]
async fn key_chain_verifies_only_for_its_purpose_app_and_root() {
    let s = simulated().await;
    let key = s.agent.key("synod/wallet/x", PURPOSE).await.unwrap();
    let verify = |purpose: &str, app_id: [u8; 20], root: KmsRoot| {
        keychain::verify(
            &key.public_compressed(),
            purpose,
            &app_id,
            &key.signature_chain,
            &root,
        )
    };
    let address = KmsRoot::Address(s.world.kms_root_address());
    let public = KmsRoot::Public(s.world.kms_root_public());
    assert!(verify(PURPOSE, s.world.app_id(), address).is_ok());
    assert_eq!(
        verify(PURPOSE, s.world.app_id(), public),
        verify(PURPOSE, s.world.app_id(), address)
    );
    for refused in [
        verify("synod-v1:1:aa:bb", s.world.app_id(), address),
        verify(PURPOSE, [0; 20], address),
        verify(PURPOSE, s.world.app_id(), KmsRoot::Address([0; 20])),
    ] {
        assert!(matches!(
            refused,
            Err(ChainRefused::OtherRoot { .. } | ChainRefused::Unrecoverable { .. })
        ));
    }
}

#[tokio::test]
async fn a_quote_carries_the_report_data_that_was_asked_for() {
    let s = simulated().await;
    let asked: [u8; 64] = std::array::from_fn(|i| i as u8);
    let quote = s.agent.quote(&asked).await.unwrap();
    assert_eq!(quote.bytes[568..632], asked);
    assert!(quote.event_log.starts_with('[') && quote.vm_config.starts_with('{'));
}

/// A server that answers request m of connection n with `script(n, m)`. `None` closes the connection, and an empty
/// response stalls it. It also closes after a response that contains `connection: close` in any header.
struct Liar {
    agent: Agent,
    connections: Arc<AtomicUsize>,
    requests: Arc<AtomicUsize>,
    _dir: tempfile::TempDir,
}

fn liar(script: impl Fn(usize, usize) -> Option<Vec<u8>> + Send + Sync + 'static) -> Liar {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("liar.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let connections = Arc::new(AtomicUsize::new(0));
    let requests = Arc::new(AtomicUsize::new(0));
    let asked = requests.clone();
    let script = move |n, m| {
        asked.fetch_add(1, Ordering::SeqCst);
        script(n, m)
    };
    let (count, script) = (connections.clone(), Arc::new(script));
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let n = count.fetch_add(1, Ordering::SeqCst);
            tokio::spawn(lie(stream, n, script.clone()));
        }
    });
    let agent = Agent::with_timeout(&socket, Duration::from_secs(2)).unwrap();
    Liar {
        agent,
        connections,
        requests,
        _dir: dir,
    }
}

async fn lie(
    mut stream: UnixStream,
    n: usize,
    script: Arc<impl Fn(usize, usize) -> Option<Vec<u8>>>,
) {
    for m in 0.. {
        let mut request = Vec::new();
        loop {
            let mut piece = [0; 4096];
            let Ok(length @ 1..) = stream.read(&mut piece).await else {
                return;
            };
            request.extend_from_slice(&piece[..length]);
            let text = String::from_utf8_lossy(&request).to_lowercase();
            let Some((head, body)) = text.split_once("\r\n\r\n") else {
                continue;
            };
            let expected = head
                .split("content-length: ")
                .nth(1)
                .unwrap()
                .lines()
                .next()
                .unwrap();
            if body.len() >= expected.parse().unwrap() {
                break;
            }
        }
        let Some(answer) = script(n, m) else { return };
        if answer.is_empty() {
            std::future::pending::<()>().await;
        }
        let last = String::from_utf8_lossy(&answer).contains("connection: close");
        if stream.write_all(&answer).await.is_err() || last {
            return;
        }
    }
}

fn http(status: &str, kind: &str, body: &str) -> Vec<u8> {
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: {kind}\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

fn ok(body: &str) -> Vec<u8> {
    http("200 OK", "application/json", body)
}

const VERSION: &str = r#"{"version":"0.5.11","rev":"x"}"#;

#[tokio::test]
async fn closed_pooled_connection_is_retried_once() {
    // The first connection answers once, and closes after reading the second request.
    let liar = liar(|n, m| {
        if n == 0 && m == 1 {
            None
        } else {
            Some(ok(VERSION))
        }
    });
    liar.agent.version().await.unwrap();
    liar.agent.version().await.unwrap();
    assert_eq!(liar.connections.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn server_that_always_closes_is_unavailable_after_two_attempts() {
    let liar = liar(|_, _| None);
    let error = liar.agent.version().await.unwrap_err();
    assert!(matches!(error, AgentError::Unreachable { .. }), "{error}");
    assert_eq!(error.family(), Family::Unavailable);
    assert_eq!(liar.connections.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn server_that_starts_dropping_connections_gets_only_two_attempts() {
    let liar = liar(|n, m| (n == 0 && m == 0).then(|| ok(VERSION)));
    liar.agent.version().await.unwrap();
    let error = liar.agent.version().await.unwrap_err();
    assert!(matches!(error, AgentError::Unreachable { .. }), "{error}");
    // One attempt on the pooled connection, and one on a new connection.
    assert_eq!(liar.requests.load(Ordering::SeqCst), 1 + 2);
    assert_eq!(liar.connections.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn unannounced_close_of_idle_connections_causes_no_error() {
    let closing = format!(
        "HTTP/1.1 200 OK\r\nx-then: connection: close\r\ncontent-length: {}\r\n\r\n{VERSION}",
        VERSION.len()
    );
    let liar = liar(move |_, _| Some(closing.clone().into_bytes()));
    for _ in 0..20 {
        liar.agent.version().await.unwrap();
    }
    assert_eq!(liar.connections.load(Ordering::SeqCst), 20);
    assert_eq!(liar.requests.load(Ordering::SeqCst), 20);
}

#[tokio::test]
async fn concurrent_calls_succeed_when_each_connection_serves_one_response() {
    let liar = liar(|_, m| (m == 0).then(|| ok(VERSION)));
    for _ in 0..4 {
        let calls = (0..8).map(|_| {
            let agent = liar.agent.clone();
            tokio::spawn(async move { agent.version().await })
        });
        for call in calls.collect::<Vec<_>>() {
            call.await.unwrap().unwrap();
        }
    }
}

fn info_json(name: &str) -> String {
    let (app, hash) = ("22".repeat(20), "11".repeat(32));
    format!(
        r#"{{"app_id":"{app}","instance_id":"","compose_hash":"{hash}","app_name":"{name}","tcb_info":"","key_provider_info":""}}"#
    )
}

#[tokio::test]
async fn info_is_cached_across_clones_until_refreshed() {
    let answers = Arc::new(AtomicUsize::new(0));
    let liar = liar(move |_, _| {
        let name = format!("answer {}", answers.fetch_add(1, Ordering::SeqCst));
        Some(ok(&info_json(&name)))
    });
    let calls = (0..20).map(|_| {
        let agent = liar.agent.clone();
        tokio::spawn(async move { agent.info().await })
    });
    for call in calls.collect::<Vec<_>>() {
        assert_eq!(call.await.unwrap().unwrap().app_name, "answer 0");
    }
    assert_eq!(liar.requests.load(Ordering::SeqCst), 1);
    let afresh = liar.agent.info_afresh().await.unwrap();
    assert_eq!(afresh.app_name, "answer 1");
    assert_eq!(liar.agent.clone().info().await.unwrap(), afresh);
    assert_eq!(liar.requests.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn failed_info_is_not_cached_and_waiting_callers_time_out() {
    let busy = liar(|_, m| {
        Some(if m == 0 {
            http("400 Bad Request", "application/json", r#"{"error":"busy"}"#)
        } else {
            ok(&info_json("late"))
        })
    });
    busy.agent.info().await.unwrap_err();
    assert_eq!(busy.agent.info().await.unwrap().app_name, "late");

    let silent = liar(|_, _| Some(Vec::new()));
    let calls = (0..20).map(|_| {
        let agent = silent.agent.clone();
        tokio::spawn(async move { agent.info().await })
    });
    let all = async {
        for call in calls.collect::<Vec<_>>() {
            let error = call.await.unwrap().unwrap_err();
            assert!(matches!(error, AgentError::TimedOut { .. }), "{error}");
        }
    };
    // Each call ends within twice the 2 s timeout. In a queue, the last would take 40 s.
    tokio::time::timeout(Duration::from_secs(20), all)
        .await
        .unwrap();
}

#[tokio::test]
async fn connection_that_breaks_during_a_response_is_retried() {
    let liar = liar(|n, m| match (n, m) {
        (0, 0) => Some(ok(VERSION)),
        (0, _) => Some(
            b"HTTP/1.1 200 OK\r\ncontent-length: 30\r\nconnection: close\r\n\r\n{\"version\""
                .to_vec(),
        ),
        _ => Some(ok(VERSION)),
    });
    liar.agent.version().await.unwrap();
    liar.agent.version().await.unwrap();
    assert_eq!(liar.connections.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn errors_keep_the_agents_message_in_every_format() {
    for (status, kind, body, words) in [
        (
            "400 Bad Request",
            "application/json",
            "{\n  \"error\": \"Unsupported algorithm\"\n}",
            "Unsupported algorithm",
        ),
        (
            "404 Not Found",
            "application/json",
            r#"{"error":{"code":404,"reason":"Not Found"}}"#,
            "Not Found",
        ),
        (
            "404 Not Found",
            "text/html",
            "<!DOCTYPE html><title>404 Not Found</title>",
            "a web page, \"404 Not Found\"",
        ),
        (
            "400 Bad Request",
            "application/octet-stream",
            "\n\u{3}abc\u{1b}[31m",
            "abc",
        ),
    ] {
        let liar = liar(move |_, _| Some(http(status, kind, body)));
        let error = liar.agent.key("p", "q").await.err().unwrap();
        let AgentError::Answered {
            text,
            method: "GetKey",
            ..
        } = &error
        else {
            panic!("{error}")
        };
        assert!(text.contains(words), "{text}");
        assert!(
            !text.contains('\u{1b}'),
            "no control characters reach the terminal: {text:?}"
        );
        assert_eq!(error.family(), Family::Refused);
    }
}

#[tokio::test]
async fn an_agent_that_does_not_know_a_method_is_too_old_with_400_and_with_404() {
    for status in ["400 Bad Request", "404 Not Found"] {
        let liar = liar(move |_, _| {
            Some(http(
                status,
                "application/json",
                r#"{"error":"Service not found: Version"}"#,
            ))
        });
        let error = liar.agent.version().await.unwrap_err();
        assert!(
            matches!(error, AgentError::TooOld { method: "Version" }),
            "{error}"
        );
    }
}

#[tokio::test]
async fn wrong_report_data_is_refused_in_the_echo_and_in_the_quote() {
    let asked = [7; 64];
    let answer = |echo: u8, quoted: u8| {
        let mut quote = vec![0; 700];
        quote[0] = 4;
        quote[568..632].fill(quoted);
        let (quote, echo) = (hex::encode(quote), hex::encode([echo; 64]));
        ok(&format!(
            r#"{{"quote":"{quote}","event_log":"[]","report_data":"{echo}","vm_config":"{{}}"}}"#
        ))
    };
    let good = liar(move |_, _| Some(answer(7, 7)));
    good.agent.quote(&asked).await.unwrap();
    for (echo, quoted, expected) in [(8, 7, "echo"), (7, 8, "quote")] {
        let liar = liar(move |_, _| Some(answer(echo, quoted)));
        let error = liar.agent.quote(&asked).await.unwrap_err();
        assert!(
            matches!(error, AgentError::OtherReportData { place, .. } if place == expected),
            "{error}"
        );
    }
}

#[tokio::test]
async fn malformed_responses_are_refused() {
    let long = format!(r#"{{"version":"{}"}}"#, "x".repeat(10));
    for body in [
        "",
        "{",
        "[]",
        "null",
        "{}",
        r#"{"version":1,"rev":""}"#,
        "<html>",
        long.as_str(),
    ] {
        let body = body.to_owned();
        let liar = liar(move |_, _| Some(ok(&body)));
        let error = liar.agent.version().await.unwrap_err();
        assert!(matches!(error, AgentError::Malformed { .. }), "{error}");
    }
    // A valid body is accepted whatever its content type.
    let mislabelled = liar(|_, _| Some(http("200 OK", "text/html", VERSION)));
    mislabelled.agent.version().await.unwrap();
    for app_id in [
        "",
        "00",
        "0x00112233445566778899aabbccddeeff00112233",
        "00112233445566778899AABBCCDDEEFF00112233",
    ] {
        let hash = "11".repeat(32);
        let liar = liar(move |_, _| {
            Some(ok(&format!(
                r#"{{"app_id":"{app_id}","instance_id":"","compose_hash":"{hash}","app_name":"","tcb_info":"","key_provider_info":""}}"#
            )))
        });
        let text = liar.agent.info().await.unwrap_err().to_string();
        assert!(text.contains("app_id"), "{text}");
    }
}

#[tokio::test]
async fn a_malformed_key_is_refused_without_quoting_it() {
    for key in ["zz", "00", "ABCD", &"0".repeat(64), &"f".repeat(64)] {
        let body = format!(r#"{{"key":"{key}","signature_chain":[]}}"#);
        let liar = liar(move |_, _| Some(ok(&body)));
        let text = liar.agent.key("p", "q").await.err().unwrap().to_string();
        assert!(
            text.contains("secp256k1 key") && !text.contains(&format!("\"{key}\"")),
            "{text}"
        );
    }
    let wrong_type = liar(|_, _| Some(ok(r#"{"key":["secret"],"signature_chain":"secret"}"#)));
    assert!(
        !wrong_type
            .agent
            .key("p", "q")
            .await
            .err()
            .unwrap()
            .to_string()
            .contains("secret")
    );
}

#[tokio::test]
async fn non_http_server_is_refused_without_a_retry() {
    let liar = liar(|_, _| Some(b"SSH-2.0-OpenSSH_9.6\r\n".to_vec()));
    let error = liar.agent.version().await.unwrap_err();
    assert!(matches!(error, AgentError::Malformed { .. }), "{error}");
    assert_eq!(liar.requests.load(Ordering::SeqCst), 1);
}
