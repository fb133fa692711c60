//! The methods and limits of each RPC endpoint.

use crate::operate::findings::Finding;
use synod_chain::probe::{self, Report};
use synod_node::Config;
use synod_node::identity::boot::chain_settings;

pub(super) const LIMITS: &str = "RPC limits";

const REPLACE: &str =
    "Replace this endpoint in --rpc, or choose a plan that includes what is missing.";
const TOLERATED: &str = "A node works around these limits, but failover may take longer. Consider a larger plan or \
                         another endpoint.";

/// One finding for each endpoint.
pub(super) async fn look(config: &Config) -> Vec<Finding> {
    let reports = match probe::endpoints(&chain_settings(config), config.confirmations).await {
        Ok(reports) => reports,
        Err(why) => return vec![Finding::bad(LIMITS, why, REPLACE)],
    };
    let usable = reports.iter().filter(|report| report.failures.is_empty());
    let has_quorum = usable.count() >= config.rpc_agree.unwrap_or(reports.len() / 2 + 1);
    let numbered = (1..).zip(&reports);
    let findings = numbered.map(|(position, report)| finding(position, report, has_quorum));
    findings.collect()
}

fn finding(position: usize, report: &Report, has_quorum: bool) -> Finding {
    let name = format!("endpoint {position} ({})", report.endpoint);
    let problems = [report.failures.as_slice(), &report.limits].concat();
    let detail = format!("{name}: {}", problems.join("; "));
    if problems.is_empty() {
        Finding::good(LIMITS, format!("{name} serves every method; no limit met"))
    } else if report.failures.is_empty() {
        Finding::warning(LIMITS, detail, TOLERATED)
    } else if has_quorum {
        Finding::warning(LIMITS, detail, REPLACE)
    } else {
        Finding::bad(LIMITS, detail, REPLACE)
    }
}
