//! Decides from the containers' states which ports are open, whether the application is healthy, and when this copy
//! gives up.
//!
//! Only the *fronts* decide that: the services that publish a port, each together with those on which it depends. A
//! failure of any other service is a condition. In an application without ports, every service is a front.

use super::container::{Container, Health, Life};
use super::outcomes::Outcomes;
use super::report::Report;
use crate::copy::status::Readiness;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use synod_api::types::ServiceOutcomes;
use synod_compose::dependencies::Dependencies;
use synod_compose::{Application, Port};

pub(super) const STARTING: &str = "starting the services";
/// After no front has worked for this long, a standby gets its chance.
const FAILURE_MAX: Duration = Duration::from_secs(180);
/// For this long after its start, a service may not listen yet, and PostgreSQL may not have written its status.
const EARLY: Duration = Duration::from_secs(30);
/// A service that has not listened for this long fails an upgrade. It may migrate its data first.
const SILENT_MAX: Duration = Duration::from_secs(300);

/// What PostgreSQL's lock file says. The server listens during its crash recovery, but refuses every login.
#[derive(Clone, Copy)]
pub(super) enum Postmaster {
    /// The file is missing or unreadable.
    NoFile,
    /// The server adds the status just after it begins to listen. Versions before 10 never do.
    NoStatus,
    Starting,
    Started,
}

/// By service.
pub(super) type Postmasters = BTreeMap<String, Postmaster>;

impl Postmaster {
    pub(super) const FILE: &str = "postmaster.pid";

    /// The status is the eighth line (`LOCK_FILE_LINE_PM_STATUS` in PostgreSQL's `pidfile.h`).
    pub(super) fn of(text: Option<&str>) -> Self {
        match text.map(|it| it.lines().nth(7)) {
            None => Self::NoFile,
            Some(None) => Self::NoStatus,
            Some(Some("starting")) => Self::Starting,
            Some(Some(_)) => Self::Started,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum FirstStart {
    Running,
    Complete,
    /// The image would take its half-made files for a database.
    Interrupted,
}

pub(super) fn first_start(service: &str, containers: &[Container]) -> FirstStart {
    match containers.iter().find(|it| it.service == service) {
        Some(it) if it.has_restarted || !matches!(it.life, Life::Running(_)) => {
            FirstStart::Interrupted
        }
        Some(it) if it.listening.is_empty() => FirstStart::Running,
        // A service with no replica has nothing to wait for.
        Some(_) | None => FirstStart::Complete,
    }
}

pub(super) struct Observation<'a> {
    /// It stands still during a freeze.
    pub now: Duration,
    /// `None` if the engine has not answered.
    pub containers: Option<&'a [Container]>,
    pub postmasters: Postmasters,
    /// The public ports through which a connection reaches the service.
    pub reached: BTreeSet<u16>,
}

/// How a front is, with the reason. The last of these variants that any front has decides the readiness.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum State {
    /// It is a job, and has ended.
    Idle,
    Works,
    /// It has never listened. A file may publish ports that a service does not use.
    Silent(String),
    Starting(String),
    /// Nothing counts as a failure meanwhile, because a standby would only repeat the recovery.
    Recovering(String),
    Failed(String),
}

struct Front<'a> {
    service: &'a str,
    /// It and all on which it depends.
    members: BTreeSet<&'a str>,
    ports: Vec<&'a Port>,
    /// Every member's health check has had its first result, and no database was starting then.
    has_started: bool,
    /// The public ports that have been open.
    expected: BTreeSet<u16>,
    open: BTreeSet<u16>,
}

/// What earlier observations have shown about the services.
#[derive(Default)]
struct History {
    /// When each first ran.
    started_at: BTreeMap<String, Duration>,
    /// Those that have listened, and the databases. Any other that has ended is taken for a job.
    servers: BTreeSet<String>,
}

impl History {
    fn is_early(&self, service: &str, now: Duration) -> bool {
        self.started_at
            .get(service)
            .is_none_or(|it| now < *it + EARLY)
    }

    fn is_ended_job(&self, container: &Container) -> bool {
        matches!(
            container.life,
            Life::Completed | Life::Failed(_) | Life::Interrupted
        ) && !self.servers.contains(&container.service)
    }
}

impl Front<'_> {
    /// Whether this container runs a PostgreSQL server that takes no logins yet.
    fn is_recovering(
        &self,
        container: &Container,
        seen: &Observation<'_>,
        history: &History,
    ) -> bool {
        let is_early = !self.has_started && history.is_early(&container.service, seen.now);
        matches!(container.life, Life::Running(_))
            && match seen.postmasters.get(&container.service) {
                Some(Postmaster::NoFile) => is_early && container.listening.is_empty(),
                Some(Postmaster::NoStatus) => is_early,
                Some(Postmaster::Starting) => true,
                Some(Postmaster::Started) | None => false,
            }
    }

    fn observe(&mut self, seen: &Observation<'_>, history: &History) -> State {
        let all = seen.containers.unwrap_or_default().iter();
        let members = Vec::from_iter(all.filter(|it| self.members.contains(it.service.as_str())));
        let (recovering, others): (Vec<&Container>, Vec<&Container>) =
            (members.iter()).partition(|it| self.is_recovering(it, seen, history));
        let own = Vec::from_iter(others.iter().filter(|it| it.service == self.service));
        let waits = own.iter().any(|it| {
            matches!(
                it.life,
                Life::Created | Life::Unstartable | Life::Interrupted
            )
        });
        let checked = members
            .iter()
            .find(|it| it.life == Life::Running(Health::Starting));
        self.has_started |= !waits && checked.is_none() && recovering.is_empty();
        let listens = |port: &&&Port| {
            self.has_started && own.iter().any(|it| it.listening.contains(&port.target))
        };
        self.open = self
            .ports
            .iter()
            .filter(listens)
            .map(|it| it.public)
            .collect();
        self.expected.extend(&self.open);
        if let Some(it) = recovering.first() {
            return State::Recovering(format!("waiting until {} accepts logins", it.service));
        }
        if self.ports.is_empty() && own.iter().all(|it| history.is_ended_job(it)) {
            return State::Idle;
        }
        // A job on which the service has not waited does not keep it from working.
        let matters =
            |it: &&&Container| waits || it.service == self.service || !history.is_ended_job(it);
        match (
            members.iter().filter(matters).find_map(|it| it.fault()),
            checked,
        ) {
            (Some(fault), _) => State::Failed(fault),
            (None, Some(it)) if self.has_started => {
                State::Failed(format!("{} is starting", it.service))
            }
            (None, Some(it)) => {
                State::Starting(format!("waiting for the health check of {}", it.service))
            }
            (None, None) if waits => State::Starting(STARTING.to_owned()),
            (None, None) => self.state_of_ports(seen, history),
        }
    }

    fn state_of_ports(&self, seen: &Observation<'_>, history: &History) -> State {
        let silent =
            |port: &Port| format!("{} does not listen on port {}", port.service, port.target);
        for port in self
            .ports
            .iter()
            .filter(|it| self.expected.contains(&it.public))
        {
            if !self.open.contains(&port.public) {
                return State::Failed(silent(port));
            }
            if !seen.reached.contains(&port.public) {
                return State::Failed(format!(
                    "a connection to port {} does not reach {}. Check its networks, and the address on which it listens",
                    port.public, port.service
                ));
            }
        }
        match self.ports.first().filter(|_| self.open.is_empty()) {
            Some(port) if history.is_early(self.service, seen.now) => State::Starting(silent(port)),
            Some(port) => State::Silent(silent(port)),
            None => State::Works,
        }
    }
}

/// Follows an application from the creation of its containers.
pub(super) struct Watch<'a> {
    fronts: Vec<Front<'a>>,
    history: History,
    outcomes: Outcomes<'a>,
    last_at: Duration,
    has_worked: bool,
    /// For how long fronts have failed while none has worked.
    failed_for: Duration,
}

impl<'a> Watch<'a> {
    pub(super) fn new(application: &'a Application, dependencies: &'a Dependencies) -> Self {
        let front = |service| Front {
            service,
            members: dependencies.closure(service),
            ports: application
                .ports
                .iter()
                .filter(|it| it.service == service)
                .collect(),
            has_started: false,
            expected: BTreeSet::new(),
            open: BTreeSet::new(),
        };
        let all = dependencies.services().map(front);
        Self {
            fronts: all
                .filter(|it| application.ports.is_empty() || !it.ports.is_empty())
                .collect(),
            history: History {
                servers: application
                    .databases
                    .iter()
                    .map(|it| it.service.clone())
                    .collect(),
                ..History::default()
            },
            outcomes: Outcomes::new(application, dependencies),
            last_at: Duration::ZERO,
            has_worked: false,
            failed_for: Duration::ZERO,
        }
    }

    pub(super) fn observe(&mut self, seen: &Observation<'_>) -> Report {
        let containers = seen.containers.unwrap_or_default();
        for it in containers.iter().filter(|it| it.life != Life::Created) {
            let History {
                started_at,
                servers,
            } = &mut self.history;
            started_at.entry(it.service.clone()).or_insert(seen.now);
            servers.extend((!it.listening.is_empty()).then(|| it.service.clone()));
        }
        let mut states = match containers {
            // The services may still work, so their ports stay open.
            [] => vec![State::Failed(
                "the private engine lists no containers".to_owned(),
            )],
            _ => Vec::from_iter(
                self.fronts
                    .iter_mut()
                    .map(|it| it.observe(seen, &self.history)),
            ),
        };
        let unreachable = self.unreachable(&states, seen.now);
        states.sort();
        let (works, elapsed) = (states.contains(&State::Works), seen.now - self.last_at);
        let has_failed = match states.last() {
            Some(State::Idle) => containers.iter().any(|it| it.fault().is_some()),
            worst => matches!(worst, Some(State::Failed(_))),
        };
        self.last_at = seen.now;
        self.has_worked |= works;
        if works {
            self.failed_for = Duration::ZERO;
        } else if has_failed && !states.iter().any(|it| matches!(it, State::Recovering(_))) {
            self.failed_for += elapsed;
        }
        let ports = BTreeSet::from_iter(self.fronts.iter().flat_map(|it| it.open.iter().copied()));
        let mut conditions = BTreeSet::from_iter(containers.iter().filter_map(Container::fault));
        for state in &states {
            if let State::Silent(reason) | State::Failed(reason) = state {
                conditions.insert(reason.clone());
            }
        }
        let readiness = match states.pop().unwrap_or(State::Idle) {
            State::Works => Readiness::Up,
            State::Silent(_) if works => Readiness::Up,
            State::Idle => conditions
                .pop_first()
                .map_or(Readiness::Up, Readiness::Unhealthy),
            State::Failed(reason) if self.has_worked || !ports.is_empty() => {
                Readiness::Unhealthy(reason)
            }
            State::Failed(reason)
            | State::Silent(reason)
            | State::Starting(reason)
            | State::Recovering(reason) => Readiness::Starting(reason),
        };
        if let Readiness::Starting(reason) | Readiness::Unhealthy(reason) = &readiness {
            conditions.remove(reason);
        }
        Report {
            readiness,
            ports,
            conditions: Vec::from_iter(conditions),
            services: ServiceOutcomes {
                unreachable,
                ..self.outcomes.observe(containers, seen.now)
            },
        }
    }

    /// `states` are in the order of the fronts.
    fn unreachable(&self, states: &[State], now: Duration) -> Vec<String> {
        let is_late = |name: &str| {
            self.history
                .started_at
                .get(name)
                .is_some_and(|it| now >= *it + SILENT_MAX)
        };
        let is_unreachable = |(front, state): &(&Front<'_>, &State)| match state {
            State::Silent(_) => is_late(front.service) && !states.contains(&State::Works),
            State::Failed(_) => self.failed_for >= EARLY,
            State::Idle | State::Works | State::Starting(_) | State::Recovering(_) => false,
        };
        let found = self.fronts.iter().zip(states).filter(is_unreachable);
        found.map(|it| it.0.service.to_owned()).collect()
    }

    /// Services that run but have never worked would fail on the standby too, and each failover interrupts them. A
    /// standby would not repeat a failed job either.
    pub(super) fn gives_up(&self, failed_jobs: &[String]) -> bool {
        let has_none_started = self.fronts.iter().all(|it| !it.has_started);
        let may_be_local = self.has_worked || has_none_started && failed_jobs.is_empty();
        may_be_local && self.failed_for >= FAILURE_MAX
    }
}

#[cfg(test)]
mod tests;
