//! The report that each copy of a published volume keeps in its application's namespace.

use serde::{Deserialize, Serialize};

/// The state of one copy, as on the first line of guard's `/health`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[doc(hidden)]
pub enum CopyState {
    Starting,
    Standby,
    Serving,
    Stalled,
    Unhealthy,
    Frozen,
    Blocked,
    Stopping,
    /// A state of a later release.
    #[serde(other)]
    Unknown,
}

/// What one copy reports about itself. It has no free text, so it cannot show an operator a line to sign.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct CopyReport {
    /// The copy's host name.
    pub name: String,
    pub state: CopyState,
    /// The copy holds the volume's lease, or takes it again and again because its start is blocked.
    pub claims_lease: bool,
    /// A request to the bucket keeps failing, or gets no answer.
    pub bucket_stuck: bool,
    /// The bucket has lacked some writes for too long.
    pub checkpoint_overdue: bool,
}

impl CopyReport {
    /// A report's key is this prefix, the volume's name, a slash, and an id of the copy.
    pub const PREFIX: &str = "synod/published/";
    const BYTES_MAX: usize = 512;
    const NAME_LEN_MAX: usize = 64;
    const VOLUME_LEN_MAX: usize = 128;

    /// Returns the volume's name and the report, or `None` if either is malformed. An application can write anything
    /// under [`Self::PREFIX`].
    pub fn parse(key: &[u8], value: &[u8]) -> Option<(String, Self)> {
        let is_plain = |text: &str, len_max| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
            text.len() <= len_max && text.bytes().all(is_allowed)
        };
        let path = str::from_utf8(key).ok()?.strip_prefix(Self::PREFIX)?;
        let (volume, _) = path.split_once('/')?;
        if volume.is_empty()
            || !is_plain(volume, Self::VOLUME_LEN_MAX)
            || value.len() > Self::BYTES_MAX
        {
            return None;
        }
        let report: Self = serde_json::from_slice(value).ok()?;
        is_plain(&report.name, Self::NAME_LEN_MAX).then(|| (volume.to_owned(), report))
    }
}
