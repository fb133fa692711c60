//! Writes the outer and the inner file of a whole application.

use super::dotenv::Values;
use super::first_files::FirstFiles;
use super::flags::{self, set_default, value};
use super::image::{self, Inspect};
use super::ingress::{self, Domains};
use super::local::{self, Local};
use super::notes::Notes;
use super::{
    changes, commits, defaults, environment, places, platform, redis, revealed, services, volumes,
};
use crate::Published;
use anyhow::{Context, Result, bail, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use synod_attest::variables::HASHES_OPTION;
use synod_audit::compose::application::client::{Client, Flags, Kind};
use synod_audit::compose::application::{outer, programs};
use synod_compose::files::Files;
use synod_compose::presets::REDIS;
use synod_compose::settings::{KEY, Settings, Storage};
use synod_compose::syntax::{Mount, Source};
use synod_compose::{Application, CommitMode, OwnerAccess, Risk, Yaml, paths, ports};

/// The release that Docker maintains. `docs/cluster/hardware.md` lists what it needs from the guest's kernel.
const ENGINE: &str = "docker:29-dind";

/// The key of the salts. It is beside the secret of the variables.
pub(super) const SALT_KEY: &str = "files.key";

pub(super) struct Plan<'a> {
    pub deployment: &'a Published,
    /// The folder of the user's file.
    pub folder: &'a Path,
    pub synod_image: &'a str,
    /// The user's options of guard.
    pub words: &'a [String],
    /// The file with the secret of the variables, unless the user or the earlier output names one. It need not exist.
    pub secret: &'a Path,
    /// The file with the values of the variables, if that is not `.env`.
    pub variables: Option<&'a Path>,
    pub previous: &'a Yaml,
    /// The folder in which the caller stores the private files of each output.
    pub items: &'a Path,
    /// False if the earlier output has certainly never run.
    pub may_have_data: bool,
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

/// A protected application.
pub(super) struct Whole {
    pub outer: Yaml,
    pub application: Application,
    pub domains: Domains,
    pub files: Files,
    /// The folder on this machine for each volume under `import`.
    pub imports: BTreeMap<String, PathBuf>,
    /// The variables that carry `files`, and those with a registry's login.
    pub packed: Vec<(String, String)>,
    /// The variables of `.env` that the application does not use.
    pub unused: Vec<String>,
    /// The lines of the summary that show the owner's free text in the measured file.
    pub free_text: Vec<String>,
}

/// Goes on after a problem as far as it can, so the result is valid only if `notes` has none.
pub(super) fn protect(mut file: Yaml, plan: &Plan<'_>, notes: &mut Notes) -> Result<Whole> {
    let mut settings = Settings::read(&file)?;
    ensure!(
        settings.files.is_empty(),
        "{KEY}: this command writes `files` itself. Remove it"
    );
    let earlier = earlier(plan.previous)?;
    remove_profiles(&mut file, &mut notes.warnings);
    ensure!(
        !file.get("services").entries().is_empty(),
        "the file has no services. Pass the application's Docker Compose file"
    );
    let dotenv = plan.folder.join(".env");
    let path = plan.variables.unwrap_or(&dotenv);
    let mut values = environment::load(path, &dotenv)?;
    defaults::apply(&mut file, &values, notes);
    if plan.clients == Clients::Local {
        environment::add_shell(&file, &mut values);
        // A trial has no owner who could send files, and shows the services' output.
        settings.import.clear();
        settings.owner_access = settings.owner_access.max(OwnerAccess::Logs);
    }
    let mut local = Local::new(plan.folder, plan.secret);
    let imports = local::name_imports(&mut settings.import, plan.folder);
    local.imports.clone_from(&imports);
    let mut files = collect(&mut file, local, &values, &mut settings, plan, notes)?;
    let free_text = places::show_free_text(&file);
    let has_no_volumes = file.get("volumes").entries().is_empty();
    // A trial has no data to lose.
    if plan.clients == Clients::Local && has_no_volumes && settings.risks.insert(Risk::NoVolumes) {
        let warning = "no service has a volume, so `synod deploy` would refuse this file";
        notes.warnings.push(warning.to_owned());
    }
    let (outer, application) = wrap(file, settings, &mut files, earlier, plan, notes)?;
    let mut packed = notes.check("files", files.pack()).unwrap_or_default();
    packed.extend(environment::registry_login(&values, &files, notes));
    revealed::check(&application, &files, &values, notes);
    Ok(Whole {
        domains: ingress::check(&application, &files, &values, plan.deployment, notes),
        outer,
        application,
        files,
        imports,
        packed,
        unused: values.unused(),
        free_text,
    })
}

/// Brings the services into the form that guard runs, and returns what comes along with them.
fn collect(
    file: &mut Yaml,
    mut local: Local<'_>,
    values: &Values,
    settings: &mut Settings,
    plan: &Plan<'_>,
    notes: &mut Notes,
) -> Result<Files> {
    platform::check_references(file, notes);
    platform::check_ports(file, notes);
    platform::own_networks(file, notes);
    let overrides = super::overrides::check(file, plan.folder, &mut notes.warnings);
    notes.check("volumes", overrides);
    services::prepare(file, plan.inspect, notes);
    image::spell_out_databases(file, settings, plan.inspect);
    volumes::name_all(
        file,
        &programs(plan.previous),
        &mut local,
        plan.inspect,
        notes,
    );
    let is_mounted = |name: &String| file.get("volumes").entries().iter().any(|it| it.0 == *name);
    if let Some((_, path)) = local.imports.iter().find(|it| !is_mounted(it.0)) {
        let name = path.file_name().unwrap_or_default().display();
        bail!(
            "{KEY}: import: no service mounts a writable folder {name}. Write its path as in `volumes`"
        );
    }
    local.add_configs(file, notes);
    let mut files = local.files;
    let path = plan
        .variables
        .map_or(plan.folder.join(".env"), Path::to_owned);
    environment::require_values(file, values, &path, notes);
    environment::require_earlier_values(file, plan.previous, values, &path, notes);
    environment::take(file, settings, plan.folder, values, &mut files, notes)?;
    local::salt(&mut files, &plan.secret.with_file_name(SALT_KEY))?;
    Ok(files)
}

/// Returns the outer file and the inner one.
fn wrap(
    mut file: Yaml,
    mut settings: Settings,
    files: &mut Files,
    earlier: Option<Earlier<'_>>,
    plan: &Plan<'_>,
    notes: &mut Notes,
) -> Result<(Yaml, Application)> {
    let mut flags = choose_flags(
        plan,
        earlier.as_ref().map(|it| &it.client),
        &mut notes.warnings,
    )?;
    let kept_engine = earlier
        .as_ref()
        .and_then(|it| it.application.as_ref()?.settings.engine.as_deref());
    let engine = settings.engine.as_deref().or(kept_engine).unwrap_or(ENGINE);
    platform::check_keys(&file, engine, notes);
    let pinned = notes.check(
        "the private engine (`engine` in x-synod)",
        image::pin(engine, plan.inspect),
    );
    settings.engine = Some(pinned.unwrap_or_else(|| image::placeholder(engine)));
    let has_same_data = |it: &&Earlier<'_>| {
        ["chain-id", "contract", "counter"]
            .iter()
            .all(|name| it.client.value(name) == value(&flags, name))
    };
    let same_data = earlier.as_ref().filter(has_same_data);
    if let Some(earlier) = same_data {
        settings.adopt = adopted(earlier, &file, settings.adopt.take(), &mut notes.warnings)?;
        notes.check(
            "volumes",
            refuse_emptied(earlier, plan.previous, &file, &settings),
        );
    }
    let deployed = same_data.and_then(|it| it.application.as_ref());
    keep_first_files(deployed, &file, files, &settings, plan, notes)?;
    settings.files = files.hashes()?;
    let (setting, before) = (
        settings.commit_on.take(),
        earlier.as_ref().map(|it| &it.client),
    );
    file.set(KEY, settings.to_yaml());
    let draft = Application::parse(&file.to_string())?;
    let mode = commits::choose(setting, &flags, before, &draft)?;
    notes.warnings.extend(commits::change(before, mode));
    flags.insert(commits::OPTION.to_owned(), Some(mode.name().to_owned()));
    secure_databases(&mut file, settings, mode, plan)?;
    let text = format!("\n{file}");
    let application = Application::parse(&text)?;
    if let Some(before) = deployed {
        let unused = notes.check("volumes", abandoned(before, &application));
        notes.warnings.extend(unused.into_iter().flatten());
    }
    if !flags.contains_key(HASHES_OPTION) {
        set_default(
            &mut flags,
            HASHES_OPTION,
            crate::hash_of_secret(plan.secret)?,
        );
    }
    if let Some(mut earlier) = earlier.map(|it| it.client.flags) {
        earlier.retain(|name, _| ![commits::OPTION, "compose", "dir"].contains(&name.as_str()));
        notes.warnings.extend(flags::changes(&earlier, &flags));
    }
    if plan.addresses == Addresses::OnlyInVariables {
        flags.retain(|name, _| name != "node" && name != "rpc");
    }
    set_default(&mut flags, "compose", text);
    let outer = outer::file(&application, plan.synod_image, flags)?;
    notes
        .warnings
        .extend(changes::between(plan.previous, &outer));
    Ok((outer, application))
}

/// Applies the databases' safe defaults, and writes `settings` to the file. They are then measured, and do not depend on
/// guard's release.
fn secure_databases(
    file: &mut Yaml,
    mut settings: Settings,
    mode: CommitMode,
    plan: &Plan<'_>,
) -> Result<()> {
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
        // With `fsync`, output already waits for every change of such a volume.
        if mode != CommitMode::Fsync && application.databases.iter().any(|it| it.volume == name) {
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

/// `deployed` is the earlier output, if this one continues with its data.
fn keep_first_files(
    deployed: Option<&Application>,
    file: &Yaml,
    files: &mut Files,
    settings: &Settings,
    plan: &Plan<'_>,
    notes: &mut Notes,
) -> Result<()> {
    let Some(before) = deployed.filter(|_| plan.may_have_data) else {
        return FirstFiles::forget(plan.items);
    };
    let first = FirstFiles::record(plan.items, before)?;
    let advice = match plan.addresses {
        Addresses::AsDefaults => ". If the earlier output has never run, delete its two files",
        Addresses::OnlyInVariables => "",
    };
    let problems = first.check(file, files, [&before.settings, settings]);
    (notes.problems).extend(problems.into_iter().map(|it| it + advice));
    Ok(())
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
        "the volume {it} of the earlier output is no longer used, so no service will see what was written to it. Its \
         files are kept, and return if you mount it again"
    ))))
}
