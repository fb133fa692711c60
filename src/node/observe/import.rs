//! Notices an import from etcd that nobody continues. The shared keyspace refuses its clients until an import ends.

use std::time::Duration;
use synod_api::types::Condition;
use tokio::time::Instant;

pub(crate) const ABANDONED: &str = "import_abandoned";
/// `synod kv import` sends a step every minute, even if etcd is idle.
const SILENCE_MAX: Duration = Duration::from_secs(300);

/// The last step of an unfinished import, and when this node first saw it.
pub(crate) struct ImportWatch<Step>(Option<(Step, Instant)>);

impl<Step: PartialEq> ImportWatch<Step> {
    pub(crate) fn new() -> Self {
        Self(None)
    }

    /// `step` is `None` unless an import is unfinished.
    pub(crate) fn condition(&mut self, step: Option<Step>, now: Instant) -> Option<Condition> {
        let unchanged = self
            .0
            .take()
            .filter(|(last, _)| Some(last) == step.as_ref());
        let (_, since) = self.0.insert(unchanged.or(step.map(|it| (it, now)))?);
        let action = "Finish it with `synod kv import --switch`, or discard it with `synod kv import --abort` (docs/store/move.md).";
        Some(if now - *since < SILENCE_MAX {
            let cause =
                "The shared keyspace refuses clients while an import from etcd is unfinished";
            Condition::warning("import_unfinished", cause, action)
        } else {
            let cause = "An import from etcd has made no progress for five minutes, and the shared keyspace refuses clients";
            Condition::critical(ABANDONED, cause, action)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_is_abandoned_after_five_minutes_without_a_step() {
        let (mut watch, start) = (ImportWatch::new(), Instant::now());
        for (minute, step, is_critical) in [
            (0, None, None),
            (10, Some(1), Some(false)),
            (14, Some(2), Some(false)),
            (18, Some(2), Some(false)),
            (19, Some(2), Some(true)),
            (20, Some(3), Some(false)),
            (30, None, None),
        ] {
            let found = watch.condition(step, start + Duration::from_secs(60 * minute));
            assert_eq!(found.map(|it| it.is_critical()), is_critical, "{minute}");
        }
    }
}
