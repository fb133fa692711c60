//! The parts of a node that exist before it is registered: its data directory, status and API.

use super::NodeError;
use super::certificate;
use super::listeners::Listeners;
use super::tasks::Tasks;
use crate::clock::Clock;
use crate::config::{Config, DEVELOPMENT_CHAIN};
use crate::datadir::DataDir;
use crate::driver::commands::{Ask, CommandQueue};
use crate::http::{self, Access, Callers, NodeBackend, Route, control};
use crate::identity::absence::Absence;
use crate::identity::adoption::Adoption;
use crate::identity::boot::BootError;
use crate::observe::metrics::Metrics;
use crate::observe::status::SharedStatus;
use crate::peers::admission::monitor::AllowedHashes;
use crate::sizing::Quotas;
use std::sync::{Arc, Mutex};
use synod_etcd::Etcd;
use synod_log::runtime;
use synod_net::certificate::{Certificates, Issuer};
use synod_net::tls::{TlsFault, TlsIdentity};
use synod_wire::ballot::Domain;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};

pub(super) struct Node {
    pub config: Arc<Config>,
    pub clock: Clock,
    pub disk: Arc<DataDir>,
    pub adoption: Arc<Adoption>,
    pub status: Arc<SharedStatus>,
    pub metrics: Arc<Metrics>,
    pub commands: Arc<CommandQueue>,
    pub backend: Arc<NodeBackend>,
    pub etcd: Etcd,
    pub tls: TlsIdentity,
    /// Turns true when the caller or the prompt stops the node.
    pub stop: watch::Receiver<bool>,
}

impl Node {
    /// Locks the data directory and binds the ports. Also returns the receiving end of the command queue.
    pub(super) async fn open(
        mut config: Config,
        stop: watch::Receiver<bool>,
    ) -> Result<(Self, Listeners, mpsc::Receiver<Ask>), NodeError> {
        let quotas = Quotas::of(&config);
        let (commands, asks) = CommandQueue::new();
        let stop = either(stop, commands.quitting());
        let clock = Clock::start();
        let disk = DataDir::open(&config.data_dir, config.cluster(), config.token);
        let disk = Arc::new(disk.map_err(BootError::from)?);
        let mut adoption = Adoption::open(disk.clone()).map_err(BootError::from)?;
        if config.auto_restart {
            adoption.absence = Absence::open(disk.clone()).map_err(BootError::from)?;
        }
        let adoption = Arc::new(adoption);
        let listeners = Listeners::bind(&mut config).await?;
        let (config, commands) = (Arc::new(config), Arc::new(commands));
        let (status, metrics) = (Arc::<SharedStatus>::default(), Arc::<Metrics>::default());
        status.show_rollback_tolerance(config.rollback_tolerance);
        status.show_variables_check(config.checks_variables);
        let backend = Arc::new(NodeBackend::new(
            config.clone(),
            status.clone(),
            metrics.clone(),
            commands.clone(),
            adoption.clone(),
        ));
        backend.app_policy.get_or_init(|| config.apps.clone());
        if let Some(rule) = config.contract_rule {
            let published = Mutex::default();
            let allowed = || Arc::new(AllowedHashes { rule, published });
            backend.allowed_hashes.get_or_init(allowed);
        }
        let node = Self {
            clock,
            disk,
            adoption,
            status,
            metrics,
            commands,
            etcd: backend.open_etcd(&config.kv, quotas),
            backend,
            tls: TlsIdentity::generate().map_err(BootError::keys)?,
            stop,
            config,
        };
        Ok((node, listeners, asks))
    }

    /// Starts the control socket and the HTTP API, which show the progress of the start.
    pub(super) async fn serve_api(
        &self,
        listener: TcpListener,
        routes: Vec<Route>,
    ) -> Result<Tasks, NodeError> {
        let (mut tasks, backend) = (Tasks::default(), || self.backend.clone());
        let certificates = self.certificates(&mut tasks).map_err(BootError::keys)?;
        let certificates = certificates.map(|it| {
            it.with_apps(self.config.apps.clone())
                .with_client_ca(self.config.client_ca.clone())
        });
        let (socket, etcd) = (self.disk.control_socket(), || Some(self.etcd.clone()));
        let control =
            control::serve_node(&socket, backend(), routes.clone(), etcd(), self.stopped());
        tasks.add(&control.await?);
        tasks.spawn(backend().tell());
        let (mut access, stopped) = (access(&self.config), self.stopped());
        // Like a token, a CA closes the API of a development chain.
        access.open &= self.config.client_ca.is_none();
        tasks.spawn(http::serve_node(
            listener,
            certificates,
            backend(),
            routes,
            etcd(),
            access,
            stopped,
        ));
        Ok(tasks)
    }

    fn certificates(&self, tasks: &mut Tasks) -> Result<Option<Certificates>, TlsFault> {
        if !self.config.cluster_ca {
            let certificate = self.config.http_tls.as_ref();
            return certificate.map(|it| it.show(&self.tls)).transpose();
        }
        let (issuer, certificates) = Issuer::new(self.tls.clone())?;
        let (config, backend) = (self.config.clone(), self.backend.clone());
        tasks.spawn(certificate::keep_valid(issuer, config, backend));
        Ok(Some(certificates))
    }

    pub(super) fn stopped(&self) -> impl Future<Output = ()> + use<> {
        stopped(self.stop.clone())
    }
}

/// True as soon as one of the two is.
fn either(one: watch::Receiver<bool>, two: watch::Receiver<bool>) -> watch::Receiver<bool> {
    let (sender, both) = watch::channel(false);
    runtime::spawn(async move {
        tokio::select! {
            () = stopped(one) => {}
            () = stopped(two) => {}
        }
        sender.send_replace(true);
        // Keep the channel open, because receivers would see its closing as another change.
        sender.closed().await;
    });
    both
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // A dropped sender also stops the node, because nothing else could.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// With a token, local clients need credentials too. Without one, they may write only on a development chain.
fn access(config: &Config) -> Access {
    let token = config.http_token.clone();
    let from = match config.http.ip().is_loopback() && token.is_none() {
        true => Callers::Here(config.http_names.clone()),
        false => Callers::Anywhere,
    };
    Access {
        from,
        open: token.is_none() && config.chain_id == DEVELOPMENT_CHAIN,
        token,
        domain: Domain {
            chain_id: config.chain_id,
            contract: config.contract,
        },
        keys: config.http_keys.clone(),
        rate: config.http_rate,
    }
}
