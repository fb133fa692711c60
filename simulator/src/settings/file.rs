//! The file of `--config`, as it is written; the head of `settings` has its rule.

use crate::options::{hex_bytes, ip_port};
use anyhow::{Context, ensure};
use dstack_simulator::{EventLog, HostVersion, KeyProvider, Mrtd, hardware::Fault};
use serde::{Deserialize, Deserializer, de::Error as _};
use std::{
    fmt::Display,
    fs::File,
    io::Read as _,
    net::SocketAddr,
    path::{Path, PathBuf},
    str::FromStr,
};

/// Largest file that is read.
pub(super) const FILE_BYTES_MAX: u64 = 1024 * 1024;

/// `N` bytes in hex.
pub(super) struct Hex<const N: usize>(pub(super) [u8; N]);

impl<'de, const N: usize> Deserialize<'de> for Hex<N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        hex_bytes(&text).map(Self).map_err(D::Error::custom)
    }
}

/// An address to listen on.
pub(super) struct IpPort(pub(super) SocketAddr);

impl<'de> Deserialize<'de> for IpPort {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        ip_port(&text)
            .map(Self)
            .map_err(|fault| D::Error::custom(format!("{fault} for http (--http)")))
    }
}

/// A fault, by its name.
pub(super) struct FaultName(pub(super) Fault);

impl<'de> Deserialize<'de> for FaultName {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse()
            .map(Self)
            .map_err(|fault| D::Error::custom(format!("{fault} for fault (--fault)")))
    }
}

/// A string that is parsed like the value of the corresponding option.
pub(super) struct Parsed<T>(pub(super) T);

impl<'de, T: FromStr<Err: Display>> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        let text = String::deserialize(from)?;
        text.parse().map(Self).map_err(D::Error::custom)
    }
}

/// The file, as it is written.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct Written {
    pub(super) dir: Option<PathBuf>,
    pub(super) socket: Option<PathBuf>,
    pub(super) instances: Option<u32>,
    pub(super) tappd: bool,
    pub(super) http: Option<IpPort>,
    pub(super) seed: Option<Hex<32>>,
    pub(super) instance_seeds: Vec<Hex<32>>,
    pub(super) compose: Option<PathBuf>,
    pub(super) app_id: Option<Hex<20>>,
    pub(super) key_provider: Option<KeyProvider>,
    pub(super) os_image_hash: Option<Hex<32>>,
    pub(super) mr_config_id: Option<u8>,
    pub(super) dstack_version: Option<Parsed<HostVersion>>,
    pub(super) mrtd: Vec<Parsed<Mrtd>>,
    pub(super) tcb_update_date: Option<u64>,
    pub(super) tcb_rollout_at: Option<u64>,
    pub(super) fault: Option<FaultName>,
    pub(super) write_collateral: Option<PathBuf>,
    pub(super) app_keys: Option<WrittenKeys>,
    pub(super) app_ca: Option<WrittenCa>,
    pub(super) traits: WrittenTraits,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WrittenKeys {
    pub(super) root: Hex<32>,
    pub(super) link: Option<Hex<65>>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct WrittenCa {
    pub(super) certificates: String,
    pub(super) key: String,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct WrittenTraits {
    pub(super) event_log: Option<EventLog>,
    pub(super) quote_time_ms: Option<u64>,
    pub(super) quote_fails_every: Option<u32>,
    pub(super) drop_every: Option<u32>,
}

pub(super) fn read_file(path: &Path) -> anyhow::Result<Written> {
    let text = read_text(path).context("cannot read the settings that --config names")?;
    let mut written = parse(&text).with_context(|| path.display().to_string())?;
    let base = path.parent().unwrap_or(Path::new(""));
    for relative in [
        &mut written.dir,
        &mut written.socket,
        &mut written.compose,
        &mut written.write_collateral,
    ]
    .into_iter()
    .flatten()
    {
        *relative = base.join(&relative);
    }
    Ok(written)
}

/// The parser's own messages quote the line, which may hold a key.
fn parse(text: &str) -> anyhow::Result<Written> {
    toml::from_str(text).map_err(|error| {
        let start = error.span().map_or(0, |span| span.start);
        let line = 1 + text
            .bytes()
            .take(start)
            .filter(|byte| *byte == b'\n')
            .count();
        anyhow::anyhow!("line {line}: {}", error.message())
    })
}

pub(super) fn read_text(path: &Path) -> anyhow::Result<String> {
    let mut text = String::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text))
        .with_context(|| path.display().to_string())?;
    ensure!(
        text.len() as u64 <= FILE_BYTES_MAX,
        "expected at most {FILE_BYTES_MAX} bytes in {}, found more",
        path.display()
    );
    Ok(text)
}
