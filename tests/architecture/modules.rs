//! Imports between the modules of a crate have no cycles.
//!
//! The sources are read as rustfmt lays them out. Test code is left out.

use super::tree::{none, packages, root, rust_files};
use std::collections::{BTreeMap, BTreeSet};

/// A path from the crate's root.
type Path = Vec<String>;

/// The paths that each module names.
struct Imports(BTreeMap<Path, Paths>);

struct Paths {
    /// From `use` items. Only these can re-export a name.
    used: Vec<Path>,
    inline: Vec<Path>,
}

impl Imports {
    /// Follows the `mod` declarations from the crate's root file. File names are relative to the crate.
    fn of(files: &BTreeMap<String, String>, root: &str) -> Self {
        let mut imports = BTreeMap::new();
        let mut pending = vec![(Path::new(), &files[root])];
        while let Some((module, text)) = pending.pop() {
            let code = production_code(text);
            let children: Vec<_> = items(&code, "mod ").collect();
            for child in &children {
                let path = [&module[..], &[(*child).to_owned()]].concat();
                let names = ["{}.rs", "{}/mod.rs"].map(|name| name.replace("{}", &path.join("/")));
                let file = names.iter().find_map(|name| files.get(name));
                pending.push((path, file.unwrap_or_else(|| panic!("no file {names:?}"))));
            }
            let used = items(&code, "use ").flat_map(expand_braces);
            let words = code.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':');
            let inline =
                words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
            let resolve = |path: &str| absolute(&module, &children, path);
            let paths = Paths {
                used: used.filter_map(|path| resolve(&path)).collect(),
                inline: inline.filter_map(resolve).collect(),
            };
            imports.insert(module, paths);
        }
        Self(imports)
    }

    /// The module that defines the item, through any re-exports.
    fn owner<'a>(&'a self, mut path: &'a [String]) -> Path {
        // `use super::X` in an inline module looks like a re-export that leads back to itself.
        let mut seen = BTreeSet::from([path]);
        loop {
            let is_module = |len: &usize| self.0.contains_key(&path[..*len]);
            let len = (0..=path.len()).rfind(is_module).unwrap();
            let Some(item) = path.get(len) else {
                return path.to_vec();
            };
            let mut used = self.0[&path[..len]].used.iter();
            let source = used.find(|it| it.last() == Some(item) && !it.starts_with(&path[..=len]));
            match source.filter(|source| seen.insert(source)) {
                Some(source) => path = source,
                None => return path[..len].to_vec(),
            }
        }
    }

    /// Each import between two sibling modules that is part of a cycle. A module includes its submodules.
    fn cycles(&self) -> Vec<String> {
        let mut edges: BTreeMap<(Path, Path), String> = BTreeMap::new();
        for (module, paths) in &self.0 {
            for path in paths.used.iter().chain(&paths.inline) {
                let owner = self.owner(path);
                if let Some(depth) = module.iter().zip(&owner).position(|(a, b)| a != b) {
                    let siblings = (module[..=depth].to_vec(), owner[..=depth].to_vec());
                    let import = format!("{} uses {}", module.join("::"), path.join("::"));
                    edges.entry(siblings).or_insert(import);
                }
            }
        }
        let reaches = |from: &Path, goal: &Path| {
            let (mut seen, mut pending) = (BTreeSet::new(), vec![from]);
            while let Some(module) = pending.pop() {
                let next = edges.keys().filter(|(from, _)| from == module);
                pending.extend(next.map(|(_, to)| to).filter(|to| seen.insert(*to)));
            }
            seen.contains(goal)
        };
        let cyclic = edges.iter().filter(|((from, to), _)| reaches(to, from));
        cyclic.map(|(_, import)| import.clone()).collect()
    }
}

/// The text without comments and without the items under `#[cfg(test)]`.
fn production_code(text: &str) -> String {
    let mut code = String::new();
    let mut lines = text.lines().filter(|line| !line.trim().starts_with("//"));
    while let Some(line) = lines.next() {
        let Some(indent) = line.strip_suffix("#[cfg(test)]") else {
            code.extend([line, "\n"]);
            continue;
        };
        let ends_item = |line: &&str| {
            let rest = line.strip_prefix(indent).unwrap_or(" ");
            !rest.starts_with(' ') && rest.ends_with([';', ',', '}'])
        };
        lines.find(ends_item);
    }
    code
}

/// What stands between the keyword and the semicolon, for each `use` or `mod` item without a body.
fn items<'a>(code: &'a str, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    code.match_indices(keyword).filter_map(move |(at, _)| {
        let before = code[..at].rsplit('\n').next()?.trim();
        let item = code[at + keyword.len()..].split(';').next()?;
        let is_item = ["", "pub", "pub(crate)", "pub(super)"].contains(&before);
        let has_body = keyword == "mod " && item.contains('{');
        (is_item && !has_body && !item.contains('"')).then_some(item)
    })
}

/// `a::{b, c::{d as e}}` becomes `a::b` and `a::c::d`.
fn expand_braces(tree: &str) -> Vec<String> {
    let (mut paths, mut prefixes, mut path) = (Vec::new(), Vec::new(), String::new());
    for piece in format!("{tree},").split_inclusive(['{', '}', ',']) {
        let (name, delimiter) = piece.split_at(piece.len() - 1);
        let name = name.split_whitespace().next().unwrap_or_default();
        if delimiter == "{" {
            prefixes.push(path.len());
            path.push_str(name);
            continue;
        }
        if !name.is_empty() {
            paths.push(format!("{path}{name}"));
        }
        if delimiter == "}" {
            path.truncate(prefixes.pop().unwrap_or(0));
        }
    }
    paths
}

/// None if the path is in another crate.
fn absolute(module: &[String], children: &[&str], path: &str) -> Option<Path> {
    let first = path.split("::").next()?;
    if !["crate", "self", "super"].contains(&first) && !children.contains(&first) {
        return None;
    }
    let mut absolute = module.to_vec();
    for segment in path.split("::") {
        match segment {
            "crate" => absolute.clear(),
            "super" => drop(absolute.pop()),
            "self" | "" => {}
            name => absolute.push(name.to_owned()),
        }
    }
    Some(absolute)
}

fn sources(folder: &str) -> BTreeMap<String, String> {
    let folder = format!("{folder}/");
    let within =
        |(file, text): (String, String)| Some((file.strip_prefix(&folder)?.to_owned(), text));
    rust_files().into_iter().filter_map(within).collect()
}

#[test]
fn modules_have_no_import_cycles() {
    let (packages, mut modules) = (packages(), 0);
    let targets = packages
        .iter()
        .flat_map(|it| it["targets"].as_array().unwrap());
    for target in targets.filter(|it| it["kind"][0] == "lib" || it["kind"][0] == "bin") {
        let file = std::path::Path::new(target["src_path"].as_str().unwrap())
            .strip_prefix(root())
            .unwrap();
        let (folder, name) = file.to_str().unwrap().rsplit_once('/').unwrap();
        let imports = Imports::of(&sources(folder), name);
        modules += imports.0.len();
        none(
            &format!("{folder}/{name} has no import cycle"),
            &imports.cycles(),
        );
    }
    assert!(modules > 500, "only {modules} modules were read");
}

#[test]
fn a_cycle_is_found_through_groups_re_exports_and_inline_paths() {
    let cycles = |b: &str| {
        let files = [
            ("lib.rs", "mod a;\npub mod b;\npub use a::A;\n"),
            ("a.rs", "mod inner;\n"),
            ("a/inner.rs", "use crate::{\n    b::{self, B as C},\n};\n"),
            ("b.rs", b),
        ];
        let files = files.map(|(name, text)| (name.to_owned(), text.to_owned()));
        Imports::of(&files.into(), "lib.rs").cycles().len()
    };
    assert_eq!(cycles("use std::a::A;\n// crate::a::A\n"), 0);
    assert_eq!(
        cycles("#[cfg(test)]\nmod tests {\n    use crate::a::A;\n}\n"),
        0
    );
    assert_eq!(cycles("#[cfg(test)]\nmod tests;\nuse crate::a::A;\n"), 2);
    assert_eq!(cycles("use crate::A;\n"), 2);
    assert_eq!(cycles("fn f() -> super::a::A {}\n"), 2);
}

#[test]
fn neither_a_group_nor_an_inline_path_is_taken_for_a_re_export() {
    for (a, b) in [
        ("use super::{b, c};\n", "use super::{a, c};\n"),
        (
            "use crate::b::run;\n",
            "use crate::a::A;\nfn run() { crate::c::run() }\n",
        ),
    ] {
        let files = [
            ("lib.rs", "mod a;\nmod b;\nmod c;\n"),
            ("a.rs", a),
            ("b.rs", b),
            ("c.rs", ""),
        ];
        let files = files.map(|(name, text)| (name.to_owned(), text.to_owned()));
        assert_eq!(
            Imports::of(&files.into(), "lib.rs").cycles().len(),
            2,
            "{b}"
        );
    }
}

#[test]
fn no_module_is_included_from_another_package() {
    let mut faults = Vec::new();
    for (file, text) in rust_files() {
        let lines = text.lines().map(str::trim);
        let is_include = |line: &&str| {
            line.starts_with("#[") && line.contains("[path") || line.starts_with("include!")
        };
        let mut includes = lines.filter(is_include);
        if includes.any(|line| line.contains("../")) {
            faults.push(file);
        }
    }
    none(
        "#[path] stays in its folder; code that packages share belongs in tests/support",
        &faults,
    );
}

#[test]
fn driver_modules_do_not_share_its_fields() {
    let parts = sources("src/node")
        .into_iter()
        .filter(|(file, _)| file.starts_with("driver/"));
    let sharing =
        parts.filter(|(_, text)| text.contains("impl Driver ") || text.contains("&mut Driver"));
    let faults: Vec<_> = sharing.map(|(file, _)| file).collect();
    none("only src/node/driver.rs implements Driver", &faults);
}
