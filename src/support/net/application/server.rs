//! Guard's side of a TLS connection.

use super::{PROBE, SESSION};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::server::{Acceptor, NoServerSessionStorage};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// What is behind a port on which guard ends TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PortKind {
    /// A service. The port is closed on a standby, so it may answer a probe.
    Service,
    /// Guard's own server.
    Health,
}

impl PortKind {
    /// The ALPN protocols that guard confirms. libpq insists on its own. A service may not speak HTTP/2.
    fn protocols(self) -> &'static [&'static [u8]] {
        match self {
            Self::Service => &[PROBE, b"postgresql", b"http/1.1"],
            Self::Health => &[SESSION, b"http/1.1"],
        }
    }
}

/// The application's certificate with its key.
pub struct Certificate(ServerConfig);

impl Certificate {
    /// Both are DER, and the key is PKCS#8.
    pub fn new(chain: &[Vec<u8>], key: &[u8]) -> Result<Self, rustls::Error> {
        let provider = Arc::new(synod_tls::server_provider());
        let chain = chain.iter().cloned().map(Into::into).collect();
        let mut config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(chain, PrivatePkcs8KeyDer::from(key.to_vec()).into())?;
        (config.session_storage, config.send_tls13_tickets) =
            (Arc::new(NoServerSessionStorage {}), 0);
        Ok(Self(config))
    }

    /// Completes the handshake. It returns `None` for a client that has only looked for the serving copy.
    pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
        &self,
        socket: S,
        port: u16,
        kind: PortKind,
    ) -> io::Result<Option<TlsStream<S>>> {
        let handshake = async {
            let start = LazyConfigAcceptor::new(Acceptor::default(), socket).await?;
            if named_port(start.client_hello().server_name()).is_some_and(|it| it != port) {
                return Err(io::Error::other("the client has asked for another port"));
            }
            // With a fixed list, rustls would refuse a client that offers only other protocols.
            let mut config = self.0.clone();
            let offered = start
                .client_hello()
                .alpn()
                .into_iter()
                .flatten()
                .find(|it| kind.protocols().contains(it));
            config.alpn_protocols.extend(offered.map(<[u8]>::to_vec));
            start.into_stream(Arc::new(config)).await
        };
        let stream = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await??;
        Ok((stream.get_ref().1.alpn_protocol() != Some(PROBE)).then_some(stream))
    }
}

/// The port in a name `ID-PORTs.GATEWAY`. All ports have one certificate, so a gateway could otherwise swap them.
fn named_port(name: Option<&str>) -> Option<u16> {
    name?
        .split('.')
        .next()?
        .strip_suffix('s')?
        .rsplit_once('-')?
        .1
        .parse()
        .ok()
}
