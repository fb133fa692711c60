//! Prints the results of `synod check` and `synod doctor`: one line for each check, and a fix under each failure.
//! The JSON has the shape of `GET /readyz?verbose`. A failed check makes the command exit with code 1.

use anyhow::ensure;
use serde::Serialize;
use std::fmt::{Display, Write};
use std::io::stdout;
use synod_command::output::{self, plain};

const GREEN: &str = "\x1b[32m";
const RED: &str = "\x1b[31m";
const YELLOW: &str = "\x1b[33m";
const PLAIN: &str = "\x1b[0m";

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Finding {
    pub(crate) name: String,
    /// None: there was nothing to look at; `detail` says why.
    pub(crate) ok: Option<bool>,
    pub(crate) detail: String,
    pub(crate) remedy: Option<String>,
}

impl Finding {
    pub(crate) fn good(name: &str, detail: impl Display) -> Self {
        Self {
            name: name.to_owned(),
            ok: Some(true),
            detail: detail.to_string(),
            remedy: None,
        }
    }

    pub(crate) fn bad(name: &str, detail: impl Display, remedy: impl Into<String>) -> Self {
        Self {
            ok: Some(false),
            remedy: Some(remedy.into()),
            ..Self::good(name, detail)
        }
    }

    /// Nothing is wrong yet, but it will be unless the operator acts.
    pub(crate) fn warning(name: &str, detail: impl Display, remedy: &str) -> Self {
        Self {
            remedy: Some(remedy.to_owned()),
            ..Self::good(name, detail)
        }
    }

    pub(crate) fn unseen(name: &str, why: impl Display) -> Self {
        Self {
            ok: None,
            ..Self::good(name, why)
        }
    }
}

/// Prints them; an error if anything is wrong.
pub(crate) fn tell(findings: &[Finding], as_json: bool) -> anyhow::Result<()> {
    output::write(&match as_json {
        true => output::json(&findings)?,
        false => people(findings, output::is_coloured(&stdout())),
    })?;
    let wrong = findings.iter().filter(|found| found.ok == Some(false));
    let wrong: Vec<&str> = wrong.map(|found| found.name.as_str()).collect();
    ensure!(
        wrong.is_empty(),
        "{} of {} checks failed: {}",
        wrong.len(),
        findings.len(),
        wrong.join(", ")
    );
    Ok(())
}

fn people(findings: &[Finding], coloured: bool) -> String {
    let mut text = String::new();
    for found in findings {
        let (mark, colour) = match found.ok {
            Some(true) if found.remedy.is_some() => ("WARN", YELLOW),
            Some(true) => ("ok", GREEN),
            Some(false) => ("FAIL", RED),
            None => ("-", ""),
        };
        let (colour, end) = match coloured && !colour.is_empty() {
            true => (colour, PLAIN),
            false => ("", ""),
        };
        let (name, detail) = (plain(&found.name), plain(&found.detail));
        // writing to a String cannot fail
        let _ = writeln!(text, "{colour}{mark:<6}{end}{name:<15} {detail}");
        if let Some(remedy) = &found.remedy {
            let _ = writeln!(text, "      {:<15} {}", "  fix:", plain(remedy));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three() -> [Finding; 3] {
        [
            Finding::good("disk", "1 MB written"),
            Finding::bad("ports", "8081 is taken\u{1b}[2J", "stop who holds it"),
            Finding::unseen("gas", "there is no wallet yet"),
        ]
    }

    #[test]
    fn remedy_follows_its_fault_and_only_the_verdict_is_coloured() {
        let told = "\
ok    disk            1 MB written
FAIL  ports           8081 is taken\\u{1b}[2J
        fix:          stop who holds it
-     gas             there is no wallet yet
";
        assert_eq!(people(&three(), false), told);
        let coloured = people(&three(), true);
        assert!(
            coloured.contains("\x1b[31mFAIL  \x1b[0mports "),
            "{coloured}"
        );
        assert_eq!(coloured.matches('\x1b').count(), 4, "{coloured:?}");
        let without = [GREEN, RED, PLAIN]
            .iter()
            .fold(coloured, |text, code| text.replace(code, ""));
        assert_eq!(without, told);
    }

    #[test]
    fn json_output_has_the_shape_of_readyz() {
        let text = output::json(&three()).expect("JSON");
        let list: serde_json::Value = serde_json::from_str(&text).expect("JSON again");
        assert_eq!(list[1]["ok"], false);
        assert_eq!(list[1]["remedy"], "stop who holds it");
        assert!(
            list[2]["ok"].is_null() && list[0]["remedy"].is_null(),
            "{text}"
        );
        assert!(text.is_ascii() && !text.contains('\u{1b}'));
    }
}
