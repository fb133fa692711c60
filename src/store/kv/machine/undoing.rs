//! Applies the steps of an undo. Their numbers make the owner's signature, and each write, take effect once.

use super::Kv;
use crate::error::Error;
use crate::request::{Command, Op, Txn, UndoStep};
use crate::response::Response;
use crate::version::Version;

impl Kv {
    /// The number that the owner must sign for the next undo.
    pub fn next_undo(&self) -> u64 {
        self.0.last_undo[0].saturating_add(1)
    }

    /// Turns a step into an ordinary transaction for `run`, so that watches and receipts show its writes.
    pub(super) fn undo(
        &mut self,
        step: UndoStep,
        run: impl FnOnce(&mut Self, Command) -> Result<Response, Error>,
    ) -> Result<Response, Error> {
        let [number, id, batch] = self.0.last_undo;
        let continues = (step.number, step.id) == (number, id);
        if !continues && (step.number, step.batch) != (self.next_undo(), 0) {
            return Err(Error::DecisionOutOfOrder);
        }
        if continues && step.batch <= batch {
            // The batch was sent again because its response was lost.
            return Ok(Response::Done {
                revision: self.revision(),
            });
        }
        let revision_of = |key: &[u8]| self.0.keyspace.get(key).map_or(0, Version::mod_revision);
        let unchanged = step
            .writes
            .into_iter()
            .filter(|(shown, put)| revision_of(&put.key) == *shown);
        let puts = unchanged.map(|(_, put)| Op::Put(put)).collect();
        let had_alarm = self.0.alarm;
        let response = run(self, Command::Txn(Txn::new(Vec::new(), puts, Vec::new())));
        match response {
            Ok(_) => self.0.last_undo = [step.number, step.id, step.batch],
            // A batch that does not fit must not stop the clients' writes.
            Err(_) => self.0.alarm = had_alarm,
        }
        response
    }
}
