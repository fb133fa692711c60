//! Many clients, few entries. Increments that wait are written together, as one entry with one fsync on each disk: while one is on its
//! way the next one gathers, so a busy leader writes larger entries and not more of them.

mod regulars;

use crate::engine::{Engine, Inner, wall_ms};
use crate::entry::{ADDS_LEN_MAX, Add, Body};
use crate::machine::read;
use crate::propose::{ProposeError, unavailable, unknown};
use crate::request::{Answer, Ask};
use crate::state::{Added, Outcome};
use regulars::{BACK_WITHIN, Regulars};
use std::sync::Weak;
use std::time::Duration;
use synod_wire::{Address, TraceContext};
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// Increments that wait for a place in an entry; more are refused at once.
pub const WAITING_LEN_MAX: usize = 16_384;
/// An entry that is not applied by then has an unknown end.
const ENTRY_WITHIN: Duration = Duration::from_secs(5);

/// One client waits.
pub(crate) struct Waiting {
    add: Add,
    told: oneshot::Sender<Result<Added, ProposeError>>,
}

impl Engine {
    /// Adds at the leader in office, and waits until it is applied here.
    pub async fn add(&self, add: Add, deadline: Duration) -> Result<Added, ProposeError> {
        self.0.add(add, deadline).await
    }

    /// Increments that wait for a place in an entry, at most [`WAITING_LEN_MAX`].
    pub fn increments_waiting(&self) -> u64 {
        let adds = &self.0.adds;
        (adds.max_capacity() - adds.capacity()) as u64
    }

    /// The same from any member: the leader in office is asked over the link.
    pub async fn forward(&self, add: Add, deadline: Duration) -> Result<Added, ProposeError> {
        self.forward_traced(add, None, deadline).await
    }

    /// The same, and the leader's log has the client's name for it.
    pub async fn forward_traced(
        &self,
        add: Add,
        traced: Option<TraceContext>,
        deadline: Duration,
    ) -> Result<Added, ProposeError> {
        if self.0.in_office().is_ok() {
            return self.add(add, deadline).await;
        }
        let ask = traced.map_or(Ask::Add(add), |context| Ask::AddTraced(add, context));
        // boxed, or each increment at the leader carried the room for it
        match Box::pin(self.0.out.ask_leader(ask, deadline)).await {
            Ok(Answer::Added(added)) => Ok(added),
            Ok(_) => Err(unknown("the leader sent an unexpected response")),
            Err(why) => Err(why),
        }
    }
}

impl Inner {
    /// A leader that hands over writes nothing more, and one that was elected writes its TermStart first.
    fn holds_the_pen(&self) -> Result<(), ProposeError> {
        match self.out.gate.read(|standing| standing.pen_down) {
            false => Ok(()),
            true => Err(unavailable("writes are paused during a leadership change")),
        }
    }

    pub async fn add(&self, add: Add, deadline: Duration) -> Result<Added, ProposeError> {
        self.in_office().map_err(|_| {
            let leader = self.look().engine_leader;
            ProposeError::NotLeader { leader }
        })?;
        self.holds_the_pen()?;
        // only a key is remembered, and whoever looks at the state waits while a full entry is applied
        let known = add
            .key
            .and_then(|_| read(&self.out.state).answer(&add, wall_ms()));
        if let Some(answer) = known {
            // what we have applied may have been decided by a majority that goes on without us; boxed, or each increment carried the room for it
            let confirmed = Box::pin(self.confirmed(None, deadline)).await;
            return confirmed.map(|_| answer).map_err(|why| match answer {
                // "not added" would be a lie
                Added::Before(_) => unknown(&why.to_string()),
                _ => why,
            });
        }
        let (told, answer) = oneshot::channel();
        match self.adds.try_send(Waiting { add, told }) {
            Ok(()) => {}
            Err(TrySendError::Full(_)) => {
                return Err(unavailable(&format!(
                    "the queue is full with {WAITING_LEN_MAX} increments"
                )));
            }
            Err(TrySendError::Closed(_)) => return Err(unavailable("Raft has stopped")),
        }
        let told = async {
            tokio::select! {
                biased;
                answer = answer => answer.unwrap_or_else(|_| Err(unknown("Raft stopped"))),
                // the others may have it, and another leader knows it by its key
                why = self.out.store.room().ends() => Err(unknown(&why)),
            }
        };
        let late = |_| Err(unknown("no quorum responded before the deadline"));
        tokio::time::timeout(deadline, told)
            .await
            .unwrap_or_else(late)
    }
}

/// Writes what waits until the engine is gone.
pub(crate) async fn serve(
    engine: Weak<Inner>,
    leader: Address,
    mut queue: mpsc::Receiver<Waiting>,
) {
    let mut regulars = Regulars::default();
    while let Some(mut together) = gather(&mut queue, regulars.awaited()).await {
        // nobody waits for an answer any more, and nothing was written: it need not be
        together.retain(|waiting| !waiting.told.is_closed());
        if together.is_empty() {
            continue;
        }
        let Some(engine) = engine.upgrade() else {
            return;
        };
        let adds = together.iter().map(|waiting| waiting.add).collect();
        let added = write(Engine(engine), leader, adds).await;
        // before anybody is told: who is back at once would count twice
        regulars.served(together.len(), queue.len());
        tell(together, added);
    }
}

/// What waits and fits into an entry: one at least, and `awaited` if they come soon. None: the engine is gone.
async fn gather(queue: &mut mpsc::Receiver<Waiting>, awaited: usize) -> Option<Vec<Waiting>> {
    let (until, mut together) = (Instant::now() + BACK_WITHIN, Vec::new());
    queue.recv_many(&mut together, ADDS_LEN_MAX).await;
    while together.len() < awaited {
        let room = ADDS_LEN_MAX - together.len();
        let Ok(1..) = timeout_at(until, queue.recv_many(&mut together, room)).await else {
            break;
        };
    }
    (!together.is_empty()).then_some(together)
}

async fn write(
    engine: Engine,
    leader: Address,
    adds: Vec<Add>,
) -> Result<Vec<Added>, ProposeError> {
    engine.0.holds_the_pen()?;
    let entry = Body::Increment { leader, adds };
    match engine.propose(entry, ENTRY_WITHIN).await?.outcome {
        Outcome::Incremented(added) => Ok(added),
        Outcome::Refused(alarm) => Err(unavailable(&alarm.to_string())),
        other => unreachable!("an increment is applied as one or refused, found {other:?}"),
    }
}

fn tell(together: Vec<Waiting>, added: Result<Vec<Added>, ProposeError>) {
    let mut added = added.map(Vec::into_iter);
    for waiting in together {
        let answer = match &mut added {
            Ok(added) => Ok(added.next().expect("one answer for each increment")),
            Err(why) => Err(why.clone()),
        };
        // whoever has gone asks again under its key, or does not care
        let _ = waiting.told.send(answer);
    }
}
