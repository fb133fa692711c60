//! Reads the options of the key-value store.

use super::RawOptions;
use super::measured::Measured;
use super::resolver::Resolver;
use std::time::Duration;
use synod_etcd::{
    ALL_APPS_QUOTA_BYTES_DEFAULT, APP_QUOTA_BYTES_DEFAULT, QUOTA_BYTES_DEFAULT, Retention,
};

/// The largest quota that etcd recommends.
pub(crate) const QUOTA_MIB_MAX: u64 = 8_192;
const RETENTION_DEFAULT: Retention = Retention::Space;
const AGE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// The options of the key-value store. Those of the current leader apply, but the owner can override the quotas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KvOptions {
    pub quota_bytes: u64,
    pub app_quota_bytes: u64,
    pub all_apps_quota_bytes: u64,
    pub retention: Retention,
}

impl Default for KvOptions {
    fn default() -> Self {
        Self {
            quota_bytes: QUOTA_BYTES_DEFAULT,
            app_quota_bytes: APP_QUOTA_BYTES_DEFAULT,
            all_apps_quota_bytes: ALL_APPS_QUOTA_BYTES_DEFAULT,
            retention: RETENTION_DEFAULT,
        }
    }
}

impl KvOptions {
    /// The options in this `--config` text, and whether it provides for applications. Invalid values are ignored.
    pub(crate) fn measured(text: &str) -> (Self, bool) {
        let (args, env) = (RawOptions::default(), |_: &str| None::<String>);
        let mut resolver = Resolver::new(&args, &env);
        resolver.measured = Measured::read(&format!("{text}\n")).0;
        let serves_apps = resolver.optional("app-kms-roots").is_some()
            || resolver.measured.values.contains_key("kv-all-apps-quota");
        (resolver.kv(), serves_apps)
    }
}

impl Resolver<'_> {
    pub(super) fn kv(&mut self) -> KvOptions {
        let quota_bytes = self.quota_bytes("kv-quota", QUOTA_BYTES_DEFAULT);
        let app_quota_bytes = self.quota_bytes("kv-app-quota", APP_QUOTA_BYTES_DEFAULT);
        let all_apps_quota_bytes =
            self.quota_bytes("kv-all-apps-quota", ALL_APPS_QUOTA_BYTES_DEFAULT);
        let help = (
            "a duration with a unit from 1s to 30 days, a number of revisions, space, or off",
            "write it as in 5m, 10000rev, space or off",
        );
        let retention = self.convert("kv-retention", help, retention);
        KvOptions {
            quota_bytes,
            app_quota_bytes,
            all_apps_quota_bytes,
            retention: retention.unwrap_or(RETENTION_DEFAULT),
        }
    }

    fn quota_bytes(&mut self, name: &'static str, default_bytes: u64) -> u64 {
        let mib: Option<u64> = self.number(name, 1..=QUOTA_MIB_MAX);
        mib.map_or(default_bytes, |mib| mib << 20)
    }
}

/// A bare number is rejected, because etcd reads it as hours or revisions, and other options here as seconds.
fn retention(text: &str) -> Option<Retention> {
    if text == "space" {
        return Some(Retention::Space);
    }
    if text == "off" {
        return Some(Retention::Off);
    }
    if let Some(count) = text.strip_suffix("revisions").or(text.strip_suffix("rev")) {
        let count = synod_input::integer(count).ok().filter(|count| *count > 0);
        return count.map(Retention::Revisions);
    }
    let age = synod_input::duration(text).ok()?;
    let has_unit = text.ends_with(|last: char| last.is_ascii_alphabetic());
    (has_unit && (Duration::from_secs(1)..=AGE_MAX).contains(&age)).then_some(Retention::Age(age))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{none, raw};
    use crate::config::{Config, Faults};

    fn resolve(pairs: &[(&'static str, &str)]) -> Result<KvOptions, Faults> {
        Config::resolve(&raw(pairs), &none).map(|config| config.kv)
    }

    #[test]
    fn retention_is_an_age_a_count_or_off() {
        assert_eq!(resolve(&[]).unwrap(), KvOptions::default());
        for (text, expected) in [
            ("1H", Retention::Age(Duration::from_secs(3_600))),
            ("Space", Retention::Space),
            ("10000rev", Retention::Revisions(10_000)),
            ("50 revisions", Retention::Revisions(50)),
            (" Off\r", Retention::Off),
        ] {
            let found = resolve(&[("kv-retention", text)]).expect(text);
            assert_eq!(found.retention, expected);
        }
        for text in ["5", "0rev", "0s", "-1m", "rev", "1000h", "never"] {
            let Faults(faults) = resolve(&[("kv-retention", text)]).expect_err(text);
            assert_eq!(faults[0].origin, "--kv-retention");
        }
    }

    #[test]
    fn the_quota_is_in_mebibytes_and_is_never_dropped_silently() {
        assert_eq!(resolve(&[("kv-quota", "2")]).unwrap().quota_bytes, 2 << 20);
        let apps = resolve(&[("kv-app-quota", "3"), ("kv-all-apps-quota", "4")]).unwrap();
        assert_eq!(
            (apps.app_quota_bytes, apps.all_apps_quota_bytes),
            (3 << 20, 4 << 20)
        );
        assert_eq!(
            resolve(&[("kv-quota", "2GiB")]).unwrap().quota_bytes,
            2 << 30
        );
        for text in ["0", "9GiB", "1KiB", "8193", "536870912"] {
            assert!(resolve(&[("kv-quota", text)]).is_err(), "{text}");
        }
    }
}
