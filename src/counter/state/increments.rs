//! Applies increments: plain ones, those with an idempotency key, and those in a session.

use super::{Counter, OPERATIONS_LEN_MAX, Response};
use crate::alarm::AlarmKind;
use crate::increment::{Add, Added, Operation, Written};
use crate::quota::ClientId;
use crate::request::{Reply, Request};
use crate::sessions::SessionId;
use synod_log::{BATCH_LEN_MAX, Context};
use synod_proof::{IncrementOperation, IncrementRequest};
use synod_wire::{Address, Term};

/// The leader that wrote an entry.
#[derive(Clone, Copy)]
struct Author {
    term: Term,
    leader: Address,
}

impl Counter {
    pub(super) fn increment(
        &mut self,
        context: &mut Context,
        leader: Address,
        adds: &[Add],
    ) -> Result<Response, AlarmKind> {
        let is_valid = (1..=BATCH_LEN_MAX).contains(&adds.len()) && adds.iter().all(Add::is_valid);
        let author = self.begin(context, leader, is_valid)?;
        let add = |add: &Add| self.add_keyed(context, author, ClientId::UNNAMED, *add);
        Ok(Response::Incremented(adds.iter().map(add).collect()))
    }

    pub(super) fn serve(
        &mut self,
        context: &mut Context,
        leader: Address,
        requests: &[Request],
    ) -> Result<Response, AlarmKind> {
        let author = self.begin(context, leader, are_valid(requests))?;
        let reply = |request: &Request| self.reply(context, author, *request);
        Ok(Response::Replies(requests.iter().map(reply).collect()))
    }

    /// Checks an entry, and then expires keys and sessions.
    fn begin(
        &mut self,
        context: &mut Context,
        leader: Address,
        is_valid: bool,
    ) -> Result<Author, AlarmKind> {
        let term = context.log().term.as_ref().ok_or(AlarmKind::NoTerm)?.term;
        if !is_valid {
            return Err(AlarmKind::BadIncrement);
        }
        if !context.set_author(leader) {
            return Err(AlarmKind::ForeignAuthor);
        }
        self.keys.advance(context.time_ms());
        self.sessions.advance(context.time_ms());
        Ok(Author { term, leader })
    }

    fn reply(&mut self, context: &mut Context, author: Author, request: Request) -> Reply {
        match request {
            Request::Keyed { client, key, count } => {
                let key = Some(key);
                Reply::Added(self.add_keyed(context, author, client, Add { count, key }))
            }
            Request::Open { client, nonce } => {
                let opened = self.sessions.open(client, nonce, context.time_ms());
                opened.map_or(Reply::TooManySessions, Reply::Opened)
            }
            Request::Sequenced {
                session,
                sequence,
                count,
            } => self.add_sequenced(context, author, session, sequence, count),
            Request::Close(session) => {
                self.sessions.close(session);
                Reply::Closed
            }
        }
    }

    fn add_keyed(
        &mut self,
        context: &mut Context,
        author: Author,
        client: ClientId,
        add: Add,
    ) -> Added {
        if let Some(added) = self.keys.known(client, &add) {
            return added;
        }
        let request = match add.key {
            Some(key) => IncrementRequest::Key { hash: key.0 },
            None => IncrementRequest::Anonymous,
        };
        let added = self.add(context, author, add.count, request);
        if let (Added::Now(written), Some(key)) = (added, add.key) {
            self.keys.remember(client, context.time_ms(), key, written);
        }
        added
    }

    fn add_sequenced(
        &mut self,
        context: &mut Context,
        author: Author,
        id: SessionId,
        sequence: u64,
        count: u32,
    ) -> Reply {
        let time_ms = context.time_ms();
        let Some(session) = self.sessions.touch(id, time_ms) else {
            return Reply::NoSession;
        };
        let lowest = session.lowest();
        if sequence < lowest {
            return Reply::TooOld { lowest };
        }
        if let Some(written) = session.find(sequence) {
            return Reply::Added(written.repeated(count));
        }
        let hash = id.hash();
        let request = IncrementRequest::Session { hash, sequence };
        let added = self.add(context, author, count, request);
        if let Added::Now(written) = added {
            let session = self.sessions.touch(id, time_ms).expect("found above");
            session.remember(sequence, written);
        }
        Reply::Added(added)
    }

    fn add(
        &mut self,
        context: &mut Context,
        author: Author,
        count: u32,
        request: IncrementRequest,
    ) -> Added {
        let Some(value) = self.value.checked_add(u64::from(count)) else {
            self.raise(context, AlarmKind::CounterFull);
            return Added::Full;
        };
        self.value = value;
        context.record(&synod_proof::Operation::Increment(IncrementOperation {
            value,
            count,
            request,
        }));
        self.operations_total += 1;
        if self.operations.len() == OPERATIONS_LEN_MAX {
            self.operations.pop_front();
        }
        self.operations.push_back(Operation {
            timestamp_ms: context.time_ms(),
            new_value: value,
            leader: author.leader,
            index: context.index(),
            count,
        });
        Added::Now(Written {
            count,
            new_value: value,
            operation_id: self.operations_total,
            index: context.index(),
            term: author.term,
        })
    }
}

pub(super) fn are_valid(requests: &[Request]) -> bool {
    (1..=BATCH_LEN_MAX).contains(&requests.len()) && requests.iter().all(Request::is_valid)
}
