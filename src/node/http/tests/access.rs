//! The access matrix: the status that each kind of caller gets for each path and method. `access.txt` records it.

use super::signatures::{account, header, increment};
use super::*;
use std::fmt::Write;
use tokio::net::UnixStream;

const RECORDED: &str = include_str!("access.txt");
/// The routes, and paths next to them that are not routes.
const PATHS: &str = "/ /status /counter /increment /members /members/1/verdict /log /balances /trades \
    /trades/1-1-3/accept /clock /proofs /peers /info /wallet-info /health /livez /readyz /metrics /events \
    /attestation /evidence /adoption /leave /election /recovery /errors /errors/not-now /openapi.json /mint-nft \
    /register /register-instance /register-peer /control/lines /control/lines/all /control/quit /nothing /status/ \
    /members/ /members/1 /errors/ /errors/a/b /trades/1 /recovery/ /recovery?x=1 /adoption/ /%72ecovery //status \
    /backup /restore /restore/file /upgrade /checkpoint /ca.pem /sessions /sessions/1 /counters/a \
    /members/1/evidence /receipts/increments/1 /receipts/trades/1-1-3 /receipts/revisions/2 /receipts/operations/9/1 \
    /reads /receipts/reads";
const LEGEND: &str = "# Groups: development chain | loopback | any address | control socket.\n\
    # Columns of a group: anonymous, wrong token, operator's token, listed key, owner.\n";
const OWNER: u8 = 0x11;
const LISTED: u8 = 0x22;

/// Reads only the status line, because some responses never end.
async fn status(mut stream: impl AsyncRead + AsyncWrite + Unpin, line: &str, auth: &str) -> String {
    let request = format!("{line} HTTP/1.1\r\nHost: localhost\r\n{auth}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut start = [0; 12];
    stream.read_exact(&mut start).await.unwrap();
    String::from_utf8_lossy(&start[9..]).into_owned()
}

fn credentials(token: &str, method: &str, path: &str, row: usize) -> [String; 5] {
    let signed = |seed: u8| {
        let mut request = increment();
        (request.method, request.path, request.nonce) = (method, path, [seed; 32]);
        request.nonce[..8].copy_from_slice(&(row as u64).to_be_bytes());
        header(&request, seed, &DOMAIN)
    };
    [
        "Accept: */*".to_owned(),
        format!("Authorization: Bearer {}", "x".repeat(36)),
        format!("Authorization: Bearer {token}"),
        signed(LISTED),
        signed(OWNER),
    ]
}

#[tokio::test]
async fn every_caller_gets_the_recorded_status() {
    let token = "s3cret".repeat(6);
    let here = || Callers::Here(Vec::new());
    let mut apis = Vec::new();
    for (from, open) in [(here(), true), (here(), false), (Callers::Anywhere, false)] {
        let access = Access {
            from,
            open,
            keys: [account(LISTED)].into(),
            rate: 100_000,
            ..with_token(&token)
        };
        let api = api_for(access).await;
        *api.memory.owner.lock().unwrap() = account(OWNER);
        apis.push(api);
    }
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("control.sock");
    let control = crate::http::control::serve_node(
        &socket,
        Memory::new(),
        Vec::new(),
        None,
        std::future::pending(),
    );
    let control = control.await.unwrap();
    let mut matrix = LEGEND.to_owned();
    let paths = PATHS.split_whitespace();
    let rows =
        paths.flat_map(|path| ["GET", "HEAD", "POST", "DELETE"].map(|method| (method, path)));
    for (row, (method, path)) in rows.enumerate() {
        let line = format!("{method} {path}");
        let callers = credentials(&token, method, path, row);
        write!(matrix, "{line:27}").unwrap();
        for api in &apis {
            for auth in &callers {
                let stream = TcpStream::connect(api.address).await.unwrap();
                write!(matrix, " {}", status(stream, &line, auth).await).unwrap();
            }
            matrix.push_str(" |");
        }
        let stream = UnixStream::connect(&socket).await.unwrap();
        writeln!(matrix, " {}", status(stream, &line, &callers[0]).await).unwrap();
    }
    control.abort();
    assert!(matrix == RECORDED, "access.txt differs from:\n{matrix}");
}
