//! Audits an application's variables. dstack encrypts them, but does not measure them, so the host can set any that
//! `allowed_envs` lists. They may be values for a program, but may not choose mounts. They may be code only in a whole
//! application whose guard authenticates them.

use super::client::{Client, Kind};
use super::review::Review;
use std::collections::BTreeSet;
use synod_compose::syntax::{self, variables};
use synod_compose::{Risk, Yaml, files};

/// Synod verifies what it gets from these.
const VERIFIED: [&str; 12] = [
    synod_attest::variables::SECRET_VARIABLE,
    files::VARIABLES[0],
    files::VARIABLES[1],
    "SYNOD_GUARD_APPROVAL",
    "SYNOD_GUARD_BUCKET_KEY_ID",
    "SYNOD_GUARD_BUCKET_SECRET",
    "SYNOD_GUARD_BUCKET_TOKEN",
    "SYNOD_GUARD_NODES",
    "SYNOD_GUARD_RESTORE",
    "SYNOD_GUARD_RPC",
    "SYNOD_SIDECAR_NODES",
    "SYNOD_SIDECAR_RPC",
];
const SECRETS: [&str; 2] = ["SYNOD_GUARD_BUCKET_SECRET", "SYNOD_GUARD_BUCKET_TOKEN"];
/// Shells, loaders, interpreters, Docker and dstack's boot script choose code by these. `*` matches any ending.
const SELECT_CODE: &str = "APP_COMPOSE_FILE BASH* BUILDKIT_* BUILDX_* CDPATH CLASSPATH COMPOSE_* DOCKER_* ENV GCONV_PATH \
    GLIBC_TUNABLES HOME IFS JAVA_TOOL_OPTIONS LD_* NERDCTL_* NODE_OPTIONS NODE_PATH PATH PERL5* PS4 PYTHONHOME \
    PYTHONPATH PYTHONSTARTUP RUBYLIB RUBYOPT SHELLOPTS XDG_*";
/// Without a version at the end, as in `python3.12`.
const INTERPRETERS: &str = "ash bash dash ksh node perl python ruby sh zsh";

/// `unchecked` names the variables that are not authenticated.
pub(super) fn check(file: &Yaml, unchecked: &BTreeSet<String>, review: &mut Review) {
    for (key, value) in file.entries() {
        match key.as_str() {
            "services" => value
                .entries()
                .iter()
                .for_each(|(name, it)| service(name, it, review)),
            "configs" | "secrets" => value
                .entries()
                .iter()
                .for_each(|(name, it)| config(name, it, is_run(file, key, name), review)),
            // Docker Compose ignores extensions, and their aliases are expanded.
            _ if key.starts_with("x-") => {}
            _ => forbid(key, value, review),
        }
    }
    let own = review
        .variables
        .iter()
        .filter(|it| !VERIFIED.contains(&it.as_str()));
    let (code, mut values): (Vec<_>, Vec<_>) = own.cloned().partition(|it| selects_code(it));
    for name in code {
        review.error(&name, "the host could set this for the guest's boot script. Use another name, or a literal value");
    }
    values.retain(|it| unchecked.contains(it));
    if !values.is_empty() {
        let why = "the host can set this, because no check of the variables covers it. Protect the whole application, or use \
                   it only in the environment or the command of a guard with --variables-hashes (docs/applications/variables.md)";
        review.risk(Risk::OpenVariables, &values.join(", "), why);
    }
}

fn selects_code(name: &str) -> bool {
    let matches = |pattern: &str| {
        pattern
            .strip_suffix('*')
            .map_or(pattern == name, |start| name.starts_with(start))
    };
    SELECT_CODE.split(' ').any(matches)
}

fn service(name: &str, service: &Yaml, review: &mut Review) {
    let kind = Kind::of(service);
    for (key, value) in service.entries() {
        let place = format!("{name}: {key}");
        match key.as_str() {
            "environment" => environment(&place, service, review),
            "command" | "entrypoint"
                if value.text().is_some_and(|it| !variables(it).is_empty()) =>
            {
                review.code_in_variable(
                    &place,
                    "the host could add arguments through a variable. Write a list of words",
                );
                allow(value, review);
            }
            // Most entrypoints run their first argument, unless it is an option.
            "command" => {
                let first = value.items().first().and_then(Yaml::text);
                if let Some(word) = first.filter(|it| !(it.starts_with('-') && is_setting(it))) {
                    command(&place, &[word], review);
                }
            }
            "entrypoint" => {}
            "healthcheck" => {
                let mut test = value.get("test").scalars();
                if let ["CMD", binary, "guard", "health", _, "--", ..] = test[..] {
                    forbid(&place, &Yaml::from(binary), review);
                    test.drain(1..6);
                }
                let words = match test[..] {
                    ["CMD", _, "guard", "as", user, "--", ref words @ ..] => {
                        forbid(&place, &Yaml::from(user), review);
                        words.to_vec()
                    }
                    ["CMD", ref words @ ..] => words.to_vec(),
                    [.., script] => vec!["sh", "-c", script],
                    [] => Vec::new(),
                };
                command(&place, &words, review);
                allow(value, review);
            }
            "post_start" | "pre_stop" if review.has_only_owners_variables => {
                for (key, value) in value.items().iter().flat_map(Yaml::entries) {
                    match key.as_str() {
                        "command" | "environment" => {
                            command(&place, &[&value.scalars().join(" ")], review);
                        }
                        _ => forbid(&place, value, review),
                    }
                }
            }
            "labels" | "ports" => allow(value, review),
            _ if key.starts_with("x-") => {}
            _ => forbid(&place, value, review),
        }
    }
    let words = match kind {
        // The audit of its options reports a command line that cannot be read.
        Some(kind) => Client::read(kind, service)
            .map(|it| it.own_program().to_vec())
            .unwrap_or_default(),
        None => {
            let lists = ["entrypoint", "command"]
                .map(|key| syntax::words(service.get(key)).unwrap_or_default());
            lists.concat()
        }
    };
    command(
        &format!("{name}: command"),
        &Vec::from_iter(words.iter().map(String::as_str)),
        review,
    );
}

fn command(place: &str, words: &[&str], review: &mut Review) {
    for (index, word) in words.iter().enumerate() {
        for name in variables(word) {
            if index == 0 || is_script(&words[..index], word) {
                let why = format!("the host could run its own code through {name}");
                review.code_in_variable(
                    place,
                    format!("{why}. Put it in `environment`, and let a shell read \"$${name}\""),
                );
            }
            review.variables.insert(name.to_owned());
        }
    }
}

/// Whether the word is `name=value` with a literal name, as in `postgres -c port=$PORT`.
fn is_setting(word: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    word.split_once('=')
        .is_some_and(|(name, _)| name.chars().all(is_plain))
}

fn is_script(before: &[&str], word: &str) -> bool {
    let is_interpreter = |path: &str| {
        let name = path.rsplit('/').next().unwrap_or_default();
        let name = name.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        INTERPRETERS.split(' ').any(|it| it == name)
    };
    let is_short = |word: &str| word.starts_with(['-', '+']) && !word.starts_with("--");
    // Other options can come between `-c` and the script, such as `-e` and `-o pipefail`.
    let mut program = before;
    loop {
        program = match program {
            [rest @ .., option, _] if is_short(option) && option.ends_with(['o', 'O']) => rest,
            [rest @ .., option] if option.starts_with(['-', '+']) => rest,
            _ => break,
        };
    }
    let options = &before[program.len()..];
    let has = |letter: char| options.iter().any(|it| is_short(it) && it.contains(letter));
    has('c') && program.iter().copied().any(is_interpreter)
        || has('e') && program.last().copied().is_some_and(is_interpreter)
        || before.last() == Some(&"-c") && !is_setting(word)
}

/// Whether a service may run this item of `configs` or `secrets`, which is `section`.
fn is_run(file: &Yaml, section: &str, name: &str) -> bool {
    for (_, service) in file.get("services").entries() {
        let commands = [
            service.get("entrypoint"),
            service.get("command"),
            service.get("healthcheck").get("test"),
        ];
        let text = commands.map(Yaml::scalars).concat().join(" ");
        let words = text.split(|c: char| c.is_whitespace() || "\"'`;&|<>()=".contains(c));
        let paths = Vec::from_iter(words.filter(|it| it.contains('/')).map(syntax::clean_path));
        let own = syntax::configs(service).into_iter();
        for (_, _, target) in own.filter(|it| it.0 == section && it.1 == name) {
            // A secret that a command names is a password file.
            if target.ends_with(".sh") || section == "configs" && paths.contains(&target) {
                return true;
            }
        }
    }
    false
}

fn environment(place: &str, service: &Yaml, review: &mut Review) {
    for (name, value) in syntax::environment(service) {
        let used = value.map_or(vec![name], variables);
        let is_option = name.starts_with("SYNOD_") && !VERIFIED.contains(&name);
        let why = format!("the host could set {name}. Remove it, or write a literal value");
        if name.contains('$') || !used.is_empty() && is_option {
            review.error(place, why);
        } else if SECRETS.contains(&name) && used.is_empty() {
            review.error(
                place,
                format!("this file is public. Remove the value of {name}, and pass it to dstack"),
            );
        } else {
            if !used.is_empty() && selects_code(name) {
                review.code_in_variable(place, why);
            }
            review.variables.extend(used.into_iter().map(str::to_owned));
        }
    }
}

fn config(name: &str, definition: &Yaml, is_run: bool, review: &mut Review) {
    const MAY_RUN: &str = "a service may run this file, so the host could add code through a variable. Write a literal \
        `content`, and let it read \"$$NAME\" from the service's `environment`";
    for (key, value) in definition.entries() {
        match (key.as_str(), value.text()) {
            ("content", Some(text))
                if (is_run || text.starts_with("#!")) && !variables(text).is_empty() =>
            {
                review.code_in_variable(name, MAY_RUN);
                allow(value, review);
            }
            ("content", _) => allow(value, review),
            ("environment", Some(variable)) if !variable.contains('$') => {
                if is_run {
                    review.code_in_variable(name, MAY_RUN);
                }
                review.variables.insert(variable.to_owned());
            }
            ("file" | "external", _) => {
                review.error(
                    name,
                    format!("its {key} is not measured. Put public text in a config's `content`. Pass a secret as `environment: VARIABLE`"),
                );
            }
            _ => forbid(name, value, review),
        }
    }
}

fn allow(value: &Yaml, review: &mut Review) {
    let names = value.scalars().into_iter().flat_map(variables);
    review.variables.extend(names.map(str::to_owned));
}

fn forbid(place: &str, value: &Yaml, review: &mut Review) {
    for text in value
        .scalars()
        .into_iter()
        .filter(|it| !variables(it).is_empty())
    {
        review.error(
            place,
            format!("{text} uses a variable, which the host can set. Write a literal value"),
        );
    }
}
