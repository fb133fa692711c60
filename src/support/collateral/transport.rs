//! An HTTP GET on a new connection, over a Unix socket, TCP or TLS, with limits on time and size.
//!
//! It does not retry, follow redirects, use a proxy or read the environment. TLS is verified against the public roots
//! (`webpki-roots`). Collateral is signed, so TLS only hides which platforms are requested and keeps an attacker on the
//! path from substituting useless responses.

use crate::{CollateralError, Server, facts::printable};
use reqwest::header::{CONTENT_ENCODING, HeaderMap};
use reqwest::{Client, Response, StatusCode, redirect};
use rustls::{ClientConfig, RootCertStore};
use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

/// The size limit of a response body. Real ones have at most about 10 KB.
pub(crate) const ANSWER_MAX: usize = 256 * 1024;
/// Time limit of one GET, from connecting to the last byte.
const GET_MAX: Duration = Duration::from_secs(10);

/// A complete response with status 200.
#[derive(Debug)]
pub(crate) struct Answer {
    pub headers: HeaderMap,
    pub body: Vec<u8>,
}

enum Way {
    Unix(PathBuf),
    Http(Server),
}

pub(crate) struct Transport {
    way: Way,
    tls: ClientConfig,
    limit: Duration,
}

impl Transport {
    pub(crate) fn unix(path: &Path) -> Self {
        Self::new(Way::Unix(path.to_owned()), RootCertStore::empty())
    }

    /// For HTTPS, the server's certificate must chain to a public root.
    pub(crate) fn to(server: &Server) -> Self {
        let public = RootCertStore::from_iter(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        Self::new(Way::Http(server.clone()), public)
    }

    fn new(way: Way, roots: RootCertStore) -> Self {
        Self {
            way,
            tls: tls(roots),
            limit: GET_MAX,
        }
    }

    #[cfg(test)]
    pub(crate) fn within(self, limit: Duration) -> Self {
        Self { limit, ..self }
    }

    /// The server's host, or `None` for a Unix socket.
    pub(crate) fn host(&self) -> Option<&str> {
        match &self.way {
            Way::Unix(_) => None,
            Way::Http(server) => Some(&server.host),
        }
    }

    /// The base URL, for messages.
    pub(crate) fn name(&self) -> String {
        match &self.way {
            Way::Unix(path) => format!("unix:{}", path.display()),
            Way::Http(server) => server.to_string(),
        }
    }

    /// Any status other than 200 is an error.
    pub(crate) async fn get(&self, path: &str) -> Result<Answer, CollateralError> {
        match tokio::time::timeout(self.limit, self.exchange(path)).await {
            Ok(result) => result,
            Err(_) => Err(CollateralError::TimedOut {
                from: format!("{}{path}", self.name()),
                after: self.limit,
            }),
        }
    }

    async fn exchange(&self, path: &str) -> Result<Answer, CollateralError> {
        let from = || format!("{}{path}", self.name());
        let unreachable = |error: reqwest::Error| CollateralError::Unreachable {
            from: from(),
            cause: chain(&error.without_url()),
        };
        let mut response = self.send(path).await.map_err(unreachable)?;
        if response.status() != StatusCode::OK {
            return Err(status(&from(), response.status()));
        }
        if let Some(coding) = response.headers().get(CONTENT_ENCODING) {
            let found = String::from_utf8_lossy(coding.as_bytes());
            return Err(malformed(
                &from(),
                "a response without content-encoding",
                &found,
            ));
        }
        let (headers, mut body) = (response.headers().clone(), Vec::new());
        while let Some(chunk) = response.chunk().await.map_err(unreachable)? {
            if body.len() + chunk.len() > ANSWER_MAX {
                return Err(CollateralError::TooLarge {
                    from: from(),
                    limit: ANSWER_MAX,
                });
            }
            body.extend_from_slice(&chunk);
        }
        Ok(Answer { headers, body })
    }

    async fn send(&self, path: &str) -> reqwest::Result<Response> {
        let client = Client::builder()
            .no_proxy()
            .redirect(redirect::Policy::none())
            .user_agent(concat!("synod/", env!("CARGO_PKG_VERSION")))
            .tls_backend_preconfigured(self.tls.clone());
        let (client, url) = match &self.way {
            Way::Unix(socket) => (
                client.unix_socket(socket.clone()),
                format!("http://localhost{path}"),
            ),
            Way::Http(server) => (client, format!("{server}{path}")),
        };
        client.build()?.get(url).send().await
    }
}

fn tls(roots: RootCertStore) -> ClientConfig {
    let provider = Arc::new(synod_tls::provider());
    ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .expect("ring speaks TLS 1.2 and 1.3")
        .with_root_certificates(roots)
        .with_no_client_auth()
}

fn status(from: &str, status: StatusCode) -> CollateralError {
    CollateralError::Status {
        from: from.to_owned(),
        status: status.as_u16(),
        note: match status.as_u16() {
            300..400 => ", a redirect. Redirects are not followed; pass the URL that it points to",
            404 => ", not found. Check that the server is a PCCS and knows this platform",
            429 => ", too many requests",
            _ => "",
        },
    }
}

pub(crate) fn malformed(from: &str, expected: &str, found: &str) -> CollateralError {
    CollateralError::Malformed {
        from: from.to_owned(),
        expected: expected.to_owned(),
        found: printable(found),
    }
}

/// Formats an error with all its causes, because the outermost message says little.
fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let reported = cause.to_string();
        if !text.contains(&reported) {
            text.push_str(": ");
            text.push_str(&reported);
        }
        source = cause.source();
    }
    text.chars().filter(|c| !c.is_control()).take(400).collect()
}

#[cfg(test)]
mod tests;
