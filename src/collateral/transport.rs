//! An HTTP GET on a new connection, over a Unix socket, TCP or TLS, with limits on time and size.
//!
//! It does not retry, follow redirects, use a proxy or read the environment. TLS is verified against the public roots
//! (`webpki-roots`). Collateral is signed, so TLS only hides which platforms are requested and keeps an attacker on the
//! path from substituting useless responses.

use crate::{CollateralError, Server, facts::printable};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{
    Request, StatusCode,
    body::Bytes,
    client::conn::http1,
    header::{CONNECTION, CONTENT_ENCODING, HOST, HeaderMap, USER_AGENT},
};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, RootCertStore, pki_types::ServerName};
use std::{
    error::Error,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpStream, UnixStream},
    task::JoinSet,
};
use tokio_rustls::TlsConnector;

/// The size limit of a response body. Real ones have at most about 10 KB.
pub(crate) const ANSWER_MAX: usize = 256 * 1024;
/// The size limit of the response headers, which carry the certificate chain.
const HEAD_MAX: usize = 64 * 1024;
/// Time limit of one GET, from connecting to the last byte.
const GET_MAX: Duration = Duration::from_secs(10);

/// A complete response with status 200.
#[derive(Debug)]
pub(crate) struct Answer {
    pub headers: HeaderMap,
    pub body: Bytes,
}

enum Way {
    Unix(PathBuf),
    Tcp(Server),
    Tls(Server, Arc<ClientConfig>),
}

pub(crate) struct Transport {
    way: Way,
    limit: Duration,
}

trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

impl Transport {
    pub(crate) fn unix(path: &Path) -> Self {
        Self {
            way: Way::Unix(path.to_owned()),
            limit: GET_MAX,
        }
    }

    /// For HTTPS, the server's certificate must chain to a public root.
    pub(crate) fn to(server: &Server) -> Self {
        let public = || RootCertStore::from_iter(webpki_roots::TLS_SERVER_ROOTS.iter().cloned());
        Self::trusting(server, public)
    }

    fn trusting(server: &Server, roots: impl FnOnce() -> RootCertStore) -> Self {
        let way = match server.tls {
            true => Way::Tls(server.clone(), Arc::new(tls(roots()))),
            false => Way::Tcp(server.clone()),
        };
        Self {
            way,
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
            Way::Tcp(server) | Way::Tls(server, _) => Some(&server.host),
        }
    }

    /// The base URL, for messages.
    pub(crate) fn name(&self) -> String {
        match &self.way {
            Way::Unix(path) => format!("unix:{}", path.display()),
            Way::Tcp(server) | Way::Tls(server, _) => server.to_string(),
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
        let unreachable = |error: &dyn Error| CollateralError::Unreachable {
            from: from(),
            cause: chain(error),
        };
        let stream = self.connect().await.map_err(|why| unreachable(&why))?;
        let (mut sender, connection) = http1::Builder::new()
            .max_buf_size(HEAD_MAX)
            .handshake::<_, Empty<Bytes>>(TokioIo::new(stream))
            .await
            .map_err(|why| unreachable(&why))?;
        // Dropping the set aborts the connection's task when this call ends.
        let mut tasks = JoinSet::new();
        tasks.spawn(connection);
        let (prefix, host) = match &self.way {
            Way::Unix(_) => ("", "localhost".to_owned()),
            Way::Tcp(server) | Way::Tls(server, _) => (&*server.prefix, server.authority()),
        };
        let request = Request::get(format!("{prefix}{path}"))
            .header(HOST, host)
            .header(USER_AGENT, concat!("synod/", env!("CARGO_PKG_VERSION")))
            .header(CONNECTION, "close")
            .body(Empty::new())
            .map_err(|why| unreachable(&why))?;
        let response = match sender.send_request(request).await {
            Ok(response) => response,
            Err(why) if why.is_parse() || why.is_parse_too_large() => {
                return Err(malformed(&from(), "HTTP/1.1", &chain(&why)));
            }
            Err(why) => return Err(unreachable(&why)),
        };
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
        let (head, body) = response.into_parts();
        let body = Limited::new(body, ANSWER_MAX).collect().await;
        let body = body.map_err(|why| match why.downcast::<hyper::Error>() {
            Ok(why) => unreachable(&*why),
            Err(_) => CollateralError::TooLarge {
                from: from(),
                limit: ANSWER_MAX,
            },
        })?;
        Ok(Answer {
            headers: head.headers,
            body: body.to_bytes(),
        })
    }

    async fn connect(&self) -> std::io::Result<Box<dyn Stream>> {
        match &self.way {
            Way::Unix(path) => Ok(Box::new(UnixStream::connect(path).await?)),
            Way::Tcp(server) => Ok(Box::new(tcp(server).await?)),
            Way::Tls(server, config) => {
                let name = ServerName::try_from(server.host.clone())
                    .map_err(|why| std::io::Error::new(std::io::ErrorKind::InvalidInput, why))?;
                let stream = tcp(server).await?;
                let connector = TlsConnector::from(config.clone());
                Ok(Box::new(connector.connect(name, stream).await?))
            }
        }
    }
}

async fn tcp(server: &Server) -> std::io::Result<TcpStream> {
    TcpStream::connect((server.host.as_str(), server.port)).await
}

fn tls(roots: RootCertStore) -> ClientConfig {
    let provider = Arc::new(rustls::crypto::ring::default_provider());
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
        let said = cause.to_string();
        if !text.contains(&said) {
            text.push_str(": ");
            text.push_str(&said);
        }
        source = cause.source();
    }
    text.chars().filter(|c| !c.is_control()).take(400).collect()
}

#[cfg(test)]
mod tests;
