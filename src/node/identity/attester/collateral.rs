//! Chooses the collateral against which a quote is verified.
//!
//! A node with `--collateral` prefers that source, and then its saved copy, because a peer would attach the collateral
//! that suits it. Attached collateral counts only if neither has any. Nothing older than what was verified is accepted.
//!
//! Collateral is fetched before the quote's signatures are checked, and trusted root certificates are public, so a peer
//! can cause requests for invented platforms. The cache bounds them, and never evicts verified collateral for them.

use super::error::AttestError;
use crate::config::Config;
use std::path::Path;
use std::sync::Arc;
use synod_attest::{Document, Endorsements, PlatformId, Policy, TrustRoots, Verdict, quote};
use synod_collateral::{Cache, CollateralError, Floors, Place, PlaceRefused, source};

pub(super) struct CollateralProvider {
    cache: Option<Cache>,
    floors: Arc<Floors>,
}

pub(super) struct Collateral {
    pub platform: PlatformId,
    pub endorsements: Arc<Endorsements>,
}

impl Collateral {
    fn of(document: &Document) -> Option<Self> {
        Some(Self {
            platform: quote::platform_id(&document.quote).ok()?,
            endorsements: Arc::new(document.endorsements.clone()?),
        })
    }
}

impl CollateralProvider {
    /// `agent` is the guest agent's socket: a simulator has the collateral of its own root.
    pub(super) fn new(config: &Config, agent: &Path) -> Result<Self, PlaceRefused> {
        let floors: Arc<Floors> = Arc::default();
        let cache = |place: Place| Cache::new(source(&place), Arc::clone(&floors));
        Ok(Self {
            cache: collateral_place(config, agent)?.map(cache),
            floors,
        })
    }

    pub(super) fn saving_in(mut self, dir: &Path) -> Self {
        self.cache = self.cache.map(|cache| cache.saving_in(dir));
        self
    }

    /// `None` if there is no source, or if the quote has an untrusted root or names no platform.
    pub(super) async fn fetch(
        &self,
        bytes: &[u8],
        trust_roots: &TrustRoots,
        now: u64,
    ) -> Result<Option<Collateral>, CollateralError> {
        let counts = |root| trust_roots.find(&root).is_some();
        let (Some(cache), true, Ok(platform)) = (
            &self.cache,
            quote::parse(bytes).is_ok_and(|quote| counts(quote.root_hash())),
            quote::platform_id(bytes),
        ) else {
            return Ok(None);
        };
        Ok(Some(Collateral {
            platform,
            endorsements: cache.get(platform, now).await?,
        }))
    }

    /// See [`Cache::updates`].
    pub(super) fn updates(&self) -> u64 {
        self.cache.as_ref().map_or(0, Cache::updates)
    }

    /// Waits for the source, if a saved copy stands in for it on this quote's platform.
    pub(super) async fn await_source(&self, bytes: &[u8]) {
        if let (Some(cache), Ok(platform)) = (&self.cache, quote::platform_id(bytes)) {
            cache.await_source(platform).await;
        }
    }

    /// The collateral in the document, if there is no source.
    pub(super) fn attached(&self, document: &Document) -> Option<Collateral> {
        Collateral::of(document).filter(|_| self.cache.is_none())
    }

    /// The collateral in the document, while the source fails. A peer can attach Intel's early collateral, whose later
    /// dates would extend a grace period. It must not be recorded either, or the source's would then count as older.
    pub(super) fn substitute(&self, document: &Document, policy: &Policy) -> Option<Collateral> {
        let with = Collateral::of(document).filter(|_| policy.out_of_date_grace_s == 0)?;
        self.floors
            .admit(with.platform, &with.endorsements, "the evidence itself")
            .ok()?;
        Some(with)
    }

    /// The policy, changed to reject older collateral than was already verified for this quote's platform.
    pub(super) fn with_floor(&self, policy: &Policy, bytes: &[u8]) -> Policy {
        let mut policy = policy.clone();
        if let Ok(platform) = quote::platform_id(bytes) {
            let least = self.floors.evaluation_number(platform);
            policy.min_evaluation_number = policy.min_evaluation_number.max(least);
        }
        policy
    }

    /// Raises the floors to collateral whose signatures verified. Fails if the verdict would admit a node on older
    /// collateral or revocation lists than were seen before.
    pub(super) fn record(
        &self,
        with: &Collateral,
        verdict: &Verdict,
    ) -> Result<(), CollateralError> {
        let Some(platform) = verdict.platform() else {
            return Ok(());
        };
        let number = platform.evaluation_number;
        if verdict.is_admissible() {
            let shown = || "the evidence itself".to_owned();
            let from = self.cache.as_ref().map_or_else(shown, Cache::name);
            self.floors
                .admit(with.platform, &with.endorsements, &from)?;
        }
        match &self.cache {
            Some(cache) => {
                cache.accepted(with.platform, &with.endorsements, number);
                if let Err(why) = cache.save(with.platform) {
                    tracing::warn!(
                        "cannot save collateral, so the next start needs its source: {why}"
                    );
                }
            }
            None => self
                .floors
                .verified(with.platform, &with.endorsements, number),
        }
        Ok(())
    }

    /// The error for the operator. `trouble` is why the fetch failed.
    pub(super) fn missing(
        &self,
        fmspc: &str,
        remedy: &'static str,
        trouble: Option<CollateralError>,
    ) -> AttestError {
        let found = trouble.map_or_else(|| "nothing".to_owned(), |why| why.to_string());
        let nowhere = || "no source (--collateral is not set)".to_owned();
        AttestError::NoCollateral {
            fmspc: fmspc.to_owned(),
            from: self.cache.as_ref().map_or_else(nowhere, Cache::name),
            found,
            remedy,
        }
    }
}

/// Whether the source is down. A peer's collateral never overrules an answer that the source has given.
pub(super) fn is_outage(why: &CollateralError) -> bool {
    matches!(
        why,
        CollateralError::Unreachable { .. }
            | CollateralError::TimedOut { .. }
            | CollateralError::File { .. }
            | CollateralError::Status {
                status: 500..=599,
                ..
            }
    )
}

/// Where `--collateral` points. `agent` is the guest agent's socket.
pub(crate) fn collateral_place(
    config: &Config,
    agent: &Path,
) -> Result<Option<Place>, PlaceRefused> {
    let place = config.collateral.as_deref().map(|reported| match reported {
        "agent" => Ok(Place::Unix(agent.to_owned())),
        other => other.parse(),
    });
    place.transpose()
}
