//! Takes the values of variables out of the compose file, which is public. Any value can be a secret, so only the owner's
//! setting `public` and the settings of a database keep one there.

use super::dotenv::{self, Format, Values};
use super::interpolation::Interpolation;
use super::notes::Notes;
use anyhow::{Context, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use synod_audit::compose::application::client::Kind;
use synod_command::files::typed_path;
use synod_compose::files::{BYTES_MAX, Content, DOTENV, ENVIRONMENT, Entry, Files};
use synod_compose::settings::{KEY, Settings};
use synod_compose::variables::{self, APP_DOMAIN, GATEWAY_DOMAIN, REGISTRY_LOGIN, SUPPLIED};
use synod_compose::{Server, Yaml, syntax};

/// An item's name has the variable's, and becomes the name of a file.
const NAME_BYTES_MAX: usize = 128;
/// Encloses the name of a variable that guard supplies, while the others are substituted. No value has this character.
const MARK: char = '\0';

/// Reads the file of variables. Only the default one may be missing, or be a folder such as Python's virtual environment.
pub(super) fn load(path: &Path, default: &Path) -> Result<Values> {
    let mut values = Values::default();
    if path != default || path.symlink_metadata().is_ok() && !path.is_dir() {
        values.read(path, Format::Dotenv, &Values::default())?;
    }
    Ok(values)
}

/// Adds the shell's values of the variables that the file uses, as Docker Compose does.
pub(super) fn add_shell(file: &Yaml, values: &mut Values) {
    for name in used(file) {
        if let Some(value) = synod_command::variable(&name) {
            values.set(&name, &value);
        }
    }
}

/// The variables of each service whose values stay in the file.
fn public_names(file: &Yaml, settings: &Settings, notes: &mut Notes) -> BTreeSet<(String, String)> {
    let mut names = BTreeSet::new();
    for server in Server::every(file, settings) {
        names.extend(
            server
                .settings()
                .map(|it| (server.name.to_owned(), it.0.to_owned())),
        );
    }
    for (service, listed) in &settings.public {
        let entries = syntax::environment(file.get("services").get(service));
        for name in listed {
            let is_written = |text: &str| {
                syntax::variables(text)
                    .iter()
                    .all(|it| SUPPLIED.contains(it))
            };
            if !entries
                .iter()
                .any(|it| it.0 == name && it.1.is_some_and(is_written))
            {
                notes.problems.push(format!(
                    "{KEY}: public: the `environment` of {service} has no literal value for {name}, and nothing from .env \
                     becomes public. Write the value there, or remove the name"
                ));
            }
            names.insert((service.clone(), name.clone()));
        }
    }
    names
}

/// Refuses an item such as `- NAME: value`, which would stay in the public file.
fn check_items(name: &str, service: &Yaml, notes: &mut Notes) {
    let items = service.get("environment").items();
    if items.iter().any(|it| it.text().is_none()) {
        notes.problems.push(format!(
            "{name}: write each item of `environment` as NAME=value, or remove the dashes"
        ));
    }
}

/// Reports each value in a hook's `environment`. Guard has no way to add one in private.
fn check_hooks(name: &str, service: &Yaml, notes: &mut Notes) {
    for key in ["post_start", "pre_stop"] {
        let entries = service
            .get(key)
            .items()
            .iter()
            .flat_map(syntax::environment);
        for (variable, _) in entries.filter(|it| is_written(it.1)) {
            notes.problems.push(format!(
                "{name}: {key}: the value of {variable} would be public. Move it to the service's `environment`, which the \
                 hook gets too"
            ));
        }
    }
}

/// Whether the text of a variable has anything but a reference to another one.
fn is_written(text: Option<&str>) -> bool {
    text.is_some_and(|it| !it.is_empty() && !syntax::is_reference(it))
}

/// Reports the values that would be public in the file of a single service, where none can travel in private.
pub(super) fn refuse_values(file: &Yaml, settings: &Settings, notes: &mut Notes) {
    let public = public_names(file, settings, notes);
    // A service that already runs Synod has passed this check, and has guard's addresses as defaults.
    for (name, service) in file
        .get("services")
        .entries()
        .iter()
        .filter(|it| Kind::of(&it.1).is_none())
    {
        check_hooks(name, service, notes);
        check_items(name, service, notes);
        let entries = syntax::environment(service).into_iter();
        let written = entries
            .filter(|it| is_written(it.1) && !public.contains(&(name.clone(), it.0.to_owned())));
        let names = Vec::from_iter(written.map(|it| it.0)).join(", ");
        if !names.is_empty() {
            notes.problems.push(format!(
                "{name}: the values of these variables would be public: {names}. Write NAME: ${{NAME:?}} for a secret, and \
                 send it to dstack. List the others in {KEY}, as in `public: {{{name}: [NAME]}}`"
            ));
        }
    }
}

/// Replaces each service's `env_file` and private `environment` with an item for each variable.
pub(super) fn take(
    file: &mut Yaml,
    settings: &mut Settings,
    folder: &Path,
    values: &Values,
    files: &mut Files,
    notes: &mut Notes,
) -> Result<()> {
    let (public, mut bytes) = (public_names(file, settings, notes), 0);
    for (name, service) in file.entry("services").entries_mut() {
        check_hooks(name, service, notes);
        check_items(name, service, notes);
        let is_public = |variable: &str| public.contains(&(name.clone(), variable.to_owned()));
        let mut private = take_env_files(name, service, folder, values, notes);
        for variable in private.keys().filter(|it| is_public(it)) {
            notes.problems.push(format!(
                "{name}: {variable} must be public, but its value is in an `env_file`. Write it under `environment`"
            ));
        }
        private.retain(|variable, _| !is_public(variable));
        let original = service.clone();
        for (variable, text) in syntax::environment(&original)
            .into_iter()
            .filter(|it| !is_public(it.0))
        {
            syntax::remove_variable(service, variable);
            let value = private_value(&original, variable, text, values);
            match notes.check(&format!("{name}: {variable}"), value).flatten() {
                Some(value) => private.insert(variable.to_owned(), value),
                None => private.remove(variable),
            };
        }
        for (variable, value) in private {
            let text = value.text().unwrap_or_default();
            let uses_domain = |it: &&str| [APP_DOMAIN, GATEWAY_DOMAIN].contains(it);
            settings.needs_gateway_domain |= settings.gateway_domain.is_none()
                && syntax::variables(text).iter().any(uses_domain);
            bytes += text.len();
            ensure!(
                bytes <= BYTES_MAX,
                "the variables have more than {} MiB. Copy large values into an image",
                BYTES_MAX >> 20
            );
            if notes
                .check(&format!("{name}: {variable}"), check_name(&variable))
                .is_some()
            {
                files.add_variable(&format!("{ENVIRONMENT}{name}"), &variable, &value);
            }
        }
    }
    for (name, value) in select(values, used(file).iter().map(String::as_str), notes) {
        files.add_variable(DOTENV, &name, &Yaml::Text(value));
    }
    Ok(())
}

fn check_name(name: &str) -> Result<()> {
    ensure!(
        (1..=NAME_BYTES_MAX).contains(&name.len())
            && !name.contains(|c: char| c.is_control() || "/$=".contains(c)),
        "a variable's name has at most {NAME_BYTES_MAX} bytes, and none of / $ =. Rename it"
    );
    Ok(())
}

/// The value of an entry of `environment`, or `None` if it stays unset.
fn private_value(
    service: &Yaml,
    name: &str,
    text: Option<&str>,
    values: &Values,
) -> Result<Option<Yaml>> {
    let reference = format!("${{{name}}}");
    let text = match text {
        Some(text) => text,
        None if SUPPLIED.contains(&name) || values.get(name)?.is_some() => &reference,
        None => return Ok(None),
    };
    dotenv::check_value(text)?;
    let substituted = substitute(text, values)?;
    for used in syntax::variables(text) {
        ensure!(
            !REGISTRY_LOGIN.contains(&used),
            "no service may read {used}, with which guard pulls the images. Use a variable of another name"
        );
        // `substitute` has taken a broken value for an unset one.
        values.get(used)?;
    }
    dotenv::check_value(&substituted)?;
    Ok(Some(match service.get("environment").get(name) {
        Yaml::Plain(_) if substituted == text => Yaml::Plain(substituted),
        _ => Yaml::Text(substituted),
    }))
}

/// Substitutes the variables of `.env` in the text of a compose file. Those that guard supplies stay.
pub(super) fn substitute(text: &str, values: &Values) -> Result<String> {
    let lookup = |name: &str| match SUPPLIED.contains(&name) {
        true => Some(format!("{MARK}{name}{MARK}")),
        false => values.get(name).ok()?,
    };
    let literal = Interpolation::new(&lookup).expand(text)?;
    let parts = literal.split(MARK).enumerate();
    Ok(String::from_iter(parts.map(|(index, part)| {
        match index % 2 {
            0 => syntax::escape(part),
            _ => format!("${{{part}}}"),
        }
    })))
}

/// Removes the service's `env_file`, and returns the variables that `environment` does not override.
fn take_env_files(
    name: &str,
    service: &mut Yaml,
    folder: &Path,
    values: &Values,
    notes: &mut Notes,
) -> BTreeMap<String, Yaml> {
    let mut own = Values::default();
    for item in service.get("env_file").items() {
        notes.check(
            &format!("{name}: env_file"),
            read(item, folder, values, &mut own),
        );
    }
    service.remove("env_file");
    // Many files name `.env` here, which also has guard's login.
    own.names().for_each(|it| values.mark_used(it));
    let overridden = BTreeSet::from_iter(syntax::environment(service).into_iter().map(|it| it.0));
    let names = own
        .names()
        .filter(|it| !overridden.contains(it) && !REGISTRY_LOGIN.contains(it));
    let selected = select(&own, names, notes).into_iter();
    selected
        .map(|(name, value)| (name, Yaml::Text(syntax::escape(&value))))
        .collect()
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
fn used(file: &Yaml) -> BTreeSet<String> {
    let mut names = variables::used(file);
    names.retain(|it| !SUPPLIED.contains(&it.as_str()));
    names
}

/// Reports the variables that dstack could override in the earlier output, and that would now silently take a default.
pub(super) fn require_earlier_values(
    file: &Yaml,
    previous: &Yaml,
    values: &Values,
    path: &Path,
    notes: &mut Notes,
) {
    let programs = synod_audit::compose::application::programs(previous);
    if Settings::read(&programs).is_ok_and(|it| it.has_fixed_variables) {
        return;
    }
    let sent = previous
        .get("services")
        .entries()
        .iter()
        .filter(|it| Kind::of(&it.1).is_some());
    let sent = BTreeSet::from_iter(
        sent.flat_map(|it| syntax::environment(&it.1))
            .filter(|it| it.1.is_none())
            .map(|it| it.0),
    );
    let mut names = used(file);
    names.retain(|it| sent.contains(it.as_str()) && values.get(it).is_ok_and(|it| it.is_none()));
    if !names.is_empty() {
        notes.problems.push(format!(
            "{}: the earlier output took these variables from dstack, which no longer sets them. Put their values into {}, \
             or write NAME= for one that you left empty",
            Vec::from_iter(names).join(", "),
            path.display()
        ));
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
