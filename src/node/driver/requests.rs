//! Handles the commands of the API and the prompt. All orders that have queued are offered together.

use super::Driver;
use crate::driver::commands::Ask;
use tokio::sync::mpsc;

impl Driver {
    /// Handles this command and those behind it. A reply is dropped if its client has gone.
    pub(super) async fn on_commands(&mut self, first: Ask, queue: &mut mpsc::Receiver<Ask>) {
        let mut asks = vec![first];
        self.cx.commands.drain(queue, &mut asks);
        for ask in asks {
            match ask {
                Ask::Trade { ticket, wish } => self.history.order(ticket, wish),
                Ask::Say { id, word, reply } => {
                    let decided = self
                        .trading
                        .decide(self.clock.now_ms(), &self.log, id, word);
                    self.perform_trading().await;
                    drop(reply.send(decided.and_then(|()| self.trading.confirm(id, word))));
                }
                Ask::CallElection { reply } => self.election.call(self.clock.now_ms(), reply),
                Ask::Recover { reply } => drop(reply.send(self.election.accept_loss())),
            }
        }
    }

    /// Offers the orders that need no search. Each batch leaves before the next is signed.
    pub(super) async fn offer_orders(&mut self) {
        while self.history.has_orders() {
            let release = |accounts: &_| self.history.release(accounts);
            if !self.trading.offer(self.clock.now_ms(), &self.log, release) {
                break;
            }
            self.perform_trading().await;
        }
    }
}
