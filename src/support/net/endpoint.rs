//! Link endpoints: an IP address, or a name at a gateway that routes TLS by server name (SNI).
//!
//! dstack's gateway passes connections for `<instance id>-<port>s.<domain>` to that guest without terminating TLS.
//!
//! Any NFT holder can write an endpoint on chain, so endpoints are checked before they are dialled. An address must be
//! unicast. It may be private, because clusters run on LANs and only a TLS hello is sent. A name must be that of a
//! guest at a gateway in this node's configuration.

mod api_url;

pub use api_url::{ApiUrl, BadUrl, socket_address};

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;
use synod_wire::Address;

const HTTPS: u16 = 443;
/// Longest domain that leaves room for an instance id and a port (RFC 1035 section 2.3.4).
const DOMAIN_LEN_MAX: usize = 200;
/// Longest part of a name between two dots.
const LABEL_LEN_MAX: usize = 63;
const GATEWAYS_MAX: usize = 16;

/// An endpoint that may be dialled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Endpoint {
    /// An IP address and port.
    At(SocketAddr),
    /// A name that is resolved at each dial and sent as SNI, by which the gateway routes.
    Named {
        /// A subdomain of a gateway.
        host: String,
        /// The gateway's port.
        port: u16,
    },
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(address) => write!(f, "{address}"),
            Self::Named { host, port } => write!(f, "{host}:{port}"),
        }
    }
}

impl From<SocketAddr> for Endpoint {
    fn from(address: SocketAddr) -> Self {
        Self::At(address)
    }
}

/// One gateway: `DOMAIN[:PORT]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gateway {
    domain: String,
    port: u16,
}

impl FromStr for Gateway {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (domain, port) = match text.split_once(':') {
            Some((domain, port)) => (domain, port.parse().map_err(drop)?),
            None => (text, HTTPS),
        };
        let fits = domain.contains('.')
            && domain.len() <= DOMAIN_LEN_MAX
            && domain.split('.').all(is_label)
            && domain.parse::<IpAddr>().is_err()
            && port != 0;
        let domain = domain.to_ascii_lowercase();
        fits.then_some(Self { domain, port }).ok_or(())
    }
}

/// Letters, digits and inner hyphens (RFC 1123 section 2.1).
fn is_label(text: &str) -> bool {
    let inner = |c: u8| c.is_ascii_alphanumeric() || c == b'-';
    (1..=LABEL_LEN_MAX).contains(&text.len())
        && text.bytes().all(inner)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// Matches `<instance id>-<port>s`. Without the `s`, the gateway would terminate TLS itself.
fn is_guest(label: &str) -> bool {
    let parts = label.split_once('-');
    let Some((instance, port)) = parts.and_then(|(id, port)| Some((id, port.strip_suffix('s')?)))
    else {
        return false;
    };
    instance.len() == 40
        && hex::decode(instance).is_ok()
        && port.parse().is_ok_and(|port: u16| port != 0)
}

/// How a node is reached from outside: through dstack gateways, or a proxy or NAT with its own address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gateways {
    /// The first one is in front of this node.
    listed: Vec<Gateway>,
    /// `--advertise-url`. Callers can build a `Config` field by field, so a new field there would break them.
    advertised: Option<ApiUrl>,
}

impl FromStr for Gateways {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let listed = text.split(',').map(|one| one.trim().parse());
        let listed = listed.collect::<Result<Vec<Gateway>, ()>>()?;
        let fits = listed.len() <= GATEWAYS_MAX;
        let advertised = None;
        fits.then_some(Self { listed, advertised }).ok_or(())
    }
}

impl Gateways {
    /// Sets `--advertise-url`.
    pub fn with_advertised(self, advertised: Option<ApiUrl>) -> Self {
        Self { advertised, ..self }
    }

    /// `--advertise-url`, if set.
    pub fn advertised(&self) -> Option<&ApiUrl> {
        self.advertised.as_ref()
    }

    /// The endpoint to register in the contract, if this node is behind a gateway.
    pub fn own_endpoint(&self, instance: Address, link_port: u16) -> Option<Endpoint> {
        let Gateway { domain, port } = self.listed.first()?;
        let instance = hex::encode(instance.0);
        Some(Endpoint::Named {
            host: format!("{instance}-{link_port}s.{domain}"),
            port: *port,
        })
    }

    /// Whether no gateway is configured.
    pub fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// Parses an endpoint from the contract. Returns `None` if it must not be dialled.
    pub fn allow(&self, endpoint: &str) -> Option<Endpoint> {
        if let Ok(address) = endpoint.parse::<SocketAddr>() {
            return may_dial(address).then_some(Endpoint::At(address));
        }
        let (host, port) = endpoint.rsplit_once(':')?;
        let (host, port) = (host.to_ascii_lowercase(), port.parse().ok()?);
        let (guest, domain) = host.split_once('.')?;
        let listed = |one: &Gateway| one.domain == domain && one.port == port;
        let allowed = is_guest(guest) && self.listed.iter().any(listed);
        allowed.then_some(Endpoint::Named { host, port })
    }
}

/// Whether this is a unicast address with a non-zero port.
pub fn may_dial(address: SocketAddr) -> bool {
    let ip = address.ip();
    let broadcast = matches!(ip, IpAddr::V4(v4) if v4.is_broadcast());
    !ip.is_unspecified() && !ip.is_multicast() && !broadcast && address.port() != 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_dialled_below_a_listed_gateway_only_at_its_port() {
        let gateways: Gateways = "gw.example, Other.example:8443".parse().expect("two");
        let guest = "ab".repeat(20);
        for allowed in [
            format!("{guest}-6001s.gw.example:443"),
            format!("{}-6001s.GW.example:443", "AB".repeat(20)),
            format!("{guest}-6001s.other.example:8443"),
            "10.0.0.7:6001".to_owned(),
            "[2001:db8::7]:6001".to_owned(),
        ] {
            let found = gateways.allow(&allowed).map(|found| found.to_string());
            assert_eq!(found, Some(allowed.to_ascii_lowercase()));
        }
        for refused in [
            format!("{guest}-6001s.gw.example:8443"),
            format!("{guest}-6001s.gw.example"),
            format!("{guest}-6001.gw.example:443"),
            format!("{guest}-0s.gw.example:443"),
            format!("{guest}.gw.example:443"),
            format!("{guest}-6001s.a.gw.example:443"),
            format!("{guest}-6001s.gw.example.evil.example:443"),
            format!("{guest}-6001sgw.example:443"),
        ] {
            assert_eq!(gateways.allow(&refused), None, "{refused}");
        }
        for refused in [
            "ab12-6001s.gw.example:443",
            "gw.example:443",
            ".gw.example:443",
            "localhost:443",
            "0.0.0.0:6001",
            "224.1.1.1:6001",
            "255.255.255.255:6001",
            "10.0.0.7:0",
            "10.0.0.7",
            "",
        ] {
            assert_eq!(gateways.allow(refused), None, "{refused}");
        }
        let none = Gateways::default();
        assert_eq!(none.allow(&format!("{guest}-6001s.gw.example:443")), None);
        assert!(none.allow("10.0.0.7:6001").is_some());
    }

    #[test]
    fn node_behind_a_gateway_publishes_a_dialable_name() {
        let gateways: Gateways = "gw.example:8443,b.example".parse().expect("two");
        let own = gateways.own_endpoint(Address([0xab; 20]), 6001);
        let own = own.expect("behind one").to_string();
        assert_eq!(own, format!("{}-6001s.gw.example:8443", "ab".repeat(20)));
        assert!(gateways.allow(&own).is_some());
        assert_eq!(
            Gateways::default().own_endpoint(Address([0; 20]), 6001),
            None
        );
    }

    #[test]
    fn invalid_gateway_is_refused() {
        let many = ["a.example"; GATEWAYS_MAX + 1].join(",");
        for refused in [
            "",
            "gateway",
            "10.0.0.1",
            "10.0.0.1:443",
            "https://gw.example",
            "gw.example:0",
            "gw.example:port",
            "gw..example",
            "gw.example,",
            &format!("{}.example", "a".repeat(64)),
            &many,
        ] {
            assert!(refused.parse::<Gateways>().is_err(), "{refused:?}");
        }
    }
}
