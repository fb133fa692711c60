//! Collects the variables of a whole application that must stay private: those of `.env` and `env_file`, and passwords.

use super::dotenv::{Format, Values};
use super::interpolation::Interpolation;
use super::notes::Notes;
use anyhow::{Context, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use synod_audit::compose::application::reveals_secret;
use synod_command::files::typed_path;
use synod_compose::files::{Content, DOTENV, ENVIRONMENT, Entry, Files, Item};
use synod_compose::variables::{self, APP_DOMAIN, APP_ID, GATEWAY_DOMAIN, REGISTRY_LOGIN};
use synod_compose::{Yaml, syntax};

/// Guard supplies these.
const SUPPLIED: [&str; 3] = [APP_ID, APP_DOMAIN, GATEWAY_DOMAIN];

/// Replaces each service's `env_file` with an item.
pub(super) fn take_env_files(
    file: &mut Yaml,
    folder: &Path,
    values: &Values,
    files: &mut Files,
    notes: &mut Notes,
) {
    for (name, service) in file.entry("services").entries_mut() {
        let mut own = Values::default();
        for item in service.get("env_file").items() {
            notes.check(
                &format!("{name}: env_file"),
                read(item, folder, values, &mut own),
            );
        }
        service.remove("env_file");
        let is_overridden = |name: &str| syntax::environment(service).iter().any(|it| it.0 == name);
        // Many files name `.env` here, which also has guard's login.
        let names = own
            .names()
            .filter(|it| !is_overridden(it) && !REGISTRY_LOGIN.contains(it));
        let variables = select(&own, names, notes);
        if !variables.is_empty() {
            files.0.insert(
                format!("{ENVIRONMENT}{name}"),
                Item {
                    variables,
                    ..Item::default()
                },
            );
        }
    }
}

/// Removes each default that is a password. Its variable must then have a value in `.env`.
pub(super) fn remove_default_passwords(file: &mut Yaml, values: &Values, notes: &mut Notes) {
    for (name, service) in file.entry("services").entries_mut() {
        let mut edits = Vec::new();
        for (key, text) in syntax::environment(service) {
            let text = text
                .filter(|it| it.starts_with("${") && it.ends_with('}') && reveals_secret(key, it));
            if let [variable] = syntax::variables(text.unwrap_or_default())[..]
                && text.is_some_and(|it| it.matches('}').count() == 1)
            {
                if !values
                    .get(variable)
                    .is_ok_and(|it| it.is_some_and(|it| !it.is_empty()))
                {
                    notes.problems.push(format!("{name}: the default of {key} would be public. Set {variable} in .env, or remove the default"));
                }
                edits.push((key.to_owned(), format!("${{{variable}:?}}")));
            }
        }
        for (key, text) in edits {
            remove_variable(service, &key);
            syntax::add_variable(service, &key, text);
        }
    }
}

fn remove_variable(service: &mut Yaml, name: &str) {
    match service.entry("environment") {
        Yaml::List(items) => {
            items.retain(|it| it.text().and_then(|it| it.split('=').next()) != Some(name))
        }
        map => map.remove(name),
    }
}

/// Moves the passwords in `environment` to the services' items, with every other value that contains one. A password that
/// the file also has elsewhere stays, for the audit to refuse.
pub(super) fn take_passwords(file: &mut Yaml, files: &mut Files, notes: &mut Notes) {
    let configs = file.get("configs").entries().iter();
    let mut elsewhere = Vec::from_iter(configs.filter_map(|it| it.1.get("content").text()));
    let mut passwords = Vec::new();
    for (_, service) in file.get("services").entries() {
        for (name, text) in syntax::environment(service) {
            let text = text.unwrap_or_default();
            match syntax::literal(text) {
                Some(_) => passwords.extend(reveals_secret(name, text).then(|| text.to_owned())),
                None => elsewhere.push(text),
            }
        }
        let keys = [
            "command",
            "entrypoint",
            "healthcheck",
            "labels",
            "post_start",
            "pre_stop",
        ];
        let texts = keys.iter().map(|it| service.get(it).scalars());
        // That check takes no password, but its user often has the same word as one.
        elsewhere.extend(
            texts
                .filter(|it| !it.concat().contains("pg_isready"))
                .flatten(),
        );
    }
    passwords.retain(|it| !elsewhere.iter().any(|text| text.contains(it)));
    for (name, service) in file.entry("services").entries_mut() {
        // The audit must see a database's folder, whose name may contain a short password.
        let is_private = |text: &&str| {
            passwords
                .iter()
                .any(|it| text == it || text.contains(it) && !text.starts_with('/'))
        };
        let entries = syntax::environment(service).into_iter();
        let moved =
            BTreeMap::from_iter(entries.filter_map(|it| {
                Some((it.0.to_owned(), syntax::literal(it.1.filter(is_private)?)?))
            }));
        if moved.is_empty() {
            continue;
        }
        moved.keys().for_each(|it| remove_variable(service, it));
        notes.warnings.push(format!(
            "{name}: these values travel in private, because they hold a password: {}. Change it if others know the compose file",
            Vec::from_iter(moved.keys().map(String::as_str)).join(", ")
        ));
        files
            .0
            .entry(format!("{ENVIRONMENT}{name}"))
            .or_default()
            .variables
            .extend(moved);
    }
}

fn read(item: &Yaml, folder: &Path, outer: &Values, own: &mut Values) -> Result<()> {
    let typed = item
        .text()
        .or(item.get("path").text())
        .and_then(syntax::literal);
    let path = folder.join(typed_path(&typed.context("an item has no `path`")?)?);
    let format = match item.get("format").text() {
        Some("raw") => Format::Raw,
        _ => Format::Dotenv,
    };
    let is_required = item.get("required").is_null() || item.get("required").is_true();
    match is_required || path.exists() {
        true => own.read(&path, format, outer),
        false => Ok(()),
    }
}

fn select<'a>(
    values: &Values,
    names: impl Iterator<Item = &'a str>,
    notes: &mut Notes,
) -> BTreeMap<String, String> {
    let pairs = names.filter_map(|name| {
        Some((
            name.to_owned(),
            notes.check("variables", values.get(name))??,
        ))
    });
    pairs.collect()
}

/// The variables with which guard logs in to a registry. It is a problem if a service would get them in a file.
pub(super) fn registry_login(
    values: &Values,
    files: &Files,
    notes: &mut Notes,
) -> BTreeMap<String, String> {
    let login = select(values, REGISTRY_LOGIN.into_iter(), notes);
    let [_, variable, _] = REGISTRY_LOGIN;
    let Some(password) = login.get(variable).filter(|it| !it.is_empty()) else {
        return login;
    };
    let has_login = |entry: &Entry| matches!(&entry.content, Content::Text(it) if it.contains(variable) && it.contains(password));
    for (name, item) in &files.0 {
        if item.entries.iter().any(has_login) {
            notes.problems.push(format!(
                "{name}: a service could read {variable} in this mount. Give it a file without that line"
            ));
        }
    }
    login
}

/// The variables that Docker Compose substitutes in the file, apart from those that guard supplies.
pub(super) fn used(file: &Yaml) -> BTreeSet<String> {
    let mut names = variables::used(file);
    names.retain(|it| !SUPPLIED.contains(&it.as_str()));
    names
}

/// Adds the item with those values of `.env` that the file uses. The others, which may be the owner's keys, stay here.
pub(super) fn take_dotenv(file: &Yaml, values: &Values, files: &mut Files, notes: &mut Notes) {
    let names = used(file);
    if !names.is_empty() {
        let variables = select(values, names.iter().map(String::as_str), notes);
        files.0.insert(
            DOTENV.to_owned(),
            Item {
                variables,
                ..Item::default()
            },
        );
    }
}

/// Reports the variables that have neither a value in the file at `path` nor a default.
pub(super) fn require_values(file: &Yaml, values: &Values, path: &Path, notes: &mut Notes) {
    // A broken value is reported where it is read.
    let lookup = |name: &str| {
        values
            .get(name)
            .unwrap_or(Some(name.to_owned()))
            .or(SUPPLIED.contains(&name).then(|| name.to_owned()))
    };
    let (mut interpolation, mut in_texts) = (Interpolation::new(&lookup), BTreeSet::new());
    for text in file.scalars() {
        notes.check("variables", interpolation.expand(text));
        in_texts.extend(syntax::variables(text).into_iter().map(str::to_owned));
    }
    let mut names = used(file);
    names.retain(|it| !in_texts.contains(it) && lookup(it).is_none());
    // A name alone in `environment` stays unset, as under Docker, unless Docker would take it from the shell.
    for (_, service) in file.get("services").entries() {
        for (name, _) in syntax::environment(service)
            .into_iter()
            .filter(|it| it.1.is_none())
        {
            if synod_command::variable(name).is_none() {
                names.remove(name);
            }
        }
    }
    for name in names.iter().chain(&interpolation.unset) {
        let escape = match in_texts.contains(name) {
            true => format!(
                ". If ${name} is meant for a shell or a program such as nginx, write $${name}"
            ),
            false => String::new(),
        };
        notes.problems.push(format!(
            "{name}: the compose file needs this variable. Set it in {}{escape}",
            path.display()
        ));
    }
}
