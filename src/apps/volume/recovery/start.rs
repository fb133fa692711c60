//! Carries out the plan of a start: it fences the other copies, and gets the volume ready to mount.

use super::candidate::{Candidate, readable};
use super::copying;
use super::host::{Claimed, Host, Notice, Origin, Reason, Request};
use super::plan::{Plan, Step, plan};
use crate::error::Error;
use crate::fencing::Obstacle;
use crate::follower::{Follower, Permission};
use crate::note::note_of;
use crate::ports::{Ports, Store};
use crate::upkeep;
use crate::volume::{Access, Volume};
use std::cell::RefCell;

/// After [`Error::Changed`] or [`Error::Behind`], call it again.
pub fn take_over<H: Host>(
    host: &H,
    follower: &mut Follower,
    mut request: Request,
) -> Result<Claimed, H::Failure> {
    let plan = plan(host, follower, &mut request)?;
    let (ports, approval) = (follower.ports().clone(), plan.approval.as_ref());
    let chosen = match &plan.step {
        Step::Claim | Step::Migrate => plan.survey.cluster.as_ref().map(|it| it.id.digest),
        Step::Restore(_) => None,
        Step::Resume(data) => Some(data.id.digest),
        Step::Fetch(id) => Some(id.digest),
    };
    plan.survey.preserve(chosen, &*ports.bucket)?;
    let (mut writer, mut volume) = claim(host, follower, request, &plan)?;
    host.skip_refused_packs();
    volume.get_mut().tick(ports.keys.now_s());
    let mut given_up = plan.survey.given_up_for(volume.get_mut().ancestry());
    if let (Step::Restore(_), Some(cluster)) = (&plan.step, &plan.survey.cluster)
        && !volume.get_mut().has_files()
    {
        given_up.push(cluster.version());
    }
    // A cold start after which nothing newer is found needs no more than the hold of every new history.
    let is_routine = matches!(
        (&plan.step, approval),
        (_, None)
            | (
                Step::Claim,
                Some((_, Reason::Obstacle(Obstacle::ColdStart)))
            )
    );
    let unreadable = approval.map_or(Vec::new(), |_| {
        plan.survey.unreadable_for(volume.get_mut().ancestry())
    });
    if !is_routine || !given_up.is_empty() || !unreadable.is_empty() || plan.survey.copy.is_some() {
        volume.get_mut().give_up_unreadable(&unreadable);
        volume.get_mut().give_up(given_up);
    }
    if let (Step::Restore(number), Some((approval, _))) = (&plan.step, approval) {
        upkeep::restore(&mut writer, &volume, *number, *approval)?;
        host.notify(Notice::Restored(*number));
    } else if writer.is_hidden() {
        host.fill(&mut writer, &mut volume)?;
    } else if request.imports && !plan.reading.is_local() {
        host.notify(Notice::ImportIgnored);
    }
    // The records of a root can name packs that this volume does not have, so the first commit replaces them.
    if matches!(plan.step, Step::Resume(_) | Step::Fetch(_)) && follower.settings().has_bucket {
        upkeep::checkpoint(&volume, &ports)?;
    }
    upkeep::prepare(&mut writer, &volume)?;
    if may_forget_saved(&plan, &volume, &ports)? {
        host.forget_saved();
    }
    Ok((writer, volume))
}

/// The saved copy of another cluster has got no root, so it stays on the disk until whole files continue it.
fn may_forget_saved(plan: &Plan, volume: &RefCell<Volume>, ports: &Ports) -> Result<bool, Error> {
    let Some(saved) = &plan.saved else {
        return Ok(plan.has_only_note);
    };
    let (settings, is_continued) =
        volume.with(|it| (it.settings(), it.ancestry().builds_on(saved.version())));
    Ok(!saved.is_foreign(&settings)
        || is_continued && readable(upkeep::check_packs(volume, ports, None))?.is_some())
}

fn claim<H: Host>(
    host: &H,
    follower: &mut Follower,
    request: Request,
    plan: &Plan,
) -> Result<Claimed, H::Failure> {
    let (ports, settings, reading) = (follower.ports().clone(), follower.settings(), &plan.reading);
    let source = Store {
        bucket: request.from_bucket.unwrap_or(&*ports.bucket),
        keys: &*ports.keys,
    };
    let data = match (&plan.step, &plan.approval) {
        (Step::Claim, None) => return Ok(follower.claim(reading, Permission::Ordinary)?),
        (Step::Claim, Some(_)) => return Ok(follower.claim(reading, Permission::Start)?),
        (Step::Restore(_), _) => return Ok(follower.claim(reading, Permission::Restore)?),
        (Step::Migrate, _) => return host.migrate(follower),
        (Step::Resume(data), _) => Candidate::clone(data),
        (Step::Fetch(id), _) => Candidate::read(*id, source)?.ok_or(Error::NoRoot)?,
    };
    let (approval, _) = plan
        .approval
        .as_ref()
        .expect("only the owner replaces data");
    // A folder belongs to the cluster whose counter names it. The packs of an earlier root may be on their way out.
    let is_named = note_of(reading).volume == data.id.volume;
    let (source, may_stay) = match data.origin {
        Origin::Bucket => (
            source,
            is_named && data.is_last && request.from_bucket.is_none(),
        ),
        Origin::Copy | Origin::Cluster => (ports.store(), true),
    };
    let mut volume = data.open(settings, source)?;
    if settings.has_bucket && (!may_stay || data.is_foreign(&settings)) {
        copying::copy(host, &mut volume, *approval, source.bucket, &*ports.bucket)?;
    }
    Ok((
        follower.resume(reading, &mut volume, *approval),
        RefCell::new(volume),
    ))
}
