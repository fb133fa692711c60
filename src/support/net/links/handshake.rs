//! The link handshake: TLS, then a signed hello from each side that is bound to the TLS session.
//! The dialler sends its hello first, because only it knows whom it wants to reach. Callers set the deadline.

use super::refusal::{self, Refusal};
use super::{LinkPeer, Notice, Shared, Wanted, lock};
use crate::endpoint::Endpoint;
#[cfg(feature = "demo")]
use crate::faults::{FAULTS, FaultyStream};
use crate::tls::{self, PinDiffers};
use rustls::pki_types::ServerName;
use synod_wire::hello::{Expected, HELLO_LEN, Hello, HelloRefused};
use synod_wire::{Hash, Token};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

/// RFC 8446 section 7.5. A relay has a different exporter value on each of its two sessions.
const EXPORTER_LABEL: &[u8] = b"EXPORTER-synod-hello-v1";
/// rustls would read 4 KiB with each system call.
const READ_BYTES: usize = 32 << 10;
const HELLO_VERSION: u8 = 1;
/// The first byte of a refusal. The second is the reason's code.
const REFUSED: u8 = 0;
const WANTS_LINK: u8 = 1;
const WANTS_EVIDENCE: u8 = 2;
const WANTS_FRESH: u8 = 3;
const BRINGS_NOTICE: u8 = 4;

#[cfg(not(feature = "demo"))]
pub(super) type Stream = TlsStream<BufReader<TcpStream>>;
#[cfg(feature = "demo")]
pub(super) type Stream = TlsStream<FaultyStream<BufReader<TcpStream>>>;

/// Why the dialler connects. It follows the dialler's hello.
pub(super) enum Purpose {
    Link,
    Evidence(Wanted),
    /// The acceptor's hello confirms that the notice arrived.
    Notice(Notice),
}

impl Purpose {
    fn encode(&self) -> Vec<u8> {
        match self {
            Self::Link => vec![WANTS_LINK],
            Self::Evidence(Wanted::Registered(hash)) => [&[WANTS_EVIDENCE][..], &hash.0].concat(),
            Self::Evidence(Wanted::Fresh(nonce)) => [&[WANTS_FRESH][..], nonce].concat(),
            Self::Notice(notice) => [vec![BRINGS_NOTICE], notice.encode()].concat(),
        }
    }

    async fn read(stream: &mut Stream) -> Result<Self, Refusal> {
        match stream.read_u8().await? {
            WANTS_LINK => Ok(Self::Link),
            tag @ (WANTS_EVIDENCE | WANTS_FRESH) => {
                let mut value = [0; 32];
                stream.read_exact(&mut value).await?;
                Ok(Self::Evidence(match tag {
                    WANTS_EVIDENCE => Wanted::Registered(Hash(value)),
                    _ => Wanted::Fresh(value),
                }))
            }
            BRINGS_NOTICE => Ok(Self::Notice(Notice::read(stream).await?)),
            _ => Err(HelloRefused::NotAHello.into()),
        }
    }
}

struct Session {
    /// SHA-256 of the other side's SubjectPublicKeyInfo.
    spki: Hash,
    exporter: [u8; 32],
}

impl Session {
    fn of<D>(connection: &rustls::ConnectionCommon<D>) -> Result<Self, Refusal> {
        if connection.alpn_protocol() != Some(tls::ALPN) {
            return Err(Refusal::tls(
                "the peer does not support the synod/1 protocol",
            ));
        }
        let shown = connection.peer_certificates().and_then(<[_]>::first);
        let certificate = shown.ok_or_else(|| Refusal::tls("no certificate"))?;
        let spki = tls::spki_hash(certificate).map_err(Refusal::tls)?;
        let exporter = connection
            .export_keying_material([0; 32], EXPORTER_LABEL, None)
            .map_err(Refusal::tls)?;
        Ok(Self { spki, exporter })
    }

    /// Verifies the peer's hello and pins its key. `dialled` is the member that this node meant to reach.
    fn verify(
        &self,
        shared: &Shared,
        dialled: Option<Token>,
        hello: &[u8],
    ) -> Result<LinkPeer, Refusal> {
        let expected = Expected {
            cluster: shared.settings.cluster,
            log_id: shared.peers.log_id(),
            token: dialled,
            me: shared.settings.me,
            spki: self.spki,
            exporter: self.exporter,
        };
        let hello = Hello::open(hello, &expected, shared.peers.as_ref())?;
        let (token, incarnation, found) = (hello.from(), hello.incarnation(), self.spki);
        let peer = LinkPeer { token, incarnation };
        if let Some(expected) = shared.pin(peer).filter(|pin| *pin != found) {
            return Err(Refusal::Pin(PinDiffers { expected, found }));
        }
        lock(&shared.pins).insert(token, (incarnation, found));
        Ok(peer)
    }

    fn hello(&self, shared: &Shared, peer: Token) -> Vec<u8> {
        let (incarnation, session) = lock(&shared.session).clone();
        let hello = Hello {
            cluster: shared.settings.cluster,
            log_id: shared.peers.log_id(),
            token: shared.settings.me,
            incarnation,
            spki: shared.tls.spki_hash(),
            peer,
            exporter: self.exporter,
        };
        hello.sign(&session)
    }
}

/// The dialling side. Also returns the hash of the peer's key.
pub(super) async fn dial(
    shared: &Shared,
    to: LinkPeer,
    tcp: TcpStream,
    endpoint: &Endpoint,
    purpose: &Purpose,
) -> Result<(Stream, LinkPeer, Hash), Refusal> {
    // The name is for a gateway, and never compared with a certificate. rustls needs one even if it is not sent.
    let (name, send_name) = match endpoint {
        Endpoint::Named { host, .. } => (host.as_str(), true),
        Endpoint::At(_) => ("synod.invalid", false),
    };
    let name = ServerName::try_from(name.to_owned()).map_err(Refusal::tls)?;
    let config = shared.tls.dialling(shared.pin(to), send_name);
    let connector = TlsConnector::from(config.map_err(Refusal::tls)?);
    let tcp = BufReader::with_capacity(READ_BYTES, tcp);
    #[cfg(feature = "demo")]
    let tcp = FaultyStream::new(tcp, &FAULTS, Some(to.token));
    let stream = connector.connect(name, tcp).await?;
    let session = Session::of(stream.get_ref().1)?;
    let mut stream = Stream::from(stream);
    let first_flight = [session.hello(shared, to.token), purpose.encode()].concat();
    stream.write_all(&first_flight).await?;
    stream.flush().await?;
    let hello = match stream.read_u8().await? {
        REFUSED => return Err(Refusal::ByPeer(refusal::reason(stream.read_u8().await?))),
        version => read_hello(version, &mut stream).await?,
    };
    let peer = session.verify(shared, Some(to.token), &hello)?;
    Ok((stream, peer, session.spki))
}

/// The listening side. A refused client learns only the reason's code.
pub(super) async fn accept(
    shared: &Shared,
    acceptor: &TlsAcceptor,
    tcp: TcpStream,
) -> Result<(Stream, LinkPeer, Purpose), Refusal> {
    let tcp = BufReader::with_capacity(READ_BYTES, tcp);
    #[cfg(feature = "demo")]
    let tcp = FaultyStream::new(tcp, &FAULTS, None);
    let stream = acceptor.accept(tcp).await?;
    let session = Session::of(stream.get_ref().1)?;
    let mut stream = Stream::from(stream);
    match read_first_flight(shared, &session, &mut stream).await {
        Ok((peer, purpose)) => {
            stream.write_all(&session.hello(shared, peer.token)).await?;
            stream.flush().await?;
            Ok((stream, peer, purpose))
        }
        Err(why) => {
            let reply = [REFUSED, refusal::code(why.label())];
            if stream.write_all(&reply).await.is_ok() {
                stream.shutdown().await.ok();
            }
            Err(why)
        }
    }
}

async fn read_first_flight(
    shared: &Shared,
    session: &Session,
    stream: &mut Stream,
) -> Result<(LinkPeer, Purpose), Refusal> {
    let hello = read_hello(stream.read_u8().await?, stream).await?;
    let peer = session.verify(shared, None, &hello)?;
    let purpose = Purpose::read(stream).await?;
    #[cfg(feature = "demo")]
    {
        FAULTS.transit(peer.token).await;
        stream.get_mut().0.peer = Some(peer.token);
    }
    match &purpose {
        Purpose::Link if !shared.peers.admitted(peer) => return Err(Refusal::Unattested),
        Purpose::Link => lock(&shared.rejections).withdraw(peer.token),
        Purpose::Notice(notice) => {
            lock(&shared.rejections).record(peer, notice.clone(), std::time::Instant::now());
        }
        Purpose::Evidence(_) => {}
    }
    Ok((peer, purpose))
}

async fn read_hello(version: u8, stream: &mut Stream) -> Result<[u8; HELLO_LEN], Refusal> {
    if version != HELLO_VERSION {
        return Err(HelloRefused::NotAHello.into());
    }
    let mut hello = [version; HELLO_LEN];
    let [_, rest @ ..] = &mut hello;
    stream.read_exact(rest).await?;
    Ok(hello)
}
