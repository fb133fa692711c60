//! The options for gas, for trust in RPC endpoints, and for alerts.

use super::development::DEVELOPMENT_CHAIN;
use super::forms::shown;
use super::resolver::{Resolver, Value};
use std::collections::BTreeSet;
use std::time::Duration;
use synod_wire::Address;

/// No chain that we know rests so long.
const STALE_AFTER: Duration = Duration::from_secs(300);
/// Two and a half minutes of Ethereum; reorganisations that go deeper have names.
const CONFIRMATIONS: u64 = 12;
/// An hour of the fastest chains.
const CONFIRMATIONS_MAX: u64 = 10_000;
const KEYS_MAX: usize = 64;

impl Resolver<'_> {
    /// A development chain makes blocks when somebody sends something, and may rest for days.
    pub(super) fn stale_after(&mut self, chain_id: Option<u64>) -> Option<Duration> {
        let default = (chain_id != Some(DEVELOPMENT_CHAIN)).then_some(STALE_AFTER);
        let raw = self.milliseconds("stale-after").map(Duration::from_millis);
        raw.or(default)
    }

    pub(super) fn confirmations(&mut self, chain_id: Option<u64>) -> u64 {
        let development = chain_id == Some(DEVELOPMENT_CHAIN);
        let default = if development { 0 } else { CONFIRMATIONS };
        let blocks = self.number("confirmations", 0..=CONFIRMATIONS_MAX);
        blocks.unwrap_or(default)
    }

    pub(super) fn gas_budget(&mut self) -> Option<u128> {
        let expected = "an amount of ether with at most 18 decimals";
        let remedy = "write it without a unit, such as 0.1";
        self.convert("gas-budget", (expected, remedy), synod_chain::ether)
    }

    /// An eavesdropper must not learn when a node is in trouble.
    pub(super) fn webhook(&mut self, chain_id: Option<u64>) -> Option<reqwest::Url> {
        let value = self.optional("webhook")?;
        let url = reqwest::Url::parse(&value.text).ok();
        let development = chain_id == Some(DEVELOPMENT_CHAIN);
        let here = |url: &reqwest::Url| {
            development && url.scheme() == "http" && url.host_str() == Some("127.0.0.1")
        };
        let fits = url.filter(|url| url.has_host() && (url.scheme() == "https" || here(url)));
        if fits.is_none() {
            // its path may be the secret that lets one write there
            let value = Value {
                text: shown(&value.text),
                ..value
            };
            let remedy = "use a URL such as https://alerts.example/synod";
            self.fault(&value, "an https:// URL", remedy);
        }
        fits
    }

    pub(super) fn http_keys(&mut self) -> BTreeSet<Address> {
        let expected = format!("a list of at most {KEYS_MAX} addresses");
        let remedy = "write each as 0x followed by 40 hex digits, and separate them with commas";
        let keys = self.convert("http-keys", (&expected, remedy), |text| {
            let keys: Result<BTreeSet<Address>, _> = text.split(',').map(str::parse).collect();
            keys.ok().filter(|keys| keys.len() <= KEYS_MAX)
        });
        keys.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use crate::config::tests::{none, raw};
    use crate::config::{Config, Faults};

    #[test]
    fn webhook_needs_https_except_on_loopback_in_development() {
        let told = |url: &str, chain| {
            let config = Config::resolve(&raw(&[("webhook", url), ("chain-id", chain)]), &none);
            config.map(|config| config.webhook.is_some())
        };
        assert!(matches!(told("https://a.example/x", "1"), Ok(true)));
        assert!(matches!(told("http://127.0.0.1:9/x", "31337"), Ok(true)));
        for (url, chain) in [
            ("http://a.example/secret", "1"),
            ("http://127.0.0.1:9/secret", "1"),
            ("http://a.example/secret", "31337"),
            ("ftp://a.example/secret", "1"),
        ] {
            let Faults(faults) = told(url, chain).expect_err(url);
            let [fault] = &faults[..] else {
                panic!("{faults:?}");
            };
            assert_eq!(fault.origin, "--webhook");
            assert!(!fault.found.contains("secret"), "{fault:?}");
        }
    }
}
