//! Runs the examples in docs/cluster/auditor.md that verify files, and checks the individual results and the advice.

use super::node::{Member, json, serving};
use super::{Ended, REFUSED, SIMULATED, SYNOD, challenge, policy_for, text, verify};
use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use synod_attest::report_data::Nonce;
use tokio::process::Command;

const PAGE: &str = include_str!("../../../docs/cluster/auditor.md");

/// The block of commands behind this marker.
fn commands(marker: &str) -> &'static str {
    let block = PAGE.split_once(marker).expect("the marker is there").1;
    let block = block.split_once("```sh\n").expect("commands follow").1;
    block.split_once("```").expect("they end").0
}

/// Runs them in the member's directory, where the files have the names that the page gives them; `None` if this machine
/// has not the programs that they call.
async fn run(test: &str, commands: &str, member: &Member) -> Option<Ended> {
    for program in ["curl", "openssl"] {
        if Command::new(program).arg("version").output().await.is_err() {
            let mut stderr = std::io::stderr();
            let _ = writeln!(stderr, "SKIPPED {test}: {program} is not installed");
            return None;
        }
    }
    let synod = Path::new(SYNOD).parent().unwrap();
    let path = std::env::var("PATH").unwrap();
    let run = Command::new("sh")
        .args(["-euc", commands])
        .env("PATH", format!("{}:{path}", text(synod)))
        .env("SOCKET", member.dir.path().join("a.sock"))
        .current_dir(member.dir.path())
        .kill_on_drop(true)
        .output();
    let output = tokio::time::timeout(Duration::from_secs(60), run);
    Some(Ended::of(output.await.expect("they end").unwrap()))
}

#[tokio::test]
async fn documented_commands_verify_a_nodes_response_to_a_nonce() {
    let member = Arc::new(Member::boot().await);
    policy_for(&member).await;
    let asked = member.clone();
    let url = serving(move |target| {
        let member = asked.clone();
        async move {
            let nonce = target.strip_prefix("/attestation?nonce=").unwrap();
            let nonce = Nonce::Challenge(challenge(nonce));
            json(member.document(nonce).await.to_json())
        }
    })
    .await;
    let commands = commands("<!-- verify:fresh -->").replace("http://127.0.0.1:8081", &url);
    let test = "documented_commands_verify_a_nodes_response_to_a_nonce";
    let Some(ended) = run(test, &commands, &member).await else {
        return;
    };
    let ended = ended.with(SIMULATED);
    assert!(ended.line("nonce").contains(" ok "), "{}", ended.all());
    assert!(ended.line("freshness").contains(" ok "), "{}", ended.all());
}

#[tokio::test]
async fn documented_commands_verify_an_agents_response_after_following_the_advice() {
    let member = Member::boot().await;
    let policy = policy_for(&member).await;
    member.file("app-compose.json", &member.compose);
    let commands = &commands("<!-- verify:answer -->").replace("agent-policy.toml", "policy.toml");
    let test = "documented_commands_verify_an_agents_response_after_following_the_advice";
    // the policy of the node's document has a root at which nothing can end here
    let Some(ended) = run(test, commands, &member).await else {
        return;
    };
    let refused = ended.with(REFUSED);
    let first = refused.first();
    assert!(first.contains("key chain is not as expected"), "{first}");
    let refused = refused.says(&["a policy without kms_root"]);
    assert!(
        !refused.stdout.contains("With this policy"),
        "{}",
        refused.all()
    );

    let lines = std::fs::read_to_string(&policy).unwrap();
    let lines = lines.lines().filter(|line| !line.starts_with("kms_root"));
    let lines: Vec<_> = lines.collect();
    std::fs::write(&policy, lines.join("\n")).unwrap();
    let simulated = run(test, commands, &member).await.unwrap().with(SIMULATED);
    for name in ["freshness", "report data", "compose text"] {
        let line = simulated.line(name);
        assert!(line.contains(" ok "), "{line}");
    }
    // whoever forgets everything else is told all of it
    let answer = member.dir.path().join("answer.json");
    let bare = verify(&[text(&answer), "--policy", text(&policy)]).await;
    bare.with(REFUSED).says(&[
        "--collateral FILE",
        "--report-data HEX --nonce-time UNIX",
        "--compose FILE",
    ]);
}
