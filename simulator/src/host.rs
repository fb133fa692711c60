//! The dstack host that a simulated guest runs on.

use crate::AGENT_VERSION;
use std::{fmt, str::FromStr};

/// The dstack release that the simulator imitates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum HostVersion {
    /// dstack 0.5.11: version 4 quotes, MRCONFIGID version 1 or 2, no image proof.
    #[default]
    V0_5,
    /// dstack 0.6.1: version 5 quotes, MRCONFIGID version 3, an image proof of version 4.
    V0_6,
}

impl HostVersion {
    /// What the guest agent's `Version` method returns.
    pub fn agent_version(self) -> &'static str {
        match self {
            Self::V0_5 => AGENT_VERSION,
            Self::V0_6 => "0.6.1",
        }
    }
}

impl fmt::Display for HostVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::V0_5 => "0.5",
            Self::V0_6 => "0.6",
        })
    }
}

impl FromStr for HostVersion {
    type Err = UnknownHostSetting;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::V0_5, Self::V0_6]
            .into_iter()
            .find(|known| text == known.to_string() || text == known.agent_version())
            .ok_or_else(|| UnknownHostSetting::new("dstack version", text, "0.5 or 0.6"))
    }
}

/// Which of a 0.6 image's two MRTDs a guest shows. It depends on the order in which QEMU adds the firmware's pages.
/// The simulated 0.5 image has only one MRTD.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Mrtd {
    /// QEMU 9 or later.
    #[default]
    SinglePass,
    /// QEMU 8.
    TwoPass,
}

impl Mrtd {
    pub(crate) fn qemu_version(self) -> &'static str {
        match self {
            Self::SinglePass => "9.2.1",
            Self::TwoPass => "8.2.2",
        }
    }
}

impl fmt::Display for Mrtd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::SinglePass => "single-pass",
            Self::TwoPass => "two-pass",
        })
    }
}

impl FromStr for Mrtd {
    type Err = UnknownHostSetting;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        [Self::SinglePass, Self::TwoPass]
            .into_iter()
            .find(|known| text == known.to_string())
            .ok_or_else(|| UnknownHostSetting::new("MRTD", text, "single-pass or two-pass"))
    }
}

/// A string that is not a known [`HostVersion`] or [`Mrtd`].
#[derive(Debug, thiserror::Error)]
#[error("unknown {setting} {found:?}; use {supported}")]
#[non_exhaustive]
pub struct UnknownHostSetting {
    setting: &'static str,
    found: String,
    supported: &'static str,
}

impl UnknownHostSetting {
    fn new(setting: &'static str, found: &str, supported: &'static str) -> Self {
        /// Characters of the input that the error repeats.
        const FOUND_MAX: usize = 32;
        Self {
            setting,
            found: found.chars().take(FOUND_MAX).collect(),
            supported,
        }
    }
}
