//! Errors in getting collateral. Each names the source, the problem and, where possible, the remedy.

use std::{path::PathBuf, time::Duration};
use synod_attest::{EndorsementsRefused, PlatformId};

/// Why collateral is unavailable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CollateralError {
    /// Connecting failed, or the connection broke.
    #[error(
        "cannot fetch collateral from {from}: {cause}. Check that the server is running and reachable"
    )]
    Unreachable {
        /// The source.
        from: String,
        /// The underlying error.
        cause: String,
    },
    /// The request timed out.
    #[error("fetching collateral from {from} timed out after {} s", after.as_secs())]
    TimedOut {
        /// The source.
        from: String,
        /// The timeout.
        after: Duration,
    },
    /// The HTTP status is not 200.
    #[error("cannot fetch collateral from {from}: HTTP status {status}{note}")]
    Status {
        /// The source.
        from: String,
        /// The status.
        status: u16,
        /// An explanation that starts with a comma, or "".
        note: &'static str,
    },
    /// The response exceeds the size limit.
    #[error("the collateral from {from} is larger than the limit of {limit} bytes")]
    TooLarge {
        /// The source.
        from: String,
        /// The limit in bytes.
        limit: usize,
    },
    /// The response is invalid, or is for another platform.
    #[error("invalid collateral from {from}: expected {expected}, found {found}")]
    Malformed {
        /// The source.
        from: String,
        /// What was expected.
        expected: String,
        /// What was received.
        found: String,
    },
    /// The file cannot be read.
    #[error("cannot read collateral file {path}: {cause}. Pass a JSON file, or a directory with \
         <fmspc>-<platform|processor>.json files", path = path.display())]
    File {
        /// The file's path.
        path: PathBuf,
        /// The underlying error.
        cause: String,
    },
    /// The file does not contain valid collateral.
    #[error("{from}: {why}")]
    Refused {
        /// The file's path.
        from: String,
        /// The parse error.
        why: EndorsementsRefused,
    },
    /// The source has no collateral for this platform.
    #[error(
        "{from} has no collateral for FMSPC {fmspc} under the {ca} CA: expected {expected}",
        fmspc = crate::fmspc(*platform), ca = crate::ca(*platform)
    )]
    Unknown {
        /// The source.
        from: String,
        /// The requested platform.
        platform: PlatformId,
        /// What was expected.
        expected: String,
    },
    /// The collateral is older than what was verified before.
    #[error(
        "collateral from {from} is older than collateral that was already verified: expected {what} of at least \
         {expected}, found {found}"
    )]
    Older {
        /// The source.
        from: String,
        /// The name of the number or date.
        what: &'static str,
        /// The minimum value.
        expected: u64,
        /// The received value.
        found: u64,
    },
    /// The collateral has expired.
    #[error(
        "collateral from {from} expired at {until}, and the time is {now} (Unix seconds). Renew it at its source, or \
         correct this machine's clock"
    )]
    Expired {
        /// The source.
        from: String,
        /// The expiry, in Unix seconds.
        until: u64,
        /// This machine's time, in Unix seconds.
        now: u64,
    },
    /// Other fetches kept this one from starting in time.
    #[error("other requests kept the collateral source {from} busy for {} s. Try again", after.as_secs())]
    Busy {
        /// The source.
        from: String,
        /// The timeout.
        after: Duration,
    },
    /// The limit on verified platforms is reached.
    #[error("cannot keep collateral for another platform: the limit is {limit} platforms")]
    TooManyPlatforms {
        /// The limit.
        limit: usize,
    },
}

impl CollateralError {
    /// A code and a fixed message, for unauthenticated clients. The full error may quote text from the source.
    pub fn public_text(&self) -> &'static str {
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
