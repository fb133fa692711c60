//! The options that must agree with the log's first entry.

use super::Config;
use synod_counter::CounterState;

impl Config {
    /// Passes while the state has no Genesis.
    pub(crate) fn check_genesis(&self, state: &CounterState) -> Result<(), String> {
        if state.log.log_id.is_none() {
            return Ok(());
        }
        let differs = |option: &str, expected: String, found: String| {
            Err(format!(
                "{option} differs from the value that the cluster was created with: expected {expected}, found \
                 {found}. Remove the option, or correct it"
            ))
        };
        let (credit, after) = (
            state.accounts.initial_credit(),
            state.log.schedule.after_bytes(),
        );
        if let Some(found) = self.initial_credit.filter(|it| *it != credit) {
            let option = "--initial-credits (DS_INITIAL_CREDITS)";
            return differs(option, credit.to_string(), found.to_string());
        }
        if let Some(found) = self.snapshot_after_bytes.filter(|it| *it != after) {
            let option = "--snapshot-after (SYNOD_SNAPSHOT_AFTER)";
            return differs(
                option,
                format!("{} kilobytes", after >> 10),
                (found >> 10).to_string(),
            );
        }
        Ok(())
    }
}
