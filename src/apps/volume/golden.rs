//! The bytes of every stored type, compared with those of the release that added it. Postcard stores no names, so the
//! fields of each sample have different values, and swapping any two changes the bytes. `tests/compat` opens whole
//! encrypted volumes.

use crate::catalog::{Catalog, Clock, Lifetime, Moment, ScrubProgress};
use crate::id::{PackId, RootId, Version};
use crate::image::{Leaf, Manifest, Published, Root, Snapshot};
use crate::item::{Block, Change, Ino, Inode, Item, Key, Kind, Pointer, Time};
use crate::lineage::Lineage;
use crate::metadata::Metadata;
use crate::note::{Head, Note, State};
use crate::pack::{Pack, Place, Retired};
use crate::record::{Body, Trailer};
use crate::upgrades::{Author, UpgradeSnapshot};
use crate::{History, Position, RetentionOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;

const GOLDEN: &str = concat!(
    include_str!("../../../tests/compat/bytes-0.4.0.txt"),
    include_str!("../../../tests/compat/bytes-0.5.0.txt")
);
const POINTER: Pointer = Pointer {
    pack: 1,
    offset: 2,
    len: 3,
    hash: [4; 32],
};
const ROOT_ID: RootId = RootId {
    volume: [1; 8],
    version: Version {
        ops: 2,
        run: [3; 8],
    },
    checkpoint: 4,
    digest: [5; 32],
};

fn assert_golden<T: Serialize + DeserializeOwned>(name: &str, value: &T) {
    let encode = |value: &T| postcard::to_extend(value, Vec::new()).unwrap();
    let bytes = encode(value);
    let hex = String::from_iter(bytes.iter().map(|byte| format!("{byte:02x}")));
    let line = format!("volume {name} {hex}");
    assert!(
        GOLDEN.lines().any(|it| it == line),
        "not the released bytes:\n{line}"
    );
    assert_eq!(encode(&postcard::from_bytes(&bytes).unwrap()), bytes);
}

fn inode(kind: Kind) -> Inode {
    let [accessed, modified, changed] = [6, 7, 8].map(|seconds| Time { seconds, nanos: 9 });
    Inode {
        kind,
        mode: 0o640,
        uid: 1,
        gid: 2,
        links: 3,
        size: 4,
        allocated_bytes: 5,
        accessed,
        modified,
        changed,
    }
}

fn pack(place: Place) -> Pack {
    Pack {
        id: PackId {
            volume: [1; 8],
            created_s: 2,
            random: [3; 16],
        },
        place,
        key: [4; 32],
        epoch: [5; 9],
        bytes: 6,
        hash: [7; 32],
        first_use: 8,
        retired: Some(Retired {
            checkpoint: 9,
            time_s: Some(10),
        }),
    }
}

#[test]
fn a_record_keeps_its_bytes() {
    use Kind::{Directory, File, Pipe, Socket, Symlink};
    let inodes = [File, Directory, Symlink, Socket, Pipe]
        .map(|kind| Change::Inode(Ino(2), Some(inode(kind))));
    let changes = vec![
        Change::Entry(Ino(1), "name".into(), Some(Ino(2))),
        Change::Attribute(Ino(2), "user.a".into(), Some("b".into())),
        Change::Write(Ino(2), 3, "data".into()),
        Change::Allocate(Ino(2), 4..5),
        Change::Clear(Ino(2), 6..u64::MAX),
    ];
    let root = Root {
        ops: 299,
        packs: [(11, pack(Place::Cluster))].into(),
        manifest: vec![POINTER],
    };
    let body = Body {
        ops_before: 300,
        ops: vec![inodes.into(), changes],
        root: Some(root),
        ..Body::default()
    };
    assert_golden("record", &body);
}

#[test]
fn a_manifest_keeps_its_bytes() {
    let snapshot = Snapshot {
        number: 5,
        time_s: 6,
        data_bytes: 7,
        ops: 8,
        leaves: vec![POINTER],
    };
    let digest = snapshot.digest();
    let manifest = Manifest {
        number: 12,
        next_pack: 13,
        approvals: 14,
        packs: [(11, pack(Place::Bucket))].into(),
        leaves: vec![POINTER],
        snapshots: vec![snapshot],
    };
    assert_golden("manifest", &(manifest, digest));
}

#[test]
fn a_leaf_keeps_its_bytes() {
    let block = Block {
        len: 9,
        stored: Some(POINTER),
        patch: Some(vec![(5, "data".into())].into()),
    };
    let items = vec![
        (Key::Inode(Ino(2)), Item::Inode(inode(Kind::File).into())),
        (Key::Entry(Ino(1), "name".into()), Item::Entry(Ino(2))),
        (
            Key::Attribute(Ino(2), "a".into()),
            Item::Attribute("b".into()),
        ),
        (Key::Block(Ino(2), 3), Item::Block(block)),
    ];
    let leaf = Leaf {
        first: Key::Inode(Ino(2)),
        pointer: POINTER,
    };
    assert_golden("leaf", &(leaf, items));
}

#[test]
fn a_note_keeps_its_bytes() {
    use State::{Deleted, Empty, Importing, Ready, Restoring};
    let note = Note {
        volume: [3; 8],
        state: Restoring,
        head: Head {
            first: 4,
            next: 5,
            hash: [6; 32],
        },
        run: [7; 16],
        from: ([8; 16], 9),
        approvals: 10,
        restored: [11; 8],
        needs_anchor: true,
    };
    let states = [Empty, Ready, Restoring, Deleted, Importing];
    assert_golden("note", &(note, note.digest(), states));
}

#[test]
fn a_records_trailer_keeps_its_bytes() {
    let metadata = Metadata {
        cluster: Some([6; 8]),
        lineage: Lineage::sample(),
        retention: RetentionOptions {
            interval_s: Some(7),
            recent: Some(8),
            daily: Some(9),
            garbage_s: Some(10),
        },
        decisions: 11,
        accepted_losses: [pack(Place::Bucket).id].into(),
        author: Author::Restore,
    };
    let trailer = Trailer {
        time_s: 12,
        checkpoint: 13,
        metadata: Some(metadata),
        published: Some(Published {
            id: ROOT_ID,
            bytes: "root".into(),
        }),
    };
    assert_golden("trailer", &trailer);
}

#[test]
fn a_catalog_keeps_its_bytes() {
    let moment = |time_s| Moment {
        position: Position { term: 6, index: 7 },
        time_s,
    };
    let lifetime = Lifetime {
        from: moment(8),
        released: Some((moment(9), 10)),
        held_until_s: 11,
    };
    let mut clock = Clock::default();
    clock.advance(20, 30);
    clock.advance(22, 33);
    let catalog = Catalog {
        clock,
        history: Some(History {
            recovery_term: 12,
            cold_starts: 13,
        }),
        decisions: 14,
        began: moment(15).position,
        unlisted_since_s: 15,
        packs: [(16, lifetime)].into(),
        roots: [(ROOT_ID, lifetime)].into(),
        scrub: ScrubProgress {
            began_s: Some(17),
            next: 18,
            end: 19,
            lost: [21].into(),
        },
    };
    assert_golden("catalog", &catalog);
}

#[test]
fn the_snapshot_of_an_upgrade_keeps_its_bytes() {
    let authors = [Author::Unknown, Author::Restore, Author::Version([7; 32])];
    let snapshots = authors.map(|author| UpgradeSnapshot { author, until_s: 9 });
    let expected = [&[0, 9, 1, 9, 2][..], &[7; 32], &[9]].concat();
    assert_eq!(crate::image::encode(&snapshots), expected);
}
