//! Recognises the services that run a database server, and reads each server's options.

use crate::files;
use crate::presets::{self, KEEP_DUMP, Preset, REDIS, Syncing};
use crate::settings::{KEY, Settings};
use crate::syntax::{self, Mount, Source};
use crate::yaml::Yaml;
use std::path::Path;

/// The stock images start these before the server.
const LAUNCHERS: [&str; 3] = ["tini", "--", "docker-entrypoint.sh"];
/// Bitnami's image sets these options of PostgreSQL from variables.
const OPTION_VARIABLES: [(&str, &str); 2] = [
    ("POSTGRESQL_FSYNC", "fsync"),
    ("POSTGRESQL_SYNCHRONOUS_COMMIT_MODE", "synchronous-commit"),
];
/// These images run Redis through a script that takes no options, so they have no preset.
const REDIS_STACK: [&str; 2] = ["redis-stack", "redis-stack-server"];
/// A word or a mount that contains one of these configures the server through a file.
const CONFIG_MARKS: [&str; 7] = [
    ".conf",
    ".cnf",
    "conf.d",
    "config-file",
    "config_file",
    "initdb.d",
    "--include",
];

pub struct Server<'a> {
    pub name: &'a str,
    pub preset: &'static Preset,
    file: &'a Yaml,
}

impl<'a> Server<'a> {
    /// Reads the service `name` as a server of this kind, whatever its image and its command are.
    pub fn new(file: &'a Yaml, name: &'a str, preset: &'static Preset) -> Self {
        Self { name, preset, file }
    }

    /// The services that have a preset.
    pub fn all(file: &'a Yaml, settings: &Settings) -> Vec<Self> {
        let server = |(name, _): &'a (String, Yaml)| match settings.presets.get(name) {
            Some(chosen) => Some(Self::new(file, name, (*chosen)?)),
            None => Self::by_image(file, name).filter(Self::is_in_command),
        };
        let services = file.get("services").entries();
        services.iter().filter_map(server).collect()
    }

    /// The server that the service's image has. Such an image also runs clients, as in a job that makes backups.
    pub(crate) fn by_image(file: &'a Yaml, name: &'a str) -> Option<Self> {
        let preset = presets::named(image_name(file.get("services").get(name))?)?;
        Some(Self::new(file, name, preset))
    }

    /// The Redis server that the service starts, whatever its preset is. The image may be one's own, or Redis Stack.
    pub(crate) fn any_redis(file: &'a Yaml, name: &'a str) -> Option<Self> {
        let server = Self::new(file, name, &REDIS);
        let (image, words) = (image_name(server.service())?, server.words());
        let is_stock = REDIS.images.contains(&image) || REDIS_STACK.contains(&image);
        let is_named = words
            .iter()
            .any(|it| server.is_server(it) || base_name(it) == "redis-stack-server");
        let is_started = is_named || is_stock && server.arguments().is_some();
        (is_started && !server.has_word(&["--sentinel"])).then_some(server)
    }

    pub(crate) fn service(&self) -> &'a Yaml {
        self.file.get("services").get(self.name)
    }

    /// The entrypoint and the command, also those of a shell's script, split at spaces and without quotes.
    fn words(&self) -> Vec<String> {
        let scalars = ["entrypoint", "command"].map(|key| self.service().get(key).scalars());
        let scalars = scalars.concat();
        let own = match &scalars[..] {
            [_, _, script, _, _, _, _, own @ ..] if *script == syntax::escape(KEEP_DUMP) => own,
            all => all,
        };
        let words = own.iter().flat_map(|it| it.split_whitespace());
        words
            .map(unquoted)
            .skip_while(|it| LAUNCHERS.contains(&base_name(it)))
            .collect()
    }

    fn is_server(&self, word: &str) -> bool {
        self.preset
            .servers
            .iter()
            .any(|it| Path::new(word).ends_with(it))
    }

    /// The server's arguments, if the service starts it without a script of its own.
    fn arguments(&self) -> Option<Vec<String>> {
        let words = self.words();
        match words.first() {
            Some(first) if self.is_server(first) => Some(words[1..].to_vec()),
            Some(first) if !first.starts_with('-') => None,
            _ => Some(words),
        }
    }

    pub(crate) fn is_in_command(&self) -> bool {
        // `postgres` is also the usual name of the user, the host and the database.
        let is_in_script =
            !self.is_server(self.preset.name) && self.words().iter().any(|it| self.is_server(it));
        !self.has_word(&["--sentinel"]) && (self.arguments().is_some() || is_in_script)
    }

    /// Whether a service with a script of its own looks like a server. A client, such as a job that makes backups,
    /// publishes no port.
    pub(crate) fn seems_to_serve(&self) -> bool {
        let starts = |pair: &[String]| {
            ["exec", "docker-entrypoint.sh"].contains(&base_name(&pair[0]))
                && self.is_server(&pair[1])
        };
        !self.service().get("ports").items().is_empty() || self.words().windows(2).any(starts)
    }

    /// Whether the command runs one of Redis's other programs, which keep no data.
    pub(crate) fn is_tool(&self) -> bool {
        self.has_word(&["-cli", "-benchmark", "-sentinel"])
    }

    fn has_word(&self, endings: &[&str]) -> bool {
        let words = self.words();
        words
            .iter()
            .any(|word| endings.iter().any(|it| word.ends_with(it)))
    }

    /// Whether options at the end of the command reach the server, and `synod compose protect` sees all its other options.
    pub fn takes_options(&self) -> bool {
        let mut targets = Vec::from_iter(
            files::mounted(self.file, self.service())
                .into_iter()
                .map(|it| it.0),
        );
        let is_delivered = |it: &Mount| matches!(&it.source, Source::Volume(name) if !self.file.get(KEY).get("files").get(&format!("{}{name}", files::VOLUME)).is_null());
        targets.extend(
            Mount::all(self.service())
                .into_iter()
                .filter(is_delivered)
                .map(|it| it.target),
        );
        targets.extend(self.configs().map(|it| it.0));
        let is_known = |it: &String| {
            it.starts_with('-') || targets.iter().any(|own| syntax::is_within(it, own))
        };
        self.arguments()
            .is_some_and(|all| all.first().is_none_or(is_known))
    }

    /// The target and the text of each config that the compose file gives the service.
    fn configs(&self) -> impl Iterator<Item = (String, &'a str)> {
        let file = self.file;
        let all = syntax::configs(self.service()).into_iter();
        all.filter_map(move |(section, name, target)| {
            Some((target, file.get(section).get(name).get("content").text()?))
        })
    }

    /// Names and values, in the order in which they override each other. Redis reads only a file that its command
    /// names. The other images also read folders of files, and options in variables such as `POSTGRES_INITDB_ARGS`.
    fn options(&self) -> Vec<(String, String)> {
        let (words, is_redis) = (self.words(), *self.preset == REDIS);
        let files = self
            .configs()
            .filter(|it| !is_redis || words.contains(&it.0));
        let mut options = Vec::from_iter(files.flat_map(|it| it.1.lines()).filter_map(file_option));
        let variables = syntax::environment(self.service());
        for (variable, option) in OPTION_VARIABLES {
            let value = variables.iter().find(|it| it.0 == variable);
            options.extend(value.map(|it| (option.to_owned(), unquoted(it.1.unwrap_or_default()))));
        }
        let has_options = |name: &str| name.ends_with("_ARGS") || name.ends_with("_EXTRA_FLAGS");
        for &(_, value) in variables.iter().filter(|it| !is_redis && has_options(it.0)) {
            let words = value.unwrap_or_default().split_whitespace().map(unquoted);
            options.extend(command_options(&Vec::from_iter(words)));
        }
        options.extend(command_options(&words));
        options
    }

    /// The last value of an option, whose name has dashes in place of underscores.
    pub fn option(&self, name: &str) -> Option<String> {
        let is_named = |it: &(String, String)| {
            // PostgreSQL reads `-cname=value` as `-c name=value`.
            let typed = it.0.strip_prefix("-c").unwrap_or(&it.0);
            let typed = typed.trim_start_matches('-').replace('_', "-");
            typed.eq_ignore_ascii_case(name)
        };
        self.options().into_iter().rfind(is_named).map(|it| it.1)
    }

    pub fn follows(&self, rule: &Syncing) -> bool {
        let value = self.option(rule.option).map(|it| it.to_ascii_lowercase());
        rule.safe
            .contains(&value.as_deref().unwrap_or(rule.default))
    }

    /// Whether the server syncs before it answers. PostgreSQL's `-F` turns fsync off.
    pub fn syncs(&self) -> bool {
        let is_off = self.preset.name == "postgres" && self.words().iter().any(|it| it == "-F");
        !is_off && self.preset.syncing.iter().all(|it| self.follows(it))
    }

    /// Whether a file may change how the server syncs.
    pub(crate) fn has_config_file(&self) -> bool {
        let targets = Mount::all(self.service()).into_iter().map(|it| it.target);
        let mut texts = self.words().into_iter().chain(targets);
        !self.service().get("configs").items().is_empty()
            || self
                .arguments()
                .is_some_and(|all| all.first().is_some_and(|it| !it.starts_with('-')))
            || texts.any(|text| CONFIG_MARKS.iter().any(|it| text.contains(it)))
    }

    /// Where the data may be. It is `None` if a variable decides.
    pub fn data_folders(&self) -> Option<Vec<String>> {
        let (service, preset) = (self.service(), self.preset);
        let variable = syntax::environment(service)
            .into_iter()
            .find(|it| Some(it.0) == preset.folder_variable);
        let option = self
            .options()
            .into_iter()
            .rfind(|it| preset.folder_options.contains(&it.0.as_str()));
        let working_dir = service
            .get("working_dir")
            .text()
            .filter(|_| *preset == REDIS);
        let folder = match (option, variable) {
            (Some((_, folder)), _) => folder,
            (None, Some((_, folder))) => folder?.to_owned(),
            (None, None) if working_dir.is_some() => String::new(),
            (None, None) => {
                return Some(preset.folders.iter().map(|it| (*it).to_owned()).collect());
            }
        };
        let path = Path::new(working_dir.unwrap_or(preset.folders[0])).join(folder);
        Some(vec![syntax::clean_path(&syntax::literal(path.to_str()?)?)])
    }
}

/// The last part of the image's name, without its tag and its digest.
fn image_name(service: &Yaml) -> Option<&str> {
    let image = service.get("image").text()?;
    base_name(image.split('@').next()?).split(':').next()
}

fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

fn unquoted(word: &str) -> String {
    word.replace(['"', '\'', ';'], "")
}

/// Each word as a name with its value, for `--name value`, `--name=value` and `name=value`.
fn command_options(words: &[String]) -> Vec<(String, String)> {
    let pairs = words.iter().enumerate().map(|(index, word)| {
        word.split_once('=')
            .unwrap_or((word, words.get(index + 1).map_or("", String::as_str)))
    });
    pairs
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect()
}

/// A line `name value` or `name = value` of a configuration file, as the option `--name`.
fn file_option(line: &str) -> Option<(String, String)> {
    let words = line.split(|c: char| c.is_whitespace() || "=#".contains(c));
    let mut words = words.filter(|it| !it.is_empty() && !line.trim_start().starts_with('#'));
    let name = words.next()?.replace('_', "-");
    Some((format!("--{name}"), unquoted(words.next()?)))
}
