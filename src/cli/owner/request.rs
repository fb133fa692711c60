//! `synod request`: sends any API request with the signature of a token's owner.

use super::node::{ANSWER, ANSWER_MAX, client, keys, signed};
use super::options::text;
use super::{signer, waiting};
use crate::api::{self, tls_ca_option, tls_pin_option};
use anyhow::{Context, ensure};
use clap::{Arg, ArgMatches, Command};
use serde_json::Value;
use std::io::{IsTerminal as _, Write as _, stdout};
use synod_api::client::{Method, Url, escape};
use synod_command::output::ascii;

pub(super) fn command() -> Command {
    let method = Arg::new("method").value_name("METHOD").required(true);
    let url = Arg::new("url").value_name("URL").required(true);
    let body = Arg::new("body").value_name("JSON");
    keys(Command::new("request"))
        .about("Send an API request signed by the token's owner, without an API token")
        .arg(method.help("GET or POST"))
        .arg(url.help("Node and path, such as localhost:8081/increment, or only the path"))
        .arg(crate::args::value("node", "URLS").help("The node, if URL is only a path"))
        .arg(body.help("Body of a POST request, signed (EIP-712) and sent exactly as given"))
        .args([tls_pin_option(), tls_ca_option()])
        .after_help(signer::help(
            "synod request --token 1 --keystore owner.json POST localhost:8081/increment\n\
             synod request --token 1 POST localhost:8081/trades '{\"type\":\"sell\",\"with\":2,\"amount\":1}'",
        ))
}

pub(super) async fn run(args: &ArgMatches) -> anyhow::Result<()> {
    let typed = synod_input::value(text(args, "method"));
    let method = Method::from_bytes(typed.to_uppercase().as_bytes()).ok();
    let method =
        method.with_context(|| format!("{typed:?} is not an HTTP method. Write GET or POST"))?;
    let (url, body) = (synod_input::value(text(args, "url")), text(args, "body"));
    let (node, path) = if url.starts_with('/') && args.contains_id("node") {
        let path = target(&format!("http://localhost{url}").parse()?)?;
        (client(args, text(args, "node"))?, path)
    } else {
        ensure!(
            !args.contains_id("node"),
            "URL names a node too. Give only its path, or remove --node"
        );
        let node = api::client_of(args, &[url])?.with_timeout(ANSWER_MAX);
        let path = target(node.url())?;
        (node, path)
    };
    let asking = async {
        let node = signed(args, &mut None, node, &method, &path, body).await?;
        anyhow::Ok(node.call_raw(method, &path, body).await?)
    };
    let answer = waiting(args, ANSWER, asking).await?;
    let mut out = stdout();
    out.write_all(&shown(answer, out.is_terminal()))?;
    Ok(out.flush()?)
}

/// Indents JSON. Any other body stays as it is, except that a terminal gets no control characters.
fn shown(body: Vec<u8>, is_terminal: bool) -> Vec<u8> {
    match serde_json::from_slice::<Value>(&body) {
        Ok(json) => ascii(&format!("{json:#}\n")).into_bytes(),
        Err(_) if is_terminal => {
            let text = String::from_utf8_lossy(&body);
            let lines = text.lines().map(|line| escape(line, line.len()) + "\n");
            lines.collect::<String>().into_bytes()
        }
        Err(_) => body,
    }
}

/// The path and query of a URL, as they are signed.
fn target(url: &Url) -> anyhow::Result<String> {
    let path = url.path();
    // Read as a relative URL, `//name` names another host.
    ensure!(
        !path.starts_with("//"),
        "the path {path} starts with two slashes. Remove one"
    );
    let query = url.query();
    Ok(query.map_or(path.to_owned(), |query| format!("{path}?{query}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_body_that_is_not_json_is_printed_but_cannot_steer_a_terminal() {
        let body = b"a{b=\"c\"} 1\n\x1b[2J";
        assert_eq!(shown(body.to_vec(), false), body);
        assert_eq!(shown(body.to_vec(), true), b"a{b=\"c\"} 1\n\\u{1b}[2J\n");
        assert_eq!(shown(b"[1]".to_vec(), false), b"[\n  1\n]\n");
    }

    #[test]
    fn a_signed_path_cannot_name_another_host() {
        let of = |url: &str| target(&url.parse().unwrap());
        assert_eq!(of("http://node/trades?from=1").unwrap(), "/trades?from=1");
        assert!(of("http://node//increment").is_err());
    }
}
