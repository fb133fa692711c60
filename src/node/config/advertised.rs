//! The address that clients are given for a node's API: in `not-leader` errors, `/info`, `/members`, `/peers` and the
//! adoption command. It differs from the listen address behind a gateway or proxy, and when the node listens on all
//! interfaces.

use crate::config::Config;
use reqwest::Url;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use synod_net::endpoint::{ApiUrl, Endpoint, Gateways, socket_address};
use synod_wire::Address;

/// This node's address. Behind a gateway there is none until the guest agent has reported the instance id.
pub(crate) fn own(config: &Config, instance: Option<Address>) -> Option<String> {
    let gateways = &config.gateways;
    // a gateway cannot reach a port on loopback
    if gateways.is_empty() || gateways.advertised().is_some() || config.http.ip().is_loopback() {
        return Some(without_gateway(config));
    }
    at_gateway(config, instance?)
}

/// The address at this node's gateway, if it has one.
pub(crate) fn at_gateway(config: &Config, instance: Address) -> Option<String> {
    let link = config.gateways.own_endpoint(instance, config.link.port())?;
    beside_link(&link, config.http.port(), config.http_tls.is_some())
}

/// `--advertise-url`, or else the listen address, with `--host` in place of an unspecified one.
pub(crate) fn without_gateway(config: &Config) -> String {
    if let Some(url) = config.gateways.advertised() {
        return url.origin();
    }
    let candidates = [config.http.ip(), IpAddr::V4(*config.link.ip())];
    let ip = candidates
        .into_iter()
        .find(|ip| !ip.to_canonical().is_unspecified())
        .unwrap_or(Ipv4Addr::LOCALHOST.into());
    // clients on the same machine may skip TLS
    let tls = config.http_tls.is_some() && !config.http.ip().is_loopback();
    direct(SocketAddr::new(ip, config.http.port()), tls)
}

/// A peer's address, from its heartbeat and its link endpoint in the contract. Older nodes send their listen address
/// even if it is unspecified; their API is then on the host of their link.
pub(crate) fn of_peer(sent: &str, endpoint: &str, gateways: &Gateways) -> Option<String> {
    let sent = match sent.starts_with("https://") {
        true => sent.to_owned(),
        false => format!("http://{sent}"),
    };
    if let Ok(url) = sent.parse::<ApiUrl>() {
        return Some(url.origin());
    }
    let url = Url::parse(&sent).ok()?;
    let listens = socket_address(&url).filter(|at| at.ip().is_unspecified() && at.port() != 0)?;
    let tls = url.scheme() == "https";
    beside_link(&gateways.allow(endpoint)?, listens.port(), tls)
}

/// The likely address of a peer that has been down since this node started. Nodes of one compose file have the same
/// ports. There is none without TLS, because only a certificate check makes a wrong guess harmless.
pub(crate) fn of_unheard_peer(config: &Config, endpoint: &str) -> Option<String> {
    let link = config.gateways.allow(endpoint)?;
    let has_same_ports = match &link {
        Endpoint::At(address) => address.port() == config.link.port(),
        Endpoint::Named { .. } => true,
    };
    let is_alike =
        has_same_ports && config.http_tls.is_some() && config.gateways.advertised().is_none();
    beside_link(&link, config.http.port(), true).filter(|_| is_alike)
}

/// The form in heartbeats and in `/members`, where `http://` is implied.
pub(crate) fn short(url: &str) -> String {
    url.strip_prefix("http://").unwrap_or(url).to_owned()
}

/// The URL of another port on the host that has this link.
fn beside_link(link: &Endpoint, port: u16, tls: bool) -> Option<String> {
    match link {
        Endpoint::At(address) => Some(direct(SocketAddr::new(address.ip(), port), tls)),
        Endpoint::Named {
            host,
            port: gateway_port,
        } => {
            let (guest, domain) = host.split_once('.')?;
            let (instance, _) = guest.split_once('-')?;
            // with `s` the gateway passes TLS through; without it the gateway terminates TLS
            let passthrough = if tls { "s" } else { "" };
            let url = format!("https://{instance}-{port}{passthrough}.{domain}:{gateway_port}");
            url.parse().ok().as_ref().map(ApiUrl::origin)
        }
    }
}

fn direct(address: SocketAddr, tls: bool) -> String {
    format!("{}://{address}", if tls { "https" } else { "http" })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Faults, RawOptions};
    use synod_net::endpoint::BadUrl;

    const INSTANCE: Address = Address([0xab; 20]);
    type Options<'a> = &'a [(&'static str, &'a str)];

    fn raw(options: Options<'_>) -> RawOptions {
        let least = [
            ("token", "1"),
            ("contract", "0x5fbdb2315678afecb367f032d93f642f64180aa3"),
            ("data-dir", "d"),
            ("chain-id", "1"),
            ("http-host", "0.0.0.0"),
        ];
        let all = least.iter().chain(options);
        RawOptions(all.map(|(name, text)| (*name, (*text).into())).collect())
    }

    fn resolve(options: Options<'_>) -> Result<Config, Faults> {
        Config::resolve(&raw(options), &|_| None)
    }

    #[test]
    fn own_address_follows_the_option_then_the_gateway_then_the_host() {
        let (gateway, tls) = (("gateway", "gw.example,b.example"), ("http-tls", "self"));
        let host = ("host", "10.0.0.7");
        let cases: [(Options<'_>, &str); 10] = [
            (&[gateway], "https://ID-8081.gw.example"),
            (&[gateway, tls], "https://ID-8081s.gw.example"),
            (
                &[("gateway", "gw.example:8443"), ("host", "0.0.0.0")],
                "https://ID-8081.gw.example:8443",
            ),
            (
                &[gateway, ("http-host", "127.0.0.1")],
                "http://127.0.0.1:8081",
            ),
            (
                &[gateway, ("advertise-url", "HTTPS://One.example:443/\r\n")],
                "https://one.example",
            ),
            (
                &[("advertise-url", "http://[2001:db8::7]:81")],
                "http://[2001:db8::7]:81",
            ),
            (&[host], "http://10.0.0.7:8081"),
            (&[host, tls, ("http-host", "::")], "https://10.0.0.7:8081"),
            (&[host, ("http-host", "10.0.0.8")], "http://10.0.0.8:8081"),
            (&[], "http://127.0.0.1:8081"),
        ];
        for (options, url) in cases {
            let url = url.replace("ID", &hex::encode(INSTANCE.0));
            let config = resolve(options).unwrap();
            assert_eq!(own(&config, Some(INSTANCE)), Some(url), "{options:?}");
        }
        assert_eq!(own(&resolve(&[gateway]).unwrap(), None), None);
    }

    #[test]
    fn falling_back_to_loopback_names_the_options_to_set() {
        let warns = |options| {
            let notices = resolve(options).unwrap().notices;
            notices.iter().any(|text| text.contains("--advertise-url"))
        };
        assert!(warns(&[]));
        assert!(!warns(&[("host", "10.0.0.7")]));
        assert!(!warns(&[("gateway", "gw.example")]));
        assert!(!warns(&[("advertise-url", "https://one.example")]));
        assert!(!warns(&[("http-host", "127.0.0.1")]));
    }

    #[test]
    fn the_advertised_name_is_accepted_as_host_header() {
        let config = resolve(&[("advertise-url", "https://one.example:8443")]).unwrap();
        assert_eq!(config.http_names, ["one.example"]);
    }

    #[test]
    fn unusable_urls_are_rejected_without_showing_credentials() {
        let long = format!("https://{}example", "abcdefghi.".repeat(25));
        for (text, why) in [
            ("one.example:8081", BadUrl::Syntax),
            ("ftp://one.example", BadUrl::Syntax),
            ("https://", BadUrl::Syntax),
            ("https://one.example:70000", BadUrl::Syntax),
            ("https://me:hunter2@one.example", BadUrl::Credentials),
            ("https://one.example/api", BadUrl::Path),
            ("https://one.example?a", BadUrl::Path),
            ("http://0.0.0.0:8081", BadUrl::Unreachable),
            ("http://0:8081", BadUrl::Unreachable),
            ("http://[::]", BadUrl::Unreachable),
            ("http://[::ffff:0.0.0.0]", BadUrl::Unreachable),
            ("http://224.1.1.1", BadUrl::Unreachable),
            ("http://one.example:0", BadUrl::Unreachable),
            (&long, BadUrl::TooLong),
        ] {
            let options = raw(&[("advertise-url", text)]);
            let (origins, Faults(faults)) = Config::explain(&options, &|_| None);
            assert_eq!(faults.len(), 1, "{text}");
            assert_eq!(faults[0].origin, "--advertise-url");
            assert_eq!(faults[0].expected, why.to_string(), "{text}");
            assert!(!format!("{faults:?}{origins:?}").contains("hunter2"));
        }
    }

    #[test]
    fn a_peers_unspecified_address_is_derived_from_its_link_or_left_out() {
        let gateways: Gateways = "gw.example,b.example:8443".parse().unwrap();
        let with_id = |text: &str| text.replace("ID", &hex::encode(INSTANCE.0));
        let (named, at) = ("ID-6001s.gw.example:443", "10.0.0.7:6001");
        for (sent, endpoint, url) in [
            ("127.0.0.1:8081", at, Some("http://127.0.0.1:8081")),
            ("https://one.example", named, Some("https://one.example")),
            ("0.0.0.0:8081", named, Some("https://ID-8081.gw.example")),
            (
                "https://0.0.0.0:8081",
                "ID-6001s.b.example:8443",
                Some("https://ID-8081s.b.example:8443"),
            ),
            ("0.0.0.0:80", at, Some("http://10.0.0.7:80")),
            ("https://[::]:8081", at, Some("https://10.0.0.7:8081")),
            ("0.0.0.0:8081", "ID-6001s.unlisted.example:443", None),
            ("0.0.0.0:8081", "0.0.0.0:6001", None),
            ("0.0.0.0:0", at, None),
            ("me:secret@one.example", at, None),
            ("", at, None),
        ] {
            let found = of_peer(sent, &with_id(endpoint), &gateways);
            assert_eq!(found, url.map(with_id), "{sent} at {endpoint}");
        }
    }
}
