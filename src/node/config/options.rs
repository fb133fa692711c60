//! All of a node's options. [`Config`] has public fields, so further options go here.

use super::anchor::AnchorOptions;
use super::backup::BackupOptions;
use super::development::DEVELOPMENT_CHAIN;
use super::kv::KvOptions;
use super::resolver::Resolver;
use super::{Config, Faults, Said};
use std::time::Duration;
use synod_attest::contract::ContractRule;
use synod_cluster::RollbackTolerance;
use synod_log::FeatureLevel;
use synod_net::certificate::{AppPolicy, ClientCa};

const ROLLBACK_TOLERANCE: &str = "rollback-tolerance";
/// More than the voters of any cluster.
const STALE_DISKS_MAX: u32 = 1_000;

/// A checked configuration, for [`crate::run_with`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Options {
    /// Most options.
    pub config: Config,
    /// How many restarted voters may have stale disks without any acknowledged write being lost.
    pub rollback_tolerance: RollbackTolerance,
    /// The highest feature level that this node supports.
    pub max_feature_level: FeatureLevel,
    pub(crate) fast_elections: bool,
    pub(crate) strict_signing: bool,
    /// Whether a supervisor starts the node again after every exit, even a clean one.
    pub(crate) auto_restart: bool,
    /// Whether the variables have passed the check of `variables-hashes`.
    pub(crate) checks_variables: bool,
    /// See [`Self::prune_early`].
    pub(crate) leaf_window: Option<u64>,
    pub(crate) kv: KvOptions,
    pub(crate) anchor: Option<AnchorOptions>,
    pub(crate) backup: Option<BackupOptions>,
    /// Whether the cluster's CA certifies the node's own TLS key (`--http-tls cluster`).
    pub(crate) cluster_ca: bool,
    pub(crate) apps: Option<AppPolicy>,
    pub(crate) client_ca: Option<ClientCa>,
    /// The policy's `contract_delay_s`.
    pub contract_rule: Option<ContractRule>,
    pub(crate) warnings: Vec<String>,
}

impl Options {
    /// `args` win over `env`, and neither may contradict the `config` file. `env` is asked only for each option's
    /// [`super::OptionSpec::variables`], and for `HOME` if a path starts with `~`.
    pub fn resolve(args: &Said, env: &dyn Fn(&str) -> Option<String>) -> Result<Self, Faults> {
        let mut resolver = Resolver::new(args, env);
        let options = resolver.options().filter(|_| resolver.faults.is_empty());
        options.ok_or(Faults(resolver.faults))
    }

    /// Likely mistakes that do not stop the node, such as an address with a wrong checksum.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    /// Keeps only the Merkle leaves of so many entries, and takes an anchor as final after a second. No option of the
    /// table leads here, only a flag of development builds.
    #[doc(hidden)]
    pub fn prune_early(&mut self, entries: u64) -> Result<(), &'static str> {
        if self.config.chain_id != DEVELOPMENT_CHAIN {
            return Err("it works only on the development chain. Remove it");
        }
        self.leaf_window = Some(entries);
        if let Some(anchor) = &mut self.anchor {
            anchor.final_after_s = 1;
        }
        Ok(())
    }

    /// The longest time by which a hand-over and a last anchor delay a clean shutdown.
    pub fn shutdown_delay(&self) -> Duration {
        Duration::from_millis(synod_cluster::HAND_OVER_MAX_MS)
            + self
                .anchor
                .map_or(Duration::ZERO, |_| synod_replica::LAST_ANCHOR_TIMEOUT)
    }

    pub(super) fn new(config: Config, rollback_tolerance: Option<RollbackTolerance>) -> Self {
        let default = match config.chain_id {
            DEVELOPMENT_CHAIN => RollbackTolerance::Disks(0),
            _ => RollbackTolerance::Default,
        };
        Self {
            config,
            rollback_tolerance: rollback_tolerance.unwrap_or(default),
            max_feature_level: FeatureLevel::LATEST,
            fast_elections: false,
            strict_signing: false,
            auto_restart: false,
            checks_variables: false,
            leaf_window: None,
            kv: KvOptions::default(),
            anchor: None,
            backup: None,
            cluster_ca: false,
            apps: None,
            client_ca: None,
            contract_rule: None,
            warnings: Vec::new(),
        }
    }
}

/// The other options get their defaults.
impl From<Config> for Options {
    fn from(config: Config) -> Self {
        Self::new(config, None)
    }
}

impl Resolver<'_> {
    pub(super) fn max_feature_level(&mut self) -> FeatureLevel {
        let number = self.number("max-feature-level", 1..=FeatureLevel::LATEST.get().into());
        let level = number.and_then(FeatureLevel::new);
        level.unwrap_or(FeatureLevel::LATEST)
    }

    pub(super) fn rollback_tolerance(&mut self) -> Option<RollbackTolerance> {
        let expected = format!("a number of disks from 0 to {STALE_DISKS_MAX}, or all");
        let remedy = "write 1 to survive one stale disk";
        self.convert(ROLLBACK_TOLERANCE, (&expected, remedy), |text| {
            if text == "all" {
                return Some(RollbackTolerance::All);
            }
            let disks = u32::try_from(synod_input::integer(text).ok()?).ok()?;
            (disks <= STALE_DISKS_MAX).then_some(RollbackTolerance::Disks(disks))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::{none, said};

    fn tolerance(pairs: &[(&'static str, &str)]) -> Result<RollbackTolerance, Faults> {
        Options::resolve(&said(pairs), &none).map(|options| options.rollback_tolerance)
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
        let said = |text| said(&[("max-feature-level", text)]);
        let level = |text| Options::resolve(&said(text), &none).map(|it| it.max_feature_level);
        assert_eq!(level("").unwrap(), FeatureLevel::LATEST);
        assert_eq!(level("1").unwrap(), FeatureLevel::V1);
        assert!(level("0").is_err() && level("200").is_err());
        assert!(Config::resolve(&said("1"), &none).is_err());
    }

    #[test]
    fn only_the_development_chain_trusts_every_disk_by_default() {
        let mut config = Config::resolve(&said(&[]), &none).unwrap();
        config.chain_id = 1;
        let options = Options::from(config);
        assert_eq!(options.rollback_tolerance, RollbackTolerance::Default);
    }

    #[test]
    fn the_contract_delay_comes_from_the_policy_and_is_not_dropped_silently() {
        const TEXT: &str = "[policy]\nsame_as_own = true\ncontract_delay_s = '1h'\n";
        let args = said(&[("config", TEXT)]);
        let rule = Options::resolve(&args, &none).unwrap().contract_rule;
        assert_eq!(rule.map(|rule| rule.delay_s), Some(3_600));
        assert!(Config::resolve(&args, &none).is_err());
        let warns = crate::config::one_endpoint_decides_delay;
        assert!(warns(TEXT) && warns(&format!("rpc-agree = 1\n{TEXT}")));
        assert!(!warns(&format!("rpc-agree = 2\n{TEXT}")) && !warns("rpc-agree = 1"));
    }

    #[test]
    fn a_tolerance_that_config_cannot_hold_is_not_dropped_silently() {
        let resolve = |text| Config::resolve(&said(&[(ROLLBACK_TOLERANCE, text)]), &none);
        assert!(resolve("all").is_err() && resolve("1").is_err());
        assert!(resolve("0").is_ok());
    }
}
