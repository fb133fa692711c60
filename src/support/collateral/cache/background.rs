//! Fetches that go on while a saved copy is in use. Only verified platforms have such a copy, which bounds them.

use crate::Source;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use synod_attest::{Endorsements, PlatformId};

#[derive(Default)]
pub(super) struct Background(Mutex<State>);

#[derive(Default)]
struct State {
    /// Each is locked while its platform is fetched.
    fetching: BTreeMap<PlatformId, Arc<tokio::sync::Mutex<()>>>,
    /// The unchecked answers that differ from the saved copy.
    answers: BTreeMap<PlatformId, Endorsements>,
    updates: u64,
}

impl Background {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a fetch, unless one is running.
    pub(super) fn start(
        self: &Arc<Self>,
        source: &Arc<dyn Source>,
        platform: PlatformId,
        saved: &Endorsements,
    ) {
        let fetching = Arc::clone(self.state().fetching.entry(platform).or_default());
        let Ok(fetching) = fetching.try_lock_owned() else {
            return;
        };
        let (this, source, saved) = (Arc::clone(self), Arc::clone(source), saved.clone());
        tokio::spawn(async move {
            if let Ok(answer) = source.fetch(platform).await
                && answer != saved
            {
                let mut state = this.state();
                state.answers.insert(platform, answer);
                state.updates += 1;
            }
            drop(fetching);
        });
    }

    pub(super) async fn finished(&self, platform: PlatformId) {
        let fetching = self.state().fetching.get(&platform).cloned();
        if let Some(fetching) = fetching {
            drop(fetching.lock().await);
        }
    }

    pub(super) fn take(&self, platform: PlatformId) -> Option<Endorsements> {
        self.state().answers.remove(&platform)
    }

    pub(super) fn updates(&self) -> u64 {
        self.state().updates
    }
}
