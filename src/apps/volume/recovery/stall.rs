//! What a running copy does while its cluster is behind.

use super::host::{Action, Choice, Facts, Host, Question, Reason};
use super::survey::Survey;
use crate::error::Error;
use crate::fencing::{Obstacle, Rules};
use crate::follower::Follower;
use crate::note::{Run, State, note_of};
use crate::ports::{History, Reading};
use crate::saved::Saved;
use crate::volume::Access;
use crate::writer::Writer;

#[derive(Default)]
pub struct Stall {
    /// Whether the disk has this copy's data.
    is_saved: bool,
    /// The last question. Its survey stays valid while the cluster has the same history, run and state.
    asked: Option<((History, Run, State), Question)>,
}

impl Stall {
    /// Call it after [`Error::Behind`], with the program frozen. It saves the copy's data, and succeeds once the owner
    /// has approved that the next commit replaces the cluster's. It fails with [`Error::Superseded`] if nothing is lost.
    pub fn resolve<H: Host>(
        &mut self,
        host: &H,
        writer: &mut Writer,
        volume: &impl Access,
    ) -> Result<(), H::Failure> {
        let (obstacle, reading) = writer.obstacle().expect("the cluster is behind");
        if !self.is_saved {
            self.is_saved = writer.save(volume).is_some_and(|it| host.save(&it));
        }
        let found = note_of(reading);
        let key = (reading.history, found.run, found.state);
        let mut question = match self.asked.take() {
            Some((known, question)) if known == key => question,
            _ => describe(&survey(writer, reading, volume)?, writer, volume)?,
        };
        (question.reading, question.reason) = (reading.clone(), Reason::Frozen(obstacle));
        host.ask(&self.asked.insert((key, question)).1)?;

        let survey = survey(writer, reading, volume)?;
        survey.preserve(Some(writer.note().digest()), &*writer.ports().bucket)?;
        volume.with(|volume| {
            let given_up = survey.given_up_for(volume.ancestry());
            let unreadable = survey.unreadable_for(volume.ancestry());
            if obstacle != Obstacle::ColdStart || !given_up.is_empty() || !unreadable.is_empty() {
                volume.give_up_unreadable(&unreadable);
                volume.give_up(given_up);
            }
        });
        writer.approve();
        self.asked = None;
        Ok(())
    }

    /// Call it after a successful commit.
    pub fn end(&mut self, host: &impl Host) {
        if std::mem::take(self).is_saved {
            host.forget_saved();
        }
    }
}

fn survey(writer: &Writer, reading: &Reading, volume: &impl Access) -> Result<Survey, Error> {
    let (ports, own, found) = (writer.ports(), *writer.note(), note_of(reading));
    let (settings, objects) = volume.with(|it| (it.settings(), it.objects().clone()));
    let mut follower = Follower::new(ports.clone(), Rules::default(), settings, None);
    let mut survey = Survey::new(&mut follower, reading, Some(Saved::new(own, &objects)))?;
    let is_later_run =
        found.run != own.run && found.state == State::Ready && found.position() >= own.position();
    if let (Some(cluster), Some(copy)) = (&survey.cluster, &survey.copy)
        && is_later_run
        && !copy.has_version_2()
        && cluster.ancestry().covers(copy.version())
    {
        return Err(Error::Superseded);
    }
    if settings.has_bucket {
        survey.find_roots(ports.store())?;
    }
    Ok(survey)
}

fn describe(survey: &Survey, writer: &Writer, volume: &impl Access) -> Result<Question, Error> {
    let (obstacle, reading) = writer.obstacle().expect("the cluster is behind");
    let (image, data_bytes, bucket_bytes) =
        volume.with(|it| (it.image().clone(), it.data_bytes(), it.bucket_bytes()));
    let copy = survey.copy.as_ref().ok_or(Error::Unreadable)?;
    let mut facts = Facts {
        data_bytes: Some(data_bytes),
        ..survey.compare(copy)
    };
    if bucket_bytes > 0 {
        facts.missing_packs = image
            .missing(None, &writer.ports().bucket.list(copy.id.volume)?)
            .len();
    }
    Ok(Question {
        reading: reading.clone(),
        reason: Reason::Frozen(obstacle),
        choices: vec![Choice {
            action: Action::Replace,
            digest: copy.id.digest,
            facts: Some(facts),
        }],
        unreadable_roots: survey.unreadable_roots(),
    })
}
