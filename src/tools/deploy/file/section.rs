//! Reads the keys of a TOML table, and collects every mistake with its line.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Display;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

pub(super) struct Source<'a> {
    pub text: &'a str,
    pub mistakes: RefCell<Vec<(usize, String)>>,
    pub warnings: RefCell<Vec<String>>,
    pub omissions: RefCell<Vec<String>>,
}

impl Source<'_> {
    pub(super) fn line(&self, offset: usize) -> usize {
        1 + self
            .text
            .bytes()
            .take(offset)
            .filter(|it| *it == b'\n')
            .count()
    }

    pub(super) fn report(&self, line: usize, mistake: String) {
        self.mistakes.borrow_mut().push((line, mistake));
    }

    /// Numbers keep their spelling, so that an address needs no quotes.
    fn value(&self, value: &Spanned<DeValue<'_>>) -> Option<Value> {
        let scalar = |value: &Spanned<DeValue<'_>>| match value.get_ref() {
            DeValue::String(text) => Some(text.trim().to_owned()),
            DeValue::Array(_) | DeValue::Table(_) => None,
            _ => self.text.get(value.span()).map(str::to_owned),
        };
        match value.get_ref() {
            DeValue::Array(items) => items
                .iter()
                .map(scalar)
                .collect::<Option<_>>()
                .map(Value::List),
            _ => scalar(value).map(Value::Text),
        }
    }
}

enum Value {
    Text(String),
    List(Vec<String>),
}

/// A line of `[options]` or `[policy]`, which goes into the nodes' configuration.
#[derive(Clone)]
pub(crate) struct Setting {
    pub line: usize,
    pub is_policy: bool,
    pub name: String,
    pub value: serde_json::Value,
}

pub(super) struct Section<'a> {
    source: &'a Source<'a>,
    line: usize,
    entries: BTreeMap<String, (usize, &'a Spanned<DeValue<'a>>)>,
    known: Vec<String>,
}

impl<'a> Section<'a> {
    pub(super) fn new(source: &'a Source<'a>, line: usize, table: &'a DeTable<'a>) -> Self {
        let mut entries = BTreeMap::new();
        for (key, value) in table {
            let (name, line) = (
                synod_input::key(key.get_ref()),
                source.line(key.span().start),
            );
            if let Some((other, _)) = entries.insert(name.clone(), (line, value)) {
                source.report(line.max(other), format!("{name} is set twice. Remove one"));
            }
        }
        Self {
            source,
            line,
            entries,
            known: Vec::new(),
        }
    }

    pub(super) fn keys(&self) -> Vec<String> {
        self.entries.keys().cloned().collect()
    }

    pub(super) fn line_of(&self, key: &str) -> usize {
        self.entries.get(key).map_or(self.line, |(line, _)| *line)
    }

    pub(super) fn report(&self, key: &str, mistake: impl Display) {
        self.source
            .report(self.line_of(key), format!("{key}: {mistake}"));
    }

    /// See `Spec::omissions`.
    pub(super) fn omit(&self, key: &str, advice: &str) {
        let omission = format!("line {}: {key}: {advice}", self.line_of(key));
        self.source.omissions.borrow_mut().push(omission);
    }

    /// Says why the value looks like a duration without its unit, if it does.
    pub(super) fn lacks_unit(&self, key: &str) -> Option<String> {
        match self.source.value(self.entries.get(key)?.1)? {
            Value::Text(text) => synod_input::missing_unit(key, &text),
            Value::List(_) => None,
        }
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.entries.contains_key(key)
    }

    /// Whether the key has the value "none". It then counts as read.
    pub(super) fn is_none(&mut self, key: &str) -> bool {
        let text = self.entries.get(key).and_then(|it| it.1.get_ref().as_str());
        let is_none = text.is_some_and(|it| synod_input::word(it) == "none");
        self.known.extend(is_none.then(|| key.to_owned()));
        is_none
    }

    fn value(&mut self, key: &str) -> Option<Value> {
        self.known.push(key.to_owned());
        let value = self.source.value(self.entries.get(key)?.1);
        if value.is_none() {
            let advice = match key {
                "apps" => "Write [app.NAME] for an application, or a list of app ids",
                _ => "Write a value or a list",
            };
            self.report(key, format!("a table is not allowed here. {advice}"));
        }
        if let Some(why) = self.lacks_unit(key) {
            let warning = format!("line {}: {key}: {why}", self.line_of(key));
            self.source.warnings.borrow_mut().push(warning);
        }
        value
    }

    /// `None` if the key is absent, or after a mistake.
    pub(super) fn optional<T, E: Display>(
        &mut self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> Option<T> {
        let text = match self.value(key)? {
            Value::Text(text) => text,
            Value::List(items) => items.join(","),
        };
        let report = |why| match text.is_empty() {
            true => self.report(key, "the value is empty. Fill it in"),
            false => self.report(key, why),
        };
        parse(&text).map_err(report).ok()
    }

    /// The items of a list, or the words of a text.
    pub(super) fn words(&mut self, key: &str) -> Vec<String> {
        match self.value(key) {
            Some(Value::Text(text)) => text.split_whitespace().map(str::to_owned).collect(),
            Some(Value::List(items)) => items,
            None => Vec::new(),
        }
    }

    pub(super) fn required<T: Default, E: Display>(
        &mut self,
        key: &str,
        parse: impl FnOnce(&str) -> Result<T, E>,
    ) -> T {
        if !self.entries.contains_key(key) {
            self.report(key, "this setting is missing. Add it");
        }
        self.optional(key, parse).unwrap_or_default()
    }

    pub(super) fn table(&mut self, key: &str) -> Option<Self> {
        self.known.push(key.to_owned());
        let (line, value) = *self.entries.get(key)?;
        let DeValue::Table(table) = value.get_ref() else {
            self.report(key, "this must be a table, such as [node.1] or [options]");
            return None;
        };
        Some(Self::new(self.source, line, table))
    }

    pub(super) fn settings(&mut self, key: &str) -> Vec<Setting> {
        let Some(mut table) = self.table(key) else {
            return Vec::new();
        };
        let names = table.keys();
        let setting = |name: String| {
            let value = match table.value(&name)? {
                Value::Text(text) => text.into(),
                Value::List(items) => items.into(),
            };
            Some(Setting {
                line: table.entries[&name].0,
                is_policy: key == "policy",
                name,
                value,
            })
        };
        names.into_iter().filter_map(setting).collect()
    }

    /// Reports the keys that nothing has read.
    pub(super) fn finish(self) {
        for key in self.entries.keys().filter(|key| !self.known.contains(key)) {
            let advice = match synod_input::suggest(key, self.known.iter().map(String::as_str)) {
                Some(meant) => format!("Did you mean {meant}?"),
                None => format!(
                    "The settings here are {}. A line belongs to the nearest [table] above it",
                    self.known.join(", ")
                ),
            };
            self.report(key, format!("unknown setting. {advice}"));
        }
    }
}
