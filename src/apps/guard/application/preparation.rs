//! What a copy does before it asks for the lease. It pulls the images and checks the file, so a takeover needs no
//! registry, and a copy that cannot run fences nobody.

use super::engine::{self, Compose, Engine, Job, docker};
use super::report::Report;
use anyhow::Result;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::Duration;
use synod_compose::syntax::{Mount, clean_path};
use synod_compose::{Application, Yaml};

const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// Retries until it succeeds or `stop` ends, because the owner of a CVM can read only the health port.
pub(super) async fn run(
    application: &Application,
    compose: &Compose,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    compose.write_file(application, &BTreeSet::new())?;
    Report::starting("checking the images").publish()?;
    let mut engine = Engine::start()?;
    let attempts = async {
        let mut pause = PAUSE_MIN;
        while let Some(obstacle) = attempt(application, compose).await? {
            Report::starting(obstacle).publish()?;
            tokio::time::sleep(pause).await;
            pause = PAUSE_MAX.min(2 * pause);
        }
        anyhow::Ok(())
    };
    tokio::select! {
        result = engine.during(attempts) => result??,
        () = stop => {}
    }
    engine.stop().await?;
    // After a power cut, the engine would trust a layer whose files had not reached the disk.
    rustix::fs::syncfs(std::fs::File::open(engine::DATA)?)?;
    Ok(Report::starting("").publish()?)
}

/// Returns what keeps the application from running, if anything does.
async fn attempt(application: &Application, compose: &Compose) -> Result<Option<String>> {
    if !compose.run(&["config", "--quiet"]).await? {
        let unset = application
            .variables
            .iter()
            .filter(|it| synod_command::variable(it).is_none());
        return Ok(Some(
            match Vec::from_iter(unset.map(String::as_str))
                .join(", ")
                .as_str()
            {
                "" => "Docker Compose refuses the file. Check it with `docker compose config`"
                    .to_owned(),
                names => format!(
                    "Docker Compose refuses the file. Check whether it needs these unset variables: {names}"
                ),
            },
        ));
    }
    let mut unused = engine::ids("/images/json").await?;
    for (name, service) in application.file.get("services").entries() {
        let image = service.get("image").text().unwrap_or_default();
        let Some(about) = inspect_or_pull(image).await? else {
            return Ok(Some(format!(
                "cannot pull {image}. Check that it is public. Retrying"
            )));
        };
        if let Some(path) = unlisted_volume(service, &about) {
            return Ok(Some(format!(
                "the image of {name} keeps data in {path}, which would not be protected. Mount a volume there, and run \
                 `synod compose protect` again"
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

async fn inspect_or_pull(image: &str) -> Result<Option<Value>> {
    let path = format!("/images/{image}/json");
    if let Some(about) = engine::get(&path).await? {
        return Ok(Some(about));
    }
    Job::succeeds(docker(&["pull", "--quiet", "--", image])).await?;
    engine::get(&path).await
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
