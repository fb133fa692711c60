//! The client's timeouts and size limits.

use super::*;
use std::path::{Path, PathBuf};

#[tokio::test]
async fn silent_server_times_out() {
    let liar = liar(|_, _| Some(Vec::new()));
    let error = liar.agent.info().await.unwrap_err();
    assert!(
        matches!(error, AgentError::TimedOut { method: "Info", .. }),
        "{error}"
    );
    assert_eq!(error.family(), Family::Unavailable);
}

#[tokio::test]
async fn oversized_response_is_refused() {
    let liar = liar(|_, _| {
        let mut answer = b"HTTP/1.1 200 OK\r\ncontent-length: 20000000\r\n\r\n".to_vec();
        // `resize` fills byte by byte in a debug build, which can outlast the client's timeout.
        answer.extend_from_slice(&b" ".repeat(20_000_000));
        Some(answer)
    });
    let error = liar.agent.info().await.unwrap_err();
    assert!(
        matches!(error, AgentError::TooLarge { method: "Info", .. }),
        "{error}"
    );
}

#[tokio::test]
async fn an_info_may_have_2_mib_and_not_a_byte_more() {
    for (length, fits) in [(2 << 20, true), ((2 << 20) + 1, false)] {
        let liar = liar(move |_, _| {
            let info = info_json("a");
            Some(ok(&format!("{info}{}", " ".repeat(length - info.len()))))
        });
        let result = liar.agent.info().await;
        let too_large = matches!(
            result,
            Err(AgentError::TooLarge {
                limit: 2_097_152,
                ..
            })
        );
        assert_eq!((result.is_ok(), too_large), (fits, !fits));
    }
}

#[tokio::test]
async fn small_responses_and_errors_are_limited_to_64_kib() {
    for (length, fits) in [(65_536, true), (65_537, false)] {
        let liar = liar(move |_, _| {
            Some(ok(&format!(
                "{VERSION}{}",
                " ".repeat(length - VERSION.len())
            )))
        });
        let result = liar.agent.version().await;
        let too_large = matches!(result, Err(AgentError::TooLarge { limit: 65_536, .. }));
        assert_eq!((result.is_ok(), too_large), (fits, !fits));
    }
    for (length, fits) in [(65_536, true), (65_537, false)] {
        let refusal = move || http("400 Bad Request", "text/plain", &"x".repeat(length));
        let error = liar(move |_, _| Some(refusal())).agent.info().await;
        match error.unwrap_err() {
            AgentError::Answered { .. } => assert!(fits),
            AgentError::TooLarge { limit: 65_536, .. } => assert!(!fits),
            other => panic!("{other}"),
        }
    }
}

#[tokio::test]
async fn wait_reports_its_reason_and_ends_when_the_agent_starts() {
    let dir = tempfile::tempdir().unwrap();
    let socket: PathBuf = dir.path().join("late.sock");
    let (reported, mut heard) = tokio::sync::mpsc::unbounded_channel();
    let waiting = {
        let socket = socket.clone();
        tokio::spawn(async move {
            Agent::wait(&socket, Duration::from_secs(20), move |text| {
                reported.send(text.to_owned()).unwrap()
            })
            .await
        })
    };
    let text = heard.recv().await.unwrap(); // The first probe has failed.
    assert!(
        text.contains("late.sock") && text.contains("waiting"),
        "{text}"
    );
    let world = Arc::new(World::new(&[3; 32], DEVELOPMENT_COMPOSE.to_owned(), None).unwrap());
    let _running = serve(world, vec![InstanceConfig::new(socket, [4; 32])])
        .await
        .unwrap();
    waiting.await.unwrap().unwrap().info().await.unwrap();
}

#[tokio::test]
async fn wait_ends_at_the_deadline_or_at_once_on_a_permanent_error() {
    let dir = tempfile::tempdir().unwrap();
    let error = Agent::wait(
        &dir.path().join("no.sock"),
        Duration::from_millis(150),
        |_| (),
    )
    .await
    .err()
    .unwrap();
    assert!(
        matches!(&error, AgentError::GaveUp { waited, .. } if *waited >= Duration::from_millis(150)),
        "{error}"
    );

    let hour = Duration::from_secs(3600);
    let at_once = |path: PathBuf| async move {
        let wait = Agent::wait(&path, hour, |_| ());
        tokio::time::timeout(Duration::from_secs(10), wait)
            .await
            .expect("no waiting")
            .err()
            .unwrap()
    };
    let file = dir.path().join("file");
    std::fs::write(&file, "").unwrap();
    for path in [
        dir.path().to_owned(),
        file,
        Path::new(&"x".repeat(200)).to_owned(),
        PathBuf::new(),
    ] {
        let error = at_once(path).await;
        assert!(matches!(error, AgentError::BadSocket { .. }), "{error}");
        assert_eq!(error.family(), Family::Misconfigured);
    }
    let stranger = liar(|_, _| Some(http("404 Not Found", "text/plain", "page not found")));
    let error = at_once(stranger.agent.socket().to_owned()).await;
    assert_eq!(error.family(), Family::Refused, "{error}");
}
