//! A new node votes before it has fetched the trade history. Replacing the next host then could lose the last copy.

use super::cluster::Cluster;
use super::nodes;
use anyhow::{Context, Result, ensure};
use synod_api::client::Method;

const METRIC: &str = "synod_history_blocks_missing ";

/// Fails while another node has more of the history than this one.
pub(super) async fn ensure_fetched(cluster: &Cluster<'_>, node: u64, url: &str) -> Result<()> {
    let own = missing_blocks(cluster, Some(url)).await?;
    let mut others = Vec::new();
    for cvm in &cluster.journal.cvms {
        if own > 0 && cvm.is_adopted && !cvm.is_deleted && cvm.node != node {
            others.extend(missing_blocks(cluster, cvm.url.as_deref()).await.ok());
        }
    }
    ensure!(
        !can_fetch_more(own, &others),
        "node {node} has yet to check or fetch {own} blocks of the trade history"
    );
    Ok(())
}

/// A block that every node has lost must not hold up all later changes.
fn can_fetch_more(own: u64, others: &[u64]) -> bool {
    others.iter().any(|it| *it < own)
}

async fn missing_blocks(cluster: &Cluster<'_>, url: Option<&str>) -> Result<u64> {
    let client = nodes::client(cluster.folder, url)?.with_token(&cluster.api_token)?;
    let response = client.send(Method::GET, "/metrics", "").await?;
    let status = response.status();
    parse(&String::from_utf8_lossy(response.body()))
        .with_context(|| format!("{} answered {status} without {METRIC}", client.address()))
}

fn parse(metrics: &str) -> Option<u64> {
    let value = metrics.lines().find_map(|it| it.strip_prefix(METRIC))?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_waits_only_for_blocks_that_another_has() {
        let metrics = "# TYPE synod_history_blocks_missing gauge\nsynod_history_blocks_missing 3\n";
        assert_eq!((parse(metrics), parse("{}")), (Some(3), None));
        assert!(can_fetch_more(3, &[5, 0]) && can_fetch_more(3, &[1, 1]));
        assert!(!can_fetch_more(1, &[1, 1]) && !can_fetch_more(1, &[]));
    }
}
