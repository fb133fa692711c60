//! Makes every data folder of a whole application a named volume, which is what guard protects.
//!
//! A Docker volume's name selects its folder in guard's volume. So a new name depends only on the path that it
//! replaces, and never on the rest of the file.

use super::image::{self, Inspect};
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use synod_command::files::typed_path;
use synod_compose::Yaml;
use synod_compose::syntax::{self, Mount, Source};

/// A path of the guest below one of these is not the application's data.
const SYSTEM_FOLDERS: [&str; 13] = [
    "/dev",
    "/dstack",
    "/etc",
    "/lib",
    "/proc",
    "/run",
    "/sys",
    "/tapp",
    "/usr",
    "/var/lib/containerd",
    "/var/lib/docker",
    "/var/run",
    "/var/volatile",
];
/// dstack offers these for data, although they are among those.
const PERSISTENT_FOLDERS: [&str; 2] = ["/dstack/persistent", "/var/volatile/dstack/persistent"];
/// These only keep an empty folder in Git.
const PLACEHOLDERS: [&str; 3] = [".gitignore", ".gitkeep", ".keep"];
const FILE_ENDINGS: &str = "cfg cnf conf crt db env ini js json key pem py sh sock sql sqlite sqlite3 toml txt xml yaml yml";

struct Editor<'a> {
    /// The folder of the user's file.
    folder: &'a Path,
    /// What each volume stands for. A declared one stands for itself.
    origins: BTreeMap<String, String>,
    /// The sources that some service writes to.
    written: Vec<Source>,
    /// The options of each declared volume that is a tmpfs.
    in_memory: BTreeMap<String, String>,
    warnings: &'a mut Vec<String>,
}

pub(super) fn name_all(
    file: &mut Yaml,
    folder: &Path,
    inspect: Inspect<'_>,
    warnings: &mut Vec<String>,
) -> Result<()> {
    for (name, service) in file.get("services").entries() {
        check_syntax(service).with_context(|| format!("service {name}"))?;
    }
    let mounts = file
        .get("services")
        .entries()
        .iter()
        .flat_map(|it| Mount::all(&it.1));
    let mounts = Vec::from_iter(mounts);
    refuse_nested_binds(&mounts)?;
    let is_mounted = |name: &String| {
        mounts
            .iter()
            .any(|it| it.source == Source::Volume(name.clone()))
    };
    if let Some((name, _)) = file
        .get("volumes")
        .entries()
        .iter()
        .find(|it| !is_mounted(&it.0))
    {
        bail!(
            "no service mounts the volume {name}, so nothing would be stored in it. Mount it, or remove it"
        );
    }
    let mut editor = Editor {
        folder,
        origins: BTreeMap::new(),
        written: mounts
            .into_iter()
            .filter(|it| !it.is_read_only)
            .map(|it| it.source)
            .collect(),
        in_memory: BTreeMap::new(),
        warnings,
    };
    editor.read_declared(file.get("volumes"))?;
    for (name, service) in file.entry("services").entries_mut() {
        editor
            .edit(name, service, inspect)
            .with_context(|| format!("service {name}"))?;
    }
    file.remove("volumes");
    for name in editor.origins.keys() {
        file.entry("volumes").entry(name);
    }
    Ok(())
}

/// Docker Compose would refuse these mistakes, but it never sees the original.
fn check_syntax(service: &Yaml) -> Result<()> {
    let list = service.get("volumes");
    ensure!(
        matches!(list, Yaml::List(_) | Yaml::Null) && service.get("volume").is_null(),
        "write its mounts as a list under `volumes`, such as [data:/var/lib/data]"
    );
    for item in list.items() {
        let target = item.text().map_or(item.get("target").text(), |it| {
            it.split(':').nth(1).or(Some(it))
        });
        ensure!(
            target.is_some_and(|it| it.starts_with('/'))
                || item.scalars().iter().any(|it| it.contains('$')),
            "a mount has no absolute target. Write VOLUME:/PATH, without a space"
        );
    }
    Ok(())
}

/// A folder that becomes a volume would no longer share its files with a mount inside or around it.
fn refuse_nested_binds(mounts: &[Mount]) -> Result<()> {
    let binds = mounts.iter().filter_map(|it| match &it.source {
        Source::Bind(path) if !is_system_path(path) => Some((path, it.is_read_only)),
        Source::Bind(_) | Source::Volume(_) | Source::Other => None,
    });
    for (outer, is_outer_read_only) in binds.clone() {
        for (inner, is_inner_read_only) in binds.clone() {
            let [parent, child] = [outer, inner].map(|it| Path::new(it.trim_start_matches("./")));
            ensure!(
                is_outer_read_only && is_inner_read_only
                    || child == parent
                    || !child.starts_with(parent),
                "{inner} is inside {outer}, and as volumes they would share no files. Mount one named volume for both, with `volume.subpath` for the inner one"
            );
        }
    }
    Ok(())
}

impl Editor<'_> {
    fn read_declared(&mut self, volumes: &Yaml) -> Result<()> {
        let mut docker_names = BTreeMap::new();
        for (name, volume) in volumes.entries() {
            let (driver, options) = (volume.get("driver").text(), volume.get("driver_opts"));
            let kind = options.get("type").text();
            if kind == Some("tmpfs") {
                self.in_memory.insert(
                    name.clone(),
                    options.get("o").text().unwrap_or_default().to_owned(),
                );
                continue;
            }
            ensure!(
                driver.is_none_or(|it| it == "local")
                    && kind.is_none_or(|it| ["none", "bind", ""].contains(&it)),
                "volume {name}: guard cannot protect other storage. Remove its driver and driver_opts"
            );
            let docker_name = options
                .get("device")
                .text()
                .or(volume.get("name").text())
                .unwrap_or(name);
            if let Some(other) = docker_names.insert(docker_name, name) {
                bail!(
                    "the volumes {other} and {name} are both {docker_name}. Use one of them everywhere"
                );
            }
            let external = volume.get("external");
            let is_external = external.is_true() || !external.entries().is_empty();
            ensure!(
                !is_external
                    && !options
                        .get("device")
                        .text()
                        .is_some_and(|it| has_files(self.folder, it)),
                "volume {name}: guard would store it without the files that it has now. Put them into `configs` or the \
                 image. To start without them, remove its `external` and `driver_opts`"
            );
            self.origins.insert(name.clone(), name.clone());
        }
        Ok(())
    }

    fn edit(&mut self, name: &str, service: &mut Yaml, inspect: Inspect<'_>) -> Result<()> {
        let (mut items, mounts) = (service.get("volumes").items().to_vec(), Mount::all(service));
        match image::data_folders(service.get("image").text().unwrap_or_default(), inspect) {
            Some(paths) => {
                let missing = paths.into_iter().filter(|path| !mounts.iter().any(|it| it.target == *path));
                items.extend(missing.map(|it| Yaml::from(syntax::escape(&it))));
            }
            None => self.warnings.push(format!(
                "{name}: Docker does not have its image. If that has a VOLUME without a mount, guard will not start. \
                 Pull it, and run this again"
            )),
        }
        // PostgreSQL 18 has moved its data, and the preset must find it.
        let moved = image::variable(
            service.get("image").text().unwrap_or_default(),
            "PGDATA",
            inspect,
        );
        if let Some(path) = moved.filter(|it| {
            it != "/var/lib/postgresql/data"
                && syntax::environment(service)
                    .iter()
                    .all(|it| it.0 != "PGDATA")
        }) {
            match service.entry("environment") {
                Yaml::List(items) => items.push(format!("PGDATA={path}").into()),
                map => map.set("PGDATA", path),
            }
        }
        service.remove("volumes");
        for item in items {
            self.add(name, service, item)?;
        }
        Ok(())
    }

    /// Adds an item of `volumes` to the service, in the form that guard runs.
    fn add(&mut self, name: &str, service: &mut Yaml, item: Yaml) -> Result<()> {
        if let Some(text) = item
            .scalars()
            .into_iter()
            .find(|it| syntax::literal(it).is_none())
        {
            bail!(
                "the mount {text} uses a variable, which the host can set. Write a literal value"
            );
        }
        let mount = Mount::of(&item);
        let (target, is_written) = (&mount.target, self.written.contains(&mount.source));
        let (prefix, origin) = match &mount.source {
            Source::Volume(volume) if self.in_memory.contains_key(volume) => {
                let uses = self
                    .written
                    .iter()
                    .filter(|it| **it == mount.source)
                    .count();
                ensure!(
                    uses == 1 && !mount.is_read_only,
                    "the tmpfs {volume} is shared. Remove its driver_opts"
                );
                let line = format!("{target}:{}", self.in_memory[volume]);
                service.entry("tmpfs").add(line.trim_end_matches(':'));
                return Ok(());
            }
            Source::Bind(path) if !path.starts_with('/') => {
                ensure!(
                    is_written && !self.is_file(path),
                    "dstack gets only the compose file, so it would lack {path}. Put that into `configs` or the image"
                );
                ("bind", path)
            }
            Source::Bind(path) if is_written && !is_system_path(path) => {
                ensure!(
                    !self.is_file(path),
                    "guard protects only folders, and {path} looks like a file. Put it into `configs` or the image, or add :ro"
                );
                ("bind", path)
            }
            Source::Other if item.get("type").text() != Some("tmpfs") => (name, target),
            Source::Volume(_) | Source::Bind(_) | Source::Other => {
                service.entry("volumes").add(item);
                return Ok(());
            }
        };
        let volume = self.name(prefix, origin)?;
        ensure!(
            !matches!(&mount.source, Source::Bind(path) if has_files(self.folder, path)),
            "the files in {origin} would not be copied. Put them into `configs` or the image. To start without them, mount \
             `{volume}:{target}` instead, and add {volume} to the top-level `volumes`. A deployed application keeps what it \
             has stored there"
        );
        self.warnings.push(format!("{name}: {target} is now the protected volume {volume}, which starts with the image's files"));
        let mode = if mount.is_read_only { ":ro" } else { "" };
        service
            .entry("volumes")
            .add(format!("{volume}:{target}{mode}"));
        Ok(())
    }

    /// Whether the source of a bind mount is a file here, or else has the name of one.
    fn is_file(&self, path: &str) -> bool {
        let ending = Path::new(path).extension().and_then(|it| it.to_str());
        let found = self.folder.join(path).metadata();
        found.map_or(
            path.ends_with("file") && !path.ends_with("profile")
                || ending.is_some_and(|it| FILE_ENDINGS.split(' ').any(|known| known == it)),
            |it| it.is_file(),
        )
    }

    fn name(&mut self, prefix: &str, path: &str) -> Result<String> {
        let name = slug(prefix, path);
        let origin = format!("{prefix} {}", path.trim_start_matches("./"));
        if *self
            .origins
            .entry(name.clone())
            .or_insert_with(|| origin.clone())
            != origin
        {
            bail!(
                "{path} needs a volume, but the name {name} is taken. Mount a named volume instead"
            );
        }
        Ok(name)
    }
}

/// Fails if a service mounts files from beside the compose file. dstack gets only the compose file, so it would lack them.
pub(super) fn refuse_local_files(file: &Yaml, folder: &Path) -> Result<()> {
    for (name, service) in file.get("services").entries() {
        for Mount { source, .. } in Mount::all(service) {
            if let Source::Bind(path) = source {
                ensure!(
                    path.starts_with('/') || !has_files(folder, &path),
                    "service {name}: {path} would not be copied. Put it into `configs` or the image. To start without its \
                     files, mount a named volume instead"
                );
            }
        }
    }
    Ok(())
}

/// Whether the source of a mount has any content on this machine. A database's folder is often closed to the user, so
/// one that cannot be read counts too.
fn has_files(folder: &Path, source: &str) -> bool {
    let path = folder.join(typed_path(source).unwrap_or_else(|_| source.into()));
    match path.read_dir() {
        Ok(mut entries) => entries
            .any(|it| !it.is_ok_and(|it| PLACEHOLDERS.iter().any(|name| it.file_name() == *name))),
        Err(why) => why.kind() != ErrorKind::NotFound,
    }
}

fn is_system_path(path: &str) -> bool {
    let is_data = |it: &&str| path != *it && syntax::is_within(path, it);
    !PERSISTENT_FOLDERS.iter().any(is_data)
        && SYSTEM_FOLDERS
            .iter()
            .any(|it| syntax::is_within(path, it) || syntax::is_within(it, path))
}

fn slug(prefix: &str, path: &str) -> String {
    let parts = path.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    Vec::from_iter(
        [prefix]
            .into_iter()
            .chain(parts.filter(|it| !it.is_empty())),
    )
    .join("-")
}
