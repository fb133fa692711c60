//! The thread that reports the reads and writes that wait for the bucket.

use super::context::Context;
use super::losses::Losses;
use super::metrics::Findings;
use super::outages::{Fault, Outages, SILENT_MAX};
use crate::approval::LOST_PACKS_MAX;
use crate::copy::status::Stall;
use crate::lock;
use std::time::{Duration, Instant};
use synod_mount::{Served, WaitingReads};
use synod_volume::{Error, PackId};

const INTERVAL: Duration = Duration::from_millis(500);
/// A shorter wait does not fail the health check, which would take this copy out of its load balancer.
const WAIT_MIN: Duration = Duration::from_secs(5);
const TESTED_PACKS_MAX: usize = 4;

pub(super) fn watch(context: &Context, served: &Served, findings: &Findings) -> Result<(), Error> {
    let (Some(packs), status) = (&context.packs, &context.session.status) else {
        return Ok(());
    };
    let mut losses = Losses::new(context, served);
    let (mut reported, mut waiting) = (None, None);
    let (mut blocked_after, mut blocked_since) = (None, Instant::now());
    while !context.session.has_stopped() {
        std::thread::sleep(INTERVAL);
        // Posted approvals are for the committer then.
        if status.is_blocked() {
            continue;
        }
        let (op, count) = served.waiting_writes();
        if blocked_after.replace(op) != Some(op) || count == 0 {
            blocked_since = Instant::now();
        }
        let is_stuck = packs.outages.stuck().is_some();
        let limit = if is_stuck { WAIT_MIN } else { SILENT_MAX };
        let writes = if blocked_since.elapsed() >= limit {
            count
        } else {
            0
        };
        let (reads, lost) = (
            served.waiting_reads(WAIT_MIN),
            lock(&findings.lost_packs).clone(),
        );
        let advice = losses.step(&reads.packs, &lost)?;
        let stall = (reads.count + writes > 0).then(|| Stall {
            takes_approval: advice.is_some() && context.signer.owner.is_some(),
            hand_over: hand_over(&packs.outages, &reads, writes),
            ..describe(&packs.outages, &reads, writes, advice.as_deref())
        });
        // The bucket's errors differ each time, so they are no reason for another message.
        let facts = stall
            .as_ref()
            .map(|it| (it.packs.clone(), writes > 0, advice));
        if reported != facts {
            tracing::info!(
                "{}",
                stall
                    .as_ref()
                    .map_or("nothing waits for the bucket any more", |it| &it.reason)
            );
            reported = facts;
        }
        // This lets a request to stop end a program that cannot follow it.
        waiting = stall
            .as_ref()
            .map(|_| waiting.unwrap_or_else(|| status.waiting()));
        status.set_stall(stall);
    }
    Ok(())
}

/// Returns the packs that a successor must be able to read, or `None` if another copy would do no better.
fn hand_over(outages: &Outages, reads: &WaitingReads, writes: usize) -> Option<Vec<PackId>> {
    if writes > 0 && outages.stuck().is_some() || outages.is_failing() {
        return Some(Vec::new());
    }
    let is_unreachable =
        |it: &PackId| matches!(outages.fault(*it), Some(Fault::Refused(_) | Fault::Silent));
    let packs = Vec::from_iter(
        reads
            .packs
            .iter()
            .copied()
            .filter(is_unreachable)
            .take(TESTED_PACKS_MAX),
    );
    (!packs.is_empty()).then_some(packs)
}

fn describe(outages: &Outages, reads: &WaitingReads, writes: usize, advice: Option<&str>) -> Stall {
    let (mut lines, mut packs, mut error) = (Vec::new(), Vec::new(), None);
    if writes > 0 && outages.stuck().is_none() {
        lines.push("writes wait, because the log is full and its checkpoint is slow. Check the bucket and the quota.".to_owned());
    } else if writes > 0 {
        lines.push("writes wait, because the log is full and the bucket is stuck. Check the bucket and its credentials. \
            A standby that can read and write it will take over.".to_owned());
    }
    if reads.count > 0 {
        lines.push("reads wait for the bucket.".to_owned());
    }
    for pack in reads.packs.iter().take(LOST_PACKS_MAX) {
        let reason = match outages.fault(*pack) {
            None => "altered",
            Some(Fault::Missing) => "missing",
            Some(Fault::Silent) => "unanswered",
            Some(Fault::Refused(why)) => {
                error = Some(format!("The last error was: {why}"));
                "refused"
            }
        };
        lines.push(format!("  pack {pack}: {reason}"));
        packs.push((*pack, reason));
    }
    lines.extend(error.into_iter().chain(advice.map(str::to_owned)));
    Stall {
        reason: lines.join("\n"),
        reads: reads.count,
        writes,
        packs,
        ..Stall::default()
    }
}
