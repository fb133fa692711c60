//! What the pages promise exists: paths and tests.

use super::defects::exists;
use super::tree::{files, none, quoted, read, root, rows};

#[test]
fn the_pages_name_paths_that_exist() {
    let roots = [
        "src/",
        "tests/",
        "simulator/",
        "contracts/",
        "docs/",
        ".ci/",
    ];
    let mut faults = Vec::new();
    for page in [
        "README.md",
        "ARCHITECTURE.md",
        "CONTRIBUTING.md",
        "SECURITY.md",
        "docs/decisions.md",
        "docs/defects.md",
        "docs/deploy-dstack.md",
        "docs/deploy-phala.md",
        "docs/tcb-updates.md",
        "docs/measured/README.md",
        "docs/quick-start.md",
        "docs/teacher.md",
        "docs/owner.md",
        "docs/operate.md",
        "docs/watch.md",
        "docs/auditor.md",
        "docs/developer.md",
        "docs/cli.md",
    ] {
        for path in read(page)
            .lines()
            .filter(|l| !l.starts_with("```"))
            .flat_map(quoted)
        {
            let path = path.split_whitespace().next().unwrap_or_default();
            let concrete = roots.iter().any(|r| path.starts_with(r))
                && !path.contains(['*', '<', '…', '{', ':']);
            if concrete && !root().join(path).exists() {
                faults.push(format!("{page}: {path}"));
            }
        }
    }
    none("a path in a page exists", &faults);
}

#[test]
fn each_promise_names_the_test_that_tries_to_break_it() {
    let rows = rows(&read("ARCHITECTURE.md"), "## Promises");
    let named: Vec<_> = rows.iter().map(|row| row[0].as_str()).collect();
    assert_eq!(named, ["P1", "P2", "P3", "P4", "P5", "P6", "P7", "P8"]);
    let sources = files();
    let sources: Vec<_> = sources
        .iter()
        .filter(|(f, _)| f.ends_with(".rs") || f.ends_with(".sol"))
        .collect();
    let mut faults = Vec::new();
    for row in &rows {
        let tests: Vec<_> = quoted(&row[2]).collect();
        if tests.is_empty() && !row[2].contains("later") {
            faults.push(format!(
                "{}: expected a test or the word later, found {:?}",
                row[0], row[2]
            ));
        }
        let exists = |test: &str| {
            sources.iter().any(|(_, text)| {
                ["fn", "function"]
                    .iter()
                    .any(|f| text.contains(&format!("{f} {test}(")))
            })
        };
        faults.extend(
            tests
                .iter()
                .filter(|t| !exists(t))
                .map(|t| format!("{}: no test is called {t}", row[0])),
        );
    }
    none("a promise names tests that exist, or says later", &faults);
}

#[test]
fn whatever_is_proven_to_auditors_has_tests_that_try_to_break_it() {
    let rows = rows(&read("docs/auditor.md"), "## What is proven, and how");
    assert!(rows.len() >= 8, "found {} claims", rows.len());
    let mut faults = Vec::new();
    for row in &rows {
        let tests: Vec<&str> = row
            .get(3)
            .map(|it| quoted(it).collect())
            .unwrap_or_default();
        let missing = tests.iter().filter(|test| !exists(test));
        faults.extend(missing.map(|test| format!("{}: no such test: {test}", row[0])));
        if tests.is_empty() {
            faults.push(format!("{}: no test", row[0]));
        }
    }
    none("a claim names tests that exist", &faults);
}

/// `run`, `run by` a file and `prompt` are read by tests; whoever marks a block otherwise says why nobody runs it.
#[test]
fn each_command_of_the_pages_is_run_or_says_why_not() {
    let prompted = ["docs/quick-start.md", "docs/teacher.md"];
    let runs = read("tests/processes/pages.rs");
    let mut faults = Vec::new();
    let all = files().into_iter();
    for (page, text) in all.filter(|(file, _)| file.ends_with(".md")) {
        let page = page.as_str();
        let lines: Vec<&str> = text.lines().collect();
        let is_read = |mark: &str| {
            let file = mark.strip_prefix("<!-- run by ");
            let file = file.and_then(|file| file.strip_suffix(" -->"));
            file.is_some_and(|file| read(file).contains(page))
        };
        for number in 1..lines.len() {
            let mark = lines[number - 1];
            let told = match lines[number] {
                "```sh" | "```bash" | "```shell" => match mark {
                    "<!-- run -->" => runs.contains(page),
                    _ => mark.starts_with("<!-- not run: ") || is_read(mark),
                },
                "```text" if prompted.contains(&page) => mark == "<!-- prompt -->",
                _ => true,
            };
            if !told {
                faults.push(format!("{page}:{}: {mark:?}", number + 1));
            }
        }
    }
    none("a block of commands says whether a test runs it", &faults);
}
