//! What a copy does before it asks for the lease. It pulls the images and checks the file, so a takeover needs no
//! registry, and a copy that cannot run fences nobody.

use super::engine::{self, Compose, Engine, Job, docker};
use super::pulling::pull;
use super::report::Report;
use anyhow::{Context, Result};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::File;
use std::time::Duration;
use synod_compose::syntax::{Mount, clean_path};
use synod_compose::{Application, Yaml, engine_file, images};

const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// How long the health port shows that the engine has failed, before guard exits.
const FAILURE_PAUSE: Duration = Duration::from_secs(30);
const LOG: &str = "/run/synod/engine.log";
const QUOTED_CHARS_MAX: usize = 400;

/// Retries until it succeeds or `stop` ends, because the owner of a CVM can read only the health port.
pub(super) async fn run(
    application: &Application,
    compose: &Compose,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let mut stop = std::pin::pin!(stop);
    compose.write_file(&engine_file(application, &BTreeSet::new(), engine::host()))?;
    Report::starting("checking the images").publish()?;
    let mut engine = Engine::start(Some(File::create(LOG)?))?;
    let attempts = async {
        let (mut pause, mut last) = (PAUSE_MIN, None::<String>);
        while let Some(obstacle) = attempt(application, compose, last.as_deref()).await? {
            Report::starting(&obstacle).publish()?;
            last = Some(obstacle);
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
        anyhow::Ok(())
    };
    let result = tokio::select! {
        result = engine.during(attempts) => result,
        () = &mut stop => Ok(Ok(())),
    };
    if let Err(why) = &result {
        show_failure(why)?;
        drop(tokio::time::timeout(FAILURE_PAUSE, stop).await);
    }
    result??;
    engine.stop().await?;
    // After a power cut, the engine would trust a layer whose files had not reached the disk.
    rustix::fs::syncfs(File::open(engine::DATA)?)?;
    Ok(Report::starting("").publish()?)
}

/// No service has run yet, so the engine's errors may be public.
fn show_failure(why: &anyhow::Error) -> Result<()> {
    let log = String::from_utf8_lossy(&std::fs::read(LOG)?).into_owned();
    log.lines().for_each(|it| tracing::warn!("engine: {it}"));
    let last = log.trim_end().lines().next_back().unwrap_or_default();
    let last = String::from_iter(last.chars().take(QUOTED_CHARS_MAX));
    Ok(Report::starting(format!("{why}: {last}")).publish()?)
}

/// Returns what keeps the application from running, if anything does. `last` is the result of the attempt before.
async fn attempt(
    application: &Application,
    compose: &Compose,
    last: Option<&str>,
) -> Result<Option<String>> {
    if !compose.run(&["config", "--quiet"]).await? {
        let why = "Docker Compose refuses the file. Check it with `docker compose config`";
        return Ok(Some(why.to_owned()));
    }
    let mut unused = engine::ids("/images/json").await?;
    if let Some(obstacle) = pull_missing(application, last).await? {
        return Ok(Some(obstacle));
    }
    for (name, service) in application.file.get("services").entries() {
        let image = service.get("image").text().unwrap_or_default();
        let about = engine::image(image).await?;
        let about = about.with_context(|| format!("the engine has lost {image}"))?;
        if let Some(path) = unlisted_volume(service, &about) {
            return Ok(Some(format!(
                "the image of {name} keeps data in {path}, which would not be protected. Mount a volume there, and run \
                 `synod compose protect` again"
            )));
        }
        if images::hides_fault(
            &application.file,
            &application.settings,
            name,
            &about["Config"],
        ) {
            return Ok(Some(format!(
                "the image of {name} starts a database with unsafe settings. Pull it on your machine, and deploy again"
            )));
        }
        unused.retain(|it| about["Id"] != **it);
    }
    for id in unused {
        // An image that stays only takes space.
        Job::succeeds(docker(&["image", "rm", "--force", &id])).await?;
    }
    Ok(None)
}

/// Pulls the images that the engine lacks, and shows which one it is at. Returns why one has failed, if one has.
async fn pull_missing(application: &Application, last: Option<&str>) -> Result<Option<String>> {
    let services = application.file.get("services").entries().iter();
    let images = BTreeSet::from_iter(services.filter_map(|it| it.1.get("image").text()));
    for (number, image) in (1..).zip(&images) {
        if engine::image(image).await?.is_some() {
            continue;
        }
        let name = image.split('@').next().unwrap_or_default();
        let progress = format!("pulling {name} ({number} of {})", images.len());
        let reason = match last {
            Some(obstacle) => format!("{progress}. The last attempt has failed: {obstacle}"),
            None => progress,
        };
        Report::starting(reason).publish()?;
        if let Some(cause) = pull(image).await? {
            return Ok(Some(format!("cannot pull {image}: {cause}")));
        }
    }
    Ok(None)
}

/// A VOLUME of the image at which the service mounts nothing. Docker would create an anonymous volume there.
fn unlisted_volume(service: &Yaml, image: &Value) -> Option<String> {
    let (mounts, declared) = (Mount::all(service), image["Config"]["Volumes"].as_object()?);
    let mut paths = declared.keys().map(|it| clean_path(it));
    paths.find(|path| !mounts.iter().any(|it| it.target == *path))
}

#[test]
fn a_volume_of_the_image_needs_a_mount_at_its_own_path() {
    let image = serde_json::json!({ "Config": { "Volumes": { "/data/db/": {} } } });
    for (service, expected) in [
        ("volumes: ['db:/data/db']", None),
        ("tmpfs: /data/db", None),
        ("volumes: ['db:/data']", Some("/data/db")),
    ] {
        let found = unlisted_volume(&Yaml::parse(service).unwrap(), &image);
        assert_eq!(found.as_deref(), expected, "{service}");
    }
}
