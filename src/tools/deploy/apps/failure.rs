//! Notices that a version does not come up, and shows why.

use crate::address::{AppAddress, log_line};
use anyhow::Result;
use synod_api::types::CopyStatus;
use synod_chain::Wallet;
use synod_command::output::{plain, warn};
use synod_session::{Frame, GUARD_HAS_FAILED, Request, Selection};

const LINES_SHOWN: u64 = 20;

/// A copy has said that its version does not work, so waiting is useless.
#[derive(Debug, thiserror::Error)]
#[error("{}", plain(&format!("{copy}: {reason}")))]
pub(super) struct Failure {
    copy: String,
    reason: String,
    /// It is empty if guard itself has failed.
    services: Vec<String>,
}

impl Failure {
    /// `counts` selects among the failed services. `starts` is the number of runs of guard that have been seen.
    pub(super) fn of(
        copy: &str,
        status: &CopyStatus,
        counts: impl Fn(&String) -> bool,
        starts: usize,
    ) -> Option<Self> {
        let mut services = status.services.failed.clone();
        services.retain(counts);
        // One failure of guard may be that of the network.
        let guard_fails = starts > 2 && status.details.iter().any(|it| it == GUARD_HAS_FAILED);
        (guard_fails || !services.is_empty()).then(|| Self {
            copy: copy.to_owned(),
            reason: match status.details.join(". ") {
                details if details.is_empty() => {
                    format!("{} keeps failing", services.join(" and "))
                }
                details => details,
            },
            services,
        })
    }

    /// A copy that has not come up in time.
    pub(super) fn of_slow(copy: &str) -> Self {
        Self {
            copy: copy.to_owned(),
            reason: String::new(),
            services: Vec::new(),
        }
    }

    /// Prints the last lines of the failed services, or else of guard, or else how to get them.
    pub(super) async fn show_cause(
        &self,
        app: &str,
        address: &AppAddress,
        wallet: Option<&Wallet>,
    ) {
        let selection = Selection {
            tail: Some(LINES_SHOWN),
            ..Selection::default()
        };
        let (request, words) = match self.services.is_empty() {
            true => (Request::GuardLog(selection), "--guard".to_owned()),
            false => (
                Request::Logs(self.services.clone(), selection),
                self.services.join(" "),
            ),
        };
        let command = format!("synod app logs {app} {words} --copy {}", self.copy);
        let shown = match wallet {
            Some(wallet) => self.show_log(address, &request, wallet).await,
            None => Err(anyhow::anyhow!("this run has no key")),
        };
        if let Err(why) = shown {
            warn(&plain(&format!(
                "`{command}` would show the cause, but {why:#}"
            )));
        }
    }

    async fn show_log(
        &self,
        address: &AppAddress,
        request: &Request,
        wallet: &Wallet,
    ) -> Result<()> {
        let mut session = address.open(&self.copy, request, wallet).await?;
        while let Frame::Line(line) = session.incoming.next().await? {
            warn(&log_line(&line));
        }
        Ok(())
    }
}
