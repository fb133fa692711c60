//! What guard and the sidecar say at their start about the policy.

use synod_client::{Config, FollowContract};

pub(crate) fn of(config: &Config) -> impl Iterator<Item = &'static str> {
    let follow = config.follow_contract.as_ref();
    let notices = [
        config
            .policy
            .insecure_simulator_root
            .map(|_| "warning: the policy accepts a SIMULATED cluster, which protects nothing"),
        follow.is_some_and(FollowContract::follows_voters).then_some(
            "the policy follows the membership contract, so it trusts the contract owner with future code and hosts",
        ),
    ];
    notices.into_iter().flatten()
}
