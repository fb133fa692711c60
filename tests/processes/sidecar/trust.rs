//! Which nodes a client accepts.

use super::admission::{OWNER, signed};
use super::*;
use crate::guard::client::config;
use synod_client::{ContractRule, Error, FollowContract};
use synod_net::tls::TlsIdentity;

async fn assert_untrusted(up: &Up, config: &Config, reason: &str) {
    let read = version(up, config.clone(), "once").await;
    assert!(
        matches!(&read, Err(EtcdError::Failed(Error::Untrusted(why))) if why.contains(reason)),
        "{read:?}"
    );
}

pub async fn relayed_evidence_does_not_vouch_for_a_connection(up: &Up) -> Result<()> {
    let (listener, node, mut config) = (
        TcpListener::bind("127.0.0.1:0").await?,
        up.http,
        config(up)?,
    );
    config.nodes = vec![format!("https://{}", listener.local_addr()?)];
    let tls = tokio_rustls::TlsAcceptor::from(TlsIdentity::generate()?.serving(b"h2")?);
    tokio::spawn(async move {
        let mut client = tls.accept(listener.accept().await?.0).await?;
        tokio::io::copy_bidirectional(
            &mut client,
            &mut TcpStream::connect(("127.0.0.1", node)).await?,
        )
        .await
    });
    assert_untrusted(up, &config, "TLS key").await;
    Ok(())
}

pub async fn a_hash_counts_from_its_delay_until_its_removal(up: &Up) -> Result<()> {
    let printed = up.out();
    let rpc = printed
        .split_whitespace()
        .find_map(|it| it.strip_prefix("SYNOD_RPC="))
        .context("the chain")?;
    let govern = async |words: String| {
        signed(up, OWNER, &format!("contract {words} --yes --rpc {rpc}")).await
    };
    let mut config = config(up)?;
    let compose = hex::encode(config.policy.compose_hashes.remove(0));
    assert_untrusted(up, &config, "compose hash").await;
    let rule = ContractRule::new(3_600).context("a delay")?;
    config.follow_contract = Some(FollowContract::new(
        rule,
        vec![rpc.into()],
        vec!["127.0.0.1".into()],
        1,
    ));
    let image = up.get(1, "admission").await?["members"][1]["image_hash"].take();
    govern(format!("allow-image {}", image.as_str().context("a hash")?)).await?;
    govern("platform --any-device".to_owned()).await?;
    govern(format!("allow-compose {compose}")).await?;
    assert_untrusted(up, &config, "counts from").await;

    let wait =
        json!({ "jsonrpc": "2.0", "id": 1, "method": "evm_increaseTime", "params": [3_600] });
    client_for(WITHIN).post(rpc).json(&wait).send().await?;
    assert_eq!(version(up, config.clone(), "once").await?, 1);

    let read = |name| std::fs::read_to_string(up.dir.path().join(name));
    let policy = read("policy.toml")?.replace(
        &format!("compose_hashes = [\"{compose}\"]"),
        "contract_delay_s = '1h'",
    );
    std::fs::write(up.dir.path().join("follow.toml"), policy)?;
    let (flags, empty) = (
        read("guard.flags")?.replace("policy.toml", "follow.toml"),
        tempfile::tempdir()?,
    );
    let line = format!(
        "guard {flags} --local --dstack-socket agents/app1.sock --counter c --rpc {rpc} --rpc-hosts 127.0.0.1 --dir"
    );
    let mut guard = Command::new(SYNOD);
    guard
        .args(line.split_whitespace())
        .arg(empty.path())
        .args(["--", "true"]);
    assert!(guard.current_dir(up.dir.path()).status().await?.success());

    govern(format!("remove-compose {compose}")).await?;
    assert_untrusted(up, &config, "was removed").await;
    Ok(())
}
