//! Where others are, and where this node is for them: endpoints of the chain, gateways, addresses, members.

use super::measured;
use super::resolver::{Resolver, Value, shown};
use crate::advertised::ApiUrl;
use crate::endpoint::Gateways;
use crate::fixture::DEVELOPMENT_CHAIN;
use crate::http::TokenHash;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};
use synod_chain::{Roots, SCHEMES};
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

impl Resolver<'_> {
    /// Whoever sits between us and an endpoint must not be able to answer in its place, and only endpoints of the hosts that are
    /// listed, if any are, are asked.
    pub(super) fn rpc(&mut self, chain_id: Option<u64>) -> Option<String> {
        let hosts = self.optional("rpc-hosts").map(|value| value.text);
        let value = self.value("rpc")?;
        let count = value.text.split(',').count();
        let mut complete = count <= ENDPOINTS_MAX;
        for one in value.text.split(',') {
            let url = reqwest::Url::parse(one).ok();
            let url = url.filter(|url| SCHEMES.contains(&url.scheme()));
            let host = url
                .as_ref()
                .and_then(reqwest::Url::host_str)
                .unwrap_or_default();
            let tls = url.as_ref().is_some_and(|url| url.scheme() == "https");
            let here = ["localhost", "127.0.0.1", "[::1]"].contains(&host);
            let listed = |hosts: &String| hosts.split(',').any(|listed| listed.trim() == host);
            let (expected, remedy) = if host.is_empty() {
                let expected =
                    format!("an address that begins with {}://", SCHEMES.join(":// or "));
                (expected, "for example http://127.0.0.1:8545")
            } else if hosts.as_ref().is_some_and(|hosts| !tls || !listed(hosts)) {
                let expected = format!(
                    "https:// and one of --rpc-hosts {}",
                    hosts.as_deref().unwrap_or_default()
                );
                (expected, "ask one of these, or list its host")
            } else if !tls && !here && chain_id.is_some_and(|id| id != DEVELOPMENT_CHAIN) {
                let expected = "https://, since anybody on the way could answer for it".to_owned();
                (
                    expected,
                    "use the endpoint's https address, or a node on this machine",
                )
            } else {
                continue;
            };
            complete = false;
            // the path may hold a key
            let text = shown(one);
            let origin = value.origin.clone();
            self.fault(&Value { text, origin }, &expected, remedy);
        }
        let mut named = BTreeSet::new();
        let twice = value
            .text
            .split(',')
            .map(shown)
            .find(|one| !named.insert(one.clone()));
        if let Some(text) = twice {
            complete = false;
            let origin = value.origin.clone();
            let expected = "each endpoint once, since one that is named twice agrees with itself";
            self.fault(&Value { text, origin }, expected, "name another one");
        }
        if count > ENDPOINTS_MAX {
            let text = format!("{count} endpoints");
            let value = Value {
                text,
                origin: value.origin,
            };
            self.fault(&value, &format!("at most {ENDPOINTS_MAX}"), "name fewer");
            return None;
        }
        complete.then_some(value.text)
    }

    pub(super) fn rpc_agree(&mut self, rpc: Option<&str>) -> Option<usize> {
        let value = self.optional("rpc-agree")?;
        let all = rpc.map_or(ENDPOINTS_MAX, |rpc| rpc.split(',').count());
        let agree = value.text.parse().ok().filter(|n| (1..=all).contains(n));
        if agree.is_none() {
            let expected = format!("a number from 1 to {all}, as many as --rpc has endpoints");
            self.fault(
                &value,
                &expected,
                "correct the number, or name more endpoints",
            );
        }
        agree
    }

    /// Of whom this option names a file, or the text itself.
    pub(super) fn roots(&mut self, name: &'static str) -> Roots {
        let Some(value) = self.optional(name) else {
            return Roots::default();
        };
        let text = match value.text.contains('\n') {
            true => Ok(value.text.clone()),
            false => measured::text(&value.text),
        };
        let read = text.and_then(|text| Roots::from_pem(&text));
        read.unwrap_or_else(|why| {
            let expected = format!("a PEM file of root certificates ({why})");
            self.fault(&value, &expected, "leave it out for the public roots");
            Roots::default()
        })
    }

    pub(super) fn gateways(&mut self) -> Gateways {
        let Some(value) = self.optional("gateway") else {
            return Gateways::default();
        };
        value.text.parse().unwrap_or_else(|()| {
            let expected = "at most 16 domains by commas, each DOMAIN or DOMAIN:PORT";
            self.fault(&value, expected, "for example --gateway gateway.example");
            Gateways::default()
        })
    }

    pub(super) fn advertise_url(&mut self) -> Option<ApiUrl> {
        let mut value = self.optional("advertise-url")?;
        let parsed = value.text.parse::<ApiUrl>();
        if let Err(why) = &parsed {
            if value.text.contains('@') {
                value.text = format!("{} with credentials", shown(&value.text));
            }
            let remedy =
                "give the address that clients use, for example https://node1.example:8443";
            self.fault(&value, &why.to_string(), remedy);
        }
        parsed.ok()
    }

    /// Without a gateway this address is what the contract publishes.
    pub(super) fn host(&mut self, gateways: &Gateways) -> Option<Ipv4Addr> {
        let value = self.value("host")?;
        let host = value.text.parse::<Ipv4Addr>().ok();
        if host.is_none_or(|host| host.is_unspecified() && gateways.is_empty()) {
            let expected = "the IPv4 address on which other members reach this node";
            let remedy = "name it; 0.0.0.0 only with the gateway before this node (--gateway)";
            self.fault(&value, expected, remedy);
        }
        host
    }

    /// The token itself, or `file:PATH`. It is in no message.
    pub(super) fn http_token(&mut self) -> Option<TokenHash> {
        let value = self.optional("http-token")?;
        let read = match value.text.strip_prefix("file:") {
            Some(path) => measured::text(path),
            None => Ok(value.text.clone()),
        };
        let token = read.and_then(|text| {
            let few = "shorter, longer, or with spaces".to_owned();
            TokenHash::of(text.trim_end()).ok_or(few)
        });
        let fault = |found: String| Value {
            text: found,
            origin: value.origin.clone(),
        };
        let token = token.map_err(|found| {
            let remedy = "for example openssl rand -hex 32";
            self.fault(
                &fault(found),
                "a token of 32 to 512 characters, or file:PATH",
                remedy,
            );
        });
        token.ok()
    }

    /// Where whoever is here may write, nobody else may be.
    pub(super) fn http_host(&mut self, token: bool, chain_id: Option<u64>) -> Option<IpAddr> {
        let value = self.value("http-host")?;
        let signed = chain_id.is_some_and(|id| id != DEVELOPMENT_CHAIN);
        match value.text.parse::<IpAddr>() {
            Ok(address) if address.is_loopback() || token || signed => Some(address),
            _ => {
                let remedy = "give --http-token for any other, or reach it by an ssh tunnel";
                self.fault(&value, "a loopback address", remedy);
                None
            }
        }
    }

    pub(super) fn group(&mut self) -> Option<SocketAddrV4> {
        let group = self.value("multicast-group")?;
        let address = group
            .text
            .parse::<Ipv4Addr>()
            .ok()
            .filter(Ipv4Addr::is_multicast);
        if address.is_none() {
            self.fault(
                &group,
                "an IPv4 multicast address, 224.0.0.0 to 239.255.255.255",
                "correct the value",
            );
        }
        let port = self.number(
            "multicast-port",
            "a port number from 1 to 65535",
            1..=65_535,
        );
        Some(SocketAddrV4::new(address?, u16::try_from(port?).ok()?))
    }

    /// `1:IP[:PORT],2:IP`; without a port the prototype's base + id.
    pub(super) fn peers(&mut self, base: Option<u64>) -> BTreeMap<Token, SocketAddrV4> {
        // a faulty base is a fault of its own
        let base = base.unwrap_or_default();
        let peer = |text: &str| {
            let (id, rest) = text.split_once(':')?;
            let id: u64 = id.parse().ok().filter(|id| *id > 0)?;
            let address = match rest.split_once(':') {
                Some(_) => rest.parse().ok()?,
                None => {
                    let port = u16::try_from(base.checked_add(id)?).ok()?;
                    SocketAddrV4::new(rest.parse().ok()?, port)
                }
            };
            Some((Token(id), address))
        };
        let remedy = "for example --peers 1:192.168.1.10,3:192.168.1.12:6003";
        self.list("peers", "ID:IP[:PORT], each ID once", remedy, peer)
    }

    pub(super) fn expected(&mut self) -> BTreeSet<Token> {
        let id = |text: &str| {
            let id = text.parse().ok().filter(|id| *id > 0)?;
            Some((Token(id), ()))
        };
        let remedy = "for example --nodes 1,2,3";
        let ids = self.list("nodes", "a token id, each once", remedy, id);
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
            let text = format!("{count} entries");
            let value = Value { text, origin };
            self.fault(&value, &format!("at most {PEERS_MAX} entries"), remedy);
            return found;
        }
        for (position, entry) in (1..).zip(text.split(',').map(str::trim)) {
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
