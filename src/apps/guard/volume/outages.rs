//! Tracks which requests to the bucket are stuck, and which packs it does not deliver.

use crate::lock;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use synod_volume::PackId;

/// A request that fails is stuck after this time.
const FAILING_MAX: Duration = Duration::from_secs(10);
/// A request without any answer is stuck after this time.
pub(super) const SILENT_MAX: Duration = Duration::from_secs(30);
/// Concurrent reads of one pack, so that a pack without answers cannot take all of the mount's threads.
const READS_MAX: usize = 32;
/// The time between two reads of a pack that fails, however many programs wait for it.
const READ_PAUSE: Duration = Duration::from_millis(200);
/// How long a pack's last failure is remembered.
const MEMORY: Duration = Duration::from_secs(60);
/// How long skipped packs stay skipped after the last of them. Giving up on one can delay a checkpoint by a minute.
const SKIP_DURATION: Duration = Duration::from_secs(300);

/// Why the bucket has not delivered a pack.
#[derive(Clone)]
pub(super) enum Fault {
    Missing,
    Refused(String),
    Silent,
}

#[derive(Default)]
pub(super) struct Outages {
    /// The start and the last error of each open request, oldest first.
    requests: Mutex<BTreeMap<u64, (Instant, Option<String>)>>,
    packs: Mutex<BTreeMap<PackId, Reads>>,
    /// When starts, checkpoints, the scrub and exports have last given up on each pack.
    skipped: Mutex<BTreeMap<PackId, Instant>>,
}

#[derive(Default)]
struct Reads {
    open: usize,
    failure: Option<(Instant, Fault)>,
}

/// A request with all its repetitions. It is open until it is dropped.
pub(super) struct Request<'a>(&'a Outages, u64);

impl Request<'_> {
    pub(super) fn failed(&self, why: &std::io::Error) {
        if let Some((_, error)) = lock(&self.0.requests).get_mut(&self.1) {
            *error = Some(quote(why));
        }
    }
}

impl Drop for Request<'_> {
    fn drop(&mut self) {
        lock(&self.0.requests).remove(&self.1);
    }
}

/// An error's text for the health port. The bucket chooses it, so it must not pass for a line that the owner can sign.
pub(super) fn quote(why: &std::io::Error) -> String {
    why.to_string().replace("approval:", "")
}

impl Outages {
    pub(super) fn begin(&self) -> Request<'_> {
        let mut requests = lock(&self.requests);
        let id = requests.last_key_value().map_or(0, |(last, _)| last + 1);
        requests.insert(id, (Instant::now(), None));
        Request(self, id)
    }

    /// The age and the error of the oldest stuck request.
    pub(super) fn stuck(&self) -> Option<(Duration, String)> {
        lock(&self.requests).values().find_map(|(started, error)| {
            let (limit, why) = match error {
                Some(why) => (FAILING_MAX, why.as_str()),
                None => (SILENT_MAX, "it does not answer"),
            };
            (started.elapsed() >= limit).then(|| (started.elapsed(), why.to_owned()))
        })
    }

    /// Whether a stuck request has had an error. Silence alone may concern only one pack.
    pub(super) fn is_failing(&self) -> bool {
        lock(&self.requests)
            .values()
            .any(|(started, error)| error.is_some() && started.elapsed() >= FAILING_MAX)
    }

    pub(super) fn warning(&self) -> Option<String> {
        let (age, why) = self.stuck()?;
        Some(format!(
            "warning: the bucket has been stuck for {} s: {why}",
            age.as_secs()
        ))
    }

    /// Returns whether a program's read may ask for the pack now. If so, [`Self::end_read`] must follow.
    pub(super) fn begin_read(&self, pack: PackId) -> bool {
        let mut packs = lock(&self.packs);
        let reads = packs.entry(pack).or_default();
        let may_begin = match &reads.failure {
            Some((at, _)) => reads.open == 0 && at.elapsed() >= READ_PAUSE,
            None => reads.open < READS_MAX,
        };
        reads.open += usize::from(may_begin);
        may_begin
    }

    pub(super) fn end_read(&self, pack: PackId, fault: Option<Fault>) {
        if fault.is_none() {
            lock(&self.skipped).remove(&pack);
        }
        let mut packs = lock(&self.packs);
        let reads = packs.get_mut(&pack).expect("an open read keeps its entry");
        reads.open -= 1;
        reads.failure = fault.map(|it| (Instant::now(), it));
        packs.retain(|_, it| {
            it.open > 0
                || it
                    .failure
                    .as_ref()
                    .is_some_and(|(at, _)| at.elapsed() < MEMORY)
        });
    }

    /// `None` if the bucket has delivered bytes, which may be wrong.
    pub(super) fn fault(&self, pack: PackId) -> Option<Fault> {
        let packs = lock(&self.packs);
        let reads = packs.get(&pack)?;
        let failure = reads.failure.as_ref().map(|(_, fault)| fault.clone());
        failure.or((reads.open >= READS_MAX).then_some(Fault::Silent))
    }

    pub(super) fn skip(&self, pack: PackId) {
        lock(&self.skipped).insert(pack, Instant::now());
    }

    pub(super) fn forget_skipped(&self) {
        lock(&self.skipped).clear();
    }

    pub(super) fn is_skipped(&self, pack: PackId) -> bool {
        let mut skipped = lock(&self.skipped);
        if skipped.values().all(|at| at.elapsed() >= SKIP_DURATION) {
            skipped.clear();
        }
        skipped.contains_key(&pack)
    }
}
