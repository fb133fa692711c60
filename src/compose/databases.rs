//! Finds the services that have a preset, and decides what each needs.

use crate::presets::{self, Preset};
use crate::settings::{KEY, Settings, Storage};
use crate::syntax::{self, Mount, Source};
use crate::yaml::Yaml;

pub struct Database {
    pub service: String,
    pub preset: &'static Preset,
    /// The protected volume with its data.
    pub volume: String,
    /// Whether it syncs before it answers, and is the volume's only writer.
    pub(crate) can_commit_on_fsync: bool,
    /// Whether its first start runs before all other services, and begins again after an interruption.
    pub starts_alone: bool,
}

pub(crate) fn find(file: &Yaml, settings: &Settings, warnings: &mut Vec<String>) -> Vec<Database> {
    let mut found = Vec::new();
    for (name, service) in file.get("services").entries() {
        let mut warn = |text: String| warnings.push(format!("{name}: {text}"));
        let preset = match settings.presets.get(name) {
            Some(chosen) => *chosen,
            None => recognise(name, service, &mut warn),
        };
        let Some(preset) = preset else { continue };
        let Some(folders) = data_folders(service, preset) else {
            warn("its data folder is a variable, so it gets no preset, and may be in no volume. Write a literal path".to_owned());
            continue;
        };
        let Some(volume) = data_volume(service, &folders) else {
            let folder = &folders[0];
            warn(format!(
                "no volume holds its data, so each start begins empty. Mount one at {folder}"
            ));
            continue;
        };
        if settings.volumes.get(&volume) == Some(&Storage::Local) {
            continue;
        }
        let syncs = syncs(service, preset);
        if !syncs {
            let advice = preset.advice;
            warn(format!(
                "it answers before it has synced, so a failover can lose acknowledged writes. {advice}"
            ));
        }
        // A service that it waits for would run during its first start, and could show a client its data.
        let is_independent = ["depends_on", "links", "network_mode"].iter().all(|key| {
            let value = service.get(key);
            value.items().is_empty() && value.entries().is_empty()
        });
        if preset.has_fragile_first_start && !is_independent {
            warn("guard cannot repeat an interrupted first start of a database that needs other services. Remove its \
                  depends_on, links and network_mode if you can".to_owned());
        }
        found.push(Database {
            service: name.clone(),
            preset,
            can_commit_on_fsync: syncs && writers(file, &volume) == 1,
            starts_alone: preset.has_fragile_first_start && is_independent,
            volume,
        });
    }
    found
}

/// A database's image also runs its clients, as in a job that makes backups.
fn recognise(name: &str, service: &Yaml, warn: &mut impl FnMut(String)) -> Option<&'static Preset> {
    let image = service.get("image").text()?.split('@').next()?;
    let preset = presets::named(image.rsplit('/').next()?.split(':').next()?)?;
    let words = words(service);
    let is_server = |word: &String| {
        word.rsplit('/')
            .next()
            .is_some_and(|it| preset.servers.contains(&it))
    };
    let is_default =
        service.get("entrypoint").is_null() && words.first().is_none_or(|it| it.starts_with('-'));
    // `postgres` is also the usual name of the user, the host and the database.
    let is_named = match preset.servers.contains(&preset.name) {
        true => words.first().is_some_and(is_server),
        false => words.iter().any(is_server),
    };
    if !is_default && !is_named {
        warn(format!(
            "it has a command of its own, so it gets no preset. Add `{name}: {}` or `{name}: none` to `presets` in {KEY}",
            preset.name
        ));
    }
    (is_default || is_named).then_some(preset)
}

/// The entrypoint and the command, also those of a shell's script, split at spaces and without quotes.
fn exact_words(service: &Yaml) -> Vec<String> {
    let scalars = ["entrypoint", "command"]
        .map(|key| service.get(key).scalars())
        .concat();
    let words = scalars.into_iter().flat_map(str::split_whitespace);
    Vec::from_iter(words.map(|it| it.replace(['"', '\'', ';'], "")))
}

fn words(service: &Yaml) -> Vec<String> {
    Vec::from_iter(
        exact_words(service)
            .iter()
            .map(|it| it.to_ascii_lowercase()),
    )
}

/// Each word as a name with its value, for `--name value`, `--name=value` and `name=value`.
fn options(words: &[String]) -> Vec<(String, String)> {
    let pairs = words.iter().enumerate().map(|(index, word)| {
        word.split_once('=')
            .unwrap_or((word, words.get(index + 1).map_or("", String::as_str)))
    });
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// The last value of each option counts. PostgreSQL's `-F` turns fsync off.
fn syncs(service: &Yaml, preset: &Preset) -> bool {
    let options = options(&words(service));
    let is_off = preset.name == "postgres" && exact_words(service).iter().any(|it| it == "-F");
    !is_off
        && preset.syncing.iter().all(|rule| {
            let last = options
                .iter()
                .rfind(|it| it.0.trim_start_matches('-').replace('_', "-") == rule.option);
            rule.safe.contains(&last.map_or(rule.default, |it| &it.1))
        })
}

/// Where the data may be. It is `None` if a variable decides.
fn data_folders(service: &Yaml, preset: &Preset) -> Option<Vec<String>> {
    let variable = syntax::environment(service)
        .into_iter()
        .find(|it| Some(it.0) == preset.folder_variable);
    let option = options(&exact_words(service))
        .into_iter()
        .rfind(|it| preset.folder_options.contains(&it.0.as_str()));
    match option
        .map(|it| Some(it.1))
        .or(variable.map(|it| it.1.map(str::to_owned)))
    {
        Some(folder) => Some(vec![syntax::clean_path(&syntax::literal(&folder?)?)]),
        None => Some(Vec::from_iter(
            preset.folders.iter().map(|it| (*it).to_owned()),
        )),
    }
}

fn data_volume(service: &Yaml, folders: &[String]) -> Option<String> {
    let mounts = Mount::all(service);
    let holder = |folder: &String| {
        let above = mounts
            .iter()
            .filter(|it| syntax::is_within(folder, &it.target));
        above.max_by_key(|it| it.target.len())
    };
    match folders.iter().find_map(holder)? {
        Mount {
            source: Source::Volume(name),
            is_read_only: false,
            ..
        } => Some(name.clone()),
        _ => None,
    }
}

/// How many services can write to the volume.
fn writers(file: &Yaml, volume: &str) -> usize {
    let writes = |it: &Mount| {
        !it.is_read_only && matches!(&it.source, Source::Volume(name) if name == volume)
    };
    let services = file.get("services").entries().iter();
    services
        .filter(|it| Mount::all(&it.1).iter().any(writes))
        .count()
}
