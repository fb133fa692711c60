//! Which ports open, what the health port says, and when a copy gives up.

use super::*;

const PASSING: Life = Life::Running(Health::Passing);
const CHECKED: Life = Life::Running(Health::Starting);
const FAILING: Life = Life::Running(Health::Failing);
const EXITED: Life = Life::Failed(1);
const LONG: u64 = 2 * FAILURE_MAX.as_secs();
const SITE: &str = "
  proxy: {ports: ['8080:80', '8443:443'], depends_on: [web, job]}
  web:
  job:
  side:";

struct Lab {
    watch: Watch<'static>,
    now: Duration,
    reached: BTreeSet<u16>,
    /// The lines of PostgreSQL's lock file after the seventh, if the application has that server.
    lock_file: Option<Option<&'static str>>,
    conditions: Vec<String>,
}

impl Lab {
    fn new(services: &str) -> Self {
        let application = Box::leak(Box::new(
            Application::parse(&format!("services:{services}")).unwrap(),
        ));
        let dependencies = Box::leak(Box::new(Dependencies::read(&application.file)));
        Self {
            watch: Watch::new(application, dependencies),
            now: Duration::ZERO,
            reached: application.ports.iter().map(|it| it.public).collect(),
            lock_file: None,
            conditions: Vec::new(),
        }
    }

    /// Shows the same containers once a second. Returns the last state and the open ports.
    fn run(
        &mut self,
        seconds: u64,
        containers: &[(&str, Life, &[u16])],
    ) -> (&'static str, Vec<u16>) {
        let containers = Vec::from_iter(
            containers
                .iter()
                .map(|it| Container::example(it.0, it.1, it.2)),
        );
        let postmaster = |last: Option<&str>| {
            let text = last.map(|it| format!("1\n/data\n1700000000\n5432\n/run\n*\n  7  0\n{it}"));
            ("db".to_owned(), Postmaster::of(text.as_deref()))
        };
        let mut report = Report::starting("");
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            report = self.watch.observe(&Observation {
                now: self.now,
                containers: Some(&containers),
                postmasters: self.lock_file.map(postmaster).into_iter().collect(),
                reached: self.reached.clone(),
            });
        }
        self.conditions = report.conditions;
        let state = match report.readiness {
            Readiness::Up => "up",
            Readiness::Starting(_) => "starting",
            Readiness::Unhealthy(_) => "unhealthy",
        };
        (state, Vec::from_iter(report.ports))
    }

    fn site(
        &mut self,
        seconds: u64,
        proxy: &[u16],
        web: Life,
        others: Life,
    ) -> (&'static str, Vec<u16>) {
        let job = if others == EXITED {
            EXITED
        } else {
            Life::Completed
        };
        let containers = [
            ("proxy", PASSING, proxy),
            ("web", web, &[443]),
            ("job", job, &[]),
            ("side", others, &[]),
        ];
        self.run(seconds, &containers)
    }
}

#[test]
fn a_port_is_open_while_its_service_listens_once_its_dependencies_have_started() {
    let mut lab = Lab::new(SITE);
    for (proxy, web, state, open) in [
        (&[80][..], CHECKED, "starting", &[][..]),
        (&[], PASSING, "starting", &[]),
        (&[80], PASSING, "up", &[8080]),
        (&[80], EXITED, "unhealthy", &[8080]),
        (&[80], CHECKED, "unhealthy", &[8080]),
        (&[80, 443], PASSING, "up", &[8080, 8443]),
        (&[80], PASSING, "unhealthy", &[8080]),
        (&[], PASSING, "unhealthy", &[]),
        (&[80, 443], PASSING, "up", &[8080, 8443]),
    ] {
        assert_eq!(lab.site(1, proxy, web, PASSING), (state, open.to_vec()));
    }
    assert_eq!(lab.run(1, &[]), ("unhealthy", vec![8080, 8443]));
}

#[test]
fn side_services_and_jobs_are_only_conditions() {
    let mut lab = Lab::new(SITE);
    for (others, conditions) in [
        (CHECKED, 0),
        (FAILING, 1),
        (Life::Unstartable, 1),
        (EXITED, 2),
        (PASSING, 0),
    ] {
        assert_eq!(lab.site(LONG, &[80], PASSING, others), ("up", vec![8080]));
        assert_eq!(lab.conditions.len(), conditions);
        assert!(!lab.watch.gives_up(&[]));
    }
}

#[test]
fn a_port_that_does_not_reach_its_service_is_unhealthy() {
    let mut lab = Lab::new(SITE);
    lab.reached.clear();
    assert_eq!(lab.site(1, &[80], PASSING, PASSING).0, "unhealthy");
}

#[test]
fn one_published_service_neither_delays_nor_stops_another() {
    let mut lab = Lab::new("\n  web: {ports: ['80:80']}\n  admin: {ports: ['81:81']}");
    for (seconds, admin, listening, state, open) in [
        (1, CHECKED, &[][..], "starting", &[80][..]),
        (1, PASSING, &[], "starting", &[80]),
        (EARLY.as_secs(), PASSING, &[], "up", &[80]),
        (1, PASSING, &[81], "up", &[80, 81]),
        (LONG, EXITED, &[], "unhealthy", &[80]),
    ] {
        let found = lab.run(
            seconds,
            &[("web", PASSING, &[80]), ("admin", admin, listening)],
        );
        assert_eq!(found, (state, open.to_vec()));
        assert!(!lab.watch.gives_up(&[]));
    }
}

#[test]
fn a_copy_gives_up_only_after_a_long_failure_of_what_has_worked_or_cannot_start() {
    let mut lab = Lab::new(SITE);
    let mut gives_up_after = |seconds, web| {
        lab.site(seconds, &[80], web, PASSING);
        lab.watch.gives_up(&[])
    };
    assert!(!gives_up_after(LONG, FAILING));
    for _ in 0..2 {
        assert!(!gives_up_after(1, PASSING));
        assert!(!gives_up_after(FAILURE_MAX.as_secs() - 1, EXITED));
    }
    assert!(gives_up_after(1, EXITED));

    let mut lab = Lab::new(SITE);
    for (job, gives_up) in [(PASSING, false), (EXITED, true)] {
        let found = lab.run(LONG, &[("proxy", Life::Created, &[]), ("job", job, &[])]);
        assert_eq!((found.0, lab.watch.gives_up(&[])), ("starting", gives_up));
    }
}

#[test]
fn an_application_without_ports_is_up_while_a_service_works() {
    let mut lab = Lab::new("\n  worker:\n  job:");
    for (worker, state, gives_up) in [
        (CHECKED, "starting", false),
        (PASSING, "up", false),
        (EXITED, "unhealthy", true),
    ] {
        let found = lab.run(LONG, &[("worker", worker, &[]), ("job", EXITED, &[])]);
        assert_eq!((found.0, lab.watch.gives_up(&[])), (state, gives_up));
    }
}

const WITH_DATABASE: &str =
    "\n  web: {ports: ['80:80'], depends_on: [db]}\n  db: {ports: ['5432:5432']}";

#[test]
fn a_recovery_delays_the_ports_and_is_neither_healthy_nor_a_failure() {
    let mut lab = Lab::new(WITH_DATABASE);
    for (seconds, db, listening, status, state, open) in [
        (1, PASSING, &[][..], None, "starting", &[][..]),
        (1, PASSING, &[5432], Some(""), "starting", &[]),
        (LONG, PASSING, &[5432], Some("starting\n"), "starting", &[]),
        (1, PASSING, &[5432], Some("ready   \n"), "up", &[80, 5432]),
        (
            LONG,
            PASSING,
            &[5432],
            Some("starting\n"),
            "starting",
            &[80],
        ),
        (1, EXITED, &[], Some("starting\n"), "unhealthy", &[80]),
    ] {
        lab.lock_file = Some(status);
        let found = lab.run(seconds, &[("web", PASSING, &[80]), ("db", db, listening)]);
        assert_eq!(found, (state, open.to_vec()));
        assert!(!lab.watch.gives_up(&[]));
    }
}

#[test]
fn a_server_without_a_status_is_not_held_up() {
    for (listening, status, expected) in [
        (&[5432][..], None, 0),
        (&[5432], Some(""), EARLY.as_secs()),
        (&[], None, EARLY.as_secs()),
    ] {
        let mut lab = Lab::new(WITH_DATABASE);
        lab.lock_file = Some(status);
        let containers = [("web", PASSING, &[80][..]), ("db", PASSING, listening)];
        let first_up = (0..LONG).find(|_| lab.run(1, &containers).0 == "up");
        assert_eq!(first_up, Some(expected));
    }
}

#[test]
fn a_first_start_is_complete_only_if_it_listens_without_a_restart() {
    let container = Container::example;
    let restarted = Container {
        has_restarted: true,
        ..container("db", PASSING, &[5432])
    };
    for (db, expected) in [
        (container("db", PASSING, &[]), FirstStart::Running),
        (container("db", PASSING, &[5432]), FirstStart::Complete),
        (container("db", EXITED, &[]), FirstStart::Interrupted),
        (restarted, FirstStart::Interrupted),
    ] {
        assert_eq!(
            first_start("db", &[container("other", PASSING, &[1]), db]),
            expected
        );
    }
}
