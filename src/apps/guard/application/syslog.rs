//! Receives the services' output from the private engine, and stores it for `synod app logs`.

use crate::gate::Gate;
use crate::logs::{self, Log};
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use synod_command::runtime::spawn;
use synod_compose::{Application, OwnerAccess, paths};
use tokio::net::UnixDatagram;
use tokio::sync::mpsc;

const DATAGRAM_BYTES_MAX: usize = 32 << 10;
/// The services wait while this many lines are not stored.
const PENDING_LINES_MAX: usize = 1024;

/// Without `owner-access`, it deletes the logs and stores none. So a later upgrade has nothing to open.
pub(super) fn start(application: &Application, gate: Option<Arc<Gate>>) -> io::Result<()> {
    if application.settings.owner_access == OwnerAccess::None {
        return logs::retain_services(&[]);
    }
    let services = application.file.get("services").entries();
    let names = Vec::from_iter(services.iter().map(|it| it.0.clone()));
    logs::retain_services(&Vec::from_iter(names.iter().map(String::as_str)))?;
    let (socket, (sender, pending)) = (
        UnixDatagram::bind(paths::SYSLOG)?,
        mpsc::channel(PENDING_LINES_MAX),
    );
    spawn(store(pending, gate));
    spawn(async move {
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        while let Ok(len) = socket.recv(&mut buffer).await {
            if let Some((service, text)) = parse(&String::from_utf8_lossy(&buffer[..len]))
                && names.iter().any(|it| it == service)
            {
                drop(sender.send((service.to_owned(), logs::stamped(text))).await);
            }
        }
    });
    Ok(())
}

/// The tag and the text of a message. Docker has the tag as the message id, and no structured data (RFC 5424).
fn parse(message: &str) -> Option<(&str, &str)> {
    let mut fields = message.splitn(8, ' ');
    let (tag, text) = (fields.nth(5)?, fields.nth(1)?);
    Some((tag, text.strip_suffix('\n').unwrap_or(text)))
}

async fn store(mut pending: mpsc::Receiver<(String, String)>, gate: Option<Arc<Gate>>) {
    let mut lines = Vec::new();
    while pending.recv_many(&mut lines, PENDING_LINES_MAX).await > 0 {
        let mut texts = BTreeMap::<_, String>::new();
        for (service, line) in lines.drain(..) {
            *texts.entry(service).or_default() += &line;
        }
        // A stored line is output, because it outlives the writes that are not committed.
        if let Some(gate) = &gate
            && gate.barrier.settle().await.is_err()
        {
            continue;
        }
        let append = move || {
            // A full disk must not stop the services.
            (texts.iter()).for_each(|(name, text)| drop(Log::of_service(name).append(text)));
        };
        drop(tokio::task::spawn_blocking(append).await);
    }
}
