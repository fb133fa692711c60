//! `synod up`, `synod devnet` and the prompt.

use crate::support::up::Up;
use crate::support::{SYNOD, client, eventually, ports, turn};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::io::Write;
use std::process::{Command, Stdio};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn up_applies_variables_and_warns_about_those_it_controls() -> Result<()> {
    let _turn = turn().await;
    let (base, token) = (ports(2), "0123456789abcdef".repeat(2));
    let timing = [
        ("DS_HEARTBEAT_INTERVAL", "2.0"),
        ("DS_HEARTBEAT_TIMEOUT", "10.0"),
    ];
    let base_text = base.to_string();
    let others = [
        ("DS_UNICAST_PORT_BASE", base_text.as_str()),
        ("SYNOD_HTTP_TOKEN", token.as_str()),
        ("SYNOD_CHAIN_ID", "1"),
    ];
    let mut up = Up::with(1, &[&timing[..], &others].concat())?;
    up.ready().await?;
    let out = up.out();
    assert_eq!(out.matches("ignoring SYNOD_CHAIN_ID").count(), 1, "{out}");
    assert!(!out.contains(&token), "{out}");

    let members = up.get(1, "members").await?;
    let endpoint = format!("127.0.0.1:{}", base + 1);
    assert_eq!(members["members"][0]["endpoint"], endpoint, "{members}");
    let anonymous = client().post(up.url(1, "increment")).send().await?;
    assert_eq!(anonymous.status(), 401);

    let node = *up.children().first().context("a node")?;
    let read = |what: &str| std::fs::read_to_string(format!("/proc/{node}/{what}"));
    assert!(!read("cmdline")?.contains(&token));
    for (name, value) in timing {
        assert!(
            read("environ")?.contains(&format!("{name}={value}\0")),
            "{name}"
        );
    }
    Ok(())
}

#[test]
fn up_reports_an_invalid_variable_once_and_starts_nothing() -> Result<()> {
    let scratch = tempfile::tempdir()?;
    let dir = scratch.path().join("data");
    let output = Command::new(SYNOD)
        .args(["up", "--data-dir"])
        .arg(&dir)
        .env_clear()
        .env("DS_HEARTBEAT_TIMEOUT", "soonish")
        .stdin(Stdio::null())
        .output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("DS_HEARTBEAT_TIMEOUT"), "{text}");
    assert_eq!(text.matches("soonish").count(), 1, "{text}");
    assert!(output.stdout.is_empty() && !dir.exists());
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_saved_on_windows_settles_trades_with_price_and_note() -> Result<()> {
    let _turn = turn().await;
    let mut up = Up::start(2)?;
    up.ready().await?;
    let mut script = up.child.stdin.take().context("stdin is a pipe")?;
    let lines = "\u{feff}sell 2 1 for January at 4.20\r\nSELL node2 2,5 kWh AT 3,5 FOR \"May\"\r\n";
    script.write_all(lines.as_bytes())?;
    script
        .write_all("sell 2 10 for 4.20\nsell 2 0.25 at 0.0275 for Dach ☀️\nhistory\n".as_bytes())?;
    eventually(Duration::from_secs(30), "the trades", async || {
        let page = up.get(1, "trades").await?;
        let trades = page["trades"].as_array().context("trades")?.iter();
        let terms = trades.map(|it| json!([it["amount_wh"], it["price"], it["note"]]));
        let expected = [
            json!([1_000, "4.20", "January"]),
            json!([2_500, "3.50", "May"]),
            json!([250, "0.0275", "Dach ☀️"]),
        ];
        ensure!(terms.eq(expected), "{page}\n{}", up.out());
        let out = up.out();
        for start in ["[96.5 -> 96.25]", "SELL 0.25 credits to Node 2"] {
            ensure!(
                out.contains(&format!("{start} at 0.0275, note \"Dach ☀️\"")),
                "{out}"
            );
        }
        Ok(())
    })
    .await
}
