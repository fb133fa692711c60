//! Joins the order of the starts, the record of the jobs and the owner's requests to repeat one.

use super::container::Container;
use super::jobs::Jobs;
use super::report::Report;
use super::starts::Starts;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

pub(super) struct Scheduler<'a> {
    starts: Starts<'a>,
    jobs: Jobs,
    /// The folder in which guard leaves the owner's requests.
    requests: PathBuf,
    retries: u64,
    failed_jobs: Vec<String>,
    /// Why the record of the jobs could not be written in the last step.
    error: Option<std::io::Error>,
}

impl<'a> Scheduler<'a> {
    pub(super) fn new(starts: Starts<'a>, jobs: Jobs, requests: PathBuf) -> Self {
        Self {
            starts,
            jobs,
            requests,
            retries: 0,
            failed_jobs: Vec::new(),
            error: None,
        }
    }

    /// Records the end of a start that [`Self::step`] has asked for.
    pub(super) fn ended(&mut self, service: &str, has_started: bool, now: Duration) {
        self.starts.ended(service, has_started, now);
    }

    /// Corrects the containers' states, and returns the services to start now. It may wait for a commit.
    pub(super) fn step(&mut self, containers: &mut [Container], now: Duration) -> Vec<&'a str> {
        let Self { starts, jobs, .. } = self;
        for job in &self.failed_jobs {
            if fs::remove_file(self.requests.join(job)).is_ok() {
                jobs.permit(job);
                starts.forget(job);
                self.retries += 1;
            }
        }
        containers
            .iter_mut()
            .for_each(|it| starts.correct(it, jobs));
        // A full volume must not stop the services that could make room. The next step tries again.
        let mut error = jobs.record_successes(containers).err();
        let due = starts.take_due(containers, now, |service| {
            let mut record = |jobs: &mut Jobs| {
                let recorded = jobs.record_start(service);
                recorded.map_err(|why| error = Some(why)).is_ok()
            };
            jobs.may_start(service) && record(jobs)
        });
        (self.failed_jobs, self.error) = (starts.failed_jobs(containers, jobs), error);
        due
    }

    pub(super) fn failed_jobs(&self) -> &[String] {
        &self.failed_jobs
    }

    /// Adds what the owner must know about the jobs.
    pub(super) fn describe(&self, report: &mut Report) {
        let advice = self.failed_jobs.iter().map(|job| {
            format!(
                "{job} runs again only after `synod app retry NAME {job}`, or in another version"
            )
        });
        report.conditions.extend(advice);
        let error = self.error.as_ref();
        (report.conditions)
            .extend(error.map(|why| format!("cannot write the record of the jobs: {why}")));
        report.services.failed_jobs.clone_from(&self.failed_jobs);
        report.services.retries = self.retries;
    }
}

#[test]
fn a_failed_job_runs_again_once_for_each_request_and_on_no_other_copy() {
    use super::container::Life::{self, Completed, Created, Failed, Interrupted};
    use synod_compose::dependencies::Dependencies;

    let text = "services: {job: {}, web: {depends_on: {job: {condition: service_completed_successfully}}}}";
    let application = synod_compose::Application::parse(text).unwrap();
    let (dependencies, folder) = (
        Dependencies::read(&application.file),
        tempfile::tempdir().unwrap(),
    );
    let copy = || {
        let jobs = Jobs::load(&application, &dependencies, folder.path().join("jobs.json"));
        Scheduler::new(
            Starts::new(&dependencies),
            jobs.unwrap(),
            folder.path().into(),
        )
    };
    let mut now = Duration::ZERO;
    // Returns the services that start, and the job's corrected state.
    let mut step = |copy: &mut Scheduler<'_>, job: Life| {
        let mut containers =
            [("job", job), ("web", Created)].map(|it| Container::example(it.0, it.1, &[]));
        now += Duration::from_secs(100);
        let due = copy.step(&mut containers, now);
        due.iter().for_each(|it| copy.ended(it, true, now));
        (due.join(" "), containers[0].life)
    };
    let mut first = copy();
    assert_eq!(step(&mut first, Created).0, "job");
    assert_eq!(step(&mut first, Failed(1)).0, "");
    assert_eq!(first.failed_jobs(), ["job"]);

    let mut second = copy();
    assert!(step(&mut second, Created) == (String::new(), Interrupted));
    for (before, after, next) in [(Created, Failed(1), ""), (Failed(1), Completed, "web")] {
        fs::write(folder.path().join("job"), "").unwrap();
        assert_eq!(step(&mut second, before).0, "job");
        assert!(second.failed_jobs().is_empty());
        assert_eq!(step(&mut second, after).0, next);
    }

    let mut third = copy();
    for before in [Created, Failed(1)] {
        assert_eq!(
            step(&mut third, before).0,
            "job",
            "it has succeeded in this version"
        );
    }
}
