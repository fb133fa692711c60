//! Recognises the services that run a database server, and reads each server's options.

use crate::files;
use crate::presets::{self, MONGODB, POSTGRES, Preset, REDIS, Syncing, Variable};
use crate::settings::{KEY, Settings};
use crate::syntax::{self, Mount, Source};
use crate::yaml::Yaml;
use std::path::Path;

/// The stock images start these before the server.
const LAUNCHERS: [&str; 3] = ["tini", "--", "docker-entrypoint.sh"];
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

/// Whether the options in the service's variables count.
#[derive(Clone, Copy)]
pub enum Variables {
    Read,
    Ignored,
}

pub struct Server<'a> {
    pub name: &'a str,
    pub preset: &'static Preset,
    pub(crate) file: &'a Yaml,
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

    /// The services that seem to run a database, with a preset or without one.
    pub fn every(file: &'a Yaml, settings: &Settings) -> Vec<Self> {
        let mut found = Self::all(file, settings);
        for (name, _) in file.get("services").entries() {
            let has_own_script = |it: &Self| {
                let seems_to_serve = !it.is_tool() && it.seems_to_serve();
                seems_to_serve && (!settings.presets.contains_key(name) || it.is_in_command())
            };
            if found.iter().all(|it| it.name != name) {
                let by_image = Self::by_image(file, name).filter(has_own_script);
                found.extend(Self::unsynced_by_default(file, name).or(by_image));
            }
        }
        found
    }

    /// The server that the service's image has. Such an image also runs clients, as in a job that makes backups.
    pub(crate) fn by_image(file: &'a Yaml, name: &'a str) -> Option<Self> {
        let preset = presets::named(image_name(file.get("services").get(name))?)?;
        Some(Self::new(file, name, preset))
    }

    /// The Redis or MongoDB server that the service starts, whatever its preset is. The image may be one's own, or Redis
    /// Stack.
    pub(crate) fn unsynced_by_default(file: &'a Yaml, name: &'a str) -> Option<Self> {
        let mongodb = Self::new(file, name, &MONGODB);
        let is_stock = Self::by_image(file, name)
            .is_some_and(|it| *it.preset == MONGODB && it.is_in_command());
        if is_stock || !mongodb.is_tool() && mongodb.words().iter().any(|it| mongodb.is_server(it))
        {
            return Some(mongodb);
        }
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
    pub(crate) fn words(&self) -> Vec<String> {
        let scalars = ["entrypoint", "command"].map(|key| self.service().get(key).scalars());
        let scalars = scalars.concat();
        let own = match &scalars[..] {
            [_, _, script, _, _, _, _, own @ ..] if presets::is_dump_script(script) => own,
            all => all,
        };
        let words = own.iter().flat_map(|it| split(it));
        words.skip_while(|it| is_launcher(it)).collect()
    }

    pub(crate) fn is_server(&self, word: &str) -> bool {
        self.preset
            .servers
            .iter()
            .any(|it| Path::new(word).ends_with(it))
    }

    /// Whether the server is the program, or a shell's script executes it.
    pub(crate) fn is_started(&self) -> bool {
        let words = self.words();
        let is_program = |index: usize| {
            index == 0
                || ["-c", "exec", "&&"].contains(&words[index - 1].as_str())
                || is_launcher(&words[index - 1])
        };
        let mut servers = words.iter().enumerate().filter(|it| self.is_server(it.1));
        servers.any(|it| is_program(it.0)) && !self.has_word(&["--sentinel"])
    }

    /// Whether the image's name or the command contains this text.
    pub(crate) fn mentions(&self, text: &str) -> bool {
        let image = self.service().get("image").text().unwrap_or_default();
        image.contains(text) || self.words().iter().any(|it| it.contains(text))
    }

    /// The server's arguments, if the service starts it without a script of its own.
    pub(crate) fn arguments(&self) -> Option<Vec<String>> {
        let words = self.words();
        match words.first() {
            Some(first) if self.is_server(first) => Some(words[1..].to_vec()),
            Some(first) if !first.starts_with('-') => None,
            _ => Some(words),
        }
    }

    /// The words that follow the server in a shell's script. The shell's variables are written as Docker Compose's.
    fn arguments_in_script(&self) -> Vec<String> {
        let words = self.words().into_iter();
        let own = words.skip_while(|it| !self.is_server(it)).skip(1);
        let own = own.take_while(|it| !it.starts_with(['&', '|', '>']));
        own.map(|it| it.replace("$$", "$")).collect()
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

    /// Whether the command runs one of Redis's or MongoDB's other programs, which keep no data.
    pub(crate) fn is_tool(&self) -> bool {
        self.has_word(&[
            "-cli",
            "-benchmark",
            "-sentinel",
            "mongosh",
            "mongodump",
            "mongorestore",
            "mongoimport",
        ])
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
    pub(crate) fn configs(&self) -> impl Iterator<Item = (String, &'a str)> {
        let file = self.file;
        let all = syntax::configs(self.service()).into_iter();
        all.filter_map(move |(section, name, target)| {
            Some((target, file.get(section).get(name).get("content").text()?))
        })
    }

    /// The variables through which this image sets options of the server.
    pub fn settings(&self) -> impl Iterator<Item = (&'static str, Variable)> {
        let all = self.preset.variables.iter().copied();
        all.filter(|it| !matches!(it.1, Variable::Options(mark) if !self.mentions(mark)))
    }

    /// The text of a variable in the service's `environment`. A name alone stands for the variable of that name.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        let (_, text) = syntax::environment(self.service())
            .into_iter()
            .rfind(|it| it.0 == name)?;
        Some(text.map_or(format!("${{{name}}}"), str::to_owned))
    }

    /// Whether the service gets this variable in private.
    pub(crate) fn is_private(&self, name: &str) -> bool {
        let item = format!("{}{}={name}", files::ENVIRONMENT, self.name);
        !self.file.get(KEY).get("files").get(&item).is_null()
    }

    /// The text of the variable that has this meaning.
    pub(crate) fn setting(&self, meaning: Variable) -> Option<String> {
        let (name, _) = self.settings().find(|it| it.1 == meaning)?;
        self.variable(name).filter(|it| !it.is_empty())
    }

    /// The options that variables give the server, as words of a command.
    pub(crate) fn words_of_variables(&self) -> Vec<String> {
        let mut words = Vec::new();
        for (name, meaning) in self.settings() {
            match (meaning, self.variable(name)) {
                (Variable::Option(option), Some(text)) => {
                    words.push(format!("--{option}={}", unquoted(&text)))
                }
                (Variable::Options(_), Some(text)) => words.extend(split(&text)),
                (Variable::Folder | Variable::LogFolder, _) | (_, None) => {}
            }
        }
        words
    }

    /// Names a place through which a value that the file does not show could set any option.
    pub(crate) fn hidden_setting(&self) -> Option<&'static str> {
        let is_hidden = |(name, meaning): &(&str, Variable)| {
            let text = self.variable(name).unwrap_or_default();
            self.is_private(name)
                || match meaning {
                    Variable::Options(_) => has_unknown_option(&split(&text)),
                    Variable::Option(_) | Variable::LogFolder => {
                        !syntax::variables(&text).is_empty()
                    }
                    // `data_folders` has no result then.
                    Variable::Folder => false,
                }
        };
        let arguments = (self.arguments()).unwrap_or_else(|| self.arguments_in_script());
        let in_command = has_unknown_option(&arguments);
        self.settings()
            .find(is_hidden)
            .map(|it| it.0)
            .or(in_command.then_some("its command"))
    }

    /// Names and values, in the order in which they override each other. Redis reads only a file that its command
    /// names, and Valkey's image puts its variable after the command. The other images also read folders of files.
    pub(crate) fn options(&self, variables: Variables) -> Vec<(String, String)> {
        let (words, is_redis) = (self.words(), *self.preset == REDIS);
        let files = self
            .configs()
            .filter(|it| !is_redis || words.contains(&it.0));
        let mut options = Vec::from_iter(files.flat_map(|it| it.1.lines()).filter_map(file_option));
        let further = match variables {
            Variables::Read => self.words_of_variables(),
            Variables::Ignored => Vec::new(),
        };
        let lists = if is_redis {
            [&words, &further]
        } else {
            [&further, &words]
        };
        options.extend(lists.into_iter().flat_map(|it| command_options(it)));
        options
    }

    /// The last value of an option, whose name has dashes in place of underscores.
    pub fn option(&self, name: &str, variables: Variables) -> Option<String> {
        let mut options = self.options(variables).into_iter();
        options.rfind(|it| is_option(&it.0, name)).map(|it| it.1)
    }

    pub fn follows(&self, rule: &Syncing, variables: Variables) -> bool {
        let value = self
            .option(rule.option, variables)
            .map(|it| it.to_ascii_lowercase());
        rule.safe
            .contains(&value.as_deref().unwrap_or(rule.default))
    }

    /// Whether the server syncs before it answers, whether its image reads the variables or not. PostgreSQL's `-F` turns
    /// fsync off.
    pub fn syncs(&self) -> bool {
        let has_switch = self.options(Variables::Read).iter().any(|it| it.0 == "-F");
        let is_off = *self.preset == MONGODB || *self.preset == POSTGRES && has_switch;
        let follows =
            |rule| self.follows(rule, Variables::Read) && self.follows(rule, Variables::Ignored);
        !is_off && self.preset.syncing.iter().all(follows)
    }

    /// Whether a file may change how the server syncs.
    pub(crate) fn has_config_file(&self) -> bool {
        let targets = Mount::all(self.service()).into_iter().map(|it| it.target);
        let mut texts = self
            .words()
            .into_iter()
            .chain(self.words_of_variables())
            .chain(targets);
        !self.service().get("configs").items().is_empty()
            || self
                .arguments()
                .is_some_and(|all| all.first().is_some_and(|it| !it.starts_with('-')))
            || texts.any(|text| CONFIG_MARKS.iter().any(|it| text.contains(it)))
    }

    /// Where the data may be. It is `None` if a variable decides.
    pub fn data_folders(&self) -> Option<Vec<String>> {
        let (service, preset) = (self.service(), self.preset);
        let variable = self.setting(Variable::Folder);
        let option = self
            .options(Variables::Read)
            .into_iter()
            .rfind(|it| preset.folder_options.contains(&it.0.as_str()));
        let working_dir = service
            .get("working_dir")
            .text()
            .filter(|_| *preset == REDIS);
        let folder = match (option, variable) {
            (Some((_, folder)), _) => folder,
            (None, Some(folder)) => folder,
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
pub(crate) fn image_name(service: &Yaml) -> Option<&str> {
    let image = service.get("image").text()?;
    base_name(image.split('@').next()?).split(':').next()
}

fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or_default()
}

pub(crate) fn is_launcher(word: &str) -> bool {
    LAUNCHERS.contains(&base_name(word))
}

/// Whether a word names this option. PostgreSQL reads `-cname=value` as `-c name=value`, and MySQL `--loose-name` as
/// `--name`.
pub(crate) fn is_option(word: &str, name: &str) -> bool {
    let typed = word.strip_prefix("-c").unwrap_or(word);
    typed
        .trim_start_matches('-')
        .replace('_', "-")
        .trim_start_matches("loose-")
        .eq_ignore_ascii_case(name)
}

/// Whether a variable stands where an option would, and not as the value of one.
fn has_unknown_option(words: &[String]) -> bool {
    let takes_value = |word: &String| word.starts_with('-') && word != "-c" && !word.contains('=');
    words.iter().enumerate().any(|(index, word)| {
        let name = word.split('=').next().unwrap_or_default();
        let is_value = words[..index].last().is_some_and(takes_value)
            // The rules of a Redis user follow its name.
            || words[..index].iter().rfind(|it| it.starts_with('-')).is_some_and(|it| it == "--user");
        !syntax::variables(name).is_empty() && (name.starts_with('-') || !is_value)
    })
}

/// Splits at the spaces outside `${…}`, and removes quotes.
fn split(text: &str) -> Vec<String> {
    let (mut depth, mut last) = (0_usize, ' ');
    let words = text.split(|c: char| {
        depth =
            (depth + usize::from(c == '{' && last == '$')).saturating_sub(usize::from(c == '}'));
        last = c;
        depth == 0 && c.is_whitespace()
    });
    words.filter(|it| !it.is_empty()).map(unquoted).collect()
}

fn unquoted(word: &str) -> String {
    word.replace(['"', '\'', ';'], "")
}

/// Each word as a name with its value, for `--name value`, `--name=value`, `name=value` and `--set=name=value`.
fn command_options(words: &[String]) -> Vec<(String, String)> {
    let pairs = words.iter().enumerate().map(|(index, word)| {
        let word = word.strip_prefix("--set=").unwrap_or(word);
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
