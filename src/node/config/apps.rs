//! Reads the options of attested callers.

use super::resolver::{Resolver, Value};
use std::collections::BTreeSet;
use std::str::FromStr;
use synod_kv::Admission;
use synod_net::certificate::AppPolicy;
use synod_wire::Hash;

const ROOTS_MAX: usize = 16;
const APPS_MAX: usize = 1_024;
const RATE_DEFAULT: u32 = 500;

/// An entry of `--app-kms-roots`: `HASH` or `NAME=HASH`.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Root {
    kms: String,
    hash: Hash,
}

impl FromStr for Root {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (kms, hash) = text
            .split_once('=')
            .unwrap_or((AppPolicy::DEFAULT_KMS, text));
        let (kms, hash) = (
            synod_input::word(kms),
            synod_input::value(hash).parse().map_err(drop)?,
        );
        let is_name = (1..=Admission::KMS_LEN_MAX).contains(&kms.len())
            && kms
                .chars()
                .all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
        is_name.then_some(Self { kms, hash }).ok_or(())
    }
}

impl Resolver<'_> {
    /// Runs after `http_tls`. `None` unless `--app-kms-roots` is set.
    pub(super) fn apps(&mut self) -> Option<AppPolicy> {
        let roots = self.optional("app-kms-roots");
        let allowed = self.optional("app-ids").map(|ids| {
            if ids.text == "none" {
                return BTreeSet::new();
            }
            let help = ("an app id of 40 hex digits", "copy the whole id");
            self.hex_list(&ids, APPS_MAX, help)
        });
        let rate = self.number("app-rate", 1..=1_000_000);
        let Some(roots) = roots else {
            if allowed.is_some() || rate.is_some() {
                let problem = "no app can be identified without a KMS root";
                self.reject("--app-ids and --app-rate", problem, "set --app-kms-roots");
            }
            return None;
        };
        self.require_tls(&roots);
        let help = (
            "a SHA-256 hash of 64 hex digits, or NAME=HASH with a name of letters, digits and dashes",
            "hash the DER public key of the KMS's root certificate, as docs/reference/api.md shows",
        );
        let roots: BTreeSet<Root> = self.hex_list(&roots, ROOTS_MAX, help);
        let hashes = roots.iter().map(|it| it.hash).collect();
        let mut policy = AppPolicy::new(hashes, rate.unwrap_or(RATE_DEFAULT));
        if roots.iter().any(|it| it.kms != AppPolicy::DEFAULT_KMS) {
            for Root { kms, hash } in roots {
                policy.named_roots.entry(kms).or_default().insert(hash);
            }
        }
        policy.allowed = allowed;
        Some(policy)
    }

    fn hex_list<T: FromStr + Ord>(
        &mut self,
        list: &Value,
        len_max: usize,
        (expected, remedy): (&str, &str),
    ) -> BTreeSet<T> {
        let count = list.text.split(',').count();
        if count > len_max {
            let problem = format!("the list has {count} entries");
            self.reject(&list.origin, &problem, &format!("list at most {len_max}"));
            return BTreeSet::new();
        }
        let parse = |entry: &str| {
            let parsed = entry.parse().ok();
            if parsed.is_none() {
                let (text, origin) = (entry.to_owned(), list.origin.clone());
                self.fault(&Value { text, origin }, expected, remedy);
            }
            parsed
        };
        list.text.split(',').filter_map(parse).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{none, raw};
    use crate::config::{Config, Faults, option_specs};
    use synod_wire::Address;

    const TLS: (&str, &str) = ("http-tls", "self");

    fn resolve(pairs: &[(&'static str, &str)]) -> Result<Option<AppPolicy>, Faults> {
        Config::resolve(&raw(pairs), &none).map(|config| config.apps)
    }

    #[test]
    fn roots_and_app_ids_are_lists_of_hex() {
        assert_eq!(resolve(&[]).unwrap(), None);
        let roots = format!("0x{}, {}", "AB".repeat(32), "cd".repeat(32));
        let roots = ("app-kms-roots", roots.as_str());
        let open = resolve(&[TLS, roots]).unwrap().unwrap();
        let expected = [Hash([0xab; 32]), Hash([0xcd; 32])];
        assert_eq!(open, AppPolicy::new(expected.into(), RATE_DEFAULT));
        assert!(open.allows(Address([2; 20])));
        let listed = resolve(&[TLS, roots, ("app-ids", &"01".repeat(20)), ("app-rate", "7")]);
        let listed = listed.unwrap().unwrap();
        assert!(listed.allows(Address([1; 20])) && !listed.allows(Address([2; 20])));
        assert_eq!(listed.rate, 7);
    }

    #[test]
    fn a_named_root_belongs_only_to_its_kms() {
        let [a, b, c] = [1, 2, 3].map(|it| Hash([it; 32]));
        let with = |roots: String| resolve(&[TLS, ("app-kms-roots", &roots)]);
        let policy = with(format!("{a}, Partner = {b}, partner={c}"))
            .unwrap()
            .unwrap();
        assert_eq!(policy.kms_roots, [a, b, c].into());
        assert_eq!(policy.roots_of("default"), Some(&[a].into()));
        assert_eq!(policy.roots_of("partner"), Some(&[b, c].into()));
        assert_eq!(policy.roots_of("other"), None);
        for name in ["", "a b", "a=b", "ü", &"n".repeat(65)] {
            assert!(with(format!("{name}={a}")).is_err(), "{name}");
        }
    }

    #[test]
    fn malformed_or_ineffective_options_are_refused() {
        let (root, app) = ("ab".repeat(32), "01".repeat(20));
        let many = vec![root.as_str(); ROOTS_MAX + 1].join(",");
        let roots = ("app-kms-roots", root.as_str());
        for (pairs, origin) in [
            (vec![roots], "--app-kms-roots"),
            (vec![TLS, ("app-kms-roots", &app)], "--app-kms-roots"),
            (vec![TLS, ("app-kms-roots", &many)], "--app-kms-roots"),
            (vec![TLS, roots, ("app-ids", &root)], "--app-ids"),
            (vec![TLS, ("app-ids", &app)], "--app-ids and --app-rate"),
        ] {
            let Faults(faults) = resolve(&pairs).expect_err(origin);
            let origins: Vec<_> = faults.iter().map(|fault| fault.origin.as_str()).collect();
            assert_eq!(origins, [origin]);
        }
    }

    #[test]
    fn the_host_may_not_choose_the_apps() {
        let specs = option_specs().filter(|spec| spec.name.starts_with("app-"));
        let host_may_set: Vec<_> = specs.map(|spec| spec.host_may_set).collect();
        assert_eq!(host_may_set, [false; 3]);
    }
}
