//! The forms in which Docker Compose accepts variables, commands, environments and mounts.
//!
//! All text here is as in the file: `$NAME` is a variable, and `$$` is a dollar sign.

use super::yaml::Yaml;
use anyhow::{Context, Result, bail, ensure};

/// The text that Docker Compose reads as `literal`.
pub fn escape(literal: &str) -> String {
    literal.replace('$', "$$")
}

/// `None` if the text has any `$` that is not escaped.
pub fn literal(text: &str) -> Option<String> {
    (!text.replace("$$", "").contains('$')).then(|| text.replace("$$", "$"))
}

/// The names of the variables, including those in another one's default.
pub fn variables(text: &str) -> Vec<&str> {
    let after_dollar = text.split("$$").flat_map(|part| part.split('$').skip(1));
    let names = after_dollar.map(|rest| {
        let rest = rest.strip_prefix('{').unwrap_or(rest);
        let end = rest.find(|c: char| !c.is_alphanumeric() && c != '_');
        &rest[..end.unwrap_or(rest.len())]
    });
    names
        .filter(|name| name.starts_with(|c: char| !c.is_ascii_digit()))
        .collect()
}

/// Whether the text is the variables' secret and nothing else. A default would be public.
pub fn is_secret_reference(text: &str) -> bool {
    let inner = text.strip_prefix("${").and_then(|it| it.strip_suffix('}'));
    let rule = inner.and_then(|it| it.strip_prefix(synod_attest::variables::SECRET_VARIABLE));
    rule.is_some_and(|it| {
        ["", ":-"].contains(&it) || it.starts_with(":?") && !it.contains(['$', '}'])
    })
}

/// A `command` or an `entrypoint` as a list.
pub fn words(value: &Yaml) -> Result<Vec<String>> {
    match value {
        Yaml::Null => Ok(Vec::new()),
        Yaml::Plain(text) | Yaml::Text(text) => split(text),
        Yaml::List(items) => {
            let words = items.iter().map(|it| it.text().map(str::to_owned));
            let words: Option<_> = words.collect();
            words.context("an item is not a string. Put it in quotes")
        }
        Yaml::Map(_) => bail!("it is a map. Write a list of words"),
    }
}

/// Splits as a shell does, and leaves each variable inside its word. It refuses what versions of Docker Compose split
/// differently, or cut off.
fn split(text: &str) -> Result<Vec<String>> {
    const ADVICE: &str = "Write a list of words, such as [sh, -c, \"…\"]";
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    let (mut chars, mut braces) = (text.chars().peekable(), 0_usize);
    while let Some(c) = chars.next() {
        let mut kept = c.to_string();
        match c {
            '$' => {
                kept.extend(chars.next_if(|it| "${".contains(*it)));
                braces += usize::from(kept == "${");
            }
            '}' if braces > 0 => braces -= 1,
            _ if braces > 0 => {}
            _ if quote == Some(c) => (quote, kept) = (None, String::new()),
            _ if quote == Some('\'') => {}
            '\\' => match chars.next_if(|it| !it.is_alphanumeric() && *it != '$') {
                Some(escaped) => kept = escaped.to_string(),
                None => bail!("its backslash is ambiguous. {ADVICE}"),
            },
            _ if quote.is_some() => {}
            '"' | '\'' => (quote, kept) = (Some(c), String::new()),
            ' ' | '\t' | '\r' | '\n' => {
                words.extend(word.take());
                continue;
            }
            ';' | '&' | '|' | '<' | '>' | '(' | ')' | '`' => {
                bail!("it has {c} outside quotes, but no shell runs it. {ADVICE}")
            }
            _ => {}
        }
        word.get_or_insert_default().push_str(&kept);
    }
    ensure!(
        quote.is_none() && braces == 0,
        "a quote or a brace is not closed"
    );
    words.extend(word);
    Ok(words)
}

/// A service's variables. One without a value is passed on from the host.
pub fn environment(service: &Yaml) -> Vec<(&str, Option<&str>)> {
    let all = service.get("environment");
    let listed = all.items().iter().filter_map(Yaml::text);
    let listed = listed.map(|it| {
        it.split_once('=')
            .map_or((it, None), |(name, value)| (name, Some(value)))
    });
    let mapped = all
        .entries()
        .iter()
        .map(|(name, value)| (name.as_str(), value.text()));
    listed.chain(mapped).collect()
}

/// Adds a variable to a service's `environment`, unless that has one of this name.
pub fn add_variable(service: &mut Yaml, name: &str, value: Yaml) {
    if environment(service).iter().all(|it| it.0 != name) {
        match service.entry("environment") {
            Yaml::List(items) => {
                items.push(format!("{name}={}", value.text().unwrap_or_default()).into())
            }
            map => map.set(name, value),
        }
    }
}

/// Removes a variable from a service's `environment`, and the key itself if nothing is left.
pub fn remove_variable(service: &mut Yaml, name: &str) {
    match service.entry("environment") {
        Yaml::List(items) => {
            items.retain(|it| it.text().and_then(|it| it.split('=').next()) != Some(name))
        }
        map => map.remove(name),
    }
    if environment(service).is_empty() {
        service.remove("environment");
    }
}

/// Whether the text is one variable and nothing else. It has no default, which would be public.
pub fn is_reference(text: &str) -> bool {
    let [name] = variables(text)[..] else {
        return false;
    };
    let rule = text
        .strip_prefix("${")
        .and_then(|it| it.strip_prefix(name)?.strip_suffix('}'));
    let is_error =
        |it: &str| it.trim_start_matches(':').starts_with('?') && !it.contains(['$', '}']);
    text.strip_prefix('$') == Some(name)
        || rule.is_some_and(|it| ["", "-", ":-"].contains(&it) || is_error(it))
}

/// The section, the name and the clean target of each config and secret that a service gets.
pub fn configs(service: &Yaml) -> Vec<(&'static str, &str, String)> {
    let mut found = Vec::new();
    for (section, folder) in [("configs", ""), ("secrets", "/run/secrets")] {
        for item in service.get(section).items() {
            let name = item
                .text()
                .or(item.get("source").text())
                .unwrap_or_default();
            let target = match item.get("target").text().unwrap_or(name) {
                path if path.starts_with('/') => clean_path(path),
                path => clean_path(&format!("{folder}/{path}")),
            };
            found.push((section, name, target));
        }
    }
    found
}

/// An absolute path without `.`, `..` and repeated slashes.
pub fn clean_path(path: &str) -> String {
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    format!("/{}", parts.join("/"))
}

/// Whether `path` is `folder` or lies below it. Both are clean.
pub fn is_within(path: &str, folder: &str) -> bool {
    std::path::Path::new(path).starts_with(folder)
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Source {
    Volume(String),
    /// A path of the guest.
    Bind(String),
    /// An anonymous volume, a tmpfs, a config or a secret.
    Other,
}

pub struct Mount {
    pub source: Source,
    /// A clean path.
    pub target: String,
    pub is_read_only: bool,
    pub propagates: bool,
}

pub fn is_propagation(option: &str) -> bool {
    ["shared", "rshared", "slave", "rslave"].contains(&option)
}

impl Mount {
    /// An item of `volumes`, in the short or the long form.
    pub fn of(item: &Yaml) -> Self {
        let field = |name| item.get(name).text().unwrap_or_default();
        let (source, target, options) = match item.text().map(|it| it.split_once(':').ok_or(it)) {
            Some(Ok((source, rest))) => {
                let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
                (source, target, options)
            }
            Some(Err(target)) => ("", target, ""),
            None => {
                let propagation = item.get("bind").get("propagation").text();
                (
                    field("source"),
                    field("target"),
                    propagation.unwrap_or_default(),
                )
            }
        };
        Self {
            source: match source {
                "" => Source::Other,
                _ if source.starts_with('/') => Source::Bind(clean_path(source)),
                _ if source.starts_with(['.', '~']) || !["", "volume"].contains(&field("type")) => {
                    Source::Bind(source.trim_end_matches('/').to_owned())
                }
                _ => Source::Volume(source.to_owned()),
            },
            target: clean_path(target),
            is_read_only: item.get("read_only").is_true()
                || options.split(',').rfind(|it| ["ro", "rw"].contains(it)) == Some("ro"),
            propagates: options.split(',').any(is_propagation),
        }
    }

    /// The long form of `item`, from which this mount was read.
    pub fn long_form(&self, item: &Yaml) -> Yaml {
        let Some(text) = item.text() else {
            return item.clone();
        };
        let mut long = Yaml::map([("type", "volume".into())]);
        match &self.source {
            Source::Volume(name) => long.set("source", name.as_str()),
            Source::Bind(path) => {
                long.set("type", "bind");
                long.set("source", path.as_str());
            }
            Source::Other => {}
        }
        long.set("target", self.target.as_str());
        if self.is_read_only {
            long.set("read_only", true);
        }
        if text.split([':', ',']).skip(2).any(|it| it == "nocopy") {
            long.entry("volume").set("nocopy", true);
        }
        long
    }

    /// Everything that a service places over its image's files.
    pub fn all(service: &Yaml) -> Vec<Self> {
        let other = |target: &str| Self {
            source: Source::Other,
            target: clean_path(target),
            is_read_only: false,
            propagates: false,
        };
        let mut mounts = Vec::from_iter(service.get("volumes").items().iter().map(Self::of));
        let tmpfs = service.get("tmpfs").items().iter().filter_map(Yaml::text);
        mounts.extend(tmpfs.filter_map(|it| it.split(':').next()).map(other));
        mounts.extend(configs(service).iter().map(|it| other(&it.2)));
        mounts
    }
}
