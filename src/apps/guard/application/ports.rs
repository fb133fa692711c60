//! The application's public ports. They are open only while this copy serves, so a gateway that takes the first CVM to
//! accept a connection needs no health check.
//!
//! They have a thread of their own, so a busy guard delays no client and no closing.

use super::report::Report;
use crate::copy::status::{Readiness, Status};
use crate::gate::{self, Gate, Mark};
use crate::relay::{self, ACCEPT_PAUSE, CONNECTIONS_MAX, Permit};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use synod_compose::{Application, Port};
use synod_net::application::{Certificate, PortKind};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::sleep;

const POLL: Duration = Duration::from_millis(50);

/// Follows the runner's report and the lease, for as long as guard runs.
pub(crate) fn serve(
    application: &Application,
    status: &Arc<Status>,
    gate: Option<Arc<Gate>>,
) -> io::Result<()> {
    relay::raise_file_limit();
    status.set_readiness(Report::read().readiness);
    let (status, shared) = (Arc::clone(status), Arc::clone(status));
    let mut ports = Ports::new(&application.ports, Arc::new(move || shared.takes_clients()));
    ports.tls.clone_from(&application.settings.tls);
    ports.gate.clone_from(&gate);
    let mut reports = Reports {
        shown: Report::read(),
        held: None,
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let follow = async move {
        loop {
            ports.certificate = status.control.certificate();
            let report = reports.next(gate.as_deref());
            status.set_services(report.conditions.clone(), report.services.clone());
            status.set_readiness(ports.apply(report).await);
            sleep(POLL).await;
        }
    };
    let thread = std::thread::Builder::new().name("ports".to_owned());
    thread.spawn(move || runtime.block_on(follow)).map(drop)
}

/// A report can open or close a port, so behind a gate it is held like other output.
struct Reports {
    shown: Report,
    held: Option<(Report, Mark)>,
}

impl Reports {
    fn next(&mut self, gate: Option<&Gate>) -> Report {
        let Some(Gate { barrier, .. }) = gate else {
            return Report::read();
        };
        if self.held.is_none() {
            let (report, mark) = (Report::read(), barrier.mark());
            barrier.set_has_clients(!report.ports.is_empty() || report.readiness == Readiness::Up);
            if report != self.shown {
                barrier.request(mark);
                self.held = Some((report, mark));
            }
        }
        if let Some((report, _)) = self.held.take_if(|it| barrier.is_committed(it.1)) {
            self.shown = report;
        }
        self.shown.clone()
    }
}

struct Ports {
    all: Vec<Port>,
    /// The public ports on which guard ends TLS.
    tls: BTreeSet<u16>,
    certificate: Option<Arc<Certificate>>,
    permit: Arc<Permit>,
    gate: Option<Arc<Gate>>,
    slots: Arc<Semaphore>,
    /// The task of each open port. Dropping it closes the port, and resets its connections.
    open: BTreeMap<u16, JoinSet<()>>,
}

impl Ports {
    fn new(ports: &[Port], permit: Arc<Permit>) -> Self {
        Self {
            all: ports.to_vec(),
            tls: BTreeSet::new(),
            certificate: None,
            permit,
            gate: None,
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
            let is_tls = self.tls.contains(&port.public);
            if is_tls && self.certificate.is_none() {
                report.readiness =
                    Readiness::Starting("waiting for a certificate from the KMS".to_owned());
                continue;
            }
            // The first also takes IPv4, but a kernel may lack IPv6.
            let addresses: [SocketAddr; 2] = [
                (Ipv6Addr::UNSPECIFIED, port.public).into(),
                (Ipv4Addr::UNSPECIFIED, port.public).into(),
            ];
            match TcpListener::bind(&addresses[..]).await {
                Ok(listener) => {
                    let route = Route {
                        public: port.public,
                        private: port.private,
                        certificate: self.certificate.clone().filter(|_| is_tls),
                        permit: Arc::clone(&self.permit),
                        gate: self.gate.clone(),
                    };
                    let task = accept(listener, Arc::new(route), Arc::clone(&self.slots));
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

/// What becomes of the connections to one public port.
struct Route {
    public: u16,
    private: u16,
    /// Set if guard ends TLS.
    certificate: Option<Arc<Certificate>>,
    permit: Arc<Permit>,
    gate: Option<Arc<Gate>>,
}

async fn accept(listener: TcpListener, route: Arc<Route>, slots: Arc<Semaphore>) {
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
        let route = Arc::clone(&route);
        connections.spawn(async move {
            // The client learns of an error by a reset.
            drop(forward(client, &route).await);
            drop(slot);
        });
    }
}

async fn forward(mut client: TcpStream, route: &Route) -> io::Result<()> {
    relay::begin(&client)?;
    match &route.certificate {
        None => to_service(&mut client, route).await?,
        Some(_) if !(route.permit)() => return Ok(()),
        Some(certificate) => {
            if let Some(stream) = certificate
                .accept(&mut client, route.public, PortKind::Service)
                .await?
            {
                to_service(stream, route).await?;
            }
        }
    }
    relay::finish(&client)
}

async fn to_service(client: impl AsyncRead + AsyncWrite, route: &Route) -> io::Result<()> {
    let mut service = match &route.gate {
        Some(gate) => gate.connect(route.private).await?,
        None => TcpStream::connect((Ipv4Addr::LOCALHOST, route.private)).await?,
    };
    relay::begin(&service)?;
    gate::both_ways(route.gate.as_deref(), client, &mut service, &*route.permit).await?;
    relay::finish(&service)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::ErrorKind::{ConnectionRefused, ConnectionReset};
    use std::sync::atomic::{AtomicBool, Ordering};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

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
                    conditions: Vec::new(),
                    services: Default::default(),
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
    async fn a_tls_port_stays_closed_without_a_certificate() {
        let mut lab = Lab::new().await;
        lab.ports.tls.insert(lab.public);
        assert!(matches!(lab.apply(true).await, Readiness::Starting(_)));
        assert_eq!(lab.connect().await.unwrap_err().kind(), ConnectionRefused);
    }

    #[tokio::test]
    async fn a_port_that_cannot_be_opened_is_unhealthy() {
        let mut lab = Lab::new().await;
        let _other = TcpListener::bind(("127.0.0.1", lab.public)).await.unwrap();
        assert!(matches!(lab.apply(true).await, Readiness::Unhealthy(_)));
    }
}
