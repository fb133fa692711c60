//! Opens a volume from its bucket alone, for an export. It writes nothing.

use super::candidate::{Candidate, readable};
use super::host::{Facts, Notice, Relation};
use super::survey::Survey;
use crate::error::Error;
use crate::ports::Store;
use crate::settings::Settings;
use crate::volume::{Contents, Volume};

/// Opens the newest checkpoint, even if it lacks packs, or the checkpoint or snapshot that has this number. Also returns
/// the facts of what it has opened, followed by those of the alternatives.
pub fn open_bucket(
    store: Store,
    settings: Settings,
    number: Option<u64>,
    notify: impl Fn(Notice),
) -> Result<(Volume, Vec<Facts>), Error> {
    let (mut survey, mut offers) = (Survey::empty(settings), Vec::new());
    survey.find_roots(store)?;
    if let count @ 1.. = survey.unreadable_roots().len() {
        notify(Notice::UnreadableRoots(count));
    }
    let open = |data: &Candidate| data.open_as(Contents::Readable, settings, store);
    for root in survey.roots.clone() {
        offers.extend(survey.restorable(&root, store)?);
        if offers.iter().all(|(data, _)| data.id != root.id) {
            let (facts, _) = survey.inspect(&root, open(&root), store.bucket)?;
            offers.extend(facts.data_bytes.map(|_| (root, facts)));
        }
    }
    Survey::rank_by(&mut offers, |_| true);
    let alternatives = Vec::from_iter(offers.iter().map(|(_, facts)| *facts));
    let Some(number) = number else {
        let (newest, _) = offers.first().ok_or(Error::NoRoot)?;
        return Ok((open(newest)?, alternatives));
    };
    let numbered = survey.numbered(number, store)?;
    for data in offers.iter().map(|(data, _)| data).chain(&numbered) {
        let Some(mut volume) = readable(open(data))? else {
            continue;
        };
        let mut facts = survey.compare(data);
        if volume.checkpoint_number() != number {
            let Ok(snapshot) = volume.image().snapshot(number) else {
                continue;
            };
            facts.time_s = snapshot.time_s;
            facts.relation = Relation::Older;
            volume.show_snapshot_for_export(number, store.bucket)?;
        }
        (facts.checkpoint, facts.data_bytes) = (number, Some(volume.data_bytes()));
        return Ok((volume, [vec![facts], alternatives].concat()));
    }
    Err(Error::NoSnapshot(number))
}
