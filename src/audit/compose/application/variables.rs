//! Audits an application's variables. dstack encrypts them, but does not measure them, so the host can set any that
//! `allowed_envs` lists. They may be values for a program, but may choose neither code nor mounts.

use super::client::{Client, Kind};
use super::review::Review;
use super::syntax::{self, variables};
use super::yaml::Yaml;

/// Synod verifies what it gets from these.
const VERIFIED: [&str; 8] = [
    "SYNOD_GUARD_APPROVAL",
    "SYNOD_GUARD_BUCKET_KEY_ID",
    "SYNOD_GUARD_BUCKET_SECRET",
    "SYNOD_GUARD_NODES",
    "SYNOD_GUARD_RESTORE",
    "SYNOD_GUARD_RPC",
    "SYNOD_SIDECAR_NODES",
    "SYNOD_SIDECAR_RPC",
];
/// Shells, loaders, interpreters, Docker and dstack's boot script choose code by these. `*` matches any ending.
const SELECT_CODE: &str = "APP_COMPOSE_FILE BASH* BUILDKIT_* BUILDX_* CDPATH CLASSPATH COMPOSE_* DOCKER_* ENV GCONV_PATH \
    GLIBC_TUNABLES HOME IFS JAVA_TOOL_OPTIONS LD_* NERDCTL_* NODE_OPTIONS NODE_PATH PATH PERL5* PS4 PYTHONHOME \
    PYTHONPATH PYTHONSTARTUP RUBYLIB RUBYOPT SHELLOPTS XDG_*";

pub(super) fn check(file: &Yaml, review: &mut Review) {
    for (key, value) in file.entries() {
        match key.as_str() {
            "services" => value
                .entries()
                .iter()
                .for_each(|(name, it)| service(name, it, review)),
            "configs" | "secrets" => value
                .entries()
                .iter()
                .for_each(|(name, it)| config(name, it, review)),
            // Docker Compose ignores extensions, and their aliases are expanded.
            _ if key.starts_with("x-") => {}
            _ => forbid(key, value, review),
        }
    }
    let own = review
        .variables
        .iter()
        .filter(|it| !VERIFIED.contains(&it.as_str()));
    let (code, values): (Vec<_>, Vec<_>) = own.cloned().partition(|it| selects_code(it));
    for name in code {
        review.error(&name, "the host could set this for the guest's boot script. Use another name, or a literal value");
    }
    if !values.is_empty() {
        let why = "the host can choose the value. Check that none can open the program to the host, or move its data";
        review.warn(&values.join(", "), why);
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
                review.error(
                    &place,
                    "the host could add arguments through a variable. Write a list of words",
                );
            }
            "command" | "entrypoint" => {}
            "healthcheck" => {
                let words = match value.get("test").scalars()[..] {
                    ["CMD", ref words @ ..] => words.to_vec(),
                    [.., script] => vec!["sh", "-c", script],
                    [] => Vec::new(),
                };
                command(&place, &words, review);
                allow(value, review);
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
    let is_shell = |word: &&str| {
        ["sh", "ash", "bash", "dash", "zsh"].contains(&word.rsplit('/').next().unwrap_or_default())
    };
    let takes_script =
        |word: &str| word.starts_with('-') && !word.starts_with("--") && word.contains('c');
    for (index, word) in words.iter().enumerate() {
        for name in variables(word) {
            let before = &words[..index];
            if before
                .last()
                .is_none_or(|last| takes_script(last) && before.iter().any(is_shell))
            {
                let why = format!("the host could run its own code through {name}");
                review.error(
                    place,
                    format!("{why}. Put it in `environment`, and let a shell read \"$${name}\""),
                );
            }
            review.variables.insert(name.to_owned());
        }
    }
}

fn environment(place: &str, service: &Yaml, review: &mut Review) {
    for (name, value) in syntax::environment(service) {
        let used = value.map_or(vec![name], variables);
        let is_option = name.starts_with("SYNOD_") && !VERIFIED.contains(&name);
        if name.contains('$') || !used.is_empty() && (is_option || selects_code(name)) {
            review.error(
                place,
                format!("the host could set {name}. Remove it, or write a literal value"),
            );
        } else if name == "SYNOD_GUARD_BUCKET_SECRET" && used.is_empty() {
            review.error(
                place,
                format!("this file is public. Remove the value of {name}, and pass it to dstack"),
            );
        } else {
            review.variables.extend(used.into_iter().map(str::to_owned));
        }
    }
}

fn config(name: &str, definition: &Yaml, review: &mut Review) {
    for (key, value) in definition.entries() {
        match (key.as_str(), value.text()) {
            ("content", _) => allow(value, review),
            ("environment", Some(variable)) if !variable.contains('$') => {
                review.variables.insert(variable.to_owned());
            }
            ("file" | "external", _) => {
                review.error(
                    name,
                    format!("its {key} is not measured. Put the text in `content`"),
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
