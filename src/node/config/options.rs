//! The options for rollback tolerance and the highest feature level.

use super::development::DEVELOPMENT_CHAIN;
use super::resolver::Resolver;
use synod_election::RollbackTolerance;
use synod_log::FeatureLevel;

const ROLLBACK_TOLERANCE: &str = "rollback-tolerance";
/// More than the voters of any cluster.
const STALE_DISKS_MAX: u32 = 1_000;

impl Resolver<'_> {
    pub(super) fn max_feature_level(&mut self) -> FeatureLevel {
        let levels = FeatureLevel::REQUIRED.get().into()..=FeatureLevel::LATEST.get().into();
        let number = self.number("max-feature-level", levels);
        let level = number.and_then(FeatureLevel::new);
        level.unwrap_or(FeatureLevel::LATEST)
    }

    pub(super) fn rollback_tolerance(&mut self, chain_id: Option<u64>) -> RollbackTolerance {
        let expected = format!("a number of disks from 0 to {STALE_DISKS_MAX}, or all");
        let remedy = "write 1 to survive one stale disk";
        let chosen = self.convert(ROLLBACK_TOLERANCE, (&expected, remedy), |text| {
            if text == "all" {
                return Some(RollbackTolerance::All);
            }
            let disks = u32::try_from(synod_input::integer(text).ok()?).ok()?;
            (disks <= STALE_DISKS_MAX).then_some(RollbackTolerance::Disks(disks))
        });
        chosen.unwrap_or(match chain_id {
            Some(DEVELOPMENT_CHAIN) => RollbackTolerance::Disks(0),
            _ => RollbackTolerance::Default,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{none, raw};
    use crate::config::{Config, Faults};

    fn tolerance(pairs: &[(&'static str, &str)]) -> Result<RollbackTolerance, Faults> {
        Config::resolve(&raw(pairs), &none).map(|config| config.rollback_tolerance)
    }

    #[test]
    fn the_rollback_tolerance_is_a_number_or_all() {
        for (text, expected) in [
            ("0", RollbackTolerance::Disks(0)),
            (" 2\r", RollbackTolerance::Disks(2)),
            ("ALL", RollbackTolerance::All),
            ("", RollbackTolerance::Disks(0)),
        ] {
            assert_eq!(tolerance(&[(ROLLBACK_TOLERANCE, text)]).unwrap(), expected);
        }
        for text in ["-1", "1.5", "none", "1001", "4294967297"] {
            let Faults(faults) = tolerance(&[(ROLLBACK_TOLERANCE, text)]).unwrap_err();
            assert_eq!(faults[0].origin, "--rollback-tolerance", "{text}");
        }
    }

    #[test]
    fn the_highest_feature_level_can_only_be_lowered() {
        let raw = |text| raw(&[("max-feature-level", text)]);
        let level = |text| Config::resolve(&raw(text), &none).map(|it| it.max_feature_level);
        assert_eq!(level("").unwrap(), FeatureLevel::LATEST);
        assert_eq!(level("5").unwrap(), FeatureLevel::V5);
        assert!(level("4").is_err() && level("200").is_err());
    }

    #[test]
    fn only_the_development_chain_trusts_every_disk_by_default() {
        let tolerance = tolerance(&[("chain-id", "1")]).unwrap();
        assert_eq!(tolerance, RollbackTolerance::Default);
    }

    #[test]
    fn the_contract_delay_comes_from_the_policy() {
        const TEXT: &str = "[policy]\nsame_as_own = true\ncontract_delay_s = '1h'\n";
        let args = raw(&[("config", TEXT)]);
        let rule = Config::resolve(&args, &none).unwrap().contract_rule;
        assert_eq!(rule.map(|rule| rule.delay_s), Some(3_600));
        let warns = crate::config::one_endpoint_decides_delay;
        assert!(warns(TEXT) && warns(&format!("rpc-agree = 1\n{TEXT}")));
        assert!(!warns(&format!("rpc-agree = 2\n{TEXT}")) && !warns("rpc-agree = 1"));
    }
}
