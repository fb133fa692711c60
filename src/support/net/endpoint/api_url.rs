//! The URL of a node's HTTP API, as advertised to clients and peers.

use super::may_dial;
use reqwest::Url;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

/// Heartbeats encode the address with a one-byte length.
const URL_LEN_MAX: usize = 255;

/// The origin of an API: `http` or `https`, one host, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ApiUrl(Url);

/// Why a text is not an [`ApiUrl`], worded as what was expected.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
#[non_exhaustive]
pub enum BadUrl {
    #[error("a URL that begins with http:// or https:// and has a valid host and port")]
    Syntax,
    #[error("a URL without a user name or password")]
    Credentials,
    #[error("a URL without a path, query or fragment")]
    Path,
    #[error("an address that a client can connect to, so not 0.0.0.0, [::], multicast or port 0")]
    Unreachable,
    #[error("a URL of at most {URL_LEN_MAX} bytes")]
    TooLong,
}

impl FromStr for ApiUrl {
    type Err = BadUrl;

    fn from_str(text: &str) -> Result<Self, BadUrl> {
        let url = Url::parse(text).map_err(|_| BadUrl::Syntax)?;
        if !["http", "https"].contains(&url.scheme()) {
            return Err(BadUrl::Syntax);
        }
        if !url.username().is_empty() || url.password().is_some() {
            return Err(BadUrl::Credentials);
        }
        if url.path() != "/" || url.query().is_some() || url.fragment().is_some() {
            return Err(BadUrl::Path);
        }
        if url.port() == Some(0) || socket_address(&url).is_some_and(|address| !may_dial(address)) {
            return Err(BadUrl::Unreachable);
        }
        let url = Self(url);
        match url.origin().len() <= URL_LEN_MAX {
            true => Ok(url),
            false => Err(BadUrl::TooLong),
        }
    }
}

impl ApiUrl {
    /// In lower case, without a default port or a trailing slash.
    pub fn origin(&self) -> String {
        self.0.origin().ascii_serialization()
    }

    /// The host, unless it is an IP address.
    pub fn domain(&self) -> Option<&str> {
        self.0.domain()
    }
}

/// None if the host is a name.
pub fn socket_address(url: &Url) -> Option<SocketAddr> {
    let ip: IpAddr = url.host_str()?.trim_matches(['[', ']']).parse().ok()?;
    let port = url.port_or_known_default()?;
    Some(SocketAddr::new(ip.to_canonical(), port))
}
