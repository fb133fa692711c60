//! From a TCP connection to a verified peer. The dialler speaks first, because only it knows whom it means;
//! the acceptor answers with its own hello, or with two bytes {0, reason} and the end. Every wait in here lies
//! within the caller's one deadline.

use super::{EVIDENCE_WITHIN, Fetched, LinkPeer, Notice, Shared, Wanted, lock, stats};
use crate::endpoint::Endpoint;
use crate::tls::{self, PinDiffers};
use rustls::pki_types::{CertificateDer, ServerName};
use std::io;
use std::time::Instant;
use synod_attest::document::DOCUMENT_MAX;
use synod_wire::hello::{Expected, HELLO_LEN, Hello, HelloRefused};
use synod_wire::{Hash, Token};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// RFC 8446 section 7.5; the value of this very session, which no relay can have on its other side.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-synod-hello-v1";
/// First byte of a hello: its version. Anything else is not read on.
const HELLO_FIRST: u8 = 1;
/// First byte of a refusal.
const REFUSED_FIRST: u8 = 0;
/// After the hello: what the dialler wants.
const WANTS_LINK: u8 = 1;
const WANTS_EVIDENCE: u8 = 2;
const WANTS_FRESH: u8 = 3;
const BRINGS_NOTICE: u8 = 4;

/// Why no link came about.
#[derive(Debug, thiserror::Error)]
pub(super) enum Refusal {
    #[error("TLS: {0}")]
    Tls(String),
    #[error("{0}")]
    Pin(PinDiffers),
    #[error("{0}")]
    Hello(#[from] HelloRefused),
    #[error("the peer's evidence is not admitted by this node")]
    Unattested,
    #[error("no such evidence document")]
    NoEvidence,
    #[error("the handshake timed out")]
    Slow,
    #[error("the handshake succeeded, but no evidence document arrived within {} s", EVIDENCE_WITHIN.as_secs())]
    SlowDocument,
    #[error("connection lost during the handshake: {0}")]
    Gone(String),
    /// The stream ended inside of the document, or instead of it.
    #[error(
        "the handshake succeeded, but the evidence document is incomplete: {0}. The peer may be busy; try again"
    )]
    CutDocument(String),
    #[error("refused by the peer: {0}")]
    There(&'static str),
}

/// What TLS itself tells about a session.
struct Session {
    /// SHA-256 of the other side's SubjectPublicKeyInfo.
    spki: Hash,
    exporter: [u8; 32],
}

impl Session {
    fn of<D>(connection: &rustls::ConnectionCommon<D>) -> Result<Self, Refusal> {
        let tls = |why: rustls::Error| Refusal::Tls(why.to_string());
        if connection.alpn_protocol() != Some(tls::ALPN) {
            return Err(Refusal::Tls(
                "the peer does not support the synod/1 protocol".into(),
            ));
        }
        let shown: Option<&CertificateDer<'_>> =
            connection.peer_certificates().and_then(<[_]>::first);
        let certificate = shown.ok_or_else(|| Refusal::Tls("no certificate".into()))?;
        let spki = tls::spki_hash(certificate).map_err(tls)?;
        let exporter = connection
            .export_keying_material([0; 32], EXPORTER_LABEL, None)
            .map_err(tls)?;
        Ok(Self { spki, exporter })
    }

    fn expect(&self, shared: &Shared, token: Option<Token>) -> Expected {
        Expected {
            cluster: shared.settings.cluster,
            log_id: shared.book.log_id(),
            token,
            me: shared.settings.me,
            spki: self.spki,
            exporter: self.exporter,
        }
    }

    fn hello(&self, shared: &Shared, peer: Token) -> Vec<u8> {
        let hello = Hello {
            cluster: shared.settings.cluster,
            log_id: shared.book.log_id(),
            token: shared.settings.me,
            incarnation: shared.settings.incarnation,
            spki: shared.tls.spki_hash(),
            peer,
            exporter: self.exporter,
        };
        hello.seal(&shared.session)
    }
}

/// The dialling side of a link.
pub(super) async fn dial(
    shared: &Shared,
    to: LinkPeer,
    tcp: TcpStream,
    endpoint: &Endpoint,
) -> Result<(TlsStream<TcpStream>, LinkPeer), Refusal> {
    let (stream, peer, _) = ask(shared, to, tcp, endpoint, &[WANTS_LINK]).await?;
    lock(&shared.rejections).withdraw(peer.token);
    Ok((stream, peer))
}

/// The dialling side of a rejection notice. The member's hello confirms that it has arrived.
pub(super) async fn notify(
    shared: &Shared,
    to: LinkPeer,
    tcp: TcpStream,
    endpoint: &Endpoint,
    notice: &Notice,
) -> Result<(), Refusal> {
    let request = [vec![BRINGS_NOTICE], notice.encode()].concat();
    ask(shared, to, tcp, endpoint, &request).await.map(drop)
}

/// A member that has said its hello and owes us a document.
pub(super) struct Owing {
    stream: TlsStream<TcpStream>,
    spki: Hash,
}

/// The dialling side, when only evidence is wanted: both hellos, and then [`Owing::document`].
pub(super) async fn ask_for(
    shared: &Shared,
    to: LinkPeer,
    tcp: TcpStream,
    endpoint: &Endpoint,
    wanted: Wanted,
) -> Result<Owing, Refusal> {
    let wanted = match wanted {
        Wanted::Registered(hash) => [&[WANTS_EVIDENCE][..], &hash.0].concat(),
        Wanted::Fresh(nonce) => [&[WANTS_FRESH][..], &nonce].concat(),
    };
    let (stream, _, spki) = ask(shared, to, tcp, endpoint, &wanted).await?;
    Ok(Owing { stream, spki })
}

impl Owing {
    /// Reads it. The caller has the deadline.
    pub(super) async fn document(self) -> Result<Fetched, Refusal> {
        let Self { mut stream, spki } = self;
        let length = stream.read_u32().await.map_err(cut)?;
        let length = usize::try_from(length).unwrap_or(usize::MAX);
        if length == 0 {
            return Err(Refusal::NoEvidence);
        }
        if length > DOCUMENT_MAX {
            return Err(Refusal::Tls(format!(
                "an evidence document of {length} bytes exceeds the limit of {DOCUMENT_MAX} bytes"
            )));
        }
        let mut document = vec![0; length];
        stream.read_exact(&mut document).await.map_err(cut)?;
        Ok(Fetched { document, spki })
    }
}

async fn ask(
    shared: &Shared,
    to: LinkPeer,
    tcp: TcpStream,
    endpoint: &Endpoint,
    wanted: &[u8],
) -> Result<(TlsStream<TcpStream>, LinkPeer, Hash), Refusal> {
    // for a gateway on the way, never compared with a certificate; rustls wants some name also where none is sent
    let (name, sent) = match endpoint {
        Endpoint::Named { host, .. } => (host.clone(), true),
        Endpoint::At(_) => ("synod.invalid".to_owned(), false),
    };
    let name = ServerName::try_from(name).map_err(|e| Refusal::Tls(e.to_string()))?;
    let config = shared
        .tls
        .dialling(shared.pin(to), sent)
        .map_err(|e| Refusal::Tls(e.to_string()))?;
    let mut stream = TlsConnector::from(config)
        .connect(name, tcp)
        .await
        .map_err(tls_refusal)?;
    let session = Session::of(stream.get_ref().1)?;
    let first_flight = [&session.hello(shared, to.token), wanted].concat();
    stream.write_all(&first_flight).await.map_err(tls_refusal)?;
    stream.flush().await.map_err(tls_refusal)?;
    let said = read_reply(&mut stream).await?;
    let peer = open(shared, &session, Some(to.token), &said)?;
    Ok((stream.into(), peer, session.spki))
}

/// What became of a connection that was accepted.
pub(super) enum Accepted {
    /// A member whose evidence holds.
    Link(Box<TlsStream<TcpStream>>, LinkPeer),
    /// A registered member wants our evidence; the hello is said, the document is not.
    Evidence(Box<TlsStream<TcpStream>>, LinkPeer, Wanted),
    /// A registered member brought a rejection notice, which is recorded.
    Notice,
}

/// Why a member connected.
enum Purpose {
    Link,
    Evidence(Wanted),
    Notice,
}

/// Hand a document over, or say that there is none.
pub(super) async fn serve_evidence(
    shared: &Shared,
    mut stream: TlsStream<TcpStream>,
    peer: LinkPeer,
    wanted: Wanted,
) -> Result<(), Refusal> {
    let told = async {
        let document = shared.book.evidence(peer, wanted).await.unwrap_or_default();
        stream
            .write_u32(u32::try_from(document.len()).unwrap_or(0))
            .await?;
        stream.write_all(&document).await?;
        stream.shutdown().await
    };
    match tokio::time::timeout(EVIDENCE_WITHIN, told).await {
        Ok(told) => told.map_err(cut),
        Err(_) => Err(Refusal::SlowDocument),
    }
}

/// The listening side. A refused stranger is told the reason's number, nothing more.
pub(super) async fn accept(
    shared: &Shared,
    acceptor: &TlsAcceptor,
    tcp: TcpStream,
) -> Result<Accepted, Refusal> {
    let mut stream = acceptor.accept(tcp).await.map_err(tls_refusal)?;
    let session = Session::of(stream.get_ref().1)?;
    match greeted(shared, &session, &mut stream).await {
        Ok((peer, purpose)) => {
            stream
                .write_all(&session.hello(shared, peer.token))
                .await
                .map_err(gone)?;
            stream.flush().await.map_err(gone)?;
            let stream = Box::new(stream.into());
            Ok(match purpose {
                Purpose::Link => Accepted::Link(stream, peer),
                Purpose::Evidence(wanted) => Accepted::Evidence(stream, peer, wanted),
                Purpose::Notice => Accepted::Notice,
            })
        }
        Err(why) => {
            tell(&mut stream, &why).await;
            Err(why)
        }
    }
}

/// Reads who connected, and why.
async fn greeted<S: AsyncRead + Unpin>(
    shared: &Shared,
    session: &Session,
    stream: &mut S,
) -> Result<(LinkPeer, Purpose), Refusal> {
    let said = read_hello(stream).await?;
    let peer = open(shared, session, None, &said)?;
    match stream.read_u8().await.map_err(tls_refusal)? {
        WANTS_LINK if shared.book.admitted(peer) => {
            lock(&shared.rejections).withdraw(peer.token);
            Ok((peer, Purpose::Link))
        }
        WANTS_LINK => Err(Refusal::Unattested),
        what @ (WANTS_EVIDENCE | WANTS_FRESH) => {
            let mut value = [0; 32];
            stream.read_exact(&mut value).await.map_err(tls_refusal)?;
            let wanted = match what {
                WANTS_EVIDENCE => Wanted::Registered(Hash(value)),
                _ => Wanted::Fresh(value),
            };
            Ok((peer, Purpose::Evidence(wanted)))
        }
        BRINGS_NOTICE => {
            let notice = Notice::read(stream).await.map_err(tls_refusal)?;
            lock(&shared.rejections).record(peer, notice, Instant::now());
            Ok((peer, Purpose::Notice))
        }
        _ => Err(HelloRefused::NotAHello.into()),
    }
}

fn open(
    shared: &Shared,
    session: &Session,
    dialled: Option<Token>,
    said: &[u8],
) -> Result<LinkPeer, Refusal> {
    let hello = Hello::open(said, &session.expect(shared, dialled), shared.book.as_ref())?;
    let peer = LinkPeer {
        token: hello.from(),
        incarnation: hello.incarnation(),
    };
    if let Some(expected) = shared.pin(peer).filter(|pin| *pin != session.spki) {
        return Err(Refusal::Pin(PinDiffers {
            expected,
            found: session.spki,
        }));
    }
    shared.learn_pin(peer, session.spki);
    Ok(peer)
}

/// What the acceptor says: its hello, or why it refused ours.
async fn read_reply<S: AsyncRead + Unpin>(stream: &mut S) -> Result<[u8; HELLO_LEN], Refusal> {
    let first = stream.read_u8().await.map_err(tls_refusal)?;
    if first == REFUSED_FIRST {
        let number = stream.read_u8().await.map_err(tls_refusal)?;
        return Err(Refusal::There(stats::reason(number)));
    }
    read_rest(first, stream).await
}

/// What a dialler says, and nothing else.
async fn read_hello<S: AsyncRead + Unpin>(stream: &mut S) -> Result<[u8; HELLO_LEN], Refusal> {
    let first = stream.read_u8().await.map_err(tls_refusal)?;
    read_rest(first, stream).await
}

async fn read_rest<S: AsyncRead + Unpin>(
    first: u8,
    stream: &mut S,
) -> Result<[u8; HELLO_LEN], Refusal> {
    if first != HELLO_FIRST {
        return Err(HelloRefused::NotAHello.into());
    }
    let mut said = [0; HELLO_LEN];
    let (head, rest) = said.split_at_mut(1);
    head.fill(first);
    stream.read_exact(rest).await.map_err(tls_refusal)?;
    Ok(said)
}

async fn tell<S: AsyncWrite + Unpin>(stream: &mut S, why: &Refusal) {
    // they are refused either way; that they hear the reason is a courtesy
    if stream
        .write_all(&[REFUSED_FIRST, stats::number(why.label())])
        .await
        .is_ok()
    {
        stream.shutdown().await.ok();
    }
}

fn gone(why: io::Error) -> Refusal {
    Refusal::Gone(why.to_string())
}

/// After both hellos.
fn cut(why: io::Error) -> Refusal {
    match tls_refusal(why) {
        Refusal::Gone(why) => Refusal::CutDocument(why),
        other => other,
    }
}

/// tokio-rustls wraps what rustls says into an I/O error; the pin's expected and found are inside.
fn tls_refusal(why: io::Error) -> Refusal {
    use rustls::{CertificateError, Error};
    match why
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>())
    {
        Some(Error::InvalidCertificate(CertificateError::Other(other))) => {
            match other.0.downcast_ref::<PinDiffers>() {
                Some(pin) => Refusal::Pin(PinDiffers {
                    expected: pin.expected,
                    found: pin.found,
                }),
                None => Refusal::Tls(other.to_string()),
            }
        }
        Some(tls) => Refusal::Tls(tls.to_string()),
        None => gone(why),
    }
}

/// The acceptor's side of TLS.
pub(super) fn acceptor(shared: &Shared) -> Result<TlsAcceptor, tls::TlsFault> {
    shared.tls.accepting().map(TlsAcceptor::from)
}
