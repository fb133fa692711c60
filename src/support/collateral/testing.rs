//! Test servers on loopback that send scripted bytes.

use crate::Place;
use std::sync::{Arc, Mutex};
use synod_attest::{Endorsements, PckCa, PlatformId};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt},
    net::TcpListener,
    task::JoinSet,
};

pub(crate) const B0C06F: PlatformId = PlatformId {
    fmspc: [0xb0, 0xc0, 0x6f, 0, 0, 0],
    ca: PckCa::Platform,
};

/// Intel's real collateral from June 2025.
pub(crate) fn intel() -> Endorsements {
    Endorsements::parse(include_str!("testdata/collateral-b0c06f-2025-06.json")).unwrap()
}

/// What a server sends.
#[derive(Clone)]
pub(crate) enum Reply {
    /// These bytes, then the end of the connection.
    Bytes(Vec<u8>),
    /// These bytes, then nothing more while the client waits.
    Hang(Vec<u8>),
    /// These bytes, one at a time, with pauses.
    Drip(Vec<u8>),
}

/// A response with status 200.
pub(crate) fn ok(headers: &[(&str, &str)], body: &[u8]) -> Reply {
    let mut head = format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n", body.len());
    for (name, value) in headers {
        head.push_str(&format!("{name}: {value}\r\n"));
    }
    Reply::Bytes([head.as_bytes(), b"\r\n", body].concat())
}

/// A response without a body.
pub(crate) fn status(line: &str) -> Reply {
    Reply::Bytes(format!("HTTP/1.1 {line}\r\nContent-Length: 0\r\n\r\n").into_bytes())
}

/// Percent-encodes a certificate chain for a header.
pub(crate) fn escaped(pem: &str) -> String {
    pem.bytes()
        .map(|byte| match byte {
            b'-' | b'_' | b'.' => char::from(byte).to_string(),
            byte if byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
            byte => format!("%{byte:02X}"),
        })
        .collect()
}

/// What an honest PCCS answers.
pub(crate) fn pccs(it: &Endorsements, path: &str) -> Reply {
    let envelope = |name: &str, text: &str, signature: &str| {
        format!("{{\"{name}\":{text},\"signature\":\"{signature}\"}}").into_bytes()
    };
    match path {
        "/sgx/certification/v4/pckcrl?ca=platform&encoding=der" => ok(
            &[(
                "SGX-PCK-CRL-Issuer-Chain",
                &escaped(&it.pck_crl_issuer_chain),
            )],
            &hex::decode(&it.pck_crl).unwrap(),
        ),
        "/tdx/certification/v4/tcb?fmspc=B0C06F000000" => ok(
            &[("TCB-Info-Issuer-Chain", &escaped(&it.tcb_info_issuer_chain))],
            &envelope("tcbInfo", &it.tcb_info, &it.tcb_info_signature),
        ),
        "/tdx/certification/v4/qe/identity" => ok(
            &[(
                "SGX-Enclave-Identity-Issuer-Chain",
                &escaped(&it.qe_identity_issuer_chain),
            )],
            &envelope(
                "enclaveIdentity",
                &it.qe_identity,
                &it.qe_identity_signature,
            ),
        ),
        "/sgx/certification/v4/rootcacrl" => ok(&[], it.root_ca_crl.as_bytes()),
        _ => status("404 Not Found"),
    }
}

/// A server that runs until it is dropped.
pub(crate) struct Running {
    pub port: u16,
    asked: Arc<Mutex<Vec<String>>>,
    _tasks: JoinSet<()>,
}

impl Running {
    pub(crate) fn place(&self) -> Place {
        format!("http://127.0.0.1:{}", self.port).parse().unwrap()
    }

    /// The request line and headers of each request.
    pub(crate) fn asked(&self) -> Vec<String> {
        self.asked.lock().unwrap().clone()
    }
}

/// Starts a server on a TCP port.
pub(crate) async fn serve(answer: impl Fn(&str) -> Reply + Send + Sync + 'static) -> Running {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (asked, answer) = (Arc::<Mutex<Vec<String>>>::default(), Arc::new(answer));
    let mut tasks = JoinSet::new();
    let heard = asked.clone();
    tasks.spawn(async move {
        let mut connections = JoinSet::new();
        while let Ok((stream, _)) = listener.accept().await {
            let (answer, heard) = (answer.clone(), heard.clone());
            connections.spawn(async move { talk(stream, &*answer, &heard).await });
        }
    });
    Running {
        port,
        asked,
        _tasks: tasks,
    }
}

/// Serves one request on a connection.
pub(crate) async fn talk(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    answer: &(dyn Fn(&str) -> Reply + Send + Sync),
    heard: &Mutex<Vec<String>>,
) {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let Ok(byte) = stream.read_u8().await else {
            return;
        };
        head.push(byte);
    }
    let head = String::from_utf8(head).unwrap();
    let path = head.split(' ').nth(1).unwrap().to_owned();
    heard.lock().unwrap().push(head);
    // Write errors are ignored, because the client disconnects when it gets a bad response.
    match answer(&path) {
        Reply::Bytes(bytes) => {
            let _ = stream.write_all(&bytes).await;
            let _ = stream.shutdown().await;
        }
        Reply::Hang(bytes) => {
            let _ = stream.write_all(&bytes).await;
            let _ = stream.read_u8().await;
        }
        Reply::Drip(bytes) => {
            for byte in bytes {
                if stream.write_all(&[byte]).await.is_err() {
                    return;
                }
                let _ = stream.flush().await;
                tokio::time::sleep(std::time::Duration::from_millis(20)).await;
            }
        }
    }
}
