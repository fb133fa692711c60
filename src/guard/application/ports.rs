//! The application's public ports. They are open only while this copy serves, so a gateway that takes the first CVM to
//! accept a connection needs no health check.
//!
//! They have a thread of their own, so a busy guard delays no client and no closing.

use super::report::Report;
use crate::replicated::status::{Readiness, Status};
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use synod_compose::Port;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(50);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// For all ports together. Further clients wait in the kernel's queue.
const CONNECTIONS_MAX: usize = 4096;
const BUFFER_BYTES: usize = 16 << 10;

/// Whether bytes may pass now. It is asked again for each piece, because guard's machine may have been suspended.
type Permit = Arc<dyn Fn() -> bool + Send + Sync>;

/// Follows the runner's report and the lease, for as long as guard runs.
pub(crate) fn serve(ports: &[Port], status: &Arc<Status>) -> io::Result<()> {
    raise_file_limit();
    status.set_readiness(Report::read().readiness);
    let (status, shared) = (Arc::clone(status), Arc::clone(status));
    let mut ports = Ports::new(ports, Arc::new(move || shared.takes_clients()));
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let follow = async move {
        loop {
            status.set_readiness(ports.apply(Report::read()).await);
            sleep(POLL).await;
        }
    };
    let thread = std::thread::Builder::new().name("ports".to_owned());
    thread.spawn(move || runtime.block_on(follow)).map(drop)
}

/// Each connection takes two descriptors, and guard's own work must still get some.
fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let (mut limit, wanted) = (getrlimit(Resource::Nofile), 4 * CONNECTIONS_MAX as u64);
    if limit.current.is_some_and(|it| it < wanted) {
        limit.current = Some(limit.maximum.map_or(wanted, |it| it.min(wanted)));
        // A value within the hard limit is always accepted.
        let _ = setrlimit(Resource::Nofile, limit);
    }
}

struct Ports {
    all: Vec<Port>,
    permit: Permit,
    slots: Arc<Semaphore>,
    /// The task of each open port. Dropping it closes the port, and resets its connections.
    open: BTreeMap<u16, JoinSet<()>>,
}

impl Ports {
    fn new(ports: &[Port], permit: Permit) -> Self {
        Self {
            all: ports.to_vec(),
            permit,
            slots: Arc::new(Semaphore::new(CONNECTIONS_MAX)),
            open: BTreeMap::new(),
        }
    }

    /// Opens and closes ports, and returns the readiness to show.
    async fn apply(&mut self, mut report: Report) -> Readiness {
        if !(self.permit)() {
            report.ports.clear();
        }
        self.open.retain(|port, _| report.ports.contains(port));
        for port in self
            .all
            .iter()
            .filter(|it| report.ports.contains(&it.public))
        {
            if self.open.contains_key(&port.public) {
                continue;
            }
            // The first also takes IPv4, but a kernel may lack IPv6.
            let addresses: [SocketAddr; 2] = [
                (Ipv6Addr::UNSPECIFIED, port.public).into(),
                (Ipv4Addr::UNSPECIFIED, port.public).into(),
            ];
            match TcpListener::bind(&addresses[..]).await {
                Ok(listener) => {
                    let task = accept(
                        listener,
                        port.private,
                        Arc::clone(&self.permit),
                        Arc::clone(&self.slots),
                    );
                    self.open.entry(port.public).or_default().spawn(task);
                }
                Err(why) => {
                    report.readiness = Readiness::Unhealthy(format!(
                        "cannot listen on port {}: {why}",
                        port.public
                    ))
                }
            }
        }
        report.readiness
    }
}

async fn accept(listener: TcpListener, private: u16, permit: Permit, slots: Arc<Semaphore>) {
    let mut connections = JoinSet::new();
    loop {
        let Ok((client, _)) = listener.accept().await else {
            sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
            return;
        };
        while connections.try_join_next().is_some() {}
        let permit = Arc::clone(&permit);
        connections.spawn(async move {
            // The client learns of an error by a reset.
            drop(forward(client, private, &permit).await);
            drop(slot);
        });
    }
}

/// Any end but an orderly one resets both sides, so neither takes a part of a message for the whole.
async fn forward(mut client: TcpStream, private: u16, permit: &Permit) -> io::Result<()> {
    use rustix::net::sockopt::{set_socket_keepalive, set_socket_linger};
    set_socket_linger(&client, Some(Duration::ZERO))?;
    // A client that has vanished must not keep its slot for ever.
    set_socket_keepalive(&client, true)?;
    let mut service = TcpStream::connect((Ipv4Addr::LOCALHOST, private)).await?;
    set_socket_linger(&service, Some(Duration::ZERO))?;
    client.set_nodelay(true)?;
    service.set_nodelay(true)?;
    let ((from_client, to_client), (from_service, to_service)) = (client.split(), service.split());
    tokio::try_join!(
        copy(from_client, to_service, permit),
        copy(from_service, to_client, permit)
    )?;
    set_socket_linger(&client, None)?;
    Ok(set_socket_linger(&service, None)?)
}

async fn copy(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, permit: &Permit) -> io::Result<()> {
    let mut buffer = vec![0; BUFFER_BYTES];
    loop {
        let len = from.read(&mut buffer).await?;
        if !permit() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        if len == 0 {
            return to.shutdown().await;
        }
        to.write_all(&buffer[..len]).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind::{ConnectionRefused, ConnectionReset};
    use std::sync::atomic::{AtomicBool, Ordering};

    struct Lab {
        ports: Ports,
        public: u16,
        service: TcpListener,
        has_lease: Arc<AtomicBool>,
    }

    impl Lab {
        async fn new() -> Self {
            let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
            let port = |it: &TcpListener| it.local_addr().unwrap().port();
            let (service, has_lease) = (bind().await, Arc::new(AtomicBool::new(true)));
            let (public, shared) = (port(&bind().await), Arc::clone(&has_lease));
            let all = [Port {
                service: "web".to_owned(),
                public,
                private: port(&service),
                target: 80,
            }];
            let ports = Ports::new(&all, Arc::new(move || shared.load(Ordering::SeqCst)));
            Self {
                ports,
                public,
                service,
                has_lease,
            }
        }

        async fn apply(&mut self, is_listed: bool) -> Readiness {
            let ports = is_listed.then_some(self.public).into_iter().collect();
            let readiness = self
                .ports
                .apply(Report {
                    readiness: Readiness::Up,
                    ports,
                })
                .await;
            tokio::task::yield_now().await;
            readiness
        }

        /// The client's and the service's ends.
        async fn connect(&self) -> io::Result<(TcpStream, TcpStream)> {
            let client = TcpStream::connect(("127.0.0.1", self.public)).await?;
            Ok((client, self.service.accept().await?.0))
        }
    }

    #[tokio::test]
    async fn a_port_needs_the_report_and_the_lease_and_resets_its_connections_when_it_closes() {
        let mut lab = Lab::new().await;
        for (is_listed, has_lease) in [(false, true), (true, false)] {
            lab.has_lease.store(true, Ordering::SeqCst);
            assert_eq!(lab.apply(true).await, Readiness::Up);
            let (mut client, mut service) = lab.connect().await.unwrap();
            client.write_u8(7).await.unwrap();
            assert_eq!(service.read_u8().await.unwrap(), 7);
            lab.has_lease.store(has_lease, Ordering::SeqCst);
            lab.apply(is_listed).await;
            assert_eq!(client.read_u8().await.unwrap_err().kind(), ConnectionReset);
            assert_eq!(service.read_u8().await.unwrap_err().kind(), ConnectionReset);
            assert_eq!(lab.connect().await.unwrap_err().kind(), ConnectionRefused);
        }
    }

    #[tokio::test]
    async fn no_byte_passes_after_the_lease_even_before_the_port_has_closed() {
        let mut lab = Lab::new().await;
        lab.apply(true).await;
        let (mut client, mut service) = lab.connect().await.unwrap();
        lab.has_lease.store(false, Ordering::SeqCst);
        service.write_u8(7).await.unwrap();
        assert_eq!(client.read_u8().await.unwrap_err().kind(), ConnectionReset);
    }

    #[tokio::test]
    async fn a_long_answer_arrives_whole_after_the_client_has_closed_its_half() {
        let mut lab = Lab::new().await;
        lab.apply(true).await;
        let (mut client, mut service) = lab.connect().await.unwrap();
        client.shutdown().await.unwrap();
        assert_eq!(service.read(&mut [0]).await.unwrap(), 0);
        tokio::spawn(async move { service.write_all(&vec![7; 8 << 20]).await });
        assert_eq!(client.read_to_end(&mut Vec::new()).await.unwrap(), 8 << 20);
    }

    #[tokio::test]
    async fn a_port_that_cannot_be_opened_is_unhealthy() {
        let mut lab = Lab::new().await;
        let _other = TcpListener::bind(("127.0.0.1", lab.public)).await.unwrap();
        assert!(matches!(lab.apply(true).await, Readiness::Unhealthy(_)));
    }
}
