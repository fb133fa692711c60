//! Copies between two ends of a session, also interrupted and hostile ones.

use super::*;
use crate::{Session, on_thread};
use std::fs::{create_dir, create_dir_all, read, read_dir, read_link, write};
use std::os::unix::fs::{FileTypeExt, MetadataExt, symlink};
use std::path::PathBuf;

/// Returns the sender's end, and the result of a copy to `to`.
fn receive(to: PathBuf, name: Vec<u8>) -> (Session, impl Future<Output = Result<()>>) {
    let (one, other) = tokio::io::duplex(CHUNK_BYTES);
    let mut session = Session::start(other);
    let work = move || {
        let place = Place::target(&open_local, &to, &name)?;
        place.receive(&mut session.incoming, Storage::Disk, &mut |_| {})
    };
    (Session::start(one), on_thread(work))
}

async fn copy(from: PathBuf, to: PathBuf) -> Result<()> {
    let (session, received) = receive(to, name_of(&from));
    let send = move || Place::source(&open_local, &from)?.send(&session.outgoing, &mut |_| {});
    tokio::try_join!(on_thread(send), received).map(drop)
}

async fn receive_frames(to: PathBuf, frames: Vec<Frame>) -> Result<()> {
    let (Session { outgoing, .. }, received) = receive(to, b"top".to_vec());
    for frame in frames {
        outgoing.send(frame).await.unwrap();
    }
    drop(outgoing);
    received.await
}

fn named(name: &str) -> Metadata {
    Metadata {
        name: name.into(),
        mode: 0o644,
        modified_s: 0,
    }
}

#[tokio::test]
async fn paths_mean_what_they_do_for_docker() {
    let folder = tempfile::tempdir().unwrap();
    let at = |path: &str| folder.path().join(path);
    let large = vec![7; 3 * CHUNK_BYTES + 1];
    create_dir_all(at("from/inner")).unwrap();
    write(at("from/inner/large"), &large).unwrap();
    symlink("/nowhere", at("from/link")).unwrap();
    create_dir(at("old")).unwrap();
    for (from, to, result) in [
        ("from", "new", "new/inner/large"),
        ("from", "old", "old/from/inner/large"),
        ("from/.", "old", "old/inner/large"),
        ("from/inner/large", "old", "old/large"),
        ("from/inner/large", "renamed", "renamed"),
    ] {
        copy(at(from), at(to)).await.unwrap();
        assert!(read(at(result)).unwrap() == large, "{from} to {to}");
    }
    assert_eq!(read_link(at("new/link")).unwrap(), Path::new("/nowhere"));
    for (from, to) in [
        ("missing", "old"),
        ("renamed", "missing/"),
        ("from", "renamed"),
        ("renamed", "missing/."),
        ("renamed/.", "old"),
        ("from/link", "old"),
    ] {
        assert!(copy(at(from), at(to)).await.is_err(), "{from} to {to}");
    }
}

#[tokio::test]
async fn a_copy_follows_a_link_at_its_destination_and_replaces_no_special_file() {
    let folder = tempfile::tempdir().unwrap();
    let at = |path: &str| folder.path().join(path);
    write(at("new"), "new").unwrap();
    write(at("old"), "old").unwrap();
    fs::mknodat(fs::CWD, at("pipe"), FileType::Fifo, Mode::RUSR, 0).unwrap();
    for (target, is_copied) in [
        ("old", true),
        ("missing", true),
        ("pipe", false),
        ("link", false),
    ] {
        symlink(target, at("link")).unwrap();
        assert_eq!(
            copy(at("new"), at("link")).await.is_ok(),
            is_copied,
            "{target}"
        );
        assert!(at("link").is_symlink(), "{target}");
        assert!(!is_copied || read(at(target)).unwrap() == b"new");
        std::fs::remove_file(at("link")).unwrap();
    }
    assert!(copy(at("new"), at("pipe")).await.is_err());
    assert!(copy(at("pipe"), at("old")).await.is_err());
    assert!(at("pipe").metadata().unwrap().file_type().is_fifo());
}

#[tokio::test]
async fn a_copy_keeps_pipes_permissions_and_times() {
    let folder = tempfile::tempdir().unwrap();
    let at = |path: String| folder.path().join(path);
    create_dir_all(at("from/shared".into())).unwrap();
    write(at("from/shared/file".into()), "").unwrap();
    fs::mknodat(
        fs::CWD,
        at("from/pipe".into()),
        FileType::Fifo,
        Mode::RUSR,
        0,
    )
    .unwrap();
    let entries = [("shared/file", 0o666), ("shared", 0o1777), ("pipe", 0o622)];
    for (name, mode) in entries {
        let entry = fs::open(
            at(format!("from/{name}")),
            READ | OFlags::NONBLOCK,
            Mode::empty(),
        );
        apply(
            entry.unwrap().as_fd(),
            Mode::from_raw_mode(mode),
            &named(name),
        )
        .unwrap();
    }
    copy(at("from".into()), at("to".into())).await.unwrap();
    for (name, mode) in entries {
        let [from, to] = ["from", "to"].map(|top| at(format!("{top}/{name}")).metadata().unwrap());
        assert_eq!((to.mode() & 0o7777, to.mtime()), (mode, 0), "{name}");
        assert_eq!(to.file_type(), from.file_type(), "{name}");
    }
}

#[tokio::test]
async fn an_interrupted_copy_leaves_the_old_file_and_nothing_else() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("file");
    write(&file, "old").unwrap();
    let frames = vec![Frame::File(named("file")), Frame::Data("half".into())];
    assert!(receive_frames(file.clone(), frames).await.is_err());
    assert_eq!(read(file).unwrap(), b"old");
    assert_eq!(read_dir(folder.path()).unwrap().count(), 1);
}

#[tokio::test]
async fn a_sender_cannot_write_outside_the_target() {
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().join("target");
    create_dir(&target).unwrap();
    let outside = folder.path().as_os_str().as_bytes().to_vec();
    let file = |name| [Frame::File(named(name)), Frame::End, Frame::End, Frame::End];
    for (before, name) in [
        (vec![], "../../escaped"),
        (
            vec![Frame::Folder(named("..")), Frame::Folder(named(".."))],
            "escaped",
        ),
        (
            vec![
                Frame::Link(named("link"), outside),
                Frame::Folder(named("link")),
            ],
            "escaped",
        ),
    ] {
        let frames = [Frame::Folder(named("top"))].into_iter().chain(before);
        let frames = frames.chain(file(name)).collect();
        assert!(receive_frames(target.clone(), frames).await.is_err());
        assert!(!folder.path().join("escaped").exists());
    }
}
