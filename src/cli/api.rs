//! Turns a command's node addresses, `--tls-pin` and `--tls-ca` into an API client.

use crate::args::value;
use anyhow::{Context, anyhow, bail, ensure};
use clap::{Arg, ArgAction, ArgMatches};
use synod_api::client::{Client, Url};
use synod_chain::{Roots, SCHEMES};
use synod_command::files::{read_pem, typed_path};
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

/// Parses a node's address: a URL, or `HOST:PORT` or `:PORT`, which get `default_scheme`.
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

/// Whether `address`, reached over TLS unless it names a scheme, is the node at `url`.
#[cfg(feature = "operator")]
pub(crate) fn is_same_node(url: &str, address: &str) -> bool {
    let origin = |text: &str| node_url(text, "https").ok().map(|url| url.origin());
    origin(url).is_some_and(|own| origin(address) == Some(own))
}

/// A client for a list of addresses, or for one `unix:PATH`. It applies the command's [`tls_pin_option`] and
/// [`tls_ca_option`]. Of a list it uses the node that the command's `--token` names, or else one that is up.
pub(crate) fn client(args: &ArgMatches, addresses: &str) -> anyhow::Result<Client> {
    client_of(args, &synod_input::list(addresses))
}

/// Like [`client`], for addresses that may have commas in their paths.
pub(crate) fn client_of(args: &ArgMatches, addresses: &[&str]) -> anyhow::Result<Client> {
    if let Some(path) = args.try_get_one::<String>(TLS_CA).ok().flatten() {
        let urls = https_urls(addresses, "--tls-ca")?;
        return connect(args, urls, |url| with_ca(url, path).context("--tls-ca"));
    }
    let pins = pins(args);
    if !pins.is_empty() {
        let urls = https_urls(addresses, "--tls-pin")?;
        return connect(args, urls, |url| Ok(Client::pinned(url, &pins)?));
    }
    if let [address] = addresses
        && let Some(path) = address.strip_prefix("unix:")
    {
        let path = typed_path(path.strip_prefix("//").unwrap_or(path))?;
        return Ok(Client::unix(&path)?);
    }
    let urls = addresses.iter().map(|address| node_url(address, "http"));
    let urls = urls.collect::<anyhow::Result<Vec<_>>>()?;
    // The variable applies only to https:// URLs, so that local nodes stay reachable while it is set.
    let ca = ca_variable().filter(|_| urls.iter().any(|url| url.scheme() == "https"));
    connect(args, urls, |url| match ca {
        Some(path) => with_ca(url, &path).context(TLS_CA_VARIABLE),
        None => Ok(Client::new(url)?),
    })
}

/// Like [`client`], over TLS with a client certificate.
#[cfg(feature = "operator")]
pub(crate) fn client_as(
    args: &ArgMatches,
    addresses: &str,
    identity: &synod_chain::ClientIdentity,
) -> anyhow::Result<Client> {
    let urls = https_urls(&synod_input::list(addresses), "a client certificate")?;
    let pins = pins(args);
    let path = args.get_one::<String>(TLS_CA).cloned().or_else(ca_variable);
    let roots = path.filter(|_| pins.is_empty()).map(|path| roots(&path));
    let transport = identity.client(&roots.transpose()?.unwrap_or_default(), &pins);
    let transport = transport.map_err(|why| anyhow!(why))?;
    connect(args, urls, |url| {
        Ok(Client::with_transport(url, transport)?)
    })
}

fn connect(
    args: &ArgMatches,
    urls: Vec<Url>,
    new: impl FnOnce(Url) -> anyhow::Result<Client>,
) -> anyhow::Result<Client> {
    let mut urls = urls.into_iter();
    let first = urls.next();
    let first = first.context("no node address. Write HOST:PORT, such as localhost:8081")?;
    let token_id = args.try_get_one::<u64>("token").ok().flatten();
    Ok(new(first)?.with_fallbacks(urls.collect(), token_id.copied()))
}

fn pins(args: &ArgMatches) -> Vec<Hash> {
    let pins = args.get_many::<Hash>(TLS_PIN).into_iter().flatten();
    pins.copied().collect()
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

fn https_urls(addresses: &[&str], option: &str) -> anyhow::Result<Vec<Url>> {
    addresses.iter().map(|it| https_url(it, option)).collect()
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
            (":8082", "http://127.0.0.1:8082/"),
            ("http://:8082", "http://127.0.0.1:8082/"),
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
            ":x",
            "a:65536",
        ] {
            let why = node_url(wrong, "http").unwrap_err().to_string();
            assert!(why.contains("HOST:PORT") && why.contains(wrong), "{why}");
        }
    }

    #[test]
    fn a_pin_is_never_ignored() {
        let command = clap::Command::new("synod").arg(tls_pin_option());
        let args = command.get_matches_from(["synod", "--tls-pin", &"07".repeat(32)]);
        for addresses in ["http://localhost:8081", ":8081,http://:8082"] {
            let why = client(&args, addresses).map(drop).unwrap_err().to_string();
            assert!(why.contains("--tls-pin"), "{why}");
        }
    }
}
