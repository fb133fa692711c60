//! Writes the outer and the inner file of a whole application.

use super::flags::{self, set_default, value};
use super::image::{self, Inspect};
use super::{changes, defaults, redis, services, volumes};
use crate::Published;
use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeSet;
use std::path::Path;
use synod_attest::variables::HASHES_OPTION;
use synod_audit::compose::application::client::{Client, Flags, Kind};
use synod_audit::compose::application::{outer, programs};
use synod_compose::presets::REDIS;
use synod_compose::settings::{KEY, Settings, Storage};
use synod_compose::syntax::{Mount, Source};
use synod_compose::{Application, Risk, Yaml, paths, ports};

/// dstack's guest has this release of Docker, so its kernel has what the engine needs.
const ENGINE: &str = "docker:26.1-dind";

/// Docker Compose would merge these into the file beside them.
const OVERRIDES: [&str; 4] = [
    "compose.override.yaml",
    "compose.override.yml",
    "docker-compose.override.yaml",
    "docker-compose.override.yml",
];

pub(super) struct Plan<'a> {
    pub deployment: &'a Published,
    /// The folder of the user's file.
    pub folder: &'a Path,
    pub synod_image: &'a str,
    /// The user's options of guard.
    pub words: &'a [String],
    /// The file with the secret of the variables, unless the user or the earlier output names one. It need not exist.
    pub secret: &'a Path,
    pub previous: &'a Yaml,
    pub inspect: Inspect<'a>,
    pub addresses: Addresses,
    pub clients: Clients,
}

/// Who can reach the published ports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Clients {
    Remote,
    /// Only this machine, so a database needs no TLS.
    Local,
}

/// Where the addresses of the nodes and the RPC endpoints are.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Addresses {
    AsDefaults,
    /// Then a new host of the cluster does not change the compose hash.
    OnlyInVariables,
}

/// Guard in the earlier output.
struct Earlier<'a> {
    service: &'a str,
    client: Client,
    /// `None` if it has protected a single program.
    application: Option<Application>,
}

/// Returns the outer file.
pub(super) fn protect(mut file: Yaml, plan: &Plan<'_>, warnings: &mut Vec<String>) -> Result<Yaml> {
    let mut settings = Settings::read(&file)?;
    let earlier = earlier(plan.previous)?;
    remove_profiles(&mut file, warnings);
    ensure!(
        !file.get("services").entries().is_empty(),
        "the file has no services. Pass the application's Docker Compose file"
    );
    defaults::apply(&mut file, warnings);
    check_references(&file)?;
    check_overrides(&file, plan.folder, warnings)?;
    services::prepare(&mut file, plan.inspect, warnings)?;
    volumes::name_all(&mut file, plan.folder, plan.inspect, warnings)?;
    let mut flags = choose_flags(plan, earlier.as_ref().map(|it| &it.client), warnings)?;
    let kept_engine = earlier
        .as_ref()
        .and_then(|it| it.application.as_ref()?.settings.engine.as_deref());
    let engine = settings.engine.as_deref().or(kept_engine).unwrap_or(ENGINE);
    settings.engine =
        Some(image::pin(engine, plan.inspect).context("the private engine (`engine` in x-synod)")?);
    let has_same_data = |it: &&Earlier<'_>| {
        ["chain-id", "contract", "counter"]
            .iter()
            .all(|name| it.client.value(name) == value(&flags, name))
    };
    let same_data = earlier.as_ref().filter(has_same_data);
    if let Some(earlier) = same_data {
        settings.adopt = adopted(earlier, &file, settings.adopt.take(), warnings)?;
        refuse_emptied(earlier, plan.previous, &file, &settings)?;
    }
    secure_databases(&mut file, settings, plan)?;
    let text = format!("\n{file}");
    let application = Application::parse(&text)?;
    if let Some(before) = same_data.and_then(|it| it.application.as_ref()) {
        warnings.extend(abandoned(before, &application)?);
    }
    if !flags.contains_key(HASHES_OPTION) {
        set_default(
            &mut flags,
            HASHES_OPTION,
            crate::hash_of_secret(plan.secret)?,
        );
    }
    if let Some(mut earlier) = earlier.map(|it| it.client.flags) {
        earlier.retain(|name, _| name != "compose" && name != "dir");
        warnings.extend(flags::changes(&earlier, &flags));
    }
    if plan.addresses == Addresses::OnlyInVariables {
        flags.retain(|name, _| name != "node" && name != "rpc");
    }
    set_default(&mut flags, "compose", text);
    let outer = outer::file(&application, plan.synod_image, flags)?;
    warnings.extend(changes::between(plan.previous, &outer));
    Ok(outer)
}

/// Docker Compose merges an override file into the main one, but only the main one is measured. Fails if the application
/// would so lose a volume.
fn check_overrides(file: &Yaml, folder: &Path, warnings: &mut Vec<String>) -> Result<()> {
    for name in OVERRIDES {
        let Ok(text) = std::fs::read_to_string(folder.join(name)) else {
            continue;
        };
        let merged = Yaml::parse(&text).unwrap_or_default();
        for (service, extra) in merged.get("services").entries() {
            let main = file.get("services").get(service);
            let is_lost = |it: &Mount| {
                matches!(it.source, Source::Volume(_))
                    && Mount::all(main).iter().all(|own| own.target != it.target)
            };
            if let Some(Mount { target, .. }) = Mount::all(extra).into_iter().find(is_lost) {
                ensure!(
                    main.is_null(),
                    "service {service}: only {name} mounts a volume at {target}, so each start would begin without its \
                     data. Move that mount into the main file, or rename {name}"
                );
            }
        }
        warnings.push(format!(
            "{name} is ignored. Move what the application needs into its main file"
        ));
    }
    Ok(())
}

/// Applies the databases' safe defaults, and writes `settings` to the file. They are then measured, and do not depend on
/// guard's release.
fn secure_databases(file: &mut Yaml, mut settings: Settings, plan: &Plan<'_>) -> Result<()> {
    let plain = ports::without_tls(file, &settings)
        .into_iter()
        .map(|it| it.1);
    match plan.clients {
        Clients::Remote => settings.tls.extend(plain),
        Clients::Local => settings.own_tls.extend(plain),
    }
    file.set(KEY, settings.to_yaml());
    let earlier = programs(plan.previous);
    let durable = |file: &Yaml, caches: &BTreeSet<String>| {
        let mut application = Application::parse(&file.to_string())?;
        application
            .databases
            .retain(|it| !caches.contains(&it.service));
        anyhow::Ok(application)
    };
    for it in durable(file, &settings.caches)?
        .databases
        .iter()
        .filter(|it| *it.preset == REDIS)
    {
        redis::turn_on_log(file, &it.service, &it.folder, &earlier, plan.inspect)
            .with_context(|| format!("service {}", it.service))?;
    }
    let application = durable(file, &settings.caches)?;
    for name in application.volumes_with(Storage::Write) {
        if application.databases.iter().any(|it| it.volume == name) {
            settings.volumes.insert(name.to_owned(), Storage::Write);
        }
    }
    file.set(KEY, settings.to_yaml());
    Ok(())
}

/// Fails if a volume that was on the guest's disk becomes protected, because it then starts without its files.
fn refuse_emptied(
    earlier: &Earlier<'_>,
    previous: &Yaml,
    file: &Yaml,
    settings: &Settings,
) -> Result<()> {
    let was_on_disk = |name: &str| match &earlier.application {
        Some(application) => application
            .volumes_with(Storage::Local)
            .any(|it| it == name),
        None => {
            previous
                .get("volumes")
                .entries()
                .iter()
                .any(|it| it.0 == name)
                && settings.adopt.as_deref() != Some(name)
        }
    };
    // A whole application keeps even its local volumes in another place than a single service does.
    let stays = |name: &str| {
        earlier.application.is_some() && settings.volumes.get(name) == Some(&Storage::Local)
    };
    let names = file.get("volumes").entries().iter().map(|it| it.0.as_str());
    let emptied = Vec::from_iter(names.filter(|it| was_on_disk(it) && !stays(it))).join(", ");
    ensure!(
        emptied.is_empty() || settings.risks.contains(&Risk::EmptyVolumes),
        "these volumes were not protected, and would start without their files: {emptied}. {}",
        Risk::EmptyVolumes.advice()
    );
    Ok(())
}

fn choose_flags(
    plan: &Plan<'_>,
    earlier: Option<&Client>,
    warnings: &mut Vec<String>,
) -> Result<Flags> {
    let mut flags = flags::choose(plan.deployment, plan.words, earlier, warnings)?;
    for name in ["compose", "dir"] {
        ensure!(
            !flags.contains_key(name),
            "this command sets guard's --{name} itself. Remove it"
        );
    }
    set_default(&mut flags, "dir", paths::DIR);
    set_default(&mut flags, "counter", outer::SERVICE);
    set_default(&mut flags, "health", "0.0.0.0:9180");
    // These are the defaults, except in an image of release 0.5.0.
    flags.extend(["replicate", "resume-after-cold-start"].map(|it| (it.to_owned(), None)));
    Ok(flags)
}

fn earlier(previous: &Yaml) -> Result<Option<Earlier<'_>>> {
    let services = previous.get("services").entries().iter();
    let clients = Vec::from_iter(services.filter_map(|(name, it)| Some((name, Kind::of(it)?, it))));
    match clients[..] {
        [] => Ok(None),
        [(service, Kind::Guard, definition)] => {
            let client = Client::read(Kind::Guard, definition)?;
            let application = client
                .value("compose")
                .map(Application::parse)
                .transpose()?;
            Ok(Some(Earlier {
                service,
                client,
                application,
            }))
        }
        _ => bail!(
            "the earlier output has a sidecar or several guards, but an application has one guard and one counter. Move \
             that output away. To keep the data of one guard, pass its --counter, --bucket and limits, and set `adopt` \
             in x-synod"
        ),
    }
}

/// Removes the services that have a profile, which dstack does not start, and the volumes that only they use.
fn remove_profiles(file: &mut Yaml, warnings: &mut Vec<String>) {
    for (name, service) in file.get("services").entries().to_vec() {
        if !service.get("profiles").items().is_empty() {
            file.entry("services").remove(&name);
            for Mount { source, .. } in Mount::all(&service) {
                let others = file.get("services").entries().iter();
                let is_shared = others
                    .flat_map(|it| Mount::all(&it.1))
                    .any(|it| it.source == source);
                if let (Source::Volume(volume), false) = (source, is_shared) {
                    file.entry("volumes").remove(&volume);
                }
            }
            warnings.push(format!(
                "{name}: it is left out, because it has `profiles`. Remove them to run it"
            ));
        }
    }
}

/// Finds the mistakes that Docker Compose would first report in a CVM.
fn check_references(file: &Yaml) -> Result<()> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_".contains(c);
    ensure!(
        file.get("name")
            .text()
            .is_none_or(|it| it.chars().all(is_plain)),
        "`name` takes only lower-case letters, digits, dashes and underscores"
    );
    for (name, service) in file.get("services").entries() {
        for (key, section) in [("depends_on", "services"), ("networks", "networks")] {
            let is_required = |it: &&(String, Yaml)| {
                it.1.get("required").is_null() || it.1.get("required").is_true()
            };
            let mapped = service
                .get(key)
                .entries()
                .iter()
                .filter(is_required)
                .map(|it| it.0.as_str());
            for other in mapped.chain(service.get(key).items().iter().filter_map(Yaml::text)) {
                ensure!(
                    other == "default"
                        || file.get(section).entries().iter().any(|it| it.0 == other),
                    "{name}: `{key}` names {other}, which is not among the `{section}`, or has a profile. Add it, or remove the name"
                );
            }
        }
    }
    Ok(())
}

/// The volume that takes over the files of `--dir`. It stays in later outputs, because a restore can bring them back.
fn adopted(
    earlier: &Earlier<'_>,
    file: &Yaml,
    chosen: Option<String>,
    warnings: &mut Vec<String>,
) -> Result<Option<String>> {
    if let Some(application) = &earlier.application {
        let is_mounted =
            |name: &String| file.get("volumes").entries().iter().any(|it| it.0 == *name);
        return Ok(chosen.or(application.settings.adopt.clone().filter(is_mounted)));
    }
    let (service, dir) = (
        earlier.service,
        earlier.client.value("dir").unwrap_or_default(),
    );
    let mounts = Mount::all(file.get("services").get(service));
    let name = match (
        mounts
            .into_iter()
            .find(|it| it.target == dir)
            .map(|it| it.source),
        chosen,
    ) {
        (Some(Source::Volume(name)), Some(chosen)) if name != chosen => bail!(
            "the earlier output protects {dir} of {service}, which would start empty, because `adopt` names {chosen}. Write {name}"
        ),
        (Some(Source::Volume(name)), _) | (_, Some(name)) => name,
        (_, None) => bail!(
            "the earlier output protects {dir} of {service}. Mount a volume there, or name one as `adopt` in x-synod"
        ),
    };
    warnings.push(format!(
        "the first start moves {dir} of {service} into the volume {name}, and the earlier output then no longer runs"
    ));
    Ok(Some(name))
}

fn abandoned(before: &Application, now: &Application) -> Result<Vec<String>> {
    let protects = |application: &Application, name: &str| {
        application
            .volumes
            .iter()
            .any(|it| it.name == name && it.storage != Storage::Local)
    };
    let only_in = |one: &Application, other: &Application| {
        let mut names = one.volumes.iter().map(|it| it.name.clone());
        names.find(|name| protects(one, name) && other.volumes.iter().all(|it| it.name != *name))
    };
    if let Some((old, new)) = only_in(before, now).zip(only_in(now, before)) {
        bail!(
            "the volume {old} of the earlier output is gone, and {new} would start without its files. To keep them, mount a \
             volume named {old}. Otherwise remove the one and add the other in separate runs"
        );
    }
    let names = before.volumes.iter().map(|it| it.name.as_str());
    let unused = names.filter(|it| protects(before, it) && !protects(now, it));
    Ok(Vec::from_iter(unused.map(|it| format!(
        "the volume {it} of the earlier output is no longer used. Its files are kept, but a volume of another name starts without them"
    ))))
}
