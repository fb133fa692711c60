//! Rollback protection for collateral: the highest numbers and latest dates verified for each platform, from any
//! source.
//!
//! A floor rises only after a caller has verified the collateral, because anybody can forge a large number. It never
//! falls while the process runs. Dates are tracked too, because Intel's revocation lists all have number 1. Each part
//! has its own floor, because the issuers have separate clocks. Only verified platforms get an entry. Once the table is
//! full, collateral for any other platform is refused, because it would have no floor.

use crate::{CollateralError, Facts, facts};
use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};
use synod_attest::{Endorsements, PlatformId};

/// The most verified platforms that are tracked.
pub(crate) const PLATFORMS_MAX: usize = 64;

/// The minimum numbers and dates for each platform, shared by everything in the process that verifies collateral.
#[derive(Default)]
pub struct Floors(Mutex<BTreeMap<PlatformId, Least>>);

/// The numbers and dates that have a floor, besides the evaluation number.
const PARTS: usize = 6;

#[derive(Clone, Copy, Default)]
struct Least {
    evaluation: u32,
    parts: [u64; PARTS],
}

impl Floors {
    /// Reports that an appraisal has verified this collateral's signatures, so its numbers and dates become the
    /// minimum. `evaluation_number` comes from the verdict.
    pub fn verified(
        &self,
        platform: PlatformId,
        endorsements: &Endorsements,
        evaluation_number: u32,
    ) {
        let Ok(facts) = Facts::read(endorsements) else {
            return;
        };
        let mut platforms = self.lock();
        if !platforms.contains_key(&platform) && platforms.len() >= PLATFORMS_MAX {
            return;
        }
        let least = platforms.entry(platform).or_default();
        least.evaluation = least.evaluation.max(evaluation_number);
        for (least, (_, found)) in least.parts.iter_mut().zip(parts(&facts)) {
            *least = found.max(*least);
        }
    }

    /// Highest `tcbEvaluationDataNumber` that was verified for this platform, for `Policy::min_evaluation_number`; 0 if
    /// none.
    pub fn evaluation_number(&self, platform: PlatformId) -> u32 {
        self.lock()
            .get(&platform)
            .map_or(0, |least| least.evaluation)
    }

    /// Checks that the collateral is for this platform and no older than what was verified. `from` names it in errors.
    pub fn admit(
        &self,
        platform: PlatformId,
        endorsements: &Endorsements,
        from: &str,
    ) -> Result<Facts, CollateralError> {
        let facts = facts::about(platform, endorsements, from)?;
        let least = {
            let platforms = self.lock();
            let full = platforms.len() >= PLATFORMS_MAX;
            match platforms.get(&platform) {
                Some(least) => *least,
                None if full => {
                    return Err(CollateralError::TooManyPlatforms {
                        limit: PLATFORMS_MAX,
                    });
                }
                None => Least::default(),
            }
        };
        least.hold(&facts, from)?;
        Ok(facts)
    }

    /// Whether collateral for this platform was ever verified.
    pub(crate) fn knows(&self, platform: PlatformId) -> bool {
        self.lock().contains_key(&platform)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<PlatformId, Least>> {
        // A panic cannot leave a partial value, so poisoning is ignored.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The values that have a floor, with their names for errors.
fn parts(facts: &Facts) -> [(&'static str, u64); PARTS] {
    [
        ("a number of the root's CRL", facts.root_crl_number),
        ("a number of the PCK CA's CRL", facts.pck_crl_number),
        (
            "a thisUpdate (unix seconds) of the root's CRL",
            facts.root_crl_date,
        ),
        (
            "a thisUpdate (unix seconds) of the PCK CA's CRL",
            facts.pck_crl_date,
        ),
        (
            "an issueDate (unix seconds) of the TCB info",
            facts.tcb_info_date,
        ),
        (
            "an issueDate (unix seconds) of the QE identity",
            facts.qe_identity_date,
        ),
    ]
}

impl Least {
    fn hold(self, facts: &Facts, from: &str) -> Result<(), CollateralError> {
        let evaluation = (
            u64::from(self.evaluation),
            (
                "a tcbEvaluationDataNumber",
                u64::from(facts.evaluation_number),
            ),
        );
        let others = self.parts.into_iter().zip(parts(facts));
        for (expected, (what, found)) in [evaluation].into_iter().chain(others) {
            if found < expected {
                return Err(CollateralError::Older {
                    from: from.to_owned(),
                    what,
                    expected,
                    found,
                });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{B0C06F, intel};
    use synod_attest::PckCa;

    fn strange(n: u8) -> PlatformId {
        PlatformId {
            fmspc: [0xff, 0, 0, 0, 0, n],
            ca: PckCa::Platform,
        }
    }

    #[test]
    fn verified_evaluation_number_becomes_a_floor_that_never_falls() {
        let floors = Floors::default();
        assert_eq!(floors.evaluation_number(B0C06F), 0);
        assert!(floors.admit(B0C06F, &intel(), "it").is_ok());
        floors.verified(B0C06F, &intel(), 17);
        floors.verified(B0C06F, &intel(), 3);
        assert_eq!(floors.evaluation_number(B0C06F), 17);
        assert!(floors.admit(B0C06F, &intel(), "it").is_ok());
        floors.verified(B0C06F, &intel(), 18);
        let older = floors.admit(B0C06F, &intel(), "the evidence").unwrap_err();
        let text = older.to_string();
        assert!(
            text.contains("the evidence is older")
                && text.contains("tcbEvaluationDataNumber of at least 18, found 17"),
            "{text}"
        );
    }

    #[test]
    fn platform_beyond_the_limit_is_refused() {
        let floors = Floors::default();
        for n in 0..PLATFORMS_MAX as u8 {
            floors.verified(strange(n), &intel(), 17);
        }
        floors.verified(B0C06F, &intel(), 17);
        assert!(!floors.knows(B0C06F) && floors.knows(strange(0)));
        let why = floors.admit(B0C06F, &intel(), "it").unwrap_err();
        assert!(
            matches!(why, CollateralError::TooManyPlatforms { .. }),
            "{why}"
        );
    }
}
