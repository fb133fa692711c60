//! Checks that the paths and tests named in Markdown files exist, and that each shell block says what runs it.

use super::tree::{markdown_files, none, prose, quoted, read, root, rows, rust_files};

#[test]
fn paths_in_markdown_exist() {
    let roots = [
        "src/",
        "tests/",
        "simulator/",
        "contracts/",
        "docs/",
        "benches/",
        "fuzz/",
        "scripts/",
        ".ci/",
    ];
    let mut faults = Vec::new();
    for (page, text) in markdown_files() {
        // A page may give paths relative to its own directory. The openraft page uses that of its crate.
        let base = match page.as_str() {
            "docs/design/openraft.md" => "src/counter",
            _ => page.rsplit_once('/').map_or("", |(folder, _)| folder),
        };
        for (number, line) in prose(&text) {
            for code in quoted(line) {
                let path = code.split_whitespace().next().unwrap_or_default();
                let concrete = roots.iter().any(|r| path.starts_with(r))
                    && !path.contains(['*', '<', '…', '{', ':']);
                let exists = |base: &str| root().join(base).join(path).exists();
                if concrete && !exists("") && !exists(base) {
                    faults.push(format!("{page}:{number}: {path}"));
                }
            }
        }
    }
    none("paths in Markdown files must exist", &faults);
}

/// The process tests that the gate runs, as `module::name`.
fn journeys() -> Vec<String> {
    let list = read("tests/processes/journeys.txt");
    let names = list
        .lines()
        .filter(|it| !it.is_empty() && !it.starts_with('#'));
    names.map(str::to_owned).collect()
}

/// Whether the source defines a test of that name that is not ignored.
fn defines_test(source: &str, name: &str) -> bool {
    let Some((before, _)) = source.split_once(&format!("fn {name}(")) else {
        return false;
    };
    let lines = before.lines().rev();
    let lines = lines.skip_while(|it| ["", "async"].contains(&it.trim()));
    let attributes = Vec::from_iter(lines.take_while(|it| it.trim().starts_with("#[")));
    attributes.iter().any(|it| it.contains("test"))
        && !attributes.iter().any(|it| it.contains("[ignore"))
}

/// A name that selects nothing would not fail the gate.
#[test]
fn each_journey_of_the_gate_is_a_test() {
    let sources = rust_files();
    let mut faults = journeys();
    faults.retain(|journey| {
        let (module, name) = journey.rsplit_once("::").unwrap_or_default();
        let stem = format!("tests/processes/{}", module.replace("::", "/"));
        let files = [format!("{stem}.rs"), format!("{stem}/mod.rs")];
        let mut sources = sources.iter().filter(|(file, _)| files.contains(file));
        !sources.any(|(_, text)| defines_test(text, name))
    });
    none(
        "each line of journeys.txt must be the MODULE::NAME of a process test that is not ignored",
        &faults,
    );
}

#[test]
fn each_invariant_names_tests_that_the_gate_runs() {
    let rows = rows(&read("ARCHITECTURE.md"), "## Invariants");
    assert!(rows.len() >= 8, "found only {} invariants", rows.len());
    let (sources, journeys) = (rust_files(), journeys());
    let mut faults = Vec::new();
    for row in &rows {
        let tests: Vec<_> = quoted(&row[1]).collect();
        if tests.is_empty() {
            faults.push(format!("no test is named for: {}", row[0]));
        }
        for test in tests {
            let is_journey = journeys.iter().any(|it| it.ends_with(&format!("::{test}")));
            let runs = |(file, text): &(String, String)| {
                defines_test(text, test) && (is_journey || !file.starts_with("tests/processes/"))
            };
            if !sources.iter().any(runs) {
                faults.push(format!("the gate does not run {test}"));
            }
        }
    }
    none("invariants in ARCHITECTURE.md must name tests", &faults);
}

/// `run`, `run by` a file and `prompt` are read by tests; whoever marks a block otherwise says why nobody runs it.
#[test]
fn each_documented_command_is_run_or_has_a_reason_not_to_be() {
    let prompted = ["docs/start/quick-start.md", "docs/node/teacher.md"];
    let runs = read("tests/processes/pages.rs");
    let mut faults = Vec::new();
    for (page, text) in markdown_files() {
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
