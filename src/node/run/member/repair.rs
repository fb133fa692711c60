//! Stands in for the driver while a damaged log is repaired before its start: follows the contract, admits the peers
//! and reports what the repair waits for.

use super::background::Background;
use super::{Member, Peers};
use crate::contract::watcher::Sight;
use crate::driver::Ended;
use crate::driver::commands::Ask;
use crate::observe::alerts::Topic;
use crate::observe::conditions::FULL_DISK_REMEDY;
use crate::observe::messages::Severity;
use crate::observe::status::{Missing, Phase, waiting};
use std::sync::Arc;
use std::time::Duration;
use synod_election::must_reregister;
use synod_log::{Fence, PendingRepair, RepairObstacle};
use synod_net::links::Links;
use synod_wire::ChainView;
use tokio::sync::mpsc;

const STATUS_INTERVAL: Duration = Duration::from_millis(500);
const REPAIRING: &str = "this node is fetching a damaged part of its log from its peers";
const SILENT_REMEDY: &str = "Start those voters. If they are lost for good, run synod recover on this node. It then \
    takes a snapshot that they have not confirmed, or discards the entries from the damage on.";
const UNCONFIRMED_REMEDY: &str = "Run synod recover on this node. It then takes that snapshot, keeps its own file \
    and its entries, and votes only in a recovery.";
const ABANDONED: &str = "this node stops waiting for the other voters. It takes a peer's snapshot if one fits, and \
    sets its files aside otherwise. If its status then asks for a recovery, run synod recover again";

impl Member<'_> {
    /// Returns only if this incarnation ends.
    pub(super) async fn attend_repair(
        &mut self,
        repair: &PendingRepair,
        links: &Links,
        (admissions, directory): Peers<'_>,
        asks: &mut mpsc::Receiver<Ask>,
    ) -> Ended {
        let (node, mut background) = (self.node, Background::new(self));
        let mut admitted = background.verify_peers(admissions.clone(), links);
        let fence = Arc::new(Fence::since(node.config.token, node.clock.epoch()));
        let mut sights = background.watch_contract(&fence, links);
        let (_tasks, mut shown) = (background.detach(), None);
        node.status.update(|status| status.muted = true);
        node.status.enter(Phase::Joining, REPAIRING);
        loop {
            tokio::select! {
                () = node.stopped() => return Ended::Stopped,
                () = tokio::time::sleep(STATUS_INTERVAL) => {}
                Some(_) = admitted.recv() => {}
                Some(sight) = sights.recv() => if let Sight::View(view) = sight {
                    directory.follow(&view, &[]);
                    repair.follow(&view);
                    if let Err(ended) = self.take_view(*view) {
                        return ended;
                    }
                },
                Some(ask) = asks.recv() => answer(ask, repair),
            }
            let obstacle = repair.obstacle();
            if obstacle != shown {
                self.show_obstacle(repair, obstacle.clone());
                shown = obstacle;
            }
        }
    }

    /// Keeps the newest view that lists this registration, so that the driver starts from it.
    fn take_view(&mut self, view: ChainView) -> Result<(), Ended> {
        let (token, ours) = (self.node.config.token, self.membership.incarnation);
        let session = self.identity.session.public();
        if view.member(token).is_some_and(|it| it.incarnation > ours) {
            return Err(Ended::Superseded(format!(
                "a newer incarnation of token {token} has registered"
            )));
        }
        if view
            .former
            .iter()
            .any(|it| it.token == token && it.session == session)
        {
            return Err(Ended::Fenced(format!(
                "token {token} is no longer active on the contract"
            )));
        }
        if must_reregister(&view, token, session, view.block.time) {
            return Err(Ended::Anew(
                "the registration has expired during a repair of the log".to_owned(),
            ));
        }
        // After a reorganisation, the watcher sends the registration again.
        if view.member(token).is_some_and(|it| it.session == session) {
            self.node
                .status
                .update(|status| status.view = Some(view.clone()));
            self.membership.view = view;
        }
        Ok(())
    }

    fn show_obstacle(&self, repair: &PendingRepair, obstacle: Option<RepairObstacle>) {
        let (status, notifier) = (&self.node.status, &self.node.commands.notifier);
        let (found, remedy) = match obstacle {
            None => return status.enter(Phase::Joining, REPAIRING),
            Some(RepairObstacle::SilentVoters(voters)) => {
                let names = Vec::from_iter(voters.iter().map(|it| format!("node {it}")));
                (
                    format!("no answer from {}", names.join(" and ")),
                    SILENT_REMEDY,
                )
            }
            Some(RepairObstacle::UnconfirmedSnapshot) => (
                "only a snapshot that too few voters can confirm".to_owned(),
                UNCONFIRMED_REMEDY,
            ),
            Some(RepairObstacle::Disk(why)) => (
                format!("a disk that cannot store it: {why}"),
                FULL_DISK_REMEDY,
            ),
        };
        let missing = Missing {
            what: Missing::REPAIR,
            expected: format!("a good copy ({})", repair.damage()),
            found,
            remedy: remedy.to_owned(),
        };
        let (text, _) = waiting(missing.clone());
        notifier.report(self.node.config.token, Severity::Warn, &text);
        notifier.raise(Topic::Condition("log_damaged", None), &text);
        status.wait(Phase::Joining, missing);
    }
}

/// A reply is dropped if its client has gone.
fn answer(ask: Ask, repair: &PendingRepair) {
    match ask {
        Ask::Recover { reply } if repair.abandon() => {
            drop(reply.send(Ok(ABANDONED.to_owned())));
        }
        Ask::Recover { reply } | Ask::CallElection { reply } | Ask::Decide { reply, .. } => {
            drop(reply.send(Err(REPAIRING.to_owned())));
        }
        // The API takes no orders before the log has started.
        Ask::Trade { .. } => {}
    }
}
