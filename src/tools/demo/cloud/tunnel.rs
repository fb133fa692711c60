//! Connects the loopback of an application's container with this machine's, through two Unix sockets in a shared folder.
//! Each connection begins with the port that it wants, and the other side confirms that port with one byte.

use anyhow::Result;
use std::fs::Permissions;
use std::io;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use synod_command::runtime::spawn;
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

pub(super) const TO_GUEST: &str = "guest.sock";
pub(super) const TO_HOST: &str = "host.sock";

/// Fails unless something listens on this port at the other side.
pub(super) async fn connect(socket: &Path, port: u16) -> io::Result<UnixStream> {
    let mut stream = UnixStream::connect(socket).await?;
    stream.write_u16(port).await?;
    stream.read_u8().await?;
    Ok(stream)
}

pub(super) fn listen(socket: &Path) -> io::Result<UnixListener> {
    // An earlier boot may have left it.
    let _ = std::fs::remove_file(socket);
    let listener = UnixListener::bind(socket)?;
    // The two sides run as different users, and only the owner can enter the deployment's folder.
    std::fs::set_permissions(socket, Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Connects each caller to its port on this side.
pub(super) async fn answer(listener: UnixListener) -> io::Result<()> {
    loop {
        let (mut caller, _) = listener.accept().await?;
        spawn(async move {
            let mut server =
                TcpStream::connect((Ipv4Addr::LOCALHOST, caller.read_u16().await?)).await?;
            server.set_nodelay(true)?;
            caller.write_u8(1).await?;
            copy_bidirectional(&mut caller, &mut server).await
        });
    }
}

/// Runs in the container. `ports` are those of this machine that it gets, separated by commas.
pub async fn serve_guest(folder: &str, ports: &str) -> Result<()> {
    for port in ports.split(',') {
        let port: u16 = port.parse()?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await?;
        spawn(forward(listener, Path::new(folder).join(TO_HOST), port));
    }
    Ok(answer(listen(&Path::new(folder).join(TO_GUEST))?).await?)
}

async fn forward(listener: TcpListener, socket: PathBuf, port: u16) {
    while let Ok((mut caller, _)) = listener.accept().await {
        let socket = socket.clone();
        spawn(async move {
            caller.set_nodelay(true)?;
            copy_bidirectional(&mut caller, &mut connect(&socket, port).await?).await
        });
    }
}
