//! Keeps a key rotation from returning to a KMS root that the contract has left.

use synod_chain::{Bookmark, Chain, ContractChanges, operator};
use synod_command::progress::Progress;
use synod_wire::Address;

/// Fails if the contract had the root `new` before its current root, `old`.
pub async fn refuse_earlier_root(
    chain: &Chain,
    new: Address,
    old: Address,
    progress: Progress,
) -> anyhow::Result<()> {
    let deploy_block = operator::rules(chain).await?.deploy_block;
    progress.say("reading earlier roots (--allow-earlier-root skips this)");
    anyhow::ensure!(
        !precedes(chain, deploy_block, new, old).await?,
        "the contract has left root {new} before, so it may be stolen. Read the current one from kmsInfo(). To \
         undo a mistake, pass --allow-earlier-root"
    );
    Ok(())
}

/// Whether the contract had `root` before it first had `current`. A first rotation reads only one page of events.
async fn precedes(
    chain: &Chain,
    deploy_block: u64,
    root: Address,
    current: Address,
) -> anyhow::Result<bool> {
    let mut mark = Bookmark::before(chain.deployment_block(deploy_block).await?);
    loop {
        let events = match chain.news(&mut mark, 0).await? {
            ContractChanges::Events(events) => events,
            ContractChanges::TakenBack(_) => continue,
            ContractChanges::Nothing => anyhow::bail!(
                "the RPC endpoint lacks the contract's events. Use another, or pass --allow-earlier-root"
            ),
        };
        let mut roots = events.iter().filter_map(|it| {
            it.event["KmsRootChanged"]["kmsRoot"]
                .as_str()?
                .parse::<Address>()
                .ok()
        });
        if let Some(first) = roots.find(|it| [root, current].contains(it)) {
            return Ok(first == root);
        }
    }
}
