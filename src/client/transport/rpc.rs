//! How a client reaches the chain.

use crate::config::{Config, FollowContract};
use crate::error::Error;
use reqwest::Url;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_chain::{ChainSettings, Pace, Roots};
use synod_receipt::DEVELOPMENT_CHAIN;

const RPC_TIMEOUT: Duration = Duration::from_secs(10);
/// The greatest age of the newest block, as in a node.
const STALE_AFTER: Duration = Duration::from_secs(300);

pub(super) fn settings(config: &Config, follow: &FollowContract) -> Result<ChainSettings, Error> {
    check_endpoints(follow, config.chain_id).map_err(Error::Invalid)?;
    let roots = follow.rpc_ca.as_deref().map(Roots::from_pem).transpose();
    let roots = roots.map_err(|why| Error::Invalid(format!("the RPC endpoints' CA: {why}")))?;
    Ok(ChainSettings {
        rpc: follow.rpc.join(","),
        agree: Some(follow.agree),
        roots: roots.unwrap_or_default(),
        contract: config.contract,
        chain_id: config.chain_id,
        timeout: RPC_TIMEOUT,
        pace: Pace {
            stale: (config.chain_id != DEVELOPMENT_CHAIN).then_some(STALE_AFTER),
            ..Pace::default()
        },
    })
}

/// The host may choose the URLs, so each needs a pinned host of its own. Errors quote no URL, because it may hold a key.
fn check_endpoints(follow: &FollowContract, chain_id: u64) -> Result<(), String> {
    let mut seen = BTreeSet::new();
    for (number, text) in (1..).zip(&follow.rpc) {
        let url = Url::parse(text).ok().filter(|_| !text.contains(','));
        let url = url.filter(|url| {
            url.scheme() == "https" || url.scheme() == "http" && chain_id == DEVELOPMENT_CHAIN
        });
        let Some(host) = url.as_ref().and_then(Url::host_str) else {
            return Err(format!("RPC endpoint {number} is not an https:// URL"));
        };
        if !follow.hosts.iter().any(|it| it.eq_ignore_ascii_case(host)) {
            return Err(format!(
                "RPC endpoint {number} is on {host}. Use one of the RPC hosts: {}",
                follow.hosts.join(", ")
            ));
        }
        if !seen.insert(host.to_owned()) {
            return Err(format!(
                "two RPC endpoints are on {host}, so its answer would count twice. Remove one"
            ));
        }
    }
    match (1..=seen.len()).contains(&follow.agree) {
        true => Ok(()),
        false => Err(format!(
            "{} RPC endpoints must agree, and {} are given. The quorum must be from 1 to the number of endpoints",
            follow.agree,
            seen.len()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_attest::contract::ContractRule;

    #[test]
    fn the_host_cannot_weaken_the_quorum_by_its_choice_of_urls() {
        let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
        for (rpc, is_allowed) in [
            ("https://a.example/key https://B.example", true),
            ("", false),
            ("https://a.example", false),
            ("https://a.example/1 https://a.example:8443/2", false),
            ("https://a.example http://b.example", false),
            ("https://a.example https://b.example@c.example", false),
            (
                "https://a.example https://b.example/,https://c.example",
                false,
            ),
        ] {
            let follow = FollowContract::new(
                ContractRule::new(1).unwrap(),
                words(rpc),
                words("a.example b.example"),
                2,
            );
            assert_eq!(check_endpoints(&follow, 1).is_ok(), is_allowed, "{rpc}");
        }
    }
}
