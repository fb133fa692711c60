//! What guard tells the owner about a recovery.

use synod_attest::date::utc;
use synod_volume::recovery::{Facts, Notice, Origin, Question, Reason, Relation, Source};
use synod_volume::{HOLD_S, Obstacle, Reading};

pub(super) const DELETED: &str =
    "the application owner has deleted this volume. Pass another --counter for a new one.";
const NO_RESTORE: &str = "If you want no restore, remove --restore or SYNOD_GUARD_RESTORE.";
const HOLD_DAYS: u64 = HOLD_S / 86_400;

/// Describes an obstacle in one sentence.
pub(super) fn explain(obstacle: Obstacle, reading: &Reading) -> String {
    let history = reading.history;
    match obstacle {
        Obstacle::Recovery => format!(
            "the cluster was recovered in term {}, and may have lost writes to the counter.",
            history.recovery_term
        ),
        Obstacle::ColdStart => format!(
            "the cluster has had cold start number {}, and may have lost writes to the counter.",
            history.cold_starts
        ),
        Obstacle::Rollback => {
            "the cluster was ROLLED BACK: it lacks writes that this copy has made or seen."
                .to_owned()
        }
        Obstacle::Forgery => {
            "the last write to the counter is not this application's, so a node may be compromised."
                .to_owned()
        }
        Obstacle::Unfinished => "a restore of the volume was interrupted.".to_owned(),
    }
}

pub(super) fn frozen(obstacle: Obstacle, reading: &Reading) -> String {
    format!(
        "{} The program is frozen, and this copy keeps its data.",
        explain(obstacle, reading)
    )
}

/// Says why the owner has to decide, and what becomes of the data that is not chosen.
pub(super) fn reason(question: &Question, has_bucket: bool) -> String {
    let mut text = match &question.reason {
        Reason::Obstacle(obstacle) => explain(*obstacle, &question.reading),
        Reason::Frozen(obstacle) => frozen(*obstacle, &question.reading),
        Reason::NewerData => "the bucket or this copy's disk has writes to this volume that the cluster lacks.".to_owned(),
        Reason::UnreadableRoots => "the cluster may lack writes to this volume.".to_owned(),
        Reason::Restore(Source::Bucket) => format!("a bucket can hide newer checkpoints, so check the time. {NO_RESTORE}"),
        Reason::Restore(Source::Snapshot(number)) => format!("the restore of snapshot {number} needs an approval. {NO_RESTORE}"),
        Reason::NoSnapshot(number, all) => {
            let rows = all.iter().map(|it| format!("\n  {} from {}", it.number, utc(it.time_s)));
            let (count, rows) = (all.len(), String::from_iter(rows));
let hint = if count == 0 && has_bucket { "On a new cluster, use --restore bucket first. " } else { "" };
            return format!("the volume has no snapshot {number}. {hint}{NO_RESTORE} The cluster lists {count}:{rows}");
        }
        Reason::Importing => "an import into this volume has not finished. Repeat it with --import, or pass another --counter.".to_owned(),
        Reason::Deleted => DELETED.to_owned(),
        Reason::OtherFormat => "another guard has created this counter for a local directory. Start guard again.".to_owned(),
    };
    if matches!(question.reason, Reason::Obstacle(Obstacle::ColdStart))
        && question.reading.counter.is_none()
    {
        text += &format!(
            " If the application has never used this counter, pass --max-cold-starts {} instead of an approval.",
            question.reading.history.cold_starts
        );
    }
    if let Some(first) = question.unreadable_roots.first() {
        text += &format!(
            " The bucket {}, such as {first}. Repair the access to them, or move them out of the bucket if they are \
             worthless.",
            unreadable(question.unreadable_roots.len())
        );
    }
    match (&question.reason, question.choices.is_empty()) {
        (Reason::Obstacle(_), true) => {
            text + " A running copy can store its data again. Otherwise restore the cluster's backup, and delete .synod in --dir."
        }
        (_, true) => text,
        (_, false) if has_bucket => format!(
            "{text} Data that the bucket or the cluster has now stays restorable for {HOLD_DAYS} days."
        ),
        (_, false) => {
            text + " There is no bucket, so any writes that the approved data lacks are LOST."
        }
    }
}

fn unreadable(count: usize) -> String {
    format!(
        "lists {count} checkpoints that may be newer, but are refused, damaged, forged or under another key"
    )
}

/// Lists the time, the size and the doubts of some data. It is empty if nothing is known.
pub(super) fn facts(facts: &Facts) -> String {
    let mut parts = Vec::new();
    if facts.time_s > 0 {
        parts.push(utc(facts.time_s));
        parts.push(facts.data_bytes.map_or("UNREADABLE".to_owned(), |it| {
            format!("{} KiB", it.div_ceil(1024))
        }));
    }
    if facts.origin == Origin::Bucket {
        parts.push(format!("folder {}", hex::encode(facts.volume)));
    }
    if facts.missing_packs > 0 {
        parts.push(format!("{} packs are MISSING", facts.missing_packs));
    }
    let doubts = [
        (
            facts.relation == Relation::Older && !facts.is_given_up,
            "NEWER data exists",
        ),
        (
            facts.relation == Relation::Diverged,
            "other data has writes that this LACKS",
        ),
        (facts.is_given_up, "discarded earlier"),
        (facts.is_foreign, "written through another cluster"),
    ];
    parts.extend(
        doubts
            .iter()
            .filter(|(holds, _)| *holds)
            .map(|(_, text)| (*text).to_owned()),
    );
    if parts.is_empty() {
        String::new()
    } else {
        format!(" ({})", parts.join("; "))
    }
}

pub(super) fn notice(notice: Notice) -> String {
    match notice {
        Notice::RestoreIgnored => "--restore is ignored, because it has been done. To repeat it, remove the old signature".to_owned(),
        Notice::ImportIgnored => "--import is ignored, because the cluster already has this volume. To import again, pass a new --counter".to_owned(),
        Notice::SavedCopyIgnored => "warning: .synod in --dir has writes that the cluster lacks, but the application owner has approved other data since. With a bucket, --restore bucket offers them".to_owned(),
        Notice::Restored(number) => format!("restored snapshot {number}"),
        Notice::UnreadableRoots(count) => format!("warning: the bucket {}", unreadable(count)),
        Notice::Copying { from, to, bytes } => format!(
            "copying {} KiB from the bucket's folder {} to {}. Guard leaves the first as it is, so delete it yourself once \
             no cluster needs it",
            bytes.div_ceil(1024), hex::encode(from), hex::encode(to)
        ),
        Notice::NotCopied(pack) => format!("warning: pack {pack} is missing, refused or damaged, so the copy lacks it, and reads of it will wait. Keep the first folder if the pack can return"),
    }
}

pub(super) fn rival(until_s: u64) -> String {
    format!(
        "warning: the bucket has a checkpoint with writes that this volume lacks. Until {}, a restore from the bucket \
         offers it",
        synod_attest::date::utc(until_s)
    )
}

pub(super) fn waits_for_backups() -> String {
    format!(
        "warning: the cluster cannot list its backups, so garbage stays in the bucket for {} days. Ask the cluster's \
         owner to repair the backups",
        synod_volume::BACKUP_WAIT_S / 86_400
    )
}
