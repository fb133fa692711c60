//! A stand-in for dstack's gateway: one address for all guests, routed by the TLS server name
//! `<instance id>-<port>[s].<domain>`. With `s` it passes the connection through. Without `s` it terminates TLS and
//! forwards plain TCP. It also serves DNS for its domain (A records over TCP, RFC 7766).
//!
//! A guest is on the host that [`Gateway::route`] gave its instance. Otherwise the default ports decide: 6000 + N and
//! 8080 + N are on host N of the [`Lan`].

use super::lan::{Lan, parse};
use super::web::tls_for;
use anyhow::{Context, Result, ensure};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::Acceptor;
use rustls::{ClientConfig, RootCertStore};
use serde_json::Value;
use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// Below it are the guests.
pub const DOMAIN: &str = "gateway.test";
/// A client says its name at once.
const NAME_WITHIN: Duration = Duration::from_secs(10);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Gateway {
    host: u8,
    address: Ipv4Addr,
    /// The root of its wildcard certificate, as PEM.
    pub root: String,
    /// The CA that [`Gateway::request`] trusts instead for passthrough names.
    pub guest_root: String,
    shared: Arc<Shared>,
}

struct Shared {
    tls: TlsAcceptor,
    /// Connections by server name.
    asked: Mutex<BTreeMap<String, u64>>,
    /// Hosts by instance id.
    routes: Mutex<BTreeMap<String, u8>>,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Gateway {
    /// On this host of the LAN, until its network ends.
    pub fn start(lan: &Lan, host: u8) -> Result<Self> {
        let address: Ipv4Addr = lan.address(host).parse()?;
        let (tls, root) = tls_for(&format!("*.{DOMAIN}"))?;
        let shared = Arc::new(Shared {
            tls,
            asked: Mutex::default(),
            routes: Mutex::default(),
        });
        let serving = Arc::clone(&shared);
        lan.within(host, move || {
            let names = TcpListener::bind((address, 53))?;
            let tls = TcpListener::bind((address, 443))?;
            std::thread::spawn(move || {
                for client in names.incoming().flatten() {
                    std::thread::spawn(move || answer(client, address));
                }
            });
            std::thread::spawn(move || {
                for client in tls.incoming().flatten() {
                    let shared = Arc::clone(&serving);
                    std::thread::spawn(move || pass(client, &shared));
                }
            });
            Ok(())
        })?;
        Ok(Self {
            host,
            address,
            root,
            guest_root: String::new(),
            shared,
        })
    }

    /// Sends all ports of an instance (`instance_id` in `/status`) to this host of the LAN.
    pub fn route(&self, instance: &str, host: u8) {
        lock(&self.shared.routes).insert(instance.to_owned(), host);
    }

    /// A `resolv.conf` that asks this gateway, by TCP.
    pub fn resolver(&self, dir: &Path) -> Result<PathBuf> {
        let path = dir.join("resolv.conf");
        std::fs::write(
            &path,
            format!("nameserver {}\noptions use-vc\n", self.address),
        )?;
        Ok(path)
    }

    /// Connections that named this guest.
    pub fn asked(&self, name: &str) -> u64 {
        lock(&self.shared.asked)
            .get(name)
            .copied()
            .unwrap_or_default()
    }

    /// One request to `https://<instance id>-<port>.<domain>/path` by a client that trusts the gateway's certificate.
    /// Returns the status and the body.
    pub async fn request(
        &self,
        lan: &Lan,
        method: &str,
        url: &str,
        bearer: Option<&str>,
        body: Option<&Value>,
    ) -> Result<(u16, Value)> {
        let rest = url
            .strip_prefix("https://")
            .with_context(|| format!("{url} is not an https:// URL"))?;
        let (name, path) = rest.split_once('/').unwrap_or((rest, ""));
        let body = body.map(Value::to_string).unwrap_or_default();
        let authorization = bearer.map(|token| format!("Authorization: Bearer {token}\r\n"));
        // HTTP/1.0, so that the response ends with the connection
        let request = format!(
            "{method} /{path} HTTP/1.0\r\nHost: {name}\r\n{}Content-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            authorization.unwrap_or_default(),
            body.len()
        );
        let address = self.address;
        let tcp = lan.within(self.host, move || Ok(TcpStream::connect((address, 443))?))?;
        let exchange = async {
            let connector = self.connector(name)?;
            let name = ServerName::try_from(name.to_owned())?;
            let mut tls = connector.connect(name, asynchronous(tcp)?).await?;
            tls.write_all(request.as_bytes()).await?;
            tls.flush().await?;
            let mut response = Vec::new();
            tls.read_to_end(&mut response).await?;
            parse(&response)
        };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, exchange).await;
        response
            .unwrap_or_else(|late| Err(late.into()))
            .with_context(|| format!("{method} {url}"))
    }

    fn connector(&self, name: &str) -> Result<TlsConnector> {
        let root = match name.ends_with(&format!("s.{DOMAIN}")) {
            true => &self.guest_root,
            false => &self.root,
        };
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(root.as_bytes())?)?;
        let provider = Arc::new(synod_tls::provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_no_client_auth();
        Ok(Arc::new(config).into())
    }
}

/// Both directions, until either side ends. Errors end the connection, as a gateway's do.
fn pass(client: TcpStream, shared: &Shared) -> Result<()> {
    let name = server_name(&client)?;
    *lock(&shared.asked).entry(name.clone()).or_default() += 1;
    let (guest, domain) = name.split_once('.').context("no domain")?;
    ensure!(domain == DOMAIN, "{domain} is not ours");
    let (instance, service) = guest.rsplit_once('-').context("no port")?;
    let port: u16 = service.strip_suffix('s').unwrap_or(service).parse()?;
    let by_port = || u8::try_from(port.checked_sub(8_080).or(port.checked_sub(6_000))?).ok();
    let routed = lock(&shared.routes).get(instance).copied();
    let host = routed.or_else(by_port).context("no guest")?;
    let server = TcpStream::connect(format!("10.77.0.{host}:{port}"))?;
    if !service.ends_with('s') {
        return terminate(client, server, &shared.tls);
    }
    let (back, forth) = (server.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || copy(back, forth));
    copy(client, server);
    Ok(())
}

fn terminate(client: TcpStream, server: TcpStream, tls: &TlsAcceptor) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_io()
        .build()?;
    runtime.block_on(async {
        let mut client = tls.accept(asynchronous(client)?).await?;
        tokio::io::copy_bidirectional(&mut client, &mut asynchronous(server)?).await?;
        Ok(())
    })
}

fn asynchronous(stream: TcpStream) -> Result<tokio::net::TcpStream> {
    stream.set_nonblocking(true)?;
    Ok(tokio::net::TcpStream::from_std(stream)?)
}

fn copy(mut from: TcpStream, mut to: TcpStream) {
    // either end may hang up at any time
    let _ = std::io::copy(&mut from, &mut to);
    let _ = to.shutdown(Shutdown::Write);
}

/// Read without taking: the guest wants all of it.
fn server_name(client: &TcpStream) -> Result<String> {
    let until = Instant::now() + NAME_WITHIN;
    let mut seen = [0; 8_192];
    while Instant::now() < until {
        let len = client.peek(&mut seen)?;
        let mut hello = Acceptor::default();
        hello.read_tls(&mut &seen[..len])?;
        if let Some(hello) = hello.accept().map_err(|(why, _)| why)? {
            let name = hello.client_hello().server_name().map(str::to_owned);
            return name.context("no server name");
        }
    }
    anyhow::bail!("no whole hello")
}

/// One question a time: an A record for every name of the domain, nothing for other types and names (RFC 1035 section 4).
fn answer(mut client: TcpStream, address: Ipv4Addr) -> Result<()> {
    loop {
        let mut len = [0; 2];
        client.read_exact(&mut len)?;
        let mut query = vec![0; usize::from(u16::from_be_bytes(len))];
        client.read_exact(&mut query)?;
        let question = query.get(12..).context("no question")?;
        let mut labels = Vec::new();
        let mut rest = question;
        while let Some((&len, after)) = rest.split_first() {
            let (label, after) = after.split_at_checked(usize::from(len)).context("cut")?;
            rest = after;
            if len == 0 {
                break;
            }
            labels.push(String::from_utf8_lossy(label).to_lowercase());
        }
        let kind = rest.get(..4).context("no type")?;
        let found = kind == [0, 1, 0, 1] && labels.join(".").ends_with(DOMAIN);
        let question = &question[..question.len() - rest.len() + 4];
        let mut reply = query[..2].to_vec();
        reply.extend([0x85, 0x80, 0, 1, 0, u8::from(found), 0, 0, 0, 0]);
        reply.extend(question);
        if found {
            reply.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 1, 0, 4]);
            reply.extend(address.octets());
        }
        client.write_all(&u16::try_from(reply.len())?.to_be_bytes())?;
        client.write_all(&reply)?;
    }
}
