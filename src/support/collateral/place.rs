//! Parses the configured location of collateral, so that a malformed one fails at startup and not at the first peer.

use std::{fmt, path::PathBuf, str::FromStr};

/// The size of Linux's `sun_path`, including the terminating NUL.
const SOCKET_PATH_MAX: usize = 108;
/// Longest address of a server.
const ADDRESS_MAX: usize = 1024;

/// The location of collateral.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// A file in the JSON form, or a directory with one for each platform: `<fmspc>-<platform|processor>.json`.
    File(PathBuf),
    /// A Unix socket that serves the PCCS API, as the simulator's guest agents do.
    Unix(PathBuf),
    /// A PCCS, or Intel's PCS.
    Http(Server),
}

/// A server's address: `http` or `https`, host, port, the path before `/sgx/…` and `/tdx/…`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    pub(crate) tls: bool,
    /// An IPv6 address is stored without brackets.
    pub(crate) host: String,
    pub(crate) port: u16,
    /// Empty, or starts with a slash and ends without one.
    pub(crate) prefix: String,
}

/// The text is not a valid location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{found:?} is not a valid collateral source; write {expected}")]
pub struct PlaceRefused {
    /// The expected form.
    pub expected: &'static str,
    /// The input, truncated.
    pub found: String,
}

impl FromStr for Place {
    type Err = PlaceRefused;

    fn from_str(text: &str) -> Result<Self, PlaceRefused> {
        let text = synod_input::value(text);
        let refused = |expected| {
            Err(PlaceRefused {
                expected,
                found: text.chars().take(ADDRESS_MAX).collect(),
            })
        };
        if text.is_empty() || text.contains('\0') {
            return refused("a path, unix:PATH, http://… or https://…");
        }
        if let Some(path) = text.strip_prefix("unix:") {
            return match path.len() {
                0 => refused("unix: and the path of a socket"),
                SOCKET_PATH_MAX.. => refused("a socket path shorter than 108 bytes"),
                _ => Ok(Self::Unix(path.into())),
            };
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return Ok(Self::File(text.into()));
        };
        let tls = match synod_input::word(scheme).as_str() {
            "http" => false,
            "https" => true,
            _ => return refused("http:// or https:// as the scheme"),
        };
        server(tls, rest).map_or_else(refused, |server| Ok(Self::Http(server)))
    }
}

fn server(tls: bool, rest: &str) -> Result<Server, &'static str> {
    if rest.len() > ADDRESS_MAX {
        return Err("an address of at most 1,024 bytes");
    }
    if !rest.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err("an address of printable ASCII characters");
    }
    if rest.contains(['?', '#', '@']) {
        return Err("an address without user, query or fragment");
    }
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let (host, port) = host_and_port(authority)?;
    let path = path.trim_end_matches('/');
    let path = ["sgx/certification/v4", "tdx/certification/v4"]
        .iter()
        .find_map(|known| path.strip_suffix(known))
        .unwrap_or(path)
        .trim_end_matches('/');
    let prefix = match path {
        "" => String::new(),
        path => format!("/{path}"),
    };
    if prefix.parse::<hyper::Uri>().is_err() && !prefix.is_empty() {
        return Err("a valid URL path");
    }
    Ok(Server {
        tls,
        host,
        port: port.unwrap_or(if tls { 443 } else { 80 }),
        prefix,
    })
}

fn host_and_port(authority: &str) -> Result<(String, Option<u16>), &'static str> {
    let (host, port) = match authority.strip_prefix('[') {
        Some(rest) => {
            let (host, after) = rest
                .split_once(']')
                .ok_or("an IPv6 address between brackets")?;
            if host.parse::<std::net::Ipv6Addr>().is_err() {
                return Err("an IPv6 address between brackets");
            }
            let port = match after {
                "" => None,
                after => Some(after.strip_prefix(':').ok_or("a port after ]:")?),
            };
            (host, port)
        }
        None => {
            let (host, port) = match authority.split_once(':') {
                None => (authority, None),
                Some((host, port)) => (host, Some(port)),
            };
            let sound = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_');
            if host.is_empty() || !host.bytes().all(sound) {
                return Err("a host name or address after ://");
            }
            (host, port)
        }
    };
    let port = port.map(|text| match text.parse::<u16>() {
        Ok(port) if port > 0 && text.bytes().all(|b| b.is_ascii_digit()) => Ok(port),
        _ => Err("a port from 1 to 65535"),
    });
    Ok((host.to_ascii_lowercase(), port.transpose()?))
}

impl Server {
    /// A well-known host, reached by HTTPS on port 443.
    pub(crate) fn public(host: &str) -> Self {
        Self {
            tls: true,
            host: host.to_owned(),
            port: 443,
            prefix: String::new(),
        }
    }

    /// The host and port as in a URL.
    pub(crate) fn authority(&self) -> String {
        let usual = if self.tls { 443 } else { 80 };
        let host = match self.host.contains(':') {
            true => format!("[{}]", self.host),
            false => self.host.clone(),
        };
        match self.port == usual {
            true => host,
            false => format!("{host}:{}", self.port),
        }
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.tls { "https" } else { "http" };
        write!(f, "{scheme}://{}{}", self.authority(), self.prefix)
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => write!(f, "{}", path.display()),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
            Self::Http(server) => write!(f, "{server}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn location_is_normalized_and_round_trips() {
        for (text, shown) in [
            ("collateral.json", "collateral.json"),
            ("unix:/var/run/dstack.sock", "unix:/var/run/dstack.sock"),
            ("http://localhost", "http://localhost"),
            (" 'HTTP://localhost' ", "http://localhost"),
            ("http://localhost:80/", "http://localhost"),
            ("https://PCCS.example:8081/", "https://pccs.example:8081"),
            ("https://[::1]:8081/a/b//", "https://[::1]:8081/a/b"),
            (
                "https://api.trustedservices.intel.com/sgx/certification/v4/",
                "https://api.trustedservices.intel.com",
            ),
            ("http://h/pre/tdx/certification/v4", "http://h/pre"),
        ] {
            assert_eq!(text.parse::<Place>().unwrap().to_string(), shown);
            assert_eq!(shown.parse::<Place>().unwrap().to_string(), shown);
        }
    }

    #[test]
    fn invalid_location_is_refused_with_the_expected_form() {
        let long_socket = format!("unix:/{}", "s".repeat(107));
        let long_address = format!("http://{}", "h".repeat(1025));
        for (text, expected) in [
            ("", "a path"),
            ("a\0b", "a path"),
            ("unix:", "path of a socket"),
            (&long_socket, "108"),
            (&long_address, "1,024"),
            ("ftp://host/", "http:// or https://"),
            ("http://", "a host name"),
            ("http:///path", "a host name"),
            ("http://ho st/", "printable"),
            ("http://host:0", "a port"),
            ("http://host:65536", "a port"),
            ("http://host:+80", "a port"),
            ("http://host:", "a port"),
            ("http://user:secret@host/", "without user"),
            ("http://host/?a=b", "query"),
            ("http://host/#a", "fragment"),
            ("http://[::1", "IPv6"),
            ("http://[zz]", "IPv6"),
            ("http://[::1]80", "]:"),
            ("http://host/\"<>\"", "URL path"),
        ] {
            let why = text.parse::<Place>().unwrap_err();
            assert!(why.expected.contains(expected), "{text:?}: {why}");
        }
    }
}
