//! What a Docker Compose file leaves to its images: their digests, and the program and user that they start.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;
use std::process::{Command, Stdio};
use synod_audit::compose::application::client::Kind;
use synod_audit::compose::application::{Yaml, layout, syntax};
use synod_compose::settings::Settings;
use synod_compose::{Risk, images};

/// Describes an image as `docker image inspect` does, if the local engine has it.
pub(super) type Inspect<'a> = &'a dyn Fn(&str) -> Option<Value>;

pub(super) fn docker(image: &str) -> Option<Value> {
    // Without PATH, the C library would search its own default.
    std::env::var_os("PATH")?;
    let mut command = Command::new("docker");
    let output = command
        .args(["image", "inspect", "--", image])
        .stdin(Stdio::null())
        .output()
        .ok()?;
    let images: Vec<Value> = serde_json::from_slice(&output.stdout).ok()?;
    images
        .into_iter()
        .next()
        .filter(|_| output.status.success())
}

/// The name without its tag, its digest and Docker Hub's prefixes.
fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or_default();
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let name = tagged.map_or(name, |(name, _)| name);
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    name.strip_prefix("library/").unwrap_or(name)
}

pub(super) fn pin(image: &str, inspect: Inspect<'_>) -> Result<String> {
    if layout::digest(image).is_some() {
        return Ok(image.to_owned());
    }
    ensure!(
        !image.contains('$'),
        "image {image} uses a variable, but it is measured. Write a literal value"
    );
    ensure!(
        !image.contains('@'),
        "image {image} has no valid digest. Write 64 lower-case hex digits after @sha256:"
    );
    let about = inspect(image).unwrap_or_default();
    let names = about["RepoDigests"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    match names
        .filter(|it| repository(it) == repository(image))
        .find_map(layout::digest)
    {
        Some(digest) => Ok(format!("{image}@sha256:{digest}")),
        None => bail!(
            "image {image} is not pinned, and Docker knows no digest of it. Run `docker pull {image}`, or write \
             {image}@sha256:DIGEST"
        ),
    }
}

/// Stands for an image that could not be pinned, so that a run can go on to further problems. It is never written.
pub(super) fn placeholder(image: &str) -> String {
    let is_plain = !image.is_empty() && !image.contains(['$', '@']);
    format!(
        "{}@sha256:{}",
        if is_plain { image } else { "unknown" },
        "0".repeat(64)
    )
}

/// What Docker would start, in the text of a Docker Compose file.
pub(super) struct Start {
    pub entrypoint: Vec<String>,
    pub command: Yaml,
    /// `None` for root.
    pub user: Option<String>,
    /// The image's HEALTHCHECK, which is empty if it has none. `None` if Docker does not have the image.
    pub check: Option<Vec<String>>,
    /// The image's VOLUMEs, as clean paths.
    pub volumes: Vec<String>,
}

impl Start {
    pub(super) fn of(
        service: &Yaml,
        inspect: Inspect<'_>,
        warnings: &mut Vec<String>,
    ) -> Result<Self> {
        let image = service.get("image").text().unwrap_or_default();
        let (entrypoint, command, user) = (
            service.get("entrypoint"),
            service.get("command"),
            service.get("user"),
        );
        let about = inspect(image);
        let config = about
            .as_ref()
            .map(|it| &it["Config"])
            .filter(|it| it.is_object());
        let listed = |key: &str| config.map(|it| images::words(&it[key])).unwrap_or_default();
        ensure!(
            config.is_some() || !entrypoint.is_null(),
            "guard must start the image's own ENTRYPOINT, but Docker does not have the image. Run `docker pull {image}`, \
             or copy these from its Dockerfile to the service:\n  entrypoint: [its ENTRYPOINT, or nothing if it has none]{}{}",
            if command.is_null() {
                "\n  command: [its CMD]"
            } else {
                ""
            },
            if user.is_null() {
                "\n  user: its USER, or root"
            } else {
                ""
            },
        );
        if config.is_none() && user.is_null() {
            warnings.push(format!(
                "the program will run as root, because Docker does not have {image}. If that has a USER, add it as `user`"
            ));
        }
        let user = user.text().or(config.and_then(|it| it["User"].as_str()));
        let is_root = |user: &&str| user.split(':').all(|it| ["", "0", "root"].contains(&it));
        let words = match entrypoint {
            Yaml::Null => listed("Entrypoint"),
            _ => syntax::words(entrypoint).context("entrypoint")?,
        };
        let start = Self {
            // Docker reads `[""]` as no entrypoint.
            entrypoint: if words == [""] { Vec::new() } else { words },
            // An entrypoint in the file also replaces the image's CMD.
            command: match entrypoint.is_null() && command.scalars().concat().is_empty() {
                true => Yaml::list(listed("Cmd")),
                false => command.clone(),
            },
            user: user.filter(|it| !is_root(it)).map(str::to_owned),
            check: config.map(|it| images::words(&it["Healthcheck"]["Test"])),
            volumes: config.map(volumes).unwrap_or_default(),
        };
        ensure!(
            !start.entrypoint.is_empty() || !start.command.scalars().concat().is_empty(),
            "it has no program. Add its `command`"
        );
        if let Some(user) = start.user.as_ref().filter(|it| it.contains('$')) {
            bail!("user {user} uses a variable, which the host can set. Write a literal value");
        }
        Ok(start)
    }

    /// Docker mounts an anonymous volume at each VOLUME, and so creates a folder in any volume above it.
    pub(super) fn check_volumes(&self, dir: &str, settings: &Settings) -> Result<()> {
        let is_below = |path: &&String| path.as_str() != dir && syntax::is_within(path, dir);
        if let Some(path) = self.volumes.iter().find(is_below) {
            bail!(
                "its image has a VOLUME at {path}, so {dir} would not be empty and guard would not start. Pass --dir {path}"
            );
        }
        ensure!(
            self.volumes.is_empty()
                || self.volumes.iter().any(|it| syntax::is_within(dir, it))
                || settings.risks.contains(&Risk::UnprotectedData),
            "its image keeps data in {}, but only {dir} would be protected. Check --dir. {}",
            self.volumes.join(", "),
            Risk::UnprotectedData.advice()
        );
        Ok(())
    }
}

/// The ENTRYPOINT and the CMD of a service that runs Redis. Those of the stock images are known without Docker.
pub(super) fn redis_program(
    service: &Yaml,
    inspect: Inspect<'_>,
) -> Result<(Vec<String>, Vec<String>)> {
    let image = service.get("image").text().unwrap_or_default();
    if let Some(about) = inspect(image) {
        let config = &about["Config"];
        return Ok((
            images::words(&config["Entrypoint"]),
            images::words(&config["Cmd"]),
        ));
    }
    let server = match repository(image) {
        "redis" => "redis-server",
        "valkey/valkey" => "valkey-server",
        _ => bail!(
            "Docker does not have its image. Run `docker pull {image}`, or copy its ENTRYPOINT to `entrypoint`"
        ),
    };
    Ok((
        vec!["docker-entrypoint.sh".to_owned()],
        vec![server.to_owned()],
    ))
}

/// The image's VOLUMEs, if Docker has the image.
pub(super) fn data_folders(image: &str, inspect: Inspect<'_>) -> Option<Vec<String>> {
    Some(volumes(&inspect(image)?["Config"]))
}

/// Writes into each service what its image starts, if that is a database and Docker has the image.
pub(super) fn spell_out_databases(file: &mut Yaml, settings: &mut Settings, inspect: Inspect<'_>) {
    for (name, service) in file.get("services").entries().to_vec() {
        let image = service
            .get("image")
            .text()
            .filter(|_| Kind::of(&service).is_none());
        if let Some(about) = image.and_then(inspect) {
            images::spell_out(file, settings, &name, &about["Config"]);
        }
    }
}

fn volumes(config: &Value) -> Vec<String> {
    let paths = config["Volumes"].as_object().into_iter().flatten();
    Vec::from_iter(paths.map(|(path, _)| syntax::clean_path(path)))
}
