//! Turns a command's node address, `--tls-pin` and `--tls-ca` into an API client.

use crate::args::value;
use anyhow::{Context, anyhow, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches};
use synod_api::client::{Client, Url};
use synod_chain::{Roots, SCHEMES};
use synod_command::files::read_pem;
use synod_command::parse::{hash, with_scheme};
use synod_wire::Hash;

const TLS_PIN: &str = "tls-pin";
const TLS_CA: &str = "tls-ca";
const TLS_CA_VARIABLE: &str = "SYNOD_TLS_CA";

/// The `--tls-pin` option, which every command that calls [`client`] must have.
pub(crate) fn tls_pin_option() -> Arg {
    value(TLS_PIN, "HASH")
        .action(ArgAction::Append)
        .value_parser(hash)
        .help("Trust only this TLS key: `tls_spki` in the evidence of a node with --http-tls. Can be repeated")
}

/// The `--tls-ca` option, which goes with [`tls_pin_option`].
pub(crate) fn tls_ca_option() -> Arg {
    value(TLS_CA, "FILE").conflicts_with(TLS_PIN).help(format!(
        "Trust only the CAs in this PEM file, such as the one from synod verify --save-ca [env: {TLS_CA_VARIABLE}]"
    ))
}

/// Parses a node's address: a URL, or `HOST:PORT`, which gets `default_scheme`.
fn node_url(address: &str, default_scheme: &str) -> anyhow::Result<Url> {
    let text = synod_input::value(address);
    let supported = |url: &Url| SCHEMES.contains(&url.scheme()) && url.has_host();
    let parse = |text: &str| Url::parse(text).ok().filter(supported);
    if let Some(url) = parse(text).or_else(|| parse(&with_scheme(text, default_scheme))) {
        return Ok(url);
    }
    if text.parse::<u64>().is_ok() {
        bail!("{text} could be a port or a node id. Write HOST:PORT, such as localhost:8081");
    }
    let schemes = SCHEMES.join(":// or ");
    bail!(
        "{text:?} is not a node address. Write HOST:PORT, such as localhost:8081, or a URL that starts with \
         {schemes}://"
    )
}

/// A client for the node at `address`, which is `HOST:PORT` or a URL. It applies the command's [`tls_pin_option`] and
/// [`tls_ca_option`].
pub(crate) fn client(args: &ArgMatches, address: &str) -> anyhow::Result<Client> {
    if let Some(path) = args.try_get_one::<String>(TLS_CA).ok().flatten() {
        return with_ca(https_url(address, "--tls-ca")?, path).context("--tls-ca");
    }
    let pins = args.get_many::<Hash>(TLS_PIN).into_iter().flatten();
    let pins: Vec<Hash> = pins.copied().collect();
    // The variable applies only to https:// URLs, so that local nodes stay reachable while it is set.
    match (ca_variable(), node_url(address, "http")) {
        (Some(path), Ok(url)) if pins.is_empty() && url.scheme() == "https" => {
            with_ca(url, &path).context(TLS_CA_VARIABLE)
        }
        _ => with_pins(address, &pins),
    }
}

/// Like [`client`], over TLS with a client certificate.
#[cfg(feature = "operator")]
pub(crate) fn client_as(
    args: &ArgMatches,
    address: &str,
    identity: &synod_chain::ClientIdentity,
) -> anyhow::Result<Client> {
    let url = https_url(address, "a client certificate")?;
    let pins = Vec::from_iter(
        args.get_many::<Hash>(TLS_PIN)
            .into_iter()
            .flatten()
            .copied(),
    );
    let path = args.get_one::<String>(TLS_CA).cloned().or_else(ca_variable);
    let roots = path.filter(|_| pins.is_empty()).map(|path| roots(&path));
    let transport = identity.client(&roots.transpose()?.unwrap_or_default(), &pins);
    Ok(Client::with_transport(
        url,
        transport.map_err(|why| anyhow!(why))?,
    )?)
}

fn ca_variable() -> Option<String> {
    synod_command::variable(TLS_CA_VARIABLE).filter(|path| !path.trim().is_empty())
}

fn roots(path: &str) -> anyhow::Result<Roots> {
    Roots::from_pem(&read_pem(path)?).map_err(|why| anyhow!("cannot use {path}: {why}"))
}

fn with_ca(url: Url, path: &str) -> anyhow::Result<Client> {
    let transport = roots(path)?.client().map_err(|why| anyhow!(why))?;
    Ok(Client::with_transport(url, transport)?)
}

fn with_pins(address: &str, pins: &[Hash]) -> anyhow::Result<Client> {
    if pins.is_empty() {
        return Ok(Client::new(node_url(address, "http")?)?);
    }
    Ok(Client::pinned(https_url(address, "--tls-pin")?, pins)?)
}

fn https_url(address: &str, option: &str) -> anyhow::Result<Url> {
    let url = node_url(address, "https")?;
    ensure!(
        url.scheme() == "https",
        "{option} needs TLS, which {} does not use. Give the node's https:// address",
        url.origin().ascii_serialization()
    );
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_address_needs_no_scheme() {
        for (address, url) in [
            ("localhost:8082", "http://localhost:8082/"),
            (" \"LocalHost:8082\"\r\n", "http://localhost:8082/"),
            ("127.0.0.1:80/trades?x=1", "http://127.0.0.1/trades?x=1"),
            ("[::1]:8081", "http://[::1]:8081/"),
            ("HTTP://node.example", "http://node.example/"),
        ] {
            assert_eq!(node_url(address, "http").unwrap().as_str(), url);
        }
        for wrong in [
            "ftp://a:1",
            "",
            "/status",
            "localhost",
            "8082",
            ":8082",
            "a:65536",
        ] {
            let why = node_url(wrong, "http").unwrap_err().to_string();
            assert!(why.contains("HOST:PORT") && why.contains(wrong), "{why}");
        }
    }

    #[test]
    fn a_pin_is_never_ignored() {
        let why = with_pins("http://localhost:8081", &[Hash([7; 32])]);
        let why = why.map(drop).unwrap_err().to_string();
        assert!(why.contains("--tls-pin"), "{why}");
    }
}
