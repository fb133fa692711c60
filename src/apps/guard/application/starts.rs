//! Decides when each service starts. One `compose up` would end at the first failure, and leave unrelated services
//! unstarted, so the runner starts each service by itself.

use super::container::{Container, Health, Life};
use super::jobs::Jobs;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_compose::dependencies::{Condition, Dependencies, Dependency};

const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    /// The first start is under way.
    Pending,
    Started,
    Refused,
}

/// The last start of a service.
struct Attempt {
    /// While a start is repeated, that of the one before.
    outcome: Outcome,
    is_running: bool,
    /// How long the next one waits.
    pause: Duration,
    ended_at: Duration,
}

pub(super) struct Starts<'a> {
    dependencies: &'a Dependencies,
    attempts: BTreeMap<String, Attempt>,
}

impl<'a> Starts<'a> {
    pub(super) fn new(dependencies: &'a Dependencies) -> Self {
        Self {
            dependencies,
            attempts: BTreeMap::new(),
        }
    }

    /// Records the end of a start that [`Self::take_due`] has asked for.
    pub(super) fn ended(&mut self, service: &str, has_started: bool, now: Duration) {
        let attempt = self.attempts.get_mut(service).expect("it was due");
        (attempt.is_running, attempt.ended_at) = (false, now);
        attempt.outcome = match has_started {
            true => Outcome::Started,
            false => Outcome::Refused,
        };
    }

    fn outcome(&self, service: &str) -> Option<Outcome> {
        Some(self.attempts.get(service)?.outcome)
    }

    /// Corrects the state of a container whose start has not succeeded. It may be left from a database's first start.
    pub(super) fn correct(&self, container: &mut Container, jobs: &Jobs) {
        match self.outcome(&container.service) {
            None if !jobs.may_start(&container.service) => container.life = Life::Interrupted,
            None | Some(Outcome::Pending) => container.life = Life::Created,
            Some(Outcome::Refused) if !matches!(container.life, Life::Running(_)) => {
                container.life = Life::Unstartable;
            }
            Some(Outcome::Started | Outcome::Refused) => {}
        }
    }

    /// Returns the services to start now. A service starts again if it could not be started, or if it has ended and
    /// another still waits for it. `admit` is asked last, and can hold a start back.
    pub(super) fn take_due(
        &mut self,
        containers: &[Container],
        now: Duration,
        mut admit: impl FnMut(&str) -> bool,
    ) -> Vec<&'a str> {
        let is_due = |service: &&str| match self.attempts.get(*service) {
            None => (self.dependencies.of(service).iter()).all(|it| {
                self.is_met(it, containers)
                    || !it.is_required && self.is_lost(&it.service, containers)
            }),
            Some(it) if it.is_running || now < it.ended_at + it.pause => false,
            Some(_) => self.wants_repetition(service, containers),
        };
        let due = self.dependencies.services().filter(is_due);
        let due = Vec::from_iter(due.filter(|it| admit(it)));
        for service in &due {
            let last = self.attempts.get(*service);
            let attempt = Attempt {
                outcome: last.map_or(Outcome::Pending, |it| it.outcome),
                is_running: true,
                pause: last.map_or(PAUSE_MIN, |it| PAUSE_MAX.min(2 * it.pause)),
                ended_at: now,
            };
            self.attempts.insert((*service).to_owned(), attempt);
        }
        due
    }

    fn wants_repetition(&self, service: &str, containers: &[Container]) -> bool {
        match self.outcome(service) {
            None | Some(Outcome::Pending) => false,
            Some(Outcome::Refused) => true,
            Some(Outcome::Started) => self.has_ended_too_early(service, containers),
        }
    }

    /// The jobs that have not succeeded, and that only the owner can start again.
    pub(super) fn failed_jobs(&self, containers: &[Container], jobs: &Jobs) -> Vec<String> {
        let has_failed = |job: &&str| {
            let mut own = containers.iter().filter(|it| it.service == *job);
            let is_starting = self.attempts.get(*job).is_some_and(|it| it.is_running);
            let is_repeated = jobs.may_start(job) && self.wants_repetition(job, containers);
            own.any(|it| {
                matches!(
                    it.life,
                    Life::Failed(_) | Life::Unstartable | Life::Interrupted
                )
            }) && !is_starting
                && !is_repeated
        };
        jobs.names().filter(has_failed).map(str::to_owned).collect()
    }

    /// Makes a job that has ended wait for its turn again.
    pub(super) fn forget(&mut self, job: &str) {
        self.attempts.remove(job);
    }

    fn is_met(&self, dependency: &Dependency, containers: &[Container]) -> bool {
        let mut own = containers
            .iter()
            .filter(|it| it.service == dependency.service);
        self.outcome(&dependency.service) == Some(Outcome::Started)
            && own.all(|it| match dependency.condition {
                Condition::Started => true,
                Condition::Healthy => it.life == Life::Running(Health::Passing),
                Condition::Completed => it.life == Life::Completed,
            })
    }

    /// Whether this service has failed, or cannot start because another has.
    fn is_lost(&self, service: &str, containers: &[Container]) -> bool {
        let closure = self.dependencies.closure(service);
        let is_involved = |it: &&Container| match self.outcome(service) {
            None => closure.contains(it.service.as_str()),
            Some(_) => it.service == service,
        };
        (containers.iter().filter(is_involved)).any(|it| it.fault().is_some())
    }

    fn has_ended_too_early(&self, service: &str, containers: &[Container]) -> bool {
        let has_ended = |it: &Container| {
            it.service == service && matches!(it.life, Life::Completed | Life::Failed(_))
        };
        let waiting = (self.dependencies.services()).filter(|it| self.outcome(it).is_none());
        let mut awaited = waiting.flat_map(|it| self.dependencies.of(it));
        containers.iter().any(has_ended)
            && awaited
                .any(|it| it.service == service && it.is_required && !self.is_met(it, containers))
    }
}

#[test]
fn a_failure_holds_up_only_the_services_that_wait_for_it() {
    let text = "services:
  db:
  migration: {depends_on: {db: {condition: service_healthy}}}
  web: {depends_on: {migration: {condition: service_completed_successfully}}}
  report: {depends_on: {seed: {condition: service_completed_successfully, required: false}}}
  seed:";
    let dependencies = Dependencies::read(&synod_compose::Yaml::parse(text).unwrap());
    let mut starts = Starts::new(&dependencies);
    let (starting, passing) = (
        Life::Running(Health::Starting),
        Life::Running(Health::Passing),
    );
    let (waiting, failed) = (Life::Created, Life::Failed(1));
    // The second, the states of the database, the migration and the seed, and what starts.
    for (second, db, migration, seed, expected) in [
        (0, waiting, waiting, waiting, &["db", "seed"][..]),
        (1, starting, waiting, passing, &[]),
        (2, starting, waiting, failed, &["report"]),
        (3, passing, waiting, failed, &["migration"]),
        (4, passing, failed, failed, &["migration"]),
        (5, passing, failed, failed, &[]),
        (6, passing, failed, failed, &["migration"]),
        (7, passing, Life::Completed, failed, &["web"]),
        (999, failed, Life::Completed, failed, &[]),
    ] {
        let containers = [("db", db), ("migration", migration), ("seed", seed)]
            .map(|(service, life)| Container::example(service, life, &[]));
        let now = Duration::from_secs(second);
        let due = starts.take_due(&containers, now, |_| true);
        assert_eq!(due, expected, "at {second} s");
        due.iter().for_each(|it| starts.ended(it, true, now));
    }
}
