//! The long-running tasks of a registered node. Those that feed the driver return the channel that it reads.

use super::Member;
use super::registrar::{KeyUsers, Registrar};
use crate::contract::gas::{self, GasMonitor};
use crate::contract::watcher::{Registration, Sight, Watcher, short_max};
use crate::driver::tasks::Report;
use crate::driver::watchdog;
use crate::identity::boot::restarts;
use crate::identity::session::PendingSession;
use crate::identity::tcb;
use crate::observe::webhook::{self, Webhook};
use crate::peers::admission::appraiser::{self, Appraiser};
use crate::peers::admission::monitor::Monitor;
use crate::peers::admission::{Admissions, Change};
use crate::peers::compatibility;
use crate::run::tasks::Tasks;
use std::sync::Arc;
use synod_log::{Fence, Log, runtime};
use synod_net::links::Links;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;

const SIGHTS_MAX: usize = 16;
const CHANGES_MAX: usize = 64;

pub(super) struct Background<'a> {
    member: &'a Member<'a>,
    tasks: Tasks,
    signer: watch::Sender<webhook::Signer>,
    /// Dropping the sender tells the webhook's task to deliver what is queued and end.
    webhook: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
}

impl<'a> Background<'a> {
    /// Starts the webhook, so that it gets the alerts of all other tasks.
    pub(super) fn new(member: &'a Member<'a>) -> Self {
        let (node, config) = (member.node, &member.node.config);
        let (signer, signers) = watch::channel((
            member.membership.incarnation,
            member.identity.session.clone(),
        ));
        let webhook = config.webhook.clone().map(|url| {
            let webhook = Webhook {
                url,
                token: config.token,
                incarnation: member.membership.incarnation,
                session: member.identity.session.clone(),
                roots: config.webhook_roots.clone(),
                pause: webhook::PAUSE,
            };
            let (alerts, (end, ends)) = (node.commands.notifier.topics(), oneshot::channel());
            (
                end,
                runtime::spawn(webhook::deliver(webhook, signers, alerts, ends)),
            )
        });
        Self {
            member,
            tasks: Tasks::default(),
            signer,
            webhook,
        }
    }

    pub(super) fn verify_peers(
        &mut self,
        admissions: Arc<Admissions>,
        links: &Links,
    ) -> mpsc::Receiver<Change> {
        let (member, node) = (self.member, self.member.node);
        let appraiser = Arc::new(Appraiser {
            chain_id: node.config.chain_id,
            contract: node.config.contract,
            chain: member.chain.clone(),
            links: links.clone(),
            attester: member.identity.attester.clone(),
        });
        if let Some(allowed) = node.backend.allowed_hashes.get() {
            let monitor = Monitor {
                token: node.config.token,
                chain: member.chain.clone(),
                allowed: allowed.clone(),
                admissions: admissions.clone(),
                attester: member.identity.attester.clone(),
                metrics: node.metrics.clone(),
                notifier: node.commands.notifier.clone(),
                frugal: member.polls.is_frugal(),
            };
            self.tasks.spawn(monitor.run());
        }
        let (sender, changes) = mpsc::channel(CHANGES_MAX);
        let task = appraiser::keep(admissions, appraiser, node.clock, sender);
        self.tasks.spawn(task);
        changes
    }

    pub(super) fn watch_contract(
        &mut self,
        gate: &Arc<Fence>,
        links: &Links,
    ) -> mpsc::Receiver<Sight> {
        let (member, config, polls) = (self.member, &self.member.node.config, &self.member.polls);
        let hints = polls.clone().follow_handshakes(links.clone());
        self.tasks.spawn(hints);
        let watcher = Watcher {
            chain: member.chain.clone(),
            wallet: member.identity.wallet.clone(),
            gate: gate.clone(),
            driver: polls.members.clone(),
            confirmations: match config.confirmations {
                0 => 0,
                blocks => blocks + 4,
            },
            short_max: short_max(config.stale_after),
        };
        let own = Registration {
            token: config.token,
            incarnation: member.membership.incarnation,
            block: member.membership.view.block,
        };
        let (sender, sights) = mpsc::channel(SIGHTS_MAX);
        let task = watcher.follow_from(Some(own), polls.clone(), sender);
        self.tasks.spawn(task);
        sights
    }

    /// Warns of low gas, of a coming TCB update, and of a driver that hangs.
    pub(super) fn monitor_health(&mut self) {
        let (member, node) = (self.member, self.member.node);
        let notifier = || node.commands.notifier.clone();
        let gas = GasMonitor {
            token: node.config.token,
            chain: member.chain.clone(),
            wallet: member.identity.wallet.clone(),
            shared_status: node.status.clone(),
            notifier: notifier(),
            metrics: node.metrics.clone(),
            max_age_s: node.config.policy.max_age_s,
            max_lifetime_s: Default::default(),
        };
        self.tasks
            .spawn(restarts::forget_when_stable(node.disk.clone()));
        let interval = gas::interval(member.polls.is_frugal());
        self.tasks.spawn(gas::keep_every(gas, interval));
        let tcb = tcb::Monitor {
            config: node.config.clone(),
            attester: member.identity.attester.clone(),
            metrics: node.metrics.clone(),
        };
        self.tasks.spawn(tcb.run());
        let watchdog = watchdog::run(node.status.clone(), notifier());
        self.tasks.spawn(watchdog);
    }

    /// Watches the list of conditions, and finds members whose program cannot follow the log.
    pub(super) fn monitor_members(&mut self, log: &Log, fence: &Arc<Fence>, links: &Links) {
        let node = self.member.node;
        self.tasks
            .spawn(node.backend.clone().watch_conditions(log.clone()));
        let monitor = compatibility::Monitor {
            token: node.config.token,
            log: log.clone(),
            fence: fence.clone(),
            links: links.clone(),
            status: node.status.clone(),
            notifier: node.commands.notifier.clone(),
        };
        self.tasks.spawn(monitor.run());
    }

    /// Gives the etcd API its log, which starts watches and the leader's duties.
    pub(super) fn serve_etcd(&mut self, log: &Log) {
        self.tasks
            .spawn(self.member.node.etcd.clone().run(log.handle()));
    }

    pub(super) fn schedule_backups(&mut self, log: &Log) {
        let node = self.member.node;
        let volumes = &node.backend.volumes;
        volumes.configure(node.config.anchor.is_some(), node.config.backup.clone());
        if let Some(options) = node.config.backup.clone() {
            let backend = node.backend.clone();
            self.tasks
                .spawn(backend.run_backup_schedule(log.clone(), options));
        }
    }

    /// Renews the registration, and replaces it if it expires.
    pub(super) fn stay_registered(
        &mut self,
        log: &Log,
        links: &Links,
        reports: mpsc::Sender<Report>,
    ) -> PendingSession {
        let (member, node) = (self.member, self.member.node);
        let registrar = Registrar {
            config: node.config.clone(),
            identity: member.identity.clone(),
            chain: member.chain.clone(),
            adoption: node.adoption.clone(),
            status: node.status.clone(),
            metrics: node.metrics.clone(),
            commands: node.commands.clone(),
            polls: member.polls.clone(),
            users: KeyUsers {
                log: log.clone(),
                links: links.clone(),
                backend: node.backend.clone(),
                webhook: self.signer.clone(),
            },
        };
        let own = member.membership.view.member(node.config.token);
        let own = own.expect("this view showed the registration").clone();
        let pending = PendingSession::default();
        let task = registrar.run(own, pending.clone());
        self.tasks.spawn(async move {
            let Err(why) = task.await;
            // A driver that has stopped needs no report.
            let _ = reports.send(Report::BootAnew(why.to_string())).await;
        });
        pending
    }

    /// The tasks run until the result is dropped. The webhook's then delivers what is queued.
    pub(super) fn detach(self) -> impl Sized + use<> {
        (self.tasks, self.signer, self.webhook)
    }

    /// Aborts all tasks but the webhook's at once. The returned future lets that one deliver its last alerts.
    pub(super) fn stop(self) -> impl Future<Output = ()> + use<'a> {
        drop(self.tasks);
        let webhook = self.webhook;
        async move {
            if let Some((end, task)) = webhook {
                drop(end);
                // A panic in the task is already in the log.
                let _ = task.await;
            }
        }
    }
}
