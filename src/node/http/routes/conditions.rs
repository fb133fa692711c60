//! Gathers the facts for the list of conditions, and runs the task that watches it.

use super::prelude::*;
use crate::config::DEVELOPMENT_CHAIN;
use crate::identity::boot::place;
use crate::observe::conditions::alerting::Alerting;
use crate::observe::conditions::members::{self, Absences};
use crate::observe::conditions::{Facts, derive};
use crate::observe::import::{self, ImportWatch};
use crate::observe::volumes::{self, Audience};
use crate::observe::{confidence, kv_space};
use synod_api::types::{Condition, FullStatus, Member, SigningStatus};
use synod_election::RollbackTolerance;
use synod_kv::{ImportPhase, ImportStatus, Kv};
use synod_log::Log;
use synod_log::format::audit::Health;

const INTERVAL: Duration = Duration::from_secs(1);
/// A voter that is silent for longer is not just restarting. A CVM takes minutes to boot, and a local process seconds.
const LOST_AFTER: Duration = Duration::from_secs(300);
const LOST_AFTER_IN_DEVELOPMENT: Duration = Duration::from_secs(20);

impl NodeBackend {
    pub(super) fn conditions(
        &self,
        status: &FullStatus,
        signing: Option<&SigningStatus>,
        members: &[Member],
        audience: Audience,
    ) -> Vec<Condition> {
        let mut all = derive(&Facts {
            status,
            signing,
            members,
            admission: &self.admission(members),
        });
        // A task's own report is the more exact one.
        let reported = self.status.conditions();
        all.retain(|it| {
            !reported
                .iter()
                .any(|own| (&own.code, own.node) == (&it.code, it.node))
        });
        all.extend(reported);
        let kv = self.etcd.get().map(synod_etcd::Etcd::metrics);
        all.extend(kv.as_ref().and_then(kv_space::full_namespaces));
        all.extend(volumes::conditions(&self.metrics.volumes(), audience));
        all.sort_by_key(|it| it.severity);
        all
    }

    /// Raises the alerts, and exchanges with the other members what heartbeats do not carry. Runs until it is aborted.
    pub(crate) async fn watch_conditions(self: Arc<Self>, log: Log) {
        let (mut alerting, mut absences) = (Alerting::default(), Absences::default());
        let mut import = ImportWatch::new();
        loop {
            let (status, members) = (self.full_status(Reader::Own), self.member_list().members);
            log.report_health(self.health(&members));
            self.find_import(&log, &mut import);
            let signing = confidence::status(&log);
            let conditions = self.conditions(&status, Some(&signing), &members, Audience::Public);
            let anchor_interval = Duration::from_secs(status.anchor.map_or(0, |it| it.interval_s));
            alerting.update(
                self.config.token,
                &self.commands.notifier,
                &conditions,
                anchor_interval,
            );
            tokio::join!(
                self.find_stopped(&log, &members),
                self.find_lost(&log, &members, &mut absences),
                self.read_volumes(&log),
                tokio::time::sleep(INTERVAL)
            );
        }
    }

    /// A node that sees no commits has outdated reports, so it shows none.
    async fn read_volumes(&self, log: &Log) {
        let volumes = match self.status.sees_commits() {
            true => volumes::read(log).await,
            false => Vec::new(),
        };
        self.metrics.show_volumes(volumes);
    }

    fn find_import(&self, log: &Log, watch: &mut ImportWatch<ImportStatus>) {
        let status = log.with_state(|state| state.get::<Kv>().import_status());
        let step =
            status.filter(|it| it.phase != ImportPhase::Finished && self.status.sees_commits());
        let condition = watch.condition(step, tokio::time::Instant::now());
        let is_abandoned = condition.as_ref().is_some_and(Condition::is_critical);
        self.metrics.show_import_abandoned(is_abandoned);
        self.status.set_conditions(import::ABANDONED, condition);
    }

    fn health(&self, members: &[Member]) -> Health {
        let (reads_chain, gas) = self.status.look(|it| (it.chain_trouble.is_none(), it.gas));
        let in_budget = |gas| crate::observe::status::Gas {
            balance_wei: self.status.gas_budget_wei(),
            ..gas
        };
        let heard = members.iter().filter(|it| it.seated && it.state == "ALIVE");
        Health {
            reads_chain,
            elections_left: gas.map(|it| it.elections()),
            elections_in_budget: gas.map(|it| in_budget(it).elections()),
            hears: heard.map(|it| Token(it.token_id)).collect(),
            ..Health::default()
        }
    }

    /// A heartbeat says only that its sender cannot vote, so such a voter is asked why.
    async fn find_stopped(&self, log: &Log, members: &[Member]) {
        let muted = members
            .iter()
            .filter(|it| it.seated && it.muted && it.state == "ALIVE");
        let answers = log
            .ask_health(muted.map(|it| Token(it.token_id)).collect(), INTERVAL)
            .await;
        let stopped = answers
            .iter()
            .filter(|(_, health)| health.as_ref().is_some_and(|it| it.stopped));
        let conditions = stopped.map(|(token, _)| members::stopped(token.0));
        self.status.set_conditions(members::STOPPED, conditions);
        let damaged = answers
            .iter()
            .filter(|(_, health)| health.as_ref().is_some_and(|it| it.is_refilling));
        let conditions = damaged.map(|(token, _)| members::damaged(token.0));
        self.status.set_conditions(members::DAMAGED, conditions);
    }

    async fn find_lost(&self, log: &Log, members: &[Member], absences: &mut Absences) {
        let after = match self.config.chain_id {
            DEVELOPMENT_CHAIN => LOST_AFTER_IN_DEVELOPMENT,
            _ => LOST_AFTER,
        };
        // Without a tolerance, two restarted voters of three need no owner.
        let needs_owner = self.status.rollback_tolerance() != RollbackTolerance::Disks(0);
        let mut lost = absences
            .lost_voter(members, after, tokio::time::Instant::now())
            .filter(|_| needs_owner && self.status.sees_commits());
        if let Some(node) = lost {
            // It may be cut off only from this node.
            let others = members.iter().filter(|it| it.seated && it.state == "ALIVE");
            let answers = log
                .ask_health(others.map(|it| Token(it.token_id)).collect(), INTERVAL)
                .await;
            lost.take_if(|_| {
                answers
                    .values()
                    .flatten()
                    .any(|it| it.hears.contains(&Token(node)))
            });
        }
        let condition = lost.map(|node| members::lost(node, after, &place(&self.config)));
        self.status.set_conditions(members::LOST, condition);
    }
}
