//! Sizes the clients' memory for the quotas that the contract's owner has set, and asks the voters whether new ones fit.

use crate::shared::{Shared, TICK};
use futures_util::future::join_all;
use synod_wire::Token;

/// Why quotas cannot be raised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QuotaObstacle {
    /// This voter has too little memory or disk, for this reason.
    TooSmall(Token, String),
    /// This voter did not answer.
    Silent(Token),
}

/// Runs for ever.
pub(crate) async fn follow(shared: &Shared) {
    let mut known = None;
    loop {
        if let Some(stores) = shared.readable_log() {
            let decided = stores.namespaces.read_local(|all| {
                let decision = all.quota_decision()?;
                Some((decision.shared_bytes, decision.all_apps_bytes))
            });
            if known.replace(decided) != Some(decided)
                && let Some(bytes) = shared.node.follow_quotas(decided)
            {
                shared.admission.resize(&shared.settings, bytes);
            }
        }
        tokio::time::sleep(TICK).await;
    }
}

pub(crate) async fn check(
    shared: &Shared,
    shared_bytes: u64,
    all_apps_bytes: u64,
) -> Result<(), QuotaObstacle> {
    let (Some(stores), Some(lessor)) = (shared.log.get(), shared.lessor.get()) else {
        return Err(QuotaObstacle::Silent(shared.settings.token));
    };
    let voters = stores.shared.status().needed;
    let ask = |voter: &Token| lessor.check_quotas(*voter, shared_bytes, all_apps_bytes);
    let answers = join_all(voters.iter().map(ask)).await;
    let mut result = Ok(());
    for (voter, answer) in voters.into_iter().zip(answers) {
        match answer {
            Some(Ok(())) => {}
            Some(Err(why)) => return Err(QuotaObstacle::TooSmall(voter, why)),
            None => result = Err(QuotaObstacle::Silent(voter)),
        }
    }
    result
}
