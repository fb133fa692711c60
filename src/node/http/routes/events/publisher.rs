//! Produces the events of `GET /events`. It polls the node, and publishes whatever differs from the previous poll.
//! Values that advance on a healthy node, such as heartbeat ages and the applied index, do not cause an event.

use super::LINE_LEN_MAX;
use crate::http::node::leader;
use crate::http::routes::ledger::balance_sheet;
use crate::http::routes::prelude::*;
use crate::observe::events::Subject;
use std::collections::BTreeMap;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::TryRecvError;

/// Between two looks while somebody listens: as often as the driver shows something new.
const LOOK_EVERY: Duration = Duration::from_millis(50);
/// The same while no client is connected, so that one that returns finds what it has missed.
const LOOK_SELDOM: Duration = Duration::from_millis(250);
/// The most trades that one poll reports. If more have changed, every client starts again.
const TRADES_MAX: u32 = 500;

#[derive(Default)]
struct Published {
    state: Option<[types::StateEvent; 2]>,
    members: Option<types::Members>,
    counter: Option<types::Counter>,
    balances: Option<types::Balances>,
    /// The number of decided trades in the log. `None` before the first poll.
    decided: Option<u64>,
    /// Undecided ones, by id.
    open: BTreeMap<String, types::Trade>,
}

impl NodeBackend {
    /// Looks and tells until it is aborted.
    pub async fn tell(self: Arc<Self>) {
        let (_, mut lines) = self.commands.notifier.lines();
        let mut told = Published::default();
        loop {
            let snapshot = self.status.read();
            told.look(&self, &snapshot);
            while let Some(reported) = next_line(&mut lines) {
                self.events
                    .tell(snapshot.incarnation.0, Subject::Line, &reported);
            }
            let pause = match self.events.listeners() {
                0 => LOOK_SELDOM,
                1.. => LOOK_EVERY,
            };
            tokio::time::sleep(pause).await;
        }
    }
}

impl Published {
    fn look(&mut self, node: &NodeBackend, snapshot: &StatusSnapshot) {
        let (events, incarnation) = (&*node.events, snapshot.incarnation.0);
        // as their routes, which do not answer then
        let readable = node.readable().is_ok();
        if readable {
            self.look_at_trades(node, snapshot);
        }
        let now = states(snapshot);
        if self.state.as_ref() != Some(&now) {
            let [own, public_text] = &now;
            events.publish_by_reader(incarnation, Subject::State, own, public_text);
            self.state = Some(now);
        }
        let members = node.member_list();
        let mut still = members.clone();
        for member in &mut still.members {
            (member.last_heard_ms, member.applied) = (None, 0);
        }
        if is_news(&mut self.members, still) {
            events.tell(incarnation, Subject::Members, &members);
        }
        if !readable {
            (self.counter, self.balances, self.decided) = (None, None, None);
            self.open.clear();
            events.withdraw(Subject::Counter);
            return events.withdraw(Subject::Balances);
        }
        let counter = node.counter();
        let mut still = counter.clone();
        still.applied_index = 0;
        if is_news(&mut self.counter, still) {
            events.tell(incarnation, Subject::Counter, &counter);
        }
        let balances = balance_sheet(node, snapshot);
        let mut still = balances.clone();
        still.applied_index = 0;
        if is_news(&mut self.balances, still) {
            events.tell(incarnation, Subject::Balances, &balances);
        }
    }

    fn look_at_trades(&mut self, node: &NodeBackend, snapshot: &StatusSnapshot) {
        // what was decided before the first look is the past
        let from = self.decided.unwrap_or(u64::MAX);
        // More than a page of trades follows any that has left the memory.
        let total = node.with_state(|state| state.accounts.trades_total());
        if total.saturating_sub(from) > TRADES_MAX.into() {
            node.events.forget();
            *self = Self::default();
            self.decided = Some(total);
            return;
        }
        let (page, _) = node.recent_trades(snapshot, from, TRADES_MAX);
        let open = page.open.into_iter().map(|trade| (trade.id.clone(), trade));
        let open: BTreeMap<String, types::Trade> = open.collect();
        let is_new = |trade: &&types::Trade| self.open.get(&trade.id) != Some(*trade);
        let changed = open.values().filter(is_new);
        let news: Vec<&types::Trade> = changed.chain(&page.trades).collect();
        if page.next.is_some() || news.len() > TRADES_MAX as usize {
            node.events.forget();
            *self = Self::default();
        } else {
            for trade in news {
                let incarnation = snapshot.incarnation.0;
                node.events.tell(incarnation, Subject::Trade, trade);
            }
        }
        (self.decided, self.open) = (Some(page.total_trades), open);
    }
}

/// Records `now`, and returns whether it differs from what was recorded before.
fn is_news<T: PartialEq>(before: &mut Option<T>, now: T) -> bool {
    let differs = before.as_ref() != Some(&now);
    *before = Some(now);
    differs
}

/// The event for trusted clients, and the one for all others.
fn states(snapshot: &StatusSnapshot) -> [types::StateEvent; 2] {
    [
        state(snapshot),
        state(&snapshot.clone().for_unauthenticated()),
    ]
}

fn state(snapshot: &StatusSnapshot) -> types::StateEvent {
    types::StateEvent {
        sentence: snapshot.sentence(),
        remedy: snapshot
            .missing
            .as_ref()
            .map(|missing| missing.remedy.clone()),
        phase: snapshot.phase.name().to_owned(),
        term: snapshot.view.as_ref().map_or(0, |view| view.term.0),
        leader: leader(snapshot).map(|token| token.0),
        takes_writes: snapshot.takes_writes(),
    }
}

fn next_line(lines: &mut broadcast::Receiver<String>) -> Option<types::LineEvent> {
    let text = match lines.try_recv() {
        Ok(line) => line.chars().take(LINE_LEN_MAX).collect(),
        Err(TryRecvError::Lagged(lost)) => {
            format!("({lost} lines were dropped from this stream; see the node's log)")
        }
        Err(TryRecvError::Empty | TryRecvError::Closed) => return None,
    };
    Some(types::LineEvent { text })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observe::status::{Missing, Phase, SharedStatus, Trouble, waiting};

    #[test]
    fn state_has_a_summary_sentence_and_a_separate_remedy() {
        let missing = Missing {
            what: "gas",
            expected: "1 ether".to_owned(),
            found: "none".to_owned(),
            remedy: "send some".to_owned(),
        };
        let mut snapshot = StatusSnapshot {
            phase: Phase::WaitingForGas,
            summary: "Waiting for gas. Needed: 1 ether. Found: none. send some".to_owned(),
            missing: Some(missing),
            ..StatusSnapshot::default()
        };
        let told = state(&snapshot);
        assert_eq!(
            told.sentence,
            "Waiting for gas. Needed: 1 ether. Found: none"
        );
        assert_eq!(told.remedy.as_deref(), Some("send some"));
        (snapshot.missing, snapshot.summary) = (None, "leads term 4".to_owned());
        (snapshot.is_leading, snapshot.pen_down) = (true, true);
        let told = state(&snapshot);
        assert_eq!(
            (told.sentence.as_str(), told.remedy),
            ("leads term 4", None)
        );
        assert!(!told.takes_writes, "it hands its office over");
    }

    #[test]
    fn unauthenticated_clients_get_the_state_without_endpoint_text() {
        let trouble = Trouble {
            public_text: "rpc_refused: it answered with an error",
            whole: "call 555-0100".to_owned(),
        };
        let shared = SharedStatus::default();
        shared.held_up(Phase::WaitingForChain, &trouble, |why| {
            waiting(Missing {
                what: "RPC endpoint",
                expected: "answers".to_owned(),
                found: why.to_owned(),
                remedy: format!("mend it: {why}"),
            })
        });
        let [own, public_text] = states(&shared.read());
        for (told, why) in [
            (own, trouble.whole.as_str()),
            (public_text, trouble.public_text),
        ] {
            let sentence = format!("Waiting for RPC endpoint. Needed: answers. Found: {why}");
            assert_eq!(told.sentence, sentence);
            assert_eq!(told.remedy, Some(format!("mend it: {why}")));
        }
    }
}
