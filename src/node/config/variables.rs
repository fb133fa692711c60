//! Checks the secret that authenticates the variables, before any other option is read.

use super::Fault;
use super::resolver::Resolver;
use super::table::spec;
use synod_attest::variables::{HASHES_OPTION, Hashes, InvalidHashes, REMEDY, SECRET_VARIABLE};

const SECRET_OPTION: &str = "variables-secret";

impl Resolver<'_> {
    /// Returns whether the configuration asks for the check, or `None` if the node must not read its variables.
    pub(super) fn authenticate_variables(&mut self) -> Option<bool> {
        let (listed, secret) = (self.value(HASHES_OPTION)?, self.optional(SECRET_OPTION));
        let is_variable = listed.origin == spec(HASHES_OPTION).variable;
        if listed.origin == "default" || is_variable && listed.text.is_empty() {
            self.warnings.extend(
                secret.map(|it| format!("{} has no effect. Set {HASHES_OPTION} too", it.origin)),
            );
            return Some(false);
        }
        if is_variable {
            let remedy = format!("set {HASHES_OPTION} in SYNOD_CONFIG instead");
            self.reject(
                &listed.origin,
                "an older image would ignore this variable",
                &remedy,
            );
            return None;
        }
        let Ok(hashes) = listed.text.parse::<Hashes>() else {
            self.reject(
                &listed.origin,
                "the list is not valid",
                &InvalidHashes.to_string(),
            );
            return None;
        };
        // An audit of a compose file does not know the secret.
        if self.passed_on.is_some() {
            if !self.is_left_to_host(SECRET_OPTION) {
                let remedy = format!(
                    "add {SECRET_VARIABLE}: \"${{{SECRET_VARIABLE}:-}}\" to the service's environment"
                );
                self.reject(
                    &listed.origin,
                    "the secret must come from the encrypted variables",
                    &remedy,
                );
            }
        } else if let Err(why) = hashes.check(secret.as_ref().map(|it| it.text.as_str())) {
            self.faults
                .push(Fault::other(SECRET_VARIABLE, why.to_string(), REMEDY));
            return None;
        }
        Some(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::raw;
    use crate::config::{Config, Faults};
    use std::cell::RefCell;
    use synod_attest::variables::{REFUSAL, hash};

    const SECRET: &str = "0123456789abcdef0123456789abcdef";
    /// `printf synod-variables-v1:%s SECRET | sha256sum`
    const HASH: &str = "9a2cb40d97336f953d957b13e8f45f0a95c8b6a5304fe2e96e4db821dbf839f1";

    fn resolve(hashes: &str, secret: &str) -> Result<Config, Faults> {
        let args = raw(&[("config", &format!("variables-hashes = {hashes}\n"))]);
        Config::resolve(&args, &|name| {
            (name == SECRET_VARIABLE).then(|| secret.to_owned())
        })
    }

    #[test]
    fn each_operator_can_have_its_own_secret() {
        let other = "Z".repeat(40);
        let both = format!("['0x{}', '{}']", HASH.to_uppercase(), hash(&other));
        for secret in [SECRET, &other, &format!("{SECRET}\r\n")] {
            assert!(resolve(&both, secret).unwrap().checks_variables);
        }
        assert!(resolve(&format!("'{HASH}'"), &other).is_err());
    }

    #[test]
    fn no_other_variable_is_read_without_the_secret() {
        let args = raw(&[("config", &format!("variables-hashes = '{HASH}'\n"))]);
        for secret in [None, Some(""), Some(HASH), Some(&SECRET.to_uppercase())] {
            let read = RefCell::new(Vec::new());
            let env = |name: &str| {
                read.borrow_mut().push(name.to_owned());
                secret
                    .filter(|_| name == SECRET_VARIABLE)
                    .map(str::to_owned)
            };
            let why = Config::resolve(&args, &env).unwrap_err().to_string();
            assert!(why.starts_with(REFUSAL) && !why.contains("0123"), "{why}");
            assert!(
                read.take()
                    .iter()
                    .all(|it| it.starts_with("SYNOD_VARIABLES_"))
            );
        }
    }

    #[test]
    fn a_weak_secret_or_an_empty_list_does_not_turn_the_check_off() {
        for secret in ["", "password"] {
            assert!(resolve(&format!("'{}'", hash(secret)), secret).is_err());
        }
        for hashes in ["[]", "''", "'none'", &format!("['{HASH}', 'ab']")] {
            assert!(resolve(hashes, SECRET).is_err(), "{hashes}");
        }
    }

    #[test]
    fn the_hashes_cannot_come_from_a_variable_and_the_secret_is_not_shown() {
        let env = |name: &str| match name {
            SECRET_VARIABLE => Some(SECRET.to_owned()),
            "SYNOD_VARIABLES_HASHES" => Some(HASH.to_owned()),
            _ => None,
        };
        let measured = format!("variables-hashes = '{}'\n", hash("another"));
        for args in [raw(&[]), raw(&[("config", &measured)])] {
            assert!(Config::resolve(&args, &env).is_err());
            assert!(!format!("{:?}", Config::explain(&args, &env)).contains(SECRET));
        }
    }
}
