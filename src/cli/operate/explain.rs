//! `synod explain`: looks up an error code in the catalogue of the HTTP API. It needs no running node.

use crate::args::json_flag;
use anyhow::bail;
use clap::{Arg, ArgMatches, Command};
use serde_json::{Value, json};
use std::fmt::Write;
use synod_api::errors::{ALL, Fault};
use synod_api::types::Refusal;
use synod_command::output;

/// How a problem's `type` begins (RFC 9457).
const TYPE: &str = "/errors/";

const EXAMPLES: &str = "\
Examples:
  synod explain               List every error code
  synod explain not-leader    Explain one code
  synod explain 503           Explain the codes that have this HTTP status";

pub(crate) fn command() -> Command {
    Command::new("explain")
        .about("Explain an error code of the HTTP API")
        .after_help(EXAMPLES)
        .arg(
            Arg::new("code")
                .value_name("CODE")
                .help("The `code` or `type` of an error response, or an HTTP status [default: list all codes]"),
        )
        .arg(json_flag())
}

pub(crate) fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let faults = asked(args.get_one::<String>("code").map(String::as_str))?;
    let text = match args.get_flag("json") {
        true => output::json(&faults.iter().map(|fault| value(fault)).collect::<Vec<_>>())?,
        false => people(&faults),
    };
    output::write(&text)?;
    Ok(())
}

fn asked(code: Option<&str>) -> anyhow::Result<Vec<&'static Fault>> {
    let Some(text) = code else {
        return Ok(ALL.iter().collect());
    };
    let text = synod_input::value(text);
    // a copied `type` may be a whole URL
    let code = synod_input::key(text.rsplit_once(TYPE).map_or(text, |(_, code)| code));
    let is_named = |fault: &&Fault| synod_input::key(fault.code) == code;
    if let Some(fault) = ALL.iter().find(is_named) {
        return Ok(vec![fault]);
    }
    let status = code.parse().ok();
    let has_status = |fault: &&Fault| Some(fault.status) == status;
    let faults: Vec<_> = ALL.iter().filter(has_status).collect();
    if faults.is_empty() {
        let known: Vec<&str> = ALL.iter().map(|fault| fault.code).collect();
        if let Some(close) = synod_input::suggest(&code, known.iter().copied()) {
            bail!(
                "unknown error code {text:?}. Did you mean {close}? `synod explain` lists all codes"
            );
        }
        bail!(
            "unknown error code {text:?}. The codes are: {}",
            known.join(", ")
        );
    }
    Ok(faults)
}

fn value(fault: &Fault) -> Value {
    json!(Refusal::from(fault))
}

fn people(faults: &[&Fault]) -> String {
    let mut text = String::new();
    for fault in faults {
        // writing to a String cannot fail
        let _ = writeln!(
            text,
            "{} ({}): {}\n  meaning: {}\n  fix:     {}",
            fault.code, fault.status, fault.title, fault.meaning, fault.remedy
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn codes(text: Option<&str>) -> Vec<&'static str> {
        let faults = asked(text).expect("a fault");
        faults.iter().map(|fault| fault.code).collect()
    }

    #[test]
    fn a_fault_is_found_by_code_by_type_and_by_status() {
        let first = ALL.first().expect("a catalogue");
        let address = format!("http://127.0.0.1:8081{TYPE}{}", first.code);
        let kind = format!("{TYPE}{}", first.code);
        let typed = format!(" \"{}\" ", synod_input::key(first.code).to_uppercase());
        for text in [first.code, &kind, &address, &typed] {
            assert_eq!(codes(Some(text)), [first.code]);
        }
        let status = first.status.to_string();
        assert!(codes(Some(&status)).contains(&first.code));
        assert_eq!(codes(None).len(), ALL.len());
        let why = asked(Some("no-such-code")).map(drop);
        let why = why.expect_err("no such code").to_string();
        assert!(
            why.contains(first.code) && why.contains("no-such-code"),
            "{why}"
        );
    }

    #[test]
    fn a_misspelt_code_gets_a_suggestion() {
        let why = asked(Some("not_laeder")).map(drop).unwrap_err().to_string();
        assert!(why.contains("mean not-leader?"), "{why}");
    }

    #[test]
    fn text_output_has_title_meaning_and_remedy() {
        let fault = Fault {
            code: "late",
            status: 504,
            title: "Late",
            meaning: "it took too long",
            remedy: "ask again",
        };
        assert_eq!(
            people(&[&fault]),
            "late (504): Late\n  meaning: it took too long\n  fix:     ask again\n"
        );
    }
}
