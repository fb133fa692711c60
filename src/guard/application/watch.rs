//! Decides from the containers' states which ports are open, whether the application is healthy, and when this copy
//! gives up. It counts observations instead of time, so a freeze counts for nothing.

use super::report::Report;
use crate::replicated::status::Readiness;
use std::collections::BTreeSet;
use synod_compose::Port;

/// After this many bad observations in a row, a standby gets its chance. They are a second apart.
const FAILURES_MAX: u32 = 180;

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
    /// The services whose health check comes from a preset. It only delays the opening of the ports, because a database
    /// also fails it during a later crash recovery, which a failover would only repeat.
    preset_checks: BTreeSet<String>,
    /// Every health check has had its first result.
    has_started: bool,
    was_up: bool,
    /// The public ports that have been open. A file may also publish ports that its service never uses.
    expected: BTreeSet<u16>,
    failures: u32,
}

impl Watch {
    pub(super) fn new(preset_checks: BTreeSet<String>) -> Self {
        Self {
            preset_checks,
            ..Self::default()
        }
    }

    /// `containers` is `None` if the engine has not answered. The services may still work, so their ports stay open.
    pub(super) fn observe(&mut self, ports: &[Port], containers: Option<&[Container]>) -> Report {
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
                self.has_started = true;
                let listens = |port: &&Port| {
                    let mut own = containers.iter().filter(|it| it.service == port.service);
                    own.any(|it| it.listening.contains(&port.target))
                };
                let open = BTreeSet::from_iter(ports.iter().filter(listens).map(|it| it.public));
                self.expected.extend(&open);
                let is_exempt = |it: &Container| {
                    matches!(it.life, Life::Running(_)) && self.preset_checks.contains(&it.service)
                };
                let fault = containers
                    .iter()
                    .filter(|it| !is_exempt(it))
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
        let report = watch.observe(&ports, Some(&containers));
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
            watch.observe(&[], None).readiness,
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

    #[test]
    fn a_presets_check_delays_the_ports_and_never_makes_a_copy_give_up() {
        let mut watch = Watch::new(["web".to_owned()].into());
        let [starting, failing] = [Health::Starting, Health::Failing].map(Life::Running);
        for (web, expected) in [
            (starting, ("starting", vec![])),
            (PASSING, ("up", vec![8080])),
            (starting, ("up", vec![8080])),
            (failing, ("up", vec![8080])),
        ] {
            for _ in 0..2 * FAILURES_MAX {
                assert_eq!(observe(&mut watch, &[80], web), expected);
                assert!(!watch.gives_up());
            }
        }
        assert_eq!(observe(&mut watch, &[80], Life::Down).0, "unhealthy");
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
