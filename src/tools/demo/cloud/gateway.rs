//! The address that a dstack gateway gives to a whole app. Each connection reaches one of the nodes that run,
//! unless its TLS hello or its HTTP request names a port of an application.

use super::application::SOCKETS;
use super::store::{self, Guest};
use super::tunnel;
use std::net::Ipv4Addr;
use std::time::Duration;
use synod_command::runtime::spawn;
use tokio::net::{TcpListener, TcpStream};

/// After a failed `accept`, such as for a lack of file descriptors.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Runs until it is aborted. Host N has its API on `first_port` plus N.
pub(super) async fn serve(listener: TcpListener, first_port: u16) {
    for turn in (0..usize::MAX).cycle() {
        match listener.accept().await {
            Ok((client, _)) => drop(spawn(relay(client, first_port, turn))),
            Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
}

async fn relay(mut client: TcpStream, first_port: u16, turn: usize) -> anyhow::Result<()> {
    let (applications, vms): (Vec<_>, Vec<_>) = store::vms(std::path::Path::new(""))?
        .into_iter()
        .partition(|it| it.1.is_application());
    if !applications.is_empty()
        && let Some((id, port)) = named_port(&client).await
    {
        for (dir, vm) in applications {
            let guest: Guest = store::load(dir.join("guest.json"))?.unwrap_or_default();
            if (id == hex::encode(vm.app.0) || Some(&id) == guest.instance_id.as_ref())
                && let Ok(mut server) =
                    tunnel::connect(&dir.join(SOCKETS).join(tunnel::TO_GUEST), port).await
            {
                client.set_nodelay(true)?;
                tokio::io::copy_bidirectional(&mut client, &mut server).await?;
                break;
            }
        }
        return Ok(());
    }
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

/// The id and the port of the name `ID-PORTs.localhost` or `ID-PORT.localhost`, if the first packet has one.
async fn named_port(client: &TcpStream) -> Option<(String, u16)> {
    let mut hello = [0; 8192];
    let len = client.peek(&mut hello).await.ok()?;
    let text = String::from_utf8_lossy(&hello[..len]);
    let (before, port) = text.split_once(".localhost")?.0.rsplit_once('-')?;
    Some((
        before.get(before.len().checked_sub(40)?..)?.to_owned(),
        port.trim_end_matches('s').parse().ok()?,
    ))
}
