//! What an unrelated service receives when a member sets it as its endpoint.

use super::*;

const HANDSHAKE: u8 = 22;
const ALERT: u8 = 21;
const CLIENT_HELLO: u8 = 1;

/// Reads a plaintext TLS record, and returns its type and content.
async fn record(tcp: &mut TcpStream) -> std::io::Result<(u8, Vec<u8>)> {
    let kind = tcp.read_u8().await?;
    let _version = tcp.read_u16().await?;
    let mut content = vec![0; tcp.read_u16().await?.into()];
    tcp.read_exact(&mut content).await?;
    Ok((kind, content))
}

#[tokio::test]
async fn unrelated_service_receives_only_a_client_hello_and_alerts() {
    let (peers, a, _b) = pair();
    let service = TcpListener::bind(any_port()).await.unwrap();
    lock(&peers.endpoints).insert(B, service.local_addr().unwrap().into());
    let read = tokio::spawn(async move {
        let (mut tcp, _) = service.accept().await.unwrap();
        let first = record(&mut tcp).await.unwrap();
        tcp.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")
            .await
            .unwrap();
        // The node closes the connection, possibly after an alert.
        let mut rest = Vec::new();
        while let Ok((kind, _)) = record(&mut tcp).await {
            rest.push(kind);
        }
        (first, rest)
    });
    let called = a.links.call(B, b"GET /admin".to_vec(), SOON).await;
    assert!(matches!(called, Err(LinkError::Dial { .. })), "{called:?}");
    let ((kind, hello), rest) = read.await.unwrap();
    assert_eq!((kind, hello.first()), (HANDSHAKE, Some(&CLIENT_HELLO)));
    assert!(rest.iter().all(|kind| *kind == ALERT), "{rest:?}");
}
