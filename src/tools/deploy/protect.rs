//! `synod compose protect`: turns an application's Docker Compose file into a measured one that runs guard or the
//! sidecar. It writes only what passes the audit of `synod compose`.

mod changes;
mod commits;
mod defaults;
pub(crate) mod deployed;
mod dotenv;
mod environment;
mod first_files;
mod flags;
mod image;
pub(crate) mod ingress;
mod interpolation;
mod keys;
mod local;
mod losses;
mod network;
mod notes;
mod overrides;
mod places;
mod platform;
mod redis;
mod revealed;
mod services;
mod source;
#[cfg(test)]
mod tests;
#[cfg(feature = "demo")]
pub mod trial;
mod volumes;
mod whole;

use crate::Published;
use anyhow::{Context, Result, bail, ensure};
use image::Inspect;
use notes::Notes;
use services::Plan;
use std::path::{Path, PathBuf};
use synod_attest::variables::HASHES_OPTION;
use synod_audit::compose::application::client::{Client, Flags, Kind};
use synod_audit::compose::application::{self, Severity, Yaml, outer, syntax};
use synod_audit::compose::{self, Logs};
use synod_command::files::{read_option, typed_path};
use synod_command::output;
use synod_compose::Server;
use synod_compose::presets::REDIS;
use synod_compose::settings::{KEY, Settings};

const FILE_LEN_MAX: u64 = 1 << 20;
/// The outputs in `examples/` have this hash, for which nobody has a secret.
const EXAMPLE_HASH: &str =
    "--variables-hashes=0000000000000000000000000000000000000000000000000000000000000000";
/// The keys of `x-synod` that also apply to a single service.
const SINGLE_KEYS: [&str; 5] = ["caches", "own-tls", "presets", "public", "unsafe"];
const HEADER: &str = "# Written by `synod compose protect`. Change its input, and run it again.\n";

/// The options as the user typed them.
pub struct Options {
    pub file: String,
    pub service: Option<String>,
    /// `None` protects the whole application, unless `sidecar` is set.
    pub dir: Option<String>,
    pub sidecar: bool,
    pub deployment: String,
    pub synod_image: Option<String>,
    pub name: Option<String>,
    pub kms_id: Option<String>,
    pub logs: Logs,
    pub out: Option<String>,
    /// Options of guard or the sidecar.
    pub words: Vec<String>,
    /// Checks the finished options with the program's own parser, so that no mistake first shows in a CVM.
    pub parse: fn(Kind, &Flags) -> Result<()>,
}

struct Protected {
    yaml: String,
    json: String,
    summary: Vec<String>,
    warnings: Vec<String>,
    /// `None` for a single service.
    whole: Option<whole::Whole>,
}

fn json_path(options: &Options) -> Result<PathBuf> {
    Ok(match &options.out {
        Some(out) => typed_path(out)?,
        None => typed_path(&options.file)?.with_file_name("app-compose.json"),
    })
}

pub fn run(options: &Options) -> Result<()> {
    let input = typed_path(&options.file)?;
    let json = json_path(options)?;
    let yaml = json.with_extension("yaml");
    ensure!(json != yaml, "--out names the JSON file. End it with .json");
    let text = read_text("FILE", &options.file)?;
    let previous = previous_output(&input, &json, &yaml)?;
    keys::carry_over(options)?;
    let mut made = protect(options, &text, &previous, &image::docker)?;
    made.json = compose::unless_reordered(made.json, &json);
    if let Some(whole) = &made.whole {
        made.warnings.extend(platform::check_with_engine(
            &whole.application,
            &options.file,
        )?);
    }
    for (path, text) in [(&yaml, &made.yaml), (&json, &made.json)] {
        std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    local::write_private(
        &json.with_extension("env.example"),
        &variables_example(&made.json, &[])?,
    )?;
    if let Some(whole) = made.whole.as_ref().filter(|it| !it.packed.is_empty()) {
        let folder = json.with_extension("files");
        let path = folder.join("variables.env");
        local::store(&whole.files, &folder)?;
        local::write_private(&path, &variables_example(&made.json, &whole.packed)?)?;
        made.summary.push(format!(
            "files         {} has them. Fill in a copy of it for --env-file",
            path.display()
        ));
    }
    for warning in &made.warnings {
        output::warn(&output::plain(&format!("warning: {warning}")));
    }
    let mut lines = made.summary;
    lines.push(format!(
        "written       {} and {}",
        json.display(),
        yaml.display()
    ));
    lines.push(format!("compose hash  {}", compose::hash(&made.json)));
    Ok(output::write(&String::from_iter(
        lines.iter().map(|it| output::plain(it) + "\n"),
    ))?)
}

/// The providers' CLIs rewrite `allowed_envs`, and so the compose hash, unless they get exactly those names. Keep the
/// file private, because a copy gets its mode and then holds secrets.
fn variables_example(json: &str, known: &[(String, String)]) -> Result<String> {
    let keys: serde_json::Value = serde_json::from_str(json)?;
    let names = keys["allowed_envs"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|it| it.as_str());
    let header = "# Fill in a copy of this file for --env-file. Keep every line and the order, or the compose hash changes.\n";
    let value = |name: &str| known.iter().find(|it| it.0 == name).map_or("", |it| &it.1);
    Ok(names.fold(header.to_owned(), |text, name| {
        format!("{text}{name}={}\n", value(name))
    }))
}

fn read_text(option: &str, path: &str) -> Result<String> {
    synod_input::text(&read_option(option, path, FILE_LEN_MAX)?).with_context(|| path.to_owned())
}

/// The Docker Compose file of an earlier run. Any other file in the way is an error.
fn previous_output(input: &Path, json: &Path, yaml: &Path) -> Result<Yaml> {
    let mut previous = Yaml::Null;
    for path in [yaml, json].into_iter().filter(|it| it.exists()) {
        let mut text = read_text("--out", &path.to_string_lossy())?;
        if path == json {
            let keys: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
            text = keys["docker_compose_file"]
                .as_str()
                .unwrap_or_default()
                .to_owned();
        }
        ensure!(
            text.starts_with(HEADER) && path.canonicalize()? != input.canonicalize()?,
            "{} would be overwritten. Move it, or choose another --out",
            path.display()
        );
        let text = text.replace(&format!("      - {EXAMPLE_HASH}\n"), "");
        previous = Yaml::parse(&text).with_context(|| path.display().to_string())?;
    }
    Ok(previous)
}

fn protect(
    options: &Options,
    text: &str,
    previous: &Yaml,
    inspect: Inspect<'_>,
) -> Result<Protected> {
    let place = options.file.to_string();
    let beside = typed_path(&options.file)?.with_file_name("");
    let file = source::read(text, &beside).context(place.clone())?;
    let is_whole = options.dir.is_none() && !options.sidecar;
    let service = match is_whole {
        true => file.get("name").text().unwrap_or(outer::SERVICE).to_owned(),
        false => choose(&file, options.service.as_deref()).context(place.clone())?,
    };
    let folder = Published::open(&typed_path(&options.deployment)?).context("--deployment")?;
    let synod_image = options.synod_image.clone().or_else(|| folder.image());
    let synod_image = synod_image.context(
        "the deployment names no image. Pass --synod-image REGISTRY/synod@sha256:DIGEST",
    )?;
    let synod_image = image::pin(&synod_image, inspect).context("--synod-image")?;
    let mut notes = Notes::default();
    let (file, free_text, whole) = if is_whole {
        let plan = whole::Plan {
            deployment: &folder,
            folder: &beside,
            synod_image: &synod_image,
            words: &options.words,
            secret: &keys::secret_file(options)?,
            variables: None,
            previous,
            items: &json_path(options)?.with_extension("files"),
            may_have_data: true,
            inspect,
            addresses: whole::Addresses::AsDefaults,
            clients: whole::Clients::Remote,
        };
        let whole = whole::protect(file, &plan, &mut notes);
        let whole = notes.require(&place, whole)?;
        (whole.outer.clone(), whole.free_text.clone(), Some(whole))
    } else {
        let plan = Plan {
            synod_image,
            flags: Flags::new(),
            settings: Settings::read(&file).context(place.clone())?,
            service: &service,
            inspect,
        };
        let (file, free_text) =
            protect_service(options, file, plan, &folder, previous, &mut notes)?;
        (file, free_text, None)
    };
    let name = match (is_whole, options.sidecar) {
        (true, _) => outer::SERVICE,
        (false, true) => services::SIDECAR,
        (false, false) => &service,
    };
    let (yaml, mut summary) = audit(options, &file, name, &place, &mut notes)?;
    let mut warnings = notes.warnings;
    let kms_id = options.kms_id.clone().or_else(|| flags::kms_id(&folder));
    if kms_id.is_none() {
        let why = compose::UNPINNED_KMS;
        ensure!(application::review(&yaml).is_development, why);
        warnings.push(why.to_owned());
    }
    let name = options.name.as_deref().unwrap_or(&service);
    let json = compose::application_compose(name, kms_id.as_deref(), options.logs, &yaml)?;
    summary.extend(free_text);
    summary.push(compose::variables_of(&json).line());
    Ok(Protected {
        json,
        yaml,
        summary,
        warnings,
        whole,
    })
}

/// Adds guard or the sidecar to one service. It chooses the flags of `plan`. Returns the file, and the lines that show
/// its free text.
fn protect_service(
    options: &Options,
    mut file: Yaml,
    mut plan: Plan<'_>,
    folder: &Published,
    previous: &Yaml,
    notes: &mut Notes,
) -> Result<(Yaml, Vec<String>)> {
    let (service, dir) = (
        plan.service,
        options.dir.as_deref().map(data_folder).transpose()?,
    );
    let (kind, name) = match dir {
        Some(_) => (Kind::Guard, service),
        None => (Kind::Sidecar, services::SIDECAR),
    };
    let earlier = Client::read(kind, previous.get("services").get(name)).ok();
    plan.flags = flags::choose(
        folder,
        &options.words,
        earlier.as_ref(),
        &mut notes.warnings,
    )?;
    authenticate(options, &file, &mut plan.flags)?;
    volumes::refuse_local_files(&file, &typed_path(&options.file)?.with_file_name(""))?;
    let typed = file.get(KEY).clone();
    services::prepare(&mut file, plan.inspect, notes);
    image::spell_out_databases(&mut file, &mut plan.settings, plan.inspect);
    environment::refuse_values(&file, &plan.settings, notes);
    services::split_commands(&mut file, notes);
    let kept = single_settings(&typed, &plan.settings, &mut notes.warnings)?;
    let free_text = places::show_free_text(&file);
    notes.require_none(&options.file)?;
    let warnings = &mut notes.warnings;
    if let Some(data) = dir
        .as_ref()
        .and_then(|dir| redis_folder(&file, service, dir, &plan.settings))
    {
        redis::turn_on_log(
            &mut file,
            service,
            &data,
            &application::programs(previous),
            plan.inspect,
        )
        .with_context(|| format!("service {service}"))?;
    }
    match dir {
        Some(dir) => services::add_guard(&mut file, plan, &dir, warnings),
        None => services::add_sidecar(&mut file, plan),
    }
    .with_context(|| format!("service {service}"))?;
    if !kept.entries().is_empty() {
        file.set(KEY, kept);
    }
    require_still_protected(previous, &file)?;
    warnings.extend(changes::between(previous, &file));
    if let (Some(earlier), Ok(client)) =
        (earlier, Client::read(kind, file.get("services").get(name)))
    {
        warnings.extend(flags::changes(&earlier.flags, &client.flags));
    }
    Ok((file, free_text))
}

/// Adds the hash of the variables' secret, unless `flags` has one. A CVM has one secret, so the hash of a service that is
/// already protected comes first.
fn authenticate(options: &Options, file: &Yaml, flags: &mut Flags) -> Result<()> {
    if flags.contains_key(HASHES_OPTION) {
        return Ok(());
    }
    let services = file.get("services").entries().iter();
    let mut clients = services.filter_map(|(_, it)| Client::read(Kind::of(it)?, it).ok());
    let hash = match clients.find_map(|it| it.value(HASHES_OPTION).map(str::to_owned)) {
        Some(hash) => hash,
        None => crate::hash_of_secret(&keys::secret_file(options)?)?,
    };
    flags::set_default(flags, HASHES_OPTION, hash);
    Ok(())
}

/// The part of `x-synod` that the measured file of a single service keeps.
fn single_settings(typed: &Yaml, settings: &Settings, warnings: &mut Vec<String>) -> Result<Yaml> {
    ensure!(
        settings.tls.is_empty(),
        "{KEY}: tls: guard ends TLS only for a whole application. Leave out --service, --dir and --sidecar"
    );
    let keys = typed.entries().iter().map(|it| synod_input::key(&it.0));
    for key in keys.filter(|it| !SINGLE_KEYS.contains(&it.as_str())) {
        warnings.push(format!(
            "{KEY}: {key} is ignored, because it is only for a whole application"
        ));
    }
    let mut kept = settings.to_yaml().entries().to_vec();
    kept.retain(|it| SINGLE_KEYS.contains(&it.0.as_str()));
    Ok(Yaml::Map(kept))
}

/// The data folder of the service `name`, if that is a Redis whose data `dir` protects.
fn redis_folder(file: &Yaml, name: &str, dir: &str, settings: &Settings) -> Option<String> {
    let is_durable =
        |it: &Server<'_>| it.name == name && *it.preset == REDIS && !settings.caches.contains(name);
    let folders = Server::all(file, settings)
        .into_iter()
        .find(is_durable)?
        .data_folders()?;
    folders.into_iter().find(|it| syntax::is_within(it, dir))
}

/// Fails unless the file passes the audit, and Synod in the service `name` would start. Returns its text and the summary.
fn audit(
    options: &Options,
    file: &Yaml,
    name: &str,
    place: &str,
    notes: &mut Notes,
) -> Result<(String, Vec<String>)> {
    let yaml = format!("{HEADER}{file}");
    let summary = require_passed(&yaml, place, notes)?;
    let kind = if options.sidecar {
        Kind::Sidecar
    } else {
        Kind::Guard
    };
    (options.parse)(
        kind,
        &Client::read(kind, file.get("services").get(name))?.flags,
    )?;
    Ok((yaml, summary))
}

/// Options are kept by the service's name. Under another name, the program would start with no data.
fn require_still_protected(previous: &Yaml, file: &Yaml) -> Result<()> {
    for (name, service) in previous.get("services").entries() {
        let kind = Kind::of(service);
        ensure!(
            kind.is_none() || kind == Kind::of(file.get("services").get(name)),
            "the earlier output runs Synod in the service {name}, and the new one would not. To protect a second service, \
             pass the earlier output as FILE, with another --out. If you have renamed or removed {name}, move the earlier \
             output away, and pass its --counter, --bucket and limits to keep the data"
        );
    }
    Ok(())
}

/// Fails if the audit or an earlier step has found a problem. Returns the audit's summary.
fn require_passed(yaml: &str, place: &str, notes: &mut Notes) -> Result<Vec<String>> {
    let review = application::review(yaml);
    for (severity, finding) in review.findings {
        match severity {
            Severity::Warning => notes.warnings.push(finding),
            Severity::FirstStart => notes
                .warnings
                .push(format!("{finding}. Until then the audit fails")),
            Severity::Error => notes.problems.push(finding),
        }
    }
    notes.require_none(place)?;
    Ok(review.summary)
}

fn choose(file: &Yaml, wanted: Option<&str>) -> Result<String> {
    let names = Vec::from_iter(
        file.get("services")
            .entries()
            .iter()
            .map(|it| it.0.as_str()),
    );
    match (wanted, &names[..]) {
        (_, []) => bail!("the file has no services. Pass the application's Docker Compose file"),
        (None, [only]) => Ok((*only).to_owned()),
        (Some(name), _) if names.contains(&name) => Ok(name.to_owned()),
        _ => bail!(
            "pass --service with one of its services: {}",
            names.join(", ")
        ),
    }
}

fn data_folder(typed: &str) -> Result<String> {
    let dir = syntax::clean_path(typed);
    ensure!(
        typed.starts_with('/') && dir != "/" && !dir.contains([':', '$']),
        "--dir is not a folder inside the container. Write an absolute path without : and $, such as /data"
    );
    Ok(dir)
}
