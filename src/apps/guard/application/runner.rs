//! Guard's program for an application. It starts the engine and the services on the mounted directory, watches them, and
//! stops them in order.

use super::engine::{self, Compose, Engine, Job};
use super::files;
use super::folders::Folders;
use super::report::Report;
use super::watch::{self, FirstStart, Postmaster, Postmasters, Watch};
use anyhow::{Result, anyhow, bail, ensure};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;
use synod_compose::paths::{DIR, LOCAL};
use synod_compose::settings::Storage;
use synod_compose::{Application, Database};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

const POLL: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// With the pauses between them, these take about four minutes.
const UP_ATTEMPTS_MAX: u32 = 10;
/// How long the health port shows that a first start has failed. It also spaces the attempts.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
/// How long the services get to stop after a failure. Docker gives a requested stop as long.
const STOP_TIMEOUT: Duration = Duration::from_secs(80);
/// A lock file that takes longer to read counts as unreadable.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
const STARTING: &str = "starting the services";

/// Returns once the application has stopped. An error makes guard exit, so that a standby takes over.
pub(super) async fn run(
    application: &Application,
    compose: &Compose,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let mut stop = pin!(stop);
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
    let mut engine = Engine::start()?;
    let unfinished = lay_out(application, &folders)?;
    compose.write_file(application, &unfinished)?;
    let serve = async {
        start(application, compose, &folders, unfinished).await?;
        let _logs = Job::start(compose.command(&["logs", "--follow", "--no-color"]))?;
        watch(application, &folders).await
    };
    let result = tokio::select! {
        ended = engine.during(serve) => ended?.map(|never| match never {}),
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

/// Returns the volumes that are new.
fn lay_out(application: &Application, folders: &Folders) -> Result<BTreeSet<String>> {
    for name in application.volumes_with(Storage::Local) {
        std::fs::create_dir_all(Path::new(LOCAL).join(name))?;
    }
    let protected = [Storage::Write, Storage::Fsync].map(|it| application.volumes_with(it));
    let unfinished = folders.create(protected.into_iter().flatten())?;
    files::deliver(&files::receive(application)?, Path::new(DIR), &unfinished)?;
    for database in &application.databases {
        folders.remove_lock_files(&database.volume, database.preset.lock_files)?;
    }
    Ok(unfinished)
}

async fn start(
    application: &Application,
    compose: &Compose,
    folders: &Folders,
    mut unfinished: BTreeSet<String>,
) -> Result<()> {
    if !unfinished.is_empty() {
        // This copies the images' files into the new volumes, and starts nothing.
        ensure!(
            compose.run(&["create"]).await?,
            "Docker Compose cannot create the containers"
        );
        let mut alone = Vec::from_iter(application.databases.iter().filter(|it| it.starts_alone));
        alone.retain(|it| unfinished.remove(&it.volume));
        // A database's other volumes go first, so that nothing is erased beside a database that is kept.
        unfinished.iter().try_for_each(|it| folders.finish(it))?;
        for database in alone {
            first_start(application, compose, database).await?;
            folders.finish(&database.volume)?;
        }
        Report::starting(STARTING).publish()?;
    }
    let mut pause = POLL;
    for _ in 0..UP_ATTEMPTS_MAX {
        if compose.run(&["up", "--detach", "--no-recreate"]).await? {
            return Ok(());
        }
        compose.run(&["logs", "--no-color", "--tail=20"]).await?;
        let containers = engine::containers().await.unwrap_or_default();
        Report::starting(format!("{}. Retrying", watch::obstacle(&containers))).publish()?;
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
    bail!("the services do not start on this copy")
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
        if let Ok(containers) = engine::containers().await {
            state = watch::first_start(service, &containers);
        }
    }
    if state == FirstStart::Interrupted {
        compose
            .run(&["logs", "--no-color", "--tail=20", service])
            .await?;
        let reason = format!(
            "{service} has failed to create its database. Check its variables, and that the quota has room"
        );
        Report::starting(reason).publish()?;
        compose.run(&["stop", service]).await?;
        sleep(FAILURE_PAUSE).await;
        bail!("the first start of {service} has failed. The next start begins it again");
    }
    // Its open files would stay in fsync mode, which applies to every unfinished volume.
    if application
        .volumes_with(Storage::Write)
        .any(|it| it == database.volume)
    {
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

async fn watch(application: &Application, folders: &Folders) -> Result<Infallible> {
    let (mut watch, mut late_read) = (Watch::default(), None);
    while !watch.gives_up() {
        let containers = engine::containers().await.ok();
        // PostgreSQL writes its file before it listens, so this order finds the file of each server that listens.
        let mut read = late_read
            .take()
            .unwrap_or_else(|| read_postmasters(application, folders));
        let answer = timeout(READ_TIMEOUT, &mut read).await;
        late_read = answer.is_err().then_some(read);
        let postmasters = answer.ok().and_then(Result::ok).unwrap_or_default();
        watch
            .observe(&application.ports, containers.as_deref(), &postmasters)
            .publish()?;
        sleep(POLL).await;
    }
    Err(anyhow!(
        "the application has been unhealthy for minutes, so this copy makes way for a standby"
    ))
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
