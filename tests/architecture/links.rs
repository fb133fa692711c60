//! Checks that relative links in Markdown files lead to an existing file and heading.

use super::tree::{markdown_files, none, prose, read, root};

/// The targets of the inline links and images in a line, ignoring code spans.
fn targets(line: &str) -> Vec<String> {
    let text: String = line.split('`').step_by(2).collect();
    text.split("](")
        .skip(1)
        .filter_map(|rest| rest.split_once(')')?.0.split_whitespace().next())
        .map(str::to_owned)
        .collect()
}

/// The anchors that GitHub generates for the headings of a page. A repeated heading gets a numeric suffix.
fn anchors(text: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    for (_, line) in prose(text) {
        let title = line.trim_start_matches('#');
        if title.len() == line.len() || !title.starts_with(' ') {
            continue;
        }
        let mut slug = title.trim().to_lowercase().replace(' ', "-");
        slug.retain(|c| c.is_alphanumeric() || c == '-' || c == '_');
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while anchors.contains(&anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
        anchors.push(anchor);
    }
    anchors
}

/// Why a link on `page` is broken, if it is. External links are not checked.
fn fault(page: &str, target: &str) -> Option<&'static str> {
    if target.contains("://") || target.starts_with("mailto:") {
        return None;
    }
    let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
    let mut file = root().join(page);
    if !path.is_empty() {
        file.pop();
        file.push(path);
    }
    if !file.exists() {
        return Some("no such file");
    }
    if anchor.is_empty() || file.extension().is_none_or(|it| it != "md") {
        return None;
    }
    let headings = anchors(&std::fs::read_to_string(file).unwrap());
    (!headings.iter().any(|it| it == anchor)).then_some("no such heading")
}

#[test]
fn relative_links_and_anchors_resolve() {
    let mut faults = Vec::new();
    for (page, text) in markdown_files() {
        for (number, line) in prose(&text) {
            for target in targets(line) {
                if let Some(why) = fault(&page, &target) {
                    faults.push(format!("{page}:{number}: {target}: {why}"));
                }
            }
        }
    }
    none("links in Markdown files must resolve", &faults);
}

#[test]
fn the_contents_list_every_page_of_the_manual() {
    let contents = read("docs/README.md");
    let listed = Vec::from_iter(contents.lines().flat_map(targets));
    let pages = markdown_files().into_iter();
    let mut missing =
        Vec::from_iter(pages.filter_map(|it| Some(it.0.strip_prefix("docs/")?.to_owned())));
    missing.retain(|it| it != "README.md" && !it.starts_with("design/") && !listed.contains(it));
    none("docs/README.md links every page", &missing);
}

#[test]
fn broken_links_are_detected() {
    let page = "docs/design/decisions.md";
    assert_eq!(fault(page, "#dependencies"), None);
    assert_eq!(fault(page, "../../ARCHITECTURE.md#crates"), None);
    assert_eq!(fault(page, "ARCHITECTURE.md"), Some("no such file"));
    assert_eq!(fault(page, "#crates"), Some("no such heading"));
}

#[test]
fn links_and_headings_inside_code_are_ignored() {
    let line = "[`a`](a.md#b), `[c](c.md)` and ![d](d.png \"title\")";
    assert_eq!(targets(line), ["a.md#b", "d.png"]);
    let page = "# Use `--join`?\n```text\n# comment\n```\n## Limits\n### Limits\n";
    assert_eq!(anchors(page), ["use---join", "limits", "limits-1"]);
}
