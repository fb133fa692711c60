//! Where others are, and where this node is for them: endpoints of the chain, gateways, addresses, members.

use super::development::DEVELOPMENT_CHAIN;
use super::forms::{ip, shown};
use super::measured;
use super::resolver::{Resolver, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use synod_chain::{Roots, SCHEMES};
use synod_net::endpoint::{ApiUrl, Gateways};
use synod_wire::Token;

/// Endpoints of the chain that are asked, at most.
const ENDPOINTS_MAX: usize = 8;
/// Members that an operator may name by hand.
const PEERS_MAX: usize = 64;

/// For an API that listens on all interfaces while no option says where other machines find it.
pub(super) fn loopback_notice(
    http_host: IpAddr,
    host: Ipv4Addr,
    gateways: &Gateways,
) -> Option<String> {
    let named = !host.is_loopback() || !gateways.is_empty() || gateways.advertised().is_some();
    (http_host.is_unspecified() && !named).then(|| {
        format!(
            "The API listens on all interfaces, but clients are told to use {host}, which works on this machine only. \
             Set --advertise-url, --host or --gateway."
        )
    })
}

/// Without the brackets of an IPv6 address, which a list may have lost.
fn bare(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

fn is_host(text: &str) -> bool {
    let in_name = |c: char| c.is_ascii_alphanumeric() || "-._".contains(c);
    text.chars().all(in_name) || bare(text).parse::<IpAddr>().is_ok()
}

/// What an RPC URL must be and what to do, if it cannot be used. Without TLS, anyone on the network path could answer
/// in the endpoint's place.
fn endpoint_fault(
    url: &str,
    hosts: Option<&[String]>,
    chain_id: Option<u64>,
) -> Option<(String, &'static str)> {
    let url = reqwest::Url::parse(url).ok();
    let url = url.filter(|url| SCHEMES.contains(&url.scheme()));
    let Some(host) = url.as_ref().and_then(reqwest::Url::host_str) else {
        let expected = format!("a URL that starts with {}://", SCHEMES.join(":// or "));
        return Some((expected, "write it as in http://127.0.0.1:8545"));
    };
    let tls = url.as_ref().is_some_and(|url| url.scheme() == "https");
    let local = ["localhost", "127.0.0.1", "[::1]"].contains(&host);
    if let Some(hosts) = hosts
        && !(tls && hosts.iter().any(|listed| bare(listed) == bare(host)))
    {
        let expected = format!(
            "an https:// URL on one of the rpc-hosts ({})",
            hosts.join(", ")
        );
        return Some((
            expected,
            "use one of these hosts, or add this one to rpc-hosts",
        ));
    }
    let production = chain_id.is_some_and(|id| id != DEVELOPMENT_CHAIN);
    (production && !tls && !local).then(|| {
        let remedy = "use the endpoint's https:// URL, or an endpoint on this machine";
        (
            format!("an https:// URL on chains other than {DEVELOPMENT_CHAIN}"),
            remedy,
        )
    })
}

impl Resolver<'_> {
    /// The hosts that `rpc` may name, if they are limited.
    pub(super) fn rpc_hosts(&mut self) -> Option<Vec<String>> {
        let Value { text, origin } = self.optional("rpc-hosts")?;
        let hosts: Vec<String> = text.split(',').map(str::to_owned).collect();
        // A deployed node whose measured list has one bad entry must keep starting.
        let tolerated = self.has_files() && hosts.iter().any(|host| is_host(host));
        for entry in hosts.iter().filter(|host| !is_host(host)) {
            let problem = format!(
                "{:?} is not a host name, so it matches no endpoint",
                shown(entry)
            );
            let remedy = "write only the host, such as rpc.example, without a scheme, port or path";
            match tolerated {
                true => self.notices.push(format!("{origin}: {problem}; {remedy}.")),
                false => self.reject(&origin, &problem, remedy),
            }
        }
        Some(hosts.into_iter().filter(|host| is_host(host)).collect())
    }

    pub(super) fn rpc(
        &mut self,
        hosts: Option<&[String]>,
        chain_id: Option<u64>,
    ) -> Option<String> {
        let Value { text, origin } = self.value("rpc")?;
        let faults = self.faults.len();
        let mut seen = BTreeSet::new();
        for url in text.split(',') {
            let endpoint = Value {
                text: shown(url),
                origin: origin.clone(),
            };
            if let Some((expected, remedy)) = endpoint_fault(url, hosts, chain_id) {
                self.fault(&endpoint, &expected, remedy);
            } else if !seen.insert(endpoint.text.clone()) {
                let problem = format!(
                    "{} is listed twice, so its answer would count twice",
                    endpoint.text
                );
                self.reject(&origin, &problem, "list each endpoint once");
            }
        }
        let count = text.split(',').count();
        if count > ENDPOINTS_MAX {
            let problem = format!("{count} endpoints are listed");
            self.reject(&origin, &problem, &format!("list at most {ENDPOINTS_MAX}"));
        }
        (self.faults.len() == faults).then_some(text)
    }

    /// If the host of a CVM chooses the endpoints, each must be able to have its own entry in `hosts`.
    pub(super) fn rpc_agree(
        &mut self,
        rpc: Option<&str>,
        hosts: Option<&[String]>,
    ) -> Option<usize> {
        let hosts = hosts.filter(|hosts| !hosts.is_empty() && self.is_left_to_host("rpc"));
        let (most, of) = match (rpc, hosts) {
            (Some(rpc), _) => (rpc.split(',').count(), "the number of rpc endpoints"),
            (None, Some(hosts)) => (
                hosts.len().min(ENDPOINTS_MAX),
                "one for each of the rpc-hosts",
            ),
            (None, None) => (ENDPOINTS_MAX, "the limit on rpc endpoints"),
        };
        let expected = format!("a number from 1 to {most} ({of})");
        let remedy = "change the number, or list more endpoints";
        self.convert("rpc-agree", (&expected, remedy), |text| {
            text.parse().ok().filter(|agree| (1..=most).contains(agree))
        })
    }

    /// Root certificates from a PEM file or from PEM text.
    pub(super) fn roots(&mut self, name: &'static str) -> Roots {
        let Some(value) = self.optional(name) else {
            return Roots::default();
        };
        let (source, text) = match value.text.contains('\n') {
            true => ("the text", Ok(value.text.clone())),
            false if !self.has_files() => return Roots::default(),
            false => (
                value.text.as_str(),
                measured::file(&value.text, synod_input::text),
            ),
        };
        let read = text.and_then(|text| Roots::from_pem(&text).map_err(|why| why.to_string()));
        read.unwrap_or_else(|why| {
            let problem = format!("cannot read root certificates from {source}: {why}");
            let remedy =
                "pass certificates in PEM format, or remove the option to use the built-in roots";
            self.reject(&value.origin, &problem, remedy);
            Roots::default()
        })
    }

    pub(super) fn gateways(&mut self) -> Gateways {
        let expected = "a list of at most 16 DOMAIN or DOMAIN:PORT entries";
        let remedy = "write it as in gateway.example, without a scheme";
        self.parse("gateway", expected, remedy).unwrap_or_default()
    }

    pub(super) fn advertise_url(&mut self) -> Option<ApiUrl> {
        let mut value = self.optional("advertise-url")?;
        let parsed = value.text.parse::<ApiUrl>();
        if let Err(why) = &parsed {
            if value.text.contains('@') {
                value.text = format!("{} with credentials", shown(&value.text));
            }
            let remedy = "pass the URL that clients use, such as https://node1.example:8443";
            self.fault(&value, &why.to_string(), remedy);
        }
        parsed.ok()
    }

    /// Without a gateway, the contract publishes this address.
    pub(super) fn host(&mut self, gateways: &Gateways) -> Option<Ipv4Addr> {
        let has_gateway = !gateways.is_empty() || self.is_left_to_host("gateway");
        let value = self.value("host")?;
        let host = value.text.parse::<Ipv4Addr>().ok();
        if host.is_none_or(|host| host.is_unspecified() && !has_gateway) {
            let expected = "the IPv4 address at which other members reach this node";
            let remedy = "write that address without a port; 0.0.0.0 needs --gateway";
            self.fault(&value, expected, remedy);
        }
        host
    }

    /// On a development chain the API needs no credentials unless it has a token, so it must stay on loopback.
    pub(super) fn http_host(&mut self, has_token: bool, chain_id: Option<u64>) -> Option<IpAddr> {
        let is_open = !has_token && chain_id == Some(DEVELOPMENT_CHAIN);
        let value = self.value("http-host")?;
        let (expected, remedy) = match value.text.parse::<IpAddr>() {
            Ok(address) if address.is_loopback() || !is_open => return Some(address),
            Ok(_) => (
                "a loopback address while the API has no authentication",
                "pass --http-token, or connect through an SSH tunnel",
            ),
            Err(_) => (
                "an IP address or localhost",
                "set the port with --http-port",
            ),
        };
        self.fault(&value, expected, remedy);
        None
    }

    /// `--http-names`, and the host of `--advertise-url`.
    pub(super) fn http_names(&mut self, gateways: &Gateways) -> Vec<String> {
        let listed = self.optional("http-names");
        let listed = listed.iter().flat_map(|names| names.text.split(','));
        let advertised = gateways.advertised().and_then(ApiUrl::domain);
        listed.chain(advertised).map(str::to_owned).collect()
    }

    pub(super) fn group(&mut self) -> Option<SocketAddrV4> {
        let help = (
            "an IPv4 multicast address",
            "choose one from 224.0.0.0 to 239.255.255.255",
        );
        let address = self.convert("multicast-group", help, |text| {
            text.parse().ok().filter(Ipv4Addr::is_multicast)
        });
        let port = self.number("multicast-port", 1..=65_535);
        Some(SocketAddrV4::new(address?, port?))
    }

    /// `1:IP[:PORT],2:IP`. The default port is `base` plus the id.
    pub(super) fn peers(&mut self, base: Option<u64>) -> BTreeMap<Token, SocketAddrV4> {
        // An invalid base has been reported already.
        let base = base.unwrap_or_default();
        let peer = |text: &str| {
            let (id, rest) = text.split_once(':')?;
            let id = synod_input::integer(id).ok().filter(|id| *id > 0)?;
            let (host, port) = match rest.split_once(':') {
                Some((host, port)) => (host, synod_input::integer(port).ok()?),
                None => (rest, base.checked_add(id)?),
            };
            let address = SocketAddrV4::new(ip(host).parse().ok()?, u16::try_from(port).ok()?);
            Some((Token(id), address))
        };
        let remedy = "write the list as in 1:192.168.1.10,3:192.168.1.12:6003";
        self.list("peers", "ID:IP[:PORT] with a unique ID", remedy, peer)
    }

    pub(super) fn expected(&mut self) -> BTreeSet<Token> {
        let id = |text: &str| {
            let id = synod_input::integer(text).ok().filter(|id| *id > 0)?;
            Some((Token(id), ()))
        };
        let remedy = "write the list as in 1,2,3";
        let ids = self.list("nodes", "a unique token id", remedy, id);
        ids.into_keys().collect()
    }

    /// Entries by commas, at most [`PEERS_MAX`]; each wrong one is a fault that quotes it and says where it stands.
    fn list<T>(
        &mut self,
        name: &'static str,
        expected: &str,
        remedy: &str,
        parse: impl Fn(&str) -> Option<(Token, T)>,
    ) -> BTreeMap<Token, T> {
        let mut found = BTreeMap::new();
        let Some(Value { text, origin }) = self.optional(name) else {
            return found;
        };
        let count = text.split(',').count();
        if count > PEERS_MAX {
            let problem = format!("the list has {count} entries");
            self.reject(&origin, &problem, &format!("list at most {PEERS_MAX}"));
            return found;
        }
        for (position, entry) in (1..).zip(text.split(',')) {
            let fresh = parse(entry).filter(|(token, _)| !found.contains_key(token));
            if let Some((token, value)) = fresh {
                found.insert(token, value);
                continue;
            }
            let value = Value {
                text: entry.to_owned(),
                origin: format!("{origin}, entry {position} of {count}"),
            };
            self.fault(&value, expected, remedy);
        }
        found
    }
}
