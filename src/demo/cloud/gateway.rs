//! The address that a dstack gateway gives to a whole app. Each connection reaches one of the nodes that run.

use super::store;
use std::net::Ipv4Addr;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};

/// After a failed `accept`, such as for a lack of file descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until it is aborted. Host N has its API on `first_port` plus N.
pub(super) async fn serve(listener: TcpListener, first_port: u16) {
    for turn in (0..usize::MAX).cycle() {
        match listener.accept().await {
            Ok((client, _)) => drop(tokio::spawn(relay(client, first_port, turn))),
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn relay(mut client: TcpStream, first_port: u16, turn: usize) -> anyhow::Result<()> {
    let vms = store::vms()?;
    for (_, vm) in vms
        .iter()
        .cycle()
        .skip(turn % vms.len().max(1))
        .take(vms.len())
    {
        let address = (Ipv4Addr::LOCALHOST, first_port + u16::from(vm.host));
        if let Ok(mut node) = TcpStream::connect(address).await {
            client.set_nodelay(true)?;
            node.set_nodelay(true)?;
            tokio::io::copy_bidirectional(&mut client, &mut node).await?;
            break;
        }
    }
    Ok(())
}
