//! docs/reference/cli.md documents the exit codes of every command.

use super::tree::{none, quoted, read, rows};

/// The codes that need a row. The page states once that 2 means an invalid command line.
fn codes(command: &str) -> &'static [&'static str] {
    match command {
        "verify" => &["0", "2", "3", "4"],
        "kv" => &["0", "1", "3"],
        "guard" => &["120", "121", "122", "123", "124", "125", "126", "127"],
        "completions" => &["0", "2"],
        _ => &["0", "1"],
    }
}

#[test]
fn every_command_has_documented_exit_codes() {
    let page = read("docs/reference/cli.md");
    // A test in src/cli compares this table with the real subcommands.
    let commands = rows(&page, "# Commands");
    let names = commands.iter().flat_map(|row| quoted(&row[0]));
    let names: Vec<&str> = names.filter_map(|it| it.strip_prefix("synod ")).collect();
    assert!(names.len() > 15, "found only {names:?}");
    let exit_codes = rows(&page, "## Exit codes");
    let mut missing = Vec::new();
    for command in names {
        for code in codes(command) {
            let documents =
                |row: &Vec<String>| row[1] == *code && quoted(&row[0]).any(|name| name == command);
            if !exit_codes.iter().any(documents) {
                missing.push(format!("{command}: no row for exit code {code}"));
            }
        }
    }
    none(
        "docs/reference/cli.md lists each command's exit codes",
        &missing,
    );
}
