//! A YAML document that can be edited and written again without changing what Docker Compose reads.
//!
//! Parsers disagree on the types of scalars such as `010`, `1.10` and `no`, so this keeps each one as it was typed.
//! Aliases and merge keys are expanded, and comments are dropped.

use anyhow::{Context, Result, anyhow, bail, ensure};
use serde_saphyr::granit_parser::{Event, Parser, ScalarStyle};
use std::collections::BTreeMap;
use std::fmt::{self, Write};

const DEPTH_MAX: usize = 32;
/// Bounds the nodes and bytes that anchors and aliases copy.
const COPIED_MAX: usize = 1 << 22;
/// Some parser reads these as a boolean or as null.
const RESERVED: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];

static NULL: Yaml = Yaml::Null;

#[derive(Clone, Debug, Default)]
pub enum Yaml {
    #[default]
    Null,
    /// A scalar without quotes, which may be a number or a boolean.
    Plain(String),
    Text(String),
    List(Vec<Yaml>),
    Map(Vec<(String, Yaml)>),
}

impl Yaml {
    pub fn parse(text: &str) -> Result<Self> {
        let mut reader = Reader::default();
        for event in Parser::new_from_str(text) {
            let (event, span) = event.map_err(|why| anyhow!("it is not valid YAML: {why}"))?;
            reader
                .take(event)
                .with_context(|| format!("line {}", span.start.line()))?;
        }
        Ok(reader.document.unwrap_or_default())
    }

    pub fn list(items: impl IntoIterator<Item = impl Into<Self>>) -> Self {
        Self::List(items.into_iter().map(Into::into).collect())
    }

    pub fn map<const N: usize>(entries: [(&str, Self); N]) -> Self {
        Self::Map(entries.map(|(key, it)| (key.to_owned(), it)).into())
    }

    pub fn is_null(&self) -> bool {
        matches!(self, Self::Null)
    }

    /// Docker Compose also accepts a quoted boolean.
    pub fn is_true(&self) -> bool {
        let word = self.text().map(str::to_ascii_lowercase);
        matches!(word.as_deref(), Some("true" | "yes" | "y" | "on"))
    }

    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Plain(text) | Self::Text(text) => Some(text),
            Self::Null | Self::List(_) | Self::Map(_) => None,
        }
    }

    /// A scalar counts as a list of one.
    pub fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            Self::Plain(_) | Self::Text(_) => std::slice::from_ref(self),
            Self::Null | Self::Map(_) => &[],
        }
    }

    pub fn entries(&self) -> &[(String, Self)] {
        match self {
            Self::Map(entries) => entries,
            _ => &[],
        }
    }

    pub fn entries_mut(&mut self) -> &mut [(String, Self)] {
        match self {
            Self::Map(entries) => entries,
            _ => &mut [],
        }
    }

    /// Null if the key is absent.
    pub fn get(&self, key: &str) -> &Self {
        let found = self.entries().iter().find(|it| it.0 == key);
        found.map_or(&NULL, |it| &it.1)
    }

    /// Adds the key if it is absent. Anything but a map becomes an empty one first.
    pub fn entry(&mut self, key: &str) -> &mut Self {
        if !matches!(self, Self::Map(_)) {
            *self = Self::Map(Vec::new());
        }
        let Self::Map(entries) = self else {
            unreachable!("it has just become a map")
        };
        let found = entries.iter().position(|it| it.0 == key);
        let index = found.unwrap_or_else(|| {
            entries.push((key.to_owned(), Self::Null));
            entries.len() - 1
        });
        &mut entries[index].1
    }

    pub fn set(&mut self, key: &str, value: impl Into<Self>) {
        *self.entry(key) = value.into();
    }

    pub fn remove(&mut self, key: &str) {
        if let Self::Map(entries) = self {
            entries.retain(|it| it.0 != key);
        }
    }

    /// Removes the keys of a map that have no value.
    pub fn remove_nulls(&mut self) {
        if let Self::Map(entries) = self {
            entries.retain(|it| !it.1.is_null());
        }
    }

    /// Appends to a list, unless it has this item.
    pub fn add(&mut self, item: impl Into<Self>) {
        let (mut items, item) = (self.items().to_vec(), item.into());
        if !items.contains(&item) {
            items.push(item);
        }
        *self = Self::List(items);
    }

    /// Every scalar, without the keys.
    pub fn scalars(&self) -> Vec<&str> {
        match self {
            Self::Null => Vec::new(),
            Self::Plain(text) | Self::Text(text) => vec![text],
            Self::List(items) => items.iter().flat_map(Self::scalars).collect(),
            Self::Map(entries) => entries.iter().flat_map(|it| it.1.scalars()).collect(),
        }
    }

    /// The nodes and bytes of a copy that is placed at `depth`.
    fn weight(&self, depth: usize) -> Result<usize> {
        ensure!(depth <= DEPTH_MAX, "the file is nested too deeply");
        let mut weight = size_of::<Self>() + self.text().map_or(0, str::len);
        if let Self::List(items) = self {
            for item in items {
                weight += item.weight(depth + 1)?;
            }
        }
        for (key, value) in self.entries() {
            weight += key.len() + value.weight(depth + 1)?;
        }
        Ok(weight)
    }

    /// Writes what follows `key:` or `-` on a line that is indented by `indent`.
    fn write_value(&self, out: &mut fmt::Formatter<'_>, indent: usize) -> fmt::Result {
        let inner = indent + 2;
        match self {
            Self::Null => out.write_str(" null\n"),
            Self::Plain(text) if may_be_typed(text) => writeln!(out, " {text}"),
            Self::Plain(text) | Self::Text(text) if fits_block(text) => {
                out.write_str(" |\n")?;
                text.lines().try_for_each(|line| match line {
                    "" => writeln!(out),
                    _ => writeln!(out, "{:inner$}{line}", ""),
                })
            }
            Self::Plain(text) | Self::Text(text) => writeln!(out, " {}", Quoted(text)),
            Self::List(items) if items.is_empty() => out.write_str(" []\n"),
            Self::Map(entries) if entries.is_empty() => out.write_str(" {}\n"),
            Self::List(_) | Self::Map(_) => {
                writeln!(out)?;
                self.write_block(out, inner)
            }
        }
    }

    fn write_block(&self, out: &mut fmt::Formatter<'_>, indent: usize) -> fmt::Result {
        for item in self.items() {
            write!(out, "{:indent$}-", "")?;
            item.write_value(out, indent)?;
        }
        for (key, value) in self.entries() {
            write!(out, "{:indent$}{}:", "", Quoted(key))?;
            value.write_value(out, indent)?;
        }
        Ok(())
    }
}

/// Neither quotes nor the order of keys count.
impl PartialEq for Yaml {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Null, Self::Null) => true,
            (Self::List(one), Self::List(other)) => one == other,
            (Self::Map(one), Self::Map(other)) => {
                one.len() == other.len() && one.iter().all(|it| other.contains(it))
            }
            _ => self.text().is_some() && self.text() == other.text(),
        }
    }
}

impl From<&str> for Yaml {
    fn from(text: &str) -> Self {
        Self::Text(text.to_owned())
    }
}

impl From<String> for Yaml {
    fn from(text: String) -> Self {
        Self::Text(text)
    }
}

impl From<bool> for Yaml {
    fn from(value: bool) -> Self {
        Self::Plain(value.to_string())
    }
}

impl fmt::Display for Yaml {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write_block(out, 0)
    }
}

/// Parsers disagree on whether some of these end a line.
pub fn needs_escape(c: char) -> bool {
    c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c)
}

/// Whether a scalar without quotes could be anything but a string.
pub(crate) fn may_be_typed(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_.+-".contains(c);
    text.chars().all(is_allowed) && text.contains(|c: char| c.is_ascii_alphanumeric())
}

fn fits_block(text: &str) -> bool {
    let is_plain = |line: &str| !line.contains(needs_escape) && !line.ends_with(' ');
    text.ends_with('\n')
        && !text.ends_with("\n\n")
        && !text.starts_with([' ', '\n'])
        && text.split('\n').all(is_plain)
}

/// A string on one line, in quotes unless every parser reads it as that string without them.
struct Quoted<'a>(&'a str);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = self.0;
        let start = text.strip_prefix("--").unwrap_or(text);
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "_./@=:,-".contains(c);
        if start.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
            && text.chars().all(is_allowed)
            && !text.ends_with(':')
            && !RESERVED.iter().any(|it| it.eq_ignore_ascii_case(text))
        {
            return out.write_str(text);
        }
        out.write_char('"')?;
        for c in text.chars() {
            match c {
                '"' | '\\' => write!(out, "\\{c}")?,
                '\n' => out.write_str("\\n")?,
                _ if needs_escape(c) => write!(out, "\\u{:04x}", u32::from(c))?,
                _ => out.write_char(c)?,
            }
        }
        out.write_char('"')
    }
}

#[derive(Default)]
struct Reader {
    /// Each collection that has not ended: its anchor, and its items or its keys and values in turn.
    open: Vec<(usize, Vec<Yaml>)>,
    anchors: BTreeMap<usize, Yaml>,
    copied: usize,
    document: Option<Yaml>,
}

impl Reader {
    fn take(&mut self, event: Event<'_>) -> Result<()> {
        let is_string = event
            .tag()
            .is_some_and(|it| it.is_yaml_core_schema_tag("str"));
        if let Some(tag) = event.tag().filter(|_| !is_string) {
            bail!("the tag {} is not supported. Remove it", tag.original());
        }
        let (anchor, node) = match event {
            Event::Scalar {
                value,
                style,
                anchor_id,
                ..
            } => {
                let is_plain = matches!(style, ScalarStyle::Plain { .. }) && !is_string;
                let node = match value.as_ref() {
                    "" | "~" | "null" | "Null" | "NULL" if is_plain => Yaml::Null,
                    text if is_plain => Yaml::Plain(text.to_owned()),
                    text => text.into(),
                };
                (anchor_id, node)
            }
            Event::Alias { anchor_id, .. } => {
                let node = self.anchors.get(&anchor_id).cloned();
                let node = node.context("an alias refers to itself")?;
                self.count(&node)?;
                (0, node)
            }
            Event::SequenceStart { anchor_id, .. } | Event::MappingStart { anchor_id, .. } => {
                ensure!(self.open.len() < DEPTH_MAX, "the file is nested too deeply");
                self.open.push((anchor_id, Vec::new()));
                return Ok(());
            }
            Event::SequenceEnd { .. } => {
                let (anchor, items) = self.open.pop().unwrap_or_default();
                (anchor, Yaml::List(items))
            }
            Event::MappingEnd { .. } => {
                let (anchor, nodes) = self.open.pop().unwrap_or_default();
                (anchor, merged(nodes)?)
            }
            _ => return Ok(()),
        };
        if anchor != 0 {
            self.count(&node)?;
            self.anchors.insert(anchor, node.clone());
        }
        match self.open.last_mut() {
            Some((_, nodes)) => nodes.push(node),
            None if node.is_null() => {}
            None => ensure!(
                self.document.replace(node).is_none(),
                "the file has several documents. Merge them with `docker compose config --no-interpolate`"
            ),
        }
        Ok(())
    }

    fn count(&mut self, copy: &Yaml) -> Result<()> {
        self.copied += copy.weight(self.open.len())?;
        ensure!(
            self.copied <= COPIED_MAX,
            "the aliases make the file too large"
        );
        Ok(())
    }
}

/// A map's own keys win over merged ones, and an earlier merged map wins over a later one.
fn merged(nodes: Vec<Yaml>) -> Result<Yaml> {
    let (mut entries, mut bases) = (Vec::new(), Vec::new());
    let mut keys = std::collections::BTreeSet::new();
    let mut nodes = nodes.into_iter();
    while let (Some(key), Some(value)) = (nodes.next(), nodes.next()) {
        let name = key.text().context("a key is not a string")?.to_owned();
        ensure!(
            keys.insert(name.clone()),
            "the map that ends here has the key {name:?} twice. Keep only one"
        );
        match (key, value) {
            (_, value) if name != "<<" => entries.push((name, value)),
            (Yaml::Plain(_), Yaml::List(maps)) => bases = maps,
            (Yaml::Plain(_), map) => bases = vec![map],
            _ => bail!("parsers disagree on a merge key in quotes. Remove them"),
        }
    }
    for base in bases {
        let Yaml::Map(base) = base else {
            bail!("<< can merge only maps");
        };
        entries.extend(base.into_iter().filter(|it| keys.insert(it.0.clone())));
    }
    Ok(Yaml::Map(entries))
}
