//! Guard's program for an application. It starts the engine and the services on the mounted directory, watches them, and
//! stops them in order.

use super::checks;
use super::container::Container;
use super::engine::{self, Compose, Engine, Job};
use super::files;
use super::folders::Folders;
use super::jobs::Jobs;
use super::report::Report;
use super::scheduler::Scheduler;
use super::sessions::Sessions;
use super::sockets::{self, reaches};
use super::starts::Starts;
use super::watch::{self, FirstStart, Observation, Postmaster, Postmasters, STARTING, Watch};
use crate::copy::status::Readiness;
use anyhow::{Result, anyhow, bail, ensure};
use futures_util::future::join_all;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::io::Read;
use std::path::Path;
use std::pin::pin;
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};
use synod_compose::dependencies::Dependencies;
use synod_compose::paths::{DIR, JOBS, LOCAL, RETRIES, ROOT};
use synod_compose::settings::Storage;
use synod_compose::{Application, Database, OwnerAccess, Port, engine_file};
use synod_session::on_thread;
use tokio::process::Command;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_secs(1);
/// A failover waits for each poll, so they are this frequent until the application is up, for [`QUICK_PERIOD`] at most.
const QUICK_POLL: Duration = Duration::from_millis(100);
const QUICK_PERIOD: Duration = Duration::from_secs(30);
/// How long the health port shows that a first start has failed. It also spaces the attempts.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
/// How long the services get to stop after a failure. Docker gives a requested stop as long.
const STOP_TIMEOUT: Duration = Duration::from_secs(80);
/// A lock file that takes longer to read counts as unreadable.
const READ_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns once the application has stopped. An error makes guard exit, so that a standby takes over.
pub(super) async fn run(
    application: &Application,
    compose: &Compose,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let mut stop = pin!(stop);
    let mut engine = Engine::start(None)?;
    let are_created = tokio::select! {
        ended = engine.during(stand_by(application, compose)) => ended??,
        () = &mut stop => return engine.stop().await,
    };
    let folders = match Folders::open(Path::new(DIR), application.settings.adopt.as_deref()) {
        Ok(folders) => folders,
        // Every copy would refuse, and the owner of a CVM can read only the health port.
        Err(why) => {
            Report::starting(format!("{why:#}")).publish()?;
            stop.await;
            return Ok(());
        }
    };
    Report::starting(STARTING).publish()?;
    let (unfinished, _parts) = lay_out(application, &folders)?;
    let sessions = Sessions::new(application, compose, &folders);
    let serve = async {
        if !are_created || !unfinished.is_empty() {
            write_file(application, compose, &unfinished).await?;
            create(application, compose, &folders, &sessions, unfinished).await?;
        }
        sessions.set_ready();
        supervise(application, compose, &folders).await
    };
    let result = tokio::select! {
        ended = engine.during(serve) => ended?.map(|never| match never {}),
        Err(why) = sessions.serve() => Err(why),
        () = &mut stop => Ok(()),
    };
    Report::starting("stopping the services").publish()?;
    let stop_all = async {
        // Docker Compose stops each service before those that it depends on.
        engine.during(compose.run(&["stop"])).await??;
        engine.stop().await
    };
    wind_down(result, stop_all, STOP_TIMEOUT).await
}

/// Waits until guard has mounted the volume. Meanwhile it creates the containers, which starts nothing and touches no
/// volume. Returns whether they all exist.
async fn stand_by(application: &Application, compose: &Compose) -> Result<bool> {
    let mut are_created = false;
    if !synod_mount::is_mounted(Path::new(DIR))? {
        write_file(application, compose, &BTreeSet::new()).await?;
        // It fails if a service mounts a single file of a volume.
        are_created = Job::error_of(compose.command(&["create"]), "")
            .await?
            .is_none();
    }
    on_thread(|| Ok(std::io::stdin().read_exact(&mut [0])?)).await?;
    ensure!(
        synod_mount::is_mounted(Path::new(DIR))?,
        "the volume is not mounted at {DIR}"
    );
    Ok(are_created)
}

/// Runs `stop_all`. After a failure it gets only `limit`, or a copy whose engine hangs would keep the lease for ever. A
/// requested stop has its caller's limit.
async fn wind_down(
    result: Result<()>,
    stop_all: impl Future<Output = Result<()>>,
    limit: Duration,
) -> Result<()> {
    if result.is_ok() {
        return stop_all.await;
    }
    // Guard kills what is left.
    drop(timeout(limit, stop_all).await);
    result
}

/// Returns the volumes that are new, and the mounts of the parts of volumes.
fn lay_out(
    application: &Application,
    folders: &Folders,
) -> Result<(BTreeSet<String>, files::Parts)> {
    for name in application.volumes_with(Storage::Local) {
        std::fs::create_dir_all(Path::new(LOCAL).join(name))?;
    }
    let protected = [Storage::Write, Storage::Fsync].map(|it| application.volumes_with(it));
    let unfinished = folders.create(protected.into_iter().flatten())?;
    let received = files::receive(application)?;
    files::fill(&received, Path::new(DIR), &unfinished)?;
    for database in &application.databases {
        folders.remove_lock_files(&database.volume, database.preset.lock_files)?;
    }
    let parts = files::Parts::mount(application, &received, Path::new(DIR))?;
    Ok((unfinished, parts))
}

async fn write_file(
    application: &Application,
    compose: &Compose,
    unfinished: &BTreeSet<String>,
) -> Result<()> {
    let mut file = engine_file(application, unfinished, engine::host());
    for (_, service) in file.entry("services").entries_mut() {
        // A request times out during a freeze. The file's own check is then still found.
        let image = engine::image(service.get("image").text().unwrap_or_default()).await;
        checks::quicken(service, &image.ok().flatten().unwrap_or_default());
    }
    compose.write_file(&file)
}

/// Creates the containers, and finishes the new volumes.
async fn create(
    application: &Application,
    compose: &Compose,
    folders: &Folders,
    sessions: &Sessions<'_>,
    mut unfinished: BTreeSet<String>,
) -> Result<()> {
    // This copies the images' files into the new volumes, and starts nothing.
    if let Some(error) = Job::error_of(compose.command(&["create", "--force-recreate"]), "").await?
    {
        tracing::info!("{error}");
        const FAILURE: &str = "Docker Compose cannot create the containers";
        Report::starting(format!("{FAILURE}. Guard's log has its error")).publish()?;
        sleep(FAILURE_PAUSE).await;
        bail!(FAILURE);
    }
    for volume in &application.settings.import {
        if unfinished.remove(volume) {
            sessions.await_import(volume).await?;
        }
    }
    let mut alone = Vec::from_iter(application.databases.iter().filter(|it| it.starts_alone));
    alone.retain(|it| unfinished.remove(&it.volume));
    // A database's other volumes go first, so that nothing is erased beside a database that is kept.
    unfinished.iter().try_for_each(|it| folders.finish(it))?;
    for database in alone {
        first_start(application, compose, database).await?;
        folders.finish(&database.volume)?;
    }
    Ok(())
}

/// Runs a new database until it listens. No port is open and no service that uses it runs, so nobody sees its data.
async fn first_start(
    application: &Application,
    compose: &Compose,
    database: &Database,
) -> Result<()> {
    let service = database.service.as_str();
    Report::starting(format!("{service} is creating its database")).publish()?;
    let mut state = match compose
        .run(&["up", "--detach", "--no-recreate", service])
        .await?
    {
        true => FirstStart::Running,
        false => FirstStart::Interrupted,
    };
    while state == FirstStart::Running {
        sleep(POLL).await;
        // A request times out during a freeze.
        if let Ok(containers) = engine::containers().await
            && !containers.is_empty()
        {
            state = watch::first_start(service, &containers);
        }
    }
    if state == FirstStart::Interrupted {
        if shows_output(application) {
            compose
                .run(&["logs", "--no-color", "--tail=20", service])
                .await?;
        }
        let reason = format!(
            "{service} has failed to create its database. Check its variables, and that the quota has room"
        );
        Report::starting(reason).publish()?;
        compose.run(&["stop", service]).await?;
        sleep(FAILURE_PAUSE).await;
        bail!("the first start of {service} has failed. The next start begins it again");
    }
    // Its open files would stay in fsync mode, which applies to every unfinished volume.
    if !application.is_synced_database(&database.volume) {
        ensure!(
            compose.run(&["stop", service]).await?,
            "Docker Compose cannot stop {service}"
        );
    }
    Ok(())
}

/// Reads the lock file of each PostgreSQL service. A read of the volume can wait for the bucket, so a thread does it.
/// The runtime would wait for a blocking task at its end.
fn read_postmasters(
    application: &Application,
    folders: &Folders,
) -> oneshot::Receiver<Postmasters> {
    let databases = application.databases.iter();
    let servers = databases.filter(|it| it.preset.lock_files.contains(&Postmaster::FILE));
    let servers = Vec::from_iter(servers.map(|it| (it.service.clone(), it.volume.clone())));
    let (folders, (sender, receiver)) = (folders.clone(), oneshot::channel());
    let read = move |(service, volume): (String, String)| {
        let text = folders.read_lock_file(&volume, Postmaster::FILE);
        (service, Postmaster::of(text.as_deref()))
    };
    let read_all = move || drop(sender.send(Postmasters::from_iter(servers.into_iter().map(read))));
    // A failure closes the channel.
    drop(std::thread::Builder::new().spawn(read_all));
    receiver
}

/// Starts each service in its turn, and reports on them until this copy gives up.
async fn supervise(
    application: &Application,
    compose: &Compose,
    folders: &Folders,
) -> Result<Infallible> {
    let dependencies = Dependencies::read(&application.file);
    let jobs = Jobs::load(
        application,
        &dependencies,
        Path::new(DIR).join(ROOT).join(JOBS),
    )?;
    let mut scheduler = Scheduler::new(Starts::new(&dependencies), jobs, RETRIES.into());
    let mut starting = JoinSet::new();
    let mut watch = Watch::new(application, &dependencies);
    let (mut logs, mut probes, mut late_read) = (Logs::default(), Probes::default(), None);
    let mut now = Duration::ZERO;
    while !watch.gives_up(scheduler.failed_jobs()) {
        let began = Instant::now();
        while let Some(ended) = starting.try_join_next() {
            let (service, has_started): (String, Result<bool>) = ended?;
            scheduler.ended(&service, has_started?, now);
        }
        let mut containers = engine::containers().await.ok();
        if let Some(containers) = &mut containers {
            for service in scheduler.step(containers, now) {
                let up = start_command(application, compose, service, containers);
                let service = service.to_owned();
                starting.spawn(async move { (service, Job::succeeds(up).await) });
                logs.interrupt(now);
            }
        }
        // PostgreSQL writes its file before it listens, so this order finds the file of each server that listens.
        let mut read = late_read
            .take()
            .unwrap_or_else(|| read_postmasters(application, folders));
        let answer = timeout(READ_TIMEOUT, &mut read).await;
        late_read = answer.is_err().then_some(read);
        let containers = containers.as_deref();
        let mut report = watch.observe(&Observation {
            now,
            containers,
            postmasters: answer.ok().and_then(Result::ok).unwrap_or_default(),
            reached: probes
                .run(&application.ports, containers.unwrap_or_default())
                .await,
        });
        scheduler.describe(&mut report);
        report.publish()?;
        if starting.is_empty() && shows_output(application) {
            logs.resume(compose, now)?;
        }
        let is_busy = report.readiness != Readiness::Up || !starting.is_empty();
        let pause = if is_busy && now < QUICK_PERIOD {
            QUICK_POLL
        } else {
            POLL
        };
        sleep(pause).await;
        // A freeze counts for next to nothing.
        now += began.elapsed().min(pause + POLL);
    }
    Err(anyhow!(
        "no service has worked for minutes, so this copy makes way for a standby"
    ))
}

/// The engine's own command is much quicker. But only Docker Compose runs hooks and copies configs and secrets.
fn start_command(
    application: &Application,
    compose: &Compose,
    service: &str,
    containers: &[Container],
) -> Command {
    let definition = application.file.get("services").get(service);
    let is_plain = ["configs", "post_start", "pre_start", "secrets"]
        .iter()
        .all(|it| definition.get(it).is_null());
    let own = containers.iter().filter(|it| it.service == service);
    match Vec::from_iter(own.map(|it| it.id.as_str())) {
        ids if is_plain && !ids.is_empty() => {
            let mut command = engine::docker(&["start"]);
            command.args(ids).stdout(Stdio::null());
            command
        }
        _ => compose.command(&["up", "--detach", "--no-recreate", "--no-deps", service]),
    }
}

/// The guest's engine stores guard's output, and a later upgrade could make that public.
fn shows_output(application: &Application) -> bool {
    application.settings.owner_access >= OwnerAccess::Logs
}

/// Copies the services' output to guard's. Docker Compose follows only the containers that run when it begins, so it
/// begins again after each start.
#[derive(Default)]
struct Logs {
    job: Option<Job>,
    /// The Unix time up to which the output is copied, while there is no job.
    since: Duration,
    interrupted_at: Duration,
}

impl Logs {
    fn interrupt(&mut self, now: Duration) {
        self.interrupted_at = now;
        if self.job.take().is_some() {
            self.since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        }
    }

    fn resume(&mut self, compose: &Compose, now: Duration) -> Result<()> {
        // Starts that follow each other closely share one interruption.
        if self.job.is_none() && now >= self.interrupted_at + POLL {
            let since = format!("--since={:.6}", self.since.as_secs_f64());
            let command = compose.command(&["logs", "--follow", "--no-color", &since]);
            self.job = Some(Job::start(command)?);
        }
        Ok(())
    }
}

/// For each public port, the process that a connection has reached. Only a new process is probed again, because a
/// server may log each empty connection, or block the address from which it comes.
#[derive(Default)]
struct Probes(BTreeMap<u16, u64>);

impl Probes {
    /// Returns the public ports that lead to their services.
    async fn run(&mut self, ports: &[Port], containers: &[Container]) -> BTreeSet<u16> {
        let proxies = sockets::own_listeners();
        let probe = async |port: &Port| {
            let serves =
                |it: &&Container| it.service == port.service && it.listening.contains(&port.target);
            let pid = containers.iter().find(serves)?.pid;
            let is_known = self.0.get(&port.public) == Some(&pid);
            (proxies.contains(&port.private)
                && (is_known || reaches(engine::host(), port, pid).await))
                .then_some((port.public, pid))
        };
        let reached = join_all(ports.iter().map(probe)).await;
        self.0 = reached.into_iter().flatten().collect();
        self.0.keys().copied().collect()
    }
}

#[tokio::test]
async fn only_a_stop_after_a_failure_has_a_limit() {
    let limit = Duration::ZERO;
    let failed = wind_down(Err(anyhow!("unhealthy")), std::future::pending(), limit);
    assert_eq!(failed.await.unwrap_err().to_string(), "unhealthy");
    let slow = async {
        sleep(Duration::from_millis(10)).await;
        Err(anyhow!("slow"))
    };
    let requested = wind_down(Ok(()), slow, limit);
    assert_eq!(requested.await.unwrap_err().to_string(), "slow");
}
