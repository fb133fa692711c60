//! TLS connections to the copies of a protected application, through dstack's gateways. Internal to Synod.
//!
//! Guard ends TLS with a certificate from `GetTlsKey`. It proves that the KMS has once verified a guest of this app id.
//! It does not prove that the copy holds the lease, or that its version is still allowed.

mod authority;
pub mod control;
mod server;

pub use authority::ca_file;
pub use server::{Certificate, PortKind};

use crate::certificate::{NoApp, Usage, identify};
use rustls::ClientConfig;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use synod_tls::KeyVerifier;
use synod_wire::{Address, Hash};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

/// The ALPN protocol of a client that only looks for the serving copy. The service never sees such a connection.
pub const PROBE: &[u8] = b"synod-probe";
/// The ALPN protocol of an owner's session, on guard's health port.
pub const SESSION: &[u8] = b"synod-session";
const DIAL_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection to a verified copy of an application.
pub type Stream = tokio_rustls::client::TlsStream<TcpStream>;

/// Whom a client accepts.
#[derive(Clone, PartialEq, Eq)]
pub struct Identity {
    /// The application's id.
    pub app: Address,
    /// SHA-256 of the SubjectPublicKeyInfo of each trusted KMS root.
    pub kms_roots: BTreeSet<Hash>,
}

/// A port behind a gateway.
#[derive(Clone, Copy)]
pub struct Route<'a> {
    /// An instance id selects one CVM. An app id selects the first of its CVMs that accepts the connection.
    pub id: Address,
    /// The port inside the CVM.
    pub port: u16,
    /// `DOMAIN` or `DOMAIN:PORT`.
    pub gateway: &'a str,
}

impl Route<'_> {
    /// The name with which the gateway passes TLS through, and the gateway's port.
    pub fn host_and_port(&self) -> (String, &str) {
        let (domain, port) = self
            .gateway
            .split_once(':')
            .unwrap_or((self.gateway, "443"));
        (
            format!("{}-{}s.{domain}", hex::encode(self.id.0), self.port),
            port,
        )
    }
}

/// Why no connection to the application was made.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Nobody has answered at this address.
    #[error("no answer through {0}: {1}")]
    Unreachable(String, io::Error),
    /// Somebody has answered who is not the application.
    #[error("the certificate at {0} is refused: {1}")]
    Refused(String, String),
}

impl Identity {
    /// Returns a connection on which nothing has been sent, and whose server is the application.
    pub async fn dial(&self, route: Route<'_>, protocol: Option<&[u8]>) -> Result<Stream, Error> {
        let attempt = tokio::time::timeout(DIAL_TIMEOUT, handshake(route, protocol)).await;
        let stream = attempt.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        let stream = stream.map_err(|why| Error::Unreachable(route.gateway.to_owned(), why))?;
        let why = match identify(
            &self.kms_roots,
            chain(&stream),
            Usage::Server,
            UnixTime::now(),
        ) {
            Ok(_) if stream.get_ref().1.alpn_protocol() != protocol => match protocol {
                Some(SESSION) => "its guard is too old for this command".to_owned(),
                _ => "guard does not end TLS on this port".to_owned(),
            },
            Ok(app) if app == self.app => return Ok(stream),
            Ok(app) => format!(
                "it belongs to another application: expected {}, found {app}",
                self.app
            ),
            Err(NoApp::UnknownRoot(root)) => {
                format!("it is from another KMS, whose root is {root}")
            }
            Err(why) => why.to_string(),
        };
        Err(Error::Refused(route.gateway.to_owned(), why))
    }
}

/// The server's own certificate, the app's CA and the KMS's root.
pub fn chain(stream: &Stream) -> &[CertificateDer<'static>] {
    stream.get_ref().1.peer_certificates().unwrap_or_default()
}

/// A value that only the two ends of this connection know (RFC 9266).
pub fn channel_binding<T>(connection: &rustls::ConnectionCommon<T>) -> io::Result<[u8; 32]> {
    // Before TLS 1.3, two connections can be made to share their secret.
    if connection.protocol_version() != Some(rustls::ProtocolVersion::TLSv1_3) {
        return Err(io::Error::other("a session needs TLS 1.3"));
    }
    let exported = connection.export_keying_material([0; 32], b"EXPORTER-Channel-Binding", None);
    exported.map_err(io::Error::other)
}

async fn handshake(route: Route<'_>, protocol: Option<&[u8]>) -> io::Result<Stream> {
    let (host, port) = route.host_and_port();
    // Names below `localhost` are loopback (RFC 6761), but not every resolver knows that.
    let address = if host.ends_with(".localhost") {
        "127.0.0.1"
    } else {
        &host
    };
    let socket = TcpStream::connect(format!("{address}:{port}")).await?;
    socket.set_nodelay(true)?;
    let provider = Arc::new(synod_tls::provider());
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KeyVerifier::new(|_| Ok(()))))
        .with_no_client_auth();
    config.alpn_protocols.extend(protocol.map(<[u8]>::to_vec));
    let name = ServerName::try_from(host).map_err(io::Error::other)?;
    TlsConnector::from(Arc::new(config))
        .connect(name, socket)
        .await
}
