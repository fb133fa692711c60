//! Snapshot files and their encoding: damage, full disks, unknown content and replaced files.

use super::*;
use crate::FeatureLevel;
use crate::machines::State;
use crate::storage::folder::Page as _;
use crate::tests::{Notes, Tally, id};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

fn both() -> State {
    State::default().with::<Tally>().with::<Notes>()
}

fn header(index: u64) -> SnapshotHeader {
    let last = Some(id(1, index - 1));
    SnapshotHeader {
        last,
        ..SnapshotHeader::default()
    }
}

fn write(snapshots: &Snapshots, index: u64) -> io::Result<SnapshotId> {
    let (mut state, mut draft) = (both(), snapshots.draft());
    state.get_mut::<Tally>().value = index;
    let id = state.encode(&header(index), &mut draft)?;
    snapshots.commit(draft, id, header(index), 0).map(|()| id)
}

fn load(snapshots: &Snapshots) -> Result<Option<Decoded<State>>, SnapshotError> {
    snapshots.load(|input, hash| both().decode(input, hash))
}

fn encode(state: &State) -> Vec<u8> {
    let mut bytes = Vec::new();
    state.encode(&header(1), &mut bytes).unwrap();
    bytes
}

fn decode(schema: &State, mut bytes: &[u8]) -> Result<State, SnapshotError> {
    let hash = Hash(Sha256::digest(bytes).into());
    schema.decode(&mut bytes, hash).map(|it| it.state)
}

#[test]
fn a_snapshot_is_loaded_despite_a_torn_draft() {
    let dir = TempDir::new().unwrap();
    let snapshots = Snapshots::open(dir.path());
    assert!(load(&snapshots).unwrap().is_none());
    let written = write(&snapshots, 1).unwrap();
    std::fs::write(dir.path().join(DRAFT), b"half a").unwrap();
    let again = Snapshots::open(dir.path());
    let loaded = load(&again).unwrap().unwrap();
    assert_eq!((loaded.id, loaded.state.get::<Tally>().value), (written, 1));
    assert_eq!(again.last().map(|(id, _)| id), header(1).last);
    assert_eq!([1, 2].map(|at| again.known_at(at)), [Some(written), None]);
}

#[test]
fn the_released_file_is_removed_only_if_a_later_one_was_loaded() {
    let dir = TempDir::new().unwrap();
    let [released, later] = [RELEASED_FILE, FILE].map(|name| dir.path().join(name));
    let snapshots = Snapshots::open(dir.path());
    write(&snapshots, 1).unwrap();
    std::fs::rename(snapshots.path(), &released).unwrap();
    let files_after_restart = || {
        let snapshots = Snapshots::open(dir.path());
        load(&snapshots).unwrap().unwrap();
        snapshots.remove_superseded();
        (released.exists(), later.exists())
    };
    assert_eq!(files_after_restart(), (true, false));
    std::fs::copy(&released, &later).unwrap();
    assert_eq!(files_after_restart(), (false, true));
}

#[test]
fn a_snapshot_on_a_full_disk_is_confirmed_to_others_and_leaves_no_file() {
    let dir = TempDir::new().unwrap();
    let (snapshots, draft) = (Snapshots::open(dir.path()), dir.path().join(DRAFT));
    std::os::unix::fs::symlink("/dev/full", &draft).unwrap();
    assert!(write(&snapshots, 1).is_err());
    assert!(!draft.exists() && snapshots.last().is_none());
    let known = snapshots.known_at(1);
    assert_eq!(known, Some(write(&snapshots, 1).unwrap()));
}

#[test]
fn every_flipped_byte_and_every_cut_is_refused() {
    let dir = TempDir::new().unwrap();
    let snapshots = Snapshots::open(dir.path());
    write(&snapshots, 1).unwrap();
    let whole = std::fs::read(snapshots.path()).unwrap();
    for at in 0..whole.len() {
        let mut bytes = whole.clone();
        bytes[at] ^= 0x81;
        std::fs::write(snapshots.path(), bytes).unwrap();
        let why = load(&snapshots).err().unwrap();
        assert!(matches!(why, SnapshotError::Checksum { .. }), "{at}: {why}");
        std::fs::write(snapshots.path(), &whole[..at]).unwrap();
        assert!(load(&snapshots).is_err(), "cut at {at}");
    }
}

#[test]
fn a_replaced_snapshot_stays_readable_through_its_handle() {
    let dir = TempDir::new().unwrap();
    let snapshots = Snapshots::open(dir.path());
    write(&snapshots, 1).unwrap();
    let old = snapshots.newest().unwrap();
    write(&snapshots, 2).unwrap();
    let decoded = both().decode(&mut old.reader(), old.id.hash).unwrap();
    assert_eq!(decoded.state.get::<Tally>().value, 1);
}

#[test]
fn only_a_file_without_a_name_is_released() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("linked");
    let file = std::fs::File::create(&path).unwrap();
    file.set_len(10 << 20).unwrap();
    file.release().unwrap();
    assert_eq!(file.size().unwrap(), 10 << 20);
    std::fs::remove_file(path).unwrap();
    file.release().unwrap();
    assert_eq!(file.size().unwrap(), 0);
}

#[test]
fn a_transfer_is_limited_only_by_the_free_space() {
    let dir = TempDir::new().unwrap();
    let snapshots = Snapshots::open(dir.path());
    let receive = |len| snapshots.receive(header(1).id(len, Hash::ZERO));
    let why = receive(1 << 60).err().unwrap();
    assert_eq!(why.kind(), io::ErrorKind::StorageFull);
    assert_eq!(receive(1 << 20).unwrap().offset(), 0);
}

#[test]
fn a_follower_reads_what_has_arrived_and_ends_with_its_transfer() {
    let dir = TempDir::new().unwrap();
    let snapshots = Snapshots::open(dir.path());
    let mut partial = snapshots.receive(header(1).id(6, Hash::ZERO)).unwrap();
    partial.append(b"ab").unwrap();
    let (mut follower, mut bytes) = (partial.follow(), [0; 6]);
    assert_eq!(follower.read(&mut bytes).unwrap(), 2);
    let reading = std::thread::spawn(move || io::read_to_string(follower));
    partial.append(b"cd").unwrap();
    partial.append(b"ef").unwrap();
    assert_eq!(reading.join().unwrap().unwrap(), "cdef");

    let mut partial = snapshots.receive(header(1).id(7, Hash::ZERO)).unwrap();
    let follower = partial.follow();
    let reading = std::thread::spawn(move || io::read_to_string(follower));
    drop(partial);
    assert!(reading.join().unwrap().is_err());
}

#[test]
fn a_missing_section_is_the_default_state_and_an_unknown_one_is_refused() {
    let mut tally = State::default().with::<Tally>();
    tally.get_mut::<Tally>().value = 5;
    let decoded = decode(&both(), &encode(&tally)).unwrap();
    assert_eq!(decoded.get::<Tally>().value, 5);
    assert_eq!(*decoded.get::<Notes>(), Notes::default());
    let why = decode(&tally, &encode(&both())).err().unwrap();
    assert!(matches!(
        why,
        SnapshotError::UnknownSection { tag: 200, .. }
    ));
    let longer = [encode(&both()), vec![0]].concat();
    let why = decode(&both(), &longer).err().unwrap();
    assert!(matches!(why, SnapshotError::Malformed(_)));
}

#[test]
fn a_later_level_is_refused_whatever_follows_it() {
    let later = FeatureLevel::LATEST.get() + 1;
    let why = decode(&both(), &[3, later, 0xff]).err().unwrap();
    assert!(matches!(why, SnapshotError::Level { found, .. } if found.get() == later));
}
