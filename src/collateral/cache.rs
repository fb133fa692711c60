//! Collateral per platform: asked for once, kept while it counts, renewed before it ends.
//!
//! Rule: what a source gives is handed out only if the floors admit it (`floors.rs`: nothing older than what this process has
//! verified), and raises them only when a caller has verified it. What was never verified is asked for anew soon, so a liar that became honest is believed again; what was
//! verified stays until its end if the source fails. Platforms are named by strangers (they are in quotes): their number
//! is bounded, and so is the number of requests at one time.

use crate::file::Files;
use crate::floors::{Floors, PLATFORMS_MAX};
use crate::{CollateralError, Facts, Source};
use std::{
    collections::BTreeMap,
    path::Path,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use synod_attest::{Endorsements, PlatformId};
use tokio::sync::{Mutex as Turn, Semaphore};

/// Requests at one time.
const FETCHES_MAX: usize = 4;
/// How long somebody waits for his turn.
const TURN_MAX: Duration = Duration::from_secs(15);
/// After a failure with nothing to hand out, the source is left alone for this long, in seconds.
const RETRY_S: u64 = 10;
/// How long what nobody has verified is handed out before it is asked for anew, in seconds.
const UNPROVEN_S: u64 = 60;
/// How often a source is asked for something newer while the old one counts, in seconds.
const RECHECK_S: u64 = 600;

/// Collateral of one source, by platform.
pub struct Cache {
    source: Box<dyn Source>,
    saved: Option<Files>,
    floors: Arc<Floors>,
    /// At most [`PLATFORMS_MAX`]; those that were never verified leave first.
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
    /// Fetched, and not verified by anybody yet.
    candidate: Option<Held>,
    next_try: u64,
    failure: Option<CollateralError>,
    asked: u64,
    turn: Arc<Turn<()>>,
}

enum Choice {
    Use(Arc<Endorsements>),
    /// Ask the source; if it fails, there may be this.
    Fetch(Option<Arc<Endorsements>>),
    Fail(CollateralError),
}

impl Cache {
    /// Empty; hands out nothing older than these say, and raises them.
    pub fn new(source: Box<dyn Source>, floors: Arc<Floors>) -> Self {
        Self {
            source,
            saved: None,
            floors,
            kept: Mutex::default(),
            fetches: Semaphore::new(FETCHES_MAX),
        }
    }

    /// Falls back on what [`Self::save`] has written to `dir` when the source fails. It is checked like any other.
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

    /// For messages: where it comes from.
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
        // who waited may find it done
        let choice = self.kept().get(&platform).map(|kept| kept.choose(now));
        match choice {
            Some(Choice::Use(endorsements)) => return Ok(endorsements),
            Some(Choice::Fail(why)) => return Err(why),
            Some(Choice::Fetch(_)) | None => {}
        }
        let check = |endorsements: Endorsements| {
            let facts = self.judge(&endorsements, platform, now)?;
            Ok((endorsements, facts))
        };
        let mut judged = self.source.fetch(platform).await.and_then(check);
        if let Some(saved) = self.saved.as_ref().filter(|_| judged.is_err()) {
            judged = saved.fetch(platform).await.and_then(check).or(judged);
        }
        let mut kept = self.kept();
        room(&mut kept, &self.floors, platform, now)?.take(judged, now)
    }

    /// An appraisal with this collateral showed that its signatures hold: its numbers and dates are the least that
    /// counts from now on. `evaluation_number` is the verdict's.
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

    /// Neither over, nor older than what was verified.
    fn judge(
        &self,
        endorsements: &Endorsements,
        platform: PlatformId,
        now: u64,
    ) -> Result<Facts, CollateralError> {
        let from = self.name();
        let facts = self.floors.admit(platform, endorsements, &from)?;
        if now >= facts.until {
            return Err(CollateralError::Expired {
                from,
                until: facts.until,
                now,
            });
        }
        Ok(facts)
    }

    fn kept(&self) -> MutexGuard<'_, BTreeMap<PlatformId, Kept>> {
        // what panicked elsewhere left whole values behind
        self.kept.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The place for this platform; who was never verified makes room, the one that was asked for longest ago first.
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
        // a clock that was set back must not silence the source
        if !(now < self.next_try && self.next_try - now <= RECHECK_S) {
            return Choice::Fetch(fallback);
        }
        match (fallback, &self.failure) {
            (Some(endorsements), _) => Choice::Use(endorsements),
            (None, Some(why)) => Choice::Fail(why.clone()),
            (None, None) => Choice::Fetch(None),
        }
    }

    /// Upon an answer of the source.
    fn take(
        &mut self,
        judged: Result<(Endorsements, Facts), CollateralError>,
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
