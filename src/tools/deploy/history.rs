//! A new node votes before it has fetched the trade history. Replacing the next host then could lose the last copy.

use super::cluster::Cluster;
use super::nodes;
use anyhow::{Context, Result, ensure};
use synod_api::client::Method;

const METRIC: &str = "synod_history_blocks_missing ";

/// Fails while another node has more of the history than this one.
pub(super) async fn ensure_fetched(cluster: &Cluster<'_>, node: u64, url: &str) -> Result<()> {
    let own = missing_blocks(cluster, Some(url)).await?;
    let own = own.with_context(|| format!("node {node} does not report {METRIC}"))?;
    let mut others = Vec::new();
    for cvm in &cluster.journal.cvms {
        if own > 0 && cvm.is_adopted && !cvm.is_deleted && cvm.node != node {
            // A node that runs but does not tell, such as one with the old API token, may have every block.
            let answer = missing_blocks(cluster, cvm.url.as_deref()).await.ok();
            others.extend(answer.map(|missing| missing.unwrap_or(0)));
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

async fn missing_blocks(cluster: &Cluster<'_>, url: Option<&str>) -> Result<Option<u64>> {
    let client = nodes::client(cluster.folder, url)?.with_token(&cluster.api_token)?;
    let response = client.send(Method::GET, "/metrics", "").await?;
    Ok(parse(&String::from_utf8_lossy(response.body())))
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
