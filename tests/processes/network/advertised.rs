//! The addresses that nodes give to clients work from outside their machines.

use crate::support::class::Class;
use crate::support::gateway::{DOMAIN, Gateway};
use crate::support::lan::Lan;
use crate::support::{eventually, turn};
use anyhow::{Context, Result, ensure};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const TOKEN: &str = "0123456789abcdef0123456789abcdef";

/// All nodes listen on `0.0.0.0:8081`, so only the instance id tells the gateway which one is meant.
#[tokio::test(flavor = "multi_thread")]
async fn a_client_follows_not_leader_through_the_gateway() -> Result<()> {
    let _turn = turn().await;
    let Some(lan) = Lan::new(3)? else {
        return Ok(());
    };
    let gateway = Gateway::start(&lan, 3)?;
    let mut class = Class::start(lan)?;
    class.resolver = Some(gateway.resolver(class.dir.path())?);
    let options = format!(
        "--transport link --gateway {DOMAIN} --http-host 0.0.0.0 --http-port 8081 --http-token {TOKEN} --no-preempt"
    );
    let options: Vec<_> = options.split(' ').map(str::to_owned).collect();
    let mut urls = BTreeMap::new();
    for host in 1..=2 {
        class.join(host.into(), &options)?;
        let instance = eventually(TIMEOUT, "an instance id", async || {
            let (_, status) = class.lan.http(host, 8081, "GET", "/status", None).await?;
            let instance = status["instance_id"].as_str().filter(|id| !id.is_empty());
            Ok(instance.context("none yet")?.to_owned())
        });
        let instance = instance.await.with_context(|| class.logs())?;
        gateway.route(&instance, host);
        urls.insert(u64::from(host), format!("https://{instance}-8081.{DOMAIN}"));
    }
    let request = async |method, url: String| {
        gateway
            .request(&class.lan, method, &url, Some(TOKEN), None)
            .await
    };

    let followed = eventually(
        TIMEOUT,
        "an increment at the advertised leader",
        async || {
            let (_, status) = request("GET", format!("{}/status", urls[&1])).await?;
            let leader = status["leader_token"].as_u64().context("no leader")?;
            let follower = 3 - leader;
            let (code, error) = request("POST", format!("{}/increment", urls[&follower])).await?;
            ensure!(
                code == 403 && error["code"] == "not-leader",
                "{code} {error}"
            );
            let url = error["leader"]["url"].as_str().context("no address")?;
            ensure!(url == urls[&leader], "{error}");
            let (code, body) = request("POST", format!("{url}/increment")).await?;
            ensure!(code == 200 && body["success"] == true, "{code} {body}");
            Ok((leader, follower))
        },
    );
    let (leader, follower) = followed.await.with_context(|| class.logs())?;

    let get = async |path| request("GET", format!("{}{path}", urls[&follower])).await;
    assert_eq!(get("/info").await?.1["connection_url"], urls[&follower]);
    assert_eq!(get("/peers").await?.1["peers"], json!([urls[&leader]]));
    let (_, members) = get("/members").await?;
    let members = members["members"].as_array().context("members")?;
    assert_eq!(members.len(), 2);
    for member in members {
        let token = member["token_id"].as_u64().context("token_id")?;
        assert_eq!(member["http"], urls[&token]);
    }
    Ok(())
}
