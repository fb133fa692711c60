//! A torn write ends the log. Any other change to the segments or their manifest is refused.

use super::Drive;
use super::model::{ME, Model, next, running};
use crate::OpenError;
use crate::storage::disk::FILE;
use crate::storage::folder::Folder;

const FIRST: &str = "segment.00000001";
const SECOND: &str = "segment.00000002";
const SECTOR_LEN: usize = 512;
const HEADER_LEN: usize = 88;

/// A copy of what is synced, with a change to one file.
fn edited(drive: &Drive, name: &str, edit: impl FnOnce(&mut Vec<u8>)) -> Drive {
    let copy = drive.copy();
    let mut bytes = copy.content(name);
    edit(&mut bytes);
    copy.replace(name, &bytes);
    copy
}

/// The refusal names the file, and repeats at the next start.
fn assert_damaged(drive: &Drive, name: &str) {
    let segments = drive.segments();
    for _ in 0..2 {
        let why = drive.log(ME).err().expect("a damaged log was opened");
        assert!(
            matches!(&why, OpenError::Damaged { path, .. } if path.ends_with(name)),
            "{why}"
        );
    }
    assert_eq!(drive.segments(), segments);
}

/// The end of the first segment's records.
fn end(drive: &Drive) -> usize {
    drive
        .content(FIRST)
        .iter()
        .rposition(|it| *it != 0)
        .unwrap()
        + 1
}

/// The drive before and after one more write, with no update of the manifest between them.
async fn around_a_write(earlier: &[&[usize]], lens: &[usize]) -> (Drive, Drive, Model) {
    loop {
        let (drive, store, mut model) = running(earlier).await;
        let before = drive.copy();
        model.append(&store, 1, lens).await.unwrap();
        let after = drive.copy();
        if before.content(FILE) == after.content(FILE) {
            return (before, after, model);
        }
    }
}

#[tokio::test]
async fn a_torn_write_keeps_all_earlier_entries_and_is_not_damage() {
    let (before, after, mut model) = around_a_write(&[&[5], &[5]], &[400, 5, 700]).await;
    let whole = model.restart(&after.copy(), "not torn").await;
    let (all, old) = (whole.entries(0..9).await.unwrap(), before.content(FIRST));
    let sectors = end(&after).div_ceil(SECTOR_LEN);
    let lost = (1..1 << sectors).map(|lost: u32| {
        edited(&after, FIRST, |bytes| {
            let pairs = bytes.chunks_mut(SECTOR_LEN).zip(old.chunks(SECTOR_LEN));
            for (_, (new, old)) in pairs.enumerate().filter(|(at, _)| lost >> at & 1 == 1) {
                new.copy_from_slice(old);
            }
        })
    });
    let cuts = (end(&before)..end(&after)).step_by(83);
    for drive in lost.chain(cuts.map(|len| edited(&after, FIRST, |it| it.truncate(len)))) {
        let store = drive.log(ME).unwrap();
        let found = store.entries(0..9).await.unwrap();
        assert!((2..5).contains(&found.len()) && all.starts_with(&found));
        // The same entry comes again. The intact records after it must not return.
        crate::tests::append(&store, vec![all[found.len()].clone()])
            .await
            .unwrap();
        assert_eq!(next(&drive.copy().log(ME).unwrap()), next(&store));
    }
}

#[tokio::test]
async fn damage_before_the_newest_write_is_refused() {
    let (before, after, _) = around_a_write(&[&[5], &[5]], &[5]).await;
    // Every field of a header has at least 8 bytes.
    for at in (0..end(&before)).step_by(7) {
        assert_damaged(&edited(&after, FIRST, |it| it[at] ^= 1 << (at % 8)), FIRST);
    }
    let (drive, _store, _) = running(&[&[500], &[500], &[5]]).await;
    assert_damaged(
        &edited(&drive, FIRST, |it| it[SECTOR_LEN..][..SECTOR_LEN].fill(0)),
        FIRST,
    );
}

#[tokio::test]
async fn a_wrong_bit_in_the_newest_write_does_not_pass_for_a_torn_write() {
    let (before, after, _) = around_a_write(&[&[5], &[5]], &[400, 5, 700]).await;
    for at in (end(&before) + 1..end(&after)).step_by(41) {
        assert_damaged(&edited(&after, FIRST, |it| it[at] ^= 1 << (at % 8)), FIRST);
    }
}

/// The offsets of the first segment's headers. Each begins with the segment's salt.
fn headers(drive: &Drive) -> Vec<usize> {
    let bytes = drive.content(FIRST);
    let offsets = 0..end(drive);
    Vec::from_iter(offsets.filter(|at| bytes[*at..].starts_with(&bytes[..8])))
}

#[tokio::test]
async fn a_header_that_ends_in_a_zero_is_torn_only_if_zeros_follow() {
    let last_byte = |drive: &Drive, index: usize| headers(drive)[index] + HEADER_LEN - 1;
    // The second header of the write has only its last byte in the next sector.
    let (_, trial, _) = around_a_write(&[&[5], &[5]], &[200, 5]).await;
    let len = 200 + SECTOR_LEN - last_byte(&trial, 3) % SECTOR_LEN;
    let (_, after, _) = around_a_write(&[&[5], &[5]], &[len, 5]).await;
    assert_eq!(last_byte(&after, 3) % SECTOR_LEN, 0);
    for index in [2, 3] {
        let last = last_byte(&after, index);
        let damaged = edited(&after, FIRST, |it| {
            it[last - 1] ^= 1;
            it[last] = 0;
        });
        assert_damaged(&damaged, FIRST);
        let torn = edited(&damaged, FIRST, |it| it[last..].fill(0));
        let cut = edited(&damaged, FIRST, |it| it.truncate(last + 1));
        for drive in [torn, cut] {
            assert_eq!(next(&drive.log(ME).unwrap()), index as u64);
        }
    }
}

#[tokio::test]
async fn zeros_at_the_end_of_a_record_are_damage_if_the_next_record_follows() {
    let (_, after, _) = around_a_write(&[&[5], &[5]], &[40, 5]).await;
    let end = headers(&after)[3];
    assert_damaged(
        &edited(&after, FIRST, |it| it[end - 20..end].fill(0)),
        FIRST,
    );
}

#[tokio::test]
async fn damage_to_the_newest_write_is_refused_after_a_rest_or_a_shutdown() {
    for shuts_down in [true, false] {
        let (drive, store, _) = running(&[&[5, 5]]).await;
        if shuts_down {
            store.close().await;
        } else {
            crate::tests::world::eventually("it rests", || store.flushes() > 1).await;
        }
        let last = end(&drive) - 1;
        assert_damaged(&edited(&drive, FIRST, |it| it[last] ^= 1), FIRST);
        assert_damaged(&edited(&drive, FIRST, |it| it.truncate(last)), FIRST);
        assert_damaged(&edited(&drive, FIRST, |it| it.fill(0)), FIRST);
    }
}

#[tokio::test]
async fn a_missing_swapped_or_foreign_file_is_refused() {
    // A start does not verify all of the first segments.
    let writes = [&[20_000][..]; 5];
    let (drive, _store, _) = running(&writes).await;
    let (twin, _twin, _) = running(&writes).await;
    let names = drive.segments();
    assert_eq!(names.len(), writes.len());
    for (name, next) in names.iter().zip(names.iter().cycle().skip(1)) {
        assert_damaged(&edited(&drive, name, |it| *it = drive.content(next)), name);
        assert_damaged(&edited(&drive, name, |it| *it = twin.content(name)), name);
    }
    for name in drive.names().unwrap() {
        let copy = drive.copy();
        copy.remove(&name).unwrap();
        assert_damaged(&copy, &name);
    }
    assert_damaged(&edited(&drive, FILE, Vec::clear), FILE);
}

#[tokio::test]
async fn damage_in_an_old_segment_fails_the_read_that_meets_it() {
    let (drive, store, _) = running(&[&[5_000, 5], &[40_000]]).await;
    store.close().await;
    let store = edited(&drive, FIRST, |it| it[1_000] ^= 1).log(ME).unwrap();
    let why = store.entries(0..3).await.unwrap_err().to_string();
    assert!(why.contains(FIRST) && why.contains("entry 1 "), "{why}");
    store.purge(crate::tests::id(1, 1)).await.unwrap();
    assert_eq!(store.entries(0..3).await.unwrap().len(), 1);
}

#[tokio::test]
async fn a_manifest_that_lost_a_transaction_is_refused() {
    let (drive, store, mut model) = running(&[&[5]]).await;
    let without_vote = drive.copy().content(FILE);
    model.vote(&store, 2).await.unwrap();
    model.append(&store, 2, &[5_000]).await.unwrap();
    assert_damaged(&edited(&drive, FILE, |it| *it = without_vote), FILE);
    let without_segment = drive.copy().content(FILE);
    model.append(&store, 2, &[5]).await.unwrap();
    assert_eq!(drive.segments(), [FIRST, SECOND]);
    assert_damaged(&edited(&drive, FILE, |it| *it = without_segment), FILE);
}
