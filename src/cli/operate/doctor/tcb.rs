//! Whether Intel's current or coming TCB level demotes this platform.

use crate::operate::findings::Finding;
use std::time::Duration;
use synod_agent::Agent;
use synod_api::types::TcbState;
use synod_node::Config;
use synod_node::clock::unix_seconds;
use synod_node::identity::tcb::{self, REMEDY};

const NAME: &str = "TCB level";
/// For a quote and two sets of collateral.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) async fn look(config: &Config, agent: Option<&Agent>) -> Finding {
    let Some(agent) = agent else {
        return Finding::unseen(NAME, "skipped: the guest agent is unavailable");
    };
    let check = async {
        let quote = agent.quote(&[0; 64]).await?;
        let now = unix_seconds();
        anyhow::Ok(tcb::check(config, agent.socket(), &quote.bytes, now).await?)
    };
    match tokio::time::timeout(TIMEOUT, check).await {
        Err(_) => Finding::unseen(
            NAME,
            "skipped: the guest agent or the collateral source timed out",
        ),
        Ok(Err(why)) => Finding::unseen(NAME, format!("skipped: {why}")),
        Ok(Ok(tcb)) if tcb.state == TcbState::Rejected => Finding::bad(NAME, tcb.detail, REMEDY),
        Ok(Ok(tcb)) if tcb.needs_update() => Finding::warning(NAME, tcb.detail, REMEDY),
        Ok(Ok(tcb)) => Finding::good(NAME, tcb.detail),
    }
}
