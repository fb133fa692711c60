//! The directory's counter. Its digest is the newest record's hash, and its note is
//! `directory/1 records=FIRST..NEXT run=ID`.

use super::session::{Outcome, Session};
use crate::approval::Request;
use crate::failure::{Exit, Failure, say};
use crate::options::Options;
use crate::start::find_approval;
use rand_core::{OsRng, RngCore};
use std::sync::Arc;
use synod_client::{Counter, Error, Hash};
use synod_directory::Head;

const NOTE_PREFIX: &str = "directory/1 records=";
/// How often a claim may lose against a running copy's commits.
const CLAIMS_MAX: usize = 1_000;

/// The first read of a run. After a recovery of the cluster it needs the owner's approval.
pub(crate) async fn check(session: &Session, options: &Options) -> Result<Head, Failure> {
    let found = match session.client.read(&options.counter).await {
        Err(Error::Interrupted(found)) => found,
        other => return head_of(other?.as_ref()),
    };
    let head = head_of(found.counter.as_ref())?;
    let request = Request {
        chain_id: options.config.chain_id,
        contract: options.config.contract,
        app: session.client.app().unwrap_or_default(),
        counter: &options.counter,
        value: found.counter.as_ref().map(|it| it.value),
        history: found.history,
        digest: Hash(head.hash),
    };
    let state = if head.next == 0 {
        "is EMPTY"
    } else {
        "may lack its latest writes"
    };
    let message = request.message();
    find_approval(options, &format!("{found}. The volume {state}."), &message)?;
    say(&format!(
        "the application owner has approved this start:\n  {message}"
    ));
    session.client.accept(found.history);
    Ok(head)
}

fn head_of(counter: Option<&Counter>) -> Result<Head, Failure> {
    let Some(counter) = counter else {
        return Ok(Head::default());
    };
    let parse = || {
        let (records, _) = str::from_utf8(&counter.note)
            .ok()?
            .strip_prefix(NOTE_PREFIX)?
            .split_once(' ')?;
        let (first, next) = records.split_once("..")?;
        let (first, next): (u64, u64) = (first.parse().ok()?, next.parse().ok()?);
        (first <= next).then_some(Head {
            first,
            next,
            hash: counter.digest.0,
        })
    };
    parse().ok_or_else(|| {
        if counter.note.starts_with(b"directory/2 ") {
            return Exit::Unavailable
                .with("the volume has been migrated to format 2. Start guard again.");
        }
        if crate::note::Note::parse(&counter.note).is_some() {
            return Exit::Mismatch.with("this counter belongs to a local directory. Pass --local.");
        }
        Exit::Failed.with(format!(
            "counter {} is not that of a volume, or a newer guard has written it. Pass another --counter.",
            counter.name
        ))
    })
}

/// Whether `found` is the same write as `last`, read after a further cold start.
fn is_after_cold_start(found: Option<&Counter>, last: Option<&Counter>) -> bool {
    found.zip(last).is_some_and(|(found, last)| {
        (found.value, found.digest, &found.note) == (last.value, last.digest, &last.note)
            && found.history.cold_starts > last.history.cold_starts
    })
}

pub(crate) struct HeadCounter {
    session: Arc<Session>,
    /// Tells this run's writes from those of a clone.
    run: String,
    /// This run's last write.
    written: Option<Counter>,
}

impl HeadCounter {
    pub(crate) fn new(session: Arc<Session>) -> Self {
        let run = format!("{:016x}{:016x}", OsRng.next_u64(), OsRng.next_u64());
        Self {
            session,
            run,
            written: None,
        }
    }

    pub(crate) async fn head(&self) -> Outcome<Head> {
        head_of(self.read().await?.as_ref()).map_err(|why| self.session.stop(why))
    }

    pub(crate) async fn claim(&mut self) -> Outcome<Head> {
        let mut last = self.read().await?;
        let value = |counter: &Option<Counter>| counter.as_ref().map(|it| it.value);
        for _ in 0..CLAIMS_MAX {
            let head = head_of(last.as_ref()).map_err(|why| self.session.stop(why))?;
            match self.write(last.as_ref(), head).await? {
                Ok(()) => return Ok(head),
                Err(found)
                    if value(&found) > value(&last)
                        || is_after_cold_start(found.as_ref(), last.as_ref()) =>
                {
                    last = found
                }
                Err(found) => return Err(self.fenced(found.as_ref())),
            }
        }
        Err(self.fenced(last.as_ref()))
    }

    pub(crate) async fn advance(&mut self, head: Head) -> Outcome<bool> {
        let last = self
            .written
            .clone()
            .expect("a claim precedes every advance");
        match self.write(Some(&last), head).await? {
            Ok(()) => Ok(true),
            Err(found) if is_after_cold_start(found.as_ref(), Some(&last)) => {
                self.written = found;
                Ok(false)
            }
            Err(found) => Err(self.fenced(found.as_ref())),
        }
    }

    pub(crate) async fn confirm(&self) -> Outcome<()> {
        match (self.read().await?, &self.written) {
            (Some(found), Some(own)) if (found.value, &found.note) == (own.value, &own.note) => {
                Ok(())
            }
            (found, _) => Err(self.fenced(found.as_ref())),
        }
    }

    async fn read(&self) -> Outcome<Option<Counter>> {
        let mut failures = 0;
        loop {
            match self.session.client.read(&self.session.counter).await {
                Ok(counter) => return Ok(counter),
                Err(why) => self.pause(&mut failures, why).await?,
            }
        }
    }

    /// The inner error is the counter as it is now, if another copy or a cold start came first.
    async fn write(
        &mut self,
        last: Option<&Counter>,
        head: Head,
    ) -> Outcome<Result<(), Option<Counter>>> {
        let (client, digest) = (&self.session.client, Hash(head.hash));
        let note = format!(
            "{NOTE_PREFIX}{}..{} run={}",
            head.first, head.next, self.run
        )
        .into_bytes();
        let (value, mut failures) = (last.map_or(0, |it| it.value + 1), 0);
        let written = loop {
            let result = match last {
                Some(last) => client.advance_unless_restarted(last, digest, &note).await,
                None => client.create(&self.session.counter, digest, &note).await,
            };
            let found = match result {
                Ok(written) => break written,
                // Without an earlier attempt, this run's own write in the error means that the log went back.
                Err(Error::Forked(found)) if failures == 0 => return Ok(Err(found.map(|it| *it))),
                Err(Error::Forked(found)) => found.map(|it| *it),
                // The read fails too if the loss needs an approval.
                Err(Error::Interrupted(_)) => self.read().await?,
                Err(why) => {
                    self.pause(&mut failures, why).await?;
                    continue;
                }
            };
            match found {
                // An earlier attempt has succeeded, and its answer was lost.
                Some(found)
                    if (found.value, found.digest, &found.note) == (value, digest, &note) =>
                {
                    break found;
                }
                found => return Ok(Err(found)),
            }
        };
        self.written = Some(written);
        Ok(Ok(()))
    }

    async fn pause(&self, failures: &mut u32, why: Error) -> Outcome<()> {
        let failure = match why {
            Error::Forked(found) => return Err(self.fenced(found.as_deref())),
            Error::Interrupted(found) => Exit::NeedsApproval.with(format!(
                "{found}. Start guard again to get the message to approve."
            )),
            Error::Unauthenticated(_) | Error::Invalid(_) => why.into(),
            _ => {
                return self
                    .session
                    .pause(failures, why.to_string(), why.is_transient())
                    .await;
            }
        };
        Err(self.session.stop(failure))
    }

    fn fenced(&self, found: Option<&Counter>) -> synod_directory::Error {
        let is_newer = found.map(|it| it.value) > self.written.as_ref().map(|it| it.value);
        self.session.stop(match is_newer {
            true => Exit::Forked.with("another copy has taken over the volume. Start this one again to make it a standby."),
            false => Exit::Mismatch.with(
                "the cluster was ROLLED BACK, and may have lost writes that the program has acknowledged. Check it before \
                 the next start.",
            ),
        })
    }
}
