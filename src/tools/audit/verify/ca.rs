//! `--save-ca`: fetches the cluster's CA from a node whose evidence has passed.
//!
//! The connection is pinned to the TLS key in that evidence, so the certificate comes from the attested process.

use anyhow::{Context, anyhow, ensure};
use std::path::Path;
use synod_api::client::{Client, Method, Url};
use synod_api::types::ProblemDetails;
use synod_chain::Roots;
use synod_wire::Hash;

const PEM_LEN_MAX: usize = 16 << 10;

pub(super) async fn save(url: &Url, tls_spki: [u8; 32], path: &Path) -> anyhow::Result<()> {
    let pem = fetch(url, tls_spki).await.context(
        "--save-ca needs a node with --http-tls cluster. Behind a dstack gateway, use the name with an s after the port",
    )?;
    std::fs::write(path, pem).with_context(|| format!("cannot write --save-ca {}", path.display()))
}

async fn fetch(url: &Url, tls_spki: [u8; 32]) -> anyhow::Result<String> {
    let client = Client::pinned(url.clone(), &[Hash(tls_spki)])?.with_body_limit(PEM_LEN_MAX);
    let response = client.send(Method::GET, "/ca.pem", "").await?;
    ensure!(
        response.status().is_success(),
        "{}",
        ProblemDetails::from(&response)
    );
    let pem = String::from_utf8(response.into_body())?;
    Roots::from_pem(&pem).map_err(|why| anyhow!("the node sent no CA certificate: {why}"))?;
    Ok(pem)
}
