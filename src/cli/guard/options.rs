//! Turns the table of guard's and the sidecar's options into arguments.

use clap::builder::ValueParser;
use clap::{Arg, ArgAction, value_parser};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use synod_attest::variables::Hashes;
use synod_client::KeyEpoch;
use synod_command::parse::{address_or_warn, fixed};
use synod_compose::options::{OPTIONS, Row, Rule, Section, Value};
use synod_input::{SizeUnit, duration, integer};

const LEASE_MIN: Duration = Duration::from_secs(2);
const LEASE_MAX: Duration = Duration::from_secs(3600);
/// Every checkpoint lists the packs of all snapshots.
const SNAPSHOTS_MAX: u64 = 400;

pub(super) fn of_guard() -> impl Iterator<Item = Arg> {
    let rows = OPTIONS.iter().filter(|it| it.section != Section::Sidecar);
    rows.map(|row| {
        let arg = argument(row).hide_short_help(!row.has(Rule::Common));
        let has_variable = arg.get_env().is_some();
        match row.section {
            // A variable that is set but empty must not conflict with --local.
            Section::Volume if !has_variable => arg.conflicts_with("local"),
            Section::Local if row.name != "local" => arg.requires("local"),
            _ => arg,
        }
    })
}

pub(crate) fn of_sidecar() -> impl Iterator<Item = Arg> {
    let rows = OPTIONS.iter();
    let rows = rows.filter(|it| it.section == Section::Sidecar || it.has(Rule::Shared));
    rows.map(|row| {
        row.rules
            .iter()
            .fold(argument(row), |arg, rule| match *rule {
                Rule::SidecarHelp(help) => arg.help(help),
                Rule::SidecarVariable(name) => arg.env(name),
                _ => arg,
            })
    })
}

fn argument(row: &Row) -> Arg {
    let heading = match row.section {
        Section::General | Section::Sidecar => None,
        Section::Volume => Some("Volume"),
        Section::Local => Some("Local directory"),
        Section::Cluster => Some("Cluster"),
        Section::Approval => Some("Approval"),
    };
    let arg = Arg::new(row.name).long(row.name).help(row.help);
    let arg = with_value(arg.help_heading(heading), row.value);
    row.rules.iter().fold(arg, |arg, rule| match *rule {
        Rule::Alias(name) => arg.visible_alias(name),
        Rule::Default(value) => arg.default_value(value),
        Rule::Variable(name) => arg.env(name),
        Rule::Secret => arg.hide_env_values(true),
        Rule::Required => arg.required(true),
        Rule::RequiredUnless(others) => arg.required_unless_present_any(others),
        Rule::Requires(other) => arg.requires(other),
        Rule::Conflicts(others) => arg.conflicts_with_all(others),
        Rule::Repeats => arg.action(ArgAction::Append),
        Rule::Hidden => arg.hide(true),
        Rule::Common | Rule::Shared | Rule::SidecarHelp(_) | Rule::SidecarVariable(_) => arg,
        Rule::Kept | Rule::Refused(_) | Rule::FirstStart(_) | Rule::Risky(_) | Rule::Needed(_) => {
            arg
        }
    })
}

fn with_value(arg: Arg, value: Value) -> Arg {
    let (placeholder, parser): (_, ValueParser) = match value {
        Value::Switch => return arg.action(ArgAction::SetTrue),
        Value::Text(placeholder) => (placeholder, value_parser!(String)),
        Value::Path(placeholder) => (placeholder, value_parser!(PathBuf)),
        Value::TrustedFile => ("FILE", value_parser!(PathBuf)),
        Value::Number => ("NUMBER", integer.into()),
        Value::Duration => ("DURATION", duration.into()),
        Value::Size => ("SIZE", size_bytes.into()),
        Value::Address => ("ADDRESS", address_or_warn.into()),
        Value::Choice(placeholder, choices) => (placeholder, choices.to_vec().into()),
        Value::ColdStarts => ("NUMBER", cold_starts.into()),
        Value::ExitCodes => ("CODES", value_parser!(u8).into()),
        Value::Hash => ("HEX", fixed::<32>.into()),
        Value::KeyEpoch => ("ROOT.APP", key_epoch.into()),
        Value::Lease => ("DURATION", lease.into()),
        Value::Loopback => ("IP:PORT", loopback.into()),
        Value::PortOffset => ("NUMBER", value_parser!(i32).range(-65_535..=65_535).into()),
        Value::SnapshotCount => ("NUMBER", snapshot_count.into()),
        Value::SocketAddress => ("ADDRESS", value_parser!(SocketAddr).into()),
        Value::VariablesHashes => ("HASHES", str::parse::<Hashes>.into()),
    };
    arg.value_name(placeholder)
        .value_parser(parser)
        .value_delimiter((value == Value::ExitCodes).then_some(','))
        .allow_negative_numbers(value == Value::PortOffset)
}

fn size_bytes(text: &str) -> Result<u64, synod_input::Error> {
    synod_input::size(text, SizeUnit::MiB).map(|mib| mib.saturating_mul(1 << 20))
}

/// Returns `None` for `any`.
fn cold_starts(text: &str) -> Result<Option<u64>, &'static str> {
    match synod_input::word(text).as_str() {
        "any" => Ok(None),
        number => integer(number)
            .map(Some)
            .map_err(|_| "write a whole number, or `any`"),
    }
}

fn key_epoch(text: &str) -> Result<KeyEpoch, <KeyEpoch as std::str::FromStr>::Err> {
    synod_input::word(text).parse()
}

fn lease(text: &str) -> Result<Duration, String> {
    let lease = duration(text).map_err(|why| why.to_string())?;
    (LEASE_MIN..=LEASE_MAX)
        .contains(&lease)
        .then_some(lease)
        .ok_or_else(|| "a lease lasts from 2s to 1h".to_owned())
}

fn snapshot_count(text: &str) -> Result<usize, String> {
    let count = integer(text).map_err(|why| why.to_string())?;
    match count <= SNAPSHOTS_MAX {
        true => Ok(count as usize),
        false => Err(format!("keep at most {SNAPSHOTS_MAX} snapshots")),
    }
}

fn loopback(text: &str) -> Result<SocketAddr, &'static str> {
    let text = synod_input::word(text).replace("localhost", "127.0.0.1");
    let address: SocketAddr = text
        .parse()
        .map_err(|_| "not an address. Write IP:PORT, such as 127.0.0.1:2379")?;
    address.ip().is_loopback().then_some(address).ok_or(
        "anybody who reached this address would act as the application. Use 127.0.0.1, and give both containers \
         `network_mode: host`",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_can_be_served() {
        for text in ["127.0.0.1:1", "[::1]:1", "localhost:1"] {
            assert!(loopback(text).is_ok(), "{text}");
        }
        for text in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1", "2379"] {
            assert!(loopback(text).is_err(), "{text}");
        }
    }

    #[test]
    fn the_cache_size_is_in_bytes() {
        let sizes = ["512", "1GiB"].map(|text| size_bytes(text).ok());
        assert_eq!(sizes, [Some(512 << 20), Some(1 << 30)]);
    }
}
