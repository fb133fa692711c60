//! Guard's side of a TLS connection.

use super::PROBE;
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
/// The ALPN protocols that guard confirms. libpq insists on its own. A service may not speak HTTP/2.
const PROTOCOLS: [&[u8]; 3] = [PROBE, b"postgresql", b"http/1.1"];

/// Only a port that is closed on a standby may answer a probe.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Probes {
    /// The port confirms the probe protocol.
    Answer,
    /// The port does not know that protocol.
    Ignore,
}

/// The application's certificate with its key.
pub struct Certificate(ServerConfig);

impl Certificate {
    /// Both are DER, and the key is PKCS#8.
    pub fn new(chain: &[Vec<u8>], key: &[u8]) -> Result<Self, rustls::Error> {
        let provider = Arc::new(rustls::crypto::ring::default_provider());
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
        probes: Probes,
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
                .find(|it| PROTOCOLS.contains(it) && (*it != PROBE || probes == Probes::Answer));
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
