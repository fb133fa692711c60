//! Every way in which one write of the journal can be torn, and every byte at which it can be damaged.

use super::*;
use crate::format::extend;
use crate::tests::{id, large, normal};

const EPOCH: u64 = 7;
const BEFORE: Hash = Hash([9; 32]);
const SECTOR_LEN: usize = 512;

fn records(lens: &[usize]) -> Vec<Record> {
    let mut before = BEFORE;
    let record = |(index, len): (u64, &usize)| {
        let entry = normal(id(1, index), 0, large(*len));
        let record = Record::new(before, entry.log_id, extend(Vec::new(), &entry).into());
        before = record.hash;
        record
    };
    (0..).zip(lens).map(record).collect()
}

/// The padding after release 0.2.0 has made these writes, if it held `old`.
pub(crate) fn written(old: &[u8], epoch: u64, writes: &[&[Record]]) -> Vec<u8> {
    let (mut image, mut bytes) = (vec![0; HEAD_ROOM], old.to_vec());
    for write in writes {
        let head = head(epoch, image.len().try_into().unwrap());
        image[..head.len()].copy_from_slice(&head);
        for record in *write {
            image.extend(u16::try_from(record.bytes.len()).unwrap().to_be_bytes());
            image.extend_from_slice(&record.bytes);
            image.extend(check(record, epoch));
        }
    }
    bytes.resize(room(), 0);
    bytes[..image.len()].copy_from_slice(&image);
    bytes
}

/// How many entries a restart finds. They must be the first of `all`.
fn found(bytes: &[u8], all: &[Record]) -> Result<usize, String> {
    let found = parse(bytes, EPOCH, BEFORE)?;
    for (at, record) in found.iter().enumerate() {
        assert_eq!((record.id, &record.bytes), (all[at].id, &all[at].bytes));
    }
    Ok(found.len())
}

#[test]
fn a_torn_write_keeps_all_earlier_entries_and_is_not_damage() {
    let all = records(&[300, 5, 400, 5, 700]);
    // The previous epoch left the very same entries, which a truncation has removed.
    for stale in [vec![0; room()], written(&[], EPOCH - 1, &[&all])] {
        for acknowledged in [0, 2] {
            let (earlier, newest) = all.split_at(acknowledged);
            let old = match earlier {
                [] => stale.clone(),
                _ => written(&stale, EPOCH, &[earlier]),
            };
            let new = written(&old, EPOCH, &[earlier, newest]);
            assert_eq!(found(&old, &all), Ok(acknowledged));
            assert_eq!(found(&new, &all), Ok(all.len()));
            let is_kept = |bytes: Vec<u8>| found(&bytes, &all).unwrap() >= acknowledged;
            // The head of an epoch's first write is assumed not to tear.
            for cut in (0..=room()).filter(|cut| acknowledged > 0 || *cut >= HEAD_ROOM) {
                assert!(is_kept([&new[..cut], &old[cut..]].concat()), "{cut}");
                assert!(is_kept([&old[..cut], &new[cut..]].concat()), "{cut}");
            }
            for sectors in 0..=u8::MAX {
                let byte = |at: usize| match sectors
                    >> ((to_usize(PADDING.start) + at) / SECTOR_LEN)
                    & 1
                {
                    0 => old[at],
                    _ => new[at],
                };
                assert!(is_kept((0..room()).map(byte).collect()), "{sectors:b}");
            }
        }
    }
}

#[test]
fn damage_before_the_newest_write_is_refused_with_its_offset() {
    let all = records(&[5, 600, 5, 5]);
    let whole = written(&[], EPOCH, &[&all[..1], &all[1..3], &all[3..]]);
    let (_, synced) = parse_head(&whole).unwrap();
    for at in 0..synced {
        let mut bytes = whole.clone();
        bytes[at] ^= 1 << (at % 8);
        if at < HEAD_ROOM {
            assert_eq!(found(&bytes, &all), Ok(all.len()), "{at}");
            continue;
        }
        let why = found(&bytes, &all).unwrap_err();
        let words: Vec<&str> = why.split([' ', ':']).collect();
        let named = words[1].parse().unwrap()..=words[3].parse::<u64>().unwrap();
        assert!(named.contains(&(PADDING.start + at as u64)), "{at}: {why}");
    }
    let mut burst = whole.clone();
    burst[10..HEAD_ROOM + 8].fill(0xff);
    assert!(found(&burst, &all).is_err());
    let mut erased = whole;
    erased[HEAD_ROOM..].fill(0);
    assert!(found(&erased, &all).is_err());
}

#[test]
fn a_journal_that_is_newer_than_the_tables_is_refused() {
    let all = records(&[5]);
    assert!(found(&written(&[], EPOCH + 1, &[&all]), &all).is_err());
}

#[test]
fn a_full_journal_is_read_to_the_last_byte() {
    let overhead = records(&[1_000])[0].bytes.len() - 1_000 + OVERHEAD + HEAD_ROOM;
    let exact = records(&[room() - overhead]);
    assert_eq!(found(&written(&[], EPOCH, &[&exact]), &exact), Ok(1));
}
