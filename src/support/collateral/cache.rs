//! Caches collateral for each platform, and renews it before it expires.
//!
//! Collateral is returned only if it is no older than what this process has verified (`floors.rs`), and raises the
//! floors only once a caller has verified it. Unverified collateral is soon fetched again, so bad data does not
//! persist. If the source fails, verified collateral is used until it expires. Untrusted quotes name the platforms, so
//! the number of platforms and of concurrent fetches is bounded.
//!
//! A saved copy stands in for a source that is slow. The fetch goes on, and its answer replaces the copy.

mod background;

use crate::file::Files;
use crate::floors::{Floors, PLATFORMS_MAX};
use crate::{CollateralError, Facts, Source};
use background::Background;
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use synod_attest::{Endorsements, PlatformId};
use tokio::sync::{Mutex as Turn, Semaphore};

/// The most concurrent fetches.
const FETCHES_MAX: usize = 4;
/// The longest that a caller waits to start its fetch.
const TURN_MAX: Duration = Duration::from_secs(15);
/// How long a caller waits for the source if there is a saved copy.
const SAVED_AFTER: Duration = Duration::from_millis(200);
/// The pause after a failed fetch when nothing usable is cached, in seconds.
const RETRY_S: u64 = 10;
/// How long unverified collateral is used before it is fetched again, in seconds.
const UNPROVEN_S: u64 = 60;
/// The interval between attempts to renew collateral that is still valid, in seconds.
const RECHECK_S: u64 = 600;

/// Collateral of one source, by platform.
pub struct Cache {
    source: Arc<dyn Source>,
    saved: Option<Files>,
    background: Arc<Background>,
    floors: Arc<Floors>,
    /// At most [`PLATFORMS_MAX`] entries. Only platforms that were never verified are evicted.
    kept: Mutex<BTreeMap<PlatformId, Kept>>,
    fetches: Semaphore,
}

#[derive(Clone)]
struct Held {
    endorsements: Arc<Endorsements>,
    facts: Facts,
    fetched: u64,
}

#[derive(Default)]
struct Kept {
    proven: Option<Held>,
    /// `proven` has changed since it was last saved.
    is_unsaved: bool,
    /// Fetched, but not verified yet.
    candidate: Option<Held>,
    next_try: u64,
    failure: Option<CollateralError>,
    asked: u64,
    turn: Arc<Turn<()>>,
}

/// Collateral that has not expired, and is no older than what was verified.
type Checked = (Endorsements, Facts);

enum Choice {
    Use(Arc<Endorsements>),
    /// Ask the source, with an optional fallback if it fails.
    Fetch(Option<Arc<Endorsements>>),
    Fail(CollateralError),
}

impl Cache {
    /// An empty cache that enforces and raises these floors.
    pub fn new(source: Box<dyn Source>, floors: Arc<Floors>) -> Self {
        Self {
            source: source.into(),
            saved: None,
            background: Arc::default(),
            floors,
            kept: Mutex::default(),
            fetches: Semaphore::new(FETCHES_MAX),
        }
    }

    /// Falls back on what [`Self::save`] has written to `dir` when the source fails or is slow. It is checked like
    /// any other.
    #[must_use]
    pub fn saving_in(mut self, dir: &Path) -> Self {
        self.saved = Some(Files::new(dir));
        self
    }

    /// Writes this platform's verified collateral to disk, if it has changed.
    pub fn save(&self, platform: PlatformId) -> std::io::Result<()> {
        if let (Some(files), Some(kept)) = (&self.saved, self.kept().get_mut(&platform))
            && let Some(held) = kept.proven.as_ref().filter(|_| kept.is_unsaved)
        {
            files.save(platform, &held.endorsements)?;
            kept.is_unsaved = false;
        }
        Ok(())
    }

    /// The source's name, for messages.
    pub fn name(&self) -> String {
        self.source.name()
    }

    /// Collateral for this platform at `now` (unix seconds), unverified.
    pub async fn get(
        &self,
        platform: PlatformId,
        now: u64,
    ) -> Result<Arc<Endorsements>, CollateralError> {
        let (fallback, turn) = {
            let mut kept = self.kept();
            let kept = room(&mut kept, &self.floors, platform, now)?;
            // The caller whose turn it is could overwrite the answer with the saved copy.
            if kept.turn.try_lock().is_ok()
                && let Some(answer) = self.background_answer(platform, now)
            {
                kept.prefer(answer, now);
            }
            match kept.choose(now) {
                Choice::Use(endorsements) => return Ok(endorsements),
                Choice::Fail(why) => return Err(why),
                Choice::Fetch(fallback) => (fallback, kept.turn.clone()),
            }
        };
        let both = async {
            let turn = turn.lock().await;
            (turn, self.fetches.acquire().await)
        };
        let Ok(_turn) = tokio::time::timeout(TURN_MAX, both).await else {
            let after = TURN_MAX;
            let from = self.name();
            return fallback.ok_or(CollateralError::Busy { from, after });
        };
        // Another caller may have fetched it while this one waited.
        let choice = self.kept().get(&platform).map(|kept| kept.choose(now));
        match choice {
            Some(Choice::Use(endorsements)) => return Ok(endorsements),
            Some(Choice::Fail(why)) => return Err(why),
            Some(Choice::Fetch(_)) | None => {}
        }
        let judged = self.fetch(platform, now).await;
        let mut kept = self.kept();
        room(&mut kept, &self.floors, platform, now)?.take(judged, now)
    }

    /// The source's collateral, or else the saved copy.
    async fn fetch(&self, platform: PlatformId, now: u64) -> Result<Checked, CollateralError> {
        let check = |endorsements| self.check(endorsements, platform, now);
        let saved = match &self.saved {
            Some(files) => files.fetch(platform).await.and_then(check).ok(),
            None => None,
        };
        // Collateral that revokes every quote is never verified, and so never saved. The copy must not undo it.
        let is_current = |(copy, _): &&Checked| {
            let kept = self.kept();
            let candidate = kept.get(&platform).and_then(|it| it.candidate.as_ref());
            candidate.is_none_or(|held| *held.endorsements == *copy)
        };
        if let Some(copy) = saved.as_ref().filter(is_current) {
            self.background.start(&self.source, platform, &copy.0);
            let _ = tokio::time::timeout(SAVED_AFTER, self.background.finished(platform)).await;
            let answer = self.background_answer(platform, now);
            return Ok(answer.unwrap_or_else(|| copy.clone()));
        }
        let fetched = self.source.fetch(platform).await.and_then(check);
        fetched.or_else(|why| saved.ok_or(why))
    }

    fn background_answer(&self, platform: PlatformId, now: u64) -> Option<Checked> {
        let answer = self.background.take(platform)?;
        self.check(answer, platform, now).ok()
    }

    /// How often the source's answer has differed from a saved copy. When it rises, verdicts may be outdated.
    pub fn updates(&self) -> u64 {
        self.background.updates()
    }

    /// Waits for the fetch for which a saved copy stands in, if there is one.
    pub async fn await_source(&self, platform: PlatformId) {
        self.background.finished(platform).await;
    }

    /// Reports that an appraisal has verified this collateral's signatures, so its numbers and dates become the
    /// minimum. `evaluation_number` comes from the verdict.
    pub fn accepted(
        &self,
        platform: PlatformId,
        endorsements: &Endorsements,
        evaluation_number: u32,
    ) {
        self.floors
            .verified(platform, endorsements, evaluation_number);
        let mut kept = self.kept();
        let Ok(kept) = room(&mut kept, &self.floors, platform, 0) else {
            return;
        };
        if let Some(held) = kept
            .candidate
            .take_if(|held| *held.endorsements == *endorsements)
        {
            (kept.proven, kept.is_unsaved) = (Some(held), true);
        }
    }

    /// Checks that the collateral has not expired, and is no older than what was verified.
    fn check(
        &self,
        endorsements: Endorsements,
        platform: PlatformId,
        now: u64,
    ) -> Result<Checked, CollateralError> {
        let from = self.name();
        let facts = self.floors.admit(platform, &endorsements, &from)?;
        if now >= facts.until {
            return Err(CollateralError::Expired {
                from,
                until: facts.until,
                now,
            });
        }
        Ok((endorsements, facts))
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<PlatformId, Kept>> {
        // A panic cannot leave a partial value, so poisoning is ignored.
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The entry for this platform. A full cache evicts the least recently used platform that was never verified.
fn room<'a>(
    kept: &'a mut BTreeMap<PlatformId, Kept>,
    floors: &Floors,
    platform: PlatformId,
    now: u64,
) -> Result<&'a mut Kept, CollateralError> {
    if !kept.contains_key(&platform) && kept.len() >= PLATFORMS_MAX {
        let leaves = kept
            .iter()
            .filter(|(platform, _)| !floors.knows(**platform))
            .min_by_key(|(_, kept)| kept.asked)
            .map(|(platform, _)| *platform);
        let leaves = leaves.ok_or(CollateralError::TooManyPlatforms {
            limit: PLATFORMS_MAX,
        })?;
        kept.remove(&leaves);
    }
    let kept = kept.entry(platform).or_default();
    kept.asked = kept.asked.max(now);
    Ok(kept)
}

impl Kept {
    fn choose(&self, now: u64) -> Choice {
        let proven = self.proven.as_ref().filter(|held| now < held.facts.until);
        if let Some(held) = proven
            && !held.facts.is_ageing(now)
        {
            return Choice::Use(held.endorsements.clone());
        }
        let candidate = self
            .candidate
            .as_ref()
            .filter(|held| now < held.facts.until);
        if let Some(held) = candidate
            && (held.fetched..held.fetched.saturating_add(UNPROVEN_S)).contains(&now)
        {
            return Choice::Use(held.endorsements.clone());
        }
        let fallback = proven.or(candidate).map(|held| held.endorsements.clone());
        // If the clock was set back, `next_try` is far ahead and must not block fetching.
        if !(now < self.next_try && self.next_try - now <= RECHECK_S) {
            return Choice::Fetch(fallback);
        }
        match (fallback, &self.failure) {
            (Some(endorsements), _) => Choice::Use(endorsements),
            (None, Some(why)) => Choice::Fail(why.clone()),
            (None, None) => Choice::Fetch(None),
        }
    }

    /// Records a late answer of the source. It replaces the saved copy, which would otherwise be used until it ages.
    fn prefer(&mut self, answer: Checked, now: u64) {
        self.proven.take_if(|held| !held.facts.is_ageing(now));
        // Only a failed fetch gives an error.
        let _ = self.take(Ok(answer), now);
    }

    /// Records the outcome of a fetch, and returns the collateral to use.
    fn take(
        &mut self,
        judged: Result<Checked, CollateralError>,
        now: u64,
    ) -> Result<Arc<Endorsements>, CollateralError> {
        let held = [&self.proven, &self.candidate].into_iter().flatten();
        let fallback = held
            .filter(|held| now < held.facts.until)
            .map(|held| held.endorsements.clone())
            .next();
        match judged {
            Err(why) => {
                let pause = if fallback.is_some() {
                    RECHECK_S
                } else {
                    RETRY_S
                };
                self.next_try = now.saturating_add(pause);
                self.failure = Some(why.clone());
                fallback.ok_or(why)
            }
            Ok((endorsements, facts)) => {
                self.failure = None;
                let proven = self.proven.as_ref().filter(|held| now < held.facts.until);
                let pause = if proven.is_some() {
                    RECHECK_S
                } else {
                    UNPROVEN_S
                };
                self.next_try = now.saturating_add(pause);
                if let Some(same) = proven.filter(|held| *held.endorsements == endorsements) {
                    return Ok(same.endorsements.clone());
                }
                let endorsements = Arc::new(endorsements);
                self.candidate = Some(Held {
                    endorsements: endorsements.clone(),
                    facts,
                    fetched: now,
                });
                Ok(endorsements)
            }
        }
    }
}

#[cfg(test)]
mod tests;
