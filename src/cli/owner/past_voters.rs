//! The earlier voters in `synod contract members --json`, against which `synod verify` checks an older receipt.

use crate::args::{flag, switch};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches};
use serde_json::{Value, json};
use std::time::Duration;
use synod_chain::{Chain, ChainError, Tenure, operator};
use synod_wire::ChainView;

/// Without `--history`, the history is included only if it takes no more than this.
const SHORT_BLOCKS: u64 = 10_000;
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) fn options() -> [Arg; 2] {
    let history = "Include all earlier voters, also of revoked tokens. It takes a request for each 1,000 blocks";
    let at = "List only the voters at this time, in Unix seconds. The endpoint must keep old state";
    let at = flag("at", "UNIX", at).value_parser(synod_input::integer);
    [switch("history", history), at.conflicts_with("history")].map(|arg| arg.requires("json"))
}

pub(super) async fn at(chain: &Chain, time_s: u64) -> anyhow::Result<Value> {
    let view = chain.view_at_time(time_s).await;
    let view = view
        .context("cannot read the contract at that time. Use an archive endpoint, or --history")?;
    ensure!(
        !view.founding,
        "the cluster had no voters at that time. Try --history"
    );
    let voters = view.members.iter().filter(|it| it.seated).map(|it| {
        json!({
            "token_id": it.token, "name": it.name, "incarnation": it.incarnation, "seated": true,
            "session_key": it.session.to_string(),
        })
    });
    Ok(voters.collect())
}

/// Adds `voter_history` to every row or to none. A part of it would make a minority look like a majority.
pub(super) async fn add_history(
    chain: &Chain,
    view: &ChainView,
    args: &ArgMatches,
    rows: &mut Vec<Value>,
) -> anyhow::Result<()> {
    let has_row =
        |rows: &[Value], it: &Tenure| rows.iter().any(|row| row["token_id"] == it.voter.token.0);
    let tenures = if args.get_flag("history") {
        read(chain, view, u64::MAX).await?
    } else {
        // If the history is needed and missing, synod verify says so.
        let short = tokio::time::timeout(SHORT_TIMEOUT, read(chain, view, SHORT_BLOCKS)).await;
        let short = short.ok().and_then(Result::ok).flatten();
        short.filter(|all| all.iter().all(|it| has_row(rows, it)))
    };
    let Some(tenures) = tenures else {
        return Ok(());
    };
    for tenure in tenures.iter().rev() {
        if !has_row(rows, tenure) {
            let (token, incarnation) = (tenure.voter.token, tenure.voter.incarnation);
            rows.push(json!({ "token_id": token, "state": "revoked", "incarnation": incarnation, "seated": false }));
        }
    }
    for row in rows {
        let own = tenures
            .iter()
            .filter(|it| row["token_id"] == it.voter.token.0);
        let own = own.map(|Tenure { voter, from, until, .. }| {
            json!({ "incarnation": voter.incarnation, "session_key": voter.session.to_string(), "from": from, "until": until })
        });
        row["voter_history"] = own.collect();
    }
    Ok(())
}

async fn read(
    chain: &Chain,
    view: &ChainView,
    blocks_max: u64,
) -> Result<Option<Vec<Tenure>>, ChainError> {
    let recorded = operator::rules(chain).await?.deploy_block;
    if view.block.number.abs_diff(recorded) > blocks_max {
        return Ok(None);
    }
    let deployed = chain.deployment_block(recorded).await?;
    chain.tenures(deployed, view).await.map(Some)
}
