//! Notices that a version does not come up, and shows why.

use crate::address::{AppAddress, log_line};
use crate::journal::Upgrade;
use anyhow::Result;
use std::collections::BTreeSet;
use synod_api::types::{CopyState, CopyStatus};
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
    /// Those of them that run again only if the owner asks.
    jobs: Vec<String>,
}

impl Failure {
    /// `upgrade` is the one that is under way. `starts` is the number of runs of guard that have been seen.
    pub(super) fn of(
        copy: &str,
        status: &CopyStatus,
        upgrade: Option<&Upgrade>,
        starts: usize,
    ) -> Option<Self> {
        let (found, is_ready) = (&status.services, status.state.is_ready());
        // A failed service always matters if it is a job, has a health check, or is the copy's reason for not serving.
        let first_word = status.details.first().and_then(|it| it.split(' ').next());
        let counts = |name: &&String| {
            found.unconfirmed.contains(name)
                || !is_ready && first_word == Some(name)
                || upgrade.is_some_and(|it| !it.failed.contains(name))
        };
        let unreachable = found.unreachable.iter().filter(|_| upgrade.is_some());
        let services = BTreeSet::from_iter(
            found
                .failed
                .iter()
                .filter(counts)
                .chain(unreachable)
                .chain(&found.failed_jobs)
                .cloned(),
        );
        // One restart of guard may be due to the network.
        let keeps_exiting = starts > 2
            && status.state == CopyState::Starting
            && (status.details.iter().any(|it| it == GUARD_HAS_FAILED)
                || upgrade.is_some() && status.is_mounted);
        let services = Vec::from_iter(services);
        (keeps_exiting || found.is_snapshot_stuck || !services.is_empty()).then(|| Self {
            copy: copy.to_owned(),
            reason: match status.details.join(". ") {
                details if !details.is_empty() => details,
                _ if services.is_empty() => "its guard keeps exiting".to_owned(),
                _ => format!("{} keeps failing", services.join(" and ")),
            },
            services,
            jobs: found.failed_jobs.clone(),
        })
    }

    /// A failure whose cause is in guard's own log.
    pub(super) fn of_guard(copy: &str, reason: String) -> Self {
        Self {
            copy: copy.to_owned(),
            reason,
            services: Vec::new(),
            jobs: Vec::new(),
        }
    }

    /// The first job that waits for the owner.
    pub(super) fn job(&self) -> Option<&str> {
        self.jobs.first().map(String::as_str)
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

#[test]
fn only_an_upgrade_is_failed_by_a_side_service_and_only_by_one_that_worked() {
    let upgrade = |failed: &[&str]| Upgrade {
        failed: failed.iter().map(|it| it.to_string()).collect(),
        ..Upgrade::default()
    };
    for (state, upgrade, fails) in [
        (CopyState::Serving, None, false),
        (CopyState::Starting, None, true),
        (CopyState::Serving, Some(upgrade(&[])), true),
        (CopyState::Serving, Some(upgrade(&["job"])), false),
    ] {
        let mut status = CopyStatus {
            state,
            details: vec!["job has exited with code 1".to_owned()],
            ..CopyStatus::default()
        };
        status.services.failed.push("job".to_owned());
        assert_eq!(
            Failure::of("a", &status, upgrade.as_ref(), 1).is_some(),
            fails
        );
    }
}

#[test]
fn a_job_a_health_check_or_a_stuck_snapshot_fails_any_run() {
    let job = || vec!["job".to_owned()];
    let mut statuses = [(); 4].map(|()| CopyStatus {
        state: CopyState::Serving,
        ..CopyStatus::default()
    });
    let [waiting, held, failing, stuck] = statuses.each_mut().map(|it| &mut it.services);
    (waiting.unconfirmed, held.failed_jobs) = (job(), job());
    (failing.unconfirmed, failing.failed, stuck.is_snapshot_stuck) = (job(), job(), true);
    let had_failed = Upgrade {
        failed: job(),
        ..Upgrade::default()
    };
    for upgrade in [None, Some(&had_failed)] {
        let fails = statuses
            .each_ref()
            .map(|it| Failure::of("a", it, upgrade, 1).is_some());
        assert_eq!(fails, [false, true, true, true]);
    }
}
