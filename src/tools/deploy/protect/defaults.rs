//! Substitutes the variables in the keys that must be measured, as in `image: ${IMAGE:-redis:8}`.

use super::dotenv::Values;
use super::interpolation::Interpolation;
use super::notes::Notes;
use super::places;
use anyhow::{Result, ensure};
use std::cell::RefCell;
use std::collections::BTreeSet;
use synod_compose::{Yaml, syntax};

/// The keys of a service whose variables are values for its program.
const KEPT: &str = "command entrypoint environment healthcheck labels post_start pre_stop";

struct Substitution<'a> {
    values: &'a Values,
    /// The variables that Docker Compose or a shell would set.
    implied: [(&'static str, String); 3],
    published: BTreeSet<String>,
    defaulted: BTreeSet<String>,
    notes: &'a mut Notes,
}

/// After a problem, an image or a mount keeps its variable, and any other value is removed.
pub(super) fn apply(file: &mut Yaml, values: &Values, notes: &mut Notes) {
    let project = file.get("name").text().and_then(syntax::literal);
    let mut all = Substitution {
        values,
        implied: [
            ("PWD", ".".to_owned()),
            ("HOME", "~".to_owned()),
            (
                "COMPOSE_PROJECT_NAME",
                project.unwrap_or_else(|| "dstack".to_owned()),
            ),
        ],
        published: BTreeSet::new(),
        defaulted: BTreeSet::new(),
        notes,
    };
    for (section, items) in file.entries_mut() {
        match section.as_str() {
            "services" | "configs" | "secrets" => {
                for (name, item) in items.entries_mut() {
                    let is_kept =
                        |key: &str| key == "content" || KEPT.split(' ').any(|it| it == key);
                    for (key, value) in item.entries_mut().iter_mut().filter(|it| !is_kept(&it.0)) {
                        match key.as_str() {
                            // Docker Compose ignores an extension, and a CVM builds nothing.
                            _ if key.starts_with("x-") || key == "develop" => *value = Yaml::Null,
                            "build" => *value = true.into(),
                            _ => all.replace(
                                &mut vec![section.clone(), name.clone(), key.clone()],
                                value,
                            ),
                        }
                    }
                    item.remove_nulls();
                }
            }
            "name" | "networks" | "volumes" => all.replace(&mut vec![section.clone()], items),
            _ => {}
        }
    }
    for (names, source) in [
        (&all.defaulted, "the defaults of these variables"),
        (&all.published, "the values of these variables"),
    ] {
        if !names.is_empty() {
            all.notes.warnings.push(format!(
                "{}: images, ports, mounts and limits are measured, so the public file has {source}",
                Vec::from_iter(names.iter().map(String::as_str)).join(", ")
            ));
        }
    }
}

impl Substitution<'_> {
    fn replace(&mut self, path: &mut Vec<String>, value: &mut Yaml) {
        match value {
            Yaml::Plain(text) | Yaml::Text(text) if syntax::literal(text).is_none() => {
                let expanded = self.expand(path, text);
                let place = path[usize::from(path[0] == "services")..].join(": ");
                match self.notes.check(&place, expanded) {
                    Some(literal) => *text = syntax::escape(&literal),
                    None if path
                        .get(2)
                        .is_some_and(|it| it == "image" || it == "volumes") => {}
                    None => *value = Yaml::Null,
                }
            }
            Yaml::Null | Yaml::Plain(_) | Yaml::Text(_) => {}
            Yaml::List(items) => {
                items.iter_mut().for_each(|it| self.replace(path, it));
                items.retain(|it| !it.is_null());
            }
            Yaml::Map(entries) => {
                for (key, inner) in entries {
                    path.push(key.clone());
                    self.replace(path, inner);
                    path.pop();
                }
            }
        }
    }

    fn expand(&mut self, path: &[String], text: &str) -> Result<String> {
        let used = RefCell::new(BTreeSet::new());
        let lookup = |name: &str| {
            used.borrow_mut().insert(name.to_owned());
            let implied = self
                .implied
                .iter()
                .find(|it| it.0 == name)
                .map(|it| it.1.clone());
            self.values.get(name).ok()?.or(implied)
        };
        let mut interpolation = Interpolation::new(&lookup);
        let (literal, unset) = (interpolation.expand(text)?, interpolation.unset);
        let is_public = !places::is_free_text(path);
        for name in used.take() {
            let is_set = self.values.get(&name)?.is_some();
            ensure!(
                is_public || !is_set && !unset.contains(&name),
                "this key is measured, so the value of {name} would be public. Write a literal value"
            );
            if is_set {
                self.published.insert(name);
            } else if !unset.contains(&name) && self.implied.iter().all(|it| it.0 != name) {
                self.defaulted.insert(name);
            }
        }
        let unset = Vec::from_iter(unset).join(", ");
        ensure!(
            unset.is_empty(),
            "{text} is measured, and needs a value now. Set {unset} in .env, or write a literal value"
        );
        Ok(literal)
    }
}
