//! Reports the election core's notices, and answers the client that has requested an election.

use crate::driver::commands::Reply;
use crate::driver::context::Context;
use crate::driver::loss;
use crate::observe::alerts::Alert;
use crate::observe::messages::{self, Severity};
use synod_election::{Cluster, Notice};

#[derive(Default)]
pub(super) struct Notices {
    /// The client that waits for the election that it requested.
    caller: Option<Reply>,
}

impl Notices {
    /// Returns false, and refuses the request, if another client is waiting.
    pub(super) fn await_election(&mut self, reply: Reply) -> bool {
        if self.caller.is_some() {
            let busy = "another election request is already in progress";
            drop(reply.send(Err(busy.to_owned())));
            return false;
        }
        self.caller = Some(reply);
        true
    }

    pub(super) fn report(&mut self, cx: &Context, cluster: &Cluster, notice: &Notice) {
        cx.metrics.trace.notice(notice);
        let (severity, text) = messages::of_cluster(cluster.leader(), notice);
        let in_round = messages::of_round(notice).filter(|_| cluster.round() > 0);
        let text = match notice {
            Notice::Lost(lost) => loss::advice(*lost, cluster, cx.holds_backup),
            _ => in_round.map_or(text, str::to_owned),
        };
        let severity = match notice {
            // The client that asked shows the refusal.
            Notice::CallRefused(_) if self.caller.is_some() => Severity::Debug,
            // This candidate cannot win, and the node's status says why.
            Notice::Candidate(_) if !cluster.sees_majority() => Severity::Debug,
            _ => severity,
        };
        match notice {
            Notice::Suspected(token) => cx.alert(Alert::Suspected(*token), &text),
            Notice::OlderDisk { token, .. } => cx.alert(Alert::OlderDisk(*token), &text),
            Notice::HandsOver { .. } => self.reply(Ok(&text)),
            Notice::CallRefused(_) => self.reply(Err(&text)),
            _ => {}
        }
        cx.say(severity, &text);
    }

    /// After the core's last effect, a request for an election that no notice has answered is under way.
    pub(super) fn all_reported(&mut self, cluster: &Cluster) {
        if !cluster.is_calling() {
            self.reply(Ok("an election is in progress"));
        }
    }

    fn reply(&mut self, outcome: Result<&str, &str>) {
        if let Some(caller) = self.caller.take() {
            drop(caller.send(outcome.map(str::to_owned).map_err(str::to_owned)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::testing::{Fixture, view};
    use tokio::sync::oneshot;

    #[test]
    fn a_second_election_request_is_refused_and_the_first_is_answered() {
        let mut notices = Notices::default();
        let [mut first, mut second] = [true, false].map(|is_accepted| {
            let (reply, answer) = oneshot::channel();
            assert_eq!(notices.await_election(reply), is_accepted);
            answer
        });
        assert!(second.try_recv().unwrap().is_err());
        assert!(first.try_recv().is_err(), "not answered yet");
        notices.all_reported(&Fixture::new().cluster(&view()));
        assert!(first.try_recv().unwrap().is_ok());
    }
}
