//! An application proves its writes and reads, and its customer verifies them.

use super::*;
use crate::etcd::namespaces::credentials;
use synod_client::{Config, Credentials, Hash, Policy, ReadRequest};

/// A lease id that a double cannot hold.
const LEASE: i64 = i64::MAX - 2;
const SCREEN_LINES: usize = 22;

async fn verify(dir: &Path, rest: &str, code: i32) -> Result<String> {
    let text = synod(dir, &format!("verify --policy policy.toml {rest}"), code).await?;
    ensure!(text.lines().count() <= SCREEN_LINES, "{text}");
    Ok(text)
}

pub(super) async fn an_application_proves_its_keys(world: &World) -> Result<()> {
    let (dir, node) = (
        world.dir.path(),
        url(world, 2, "").replace("http:", "https:"),
    );
    let app = App::start(dir, 3).await?;
    let evidence = settled(client().get(url(world, 2, "/evidence"))).await?;
    let tls = format!(
        "--node {node} --tls-pin {}",
        evidence["tls_spki"].as_str().context("a pin")?
    );
    let by_agent = format!("{tls} --dstack-socket {}", app.socket.display());
    let by_files = format!("{tls} {}", credentials(dir, &app).await?.join(" "));
    let run =
        async |line: String| eventually(SOON, &line, async || synod(dir, &line, 0).await).await;
    let https = app.https().await?;
    let post = |path: &str, body: Value| settled(https.post(format!("{node}{path}")).json(&body));

    post("/v3/lease/grant", json!({ "ID": LEASE, "TTL": 600 })).await?;
    // o/1 = paid
    post(
        "/v3/kv/put",
        json!({ "key": "by8x", "value": "cGFpZA==", "lease": LEASE }),
    )
    .await?;
    run(format!("kv put o/2 open {by_agent}")).await?;
    assert_eq!(run(format!("kv get o/2 {by_files}")).await?, "open");
    let nonce = Hash([7; 32]);
    for line in [
        format!("receipt revision 2 --format 2 -o put {by_files}"),
        format!("kv get o/1 --prove --nonce {nonce} -o one {by_agent}"),
        format!("kv get o/ --prefix --prove -o all {by_files}"),
        format!("kv get o/ --prefix --keys-only --prove -o names {by_files}"),
        format!("kv get o/1 --prove -o shared {tls}"),
    ] {
        run(line).await?;
    }
    let cut = json!({ "key": "0x6f2f", "range_end": "0x6f30", "limit": 1 });
    let old = json!({ "key": "0x6f2f32", "revision": 2, "nonce": nonce.to_string() });
    for (name, body) in [("cut", cut), ("old", old)] {
        fs::write(
            dir.join(name),
            post("/receipts/reads", body).await?.to_string(),
        )?;
    }
    let put = settled(https.get(format!("{node}/receipts/revisions/2?format=2"))).await?;
    assert_eq!(
        put["proof"]["operation"]["kv"]["changes"][0]["put"]["lease"],
        LEASE.to_string()
    );
    let future = post("/reads", json!({ "key": "0x6f", "revision": 999 })).await?;
    assert_eq!(future["code"], "bad-read");
    the_rust_client_reads_pages(world, &app, node).await?;
    the_customer_states_requirements(dir, &app, nonce).await
}

async fn the_rust_client_reads_pages(world: &World, app: &App, node: String) -> Result<()> {
    let policy = Policy::from_toml(&fs::read_to_string(world.dir.path().join("policy.toml"))?)?;
    let config = Config::new(vec![node], 31_337, world.contract, policy);
    let reader =
        synod_client::Client::connect(config, Credentials::Agent(app.socket.clone())).await?;
    for (start, value, is_complete) in [("o/", b"paid", false), ("o/1\0", b"open", true)] {
        let mut request = ReadRequest::new(start, "o0", Hash::ZERO);
        request.limit = 1;
        let page = reader.read_keys(request).await?;
        assert_eq!((page.kvs.len(), page.is_complete()), (1, is_complete));
        assert_eq!(page.kvs[0].value, value);
        let (index, position) = (page.proof.inclusion.index, page.proof.inclusion.position);
        let path = format!("/receipts/operations/{index}/{position}?size={index}");
        assert_eq!(
            settled(client().get(url(world, 2, &path))).await?["code"],
            "no-such-operation"
        );
    }
    Ok(())
}

async fn the_customer_states_requirements(dir: &Path, app: &App, nonce: Hash) -> Result<()> {
    fs::write(dir.join("paid"), "paid")?;
    fs::write(dir.join("empty"), "")?;
    let (app, other) = (app.id, Hash::ZERO);
    let unchecked = "key not checked";
    let text = verify(dir, "put --key o/1 --value paid", REFUSED).await?;
    ensure!(
        text.starts_with("REFUSED: application:") && text.contains("--app"),
        "{text}"
    );
    // The other receipts are from the application's namespace.
    let verify = async |rest: &str, code| match rest.contains("--app")
        || rest.starts_with("shared")
        || rest.starts_with("0.json")
    {
        true => verify(dir, rest, code).await,
        false => verify(dir, &format!("{rest} --app {app}"), code).await,
    };
    let text = verify("put", SIMULATED).await?;
    ensure!(
        text.contains(unchecked) && text.contains("tolerates no"),
        "{text}"
    );
    for rest in [
        &format!("put --app {app} --key o/1 --value paid"),
        &format!("one --app {app} --key o/1 --value paid --nonce {nonce} --nonce-time 1700000000"),
        "all --key o/ --prefix",
        "all --key o/3 --absent",
        "names --key o/2 --max-cold-starts 0",
        "shared --app shared --key o/1 --absent",
        "old --key o/2 --absent",
        "cut --key o/0 --absent",
    ] {
        ensure!(!verify(rest, SIMULATED).await?.contains(unchecked));
    }
    for (rest, check) in [
        ("put --app shared", "application"),
        (&format!("shared --app {app}"), "application"),
        ("put --key o/2", "key"),
        ("0.json --key o/1 --absent", "key"),
        ("shared --key o/1", "key"),
        ("one --key o/1 --absent", "key"),
        ("one --key o/2 --absent", "key"),
        ("all --key o --prefix", "key"),
        ("cut --key o/ --prefix", "key"),
        ("cut --key o/2 --absent", "key"),
        ("all --key o/2 --value paid", "value"),
        ("names --key o/2 --value empty", "value"),
        (&format!("one --nonce {other}"), "request's nonce"),
        (&format!("old --nonce {nonce}"), "request's nonce"),
        (
            &format!("one --nonce {nonce} --nonce-time 9000000000"),
            "checkpoint's time",
        ),
    ] {
        let text = verify(rest, REFUSED).await?;
        ensure!(text.starts_with(&format!("REFUSED: {check}:")), "{text}");
    }
    Ok(())
}

pub(super) async fn a_restart_keeps_receipts_valid(world: &mut World) -> Result<()> {
    let dir = &world.dir.path().to_owned();
    let receipt: Value = serde_json::from_slice(&fs::read(dir.join("one"))?)?;
    let app = receipt["proof"]["operation"]["read"]["app"]
        .as_str()
        .context("an app")?;
    let time_ms = receipt["proof"]["signed"]["checkpoint"]["time_ms"].as_u64();
    let time_s = time_ms.context("a time")? / 1_000;
    // Block times are whole seconds.
    eventually(SOON, "the next second", async || {
        ensure!(synod_node::clock::unix_seconds() > time_s);
        Ok(())
    })
    .await?;
    for node in 1..=3 {
        world.kill(node)?;
        world.start(node)?;
    }
    let members = format!(
        "contract members --json --rpc {} --contract {}",
        world.direct_rpc, world.contract
    );
    let with = async |option: &str, code| {
        fs::write(
            dir.join("later.json"),
            synod(dir, &format!("{members}{option}"), 0).await?,
        )?;
        verify(dir, &format!("one --members later.json --app {app}"), code).await
    };
    let refusal = eventually(SOON, "new session keys", async || {
        with(" --at 9000000000", REFUSED).await
    });
    let at = format!(" --at {time_s}");
    ensure!(refusal.await?.contains(&at));
    for option in ["", " --history", &at] {
        with(option, SIMULATED).await?;
    }
    // All nodes have restarted, which is a cold start.
    let read = client()
        .post(url(world, 3, "/receipts/reads"))
        .json(&json!({ "key": "0x6f" }));
    fs::write(dir.join("cold"), settled(read).await?.to_string())?;
    ensure!(
        verify(dir, "cold --max-cold-starts 0", REFUSED)
            .await?
            .contains("cold starts")
    );
    Ok(())
}
