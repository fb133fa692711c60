//! Runs the examples in the documentation against `synod up` and compares their exit codes and output.
//! CONTRIBUTING.md describes the markers.

use crate::support::up::Up;
use crate::support::{SYNOD, skipped, turn};
use anyhow::{Context, Result, ensure};
use std::fmt::Write;
use std::path::Path;
use std::time::Duration;
use tokio::process::Command;

/// A page's path and its text.
macro_rules! page {
    ($path:literal) => {
        ($path, include_str!(concat!("../../", $path)))
    };
}

/// The pages share one cluster. Each gets an empty directory, because a reader may start at any page.
const PAGES: [(&str, &str); 12] = [
    page!("docs/start/quick-start.md"),
    page!("docs/node/identity.md"),
    page!("docs/node/elections.md"),
    page!("docs/node/counter.md"),
    page!("docs/node/trading.md"),
    page!("docs/node/attestation.md"),
    page!("docs/cluster/auditor.md"),
    page!("docs/cluster/operate.md"),
    page!("docs/reference/api.md"),
    page!("docs/reference/cli.md"),
    page!("docs/cluster/upgrade.md"),
    page!("docs/store/receipts.md"),
];
/// These pages also need `etcdctl`.
const KV_PAGES: [(&str, &str); 2] = [("README.md", README), page!("docs/store/kv.md")];
const README: &str = include_str!("../../README.md");
const RUN: &str = "<!-- run -->";
const OUTPUT: &str = "<!-- output -->";
const UP_OUTPUT: &str = "<!-- output of synod up -->";
const EXITS_WITH: &str = "# exits with ";
const WILDCARD: &str = "…";
const PAGE_TIMEOUT: Duration = Duration::from_secs(60);

/// A block of commands and, if the page shows it, their output.
struct Example {
    line: usize,
    commands: String,
    output: Option<String>,
}

/// The contents of the fenced block that starts at the first of `lines`.
fn fenced<'a>(mut lines: impl Iterator<Item = &'a str>) -> Result<String> {
    let opens = lines.next().is_some_and(|line| line.starts_with("```"));
    ensure!(opens, "a fenced block must follow the marker");
    let contents: Vec<_> = lines.take_while(|line| *line != "```").collect();
    Ok(contents.join("\n"))
}

fn examples(page: &str) -> Result<Vec<Example>> {
    let mut examples: Vec<Example> = Vec::new();
    for (line, text) in (1..).zip(page.lines()) {
        let block = || fenced(page.lines().skip(line)).with_context(|| format!("line {line}"));
        if text == RUN {
            examples.push(Example {
                line,
                commands: block()?,
                output: None,
            });
        } else if text == OUTPUT {
            let example = examples.last_mut().filter(|last| last.output.is_none());
            let example = example.with_context(|| format!("line {line}: output of no command"))?;
            example.output = Some(block()?);
        }
    }
    ensure!(!examples.is_empty(), "the page has no block to run");
    Ok(examples)
}

/// A script that writes each example's output to `LINE.out` and its unexpected exit codes to `LINE.codes`.
fn script(examples: &[Example]) -> Result<String> {
    let mut script = String::new();
    for Example { line, commands, .. } in examples {
        writeln!(script, "exec >\"$RESULTS/{line}.out\" 2>&1")?;
        for command in commands.lines() {
            writeln!(script, "{command}")?;
            if command.ends_with(['\\', '|']) {
                continue;
            }
            let comment = command.split_once(EXITS_WITH).map_or("0", |(_, code)| code);
            let digits = comment.split(|c: char| !c.is_ascii_digit()).next();
            let expected: u8 = digits.unwrap_or_default().parse()?;
            // curl prints no final newline, so `echo` separates its output from the next command's.
            writeln!(
                script,
                "code=$?; echo; [ $code = {expected} ] || \
                 echo \"expected exit code {expected}, found $code\" >>\"$RESULTS/{line}.codes\""
            )?;
        }
    }
    Ok(script)
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((prefix, pattern)) = pattern.split_once(WILDCARD) else {
        return pattern == line;
    };
    let Some(mut rest) = line.strip_prefix(prefix) else {
        return false;
    };
    let (middle, suffix) = pattern.rsplit_once(WILDCARD).unwrap_or(("", pattern));
    for part in middle.split(WILDCARD) {
        match rest.split_once(part) {
            Some((_, after)) => rest = after,
            None => return false,
        }
    }
    rest.ends_with(suffix)
}

fn lines_match(patterns: &[&str], lines: &[&str]) -> bool {
    match patterns {
        [] => lines.is_empty(),
        [pattern, rest @ ..] if pattern.trim_start() == WILDCARD => {
            (0..=lines.len()).any(|skip| lines_match(rest, &lines[skip..]))
        }
        [pattern, rest @ ..] => lines
            .split_first()
            .is_some_and(|(line, others)| line_matches(pattern, line) && lines_match(rest, others)),
    }
}

/// Ignores blank lines and trailing spaces.
fn output_matches(pattern: &str, output: &str) -> bool {
    fn lines(text: &str) -> Vec<&str> {
        let trimmed = text.lines().map(str::trim_end);
        trimmed.filter(|line| !line.is_empty()).collect()
    }
    lines_match(&lines(pattern), &lines(output))
}

/// Replaces the default ports of `synod up` with the ports of this cluster.
fn with_test_ports(text: &str, up: &Up) -> Result<String> {
    let printed = up.out();
    let rpc = printed.split_once("SYNOD_RPC=");
    let rpc = rpc.and_then(|(_, rest)| rest.split_whitespace().next());
    let rpc = rpc.with_context(|| format!("synod up printed no SYNOD_RPC:\n{printed}"))?;
    let mut text = text.replace("http://127.0.0.1:8545", rpc);
    for offset in 0..3 {
        text = text.replace(
            &format!("127.0.0.1:{}", 8_081 + offset),
            &format!("127.0.0.1:{}", up.http + offset),
        );
    }
    Ok(text)
}

/// Runs one page in `dir`. Returns a report for each example that does not behave as the page says.
async fn mismatches(name: &str, page: &str, up: &Up, dir: &Path) -> Result<Vec<String>> {
    let examples = examples(&with_test_ports(page, up)?)?;
    let results = tempfile::tempdir()?;
    let programs = Path::new(SYNOD).parent().context("no directory")?.display();
    let run = Command::new("bash")
        .args(["-uc", &script(&examples)?])
        .env("PATH", format!("{programs}:{}", std::env::var("PATH")?))
        .env("CURL_HOME", dir)
        .env("DATA", up.dir.path())
        .env("RESULTS", results.path())
        .current_dir(dir)
        .kill_on_drop(true)
        .output();
    let mut reports = Vec::new();
    match tokio::time::timeout(PAGE_TIMEOUT, run).await {
        Ok(Ok(ended)) if ended.status.success() => {}
        failure => reports.push(format!("{name}: the script did not finish: {failure:?}")),
    }
    for example in &examples {
        let Example { line, commands, .. } = example;
        let read = |kind| std::fs::read_to_string(results.path().join(format!("{line}.{kind}")));
        let codes = read("codes").unwrap_or_default();
        let output = read("out").unwrap_or_default();
        let expected = example.output.as_deref().unwrap_or(WILDCARD);
        if !codes.is_empty() || !output_matches(expected, &output) {
            reports.push(format!(
                "{name}:{line}\n{commands}\n{codes}--- the page shows\n{expected}\n--- actual output\n{output}"
            ));
        }
    }
    Ok(reports)
}

/// This page needs a cluster of `synod up --apps`.
pub async fn run_rollback_guide(up: &Up) -> Result<()> {
    let page = include_str!("../../docs/applications/one-program.md");
    let dir = tempfile::tempdir()?;
    let reports = mismatches("docs/applications/one-program.md", page, up, dir.path()).await?;
    ensure!(reports.is_empty(), "{}", reports.join("\n\n"));
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn documented_commands_print_the_documented_output() -> Result<()> {
    for program in ["curl", "openssl", "python3"] {
        let version = Command::new(program).arg("--version").output().await;
        if version.is_err() {
            skipped("pages", &format!("{program} is not installed"));
            return Ok(());
        }
    }
    let _turn = turn().await;
    let mut up = Up::start(3)?;
    up.ready().await?;
    let mut reports = Vec::new();

    let readme = with_test_ports(README, &up)?;
    let after_marker = readme.lines().skip_while(|line| *line != UP_OUTPUT).skip(1);
    let expected = fenced(after_marker).context("README.md")?;
    let printed = up.out();
    if !output_matches(&expected, &printed) {
        reports.push(format!("README.md\n--- actual output\n{printed}"));
    }

    let mut pages = PAGES.to_vec();
    match Command::new("etcdctl").arg("version").output().await {
        Ok(_) => pages.extend(KV_PAGES),
        Err(_) => skipped("docs/store/kv.md", "etcdctl is not installed"),
    }
    for (name, page) in pages {
        let dir = tempfile::tempdir()?;
        // Without this option curl exits with 0 on an HTTP error.
        std::fs::write(dir.path().join(".curlrc"), "fail-with-body\n")?;
        let found = mismatches(name, page, &up, dir.path()).await;
        reports.extend(found.unwrap_or_else(|error| vec![format!("{name}: {error:#}")]));
    }
    ensure!(reports.is_empty(), "{}", reports.join("\n\n"));
    Ok(())
}

#[test]
fn wildcards_match_only_what_they_stand_for() {
    for (pattern, output, matches) in [
        ("a\nb", "a \n\nb\n", true),
        ("a", "a\nb", false),
        ("a", "ab", false),
        ("a…c…e", "abcde", true),
        ("a…c…e", "abde", false),
        ("a…a", "a", false),
        ("a…", "a\nb", false),
        ("…\nb\n…", "b", true),
        ("a\n…\nd", "a\nb\nc\nd", true),
        ("a\n…\nd", "a\nd\ne", false),
        (r#"{"id":…}"#, r#"{"trade":{"id":1}}"#, false),
    ] {
        let found = output_matches(pattern, output);
        assert_eq!(found, matches, "{pattern:?} against {output:?}");
    }
}
