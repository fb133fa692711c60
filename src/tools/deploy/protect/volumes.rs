//! Makes every data folder of a whole application a named volume, which is what guard protects. A file or
//! folder beside the compose file comes along: in such a volume if a service can write to it, and otherwise read-only.
//!
//! A Docker volume's name selects its folder in guard's volume. So a new name depends only on the path that it
//! replaces, and never on the rest of the file.

use super::image::{self, Inspect};
use super::local::{Local, has_files, locate, slug};
use super::notes::Notes;
use anyhow::{Result, anyhow, bail, ensure};
use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use synod_compose::Yaml;
use synod_compose::files::{self, Content, Entry, Item};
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
const LOGS: &str = "/var/log";
/// The name of a mounted file in the volume that holds only that.
const SINGLE_FILE: &str = "file";
const FILE_ENDINGS: &str = "cfg cnf conf crt db env ini js json key pem py sh sock sql sqlite sqlite3 toml txt xml yaml yml";

struct Editor<'a, 'b> {
    local: &'a mut Local<'b>,
    /// What each volume stands for. A declared one stands for itself.
    origins: BTreeMap<String, String>,
    /// Every mount of the original file.
    mounts: Vec<Mount>,
    /// The options of each declared volume that is a tmpfs.
    in_memory: BTreeMap<String, String>,
    earlier: &'a Yaml,
    notes: &'a mut Notes,
}

/// `earlier` has the services and volumes of the earlier output.
pub(super) fn name_all(
    file: &mut Yaml,
    earlier: &Yaml,
    local: &mut Local<'_>,
    inspect: Inspect<'_>,
    notes: &mut Notes,
) {
    for (name, service) in file.entry("services").entries_mut() {
        if notes
            .check(&format!("service {name}"), check_syntax(service))
            .is_none()
        {
            service.remove("volumes");
        }
    }
    let services = file.get("services").entries().iter();
    let mut editor = Editor {
        local,
        origins: BTreeMap::new(),
        mounts: services.flat_map(|it| Mount::all(&it.1)).collect(),
        in_memory: BTreeMap::new(),
        earlier,
        notes,
    };
    let mut docker_names = BTreeMap::new();
    for (name, volume) in file.get("volumes").entries() {
        let checked = editor.read_declared(name, volume, &mut docker_names);
        editor.notes.check(&format!("volume {name}"), checked);
    }
    for (name, service) in file.entry("services").entries_mut() {
        editor.edit(name, service, inspect);
    }
    file.remove("volumes");
    for name in editor.origins.keys() {
        file.entry("volumes").entry(name);
    }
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

impl Editor<'_, '_> {
    fn read_declared(
        &mut self,
        name: &str,
        volume: &Yaml,
        docker_names: &mut BTreeMap<String, String>,
    ) -> Result<()> {
        let (driver, options) = (volume.get("driver").text(), volume.get("driver_opts"));
        let (kind, device) = (options.get("type").text(), options.get("device").text());
        ensure!(
            self.mounts
                .iter()
                .any(|it| it.source == Source::Volume(name.to_owned())),
            "no service mounts it, so nothing would be stored in it. Mount it, or remove it"
        );
        if kind == Some("tmpfs") {
            let size = options.get("o").text().unwrap_or_default();
            self.in_memory.insert(name.to_owned(), size.to_owned());
            return Ok(());
        }
        self.origins.insert(name.to_owned(), name.to_owned());
        ensure!(
            driver.is_none_or(|it| it == "local")
                && kind.is_none_or(|it| ["none", "bind", ""].contains(&it)),
            "guard cannot protect other storage. Remove its driver and driver_opts"
        );
        let docker_name = device.or(volume.get("name").text()).unwrap_or(name);
        if let Some(other) = docker_names.insert(docker_name.to_owned(), name.to_owned()) {
            bail!("the volume {other} is {docker_name} too. Use one of them everywhere");
        }
        let external = volume.get("external");
        let is_external = external.is_true() || !external.entries().is_empty();
        ensure!(
            !is_external && !device.is_some_and(|it| has_files(self.local.folder, it)),
            "guard would store it without the files that it has now. Put them into a folder beside the compose file, and \
             mount that. To start without them, remove its `external` and `driver_opts`"
        );
        Ok(())
    }

    fn edit(&mut self, name: &str, service: &mut Yaml, inspect: Inspect<'_>) {
        let (mut items, mounts) = (service.get("volumes").items().to_vec(), Mount::all(service));
        match image::data_folders(service.get("image").text().unwrap_or_default(), inspect) {
            Some(paths) => {
                let missing = paths.into_iter().filter(|path| !mounts.iter().any(|it| it.target == *path));
                items.extend(missing.map(|it| Yaml::from(syntax::escape(&it))));
            }
            None => self.notes.warnings.push(format!(
                "{name}: Docker does not have its image. If that has a VOLUME without a mount, guard will not start. \
                 Pull it, and run this again"
            )),
        }
        service.remove("volumes");
        for item in items {
            // A variable without a value has been reported already.
            let is_literal = item
                .scalars()
                .iter()
                .all(|it| syntax::literal(it).is_some());
            let added = is_literal.then(|| self.add(name, service, &item));
            if added
                .and_then(|it| self.notes.check(&format!("service {name}"), it))
                .is_none()
            {
                // The placeholder keeps the audit from reporting a missing volume too. It is never written.
                let target = item
                    .text()
                    .and_then(|it| Some(it.rsplit_once(":/")?.1.split(':').next()?.to_owned()));
                let target =
                    syntax::clean_path(&target.unwrap_or(Mount::of(&item).target)).replace('$', "");
                let volume = slug(name, &target);
                service.entry("volumes").add(format!("{volume}:{target}"));
                self.origins.entry(volume).or_default();
            }
        }
    }

    /// Adds an item of `volumes` to the service, in the form that guard runs.
    fn add(&mut self, name: &str, service: &mut Yaml, item: &Yaml) -> Result<()> {
        let mount = Mount::of(item);
        let target = &mount.target;
        let edited = match &mount.source {
            Source::Volume(volume) if self.in_memory.contains_key(volume) => {
                let uses = self
                    .mounts
                    .iter()
                    .filter(|it| it.source == mount.source && !it.is_read_only);
                ensure!(
                    uses.count() == 1 && !mount.is_read_only,
                    "the tmpfs {volume} is shared, which guard does not support. Pass its content over the network instead. \
                     Without its driver_opts, its files would be stored, and stay in the bucket and in snapshots"
                );
                let line = format!("{target}:{}", self.in_memory[volume]);
                service.entry("tmpfs").add(line.trim_end_matches(':'));
                return Ok(());
            }
            Source::Volume(volume) => {
                ensure!(
                    self.origins.contains_key(volume),
                    "the volume {volume} is not declared. Add it to the top-level `volumes`"
                );
                item.clone()
            }
            Source::Bind(path) if !is_system_path(path) => match self.written_root(path) {
                Some(root) => self.protect(name, &mount, path, &root)?,
                // The guest has logs of its own, and may have any other absolute path that is empty here.
                None if path.starts_with('/')
                    && (syntax::is_within(path, LOGS) || !has_files(self.local.folder, path)) =>
                {
                    item.clone()
                }
                None => format!(
                    "{}:{target}:ro",
                    self.local.add_read_only(&path.replace("$$", "$"))?
                )
                .into(),
            },
            Source::Other if item.get("type").text() != Some("tmpfs") => {
                let volume = self.name(name, target)?;
                self.warn_of_new(name, target, &volume);
                short_form(&volume, &mount)
            }
            Source::Bind(_) | Source::Other => item.clone(),
        };
        service.entry("volumes").add(edited);
        Ok(())
    }

    fn warn_of_new(&mut self, name: &str, target: &str, volume: &str) {
        if self
            .earlier
            .get("volumes")
            .entries()
            .iter()
            .any(|it| it.0 == volume)
        {
            return;
        }
        self.notes.warnings.push(format!("{name}: {target} is now the protected volume {volume}, which starts with the image's files"));
    }

    /// The outermost mounted folder that holds `path`, if a service writes anywhere in it. Mounts within one another
    /// share their files, so they must share a volume.
    fn written_root(&self, path: &str) -> Option<String> {
        let binds = self.mounts.iter().filter_map(|it| match &it.source {
            Source::Bind(path) if !is_system_path(path) => Some((path.as_str(), it.is_read_only)),
            Source::Bind(_) | Source::Volume(_) | Source::Other => None,
        });
        let around = binds
            .clone()
            .map(|it| it.0)
            .filter(|it| below(path, it).is_some());
        let root = around.min_by_key(|it| parts(it).len()).unwrap_or(path);
        binds
            .clone()
            .any(|it| !it.1 && below(it.0, root).is_some())
            .then(|| root.to_owned())
    }

    /// Returns the mount of the volume that takes the place of `root`. That has the files of `root`, if there are any.
    fn protect(&mut self, name: &str, mount: &Mount, path: &str, root: &str) -> Result<Yaml> {
        let (volume, source) = (self.name("bind", root)?, root.replace("$$", "$"));
        let (is_file, target) = (self.is_file(&path.replace("$$", "$")), &mount.target);
        let is_imported = self.local.imports.contains_key(&volume);
        let is_filled = is_file || !is_imported && has_files(self.local.folder, &source);
        let mut subpath = below(path, root).unwrap_or_default().replace("$$", "$");
        let item = format!("{}{volume}", files::VOLUME);
        if is_filled && !self.local.files.0.contains_key(&item) {
            let entries = self.local.read(&source).map_err(|why| {
                anyhow!("{why:#}. To send them to a new volume, add `import: [{source}]` to x-synod, which needs `owner-access: full`. To start without them, or if the volume exists already, mount `{volume}:{target}` instead, and add {volume} to the top-level `volumes`")
            })?;
            self.local.files.0.insert(
                item.clone(),
                Item {
                    entries: in_folder(entries),
                    ..Item::default()
                },
            );
        }
        match (is_file, subpath.is_empty()) {
            (true, true) => SINGLE_FILE.clone_into(&mut subpath),
            (true, false) => drop(self.local.read(&path.replace("$$", "$"))?),
            (false, false) => add_folders(
                &mut self.local.files.0.entry(item).or_default().entries,
                &subpath,
            ),
            (false, true) if is_filled || is_imported => return Ok(short_form(&volume, mount)),
            (false, true) => {
                self.warn_of_new(name, target, &volume);
                return Ok(short_form(&volume, mount));
            }
        }
        let short = short_form(&volume, mount);
        let mut long = Mount::of(&short).long_form(&short);
        long.set(
            "volume",
            Yaml::map([
                ("subpath", syntax::escape(&subpath).into()),
                ("nocopy", true.into()),
            ]),
        );
        Ok(long)
    }

    /// Whether the source of a bind mount is a file here, or else has the name of one.
    fn is_file(&self, path: &str) -> bool {
        let ending = Path::new(path).extension().and_then(|it| it.to_str());
        let found = locate(self.local.folder, path).metadata();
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

fn short_form(volume: &str, mount: &Mount) -> Yaml {
    let mode = if mount.is_read_only { ":ro" } else { "" };
    format!("{volume}:{}{mode}", mount.target).into()
}

fn parts(path: &str) -> Vec<Component<'_>> {
    Path::new(path)
        .components()
        .filter(|it| *it != Component::CurDir)
        .collect()
}

/// Where `path` is within `folder`. The folders that hold the compose file count as holding only themselves.
fn below(path: &str, folder: &str) -> Option<String> {
    let (path, folder) = (parts(path), parts(folder));
    let rest = path.strip_prefix(&folder[..])?;
    let is_project = folder.iter().all(|it| *it == Component::ParentDir);
    let is_inside = rest.is_empty() || !is_project && !rest.contains(&Component::ParentDir);
    is_inside.then(|| PathBuf::from_iter(rest).display().to_string())
}

/// A folder as Docker creates it for a mount.
fn folder(path: &str) -> Entry {
    Entry {
        path: path.to_owned(),
        mode: 0o755,
        uid: 0,
        gid: 0,
        content: Content::Folder,
    }
}

/// Puts a single file into a folder, because a volume is one.
fn in_folder(mut entries: Vec<Entry>) -> Vec<Entry> {
    if let [file] = &mut entries[..]
        && file.content != Content::Folder
    {
        SINGLE_FILE.clone_into(&mut file.path);
        entries.insert(0, folder(""));
    }
    entries
}

/// Adds the missing folders down to `path`, because Docker mounts only a part of a volume that exists.
fn add_folders(entries: &mut Vec<Entry>, path: &str) {
    for path in Vec::from_iter(Path::new(path).ancestors())
        .into_iter()
        .rev()
    {
        if entries.iter().all(|it| Path::new(&it.path) != path) {
            entries.push(folder(&path.display().to_string()));
        }
    }
}

/// Fails if a service mounts files from beside the compose file. They come along only with a whole application.
pub(super) fn refuse_local_files(file: &Yaml, folder: &Path) -> Result<()> {
    for (name, service) in file.get("services").entries() {
        for Mount { source, .. } in Mount::all(service) {
            if let Source::Bind(path) = source {
                ensure!(
                    path.starts_with('/') || !has_files(folder, &path),
                    "service {name}: {path} would not be copied. Protect the whole application, or put it into the image. To \
                     start without its files, mount a named volume instead"
                );
            }
        }
    }
    Ok(())
}

fn is_system_path(path: &str) -> bool {
    let is_data = |it: &&str| path != *it && syntax::is_within(path, it);
    path.starts_with('/')
        && !PERSISTENT_FOLDERS.iter().any(is_data)
        && SYSTEM_FOLDERS
            .iter()
            .any(|it| syntax::is_within(path, it) || syntax::is_within(it, path))
}
