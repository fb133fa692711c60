//! Finds the services that run `synod guard` or `synod sidecar`, and reads their command lines.

use anyhow::{Context, Result, bail, ensure};
use std::collections::BTreeMap;
use synod_attest::variables::{HASHES_OPTION, SECRET_VARIABLE};
use synod_compose::Yaml;
use synod_compose::options::{Row, Value, trusted_files};
use synod_compose::syntax::{self, escape};

/// Options by name. A switch has no value.
pub type Flags = BTreeMap<String, Option<String>>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Guard,
    Sidecar,
}

impl Kind {
    /// `None` for a service that runs neither.
    pub fn of(service: &Yaml) -> Option<Self> {
        let scalars = ["entrypoint", "command"]
            .map(|key| service.get(key).scalars())
            .concat();
        let words = Vec::from_iter(scalars.iter().flat_map(|it| it.split_whitespace()).take(3));
        let is_synod = |path: &str| {
            path.rsplit('/')
                .next()
                .is_some_and(|it| it.starts_with("synod"))
        };
        match words[..] {
            [_, "guard", "install"] => None,
            [path, "guard", ..] if is_synod(path) => Some(Self::Guard),
            [path, "sidecar", ..] if is_synod(path) => Some(Self::Sidecar),
            _ => None,
        }
    }
}

pub struct Client {
    pub kind: Kind,
    pub binary: String,
    pub flags: Flags,
    /// Guard's program and its arguments, as in the file.
    pub program: Vec<String>,
}

impl Client {
    pub fn read(kind: Kind, service: &Yaml) -> Result<Self> {
        let mut words = syntax::words(service.get("entrypoint")).context("entrypoint")?;
        ensure!(
            words.len() >= 2,
            "the image's own entrypoint would run first. Start Synod in `entrypoint`"
        );
        words.extend(syntax::words(service.get("command")).context("command")?);
        let end = words.iter().position(|it| it == "--");
        let program = end.map_or_else(Vec::new, |end| words.drain(end..).skip(1).collect());
        let literals = words.iter().map(|word| {
            let shown = word.lines().next().unwrap_or_default();
            syntax::literal(word).with_context(|| {
                format!("{shown} uses a variable, which the host can set. Write a literal value")
            })
        });
        let literals = literals.collect::<Result<Vec<_>>>()?;
        let [binary, _, options @ ..] = &literals[..] else {
            bail!("the entrypoint has no command of Synod");
        };
        Ok(Self {
            kind,
            binary: binary.clone(),
            flags: flags(options)?,
            program,
        })
    }

    pub fn has(&self, name: &str) -> bool {
        self.flags.contains_key(name)
    }

    pub fn holds_output(&self) -> bool {
        self.value("commit-on") == Some("reply")
    }

    pub fn value(&self, name: &str) -> Option<&str> {
        self.flags.get(name)?.as_deref()
    }

    pub fn number(&self, name: &str) -> Option<u64> {
        synod_input::integer(self.value(name)?).ok()
    }

    /// The program, without the step that changes its user.
    pub fn own_program(&self) -> &[String] {
        match &self.program[..] {
            [binary, guard, step, user, _, rest @ ..]
                if *binary == self.binary
                    && guard == "guard"
                    && step == "as"
                    && !user.contains('$') =>
            {
                rest
            }
            all => all,
        }
    }
}

pub fn flags(words: &[String]) -> Result<Flags> {
    let (mut flags, mut words) = (Flags::new(), words.iter());
    while let Some(word) = words.next() {
        let (name, value) = word
            .split_once('=')
            .map_or((word.as_str(), None), |(name, value)| (name, Some(value)));
        let row = name.strip_prefix("--").and_then(Row::find);
        let row = row.with_context(|| {
            format!("{name} is not a known option, so its effect cannot be audited. Remove it")
        })?;
        let name = format!("--{}", row.name);
        let value = match (row.value, value) {
            (Value::Switch, None) => None,
            (Value::Switch, Some(_)) => bail!("{name} takes no value"),
            (_, Some(value)) => Some(value.to_owned()),
            (_, None) => {
                let value = words.next().filter(|it| !it.starts_with("--"));
                Some(
                    value
                        .with_context(|| format!("{name} has no value"))?
                        .clone(),
                )
            }
        };
        ensure!(
            flags.insert(row.name.to_owned(), value).is_none(),
            "{name} is given twice. Keep only one"
        );
    }
    Ok(flags)
}

/// The options as words of a Docker Compose file. The long ones come last.
pub fn words(flags: &Flags) -> Vec<String> {
    let mut flags = Vec::from_iter(flags);
    flags.sort_by_key(|(name, value)| {
        (
            value.is_some(),
            *name == "compose",
            trusted_files().any(|it| it == *name),
        )
    });
    let word = |(name, value): (&String, &Option<String>)| match value {
        Some(value) => format!("--{name}={}", escape(value)),
        None => format!("--{name}"),
    };
    flags.into_iter().map(word).collect()
}

/// Moves the addresses to variables, so that they can change under the same hash.
pub fn set_variables(service: &mut Yaml, prefix: &str, flags: &mut Flags) {
    let mut wanted = Vec::new();
    let has_rpc = flags.contains_key("rpc-hosts");
    for (flag, suffix) in [("node", "NODES")]
        .into_iter()
        .chain(has_rpc.then_some(("rpc", "RPC")))
    {
        let rule = flags
            .remove(flag)
            .flatten()
            .map(|urls| format!("-{}", escape(&urls)));
        let rule = rule.unwrap_or_else(|| "?URLs, separated by commas".to_owned());
        wanted.push((suffix, format!("${{{prefix}_{suffix}:{rule}}}").into()));
    }
    // Without a value, a variable stays unset unless dstack has it.
    if flags.contains_key("replicate") {
        wanted.extend(["APPROVAL", "RESTORE"].map(|it| (it, Yaml::Null)));
    }
    if flags.contains_key("bucket") {
        wanted
            .extend(["BUCKET_KEY_ID", "BUCKET_SECRET", "BUCKET_TOKEN"].map(|it| (it, Yaml::Null)));
    }
    let wanted = wanted
        .into_iter()
        .map(|(suffix, value)| (format!("{prefix}_{suffix}"), value));
    let secret = flags
        .contains_key(HASHES_OPTION)
        .then(|| (SECRET_VARIABLE.to_owned(), Yaml::Null));
    for (name, value) in wanted.chain(secret) {
        if syntax::environment(service).iter().any(|it| it.0 == name) {
            continue;
        }
        match (service.entry("environment"), value.text()) {
            (Yaml::List(items), Some(value)) => items.push(format!("{name}={value}").into()),
            (Yaml::List(items), None) => items.push(name.into()),
            (map, _) => map.set(&name, value.clone()),
        }
    }
}
