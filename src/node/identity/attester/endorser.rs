//! The hardware maker's word about the processors of this cluster, from where the operator said; and what this node's own
//! lists hold because of what it is.
//!
//! Rule: whoever has a source judges by it alone, and waits while it fails: evidence brings along the collateral that suits
//! whoever shows it. Only without a source does that count. What this process has verified is never followed by something
//! older, wherever it came from.
//!
//! Nothing is asked for the sake of a quote that does not carry the certificate of a root that counts. But a quote is asked
//! for before its signatures are checked, and that certificate is public: whoever may show evidence can have our source
//! asked for platforms that he invents. The cache bounds it: few requests at one time, few platforms, a pause after failure,
//! and what was verified keeps its place.

use super::{AttestError, Subject};
use crate::config::Config;
use std::path::Path;
use std::sync::Arc;
use synod_attest::{
    Anchors, Document, Endorsements, Own, PlatformId, Policy, Reason, Verdict, quote,
};
use synod_collateral::{Cache, CollateralError, Floors, Place, PlaceRefused, source};

/// Where this node gets collateral, if anywhere.
pub struct Endorser {
    cache: Option<Cache>,
    floors: Arc<Floors>,
}

/// Collateral that counts for one quote.
pub struct Endorsed {
    /// Whose.
    pub platform: PlatformId,
    /// The collateral.
    pub endorsements: Arc<Endorsements>,
}

impl Endorser {
    /// `agent` is the guest agent's socket: a simulator has the collateral of its own root.
    pub fn of(config: &Config, agent: &Path) -> Result<Self, PlaceRefused> {
        let floors: Arc<Floors> = Arc::default();
        let cache = |place: Place| Cache::new(source(&place), Arc::clone(&floors));
        Ok(Self {
            cache: collateral_place(config, agent)?.map(cache),
            floors,
        })
    }

    /// Collateral for the platform of this quote, from the source. `None`: there is no source, or this quote needs none,
    /// because its root does not count or it does not say its platform.
    pub async fn find(
        &self,
        bytes: &[u8],
        anchors: &Anchors,
        now: u64,
    ) -> Result<Option<Endorsed>, CollateralError> {
        let counts = |root| anchors.find(&root).is_some();
        let (Some(cache), true, Ok(platform)) = (
            &self.cache,
            quote::parse(bytes).is_ok_and(|quote| counts(quote.root_hash())),
            quote::platform_id(bytes),
        ) else {
            return Ok(None);
        };
        Ok(Some(Endorsed {
            platform,
            endorsements: cache.get(platform, now).await?,
        }))
    }

    /// What this document brings along, if that counts here at all.
    pub fn shown(&self, document: &Document) -> Option<Endorsed> {
        let endorsements = document
            .endorsements
            .as_ref()
            .filter(|_| self.cache.is_none())?;
        Some(Endorsed {
            platform: quote::platform_id(&document.quote).ok()?,
            endorsements: Arc::new(endorsements.clone()),
        })
    }

    /// The same rules, and for this platform nothing older than what was verified here before.
    pub fn raised(&self, policy: &Policy, bytes: &[u8]) -> Policy {
        let mut policy = policy.clone();
        if let Ok(platform) = quote::platform_id(bytes) {
            let least = self.floors.evaluation_number(platform);
            policy.min_evaluation_number = policy.min_evaluation_number.max(least);
        }
        policy
    }

    /// A verdict was made with this collateral. If its signatures held, its numbers are the least that counts from here on;
    /// if it would let somebody in, they have to be no lower than those of before, the revocation lists' too.
    pub fn judged(&self, with: &Endorsed, verdict: &Verdict) -> Result<(), CollateralError> {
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
            Some(cache) => cache.accepted(with.platform, &with.endorsements, number),
            None => self
                .floors
                .verified(with.platform, &with.endorsements, number),
        }
        Ok(())
    }

    /// What an operator has to see to; `trouble` is what became of this very question.
    pub fn missing(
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

/// Where `--collateral` points. `agent` is the guest agent's socket.
pub(crate) fn collateral_place(
    config: &Config,
    agent: &Path,
) -> Result<Option<Place>, PlaceRefused> {
    let place = config.collateral.as_deref().map(|said| match said {
        "agent" => Ok(Place::Unix(agent.to_owned())),
        other => other.parse(),
    });
    place.transpose()
}

/// The configured policy for this contract, with what this node itself is in the lists. A document that cannot be read adds
/// nothing, and then the verdict on it says what is wrong.
pub fn rules(policy: &Policy, subject: &Subject, document: &Document) -> Result<Policy, Reason> {
    let mut policy = policy.clone();
    policy.kms_root.get_or_insert(subject.kms_root.0);
    let evidence = document.evidence();
    let own = Own::of(&evidence)?;
    Ok(policy.with_own(&own).with_own_image(&evidence))
}
