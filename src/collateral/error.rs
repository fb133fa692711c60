//! Why there is no collateral: who did not give it, what was expected, what came instead, what to do.

use std::{path::PathBuf, time::Duration};
use synod_attest::{EndorsementsRefused, PlatformId};

/// No collateral.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CollateralError {
    /// Nobody there, or the connection broke.
    #[error(
        "cannot fetch collateral from {from}: {cause}. Check that the server is running and reachable"
    )]
    Unreachable {
        /// Who was asked.
        from: String,
        /// What the system said.
        cause: String,
    },
    /// Too slow.
    #[error("fetching collateral from {from} timed out after {} s", after.as_secs())]
    TimedOut {
        /// Who was asked.
        from: String,
        /// The limit.
        after: Duration,
    },
    /// Another status than 200.
    #[error("cannot fetch collateral from {from}: HTTP status {status}{note}")]
    Status {
        /// Who was asked for what.
        from: String,
        /// The status.
        status: u16,
        /// What it means here, after a comma.
        note: &'static str,
    },
    /// Too long.
    #[error("the collateral from {from} is larger than the limit of {limit} bytes")]
    TooLarge {
        /// Who was asked for what.
        from: String,
        /// The limit.
        limit: usize,
    },
    /// Not what was asked for.
    #[error("invalid collateral from {from}: expected {expected}, found {found}")]
    Malformed {
        /// Who was asked for what.
        from: String,
        /// What would do.
        expected: String,
        /// What came.
        found: String,
    },
    /// The file cannot be read.
    #[error("cannot read collateral file {path}: {cause}. Pass a JSON file, or a directory with \
         <fmspc>-<platform|processor>.json files", path = path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// What the system said.
        cause: String,
    },
    /// The file's text is no collateral.
    #[error("{from}: {why}")]
    Refused {
        /// Which file.
        from: String,
        /// Why.
        why: EndorsementsRefused,
    },
    /// The source does not have this platform's.
    #[error(
        "{from} has no collateral for FMSPC {fmspc} under the {ca} CA: expected {expected}",
        fmspc = crate::fmspc(*platform), ca = crate::ca(*platform)
    )]
    Unknown {
        /// Who was asked.
        from: String,
        /// For which.
        platform: PlatformId,
        /// What would do.
        expected: String,
    },
    /// Older than what was verified before.
    #[error(
        "collateral from {from} is older than collateral that was already verified: expected {what} of at least \
         {expected}, found {found}"
    )]
    Older {
        /// Who gave it.
        from: String,
        /// Which number.
        what: &'static str,
        /// Least that counts.
        expected: u64,
        /// What came.
        found: u64,
    },
    /// Over.
    #[error(
        "collateral from {from} expired at {until}, and the time is {now} (Unix seconds). Renew it at its source, or \
         correct this machine's clock"
    )]
    Expired {
        /// Who gave it.
        from: String,
        /// Its end.
        until: u64,
        /// Our clock.
        now: u64,
    },
    /// Others are being fetched.
    #[error("other requests kept the collateral source {from} busy for {} s. Try again", after.as_secs())]
    Busy {
        /// Who is being asked.
        from: String,
        /// The limit.
        after: Duration,
    },
    /// More platforms than we keep.
    #[error("cannot keep collateral for another platform: the limit is {limit} platforms")]
    TooManyPlatforms {
        /// The limit.
        limit: usize,
    },
}

impl CollateralError {
    /// For strangers: a code and our own words. Whatever else an error says may be the text of whoever gave the collateral.
    pub fn aloud(&self) -> &'static str {
        match self {
            Self::Unreachable { .. } | Self::TimedOut { .. } => {
                "collateral_unavailable: the collateral source does not respond"
            }
            Self::Status { .. } => "collateral_refused: the collateral source returned an error",
            Self::TooLarge { .. } | Self::Malformed { .. } | Self::Refused { .. } => {
                "collateral_nonsense: the collateral source returned invalid data"
            }
            Self::File { .. } => "collateral_file: the collateral file cannot be read",
            Self::Unknown { .. } => {
                "collateral_unknown: the source has no collateral for this platform"
            }
            Self::Older { .. } => "collateral_older: newer collateral was already verified",
            Self::Expired { .. } => "collateral_expired: the source returned expired collateral",
            Self::Busy { .. } | Self::TooManyPlatforms { .. } => {
                "collateral_busy: too many collateral requests are in progress"
            }
        }
    }
}
