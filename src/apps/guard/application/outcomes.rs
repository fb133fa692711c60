//! Decides which services have come up and which have failed, so that `synod deploy` can judge an upgrade.

use super::container::{Container, Health, Life};
use super::jobs;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_api::types::ServiceOutcomes;
use synod_compose::Application;
use synod_compose::dependencies::{Condition, Dependencies, Dependency};

/// A service has come up once it has run for this long without a fault.
const STABLE: Duration = Duration::from_secs(10);
/// A service may crash for this long, for example while its database starts.
const FAULTS_MAX: Duration = Duration::from_secs(30);
/// The runner may repeat an awaited job that has failed, so even an exit is not final at once.
const EXITED_MAX: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct History {
    /// When it was first seen to run, or last had a fault.
    disturbed_at: Duration,
    /// The first fault since it was last stable.
    faulty_since: Option<Duration>,
}

pub(super) struct Outcomes<'a> {
    dependencies: &'a Dependencies,
    /// The services that are meant to end.
    jobs: BTreeSet<String>,
    history: BTreeMap<String, History>,
}

impl<'a> Outcomes<'a> {
    pub(super) fn new(application: &Application, dependencies: &'a Dependencies) -> Self {
        Self {
            dependencies,
            jobs: jobs::names(application, dependencies),
            history: BTreeMap::new(),
        }
    }

    /// Whether this service has a health check, and has ended although it is no job.
    fn has_quit(&self, container: &Container) -> bool {
        let is_job = self.jobs.contains(&container.service);
        container.life == Life::Completed && container.has_health_check && !is_job
    }

    /// Whether this is a job that has not succeeded, or a service that does not pass its health check.
    fn is_unconfirmed(&self, container: &Container) -> bool {
        let is_job = self.jobs.contains(&container.service);
        match container.life {
            Life::Completed => self.has_quit(container),
            Life::Running(Health::Passing) => is_job,
            Life::Running(Health::Starting | Health::Failing)
            | Life::Created
            | Life::Unstartable
            | Life::Failed(_)
            | Life::Restarting
            | Life::Interrupted => is_job || container.has_health_check,
        }
    }

    /// The services that cannot start, because they wait for one of `failed`, directly or through others.
    fn blocked(&self, containers: &[Container], failed: &BTreeSet<String>) -> BTreeSet<String> {
        let has_not_run = |name: &str| {
            let mut own = containers.iter().filter(|it| it.service == name);
            own.any(|it| matches!(it.life, Life::Unstartable | Life::Interrupted))
        };
        let mut blocked = BTreeSet::new();
        loop {
            let blocks = |it: &Dependency| {
                let needs_more = it.condition != Condition::Started || has_not_run(&it.service);
                let has_failed = failed.contains(&it.service) && needs_more;
                it.is_required && (has_failed || blocked.contains(&it.service))
            };
            let waiting = containers.iter().filter(|it| it.life == Life::Created);
            let mut new = waiting
                .map(|it| &it.service)
                .filter(|it| !blocked.contains(*it));
            match new.find(|it| self.dependencies.of(it).iter().any(blocks)) {
                Some(name) => blocked.insert(name.clone()),
                None => return blocked,
            };
        }
    }

    /// `now` stands still during a freeze.
    pub(super) fn observe(&mut self, containers: &[Container], now: Duration) -> ServiceOutcomes {
        let (mut failed, mut undecided) = (BTreeSet::new(), BTreeSet::new());
        for container in containers {
            let (name, has_quit) = (&container.service, self.has_quit(container));
            if container.life == Life::Completed && !has_quit {
                continue;
            }
            if container.life == Life::Created {
                undecided.extend(self.jobs.get(name).cloned());
                continue;
            }
            let history = self.history.entry(name.clone()).or_insert(History {
                disturbed_at: now,
                faulty_since: None,
            });
            if has_quit || container.fault().is_some() {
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
        let unconfirmed = containers.iter().filter(|it| self.is_unconfirmed(it));
        let unconfirmed = BTreeSet::from_iter(unconfirmed.map(|it| it.service.clone()));
        // A caller would otherwise wait for these without end.
        failed.extend(&self.blocked(containers, &failed) & &unconfirmed);
        ServiceOutcomes {
            undecided: Vec::from_iter(&undecided - &failed),
            failed: Vec::from_iter(failed),
            unconfirmed: Vec::from_iter(unconfirmed),
            ..ServiceOutcomes::default()
        }
    }
}

#[test]
fn a_job_must_end_and_a_service_may_crash_for_a_while() {
    use super::container::Health::Passing;
    use Life::*;

    let mut outcomes = Outcomes {
        dependencies: &Dependencies::read(&synod_compose::Yaml::Null),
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

#[test]
fn a_health_check_must_pass_and_fails_with_the_service_that_it_waits_for() {
    use Health::*;
    use Life::*;

    let text = "services:
  db:
  plain: {depends_on: {db: {condition: service_healthy}}}
  checked: {depends_on: [plain]}";
    let application = Application::parse(text).unwrap();
    let dependencies = Dependencies::read(&application.file);
    let mut outcomes = Outcomes::new(&application, &dependencies);
    for (time_s, db, others, failed, unconfirmed) in [
        (0, Running(Starting), Created, "", "checked db"),
        (60, Running(Failing), Created, "", "checked db"),
        (90, Running(Failing), Created, "checked db", "checked db"),
        (110, Running(Passing), Running(Starting), "", "checked"),
        (111, Running(Passing), Running(Passing), "", ""),
        (120, Running(Passing), Completed, "", "checked"),
        (150, Running(Passing), Completed, "checked", "checked"),
    ] {
        let containers =
            [("db", db), ("plain", others), ("checked", others)].map(|(name, life)| Container {
                has_health_check: name != "plain",
                ..Container::example(name, life, &[])
            });
        let found = outcomes.observe(&containers, Duration::from_secs(time_s));
        let found = [found.failed.join(" "), found.unconfirmed.join(" ")];
        assert_eq!(found, [failed, unconfirmed], "at {time_s} s");
    }
}
