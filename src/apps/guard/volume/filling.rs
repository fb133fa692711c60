//! The step that a new directory, an import and a migration share, and how any step of a start can fail.

use crate::failure::Failure;
use std::cell::RefCell;
use std::io;
use synod_mount::Target;
use synod_volume::{Change, Error, PackId, Tree, Volume, Writer, upkeep};

/// Why a start has not happened.
pub(super) enum Setback {
    /// The counter has changed under it, so it has to be decided again.
    Changed,
    /// The bucket lacks a part of the index, perhaps only for a moment.
    Damaged(PackId),
    /// The application's quota is full.
    Full,
    Failed(Failure),
}

impl From<Failure> for Setback {
    fn from(why: Failure) -> Self {
        Self::Failed(why)
    }
}

impl From<io::Error> for Setback {
    fn from(why: io::Error) -> Self {
        match why.get_ref().and_then(|it| it.downcast_ref::<Error>()) {
            Some(why) => (*why).into(),
            None => Self::Failed(why.into()),
        }
    }
}

impl From<Error> for Setback {
    fn from(why: Error) -> Self {
        match why {
            Error::Changed | Error::Behind => Self::Changed,
            Error::Damaged(pack) => Self::Damaged(pack),
            Error::Full => Self::Full,
            other => Self::Failed(other.into()),
        }
    }
}

struct Filling<'a> {
    writer: &'a mut Writer,
    volume: &'a mut RefCell<Volume>,
    failure: Option<Error>,
}

impl Target for Filling<'_> {
    fn tree(&mut self) -> &Tree {
        self.volume.get_mut().tree()
    }

    fn submit(&mut self, changes: Vec<Change>) -> io::Result<()> {
        let filled = upkeep::fill(self.writer, self.volume, &changes);
        filled.map_err(|why| io::Error::other(*self.failure.insert(why)))
    }
}

/// Gives a hidden volume its first files, and publishes all of them in one step.
pub(super) fn fill(
    writer: &mut Writer,
    volume: &mut RefCell<Volume>,
    copy: impl FnOnce(&mut dyn Target) -> io::Result<()>,
) -> Result<(), Setback> {
    let mut filling = Filling {
        writer,
        volume,
        failure: None,
    };
    let copied = copy(&mut filling);
    let filled = match (filling.failure, copied) {
        (Some(why), _) => Err(why.into()),
        (None, copied) => copied.map_err(Setback::from),
    };
    let published = filled.and_then(|()| Ok(upkeep::publish(writer, volume)?));
    if published.is_err() && writer.is_hidden() {
        // The first failure says more.
        let _ = writer.abandon();
    }
    published
}
