//! Chooses when a whole application waits for the cluster.

use super::flags::value;
use anyhow::{Result, ensure};
use synod_audit::compose::application::client::{Client, Flags};
use synod_compose::{Application, CommitMode};

pub(super) const OPTION: &str = "commit-on";

/// The mode that `x-synod` or guard's option names comes first, then that of the earlier output, and then the default.
pub(super) fn choose(
    setting: Option<CommitMode>,
    flags: &Flags,
    earlier: Option<&Client>,
    application: &Application,
) -> Result<CommitMode> {
    let option = value(flags, OPTION).map(CommitMode::parse).transpose()?;
    ensure!(
        setting.zip(option).is_none_or(|(one, other)| one == other),
        "`commit-on` in x-synod differs from guard's --commit-on. Remove that option"
    );
    match (setting.or(option), application.way_around_gate(), earlier) {
        (Some(mode), ..) => Ok(mode),
        (None, Some(_), _) => Ok(CommitMode::Write),
        (None, None, Some(earlier)) => CommitMode::of_option(earlier.value(OPTION)),
        (None, None, None) => Ok(CommitMode::Fsync),
    }
}

/// The warning for a mode that differs from the earlier output's.
pub(super) fn change(earlier: Option<&Client>, mode: CommitMode) -> Option<String> {
    let old = CommitMode::of_option(earlier?.value(OPTION)).ok()?;
    (old != mode).then(|| {
        format!(
            "it has committed on {}, and now commits on {}",
            old.name(),
            mode.name()
        )
    })
}
