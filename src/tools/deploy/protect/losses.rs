//! Reads the cluster's cold starts and its last recovery from a signed checkpoint. Guard accepts these without an
//! approval, so a node that could overstate them could hide a later rollback.

use super::read_text;
use crate::Published;
use anyhow::{Context, Result, anyhow};
use futures_util::future::join_all;
use rand_core::{OsRng, RngCore};
use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};
use synod_api::client::{Client, Method, StatusCode, Url};
use synod_attest::{ClientPolicy, Document};
use synod_audit::compose::application::client::Flags;
use synod_chain::Roots;
use synod_receipt::live::LiveNodes;

const TIMEOUT: Duration = Duration::from_secs(10);
/// A node gives each address one quote in this time.
const QUOTE_INTERVAL: Duration = Duration::from_secs(1);
const QUOTE_ATTEMPTS: usize = 4;

/// Returns the number of cold starts, and the term of the last recovery. `pinned` is guard's policy, unless that follows
/// the contract. The deployment's `policy.toml` then takes its place.
pub(super) fn read(
    folder: &Published,
    flags: &Flags,
    pinned: Option<ClientPolicy>,
) -> Result<(u64, u64)> {
    let flag = |name: &str| flags.get(name)?.as_deref().map(synod_input::value);
    let mut live = LiveNodes {
        chain_id: synod_input::integer(flag("chain-id").context("--chain-id is missing")?)?,
        contract: flag("contract").context("--contract is missing")?.parse()?,
        rules: pinned.map_or_else(|| published_policy(folder), Ok)?,
        min_signers: flag("min-signers")
            .map_or(Ok(2), synod_input::integer)?
            .try_into()?,
        challenge: [0; 32],
        documents: Vec::new(),
    };
    OsRng.fill_bytes(&mut live.challenge);
    // The user's `--node` may name fewer than a majority.
    let mut urls = BTreeSet::from_iter(synod_input::list(flag("node").unwrap_or_default()));
    urls.extend(folder.urls());
    synod_command::runtime::block_on(async {
        let answers = urls
            .iter()
            .map(|url| challenge(folder, url, live.challenge));
        let (mut nodes, mut failure) = (Vec::new(), anyhow!("guard.flags names no node"));
        for answer in join_all(answers).await {
            match answer {
                Ok((node, document)) => {
                    nodes.push(node);
                    live.documents.push(document);
                }
                Err(why) => failure = why,
            }
        }
        for node in nodes {
            match confirmed(&node, &live).await {
                Ok(losses) => return Ok(losses),
                Err(why) => failure = why,
            }
        }
        Err(failure)
    })?
}

fn published_policy(folder: &Published) -> Result<ClientPolicy> {
    let path = folder.policy().context("the folder has no policy.toml")?;
    let text = read_text("policy.toml", &path.to_string_lossy())?;
    ClientPolicy::from_toml(&text).context("policy.toml")
}

async fn confirmed(node: &Client, live: &LiveNodes) -> Result<(u64, u64)> {
    let checkpoint = live.confirm(&node.checkpoint().await?, UNIX_EPOCH.elapsed()?.as_secs())?;
    Ok((checkpoint.cold_starts, checkpoint.recovery_term.0))
}

async fn challenge(folder: &Published, url: &str, nonce: [u8; 32]) -> Result<(Client, Document)> {
    let node = connect(folder, url)?.with_timeout(TIMEOUT);
    let path = format!("/attestation?nonce={}", hex::encode(nonce));
    for _ in 0..QUOTE_ATTEMPTS {
        let response = node.send(Method::GET, &path, "").await?;
        match response.status() {
            StatusCode::OK => return Ok((node, Document::parse(response.body())?)),
            StatusCode::TOO_MANY_REQUESTS => tokio::time::sleep(QUOTE_INTERVAL).await,
            _ => break,
        }
    }
    Err(anyhow!("{url} gave no quote"))
}

fn connect(folder: &Published, url: &str) -> Result<Client> {
    let mut url = Url::parse(url)?;
    match folder.ca() {
        Some(path) => {
            let roots = Roots::from_pem(&read_text("ca.pem", &path.to_string_lossy())?);
            let transport = roots
                .and_then(|it| it.client())
                .map_err(|why| anyhow!(why))?;
            Ok(Client::with_transport(url, transport)?)
        }
        // `synod up` saves no CA, and a node answers its own machine without TLS.
        None if url.host_str() == Some("127.0.0.1") && url.set_scheme("http").is_ok() => {
            Ok(Client::new(url)?)
        }
        None => Err(anyhow!("the folder has no ca.pem")),
    }
}
