//! Decides from the containers' states which ports are open, whether the application is healthy, and when this copy
//! gives up. It counts observations instead of time, so a freeze counts for nothing.

use super::report::Report;
use crate::copy::status::Readiness;
use std::collections::{BTreeMap, BTreeSet};
use synod_compose::Port;

/// After this many bad observations in a row, a standby gets its chance. They are a second apart.
const FAILURES_MAX: u32 = 180;
/// For this many observations after the start, PostgreSQL may not have written its status yet.
const EARLY_OBSERVATIONS: u32 = 30;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Starting,
    /// Or the service has no check.
    Passing,
    Failing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Life {
    Created,
    Running(Health),
    /// It has exited with code 0.
    Completed,
    Down,
}

#[derive(Clone)]
pub(super) struct Container {
    pub service: String,
    pub life: Life,
    pub has_restarted: bool,
    pub listening: BTreeSet<u16>,
}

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

/// Follows an application after `compose up` has succeeded.
#[derive(Default)]
pub(super) struct Watch {
    observations: u32,
    /// Every health check has had its first result, and no database was starting then.
    has_started: bool,
    was_up: bool,
    /// The public ports that have been open. A file may also publish ports that its service never uses.
    expected: BTreeSet<u16>,
    failures: u32,
}

impl Watch {
    /// Whether this container runs a PostgreSQL server that takes no logins yet.
    fn is_recovering(&self, container: &Container, postmasters: &Postmasters) -> bool {
        let is_early = !self.has_started && self.observations <= EARLY_OBSERVATIONS;
        matches!(container.life, Life::Running(_))
            && match postmasters.get(&container.service) {
                Some(Postmaster::NoFile) => is_early && container.listening.is_empty(),
                Some(Postmaster::NoStatus) => is_early,
                Some(Postmaster::Starting) => true,
                Some(Postmaster::Started) | None => false,
            }
    }

    /// `containers` is `None` if the engine has not answered. The services may still work, so their ports stay open.
    pub(super) fn observe(
        &mut self,
        ports: &[Port],
        containers: Option<&[Container]>,
        postmasters: &Postmasters,
    ) -> Report {
        self.observations = self.observations.saturating_add(1);
        let is_starting = |it: &&Container| it.life == Life::Running(Health::Starting);
        let (open, fault) = match containers {
            None => (
                self.expected.clone(),
                Some("the private engine does not answer".to_owned()),
            ),
            Some(containers) => {
                if let Some(it) = containers
                    .iter()
                    .find(is_starting)
                    .filter(|_| !self.has_started)
                {
                    return Report::starting(format!(
                        "waiting for the health check of {}",
                        it.service
                    ));
                }
                let (recovering, others): (Vec<&Container>, Vec<&Container>) = containers
                    .iter()
                    .partition(|it| self.is_recovering(it, postmasters));
                self.has_started |= recovering.is_empty();
                let listens = |port: &&Port| {
                    let mut own = others.iter().filter(|it| it.service == port.service);
                    self.has_started && own.any(|it| it.listening.contains(&port.target))
                };
                let open = BTreeSet::from_iter(ports.iter().filter(listens).map(|it| it.public));
                self.expected.extend(&open);
                // Nothing counts as a failure meanwhile, because a standby would only repeat the recovery.
                if let Some(it) = recovering.first() {
                    let reason = format!("waiting until {} accepts logins", it.service);
                    return Report {
                        ports: open,
                        ..Report::starting(reason)
                    };
                }
                let fault = containers
                    .iter()
                    .find_map(fault)
                    .or_else(|| self.silent_port(ports, &open));
                (open, fault)
            }
        };
        self.was_up |= fault.is_none();
        self.failures = if fault.is_some() {
            self.failures.saturating_add(1)
        } else {
            0
        };
        let readiness = match fault {
            None => Readiness::Up,
            Some(reason) if !self.was_up && open.is_empty() => Readiness::Starting(reason),
            Some(reason) => Readiness::Unhealthy(reason),
        };
        Report {
            readiness,
            ports: open,
        }
    }

    fn silent_port(&self, ports: &[Port], open: &BTreeSet<u16>) -> Option<String> {
        let is_missed = |it: &&Port| {
            open.is_empty() || self.expected.contains(&it.public) && !open.contains(&it.public)
        };
        let port = ports.iter().find(is_missed)?;
        Some(format!(
            "{} does not listen on port {}",
            port.service, port.target
        ))
    }

    /// An application that was never up would fail on the standby too, and each failover interrupts its working parts.
    pub(super) fn gives_up(&self) -> bool {
        self.was_up && self.failures >= FAILURES_MAX
    }
}

/// Why `compose up` may have failed. The services that wait for a failed one are down too, but have never started.
pub(super) fn obstacle(containers: &[Container]) -> String {
    let mut started = containers.iter().filter(|it| it.life != Life::Created);
    started
        .find_map(fault)
        .unwrap_or_else(|| "Docker Compose cannot start the services".to_owned())
}

fn fault(container: &Container) -> Option<String> {
    let state = match container.life {
        Life::Running(Health::Passing) | Life::Completed => return None,
        Life::Running(Health::Starting) => "is starting",
        Life::Running(Health::Failing) => "fails its health check",
        Life::Created | Life::Down => "is not running",
    };
    Some(format!("{} {state}", container.service))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSING: Life = Life::Running(Health::Passing);

    fn container(service: &str, life: Life, listening: &[u16]) -> Container {
        let listening = listening.iter().copied().collect();
        Container {
            service: service.to_owned(),
            life,
            has_restarted: false,
            listening,
        }
    }

    /// The proxy publishes 80 as 8080 and 443 as 8443. Returns the state and the open ports.
    fn observe(watch: &mut Watch, proxy: &[u16], web: Life) -> (&'static str, Vec<u16>) {
        let ports = [80, 443].map(|target| Port {
            service: "proxy".to_owned(),
            public: 8000 + target,
            private: 0,
            target,
        });
        let containers = [
            container("proxy", PASSING, proxy),
            container("web", web, &[443]),
            container("job", Life::Completed, &[]),
        ];
        summary(watch.observe(&ports, Some(&containers), &Postmasters::new()))
    }

    fn summary(report: Report) -> (&'static str, Vec<u16>) {
        let state = match report.readiness {
            Readiness::Up => "up",
            Readiness::Starting(_) => "starting",
            Readiness::Unhealthy(_) => "unhealthy",
        };
        (state, Vec::from_iter(report.ports))
    }

    #[test]
    fn a_port_is_open_while_its_service_listens_in_an_application_that_has_started() {
        let (mut watch, starting) = (Watch::default(), Life::Running(Health::Starting));
        for (proxy, web, state, open) in [
            (&[80][..], starting, "starting", &[][..]),
            (&[], PASSING, "starting", &[]),
            (&[80], PASSING, "up", &[8080]),
            (&[80], Life::Down, "unhealthy", &[8080]),
            (&[80], starting, "unhealthy", &[8080]),
            (&[80, 443], PASSING, "up", &[8080, 8443]),
            (&[80], PASSING, "unhealthy", &[8080]),
            (&[], PASSING, "unhealthy", &[]),
        ] {
            assert_eq!(observe(&mut watch, proxy, web), (state, open.to_vec()));
        }
        assert!(matches!(
            watch.observe(&[], None, &Postmasters::new()).readiness,
            Readiness::Unhealthy(_)
        ));
    }

    #[test]
    fn a_copy_gives_up_only_after_a_long_failure_of_what_has_worked() {
        let mut watch = Watch::default();
        let mut gives_up_after = |count, web| {
            (0..count).for_each(|_| drop(observe(&mut watch, &[80], web)));
            watch.gives_up()
        };
        assert!(!gives_up_after(
            2 * FAILURES_MAX,
            Life::Running(Health::Failing)
        ));
        for _ in 0..2 {
            assert!(!gives_up_after(1, PASSING));
            assert!(!gives_up_after(FAILURES_MAX - 1, Life::Down));
        }
        assert!(gives_up_after(1, Life::Down));
    }

    /// `web` listens on 80, and both services publish their port. `last_lines` follow the lock file's seventh line.
    fn observe_database(
        watch: &mut Watch,
        db: &Container,
        last_lines: Option<&str>,
    ) -> (&'static str, Vec<u16>) {
        let ports = [("web", 80), ("db", 5432)].map(|(service, target)| Port {
            service: service.to_owned(),
            public: target,
            private: 0,
            target,
        });
        let text =
            last_lines.map(|it| format!("1\n/data\n1700000000\n5432\n/run\n*\n  7  0\n{it}"));
        let postmasters = [("db".to_owned(), Postmaster::of(text.as_deref()))].into();
        let containers = [container("web", PASSING, &[80]), db.clone()];
        summary(watch.observe(&ports, Some(&containers), &postmasters))
    }

    #[test]
    fn a_recovery_delays_the_ports_and_is_neither_healthy_nor_a_failure() {
        let (mut watch, long) = (Watch::default(), 2 * FAILURES_MAX);
        let (silent, listening) = (
            container("db", PASSING, &[]),
            container("db", PASSING, &[5432]),
        );
        let down = container("db", Life::Down, &[]);
        for (count, db, status, state, open) in [
            (1, &silent, None, "starting", &[][..]),
            (1, &listening, Some(""), "starting", &[]),
            (long, &listening, Some("starting\n"), "starting", &[]),
            (1, &listening, Some("ready   \n"), "up", &[80, 5432]),
            (long, &listening, Some("starting\n"), "starting", &[80]),
            (1, &down, Some("starting\n"), "unhealthy", &[80]),
        ] {
            for _ in 0..count {
                assert_eq!(
                    observe_database(&mut watch, db, status),
                    (state, open.to_vec())
                );
                assert!(!watch.gives_up());
            }
        }
    }

    #[test]
    fn a_server_without_a_status_is_not_held_up() {
        let (silent, listening) = (
            container("db", PASSING, &[]),
            container("db", PASSING, &[5432]),
        );
        for (db, status, expected) in [
            (&listening, None, 0),
            (&listening, Some(""), EARLY_OBSERVATIONS),
            (&silent, None, EARLY_OBSERVATIONS),
        ] {
            let mut watch = Watch::default();
            let first_up =
                (0..FAILURES_MAX).find(|_| observe_database(&mut watch, db, status).0 == "up");
            assert_eq!(first_up, Some(expected));
        }
    }

    #[test]
    fn a_first_start_is_complete_only_if_it_listens_without_a_restart() {
        let restarted = Container {
            has_restarted: true,
            ..container("db", PASSING, &[5432])
        };
        for (db, expected) in [
            (container("db", PASSING, &[]), FirstStart::Running),
            (container("db", PASSING, &[5432]), FirstStart::Complete),
            (container("db", Life::Down, &[]), FirstStart::Interrupted),
            (restarted, FirstStart::Interrupted),
        ] {
            assert_eq!(
                first_start("db", &[container("other", PASSING, &[1]), db]),
                expected
            );
        }
    }
}
