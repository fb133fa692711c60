//! Decides what each database of an application needs, and finds those that could lose acknowledged writes.

use crate::presets::{MONGODB, POSTGRES, Preset, REDIS, Variable};
use crate::risks::Risk;
use crate::servers::{Server, image_name};
use crate::settings::{KEY, Settings, Storage};
use crate::syntax::{self, Mount, Source};
use crate::yaml::Yaml;

pub struct Database {
    pub service: String,
    pub preset: &'static Preset,
    /// The protected volume with its data.
    pub volume: String,
    /// Its data folder in the container.
    pub folder: String,
    /// Whether it is known to sync before it answers, and is the volume's only writer.
    pub(crate) can_commit_on_fsync: bool,
    /// Whether its first start runs before all other services, and begins again after an interruption.
    pub starts_alone: bool,
}

/// What the audit reports about a file, each as `place: reason`. Guard runs the file regardless, because it is measured.
#[derive(Debug, Default)]
pub struct Findings {
    /// These can cost data or a secret, so they fail the audit.
    pub faults: Vec<String>,
    pub warnings: Vec<String>,
}

pub fn find(file: &Yaml, settings: &Settings, findings: &mut Findings) -> Vec<Database> {
    let mut found = Vec::new();
    for server in Server::all(file, settings) {
        let (name, preset, service) = (server.name, server.preset, server.service());
        findings.faults.extend(misplaced_mount(&server));
        let (folder, volume) = match place_of_data(&server) {
            Ok(place) => place,
            Err(_) if settings.caches.contains(name) => continue,
            Err(why) => {
                findings.faults.push(fault(name, &why));
                continue;
            }
        };
        if settings.volumes.get(&volume) == Some(&Storage::Local) {
            continue;
        }
        findings.faults.extend(unsynced(&server, settings));
        // A service that it waits for would run during its first start, and could show a client its data.
        let is_independent = ["depends_on", "links", "network_mode"].iter().all(|key| {
            let value = service.get(key);
            value.items().is_empty() && value.entries().is_empty()
        });
        if preset.has_fragile_first_start && !is_independent {
            findings.warnings.push(format!(
                "{name}: guard cannot repeat an interrupted first start of a database that needs other services. Remove \
                 its depends_on, links and network_mode if you can"
            ));
        }
        found.push(Database {
            service: name.to_owned(),
            preset,
            can_commit_on_fsync: preset.may_commit_on_fsync
                && server.syncs()
                && !server.has_config_file()
                && writers(file, &volume) == 1,
            starts_alone: preset.has_fragile_first_start && is_independent,
            volume,
            folder,
        });
    }
    for (name, _) in file.get("services").entries() {
        check_without_preset(file, name, settings, findings);
    }
    found
}

fn fault(name: &str, reason: &str) -> String {
    format!("{name}: {reason}. If its data may be lost, add `caches: [{name}]` to {KEY}")
}

/// The fault of a server that may answer before it has synced, unless the file accepts that.
pub fn unsynced(server: &Server<'_>, settings: &Settings) -> Option<String> {
    let (name, is_mongodb) = (server.name, *server.preset == MONGODB);
    if settings.caches.contains(name)
        || is_mongodb && settings.risks.contains(&Risk::UnsyncedMongodb)
    {
        return None;
    }
    if let Some(place) = server.hidden_setting() {
        let why = format!(
            "a private value in {place} could change how it syncs or who may log in. Write its settings in the compose \
             file. A variable may only be the value of a named option, such as a password"
        );
        return Some(fault(name, &why));
    }
    let why = "it answers before it has synced, so a failover would lose acknowledged writes";
    (!server.syncs()).then(|| fault(name, &format!("{why}. {}", server.preset.advice)))
}

/// From release 18 on, PostgreSQL's image exits if a volume is at the earlier data folder, unless PGDATA is changed.
fn misplaced_mount(server: &Server<'_>) -> Option<String> {
    const FIRST_RELEASE: u32 = 18;
    let (service, earlier) = (server.service(), POSTGRES.folders[0]);
    let release = match server.setting(Variable::Folder) {
        Some(folder) => folder
            .strip_prefix("/var/lib/postgresql/")?
            .strip_suffix("/docker")?
            .to_owned(),
        None if image_name(service) == Some(POSTGRES.name) => {
            let (_, tag) = service
                .get("image")
                .text()?
                .split('@')
                .next()?
                .rsplit_once(':')?;
            String::from_iter(tag.chars().take_while(char::is_ascii_digit))
        }
        None => return None,
    };
    let is_mounted = Mount::all(service).iter().any(|it| it.target == earlier);
    (is_mounted && release.parse::<u32>().ok()? >= FIRST_RELEASE).then(|| {
        format!(
            "{}: PostgreSQL {release} does not start with a volume at {earlier}. Mount it at /var/lib/postgresql",
            server.name
        )
    })
}

/// Reports a service that may run a database, although it has no preset.
pub fn check_without_preset(file: &Yaml, name: &str, settings: &Settings, findings: &mut Findings) {
    if Server::all(file, settings).iter().any(|it| it.name == name) {
        return;
    }
    match Server::unsynced_by_default(file, name) {
        Some(server) if *server.preset == MONGODB => findings.faults.extend(unsynced(&server, settings)),
        Some(server) if server.syncs() || settings.caches.contains(name) => {}
        // The preset keeps the dump, which Redis would ignore if the owner only turned the log on.
        Some(_) => findings.faults.push(fault(
            name,
            &format!(
                "this Redis answers before it has synced, so a failover would lose acknowledged writes. Add \
                 `{name}: redis` to `presets` in {KEY}"
            ),
        )),
        None => check_own_command(file, name, settings, findings),
    }
}

/// Reports a database's image whose command may or may not start the server. Without its preset, Redis loses
/// writes. Another server gets no TLS, and its data may be in no volume.
fn check_own_command(file: &Yaml, name: &str, settings: &Settings, findings: &mut Findings) {
    let is_decided = settings.presets.contains_key(name) || settings.caches.contains(name);
    let Some(server) = Server::by_image(file, name)
        .filter(|it| !is_decided && !it.is_in_command() && !it.is_tool())
    else {
        return;
    };
    let list = match [&REDIS, &MONGODB].contains(&server.preset) || server.seems_to_serve() {
        true => &mut findings.faults,
        false => &mut findings.warnings,
    };
    list.push(format!(
        "{name}: it has a command of its own, so Synod cannot tell whether it syncs. Add `{name}: {}` or `{name}: none` \
         to `presets` in {KEY}",
        server.preset.name
    ));
}

/// Returns the data folder and its volume, or why there is none.
fn place_of_data(server: &Server<'_>) -> Result<(String, String), String> {
    let folders = server.data_folders();
    let folders = folders
        .ok_or("its data folder is a variable, and may be in no volume. Write a literal path")?;
    let mounts = Mount::all(server.service());
    let holder = |folder: &String| {
        let above = mounts
            .iter()
            .filter(|it| syntax::is_within(folder, &it.target));
        Some((folder.clone(), above.max_by_key(|it| it.target.len())?))
    };
    let is_kept =
        |folder: &String| holder(folder).is_some_and(|it| matches!(it.1.source, Source::Volume(_)));
    if let Some(log) = server
        .setting(Variable::LogFolder)
        .filter(|it| !is_kept(it))
    {
        return Err(format!(
            "no volume holds its write-ahead log. Mount one at {log}"
        ));
    }
    match folders.iter().find_map(holder) {
        Some((
            folder,
            Mount {
                source: Source::Volume(name),
                is_read_only: false,
                ..
            },
        )) => Ok((folder, name.clone())),
        _ if folders[0] == "/" => Err(
            "no volume holds its data. Mount one, and name its path as `working_dir`".to_owned(),
        ),
        _ => Err(format!(
            "no volume holds its data, so each start would begin empty. Mount one at {}",
            folders[0]
        )),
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
