//! Connects the engine's decisions about a start or a recovery to guard's disk, signatures and output.

use super::context::Context;
use super::filling::{Setback, fill};
use super::{conversion, migration, wording};
use crate::approval::Purpose;
use crate::failure::Exit;
use crate::lock;
use std::cell::RefCell;
use std::time::{Duration, Instant};

use synod_volume::recovery::{self, Action, Claimed, Host, Notice, Question, Reason, Request};
use synod_volume::{ApprovalId, Bucket, Follower, Note, Saved, Volume, Writer};

const PAUSE: Duration = Duration::from_secs(3);

impl Context {
    pub(super) fn request(&self) -> Request<'_> {
        Request {
            restore: self.options.restore,
            from_bucket: self.original.as_ref().map(|it| it as &dyn Bucket),
            imports: self.import.is_some(),
        }
    }

    /// Forgets what an earlier start of this process has waited for or skipped.
    pub(super) fn begin_start(&self) {
        *lock(&self.retry_deadline) = None;
        if let Some(packs) = &self.packs {
            packs.retry_refused_packs();
        }
        if let Some(original) = &self.original {
            original.forget_refusals();
        }
    }

    pub(super) fn take_over(&self, follower: &mut Follower) -> Result<Claimed, Setback> {
        let (mut writer, volume) = recovery::take_over(self, follower, self.request())?;
        let is_lasting =
            self.options.restore.is_some() && !self.session.status.control.is_restoring();
        if is_lasting && !self.has_used_approval(writer.note()) {
            tracing::warn!(
                "the next start would wait for another restore. Remove --restore, or put the signature into SYNOD_GUARD_APPROVAL"
            );
        }
        migration::delete_records(self, || writer.commit(&volume))?;
        Ok((writer, volume))
    }
}

impl Host for Context {
    type Failure = Setback;

    fn saved(&self) -> Result<Option<Saved>, Setback> {
        Ok(self.disk.saved()?)
    }

    fn save(&self, saved: &Saved) -> bool {
        self.disk.save(saved)
    }

    fn forget_saved(&self) {
        self.disk.forget();
    }

    fn ask(&self, question: &Question) -> Result<(usize, ApprovalId), Setback> {
        let reason = wording::reason(question, self.settings.has_bucket);
        if question.choices.is_empty() {
            let is_race = matches!(question.reason, Reason::OtherFormat);
            let exit = if is_race {
                Exit::Unavailable
            } else {
                Exit::Mismatch
            };
            return Err(exit.with(reason).into());
        }
        let lines = question.choices.iter().map(|choice| {
            let purpose = match choice.action {
                Action::Start => Purpose::Start,
                Action::Replace => Purpose::Replace,
                Action::Restore(number) => Purpose::Restore(number),
            };
            let line = self.question(purpose, &question.reading, choice.digest);
            line.about(choice.facts.as_ref())
        });
        Ok(self.ask(&reason, &Vec::from_iter(lines))?)
    }

    fn has_used_approval(&self, note: &Note) -> bool {
        self.was_given(note.restored)
    }

    fn notify(&self, notice: Notice) {
        self.announce(wording::notice(notice));
    }

    fn pause(&self) -> bool {
        let now = Instant::now();
        let deadline = *lock(&self.retry_deadline).get_or_insert(now + self.retry_timeout);
        let pause = PAUSE.min(deadline.saturating_duration_since(now));
        if pause.is_zero() {
            return false;
        }
        self.announce(
            "the bucket lists data that cannot be read. Retrying until --timeout".to_owned(),
        );
        std::thread::sleep(pause);
        if let Some(packs) = &self.packs {
            packs.outages.forget_skipped();
        }
        true
    }

    fn skip_refused_packs(&self) {
        if let Some(packs) = &self.packs {
            packs.skip_refused_packs();
        }
    }

    fn fill(&self, writer: &mut Writer, volume: &mut RefCell<Volume>) -> Result<(), Setback> {
        let Some(plain) = &self.import else {
            return fill(writer, volume, |it| synod_mount::create_root(&self.dir, it));
        };
        tracing::info!("importing {}", plain.display());
        writer.begin_import()?;
        fill(writer, volume, |it| synod_mount::import(plain, it))?;
        tracing::info!("the import is complete");
        Ok(())
    }

    fn migrate(&self, follower: &mut Follower) -> Result<Claimed, Setback> {
        match (&self.import, follower.read()?) {
            (Some(plain), reading) if reading.is_local() => {
                conversion::convert(self, follower, &reading, plain)
            }
            (_, reading) => migration::migrate(self, follower, &reading),
        }
    }
}
