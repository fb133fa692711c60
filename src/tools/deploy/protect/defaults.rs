//! Replaces a variable with its default where the audit allows no variable, as in `image: ${IMAGE:-redis:8}`.

use synod_compose::{Yaml, syntax};

/// The keys of a service whose variables are values for its program.
const KEPT: [&str; 5] = [
    "command",
    "entrypoint",
    "environment",
    "healthcheck",
    "labels",
];

pub(super) fn apply(file: &mut Yaml, warnings: &mut Vec<String>) {
    let mut names = Vec::new();
    for (section, items) in file.entries_mut() {
        match section.as_str() {
            "services" => {
                let keys = items
                    .entries_mut()
                    .iter_mut()
                    .flat_map(|it| it.1.entries_mut());
                let fixed = keys.filter(|it| !KEPT.contains(&it.0.as_str()));
                fixed.for_each(|it| replace(&mut it.1, &mut names));
            }
            "name" | "networks" | "volumes" => replace(items, &mut names),
            _ => {}
        }
    }
    names.sort();
    names.dedup();
    if !names.is_empty() {
        warnings.push(format!(
            "{}: images, ports, mounts and limits are measured, so they now have the defaults of these variables",
            names.join(", ")
        ));
    }
}

fn replace(value: &mut Yaml, names: &mut Vec<String>) {
    match value {
        Yaml::Null => {}
        Yaml::Plain(text) | Yaml::Text(text) => {
            if let Some(fixed) = with_defaults(text) {
                names.extend(syntax::variables(text).into_iter().map(str::to_owned));
                *text = fixed;
            }
        }
        Yaml::List(items) => items.iter_mut().for_each(|it| replace(it, names)),
        Yaml::Map(entries) => entries.iter_mut().for_each(|it| replace(&mut it.1, names)),
    }
}

/// `None` unless every variable has the form `${NAME:-DEFAULT}` or `${NAME-DEFAULT}`. A default may have variables too.
fn with_defaults(text: &str) -> Option<String> {
    let (mut fixed, mut open, mut chars) = (String::new(), 0_usize, text.chars().peekable());
    while let Some(c) = chars.next() {
        match c {
            '$' if chars.next_if_eq(&'$').is_some() => fixed += "$$",
            '$' => {
                chars.next_if_eq(&'{')?;
                while chars
                    .next_if(|it| it.is_ascii_alphanumeric() || *it == '_')
                    .is_some()
                {}
                chars.next_if_eq(&':');
                chars.next_if_eq(&'-')?;
                open += 1;
            }
            '}' if open > 0 => open -= 1,
            _ => fixed.push(c),
        }
    }
    (open == 0).then_some(fixed)
}

#[test]
fn only_variables_with_a_default_are_replaced() {
    for (text, expected) in [
        ("${IMAGE:-redis:8}", Some("redis:8")),
        ("${A-${B:-80}}:80$$}", Some("80:80$$}")),
        ("${A:-$B}", None),
        ("${A:?set it}", None),
        ("${A:-1", None),
    ] {
        assert_eq!(with_defaults(text).as_deref(), expected, "{text}");
    }
}
