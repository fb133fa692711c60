//! Commands that inspect a cluster from outside: their text, their JSON, and the exit codes of docs/reference/cli.md.

use crate::support::proxy::Proxy;
use crate::support::{SYNOD, World, eventually, free_port, golden, pty, turn};
use crate::verify_command::node::serving;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::time::Duration;
use synod_api::types::{Counter, Status};
use tokio::process::Command;

const SOON: Duration = Duration::from_secs(20);

/// Exit code, stdout, stderr.
pub async fn synod(args: &[&str]) -> Result<(Option<i32>, String, String)> {
    let run = Command::new(SYNOD).args(args).env_clear().output().await?;
    let [out, err] = [run.stdout, run.stderr].map(String::from_utf8);
    Ok((run.status.code(), out?, err?))
}

/// It ends with 0 and says this, and `--json` gives programs the same in the shape that they know.
async fn looks(args: &[&str], says: &str) -> Result<()> {
    let (code, out, err) = synod(args).await?;
    ensure!(
        code == Some(0) && out.contains(says),
        "{args:?}: {code:?} {out}{err}"
    );
    ensure!(
        err.is_empty() && !out.contains('\x1b'),
        "{args:?}: {out:?}{err:?}"
    );
    let (code, out, err) = synod(&[args, &["--json"]].concat()).await?;
    ensure!(code == Some(0), "{args:?}: {code:?} {out}{err}");
    golden::keeps_shape(args[0], &out)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_inspection_reports_a_dead_node() -> Result<()> {
    let _turn = turn().await;
    let mut world = World::led(3).await?;
    let leader = world.leader(SOON).await?;
    let url = |id| format!("http://127.0.0.1:{}", world.node(id).http);
    let urls = [url(1), url(2), url(3)];
    let [one, two, three] = urls.each_ref().map(String::as_str);
    looks(&["status", one], "\nphase        serving\n").await?;
    looks(&["members", one], &format!("\n{leader}     node{leader}  ")).await?;
    looks(&["health", one], "node 1: ").await?;

    looks(
        &["check", one, two, three],
        "ok    everywhere      1 read from 1, 2, 3 within ",
    )
    .await?;
    // the same for programs counted once more, and looking alone counts nothing
    looks(
        &["check", "--read-only", one, two, three],
        "-     increment",
    )
    .await?;
    world.all_count(2, SOON).await?;

    let dead = if leader == 1 { 2 } else { 1 };
    world.kill(dead)?;
    let (code, out, err) = synod(&["check", one, two, three]).await?;
    let gone = urls[dead as usize - 1].as_str();
    let silent = format!("cannot connect to {gone}");
    ensure!(
        code == Some(1) && out.contains("FAIL  nodes") && out.contains(&silent),
        "{code:?} {out}{err}"
    );
    ensure!(
        err.contains("checks failed: nodes\n"),
        "the others go on: {out}{err}"
    );
    world.all_count(3, SOON).await?;
    for words in [
        &["status", gone][..],
        &["members", gone],
        &["health", gone],
        &["statement", "--node", gone],
    ] {
        let (code, out, err) = synod(words).await?;
        ensure!(
            code == Some(1) && out.is_empty() && err.contains("cannot connect"),
            "{words:?}: {code:?} {out}{err}"
        );
    }
    Ok(())
}

fn codes(conditions: &Value) -> Vec<&str> {
    let conditions = conditions.as_array().into_iter().flatten();
    conditions.filter_map(|it| it["code"].as_str()).collect()
}

/// Waits until node 3 lists these codes against a restart of each member.
async fn restarts_face(world: &World, expected: [&[&str]; 3]) -> Result<()> {
    eventually(3 * SOON, "the answers about restarts", async || {
        let page = world.get(3, "/upgrade").await?;
        let found = [0, 1, 2].map(|at| codes(&page["members"][at]["restart"]["conditions"]));
        ensure!(found == expected, "{page}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_peer_without_the_chain_or_a_dead_one_forbids_restarts_and_owners_are_urged_to_act()
-> Result<()> {
    let _turn = turn().await;
    let mut world = World::new(3).await?;
    let rpc = Proxy::start(world.rpc.url().trim_start_matches("http://").parse()?).await?;
    world.add_options(&["--fast-elections", "--rollback-tolerance", "1"]);
    world.set_option(1, "--rpc", &rpc.url());
    world.run().await?;
    restarts_face(&world, [&[], &[], &[]]).await?;

    rpc.switch(false);
    let blocked = &["peers_without_chain"];
    restarts_face(&world, [&["chain_unreachable"], blocked, blocked]).await?;
    let url = format!("http://127.0.0.1:{}", world.node(2).http);
    looks(&["status", &url], "restart      not safe").await?;

    world.kill(1)?;
    restarts_face(&world, [&[], &["no_quorum"], &["no_quorum"]]).await?;
    let listed = eventually(SOON, "node 1 is missed", async || {
        let listed = world.status(2).await?["conditions"].take();
        ensure!(codes(&listed).contains(&"member_down"), "{listed}");
        Ok(listed)
    });
    assert_eq!(codes(&listed.await?), ["member_down"]);
    eventually(3 * SOON, "the owner is urged", async || {
        looks(&["status", &url], "synod contract deactivate 1 ").await
    })
    .await
}

/// One of two nodes, of which the second leads. Whoever wants it to count gets this status, and its counter stays as it is.
async fn pretends(token: u64, status: &'static str, value: u64) -> String {
    let described = json!(Status {
        token_id: token,
        leader_token: Some(2),
        takes_writes: token == 2,
        ..Status::default()
    });
    let counter = json!(Counter {
        value,
        ..Counter::default()
    });
    let answer = move |target: String| {
        let (status, body) = match target.as_str() {
            "/status" => ("200 OK", described.to_string()),
            "/increment" => (status, json!({ "new_value": 7, "index": 9 }).to_string()),
            _ => ("200 OK", counter.to_string()),
        };
        let head = format!("{status}\r\nconnection: close");
        std::future::ready((head, body.into_bytes()))
    };
    serving(answer).await
}

#[tokio::test]
async fn check_reports_a_follower_that_accepts_writes_or_lacks_an_increment() -> Result<()> {
    let leader = pretends(2, "200 OK", 7).await;
    for (status, value, wrong) in [
        ("403 Forbidden", 7, ""),
        ("200 OK", 7, "followers"),
        ("403 Forbidden", 6, "everywhere"),
    ] {
        let follower = pretends(1, status, value).await;
        let (code, out, err) = synod(&["check", &leader, &follower]).await?;
        let lines = out.lines().filter_map(|line| line.strip_prefix("FAIL  "));
        let named: Vec<&str> = lines.filter_map(|it| it.split(' ').next()).collect();
        ensure!(
            named.join(" ") == wrong && code == Some(i32::from(!wrong.is_empty())),
            "expected {wrong:?}: {code:?} {out}{err}"
        );
    }
    Ok(())
}

#[tokio::test]
async fn explain_works_offline_and_rejects_an_unknown_error() -> Result<()> {
    let (code, all, _) = synod(&["explain", "--json"]).await?;
    ensure!(code == Some(0), "{code:?}");
    let all = golden::keeps_shape("explain", &all)?;
    let first = all[0]["code"].as_str().unwrap_or_default();
    looks(&["explain", first], "  fix: ").await?;
    let (code, out, err) = synod(&["explain", "no-such-code"]).await?;
    ensure!(
        code == Some(1) && out.is_empty() && err.contains(first),
        "{code:?} {out}{err}"
    );
    Ok(())
}

#[tokio::test]
async fn usage_error_exits_with_code_2_before_any_request() -> Result<()> {
    for wrong in [
        &["check"][..],
        &["completions", "tcsh"],
        &["status", "--no-such-option"],
        &["health", "--without", "two"],
    ] {
        let (code, out, err) = synod(wrong).await?;
        ensure!(
            code == Some(2) && out.is_empty() && !err.is_empty(),
            "{wrong:?}: {code:?} {out}{err}"
        );
    }
    Ok(())
}

/// Nobody is where they ask, and nothing is in the file.
#[tokio::test]
async fn failed_command_exits_with_code_1_and_prints_the_cause() -> Result<()> {
    let nobody = format!("http://127.0.0.1:{}", free_port());
    let contract = "0x00000000000000000000000000000000000000aa";
    let signed = ["--token", "1", "--contract", contract];
    let at_a_node = ["--yes", "--node", &nobody];
    for words in [
        &[
            "contract",
            "members",
            "--rpc",
            &nobody,
            "--contract",
            contract,
        ][..],
        &[&["leave"][..], &at_a_node, &signed].concat(),
        &[&["recover"][..], &at_a_node, &signed].concat(),
        &[&["request", "GET", &nobody][..], &signed].concat(),
        &["bench", "read", "--url", &nobody],
        &["compose", "/dev/null/absent"],
        &["compose-hash", "/dev/null/absent"],
        &["devnet", "--founders", "0"],
    ] {
        let (code, _, err) = synod(words).await?;
        ensure!(
            code == Some(1) && err.starts_with("synod: "),
            "{words:?}: {code:?} {err}"
        );
    }
    Ok(())
}

/// `synod check` of a port where nobody is: a word about what is under way, then a red mark.
#[tokio::test]
async fn colour_and_progress_need_a_terminal_and_no_color_disables_colour() -> Result<()> {
    let url = format!("http://127.0.0.1:{}", free_port());
    let on_a_terminal = |variable: &str| {
        let mut command = std::process::Command::new(SYNOD);
        command.args(["check", &url]).env_clear();
        command.env("TERM", "xterm").env(variable, "1");
        pty::written(command)
    };
    let (red, asking) = ("\x1b[31mFAIL", format!("asking {url}"));
    let shown = on_a_terminal("ANYTHING")?;
    ensure!(shown.contains(red) && shown.contains(&asking), "{shown:?}");
    let shown = on_a_terminal("NO_COLOR")?;
    ensure!(
        !shown.contains("\x1b[3") && shown.contains("FAIL"),
        "{shown:?}"
    );
    ensure!(shown.contains(&asking), "it is no colour: {shown:?}");
    let (code, out, err) = synod(&["check", &url]).await?;
    ensure!(
        code == Some(1) && out.contains("FAIL") && !format!("{out}{err}").contains(['\x1b', '\r']),
        "{code:?} {out:?}{err:?}"
    );
    ensure!(!err.contains("asking"), "{err}");
    Ok(())
}

/// Nobody is at either port, so each is asked and gives way to the next.
#[tokio::test]
async fn progress_line_updates_in_place_fits_the_terminal_and_is_cleared() -> Result<()> {
    const ANEW: &str = "\r\x1b[K";
    let urls = [free_port(), free_port()].map(|port| format!("http://127.0.0.1:{port}"));
    let on_a_terminal = |columns: &str, more: &[&str]| {
        let mut command = std::process::Command::new(SYNOD);
        command
            .args(["check", "--read-only"])
            .args(&urls)
            .args(more);
        command.env_clear();
        command.env("TERM", "xterm").env("COLUMNS", columns);
        pty::written(command)
    };
    let shown = on_a_terminal("", &[])?;
    let steps = ["[..........] 0 of 2", "[#####.....] 1 of 2"];
    for (step, url) in steps.iter().zip(&urls) {
        let line = format!("{ANEW}{step}  asking {url}  ");
        ensure!(shown.contains(&line), "{line:?} is missing in {shown:?}");
    }
    let left = shown.rsplit(ANEW).next().unwrap_or_default();
    ensure!(
        left.contains("FAIL") && !left.contains("asking"),
        "{shown:?}"
    );
    let narrow = on_a_terminal("40", &[])?;
    let lines: Vec<&str> = narrow.split(ANEW).collect();
    let [_, lines @ .., _] = lines.as_slice() else {
        anyhow::bail!("no line: {narrow:?}");
    };
    ensure!(
        !lines.is_empty() && lines.iter().all(|line| line.len() < 40),
        "{narrow:?}"
    );
    let json = on_a_terminal("", &["--json"])?;
    ensure!(!json.contains(ANEW), "for programs: {json:?}");
    Ok(())
}

#[tokio::test]
async fn shell_completion_matches_the_command_line() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let file = dir.path().join("synod.bash");
    let (code, script, err) = synod(&["completions", "bash"]).await?;
    ensure!(code == Some(0), "{err}");
    std::fs::write(&file, script)?;
    // as bash calls it after `synod expl` and `synod check --re`, and Tab
    let asked = r#"source "$1"
        COMP_WORDS=(synod expl) COMP_CWORD=1; _synod synod expl synod; echo "${COMPREPLY[@]}"
        COMP_WORDS=(synod check --re) COMP_CWORD=2; _synod synod --re check; echo "${COMPREPLY[@]}""#;
    let run = Command::new("bash")
        .args(["--norc", "-c", asked, "bash"])
        .arg(&file)
        .output()
        .await?;
    let completed = String::from_utf8(run.stdout)?;
    ensure!(
        completed == "explain\n--read-only\n",
        "{completed:?} {:?}",
        run.stderr
    );
    for (shell, says) in [("zsh", "#compdef synod"), ("fish", "complete -c synod")] {
        let (code, script, err) = synod(&["completions", shell]).await?;
        ensure!(code == Some(0) && script.contains(says), "{shell}: {err}");
    }
    Ok(())
}
