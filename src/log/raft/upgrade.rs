//! Raises the cluster's feature level. The leader does so by itself at bootstrap, and up to the required level. Any
//! further level needs an owner's confirmation, and the support of every voter.

use super::batcher::FORWARDED_WITHIN;
use super::error::{ProposeError, unavailable, unknown};
use super::features::Support;
use super::network::CallError;
use super::{Inner, Log};
use crate::fencing::Refusal;
use crate::format::level::{FeatureLevel, RaiseLevel};
use crate::format::rpc::{Response, Rpc};
use crate::state::Outcome;
use futures_util::future::{BoxFuture, join_all};
use std::time::Duration;
use synod_wire::Token;
use tokio::time::{Instant, sleep, timeout};

/// How long a new cluster waits for a founder that has not reported its level.
const FOUNDERS_WITHIN: Duration = Duration::from_secs(2);
/// How long a voter must fail to respond before the level rises without it. An older voter stops at that entry, so a
/// short interruption must not count.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(5);
const ASK_AGAIN: Duration = Duration::from_millis(25);

/// The feature level was not raised, or the outcome is unknown.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RaiseError {
    /// A rule forbids it. The text names each voter that stands in the way.
    #[error("{0}")]
    Refused(String),
    /// The entry could not be written.
    #[error(transparent)]
    Failed(#[from] ProposeError),
}

impl Log {
    /// Raises the level in the name of this node's owner, who must have confirmed it. This node must be a voter. A
    /// follower forwards the request. Returns `false` if the cluster already had that level.
    pub fn raise_level(
        &self,
        level: FeatureLevel,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<bool, RaiseError>> {
        let log = &self.0;
        Box::pin(async move {
            if log.ensure_elected().is_ok() {
                return self.raise_as_leader(level, log.token, deadline).await;
            }
            match log.out.call_leader(Rpc::RaiseLevel(level), deadline).await {
                Ok(Response::LevelRaised(result)) => result.map_err(RaiseError::Refused),
                Ok(_) => Err(unknown("the leader sent an unexpected response").into()),
                Err(CallError::Refused(why) | CallError::Unsent(why)) => {
                    Err(unavailable(why).into())
                }
                Err(CallError::Lost(why)) => Err(unknown(why).into()),
            }
        })
    }

    pub(super) async fn serve_raise(
        &self,
        from: Token,
        level: FeatureLevel,
    ) -> Result<Response, Refusal> {
        match self.raise_as_leader(level, from, FORWARDED_WITHIN).await {
            Ok(rose) => Ok(Response::LevelRaised(Ok(rose))),
            Err(RaiseError::Refused(why)) => Ok(Response::LevelRaised(Err(why))),
            Err(RaiseError::Failed(why)) => Err(why.into()),
        }
    }

    async fn raise_as_leader(
        &self,
        level: FeatureLevel,
        confirmed_by: Token,
        deadline: Duration,
    ) -> Result<bool, RaiseError> {
        let log = &self.0;
        log.ensure_elected().map_err(|_| log.not_leader())?;
        log.accepts_writes()?;
        let proposed = timeout(deadline, log.levels.proposed.lock()).await;
        let mut proposed = proposed.map_err(|_| unavailable("the voters are changing"))?;
        if !self.check_raise(level, confirmed_by).await? {
            return Ok(false);
        }
        *proposed = level.max(*proposed);
        let written = self.write_level(level, Some(confirmed_by), deadline);
        Ok(written.await?)
    }

    /// Returns `false` if there is nothing to do.
    async fn check_raise(&self, level: FeatureLevel, by: Token) -> Result<bool, RaiseError> {
        let (log, current, status) = (&self.0, self.feature_level(), self.status());
        if level < current {
            return Err(RaiseError::Refused(format!(
                "The cluster is at feature level {current}, and a level never falls."
            )));
        }
        if level == current {
            return Ok(false);
        }
        if !status.voters.contains(&by) {
            return Err(RaiseError::Refused(format!(
                "Node {by} is not a voter. Send the request to a voter, signed by that node's owner."
            )));
        }
        let obstacle = |token: Token| async move {
            let obstacle = match log.ask_support(token, log.out.peers.timeout(token.0)).await {
                Some(support) => support.obstacle(level)?,
                None => "did not respond".to_owned(),
            };
            Some(format!("node {token} {obstacle}"))
        };
        let obstacles = join_all(status.needed.into_iter().map(obstacle)).await;
        let obstacles: Vec<String> = obstacles.into_iter().flatten().collect();
        match obstacles.is_empty() {
            true => Ok(true),
            false => Err(RaiseError::Refused(format!(
                "Every voter must support feature level {level}, but {}. Upgrade or start those nodes, or remove \
                 them from the cluster.",
                obstacles.join(", and ")
            ))),
        }
    }

    /// For the leader, after its TermStart. Raises the level to [`FeatureLevel::REQUIRED`], unless a voter reports that
    /// it does not support that. An unreachable voter is left out, or one dead machine would stop the cluster.
    pub fn raise_to_required(&self, deadline: Duration) -> BoxFuture<'_, Result<(), RaiseError>> {
        let (log, level) = (&self.0, FeatureLevel::REQUIRED);
        Box::pin(async move {
            log.ensure_elected().map_err(|_| log.not_leader())?;
            let proposed = timeout(deadline, log.levels.proposed.lock()).await;
            let mut proposed = proposed.map_err(|_| unavailable("the voters are changing"))?;
            if self.feature_level() >= level {
                return Ok(());
            }
            let ask =
                |token| async move { (token, log.await_support(token, UNREACHABLE_AFTER).await) };
            let reports = join_all(self.status().needed.into_iter().map(ask)).await;
            let obstacles = reports.iter().filter_map(|(token, support)| {
                Some(format!(
                    "node {token} {}",
                    support.as_ref()?.obstacle(level)?
                ))
            });
            let obstacles = Vec::from_iter(obstacles);
            if !obstacles.is_empty() {
                return Err(RaiseError::Refused(obstacles.join(", and ")));
            }
            // The entry could not commit now, and would stop the older voters when they return.
            if 2 * reports.iter().filter(|(_, it)| it.is_some()).count() <= reports.len() {
                return Err(unavailable("no majority of the voters has reported its level").into());
            }
            log.accepts_writes()?;
            *proposed = level.max(*proposed);
            self.write_level(level, None, deadline).await?;
            Ok(())
        })
    }

    /// For the leader, between Genesis and its TermStart. If the log has never had a term, it raises the level to the
    /// highest that all responding founders support. It does nothing if that is below [`FeatureLevel::REQUIRED`].
    pub fn set_initial_level(&self, deadline: Duration) -> BoxFuture<'_, Result<(), ProposeError>> {
        let log = &self.0;
        let is_new =
            || log.log_state(|state| state.term.is_none() && state.level == FeatureLevel::V1);
        Box::pin(async move {
            if !is_new() {
                return Ok(());
            }
            // An old log looks new until this node has applied it.
            self.read_barrier(None, deadline).await?;
            if !is_new() {
                return Ok(());
            }
            let founders = self.status().needed.into_iter();
            let levels = join_all(founders.map(|token| log.founder_level(token))).await;
            let level = levels.into_iter().flatten().min().unwrap_or_default();
            if level >= FeatureLevel::REQUIRED {
                self.write_level(level, None, deadline).await?;
            }
            Ok(())
        })
    }

    async fn write_level(
        &self,
        level: FeatureLevel,
        confirmed_by: Option<Token>,
        deadline: Duration,
    ) -> Result<bool, ProposeError> {
        let raise = RaiseLevel::new(level, confirmed_by);
        let result = self.append(vec![Ok(raise.encode())], deadline).await.pop();
        match result.expect("one entry has one result")?.outcome {
            Outcome::LevelRaised(rose) => Ok(rose),
            _ => Err(unavailable("the log is not bootstrapped yet")),
        }
    }
}

impl Inner {
    async fn founder_level(&self, token: Token) -> Option<FeatureLevel> {
        let support = self.await_support(token, FOUNDERS_WITHIN).await;
        if support.is_none() {
            tracing::warn!(%token, "a founder did not report its feature level; it cannot join if it is older than the others");
        }
        support.map(|it| it.shared_level())
    }

    /// Asks a member until it reports, or the time is over. Earlier reports do not count.
    async fn await_support(&self, token: Token, within: Duration) -> Option<Support> {
        let until = Instant::now() + within;
        while let Some(left) = until.checked_duration_since(Instant::now()) {
            if let Some(support) = self.ask_support(token, left).await {
                return Some(support);
            }
            sleep(ASK_AGAIN).await;
        }
        None
    }
}
