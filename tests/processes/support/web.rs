//! An HTTP server that nodes call, as a webhook receiver or a lying RPC endpoint.

use super::{World, eventually};
use anyhow::{Context, Result, ensure};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use synod_wire::{Token, key};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// An alert is told at once, and a starved machine is slow.
const ALERT_MAX: Duration = Duration::from_secs(60);
/// The same is told once in so many seconds, which both ends round down.
const SAME_EVERY_S: u64 = 59;

/// One HTTP request, answered with the status and body that are made of its own body; its head in small letters, and its body.
pub async fn asked<F: Future<Output = (&'static str, String)>>(
    listener: &TcpListener,
    answer: impl FnOnce(String) -> F,
) -> Result<(String, String)> {
    let (stream, _) = listener.accept().await?;
    answered(stream, answer).await
}

async fn answered<F: Future<Output = (&'static str, String)>>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: impl FnOnce(String) -> F,
) -> Result<(String, String)> {
    let mut text = Vec::new();
    loop {
        ensure!(stream.read_buf(&mut text).await? > 0, "it went away");
        let so_far = String::from_utf8_lossy(&text).into_owned();
        let Some((head, body)) = so_far.split_once("\r\n\r\n") else {
            continue;
        };
        let head = head.to_lowercase();
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        if body.len() < length.context("a length")?.parse::<usize>()? {
            continue;
        }
        let (status, reported) = answer(body.to_owned()).await;
        let length = reported.len();
        let reported = format!(
            "HTTP/1.1 {status}\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{reported}"
        );
        stream.write_all(reported.as_bytes()).await?;
        // it may have hung up: it has its answer
        let _ = stream.shutdown().await;
        return Ok((head, body.to_owned()));
    }
}

/// An `https://` address that takes every alert, with a root of its own.
pub struct Receiver {
    url: String,
    root: PathBuf,
    /// Heads and bodies, in their order.
    taken: Arc<Mutex<Vec<(String, String)>>>,
}

impl Receiver {
    /// The root's certificate is written into this directory.
    pub async fn start(dir: &Path) -> Result<Self> {
        let (tls, certificate) = tls_for("localhost")?;
        let root = dir.join("webhook.pem");
        std::fs::write(&root, certificate)?;
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let url = format!("https://localhost:{}", listener.local_addr()?.port());
        let taken = Arc::<Mutex<Vec<_>>>::default();
        let shelf = Arc::clone(&taken);
        tokio::spawn(async move {
            while let Ok((tcp, _)) = listener.accept().await {
                let (tls, shelf) = (tls.clone(), Arc::clone(&shelf));
                // whoever is killed in the middle of a request has said nothing
                tokio::spawn(async move {
                    let stream = tls.accept(tcp).await?;
                    let thanks = |_| async { ("204 Thanks", String::new()) };
                    let alert = answered(stream, thanks).await?;
                    let mut shelf = shelf.lock().unwrap_or_else(PoisonError::into_inner);
                    shelf.push(alert);
                    anyhow::Ok(())
                });
            }
        });
        Ok(Self { url, root, taken })
    }

    /// For a node that shall tell it.
    pub fn options(&self) -> [String; 4] {
        let root = self.root.display().to_string();
        let (webhook, ca) = ("--webhook".to_owned(), "--webhook-ca".to_owned());
        [webhook, self.url.clone(), ca, root]
    }

    /// The first alert of this kind that this node tells.
    pub async fn hears(&self, world: &World, node: u64, event: &str) -> Result<Value> {
        eventually(ALERT_MAX, event, async || {
            let told = self.told(world, node, event).await?;
            told.into_iter().next().context("nobody has told it")
        })
        .await
        .with_context(|| world.logs())
    }

    /// What this node has told of this kind: each is signed by the session that the contract shows, and nothing is said twice in a minute.
    async fn told(&self, world: &World, node: u64, event: &str) -> Result<Vec<Value>> {
        let view = world.chain.view().await?;
        let session = view.member(Token(node)).context("a member")?.session;
        let taken = self.taken.lock().unwrap_or_else(PoisonError::into_inner);
        let mut told: Vec<Value> = Vec::new();
        for (head, body) in taken.iter() {
            let reported: Value = serde_json::from_str(body)?;
            if reported["token_id"] != node || reported["event"] != event {
                continue;
            }
            let mut lines = head.lines();
            let signature = lines.find_map(|line| line.strip_prefix("synod-signature: 0x"));
            let signature = hex::decode(signature.context("a signature")?)?;
            let signer = key::signer(&key::message_digest(body.as_bytes()), &signature);
            ensure!(signer == Some(session.address()?), "{signer:?}: {reported}");
            // tried again by a node that ended before it had read our thanks
            if told.contains(&reported) {
                continue;
            }
            let time = |reported: &Value| reported["time"].as_u64().unwrap_or_default();
            let before = told.iter().rfind(|told| told["about"] == reported["about"]);
            let twice = before.is_some_and(|before| time(&reported) < time(before) + SAME_EVERY_S);
            ensure!(!twice, "{before:?}, and again {reported}");
            told.push(reported);
        }
        Ok(told)
    }
}

/// Takes TLS off for whoever calls it by this name; its root, as PEM.
pub fn tls_for(name: &str) -> Result<(TlsAcceptor, String)> {
    let root_key = KeyPair::generate()?;
    let mut root = CertificateParams::new(Vec::new())?;
    root.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let root_pem = root.self_signed(&root_key)?.pem();
    let key = KeyPair::generate()?;
    let leaf = CertificateParams::new(vec![name.to_owned()])?;
    let leaf = leaf.signed_by(&key, &Issuer::new(root, root_key))?;
    let key = PrivatePkcs8KeyDer::from(key.serialize_der());
    let provider = Arc::new(synod_tls::provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![leaf.der().clone()], key.into())?;
    Ok((TlsAcceptor::from(Arc::new(config)), root_pem))
}
