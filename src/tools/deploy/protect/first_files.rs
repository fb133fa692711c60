//! Keeps the owner's files out of Docker volumes that exist already. Guard fills a volume only when it is new, so a later
//! file or a later `import` would never arrive.

use super::local::{create_private_folder, write_private};
use anyhow::{Context, Result};
use std::collections::BTreeMap;
use std::path::Path;
use synod_compose::files::{self, Content, Entry, Files, Item};
use synod_compose::settings::{Settings, Storage};
use synod_compose::{Application, Yaml};

const FILE: &str = "first-files.json";

/// Every protected volume that an output has had, with the files that it has started with. A volume stays here when it
/// leaves the compose file, because its data stays too.
pub(crate) struct FirstFiles<'a> {
    folder: &'a Path,
    volumes: BTreeMap<String, Option<Item>>,
}

impl<'a> FirstFiles<'a> {
    /// Adds the volumes of an output to the record in `folder`, which also has that output's items.
    pub(crate) fn record(folder: &'a Path, output: &Application) -> Result<Self> {
        let path = folder.join(FILE);
        let damaged = || format!("{} is damaged. Delete it", path.display());
        let mut all: BTreeMap<String, Option<Item>> = match path.try_exists()? {
            true => serde_json::from_slice(&std::fs::read(&path)?).with_context(damaged)?,
            false => BTreeMap::new(),
        };
        for volume in output
            .volumes
            .iter()
            .filter(|it| it.storage != Storage::Local)
        {
            let (known, name) = (
                all.entry(volume.name.clone()).or_default(),
                item_name(&volume.name),
            );
            let line = std::fs::read(folder.join(format!("{name}.json"))).unwrap_or_default();
            if output.settings.files.get(&name) == Some(&files::hash(&line)) {
                *known = Some(Item::parse(&line)?);
            }
        }
        if !all.is_empty() {
            create_private_folder(folder)?;
            write_private(&path, &serde_json::to_string(&all)?)?;
        }
        Ok(Self {
            folder,
            volumes: all,
        })
    }

    /// Deletes the record, because there is no earlier output.
    pub(super) fn forget(folder: &Path) -> Result<()> {
        let path = folder.join(FILE);
        if path.try_exists()? {
            std::fs::remove_file(path)?;
        }
        Ok(())
    }

    /// Returns a problem for each existing volume that would not get what the owner expects. Each such volume keeps its
    /// first item in `files`, so deleting a local file is no change. `before` are the earlier output's settings.
    pub(super) fn check(
        self,
        file: &Yaml,
        files: &mut Files,
        [before, now]: [&Settings; 2],
    ) -> Vec<String> {
        let (mut problems, hashes) = (Vec::new(), files.hashes().unwrap_or_default());
        for (volume, first) in self.volumes {
            if now.import.contains(&volume) && !before.import.contains(&volume) {
                problems.push(format!(
                    "import: the volume {volume} exists already, and only a new one is imported. Remove it from `import`, \
                     mount {volume} in place of any folder, and send the files with `synod app cp`"
                ));
                continue;
            }
            let name = item_name(&volume);
            let is_changed = hashes.get(&name) != before.files.get(&name);
            let Some(item) = files.0.get_mut(&name).filter(|_| is_changed) else {
                continue;
            };
            if first.is_none() && before.files.contains_key(&name) {
                problems.push(format!(
                    "the files with which the volume {volume} has started are no longer in {}, so no change can be \
                     ruled out. Bring that folder back, or mount {volume} in place of the local path",
                    self.folder.display()
                ));
                continue;
            }
            match without_changes(item, first, &mounted_parts(file, &volume)) {
                Ok(kept) => *item = kept,
                Err(_) if before.import.contains(&volume) => problems.push(format!(
                    "the volume {volume} has been imported, and its folder would now be sent again. Keep it under `import`, \
                     or mount {volume} in place of the folder, and add {volume} to the top-level `volumes`"
                )),
                Err(path) => problems.push(format!(
                    "the volume {volume} has its files already, so your change of {} would not arrive. \
                     Undo the change, and use `synod app cp`. If no service has ever written there, you can add :ro to the mount \
                     instead. The services then see only your local files",
                    match path.as_str() {
                        "" | "file" => "its local file or folder".to_owned(),
                        path => format!("./{path} in its folder"),
                    }
                )),
            }
        }
        problems
    }
}

fn item_name(volume: &str) -> String {
    format!("{}{volume}", files::VOLUME)
}

/// The paths within this volume that services mount by themselves.
fn mounted_parts<'a>(file: &'a Yaml, volume: &str) -> Vec<&'a str> {
    let services = file.get("services").entries().iter();
    let mounts = services.flat_map(|it| it.1.get("volumes").items());
    let own = mounts.filter(|it| it.get("source").text() == Some(volume));
    own.filter_map(|it| it.get("volume").get("subpath").text())
        .collect()
}

/// Returns the first item with any new folder that is mounted, which guard creates. Fails with the path of an entry that
/// is otherwise new or changed.
fn without_changes(item: &Item, first: Option<Item>, parts: &[&str]) -> Result<Item, String> {
    let mut kept = first.unwrap_or_else(|| Item {
        salt: item.salt.clone(),
        ..Item::default()
    });
    for entry in &item.entries {
        let is_mounted = parts
            .iter()
            .any(|it| Path::new(it).starts_with(&entry.path));
        let is_mounted_folder = is_mounted && entry.content == Content::Folder;
        match kept
            .entries
            .iter()
            .find(|it: &&Entry| it.path == entry.path)
        {
            Some(old) if old == entry || is_mounted_folder && old.content == Content::Folder => {}
            None if is_mounted_folder => kept.entries.push(entry.clone()),
            // The owner knows a new file better than the folder that it is in.
            None if entry.content == Content::Folder && has_content(item, entry) => {}
            Some(_) | None => return Err(entry.path.clone()),
        }
    }
    Ok(kept)
}

fn has_content(item: &Item, folder: &Entry) -> bool {
    let is_inside =
        |it: &Entry| it.path != folder.path && Path::new(&it.path).starts_with(&folder.path);
    item.entries.iter().any(is_inside)
}
