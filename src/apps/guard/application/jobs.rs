//! Keeps a job from running twice by accident, because half a migration may not be safe to repeat.
//!
//! A job's start is committed before the job runs. Until it has succeeded in this version, only the owner or its
//! `restart` policy starts it again. The record is among the application's files, so a restore takes it back with them.

use super::container::{Container, Life};
use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use synod_compose::dependencies::Dependencies;
use synod_compose::{Application, Yaml, files};

/// The services that are meant to end.
pub(super) fn names(application: &Application, dependencies: &Dependencies) -> BTreeSet<String> {
    let declared = application.settings.jobs.iter().cloned();
    let awaited = dependencies.awaited().map(str::to_owned);
    awaited.chain(declared).collect()
}

fn has_restart_policy(service: &Yaml) -> bool {
    let policy = service.get("deploy").get("restart_policy");
    // Docker Compose prefers `restart_policy`, and reads one without a condition as "no".
    let (chosen, never) = match policy.is_null() {
        true => (service.get("restart"), ["no", "false", ""]),
        false => (policy.get("condition"), ["no", "none", ""]),
    };
    chosen
        .text()
        .is_some_and(|it| !never.contains(&it) && !it.contains('$'))
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Stage {
    Started,
    Succeeded,
}

/// By version, and then by service.
type Record = BTreeMap<String, BTreeMap<String, Stage>>;

pub(super) struct Jobs {
    all: BTreeSet<String>,
    /// Those without a `restart` policy.
    recorded: BTreeSet<String>,
    /// The hash of the application's own file. A new guard alone is no reason to repeat a job.
    version: String,
    path: PathBuf,
    record: Record,
    /// Those that the owner has allowed to start once more.
    permitted: BTreeSet<String>,
}

impl Jobs {
    /// Reads the record at `path`, which need not exist.
    pub(super) fn load(
        application: &Application,
        dependencies: &Dependencies,
        path: PathBuf,
    ) -> Result<Self> {
        let mut record: Record = match fs::read(&path) {
            Err(why) if why.kind() == ErrorKind::NotFound => Record::new(),
            bytes => {
                serde_json::from_slice(&bytes?).context("the record of the jobs is damaged")?
            }
        };
        let all = names(application, dependencies);
        let services = application.file.get("services");
        let mut recorded = all.clone();
        recorded.retain(|it| !has_restart_policy(services.get(it)));
        let version = files::hash(application.file.to_string());
        // Another version may return with a revert, and must then still not repeat what it has left half done.
        record.retain(|name, stages| {
            stages.retain(|_, it| *name == version || *it == Stage::Started);
            !stages.is_empty()
        });
        Ok(Self {
            all,
            recorded,
            version,
            path,
            record,
            permitted: BTreeSet::new(),
        })
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &str> {
        self.all.iter().map(String::as_str)
    }

    fn stage(&self, service: &str) -> Option<Stage> {
        self.record.get(&self.version)?.get(service).copied()
    }

    pub(super) fn may_start(&self, service: &str) -> bool {
        self.stage(service) != Some(Stage::Started) || self.permitted.contains(service)
    }

    pub(super) fn permit(&mut self, service: &str) {
        self.permitted.insert(service.to_owned());
    }

    /// Call it before any service starts. For a job's first start, it returns once the cluster has the record.
    pub(super) fn record_start(&mut self, service: &str) -> io::Result<()> {
        if self.recorded.contains(service) && self.stage(service).is_none() {
            self.save(service, Stage::Started)?;
        }
        self.permitted.remove(service);
        Ok(())
    }

    /// Records each job whose containers have all exited with code 0.
    pub(super) fn record_successes(&mut self, containers: &[Container]) -> io::Result<()> {
        for service in self.recorded.clone() {
            let mut own = containers
                .iter()
                .filter(|it| it.service == service)
                .peekable();
            let has_succeeded = own.peek().is_some() && own.all(|it| it.life == Life::Completed);
            if has_succeeded && self.stage(&service) == Some(Stage::Started) {
                self.save(&service, Stage::Succeeded)?;
            }
        }
        Ok(())
    }

    fn save(&mut self, service: &str, stage: Stage) -> io::Result<()> {
        let mut record = self.record.clone();
        let stages = record.entry(self.version.clone()).or_default();
        stages.insert(service.to_owned(), stage);
        replace(&self.path, &serde_json::to_vec(&record)?)?;
        self.record = record;
        Ok(())
    }
}

/// Replaces a file, and returns once the cluster has it and every earlier write.
fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let (draft, folder) = (
        path.with_extension("new"),
        File::open(path.with_file_name(""))?,
    );
    // The kernel passes on what a job has written through a shared mapping.
    rustix::fs::syncfs(&folder)?;
    let mut file = File::create(&draft)?;
    file.write_all(bytes)?;
    file.sync_all()?;
    fs::rename(draft, path)?;
    folder.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(folder: &tempfile::TempDir, job: &str) -> Jobs {
        let text = format!("services: {{job: {job}, web: {{}}}}\nx-synod: {{jobs: [job]}}");
        let application = Application::parse(&text).unwrap();
        let dependencies = Dependencies::read(&application.file);
        Jobs::load(&application, &dependencies, folder.path().join("jobs.json")).unwrap()
    }

    #[test]
    fn a_job_that_has_never_succeeded_in_its_version_starts_again_only_for_the_owner() {
        let folder = tempfile::tempdir().unwrap();
        let (one, two) = ("{command: one}", "{command: two}");
        let ended = |life| [Container::example("job", life, &[])];
        let mut jobs = load(&folder, one);
        jobs.record_start("job").unwrap();
        jobs.record_start("web").unwrap();
        jobs.record_successes(&ended(Life::Failed(1))).unwrap();
        assert!(!jobs.may_start("job") && jobs.may_start("web"));

        let mut other = load(&folder, two);
        assert!(other.may_start("job"));
        other.record_start("job").unwrap();
        other.record_successes(&ended(Life::Completed)).unwrap();

        let mut jobs = load(&folder, one);
        assert!(!jobs.may_start("job"), "a revert has forgotten the start");
        jobs.permit("job");
        assert!(jobs.may_start("job"));
        jobs.record_start("job").unwrap();
        assert!(!jobs.may_start("job"), "one request has allowed two starts");
        jobs.record_successes(&ended(Life::Completed)).unwrap();

        let mut jobs = load(&folder, one);
        jobs.record_start("job").unwrap();
        assert!(jobs.may_start("job") && load(&folder, one).may_start("job"));
    }

    #[test]
    fn a_restart_policy_allows_the_repetition() {
        for (job, is_repeated) in [
            ("{restart: on-failure}", true),
            ("{restart: 'no'}", false),
            ("{restart: $POLICY}", false),
            ("{deploy: {restart_policy: {condition: on-failure}}}", true),
            (
                "{restart: always, deploy: {restart_policy: {condition: none}}}",
                false,
            ),
        ] {
            let folder = tempfile::tempdir().unwrap();
            load(&folder, job).record_start("job").unwrap();
            assert_eq!(load(&folder, job).may_start("job"), is_repeated, "{job}");
        }
    }
}
