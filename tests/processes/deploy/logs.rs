//! What a deployed node writes to its log, which dstack publishes.

use super::*;
use serde_json::{Value, json};
use synod_api::client::Method;

#[tokio::test(flavor = "multi_thread")]
async fn even_the_most_verbose_log_has_no_secret_value_or_trade_detail() -> Result<()> {
    let (_turn, project) = (turn().await, Project::new()?);
    project.init("synod deploy --init simulator").await?;
    project.edit(
        "[node.1]",
        "[options]\nlog-level = 'trace'\ntrades = 'auto'\n[node.1]",
    )?;
    project.run(DEPLOY, 0).await?;
    project
        .run(&format!("synod kv put private-name private-value {KV}"), 0)
        .await?;
    let order = json!({ "type": "sell", "with": 2, "amount": 7, "price": "918273.64", "note": "private-note" });
    let trade: Value = project
        .client()?
        .call(Method::POST, "/trades", &order.to_string())
        .await?;
    ensure!(trade.to_string().contains("settled"), "{trade}");
    project.run("synod deploy --stop", 0).await?;

    let mut logs = String::new();
    for vm in std::fs::read_dir(project.dir.path().join("deploy/simulator/vms"))? {
        logs += &std::fs::read_to_string(vm?.path().join("node.log"))?;
    }
    ensure!(
        logs.contains(" is closed"),
        "the trade is not logged:\n{logs}"
    );
    let (token, secret) = (
        project.read("deploy/api-token")?,
        project.read("deploy/variables-secret")?,
    );
    for hidden in [
        "private-",
        "918273.64",
        "SELL",
        "BUY",
        token.trim(),
        secret.trim(),
    ] {
        assert_eq!(logs.lines().find(|it| it.contains(hidden)), None);
    }
    Ok(())
}
