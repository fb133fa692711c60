//! Decides which services have come up and which have failed, so that `synod deploy` can judge an upgrade.

use super::container::{Container, Life};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_api::types::ServiceOutcomes;
use synod_compose::Application;
use synod_compose::dependencies::{Condition, Dependencies};

/// A service has come up once it has run for this long without a fault.
const STABLE: Duration = Duration::from_secs(10);
/// A service may crash for this long, for example while its database starts.
const FAULTS_MAX: Duration = Duration::from_secs(30);
/// The runner repeats an awaited job that has failed, so even an exit is not final at once.
const EXITED_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct History {
    /// When it was first seen to run, or last had a fault.
    disturbed_at: Duration,
    /// The first fault since it was last stable.
    faulty_since: Option<Duration>,
}

pub(super) struct Outcomes {
    /// The services that are meant to end.
    jobs: BTreeSet<String>,
    history: BTreeMap<String, History>,
}

impl Outcomes {
    pub(super) fn new(application: &Application, dependencies: &Dependencies) -> Self {
        let all = dependencies.services().flat_map(|it| dependencies.of(it));
        let awaited = all.filter(|it| it.condition == Condition::Completed);
        let declared = application.settings.jobs.iter().cloned();
        Self {
            jobs: awaited
                .map(|it| it.service.clone())
                .chain(declared)
                .collect(),
            history: BTreeMap::new(),
        }
    }

    /// `now` stands still during a freeze.
    pub(super) fn observe(&mut self, containers: &[Container], now: Duration) -> ServiceOutcomes {
        let (mut failed, mut undecided) = (BTreeSet::new(), BTreeSet::new());
        for container in containers.iter().filter(|it| it.life != Life::Completed) {
            let name = &container.service;
            if container.life == Life::Created {
                undecided.extend(self.jobs.get(name).cloned());
                continue;
            }
            let history = self.history.entry(name.clone()).or_insert(History {
                disturbed_at: now,
                faulty_since: None,
            });
            if container.fault().is_some() {
                history.disturbed_at = now;
                history.faulty_since.get_or_insert(now);
            }
            let is_stable = now >= history.disturbed_at + STABLE;
            history.faulty_since.take_if(|_| is_stable);
            let limit = match container.life {
                Life::Failed(_) => EXITED_MAX,
                _ => FAULTS_MAX,
            };
            if history
                .faulty_since
                .is_some_and(|it| history.disturbed_at >= it + limit)
            {
                failed.insert(name.clone());
            } else if !is_stable || self.jobs.contains(name) {
                undecided.insert(name.clone());
            }
        }
        // A job that has not begun may be waiting for a failed service.
        let has_begun = |name: &String| self.history.contains_key(name);
        undecided.retain(|it| failed.is_empty() || has_begun(it));
        ServiceOutcomes {
            failed: Vec::from_iter(failed),
            undecided: Vec::from_iter(undecided),
            ..ServiceOutcomes::default()
        }
    }
}

#[test]
fn a_job_must_end_and_a_service_may_crash_for_a_while() {
    use super::container::Health::Passing;
    use Life::*;

    let mut outcomes = Outcomes {
        jobs: ["job".to_owned()].into(),
        history: BTreeMap::new(),
    };
    for (time_s, job, worker, failed, undecided) in [
        (0, Created, Running(Passing), "", "job worker"),
        (10, Running(Passing), Running(Passing), "", "job"),
        (25, Running(Passing), Restarting, "", "job worker"),
        (35, Completed, Running(Passing), "", ""),
        (40, Completed, Restarting, "", "worker"),
        (65, Completed, Restarting, "", "worker"),
        (70, Completed, Restarting, "worker", ""),
        (71, Failed(1), Running(Passing), "worker", "job"),
        (81, Failed(1), Running(Passing), "job", ""),
    ] {
        let containers = [("job", job), ("worker", worker)]
            .map(|(name, life)| Container::example(name, life, &[]));
        let found = outcomes.observe(&containers, Duration::from_secs(time_s));
        let found = [found.failed.join(" "), found.undecided.join(" ")];
        assert_eq!(found, [failed, undecided], "at {time_s} s");
    }
}
