//! A busy node that responds with `Retry-After`.

use super::node::{Member, json, serving};
use super::{SIMULATED, challenge, policy_for, text, verify};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use synod_attest::report_data::Nonce;

#[tokio::test]
async fn busy_node_is_retried_with_the_same_nonce() {
    let member = Arc::new(Member::boot().await);
    let policy = policy_for(&member).await;
    let targets = Arc::new(Mutex::new(Vec::new()));
    let (asked, kept) = (member.clone(), targets.clone());
    let url = serving(move |target| {
        let (member, targets) = (asked.clone(), kept.clone());
        async move {
            let before = {
                let mut targets = targets.lock().unwrap();
                targets.push(target.clone());
                targets.len() - 1
            };
            if let Some(status) = ["429 Too Many Requests", "503 Service Unavailable"].get(before) {
                return (format!("{status}\r\nretry-after: 1"), b"{}".to_vec());
            }
            let nonce = target.strip_prefix("/attestation?nonce=").unwrap();
            let nonce = Nonce::Challenge(challenge(nonce));
            json(member.document(nonce).await.to_json())
        }
    })
    .await;
    let begun = Instant::now();
    let ended = verify(&[&url, "--policy", text(&policy)]).await;
    let ended = ended.with(SIMULATED);
    assert!(ended.line("nonce").contains(" ok "), "{}", ended.all());
    assert!(begun.elapsed() >= Duration::from_secs(2), "as it said");
    let targets = targets.lock().unwrap();
    assert_eq!(targets.len(), 3, "{targets:?}");
    assert!(targets.iter().all(|target| *target == targets[0]));
}
