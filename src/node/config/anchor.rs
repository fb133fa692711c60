//! Reads the options for anchors.

use super::development::DEVELOPMENT_CHAIN;
use super::resolver::Resolver;
use synod_wire::Address;

/// 24 anchors of about 120,000 gas fit into half of the default gas budget up to 17 gwei.
const INTERVAL_DEFAULT_MS: u64 = 3_600_000;
const INTERVAL_MIN_MS: u64 = 1_000;
const INTERVAL_MAX_MS: u64 = 86_400_000;
/// The time for a real chain to mine an anchor, and for an idle node to read it.
const CHAIN_DELAY_MS: u64 = 180_000;
/// After a burst, applications get one anchor in this time.
const REQUEST_INTERVAL_MS: u64 = 900_000;
/// Gas on a development chain is free, unless the user rehearses a `--gas-budget`.
const REQUEST_INTERVAL_IN_DEVELOPMENT_MS: u64 = 1_000;
/// A reorganisation is not expected to remove an anchor of this age.
const FINAL_AFTER_S: u64 = 3_600;

/// The options of a node that has an anchor contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AnchorOptions {
    pub contract: Address,
    pub interval_ms: u64,
    pub request_interval_ms: u64,
    /// An entry that stays unanchored for this long makes the anchor overdue.
    pub overdue_ms: u64,
    /// Whether writes are refused while the anchor is overdue.
    pub pause: bool,
    /// Whether routine anchors stop while gas is low.
    pub reserve: bool,
    pub final_after_s: u64,
}

impl Resolver<'_> {
    pub(super) fn anchor(&mut self, chain_id: Option<u64>) -> Option<AnchorOptions> {
        let faults = self.faults.len();
        let contract = self.parse::<Address>(
            "anchor-contract",
            "0x followed by 40 hex digits",
            "copy the whole address that `synod contract deploy-anchor` printed",
        );
        let is_absent = contract.is_none() && self.faults.len() == faults;
        let interval_ms =
            self.milliseconds_in("anchor-interval", INTERVAL_MIN_MS..=INTERVAL_MAX_MS);
        let given_pause = self.choice("anchor-pause", [("true", true), ("false", false)]);
        let pause = given_pause == Some(true);
        let reserve = self.flag("anchor-reserve").is_some();
        for (origin, is_set) in [
            ("--anchor-interval", interval_ms.is_some()),
            ("--anchor-pause", pause),
            ("--anchor-reserve", reserve),
        ] {
            if is_absent && is_set {
                let remedy = "set --anchor-contract, or remove this option";
                self.reject(
                    origin,
                    "it has no effect without an anchor contract",
                    remedy,
                );
            }
        }
        if pause && reserve {
            let problem = "with --anchor-pause it would stop writes while the wallet can still pay for anchors";
            self.reject("--anchor-reserve", problem, "remove one of the two");
        }
        let pauses_by_default = !is_absent && !reserve && chain_id != Some(DEVELOPMENT_CHAIN);
        self.list_default("anchor-pause", &pauses_by_default.to_string());
        let pause = given_pause.unwrap_or(pauses_by_default);
        let interval_ms = interval_ms.unwrap_or(INTERVAL_DEFAULT_MS);
        let (delay_ms, request_interval_ms) = match chain_id {
            Some(DEVELOPMENT_CHAIN) if self.is_given("gas-budget") => (0, REQUEST_INTERVAL_MS),
            Some(DEVELOPMENT_CHAIN) => (0, REQUEST_INTERVAL_IN_DEVELOPMENT_MS),
            _ => (CHAIN_DELAY_MS, REQUEST_INTERVAL_MS),
        };
        Some(AnchorOptions {
            contract: contract?,
            interval_ms,
            request_interval_ms,
            overdue_ms: 2 * interval_ms + delay_ms,
            pause,
            reserve,
            final_after_s: FINAL_AFTER_S,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{none, raw};
    use crate::config::{Config, Faults};

    const CONTRACT: (&str, &str) = (
        "anchor-contract",
        "0xe7f1725e7734ce288f8367e1bb143e90bb3f0512",
    );

    fn resolve(pairs: &[(&'static str, &str)]) -> Result<Option<AnchorOptions>, Faults> {
        Config::resolve(&raw(pairs), &none).map(|config| config.anchor)
    }

    #[test]
    fn an_anchor_is_overdue_after_two_intervals_and_the_chains_delay() {
        assert_eq!(resolve(&[]).unwrap(), None);
        let default = resolve(&[CONTRACT, ("chain-id", "1")]).unwrap().unwrap();
        assert_eq!(
            (default.interval_ms, default.overdue_ms, default.pause),
            (3_600_000, 7_380_000, true)
        );
        let set = resolve(&[
            CONTRACT,
            ("anchor-interval", "5m"),
            ("anchor-pause", "true"),
        ]);
        let set = set.unwrap().unwrap();
        assert_eq!((set.overdue_ms, set.pause), (600_000, true));
        assert_eq!(
            (default.request_interval_ms, set.request_interval_ms),
            (900_000, 1_000)
        );
    }

    #[test]
    fn a_real_chain_pauses_writes_and_asks_before_trades_unless_an_option_says_otherwise() {
        let real = ("chain-id", "8453");
        for (pairs, pauses, asks) in [
            (&[CONTRACT][..], false, false),
            (&[CONTRACT, real], true, true),
            (&[CONTRACT, real, ("anchor-pause", "no")], false, true),
            (&[CONTRACT, real, ("anchor-reserve", "true")], false, true),
            (&[CONTRACT, real, ("trades", "auto")], true, false),
        ] {
            let options = Config::resolve(&raw(pairs), &none).unwrap();
            let found = (options.anchor.unwrap().pause, options.trades.owner_decides);
            assert_eq!(found, (pauses, asks), "{pairs:?}");
            let (origins, _) = crate::config::Config::explain(&raw(pairs), &none);
            let listed = |name| &origins.iter().find(|it| it.0 == name).unwrap().1;
            assert_eq!(
                synod_input::boolean(listed("anchor-pause")).unwrap(),
                pauses
            );
            assert_eq!(listed("trades") == "ask", asks, "{pairs:?}");
        }
    }

    #[test]
    fn no_anchor_option_is_ignored() {
        for pairs in [
            &[("anchor-contract", "0x12")][..],
            &[("anchor-interval", "1h")],
            &[("anchor-pause", "true")],
            &[("anchor-reserve", "true")],
            &[
                ("anchor-reserve", "true"),
                ("anchor-pause", "true"),
                CONTRACT,
            ],
            &[("anchor-interval", "0"), CONTRACT],
            &[("anchor-interval", "25h"), CONTRACT],
        ] {
            let Faults(faults) = resolve(pairs).expect_err(pairs[0].0);
            assert_eq!(
                Vec::from_iter(faults.iter().map(|it| &it.origin[2..])),
                [pairs[0].0]
            );
        }
    }
}
