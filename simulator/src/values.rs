//! Parses the value of a setting. The command line and the settings file share these parsers.

use dstack_simulator::{EventLog, KeyProvider, MrConfigId};
use std::io::Write;
use std::{
    fmt::Display,
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    str::FromStr,
};

/// Most instances that one process serves.
pub(crate) const INSTANCES_MAX: u32 = 64;
/// Longest time that a quote may take: 10 minutes.
const QUOTE_MS_MAX: u64 = 600_000;

/// A key or seed of `N` bytes in hex, with or without `0x`. The error does not repeat the text.
pub(crate) fn secret_hex<const N: usize>(text: &str) -> Result<[u8; N], String> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes).map_err(|_| match digits.chars().count() {
        count if count == 2 * N => "not hex; use only the characters 0-9 and a-f".to_owned(),
        count => format!(
            "expected {} hex digits ({N} bytes), found {count} characters",
            2 * N
        ),
    })?;
    Ok(bytes)
}

/// A public id or hash of `N` bytes in hex.
pub(crate) fn public_hex<const N: usize>(text: &str) -> Result<[u8; N], String> {
    secret_hex(&synod_input::word(text))
}

/// An Ethereum address. A wrong checksum only causes a warning, so that existing command lines keep working.
pub(crate) fn address(text: &str) -> Result<[u8; 20], String> {
    let address = public_hex(text)?;
    if let Err(why) = synod_input::checksum(text) {
        writeln!(std::io::stderr(), "warning: {why}").ok();
    }
    Ok(address)
}

/// An address to listen on. `localhost` means 127.0.0.1. No name is resolved, because it could lead anywhere.
pub(crate) fn ip_port(text: &str) -> Result<SocketAddr, String> {
    let text = synod_input::word(text);
    let address = match text.strip_prefix("localhost:") {
        Some(port) => port
            .parse()
            .map(|port: u16| (Ipv4Addr::LOCALHOST, port).into())
            .ok(),
        None => text.parse().ok(),
    };
    address.ok_or_else(|| "not an address; write IP:PORT, such as 127.0.0.1:8090".to_owned())
}

/// A path, with a leading `~` expanded.
pub(crate) fn path(text: &str) -> Result<PathBuf, String> {
    let home = std::env::var("HOME").ok();
    synod_input::path(text, home.as_deref()).map_err(|error| error.to_string())
}

/// True or false.
pub(crate) fn boolean(text: &str) -> Result<bool, String> {
    synod_input::boolean(text).map_err(|error| error.to_string())
}

/// A whole number that fits in `T`.
pub(crate) fn integer<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    synod_input::integer(text)
        .and_then(|number| T::try_from(number).map_err(|_| synod_input::Error::TooLarge))
        .map_err(|error| error.to_string())
}

/// The number of instances.
pub(crate) fn instances(text: &str) -> Result<u32, String> {
    match integer(text)? {
        count @ 1..=INSTANCES_MAX => Ok(count),
        count => Err(format!(
            "{count} is out of range; use 1 to {INSTANCES_MAX} instances"
        )),
    }
}

/// The time that a quote takes: milliseconds, or a duration with a unit.
pub(crate) fn quote_time_ms(text: &str) -> Result<u64, String> {
    let has_unit = synod_input::value(text).ends_with(char::is_alphabetic);
    let ms = match integer::<u64>(text) {
        Err(_) if has_unit => synod_input::duration(text)
            .map_err(|_| "not a duration; write milliseconds, or a number with a unit, such as 2s")?
            .as_millis(),
        ms => u128::from(ms?),
    };
    u64::try_from(ms)
        .ok()
        .filter(|ms| *ms <= QUOTE_MS_MAX)
        .ok_or_else(|| format!("{ms} ms is too long; the limit is {QUOTE_MS_MAX} ms (10 minutes)"))
}

/// A fault, MRTD or dstack version by its name.
pub(crate) fn named<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    synod_input::key(text)
        .parse()
        .map_err(|error: T::Err| error.to_string())
}

/// The source of the app's keys.
pub(crate) fn key_provider(text: &str) -> Result<KeyProvider, String> {
    match synod_input::word(text).as_str() {
        "kms" => Ok(KeyProvider::Kms),
        "local" => Ok(KeyProvider::Local),
        "tpm" => Ok(KeyProvider::Tpm),
        "none" => Ok(KeyProvider::None),
        _ => Err("unknown key provider; use kms, local, tpm or none".to_owned()),
    }
}

/// The form of the event log.
pub(crate) fn event_log(text: &str) -> Result<EventLog, String> {
    match synod_input::word(text).as_str() {
        "stripped" => Ok(EventLog::Stripped),
        "full" => Ok(EventLog::Full),
        _ => Err("unknown event log form; use stripped or full".to_owned()),
    }
}

/// The version of MRCONFIGID.
pub(crate) fn mr_config_id(text: &str) -> Result<MrConfigId, String> {
    match integer::<u64>(text)? {
        1 => Ok(MrConfigId::V1),
        2 => Ok(MrConfigId::V2),
        other => Err(format!(
            "MRCONFIGID version {other} cannot be chosen; use 1 or 2"
        )),
    }
}
