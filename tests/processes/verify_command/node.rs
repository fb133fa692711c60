//! A simulated member with complete evidence, and a loopback server with scripted responses.

use dstack_simulator::{InstanceConfig, Running, World, WorldSpec, serve};
use hex::encode as hex;
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use synod_agent::Agent;
use synod_attest::report_data::{Binding, Nonce, bind};
use synod_attest::{Document, Endorsements, KeyChain, Statement};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;

pub const CHAIN_ID: u64 = 31337;
pub const CONTRACT: [u8; 20] = [0x11; 20];
pub const TOKEN: u64 = 7;

pub fn now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap().as_secs()
}

/// One member in a world with its own root.
pub struct Member {
    pub world: Arc<World>,
    pub instance: [u8; 20],
    pub wallet: [u8; 20],
    pub compose: String,
    pub agent: Agent,
    key_chain: KeyChain,
    pub dir: tempfile::TempDir,
    _running: Running,
}

impl Member {
    pub async fn boot() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("a.sock");
        let world = Arc::new(World::build(WorldSpec::new([5; 32])).unwrap());
        let config = InstanceConfig::new(socket.clone(), [6; 32]);
        let running = serve(world.clone(), vec![config]).await.unwrap();
        let agent = Agent::wait(&socket, Duration::from_secs(5), |_| ());
        let agent = agent.await.unwrap();
        let info = agent.info().await.unwrap();
        let instance = info.instance_id.unwrap();
        let tcb: Value = serde_json::from_str(&info.tcb_info).unwrap();
        let purpose = format!("synod-v1:{CHAIN_ID}:0x{}:{}", hex(CONTRACT), hex(instance));
        let key = agent.key("synod/wallet/test", &purpose).await.unwrap();
        Self {
            world,
            instance,
            wallet: key.address(),
            compose: tcb["app_compose"].as_str().unwrap().to_owned(),
            agent,
            key_chain: KeyChain {
                purpose,
                derived_public: key.public_compressed(),
                signatures: key.signature_chain.clone(),
            },
            dir,
            _running: running,
        }
    }

    /// Its evidence over this nonce, with collateral.
    pub async fn document(&self, nonce: Nonce) -> Document {
        self.document_with_tls_key(nonce, [3; 32]).await
    }

    pub async fn document_with_tls_key(&self, nonce: Nonce, tls_spki: [u8; 32]) -> Document {
        let binding = Binding {
            chain_id: CHAIN_ID,
            contract: CONTRACT,
            token: TOKEN,
            instance_id: self.instance,
            wallet: self.wallet,
            session_public: [2; 33],
            tls_spki,
        };
        let quote = self.agent.quote(&bind(&binding, &nonce)).await.unwrap();
        Document {
            statement: Statement { binding, nonce },
            quote: quote.bytes,
            event_log: quote.event_log,
            compose: self.compose.clone(),
            vm_config: quote.vm_config,
            key_chain: self.key_chain.clone(),
            endorsements: Some(Endorsements::parse(&self.world.collateral(now())).unwrap()),
        }
    }

    /// As it would stand on chain.
    pub async fn registered(&self) -> Document {
        self.document(Nonce::Block {
            number: 12,
            hash: [9; 32],
        })
        .await
    }

    /// A file of this world's directory.
    pub fn file(&self, name: &str, bytes: impl AsRef<[u8]>) -> PathBuf {
        let path = self.dir.path().join(name);
        std::fs::write(&path, bytes).unwrap();
        path
    }
}

/// What is answered to a target (`/evidence`, `/attestation?nonce=…`): status line and headers, then the body.
pub type Answer = (String, Vec<u8>);

pub fn json(body: Vec<u8>) -> Answer {
    ("200 OK\r\ncontent-type: application/json".to_owned(), body)
}

/// A server of one answer; its address, as a URL.
pub async fn serving<F, A>(answer: F) -> String
where
    F: Fn(String) -> A + Send + 'static,
    A: Future<Output = Answer> + Send,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let target = request_target(&mut stream).await;
            let response = answer(target).await;
            respond(&mut stream, response).await;
        }
    });
    url
}

/// Reads the head of a request, and returns its path and query.
pub async fn request_target(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") && request.len() < 8_192 {
        let Ok(byte) = stream.read_u8().await else {
            break;
        };
        request.push(byte);
    }
    let request = String::from_utf8_lossy(&request);
    request.split(' ').nth(1).unwrap_or_default().to_owned()
}

pub async fn respond(stream: &mut (impl AsyncWrite + Unpin), (head, body): Answer) {
    let head = format!(
        "HTTP/1.1 {head}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    // The client closes the connection early if the body is too large.
    let _ = stream.write_all(head.as_bytes()).await;
    let _ = stream.write_all(&body).await;
    let _ = stream.shutdown().await;
}
