//! A gRPC connection to etcd. Its JSON gateway may be switched off, and accepts no user from a client certificate.

use anyhow::{Context, anyhow, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use http_body_util::{BodyExt as _, Full};
use hyper::body::Incoming;
use hyper::client::conn::http2::{self, SendRequest};
use hyper::{HeaderMap, Request};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, pem::PemObject as _};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};
use std::sync::Arc;
use std::time::Duration;
use synod_api::client::Url;
use synod_command::files::read_pem;
use synod_command::parse::with_scheme;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::{Code, Status};
use zeroize::Zeroizing;

/// etcd may be silent for this long.
const TIMEOUT: Duration = Duration::from_secs(30);
/// A message starts with a compression flag and its length.
const PREFIX_LEN: usize = 5;

/// The etcd member to copy from, as the user typed it.
#[derive(Clone, Copy)]
pub struct Etcd<'a> {
    /// `HOST:PORT` or a URL.
    pub address: &'a str,
    /// A PEM file with the only trusted certificates.
    pub ca: Option<&'a str>,
    /// PEM files with a client certificate and its private key.
    pub cert_and_key: Option<(&'a str, &'a str)>,
    /// The password may be `file:PATH`.
    pub user_and_password: Option<(&'a str, &'a str)>,
}

pub(super) struct Endpoint {
    pub url: Url,
    tls: Option<TlsConnector>,
}

impl Endpoint {
    pub(crate) fn new(from: Etcd<'_>) -> anyhow::Result<Self> {
        let address = synod_input::value(from.address);
        let wants_tls = from.ca.is_some() || from.cert_and_key.is_some();
        let url = Url::parse(&with_scheme(
            address,
            if wants_tls { "https" } else { "http" },
        ))
        .ok();
        let url = url
            .filter(|it| ["http", "https"].contains(&it.scheme()) && !address.contains([',', '@']));
        let url = url.context(
            "--from takes the address of one member, such as localhost:2379 or https://etcd1:2379",
        )?;
        let has_tls = url.scheme() == "https";
        ensure!(
            has_tls || !wants_tls,
            "--from-ca and --from-cert need an https:// address in --from"
        );
        Ok(Self {
            url,
            tls: has_tls.then(|| connector(from)).transpose()?,
        })
    }

    pub(crate) async fn connect(&self) -> Result<Channel, Status> {
        let host = self
            .url
            .host_str()
            .unwrap_or_default()
            .trim_matches(['[', ']']);
        let sender = timed(async {
            let stream =
                TcpStream::connect((host, self.url.port_or_known_default().unwrap_or_default()))
                    .await?;
            stream.set_nodelay(true)?;
            match &self.tls {
                Some(tls) => {
                    handshake(
                        tls.connect(ServerName::try_from(host.to_owned())?, stream)
                            .await?,
                    )
                    .await
                }
                None => handshake(stream).await,
            }
        });
        Ok(Channel {
            sender: sender.await?,
            origin: self.url.origin().ascii_serialization(),
            token: None,
        })
    }
}

fn connector(from: Etcd<'_>) -> anyhow::Result<TlsConnector> {
    let mut roots = RootCertStore::empty();
    match from.ca {
        Some(path) => certificates(path)?
            .into_iter()
            .try_for_each(|it| roots.add(it))
            .context("--from-ca")?,
        None => roots.extend(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
    }
    let tls = ClientConfig::builder_with_provider(Arc::new(synod_tls::provider()));
    let tls = tls
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    let mut tls = match from.cert_and_key {
        Some((chain, key)) => {
            let der = PrivateKeyDer::from_pem_slice(Zeroizing::new(read_pem(key)?).as_bytes());
            let der = der.map_err(|_| anyhow!("{key} contains no unencrypted PEM private key"))?;
            let signer = rustls::crypto::ring::sign::any_supported_type(&der);
            let own = CertifiedKey::new(
                certificates(chain)?,
                signer.context("cannot use --from-key")?,
            );
            // rustls cannot read a certificate of X.509 version 1, but can present it, and etcd accepts it.
            ensure!(
                own.keys_match() != Err(InconsistentKeys::KeyMismatch.into()),
                "--from-key is not the key of --from-cert"
            );
            tls.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)))
        }
        None => tls.with_no_client_auth(),
    };
    tls.alpn_protocols = vec![b"h2".to_vec()];
    Ok(Arc::new(tls).into())
}

fn certificates(path: &str) -> anyhow::Result<Vec<CertificateDer<'static>>> {
    let all: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(read_pem(path)?.as_bytes()).collect();
    all.ok()
        .filter(|it| !it.is_empty())
        .with_context(|| format!("{path} contains no valid PEM certificate"))
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> anyhow::Result<SendRequest<Full<Bytes>>> {
    let (sender, connection) = http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

/// Reports a failed or silent connection as `Unavailable`.
async fn timed<T>(work: impl Future<Output = anyhow::Result<T>>) -> Result<T, Status> {
    let result = tokio::time::timeout(TIMEOUT, work)
        .await
        .context("no response")
        .flatten();
    result.map_err(|why| Status::unavailable(format!("{why:#}")))
}

fn check_status(headers: &HeaderMap) -> Result<(), Status> {
    Status::from_header_map(headers)
        .filter(|it| it.code() != Code::Ok)
        .map_or(Ok(()), Err)
}

#[derive(Clone)]
pub(super) struct Channel {
    sender: SendRequest<Full<Bytes>>,
    origin: String,
    pub token: Option<String>,
}

impl Channel {
    /// Reads the response to its end, because servers limit the rate of cancelled streams.
    pub(crate) async fn call<T: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<T, Status> {
        let mut responses = self.open(method, request).await?;
        let response = responses.next().await?;
        while responses.fill().await? {}
        Ok(response)
    }

    pub(crate) async fn open(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<Responses, Status> {
        let response = timed(async {
            let len = u32::try_from(request.encoded_len())?.to_be_bytes();
            let body = [&[0], &len[..], &request.encode_to_vec()].concat();
            let mut head = Request::post(format!("{}/etcdserverpb.{method}", self.origin))
                .header("content-type", "application/grpc")
                .header("te", "trailers");
            if let Some(token) = &self.token {
                head = head.header("token", token);
            }
            let response = self.sender.send_request(head.body(body.into())?).await?;
            ensure!(
                response.status().is_success(),
                "HTTP status {}",
                response.status()
            );
            Ok(response)
        });
        let (head, body) = response.await?.into_parts();
        check_status(&head.headers)?;
        Ok(Responses {
            body,
            buffer: BytesMut::new(),
        })
    }
}

pub(super) struct Responses {
    body: Incoming,
    buffer: BytesMut,
}

impl Responses {
    pub(crate) async fn next<T: Message + Default>(&mut self) -> Result<T, Status> {
        loop {
            if let Some([_, len @ ..]) = self.buffer.first_chunk::<PREFIX_LEN>()
                && let len = u32::from_be_bytes(*len) as usize
                && self.buffer.len() >= PREFIX_LEN + len
            {
                self.buffer.advance(PREFIX_LEN);
                return T::decode(self.buffer.split_to(len).freeze())
                    .map_err(|why| Status::internal(why.to_string()));
            }
            if !self.fill().await? {
                return Err(Status::unavailable("the response ended early"));
            }
        }
    }

    /// Returns `false` at the end of the body.
    async fn fill(&mut self) -> Result<bool, Status> {
        let Some(frame) = timed(async { Ok(self.body.frame().await.transpose()?) }).await? else {
            return Ok(false);
        };
        frame.trailers_ref().map_or(Ok(()), check_status)?;
        self.buffer
            .extend_from_slice(&frame.into_data().unwrap_or_default());
        Ok(true)
    }
}
