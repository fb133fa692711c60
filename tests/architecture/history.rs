//! Checks that the repository describes today's product, and keeps its history in a few named places.

use super::tree::{files, markdown_files, none, read, rows};

/// The pages whose subject is the releases. The design pages describe the old formats that are still read.
const HISTORICAL: [&str; 4] = [
    "CHANGELOG.md",
    "docs/cluster/upgrade.md",
    "docs/design/",
    "tests/",
];

/// The versions in the table of releases, except the one that this tree builds.
fn old_releases() -> Vec<String> {
    let rows = rows(&read(HISTORICAL[1]), "## Releases");
    let versions = rows.into_iter().map(|row| row[0].clone());
    Vec::from_iter(versions.filter(|it| it != env!("CARGO_PKG_VERSION")))
}

/// Whether the line has this version as a whole word, and not as a part of an address or as a version of dstack.
fn names(line: &str, version: &str) -> bool {
    let mut words = line.split(|c: char| !c.is_ascii_digit() && c != '.');
    words.any(|it| it.trim_end_matches('.') == version) && !line.contains("dstack 0.")
}

#[test]
fn only_the_pages_on_upgrades_name_old_releases() {
    let releases = old_releases();
    assert!(releases.len() >= 5, "found only {releases:?}");
    let mut faults = Vec::new();
    for (page, text) in markdown_files() {
        if HISTORICAL.iter().any(|it| page.starts_with(it)) {
            continue;
        }
        for (number, line) in (1..).zip(text.lines()) {
            if releases.iter().any(|it| names(line, it)) {
                faults.push(format!("{page}:{number}"));
            }
        }
    }
    none(
        "move what concerns an old release to docs/cluster/upgrade.md",
        &faults,
    );
}

#[test]
fn a_release_is_told_from_other_numbers() {
    assert!(names("Nodes of release 0.4.0 refuse it.", "0.4.0"));
    assert!(names("It is new in 0.4.0.", "0.4.0"));
    assert!(!names("The subnet is 10.4.0.0/16.", "0.4.0"));
    assert!(!names("It needs dstack 0.5.0.", "0.5.0"));
}

#[test]
fn nothing_refers_to_a_predecessor_that_readers_do_not_have() {
    let word = concat!("proto", "type");
    let mut faults = Vec::new();
    for (file, text) in files() {
        for (number, line) in (1..).zip(text.to_lowercase().lines()) {
            // In JavaScript it is also a property.
            if line.replace(&format!(".{word}"), "").contains(word) {
                faults.push(format!("{file}:{number}"));
            }
        }
    }
    none(&format!("describe the product, and not a {word}"), &faults);
}
