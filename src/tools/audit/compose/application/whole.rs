//! Audits the outer and the inner file of a whole application.

use super::client::{Client, Flags};
use super::layout::{self, INSTALLER};
use super::review::{ACCESS, Review, UNAUDITED};
use super::{authentication, containers, isolation, outer, variables};
use anyhow::{Result, ensure};
use std::collections::BTreeSet;
use synod_attest::variables::HASHES_OPTION;
use synod_compose::settings::Storage;
use synod_compose::syntax::{self, Mount, Source};
use synod_compose::variables::GATEWAY_DOMAIN;
use synod_compose::{Application, CommitMode, Database, Risk, Waits, Yaml, files, paths};

/// Returns whether a service could read the guest's own copy of the variables.
pub(super) fn check(file: &Yaml, client: &Client, review: &mut Review) -> bool {
    let application = match Application::parse(client.value("compose").unwrap_or_default()) {
        Ok(application) => application,
        Err(why) => {
            review.error("--compose", format!("{why:#}"));
            return true;
        }
    };
    let (file, mut open) = without_passed_variables(file, &application);
    open.extend(application.variables.get(GATEWAY_DOMAIN).cloned());
    if let Err(why) = compare(&file, client, &application, review) {
        review.error(outer::SERVICE, format!("{why:#}"));
    }
    let inner = &application.without_files();
    // Guard runs the file as this parser has read it, so the bytes of the text do not matter.
    let mut own = Review {
        is_development: review.is_development,
        accepted: review.accepted.clone(),
        // Guard checks the secret before it starts any service.
        has_only_owners_variables: client.has(HASHES_OPTION),
        ..Review::default()
    };
    containers::check_all(inner, &mut own);
    isolation::check(inner, &mut own);
    variables::check(inner, &BTreeSet::new(), &mut own);
    review.findings.extend(own.findings);
    review.summary.extend(own.summary);
    for name in application
        .variables
        .iter()
        .filter(|it| it.starts_with("SYNOD_"))
    {
        review.error(
            name,
            "variables of this name belong to guard. Use another name",
        );
    }
    if application.variables.contains(GATEWAY_DOMAIN) {
        let why = "guard does not start without it. Give it to each CVM, or set gateway-domain in x-synod";
        review.warn(GATEWAY_DOMAIN, why);
    }
    review.extend(&application.findings);
    let is_large = |it: &&Database| it.preset.has_fragile_first_start && !client.has("bucket");
    if let Some(database) = application.databases.iter().find(is_large) {
        let why =
            "without a bucket, a new database needs a quota of 256 MiB, which is above the default";
        review.warn(&database.service, why);
    }
    summarise_services(&application, review);
    // `compare` has reported an unknown mode.
    if let Ok(mode) = CommitMode::of_option(client.value("commit-on")) {
        summarise_commits(&application, mode, review);
    }
    summarise(&application, review);
    summarise_owner(&application, &open, review);
    summarise_files(&application, review);
    review.files = application.settings.files;
    review.platforms = Some(application.settings.platforms);
    authentication::reaches_the_guest(inner)
}

/// Releases up to 0.6.0 passed the application's variables from dstack to guard. Returns the outer file without them, and
/// the names of those that override `.env`.
fn without_passed_variables(file: &Yaml, application: &Application) -> (Yaml, Vec<String>) {
    let mut file = file.clone();
    let environment = file
        .entry("services")
        .entry(outer::SERVICE)
        .entry("environment");
    let is_own = |name: &String| application.variables.contains(name) && name != GATEWAY_DOMAIN;
    let passed = environment
        .entries()
        .iter()
        .filter(|it| is_own(&it.0) && it.1.is_null());
    let mut names = Vec::from_iter(passed.map(|it| it.0.clone()));
    names.iter().for_each(|it| environment.remove(it));
    names.retain(|_| !application.settings.has_fixed_variables);
    (file, names)
}

fn compare(
    file: &Yaml,
    client: &Client,
    application: &Application,
    review: &mut Review,
) -> Result<()> {
    let image = |name| {
        file.get("services")
            .get(name)
            .get("image")
            .text()
            .unwrap_or_default()
    };
    for (label, image) in [
        ("engine", image(outer::SERVICE)),
        ("synod", image(INSTALLER)),
    ] {
        ensure!(
            layout::digest(image).is_some(),
            "image {image:?} is not pinned. Name it by digest: name@sha256:…"
        );
        review.say(label, image);
    }
    application.require_mode(CommitMode::of_option(client.value("commit-on"))?)?;
    ensure!(
        !client.has("import"),
        "--import is for a single program. Remove it, and see `import` and `adopt` in x-synod"
    );
    let flags = with_addresses(
        file.get("services").get(outer::SERVICE),
        client.flags.clone(),
    );
    let expected = match file.get("networks") {
        Yaml::Null => outer::first_layout(application, image(INSTALLER), flags)?,
        _ => outer::file(application, image(INSTALLER), flags)?,
    };
    ensure!(
        client.value("dir") == Some(paths::DIR) && *file == expected,
        "the file is not the one for this application. Write it again with `synod compose protect`"
    );
    Ok(())
}

/// Adds the addresses that the file keeps as the defaults of variables.
fn with_addresses(service: &Yaml, mut flags: Flags) -> Flags {
    for (flag, variable) in [("node", "SYNOD_GUARD_NODES"), ("rpc", "SYNOD_GUARD_RPC")] {
        let text = service
            .get("environment")
            .get(variable)
            .text()
            .unwrap_or_default();
        let default = text
            .strip_prefix(&format!("${{{variable}:-"))
            .and_then(|it| it.strip_suffix('}'));
        if let Some(urls) = default.and_then(syntax::literal) {
            flags.insert(flag.to_owned(), Some(urls));
        }
    }
    flags
}

fn summarise_services(application: &Application, review: &mut Review) {
    for (name, service) in application.file.get("services").entries() {
        review.say(
            "service",
            format!(
                "{name}: {}",
                service.get("image").text().unwrap_or_default()
            ),
        );
        let is_agent =
            |it: &Mount| matches!(&it.source, Source::Bind(path) if containers::is_socket(path));
        if Mount::all(service).iter().any(is_agent) {
            review.warn(
                name,
                "it has dstack's socket, so it can derive guard's keys and read every volume",
            );
        }
    }
}

/// Lists each item with its use. The audit sees only its hash, although it can be code.
fn summarise_files(application: &Application, review: &mut Review) {
    let mut mounts = Vec::new();
    for (name, service) in application.file.get("services").entries() {
        let own = files::mounted(&application.file, service).into_iter();
        mounts.extend(own.map(|(target, item)| (item, format!("{target} of {name}"))));
    }
    for name in application.settings.files.keys() {
        let places = mounts
            .iter()
            .filter(|it| it.0 == *name)
            .map(|it| it.1.as_str());
        let usage = match (
            files::describe_variable(name),
            name.strip_prefix(files::VOLUME),
        ) {
            (Some(variable), _) => format!("the value of {variable}"),
            (_, Some(volume)) => format!("files in the volume {volume}"),
            (None, None) => Vec::from_iter(places).join(", "),
        };
        review.say(UNAUDITED, format!("{name}: {usage}"));
    }
}

/// `open` names the variables that come from dstack.
fn summarise_owner(application: &Application, open: &[String], review: &mut Review) {
    let settings = &application.settings;
    review.say(ACCESS, settings.owner_access.describe(settings.owner_key));
    if !open.is_empty() {
        let names = open.join(", ");
        review.say(
            ACCESS,
            format!("the owner can change these variables without an upgrade: {names}"),
        );
    }
    for name in &settings.import {
        review.say(
            "imports",
            format!("the owner's first files for the volume {name}"),
        );
    }
}

fn summarise_commits(application: &Application, mode: CommitMode, review: &mut Review) {
    const STRICT: &str = "`commit-on: write` in x-synod";
    let meaning = match (mode, application.way_around_gate()) {
        (CommitMode::Write, Some(place)) => {
            format!(
                "every change waits for the cluster, because guard cannot hold what a service writes to {place}"
            )
        }
        (CommitMode::Write, None) => {
            "every change waits for the cluster. `commit-on: fsync` in x-synod is faster".to_owned()
        }
        (CommitMode::Fsync, _) => format!(
            "fsync and output wait for the cluster. A signer or a limit on guesses that does not call fsync needs {STRICT}"
        ),
        (CommitMode::Reply, _) => {
            format!(
                "only output waits for the cluster. A signer or a limit on guesses needs {STRICT}"
            )
        }
    };
    review.say("commits", format!("on {}: {meaning}", mode.name()));
    for volume in &application.volumes {
        let name = &volume.name;
        let database = application.databases.iter().find(|it| it.volume == *name);
        let preset = database.map_or(String::new(), |it| {
            format!(", with the preset {} for {}", it.preset.name, it.service)
        });
        let waits = application.waits_for(volume, mode);
        let text = match waits {
            None => "NOT PROTECTED",
            Some(Waits::Call) => "each change waits",
            Some(Waits::Output) => "output waits for each change",
            Some(Waits::Nothing) => "output waits only for syncs",
        };
        review.say("volume", format!("{name}: {text}{preset}"));
        let is_listed = application.settings.volumes.get(name) == Some(&Storage::Fsync);
        match waits {
            None => review.warn(
                name,
                "it is local, so the host can roll it back, and a standby has its own",
            ),
            Some(Waits::Nothing) if is_listed => review.warn(
                name,
                "with fsync, the host can undo every write that a service has not synced",
            ),
            Some(Waits::Call | Waits::Output | Waits::Nothing) => {}
        }
    }
}

fn summarise(application: &Application, review: &mut Review) {
    for it in application
        .guest_paths
        .iter()
        .filter(|it| !it.is_read_only && !containers::is_socket(&it.path))
    {
        review.say("folder", format!("{}: NOT PROTECTED", it.path));
        review.risk(
            Risk::UnprotectedData,
            &it.path,
            "it is on the guest, so the host can roll it back, and a standby has its own. Mount a volume, or add :ro",
        );
    }
    if application.volumes.is_empty() {
        review.risk(Risk::NoVolumes, "volumes", "no service has one, so each start begins with no data. Mount a volume at each data folder");
    }
    if let Some(name) = &application.settings.adopt {
        review.say(
            "adopts",
            format!("the files of a single program, as the volume {name}"),
        );
    }
    for port in &application.ports {
        let tls = match application.settings.tls.contains(&port.public) {
            true => ", behind guard's TLS",
            false => "",
        };
        review.say(
            "port",
            format!(
                "{}: port {} of {}{tls}",
                port.public, port.target, port.service
            ),
        );
    }
    review.say(
        "platforms",
        Vec::from_iter(application.settings.platforms.iter().copied()).join(", "),
    );
}
